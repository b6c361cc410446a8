-- Addresses: properties in C.  The bytes of another implementation: spec/schema/protocols_spec.lua.

local unit = require "support.unit"

describe("addr", function()
  it("parses what it prints, reads what it writes, and has one order", function()
    unit "addr"
  end)
end)
