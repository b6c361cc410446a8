-- Runs the C unit test of the trace ring buffer (spec/unit/trace.c).

local unit = require "support.unit"

describe("trace", function()
  it("retains the most recent entries and formats them oldest first", function() unit "trace" end)
end)
