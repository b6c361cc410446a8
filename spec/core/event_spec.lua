-- Events and trails of errors: properties in C.

local unit = require "support.unit"

describe("event", function()
  it("has a name, and gives up what it holds; a trail says who was doing what", function()
    unit "events"
  end)
end)
