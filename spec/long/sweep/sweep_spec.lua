-- The sweep's own logic: its points, its measurements and its verdict.

local Simulated = require "long.sweep.simulated"
local networks = require "long.sweep.networks"
local points = require "long.sweep.points"
local properties = require "long.sweep.properties"
local trials = require "long.sweep.trials"

describe("the sweep's points #once", function()
  it("have up to 8 senders and 5 % loss if they are random, and a sixth has a policer", function()
    local list, policed = networks.random(300, 1), 0
    for _, name in ipairs(list) do
      local point = points.parse(name)
      assert(point.senders >= 1 and point.senders <= 8 and point.loss <= 5, name)
      if point.policer > 0 then policed = policed + 1 end
    end
    assert.near(50, policed, 15)
    assert.equal(list[7], networks.random(7, 1)[7])
    assert.not_equal(list[7], networks.random(7, 2)[7])
  end)

  it("are reproduced by their names, and selected by terms", function()
    for _, list in ipairs { networks.random(20, 3), networks.REAL[1], unpack(networks.FIXED) } do
      for _, name in ipairs(list) do
        assert.same(points.parse(name), points.parse(points.name(points.parse(name))))
      end
    end
    local point = points.parse "tcp,rtt=100"
    assert.is_true(points.matches(point, { "tcp", "mcast", "rtt>20", "loss=0" }))
    assert.is_false(points.matches(point, { "tcp", "rtt<100" }))
    assert.error_matches(function() points.parse "rrt=5" end, "unknown term 'rrt=5'")
    assert.error_matches(function() points.parse "policer=64" end, "need mbit")
  end)
end)

describe("the sweep's properties #once #slow", function()
  local function slows_down(sim) sim:set { capacity = "20kB" } end

  local function drops_data(sim) sim:drop { layer = "nakack", type = "msg", probability = 0.6 } end

  -- Each property, a point at which it holds, and a fault with which it must not.
  for _, case in ipairs {
    { "efficiency", "mbit=1,rtt=20", slows_down },
    { "tolerated_loss", "mbit=1,rtt=20,loss=10,tolerance=60", slows_down },
    { "repair_time", "rtt=2,loss=5", function(sim)
      sim:delay { layer = "nakack", type = "xmit_rsp", by = "1s" }
    end },
    { "outage_recovery", "rtt=20,outage=1", slows_down },
    { "no_needless_repair", "ack,rate=200", drops_data },
    { "quiet_nak_mode", "rate=1000", drops_data },
    { "delivery", "ucast", function(sim) sim:drop { layer = "unicast", type = "data" } end },
    { "no_exclusion", "rtt=2", function(sim) sim:inject_view("m2", { "m2" }) end },
  } do
    local property, name, spoil = unpack(case)
    it(property .. " holds on an easy path, and fails if that is spoiled", function()
      local function holds(testbed)
        return properties.measure(points.parse(name), { property }, { testbed = testbed })[1].holds
      end
      assert.is_true(holds(Simulated))
      assert.is_false(holds { open = function(point, options)
        local bed = Simulated.open(point, options)
        spoil(bed.sim)
        return bed
      end })
    end)
  end

  it("measure only the headers as overhead if fixed windows fill the link", function()
    local with = { nakack = { congestion = "off", max_in_flight_bytes = "8kB" } }
    local function measure(term)
      local point = points.parse("mbit=1,rtt=2," .. term)
      return trials.saturation(point, { testbed = Simulated, with = with })
    end
    for _, result in ipairs { measure "incast=0", measure "incast=64" } do
      assert.near(0.91, result.goodput, 0.04)
      assert.near(1, result.goodput * result.cost, 0.03)
    end
    assert.near(1, measure("senders=2").share, 0.1)
  end)
end)

describe("the sweep's verdict #once", function()
  local function passes(kind, property, misses)
    local entries = {}
    for index = 1, 60 do
      local verdict = { name = property, holds = index > misses, text = "text" }
      entries[index] = { kind = kind, name = "point", verdicts = { verdict } }
    end
    return (properties.judge(entries))
  end

  it("requires efficiency at nine of ten random networks, and nowhere else", function()
    assert.is_true(passes("random", "efficiency", 6))
    assert.is_false(passes("random", "efficiency", 7))
    assert.is_true(passes("wifi", "efficiency", 60))
  end)

  it("requires the other properties everywhere, and at least one check", function()
    assert.is_false(passes("random", "delivery", 1))
    assert.is_false(passes("wifi", "repair_time", 1))
    assert.is_false((properties.judge { { verdicts = {} } }))
  end)
end)
