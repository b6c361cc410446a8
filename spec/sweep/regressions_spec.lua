-- Points of the sweep at which the rate once collapsed.

local Simulated = require "sweep.simulated"
local points = require "sweep.points"
local properties = require "sweep.properties"

describe("loss recovery #once", function()
  for _, case in ipairs {
    { "grows a window that holds only a few probes of a large group", "R3.unlimited", limit = 1,
      "mcast,one,members=30,size=41000,rtt=345" },
    { "does not take bursts of heavy loss for congestion", "R4", limit = 1,
      "ucast,size=9900,mbit=512,rtt=99.4,loss=38.5,burst=6,reorder=1.53,late=0.22" },
    { "keeps sending while most reports of several receivers are lost", "R3.goodput", limit = 6,
      "mcast,ack,members=5,size=1950000,mbit=19.6,rtt=0.208,jitter=18.5,loss=42.2,reorder=0.206" },
  } do
    it(case[1], function()
      local check = case[2]
      local result = properties.measure(points.parse(case[3]),
        { testbed = Simulated, checks = { [check] = true } })[check]
      assert(result.ratio <= case.limit, result.text)
    end)
  end
end)
