-- Runs spec/unit/receipt.c, which tests how a stack tracks the messages that the application has
-- finished processing.

local unit = require "support.unit"

describe("receipt", function()
  it("advances the applied seqno up to the first gap, for any release order", function()
    unit "receipt"
  end)
end)
