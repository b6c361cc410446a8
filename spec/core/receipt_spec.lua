-- Receipts: properties in C.

local unit = require "support.unit"

describe("receipt", function()
  it("is applied up to the first that was not released, in any order", function()
    unit "receipt"
  end)
end)
