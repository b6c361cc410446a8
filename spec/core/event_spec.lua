-- Runs the C unit tests for events and error context.

local unit = require "support.unit"

describe("event", function()
  it("has a name and releases its references; an error accumulates context", function()
    unit "events"
  end)
end)
