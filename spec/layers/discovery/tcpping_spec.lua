-- tcpping, and what all discovery layers do without IP multicast: referrals and refreshes.

local discovery = require "support.discovery"
local seeds = require "support.seeds"

local NAMES = { "ann", "bob", "cho", "dee", "eve" }

local function new_group(hosts, options)
  return discovery.group("tcpping", { initial_hosts = hosts }, options)
end

local function tcpping(group, name) return group.channels[name].stack.tcpping end

describe("tcpping", function()
  for _, hosts in ipairs { "10.0.0.1[7800]", "10.0.0.1:7799", "10.9.9.9, 10.0.0.1", "ann",
    "127.0.0.1[7800]", "localhost" } do
    it(("joins through %q"):format(hosts), function()
      local group = new_group(hosts, { latency = "1ms" }):form { "ann" }
      assert.is_true(group:join("bob"):wait({ "ann", "bob" }, 1e9) <= 20e6)
      assert.same({}, group.warned)
      group:close()
    end)
  end

  for _, hosts in ipairs { "fd00::1", "fd00::1[7800]", "[fd00::1]:7800", "ann" } do
    it(("joins over IPv6 through %q"):format(hosts), function()
      new_group(hosts, { bind_addr = "::1" }):form({ "ann", "bob" }):agree({ "ann", "bob" }):close()
    end)
  end

  it("tries each port of the range, at the listed hosts and its own", function()
    local group = discovery.group("tcpping", { initial_hosts = "10.9.9.9[65534]", port_range = 2 })
    local list = group:form({ "ann" }).channels.ann.stack.udp:list_seeds()
    assert.same({ "10.0.0.1:65534", "10.0.0.1:65535", "10.9.9.9:65534", "10.9.9.9:65535" }, list)
    group:close()
  end)

  it("rejects a malformed list of hosts", function()
    for _, hosts in ipairs { "a[7800", "a:0", "a:65536", "a:b", "[7800]", "a[1]x", "::g", "a/b",
      ("a"):rep(256), ("a,"):rep(257) } do
      assert.error_matches(function() new_group(hosts):join "ann" end, "initial_hosts")
    end
  end)

  it("refers a joiner from a seed to the coordinator", function()
    local group = new_group("ann", { latency = "1ms" }):form { "ann", "bob" }
    group.with = { tcpping = { initial_hosts = "bob" } }
    assert.is_true(group:join("cho"):wait({ "ann", "bob", "cho" }, 1e9) <= 30e6)
    group:close()
  end)

  it("does not ask to join a dead coordinator to which it was referred", function()
    local group = new_group("ann", { latency = "1ms" }):form { "ann", "bob" }
    group.with = { tcpping = { initial_hosts = "bob" } }
    group:kill("ann"):join("cho"):run "500ms"
    assert.equal("discovering", group:gms("cho"):status().state)
    group:wait({ "bob", "cho" }, 20e9)
    group:close()
  end)

  it("gives every member every address with the view, without lookups", function()
    local group = new_group("ann", { latency = "1ms" })
    group.sim:drop { layer = "merge" }
    group:form { "ann", "bob", "cho", "dee" }
    group.sim:drop { layer = "tcpping", type = 1, from = "bob" }
    group.sim:drop { layer = "tcpping", type = 1, from = "eve", to = "bob" }
    group:join("eve"):wait(NAMES, 30e6)
    for _, name in ipairs(NAMES) do assert.equal(4, discovery.known_addresses(group, name)) end
    group:close()
  end)

  it("splits the addresses of a large group into responses that fit a packet", function()
    local group, names = new_group("10.0.0.1", { latency = "1ms" }), {}
    for n = 1, 25 do names[n] = ("m"):rep(50) .. n end
    group.sim:set { mtu = "1400B" }
    group.sim:drop { layer = "merge" }
    group:form(names)
    local last = tcpping(group, names[25])
    assert.equal(24, discovery.known_addresses(group, names[25]))
    assert.is_true(last.responses_received >= 3 and last.responses_received < 10)
    assert.equal(2, last.requests_sent) -- Before and after it had its seeds; no lookup.
    group:close()
  end)

  it("answers a lookup at the coordinator if the addresses were lost", function()
    local group = new_group("ann", { latency = "1ms" })
    group.sim:drop { layer = "merge" }
    group:form { "ann", "bob" }
    group.sim:drop { layer = "tcpping", from = "cho", to = "bob" }
    group.sim:drop { layer = "tcpping", from = "ann", to = "bob", times = 1 }
    group:join("cho"):run "500ms"
    assert.equal(2, discovery.known_addresses(group, "bob"))
    group:close()
  end)

  it("forms one group without a merge if all start together with one seed", function()
    seeds.each(10, function(seed)
      local group = new_group("ann", { latency = "1ms", seed = seed })
      group.sim:drop { layer = "merge" }
      for _, name in ipairs(NAMES) do group:join(name) end
      group:wait(NAMES, 3e9)
      group:close()
    end)
  end)

  it("forms a group under loss", function()
    seeds.each(20, function(seed)
      local group = new_group("ann", { latency = "1ms", loss = 0.15, seed = seed })
      for _, name in ipairs(NAMES) do group:join(name) end
      group:wait(NAMES, 60e9)
      group:close()
    end)
  end)

  it("merges two groups of which only one member knows one of the other", function()
    seeds.each(10, function(seed)
      local group = new_group("ann", { latency = "1ms", seed = seed }):form { "ann", "bob", "cho" }
      group.with = { tcpping = { initial_hosts = "dee" } }
      group:form { "dee" }
      group.with = { tcpping = { initial_hosts = "dee,later" } }
      group:form({ "eve" }):agree { "dee", "eve" }
      group.sim:dns { name = "later", records = { "cho" } }
      group:wait(NAMES, 60e9)
      group:close()
    end)
  end)

  it("waits for a slow name before it founds a group", function()
    local group = new_group("seed", { latency = "1ms" })
    group.sim:dns { name = "seed", records = { "ann" } }
    group:form { "ann" }
    group.sim:dns { name = "seed", records = { "ann" }, delay = "3s" }
    group:join("bob"):run "2900ms"
    assert.equal("no view", group:view "bob")
    assert.is_true(tcpping(group, "bob"):status().awaiting_seeds)
    group:run("120ms"):agree({ "ann", "bob" }):close()
  end)

  it("does not let a silent name server delay a join through another host", function()
    local group = new_group("silent,ann", { latency = "1ms" }):form { "ann" }
    group.sim:dns { name = "silent", answer = false }
    group:join("bob"):wait({ "ann", "bob" }, 20e6)
    group:close()
  end)

  it("founds a group after refresh_timeout if the name server is silent", function()
    local group = new_group "silent"
    group.sim:dns { name = "silent", answer = false }
    group:join("ann"):run "5900ms"
    assert.equal("no view", group:view "ann")
    group:run("200ms"):agree { "ann" }
    assert.same({ "tcpping: cannot resolve silent: no answer from the name server within "
      .. "refresh_timeout" }, group.warned)
    group:close()
  end)

  it("warns once a minute about a name that does not resolve, until it does", function()
    local group = new_group("nowhere"):join("ann"):run "59s"
    local problem = "cannot resolve nowhere: Domain name not found"
    assert.same({ "tcpping: " .. problem }, group.warned)
    assert.same({ problem }, tcpping(group, "ann"):status().problems)
    assert.equal(2, group:run("20s").warnings)
    group.sim:dns { name = "nowhere", records = { "ann" } }
    assert.same({}, tcpping(group:run "11s", "ann"):status().problems)
    group:close()
  end)

  it("recognizes the name of an SRV record", function()
    local group = new_group("_kv._tcp.test"):form { "ann" }
    assert.matches('needs dns_ping with dns_record_type = "SRV"', group.warned[1])
    group:close()
  end)

  it("warns about seeds that the transport cannot use", function()
    local group = new_group("fd00::7[7800]"):form { "ann" }
    assert.matches("[fd00::7]:7800: the transport has another IP version", group.warned[1], 1, true)
    assert.matches("see its bind_addr", group.warned[1])
    group.with = { udp = { bind_port = 0 }, tcpping = { initial_hosts = "ann" } }
    assert.matches("a seed has no port", group:form({ "bob" }).warned[2])
    group:close()
  end)

  it("forgets an address that a name no longer has", function()
    local group = discovery.group("tcpping", { initial_hosts = "seed", port_range = 0 })
    group.sim:dns { name = "seed", records = { "10.9.9.1" } }
    group:form { "ann" }
    group.sim:dns { name = "seed", records = { "10.9.9.2" } }
    assert.same({ "10.9.9.2:7800" }, group:run("60s").channels.ann.stack.udp:list_seeds())
    group:close()
  end)
end)
