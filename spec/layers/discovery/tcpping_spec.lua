-- tcpping, and what all discovery layers do without IP multicast: referrals and refreshes.

local discovery = require "support.discovery"
local group = require "support.group"
local neap = require "neap"
local seeds = require "support.seeds"

local NAMES = { "ann", "bob", "cho", "dee", "eve" }

local function new_group(hosts, options)
  return discovery.group("tcpping", { initial_hosts = hosts }, options)
end

local function tcpping(g, name) return g[name].stack.tcpping end

---@return string[] seeds those of ann that start with `prefix`
local function seeds_at(g, prefix)
  local list = {}
  for _, seed in ipairs(g.ann.stack.udp:list_seeds()) do
    if seed:sub(1, #prefix) == prefix then list[#list + 1] = seed end
  end
  return list
end

describe("tcpping", function()
  for _, hosts in ipairs { "10.0.0.1[7800]", "10.0.0.1:7799", "10.9.9.9, 10.0.0.1", "ann",
    "127.0.0.1[7800]", "localhost" } do
    it(("joins through %q #slow"):format(hosts), function()
      local g = new_group(hosts, { latency = "1ms" }):form { "ann" }
      assert.is_true(g:join("bob"):wait({ "ann", "bob" }, 1e9) <= 20e6)
      assert.same({}, g.warnings)
      g:close()
    end)
  end

  for _, hosts in ipairs { "fd00::1", "fd00::1[7800]", "[fd00::1]:7800", "ann" } do
    it(("joins over IPv6 through %q"):format(hosts), function()
      new_group(hosts, { bind_addr = "::1" }):form({ "ann", "bob" }):agree({ "ann", "bob" }):close()
    end)
  end

  it("tries each port of the range, at the listed hosts and its own", function()
    local g = discovery.group("tcpping", { initial_hosts = "10.9.9.9[65534]", port_range = 2 })
    local list = g:form({ "ann" }).ann.stack.udp:list_seeds()
    assert.same({ "10.0.0.1:65534", "10.0.0.1:65535", "10.9.9.9:65534", "10.9.9.9:65535" }, list)
    g:close()
  end)

  it("rejects a malformed list of hosts", function()
    for _, hosts in ipairs { "a[7800", "a:0", "a:65536", "a:b", "[7800]", "a[1]x", "::g", "a/b",
      ("a"):rep(256), ("a,"):rep(257) } do
      assert.error_matches(function() new_group(hosts):join "ann" end, "initial_hosts")
    end
  end)

  it("refers a joiner from a seed to the coordinator", function()
    local g = new_group("ann", { latency = "1ms" }):form { "ann", "bob" }
    g.with = { tcpping = { initial_hosts = "bob" } }
    assert.is_true(g:join("cho"):wait({ "ann", "bob", "cho" }, 1e9) <= 30e6)
    g:close()
  end)

  it("does not ask to join a dead coordinator to which it was referred", function()
    local g = new_group("ann", { latency = "1ms" }):form { "ann", "bob" }
    g.with = { tcpping = { initial_hosts = "bob" } }
    g:kill("ann"):join("cho"):run "500ms"
    assert.equal("discovering", g:gms("cho"):status().state)
    g:wait({ "bob", "cho" }, 20e9)
    g:close()
  end)

  it("gives every member every address with the view, without lookups", function()
    local g = new_group("ann", { latency = "1ms" })
    g.sim:drop { layer = "merge" }
    g:form { "ann", "bob", "cho", "dee" }
    g.sim:drop { layer = "tcpping", type = 1, from = "bob" }
    g.sim:drop { layer = "tcpping", type = 1, from = "eve", to = "bob" }
    g:join("eve"):wait(NAMES, 30e6)
    for _, name in ipairs(NAMES) do assert.equal(4, discovery.known_addresses(g, name)) end
    g:close()
  end)

  it("splits the addresses of a large group into responses that fit a packet #slow", function()
    local g, names = new_group("10.0.0.1", { latency = "1ms" }), {}
    for n = 1, 25 do names[n] = ("m"):rep(50) .. n end
    g.sim:set { mtu = "1400B" }
    g.sim:drop { layer = "merge" }
    g:form(names)
    local last = tcpping(g, names[25])
    assert.equal(24, discovery.known_addresses(g, names[25]))
    assert.is_true(last.responses_received >= 3 and last.responses_received < 10)
    assert.equal(2, last.requests_sent) -- Before and after it had its seeds; no lookup.
    g:close()
  end)

  it("answers a lookup at the coordinator if the addresses were lost", function()
    local g = new_group("ann", { latency = "1ms" })
    g.sim:drop { layer = "merge" }
    g:form { "ann", "bob" }
    g.sim:drop { layer = "tcpping", from = "cho", to = "bob" }
    g.sim:drop { layer = "tcpping", from = "ann", to = "bob", times = 1 }
    g:join("cho"):run "500ms"
    assert.equal(2, discovery.known_addresses(g, "bob"))
    g:close()
  end)

  it("forms one group without a merge if all start together with one seed", function()
    seeds.each(10, function(seed)
      local g = new_group("ann", { latency = "1ms", seed = seed })
      g.sim:drop { layer = "merge" }
      for _, name in ipairs(NAMES) do g:join(name) end
      g:wait(NAMES, 3e9)
      g:close()
    end)
  end)

  it("forms a group under loss", function()
    seeds.each(20, function(seed)
      local g = new_group("ann", { latency = "1ms", loss = 0.15, seed = seed })
      for _, name in ipairs(NAMES) do g:join(name) end
      g:wait(NAMES, 60e9)
      g:close()
    end)
  end)

  it("merges two groups of which only one member knows one of the other", function()
    seeds.each(10, function(seed)
      local g = new_group("ann", { latency = "1ms", seed = seed }):form { "ann", "bob", "cho" }
      g.with = { tcpping = { initial_hosts = "dee" } }
      g:form { "dee" }
      g.with = { tcpping = { initial_hosts = "dee,later" } }
      g:form({ "eve" }):agree { "dee", "eve" }
      g.sim:dns { name = "later", records = { "cho" } }
      g:wait(NAMES, 60e9)
      g:close()
    end)
  end)

  it("waits for a slow name before it founds a group", function()
    local g = new_group("seed", { latency = "1ms" })
    g.sim:dns { name = "seed", records = { "ann" } }
    g:form { "ann" }
    g.sim:dns { name = "seed", records = { "ann" }, delay = "3s" }
    g:join("bob"):run "2900ms"
    assert.equal("no view", g:view "bob")
    assert.is_true(tcpping(g, "bob"):status().awaiting_seeds)
    g:run("120ms"):agree({ "ann", "bob" }):close()
  end)

  it("does not let a silent name server delay a join through another host", function()
    local g = new_group("silent,ann", { latency = "1ms" }):form { "ann" }
    g.sim:dns { name = "silent", answer = false }
    g:join("bob"):wait({ "ann", "bob" }, 20e6)
    g:close()
  end)

  it("founds a group after refresh_timeout if the name server is silent", function()
    local g = new_group "silent"
    g.sim:dns { name = "silent", answer = false }
    g:join("ann"):run "5900ms"
    assert.equal("no view", g:view "ann")
    g:run("200ms"):agree { "ann" }
    assert.same({ "tcpping: cannot resolve silent: no answer from the name server" }, g.warnings)
    g:close()
  end)

  it("uses an answer that takes longer than refresh_timeout", function()
    local g = new_group "seed"
    g.sim:dns { name = "seed", records = { "ann" }, delay = "17s" }
    g:form({ "ann", "bob" }):wait({ "ann", "bob" }, 40e9)
    g:close()
  end)

  it("replaces a query that has had no answer for 30 s", function()
    local g = new_group "seed"
    g.sim:dns { name = "seed", records = { "10.9.9.9" }, delay = "1h" }
    g:join("ann"):run "1s"
    g.sim:dns { name = "seed", records = { "10.9.9.8" } }
    assert.same({}, seeds_at(g:run "28s", "10.9.9."))
    assert.same({ "10.9.9.8:7800", "10.9.9.8:7801" }, seeds_at(g:run "11s", "10.9.9."))
    g:close()
  end)

  for interval, wait in pairs { ["1s"] = "1100ms", ["10s"] = "10100ms" } do
    it("resolves a name every " .. interval .. " while another is stalled", function()
      local g = discovery.group("tcpping",
        { initial_hosts = "silent,seed", refresh_interval = interval })
      g.sim:dns { name = "silent", answer = false }
      g:join("ann"):run "10ms"
      for n = 1, 6 do
        g.sim:dns { name = "seed", records = { "10.9.9." .. n } }
        assert.equal(2, #seeds_at(g:run(wait), "10.9.9." .. n))
      end
      g:close()
    end)
  end

  for _, stack in ipairs { "udp", "tcp" } do
    it("follows the IP version of a name's records over " .. stack .. " #slow", function()
      local g = stack == "udp" and new_group "seed"
        or group.empty { stack = stack, with = { tcpping = { initial_hosts = "seed" } } }
      local function assert_hosts(pattern)
        for _, name in ipairs { "ann", "bob", "cho" } do
          assert.matches(pattern, g[name].stack[stack]:status().local_address)
        end
      end
      g:form { "ann" } -- The name has no records yet.
      g.sim:dns { name = "seed", records = { "fd00::1", "fd00::2" } }
      g:run("11s"):form { "bob", "cho" }:agree { "ann", "bob", "cho" }
      assert_hosts "fd00::"
      assert.equal(1, #g.warnings)
      g.sim:dns { name = "seed", records = { "fd00::1", "fd00::2", "10.0.0.1", "10.0.0.2" } }
      g:join("dee"):wait({ "ann", "bob", "cho", "dee" }, 120e9)
      assert_hosts "10.0.0."
      g.sim:dns { name = "seed", records = { "fd00::1" } }
      g:run("30s"):agree { "ann", "bob", "cho", "dee" }
      assert_hosts "10.0.0."
      g:close()
    end)
  end

  it("says that a name has only addresses of the other IP version", function()
    local g = new_group("seed", { bind_addr = "0.0.0.0" })
    g.sim:dns { name = "seed", records = { "fd00::1", "fd00::2" } }
    assert.same({ "tcpping: seed resolves only to IPv6 addresses; to use them, set the "
      .. "transport's bind_addr to \"::\"" }, g:form({ "ann" }).warnings)
    g:close()
  end)

  it("warns once a minute about a name that does not resolve, until it does", function()
    local g = new_group("nowhere"):join("ann"):run "59s"
    local problem = "cannot resolve nowhere: Domain name not found"
    assert.same({ "tcpping: " .. problem }, g.warnings)
    assert.same({ problem }, tcpping(g, "ann"):status().problems)
    assert.equal(2, #g:run("20s").warnings)
    g.sim:dns { name = "nowhere", records = { "ann" } }
    assert.same({}, tcpping(g:run "11s", "ann"):status().problems)
    g:close()
  end)

  it("recognizes the name of an SRV record", function()
    local g = new_group("_kv._tcp.test"):form { "ann" }
    assert.matches('needs dns_ping with dns_record_type = "SRV"', g.warnings[1])
    g:close()
  end)

  it("warns about seeds that the transport cannot use", function()
    local g = new_group("fd00::7[7800]"):form { "ann" }
    assert.matches("[fd00::7]:7800: the transport has another IP version", g.warnings[1], 1, true)
    assert.matches("see its bind_addr", g.warnings[1])
    g.with = { udp = { bind_port = 0 }, tcpping = { initial_hosts = "ann" } }
    assert.matches("a seed has no port", g:form({ "bob" }).warnings[2])
    g:close()
  end)

  it("forgets an address that a name no longer has", function()
    local g = discovery.group("tcpping", { initial_hosts = "seed", port_range = 0 })
    g.sim:dns { name = "seed", records = { "10.9.9.1" } }
    g:form { "ann" }
    g.sim:dns { name = "seed", records = { "10.9.9.2" } }
    assert.same({ "10.9.9.2:7800" }, g:run("60s").ann.stack.udp:list_seeds())
    g:close()
  end)
end)

for _, transport in ipairs { "tcp", "udp" } do
  describe("tcpping with raft over " .. transport, function()
    local sim, members, stack
    after_each(function() sim:close() end)

    local function start(name, with)
      members[name] = sim:join("g", { stack = stack, name = name, with = with })
    end

    local function restart_with_list(names, voters)
      for _, name in ipairs(names) do
        sim:kill(name)
        start(name, { raft = { voters = voters } })
      end
      sim:run "5s"
    end

    -- Starts the members m1 to m<options.count>.
    local function create(voters, hosts, options)
      stack = neap.stack(function(s)
        return s.extend("raft", { s.raft { voters = voters },
          s.replace("ping", s.tcpping { initial_hosts = hosts }),
          transport == "tcp" and s.over_tcp {} or s.udp { multicast = false, bind_port = 7800 },
          options.encrypted and s.encrypted {} or nil })
      end)
      sim, members = neap.sim { seed = options.seed, latency = options.latency }, {}
      for index = 1, options.count do start("m" .. index) end
    end

    -- Waits until the running members agree on one of them as the leader, and returns its name.
    local function await_leader()
      local leader
      assert(sim:run_until(function()
        leader = nil
        for _, member in pairs(members) do
          leader = leader or member.raft.leader
          if member.raft.leader ~= leader then return false end
        end
        return members[leader] ~= nil
      end, "10s"))
      return leader
    end

    for seed, hosts in ipairs { "m1", "m1,m2", "m1,m2,m3" } do
      it("connects the voters that are not among " .. hosts .. " #slow", function()
        create("m1,m2,m3,m4,m5", hosts, { count = 6, seed = seed })
        for _ = 1, 8 do
          local leader = await_leader()
          sim:run "1min"
          sim:kill(leader)
          start(leader)
        end
      end)
    end

    it("replaces the only listed host as the leader after a long time #slow", function()
      create("m1,m2,m3", "m1", { count = 3 })
      sim:run "10s"
      local leader = await_leader()
      if leader ~= "m1" then assert(members[leader].raft:transfer "m1") end
      sim:run "12min"
      assert.equal("m1", await_leader())
      sim:kill "m1"
      members.m1 = nil
      await_leader()
    end)

    it("makes learners seldom ask for names while a voter waits for a majority #slow", function()
      create("m1,m2,m3", "m1,m2,m3", { count = 8 })
      await_leader()
      sim:run "5s"
      sim:kill "m1"
      sim:kill "m2"
      sim:run "10s"
      local requests = members.m8.tcpping.requests_sent
      sim:run "30s"
      assert.is_true(members.m8.tcpping.requests_sent <= requests + 1)
    end)

    for _, count in ipairs { 10, 24 } do
      it(("keeps %d members from all calling each other without a leader #slow"):format(count),
        function()
          create("m1,m2,m3", "m1,m2,m3", { count = count, seed = count })
          await_leader()
          sim:run "5s"
          sim:kill "m1"
          sim:kill "m2"
          sim:run "10s"
          local received = members.m8[transport].messages_received
          sim:run "1min"
          local rate = (members.m8[transport].messages_received - received) / 60
          assert(rate < 10 + count / 5, rate .. " messages per second")
        end)
    end

    for seed, pause in ipairs { "1s", "10min" } do
      it("finds voters that restart after " .. pause .. " while the only seed is down #slow",
        function()
        create("m2,m3,m4", "m1", { count = 5, seed = seed, encrypted = seed == 2 })
        await_leader()
        sim:run "10s"
        for index = 1, 4 do sim:kill("m" .. index) end
        members.m1 = nil
        sim:run(pause)
        for index = 2, 4 do start("m" .. index) end
        await_leader()
      end)

      it("ignores a namesake that takes the address of a voter after " .. pause .. " #slow",
        function()
          create("m1,m2,m3", "m1", { count = 3, seed = seed })
          await_leader()
          sim:run "10s"
          sim:kill "m3"
          sim:wipe "m3"
          sim:run(pause)
          local other = sim:join("g", { stack = stack, name = "m3",
            with = { raft = { voters = "m3,x,y" }, tcpping = { initial_hosts = "m3" } } })
          sim:run "2min"
          assert.equal("", other.raft.leader)
        end)

      it("finds the leader for a learner that hears a voter cut off for " .. pause .. " #slow",
        function()
          create("m1,m2,m3", "m1,m2,m3", { count = 4, seed = seed })
          sim:run "10s"
          sim:partition({ "m1", "m4" }, { "m2", "m3" })
          sim:run "5s"
          for index = 2, 3 do sim:kill("m" .. index) start("m" .. index) end
          sim:run(pause)
          sim:heal()
          sim:partition({ "m1" }, { "m2", "m3" })
          local since = sim:now()
          assert(sim:run_until(function() return members.m4.raft.leader ~= "" end, "200s"))
          assert(sim:now() - since < 35e9, (sim:now() - since) / 1e9 .. " s")
        end)
    end

    it("sends no discovery requests while the cluster works #slow", function()
      create("m1,m2,m3,m4,m5", "m1", { count = 7 })
      local leader = await_leader()
      sim:run "1min"
      sim:kill(leader == "m5" and "m4" or "m5")
      local requests = members.m7.tcpping.requests_sent
      sim:run "8min"
      assert.equal(requests, members.m7.tcpping.requests_sent)
    end)

    it("asks the transport for the voters' addresses only once per search interval #slow",
      function()
      local queries = 0
      local counter = neap.layer("address_queries_" .. transport) { doc = "Counts queries.",
        event = function(_, e) queries = queries + (e.kind == "get_physical_addr" and 1 or 0) end }
      create("m1,m2,m3", "m1", { count = 3 })
      await_leader()
      assert(members.m2.stack:insert(counter, { above = "tcpping" }))
      sim:run "20s"
      assert.near(3 * 10, queries, 3)
    end)

    it("keeps the address of a voter that was a learner for a long time #slow", function()
      create("m1,m2", "m1", { count = 4 })
      await_leader()
      restart_with_list({ "m1", "m2" }, "m1,m2,m3")
      local leader = await_leader()
      if leader ~= "m1" then sim:run "1s" assert(members[leader].raft:transfer "m1") end
      sim:run "10min"
      assert(members.m1.raft:add_voter "m3")
      sim:run "10min"
      sim:kill "m1"
      members.m1 = nil
      await_leader()
    end)

    it("admits a learner whose list of voters lacks the leader #slow", function()
      create("m1,m2", "m1", { count = 3 })
      await_leader()
      restart_with_list({ "m1", "m2" }, "m1,m2,m3")
      local leader = await_leader()
      assert(members[leader].raft:add_voter "m3")
      sim:run "1s"
      assert(members[leader].raft:transfer "m3")
      sim:run "1min"
      start "m4"
      assert.equal("m3", await_leader())
    end)

    it("finds the only listed host if that is a learner and returns late #slow", function()
      create("m1,m2", "m3", { count = 3 })
      await_leader()
      sim:kill "m3"
      sim:run "1min"
      start "m3"
      sim:run "35s"
      await_leader()
    end)

    it("keeps a learner searching that hears a voter, but lacks the others' addresses", function()
      create("m1,m2,m3", "m1", { count = 3 })
      await_leader()
      sim:partition({ "m1", "m4" }, { "m2", "m3" })
      sim:run "10s" -- m1 then refers nobody to the others.
      start "m4"
      sim:run "1s"
      local requests = members.m4.tcpping.requests_sent
      sim:run "10s"
      assert.near(5, members.m4.tcpping.requests_sent - requests, 1)
    end)

    it("admits an unlisted member whose first request is lost", function()
      create("m1,m2", "m1,m2", { count = 2 })
      await_leader()
      sim:partition({ "m3" }, { "m1", "m2" })
      start "m3"
      sim:run "3s"
      sim:heal()
      await_leader()
    end)

    it("admits an unlisted member after a long encryption handshake #slow", function()
      create("m1,m2", "m1,m2", { count = 2, encrypted = true, latency = "150ms" })
      await_leader()
      sim:run "15s"
      start "m3"
      await_leader()
    end)
  end)
end
