-- Runs the C unit tests in spec/unit/receipt.c.

local unit = require "support.unit"

describe("receipt", function()
  it("advances the applied seqno up to the first gap, for any release order", function()
    unit "receipt"
  end)
end)
