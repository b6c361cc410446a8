-- Promises: properties in C.  The layers' own: spec/lua/stack/stack_spec.lua.

local unit = require "support.unit"

describe("promise", function()
  it("holds until it is broken, and each problem is a sentence", function() unit "promise" end)
end)
