-- Digests: properties in C.

local unit = require "support.unit"

describe("digest", function()
  it("comes back from the wire, and is refused when it is cut", function() unit "digest" end)
end)
