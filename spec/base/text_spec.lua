-- Runs spec/unit/text.c, the tests of the string builder and of name suggestions.

local unit = require "support.unit"

describe("text", function()
  it("stays within its buffer and suggests the closest name", function() unit "text" end)
end)
