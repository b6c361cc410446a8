-- Runs the C unit tests in spec/unit/congestion.c.

local unit = require "support.unit"

describe("the RTT estimator", function()
  it("follows lasting changes and discounts stalls", function() unit "rtt" end)
end)

describe("the congestion controller", function()
  it("tells overflows, random loss, outages and delay apart", function() unit "congestion" end)
end)
