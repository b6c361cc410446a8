-- Runs the C unit tests for the guarantee checker. Stacks of real layers are covered by
-- spec/lua/stack/stack_spec.lua.

local unit = require "support.unit"

describe("guarantee checker", function()
  it("reports unmet, broken and unknown guarantees", function() unit "guarantee" end)
end)
