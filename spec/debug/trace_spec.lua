-- The trace: properties in C.

local unit = require "support.unit"

describe("trace", function()
  it("keeps the last moves, oldest first", function() unit "trace" end)
end)
