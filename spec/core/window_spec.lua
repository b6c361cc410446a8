-- Runs the C unit tests in spec/unit/window.c.

local unit = require "support.unit"

describe("window", function()
  it("matches a reference model, including across seqnos 2^31, 2^53, 2^63 and 2^64", function()
    unit "window"
  end)
end)
