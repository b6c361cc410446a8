-- Runs spec/unit/quantity.c, the tests of parsing and formatting durations and sizes.

local unit = require "support.unit"

describe("quantity", function()
  it("round-trips exactly through text and explains parse errors", function()
    unit "quantity"
  end)
end)
