-- Runs the C unit tests in spec/unit/registry.c.

local unit = require "support.unit"

describe("the header registry", function()
  it("keeps the headers of the data path in the prefetched part of a descriptor", function()
    unit "registry"
  end)
end)
