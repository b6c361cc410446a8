-- Runs spec/unit/addr.c. Compatibility with JGroups is tested in spec/schema/protocols_spec.lua.

local unit = require "support.unit"

describe("addr", function()
  it("round-trips through text and the wire format, and is totally ordered", function()
    unit "addr"
  end)
end)
