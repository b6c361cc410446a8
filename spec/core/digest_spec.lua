-- Runs the C unit tests for digests, which are in spec/unit/view.c.

local unit = require "support.unit"

describe("digest", function()
  it("round-trips through the codec and rejects truncated input", function() unit "digest" end)
end)
