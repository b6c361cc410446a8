-- Bounded text, and the nearest word: properties in C.

local unit = require "support.unit"

describe("text", function()
  it("never leaves its room, and finds the word that was meant", function() unit "text" end)
end)
