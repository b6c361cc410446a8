-- Times and sizes as text: properties in C.  Attributes in Lua: spec/scenarios/attribute_units_spec.lua.

local unit = require "support.unit"

describe("quantity", function()
  it("reads back exactly what it wrote, and says what it cannot read", function()
    unit "quantity"
  end)
end)
