-- Runs the C unit tests for timers, which are in spec/unit/timer.c.

local unit = require "support.unit"

describe("the engine", function()
  it("stops the timers of a closing layer or stack, and no others", function() unit "timer" end)
end)
