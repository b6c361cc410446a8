-- Views: properties in C.

local unit = require "support.unit"

describe("view", function()
  it("tells who joined and left, and each member's rank", function() unit "view" end)
end)
