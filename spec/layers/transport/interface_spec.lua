-- Changes and faults of a host's network in the simulator, and the warnings that name them.
-- spec/system/interface_spec.lua covers real interfaces.

local build = require "support.build"
local group = require "support.group"
local neap = require "neap"
local why = require "neap.why"

-- Returns a list that collects the transport warnings of a channel.
local function warnings_of(channel)
  local list = {}
  channel:on("warning", function(warning) list[#list + 1] = warning.text:match "^udp: (.*)" end)
  return list
end

local function assert_connected(g)
  for _, name in ipairs(g.names) do
    assert.equal(#g.names, #g[name]:view().members)
    assert(g:call(function() return g[name]:send("x", { rsvp = true }) end))
  end
end

describe("a member whose address changes", function()
  it("announces the new one and stays in the view #slow", group.seeds(function()
    local g = group.new {}
    local view, warnings = g.ann:view().id, warnings_of(g.bob)
    g.sim:interface("bob", { address = "10.9.9.9" })
    g.sim:run "5ms"
    assert.equal("10.9.9.9:40001", g.ann.udp:list_addresses():get("bob").physical_address)
    assert_connected(g)
    g.sim:run "2min"
    assert.equal(view, g.ann:view().id)
    assert.same({ "the local address has changed from 10.0.0.2:40001 to 10.9.9.9:40001" }, warnings)
    g.sim:kill "bob" -- fd_sock has moved too, so it detects the crash.
    g.sim:run "200ms"
    assert.same({ "ann", "cho" }, g.ann:view().members)
  end))

  it("is found through its multicasts if the announcement is lost", group.seeds(function()
    local stack = neap.stack(function(s) return s.extend("lan", { s.remove "merge" }) end)
    local g = group.new { stack = stack, loss = 1 }
    g.sim:interface("ann", { address = "10.9.9.8" })
    g.sim:interface("bob", { address = "10.9.9.9" })
    g.sim:run "1s"
    g.sim:set { loss = 0 }
    assert_connected(g)
  end))

  it("cannot take an address that is in use or invalid", function()
    local g = group.new {}
    for _, address in ipairs { "10.0.0.1", "fd00::9", "eth0" } do
      assert.error_matches(function() g.sim:interface("bob", { address = address }) end,
        "bob needs an unused IP address")
    end
    assert_connected(g)
  end)
end)

describe("udp warns once", function()
  it("about an interface that is down", function()
    local g = group.new {}
    local warnings = warnings_of(g.bob)
    g.sim:interface("bob", { up = false })
    g.bob:send "during"
    g.sim:run "6s"
    assert.matches("bob has no network: .*link is down", tostring(why(g.bob)))
    g.sim:interface "bob"
    g.sim:run "10s"
    assert.equal("during", g:received "ann")
    assert.same({ "interface: link is down; waiting for the network to return" }, warnings)
  end)

  it("about a host that drops all multicasts, but not about a lossy network", function()
    local sim = neap.sim { loss = 1 }
    sim:interface("ann", { multicast = false })
    local ann = sim:join("chat", { stack = "lan", name = "ann" })
    local bob = sim:join("chat", { stack = "lan", name = "bob" })
    local at_ann, at_bob = warnings_of(ann), warnings_of(bob)
    sim:run "1min"
    assert.same({ 1, 0 }, { #at_ann, #at_bob })
    assert.matches("no multicasts to 239.7.7.7:7600 arrive.*firewall", at_ann[1])
    assert.matches("ann receives no multicasts", tostring(why.not_joined(ann)))
    sim:interface "ann"
    sim:run "1min"
    assert.is_false(ann.udp:status().multicast_blocked)
  end)

  it("about a member whose multicasts stop arriving", group.seeds(function()
    local g = group.new { names = { "ann", "bob" }, loss = 0.1 }
    local at_ann, at_bob = warnings_of(g.ann), warnings_of(g.bob)
    g.sim:interface("bob", { multicast = false })
    for _ = 1, 12 do
      g.ann:send("x", { to = "bob" })
      g.sim:run "1s"
    end
    assert.same({ 0, 1 }, { #at_ann, #at_bob })
    assert.matches("unicasts from ann arrive, but its multicasts do not", at_bob[1])
    assert.matches("multicasts from ann do not reach bob", tostring(why(g.bob)))
  end))

  it("about each sender of another wire version in its cluster, up to a limit", function()
    local g = group.new { names = { "ann" } }
    local warnings, with = warnings_of(g.ann), { udp = { version = "6.1.0" } }
    g:join("bob", { with = with })
    warnings_of(g.bob)
    g.sim:join("other", { stack = "lan", name = "cho", with = with })
    g.sim:run "30min"
    assert.equal(1, #warnings)
    assert.matches("10.0.0.2:40001: its wire version is 6.1, this member's is 5.5", warnings[1])
    for i = 1, 50 do g.sim:inject { from = "host" .. i, to = "ann", bytes = "\0\0\0chat" } end
    g.sim:run "1s"
    assert.equal(8, #warnings)
  end)
end)

describe("NEAP_INTERFACE", function()
  it("selects the interface of every shipped stack #slow", function()
    for _, name in ipairs { "bare", "lan", "lossy", "state", "teaching", "total", "vsync" } do
      local text = build.run(("NEAP_INTERFACE=eth7 %s show %s"):format(build.neap, name))
      assert.matches('interface%s+"?eth7', text)
    end
  end)
end)
