-- Multicast without IP multicast: fan-out to the view, seeds, and advertised addresses.

local group = require "support.group"
local neap = require "neap"
local why = require "neap.why"

-- Returns `lan` over unicast UDP. Simulated hosts have the addresses 10.0.0.1, 10.0.0.2, and so on.
local function unicast_stack(seeds, lifetime)
  local source = neap.layer "fixed_seeds" {
    doc = "Gives the transport a fixed list of seeds.",
    provides = "open_multicast",
    open = function(self)
      for _, addr in ipairs(seeds) do
        self:event_down("add_seed", { addr = addr, lifetime = lifetime or "0s" })
      end
    end,
  }
  return neap.stack(function(s)
    return s.extend("lan", { "Without IP multicast.", s.before("udp", source {}),
      s.udp { multicast = false, bind_port = 7800 } })
  end)
end

local ALL = { "10.0.0.1:7800", "10.0.0.2:7800", "10.0.0.3:7800" }

local function size(channel) return #channel:view().members end

describe("udp without IP multicast", function()
  it("delivers multicasts under loss, and repairs them by unicast #slow", group.modes(function()
    local g = group.new { stack = unicast_stack(ALL), loss = 0.2, reorder = 0.1 }
    for i = 1, 200 do
      g.ann:send(tostring(i))
      g.sim:run "1ms"
    end
    g:quiesce()
    assert.equal(group.sequence(200), g:received "bob")
    assert.equal(group.sequence(200), g:received "cho")
    assert.is_true(g.ann.nakack.xmit_rsps_sent > 0)
    assert.equal(0, g.ann.nakack.xmit_rsps_multicast)
  end))

  it("sends discovery and merge traffic to a seed, but no application data", function()
    local g = group.new { stack = unicast_stack(ALL), names = { "ann", "bob" } }
    local outsider = g.sim:join("other", { stack = unicast_stack {}, name = "cho" })
    g.sim:run "30s"
    local before = outsider.udp.packets_received
    assert.is_true(before > 0)
    for _ = 1, 100 do
      g.ann:send(("x"):rep(1000))
      g.sim:run "1ms"
    end
    assert.equal(100, #g.bodies.bob)
    assert.is_true(outsider.udp.packets_received - before <= 2)
  end)

  it("heals a long partition between members that are not configured seeds #slow",
    group.seeds(function()
    local g = group.new { stack = unicast_stack(ALL, "10s") }
    g.sim:partition({ "ann" }, { "bob", "cho" })
    g.sim:run "20min" -- Longer than the address cache keeps a non-member.
    assert.equal(1, size(g.ann))
    assert.same({ "10.0.0.2:7800", "10.0.0.3:7800" }, { unpack(g.ann.udp:list_seeds()) })
    g.sim:heal()
    g.sim:run "20s"
    assert.equal(3, size(g.ann))
  end))

  it("ignores its own, expired and unusable seeds, and completes port 0", function()
    local sim = neap.sim {}
    local seeds = { "10.0.0.1:7800", "10.0.0.9:0", "10.0.0.9:7800", "[fd00::2]:7800" }
    local ann = sim:join("chat", { stack = unicast_stack(seeds, "5s"), name = "ann" })
    sim:run "2s"
    assert.same({ "10.0.0.9:7800" }, { unpack(ann.udp:list_seeds()) })
    sim:run "4s"
    assert.equal(0, #ann.udp:list_seeds())
  end)

  it("remembers the latest former members, which displace no configured seed #slow", function()
    local seeds, sim = { ALL[1] }, neap.sim {}
    for port = 2, 2048 do seeds[port] = "10.9.9.9:" .. port end
    local ann = sim:join("chat", { stack = unicast_stack(seeds, "1h"), name = "ann" })
    sim:run "3s"
    for n = 2, 71 do
      local client = sim:join("chat", { stack = unicast_stack { ALL[1] }, name = "client" .. n })
      sim:run "200ms"
      sim:kill(client)
      repeat sim:run "200ms" until size(ann) == 1
    end
    local expected = { unpack(seeds, 2) }
    for n = 8, 71 do table.insert(expected, ("10.0.0.%d:7800"):format(n)) end
    local listed = { unpack(ann.udp:list_seeds()) }
    table.sort(expected)
    table.sort(listed)
    assert.same(expected, listed)
  end)

  it("keeps a bounded number of seeds #slow", function()
    local seeds, sim = {}, neap.sim {}
    for port = 1, 3000 do seeds[port] = "10.9.9.9:" .. port end
    local ann = sim:join("chat", { stack = unicast_stack(seeds), name = "ann" })
    sim:run "10ms"
    assert.equal(2048, #ann.udp:list_seeds())
  end)
end)

describe("a member with a wrong external address", function()
  local sealed = neap.stack(function(s)
    return s.extend("tcp", { s.before("tcp", s.encrypt {}) })
  end)
  for _, case in ipairs {
    { "udp", "udp", unicast_stack(ALL) },
    { "tcp", "tcp", "tcp" },
    { "tcp with encrypt", "tcp", sealed },
  } do
    local title, transport, stack = unpack(case)
    it("stays alone over " .. title .. ", and both sides name it #slow", group.seeds(function()
      local g, warnings = group.new { stack = stack, names = { "ann", "bob" } }, {}
      local view = g.ann:view().id
      g:join("cho", { stack = stack, with = { [transport] = { external_addr = "192.0.2.7" } } })
      for _, name in ipairs { "ann", "cho" } do
        warnings[name] = {}
        g[name]:on("warning", function(warning)
          if warning.text:find "cannot reach" then table.insert(warnings[name], warning.text) end
        end)
      end
      g.sim:run "50s"
      assert.equal(1, size(g.cho))
      assert.equal(view, g.ann:view().id)
      assert.equal(1, #warnings.ann)
      assert.matches("cannot reach cho at its advertised address 192.0.2.7:7800", warnings.ann[1])
      assert.equal(1, #warnings.cho)
      assert.matches("at 192.0.2.7:7800, and gets its packets from 10.0.0.3:", warnings.cho[1])
      assert.matches("set external_addr and external_port$", warnings.cho[1])
      assert.matches("cho cannot be reached at", tostring(why.not_joined(g.cho)))
    end))
  end

  it("is refused if that address is not an IP address", function()
    for _, addr in ipairs { "example.com", "192.0.2.7:7800", "0.0.0.0" } do
      assert.error_matches(function()
        neap.sim {}:join("chat", { stack = "lan", with = { udp = { external_addr = addr } } })
      end, "an IP address without a port")
    end
  end)
end)
