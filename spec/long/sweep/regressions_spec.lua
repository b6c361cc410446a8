-- Unusual networks on which a property of the sweep has failed before.

local Simulated = require "long.sweep.simulated"
local points = require "long.sweep.points"
local properties = require "long.sweep.properties"

local function measure(property, name)
  return properties.measure(points.parse(name), { property }, { testbed = Simulated })[1]
end

local function check(property, name)
  local verdict = measure(property, name)
  assert(verdict.holds, ("%s; make long WHAT=sweep POINT=%s"):format(verdict.text, name))
end

describe("loss recovery #once #sweep", function()
  for _, case in ipairs {
    { "recovers all paths of a large group at once after an outage", "outage_recovery",
      "members=40,rtt=500,outage=3.08" },
    { "does not take an outage for congestion", "outage_recovery",
      "ack,members=7,rtt=542,outage=4.5,mbit=18,loss=1.24,late=3.93" },
    { "recovers from an outage of two round trips", "outage_recovery",
      "ack,members=7,size=245,mbit=531,rtt=454,jitter=9.67,loss=7.25,reorder=2.13,late=3.38,"
        .. "outage=0.906,rate=139" },
    { "does not take late data for loss", "no_needless_repair",
      "one,members=3,mbit=802,rtt=28.9,late=88.2,rate=17" },
    { "does not repeat the first probe of a long TCP path many times", "quiet_nak_mode",
      "tcp,ucast,one,members=3,size=724,mbit=113,rtt=184,rate=244" },
    { "does not repeat the first probe of light traffic many times", "quiet_nak_mode",
      "members=4,size=118,rtt=91.4,jitter=14.3,reorder=1.1,rate=122" },
    { "does not repeat the first NAK of a long path many times", "quiet_nak_mode",
      "members=5,size=174,mbit=416,rtt=338,jitter=0.726,reorder=4.49,late=1.3,rate=9" },
    { "keeps the coordinator of a large group quiet", "quiet_nak_mode",
      "members=40,size=137,rate=5" },
  } do
    it(case[1], function() check(case[2], case[3]) end)
  end

  for _, name in ipairs { "rtt=600,loss=20,burst=8,outage=3.5", "rtt=600,loss=30,outage=3",
    "rtt=350,loss=40,outage=4.5", "members=12,rtt=20,loss=50" } do
    -- TCP doubles its timeout after each loss, so a run of losses can outlast any failure detector.
    -- That ends about 1 % of such runs, and about 10 % without the transport's recovery.
    it("rarely excludes a member over TCP at " .. name, function()
      local excluded = {}
      for seed = 1, 100 do
        local point = ("tcp,mbit=1,%s,seed=%d"):format(name, seed)
        if not measure("no_exclusion", point).holds then table.insert(excluded, point) end
      end
      assert(#excluded <= 3, table.concat(excluded, "\n"))
    end)
  end
end)
