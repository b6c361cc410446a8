-- Discovery: the timing of rounds, lost and late responses, and address lookups.

local membership = require "support.membership"

local function ping(group, name) return group.channels[name].stack.ping end

describe("ping", function()
  it("ends a round early once a coordinator has responded", function()
    local group = membership.group { latency = "1ms" }
    group:form { "ann" }
    local since = group.sim:now()
    group:join "bob"
    group:wait({ "ann", "bob" }, 1e9)
    assert.is_true(group.sim:now() - since < 50e6)
    assert.equal(1, ping(group, "bob").ended_early)
    assert.equal(1, ping(group, "bob").requests_sent)
    group:close()
  end)

  it("lingers for twice the coordinator's response time, up to linger", function()
    for _, case in ipairs { { 1, 4 }, { 3, 12 }, { 20, 20 } } do
      local latency, linger = unpack(case)
      local group = membership.group { latency = latency .. "ms" }
      group:form { "ann" }
      local since = group.sim:now()
      group:join "bob"
      repeat group:run "100us" until group:gms("ann").join_requests == 1
      assert.is_near(3 * latency + linger, (group.sim:now() - since) / 1e6, 0.2)
      group:close()
    end
  end)

  it("answers other joiners only after sending its own last request", function()
    for _, case in ipairs { { 1, 90 }, { 8, 90 } } do
      local runs, expected = unpack(case)
      local group = membership.group { latency = "1ms", with = {
        ping = { num_discovery_runs = runs },
      } }
      local names, responses = {}, 0
      for n = 1, 10 do names[n] = ("m%02d"):format(n) end
      for _, name in ipairs(names) do group:join(name) end
      group:run "990ms"
      for _, name in ipairs(names) do responses = responses + ping(group, name).responses_sent end
      assert.equal(expected, responses)
      group:wait(names, 3e9)
      group:close()
    end
  end)

  it("uses the full timeout when break_on_coord_rsp is false", function()
    local group = membership.group {
      latency = "1ms", with = { ping = { break_on_coord_rsp = false } },
    }
    group:form { "ann" }
    group:join("bob"):run "990ms"
    assert.equal("no view", group:view "bob")
    group:run("30ms"):agree { "ann", "bob" }
    assert.equal(0, ping(group, "bob").ended_early)
    group:close()
  end)

  it("sends num_discovery_runs requests if there is no response", function()
    for _, runs in ipairs { 1, 3, 8 } do
      local group = membership.group { with = { ping = { num_discovery_runs = runs } } }
      group:join("ann"):run "1001ms"
      assert.equal(runs, ping(group, "ann").requests_sent)
      assert.equal("ann|0 {ann}", group:view "ann")
      group:close()
    end
  end)

  it("discovers other joiners from their requests when all responses are lost", function()
    local group = membership.group { latency = "1ms" }
    group.sim:drop { layer = "ping", type = 2 }
    group:join("ann"):join("bob"):run "1050ms"
    -- The member with the lower address founds the group; the other saw its request and waits.
    local founders = 0
    for _, name in ipairs { "ann", "bob" } do
      if group:view(name) ~= "no view" then founders = founders + 1 end
    end
    assert.equal(1, founders)
    group:close()
  end)

  it("retains discovered non-members until the end of a long round", function()
    membership.each_seed(8, function(seed)
      local group = membership.group {
        latency = "1ms", seed = seed,
        with = { gms = { join_timeout = "100s" }, ping = { num_discovery_runs = 1 } },
      }
      -- A member forgets non-members that have been silent for 30 s. cho's discovery traffic
      -- triggers that cleanup at ann and bob, while both are still joining.
      group:join("ann"):join("bob"):run("50s"):join("cho"):run "50010ms"
      local founders = 0
      for _, name in ipairs { "ann", "bob" } do
        if group:view(name) ~= "no view" then founders = founders + 1 end
      end
      assert.is_true(founders <= 1, "both members founded a group")
      group:close()
    end)
  end)

  it("reports a member's name as soon as the lookup is answered", function()
    local group = membership.group { latency = "1ms" }
    group:form { "ann", "bob" }
    group.sim:drop { layer = "ping", type = 1, from = "cho", to = "bob", times = 1 }
    group:join "cho"
    repeat group:run "1ms" until group:view("ann"):find "cho"
    local since = group.sim:now()
    repeat group:run "1ms" until group:view("bob"):find "ann|2"
    assert.equal("ann|2 {ann bob cho}", group:view "bob")
    assert.is_true(group.sim:now() - since < 10e6)
    group:close()
  end)

  it("does not respond while the member is leaving", function()
    local group = membership.group { latency = "1ms" }
    group:form { "ann", "bob" }
    group.sim:pause "ann"
    local before = ping(group, "bob").responses_sent
    group:leave("bob"):run "5ms"
    group:join("cho"):run "300ms"
    assert.equal(before, ping(group, "bob").responses_sent)
    group:close()
  end)

  it("ignores other clusters on the same multicast address", function()
    local group = membership.group { latency = "1ms" }
    local other = assert(group.sim:join("other", { stack = membership.stack, name = "eve" }))
    group:form { "ann", "bob" }
    group:run("2s"):agree { "ann", "bob" }
    assert.same({ "eve" }, other:view().members)
    group:close()
  end)

  it("extends a round during which the process was paused", function()
    local group = membership.group { latency = "1ms" }
    group:join("ann"):run "1100ms"
    group:join("bob"):run "500us"
    group.sim:pause "bob"
    group:run "30s"
    group.sim:resume "bob"
    group:wait({ "ann", "bob" }, 1e9)
    assert.equal(1, ping(group, "bob").local_pauses)
    group:close()
  end)

  it("counts late responses and caches their contents", function()
    local group = membership.group { latency = "1ms" }
    group:form { "ann", "bob" }
    group.sim:delay { layer = "ping", type = 2, from = "bob", by = "90ms" }
    group:join "cho":wait({ "ann", "bob", "cho" }, 1e9)
    group:run "100ms"
    assert.is_true(ping(group, "cho").late_responses > 0)
    assert.equal(0, group:gms("cho").name_timeouts) -- bob's name was known in time.
    assert.matches("^10.0.0.2:", ping(group, "cho"):list_members():get("bob").physical_address)
    group:close()
  end)

  it("lets a join recover from a stale response by a former coordinator", function()
    membership.each_seed(20, function(seed)
      local group = membership.group { seed = seed, latency = "1ms" }
      group:form { "ann", "bob", "cho" }
      -- Delay the discovery response of ann, the coordinator, until she has left. bob and cho
      -- respond as ordinary members. With even seeds, their responses arrive after hers.
      local rule = group.sim:delay { layer = "ping", type = 2, from = "ann", to = "dee",
        by = 100 + seed .. "ms", times = 1 }
      for _, name in ipairs(seed % 2 == 0 and { "bob", "cho" } or {}) do
        group.sim:delay { layer = "ping", type = 2, from = name, to = "dee", by = "700ms" }
      end
      group:join "dee":run "5ms"
      assert.equal(1, group.sim:hits(rule))
      group:leave "ann"
      group:wait({ "bob", "cho", "dee" }, 4e9)
      assert.equal(1, group:gms("dee").join_retries) -- The first JOIN_REQ went to ann.
      assert.equal("bob|4 {bob cho dee}", group:view "dee") -- dee never founded its own group.
      group:close()
    end)
  end)

  it("looks up the physical address of a unicast destination", function()
    local group = membership.group { latency = "1ms" }
    group:form { "ann", "bob" }
    -- Keep cho from learning bob's physical address during the join.
    local rule = group.sim:drop { layer = "ping", from = "bob", to = "cho" }
    local received
    group.channels.bob:on("message", function(msg) received = msg.body end)
    group:join "cho":wait({ "ann", "bob", "cho" }, 1e9)
    group.sim:clear(rule)
    local before = ping(group, "ann").responses_sent
    local bob = group.channels.bob.address
    group.sim:spawn(function() group.channels.cho:send("hello", { to = bob }) end)
    group:run "1s"
    assert.equal("hello", received)
    assert.equal(before, ping(group, "ann").responses_sent) -- Only bob answers the lookup.
    group:close()
  end)

  it("finds the coordinator within a second at 20% packet loss", function()
    membership.each_seed(20, function(seed)
      local group = membership.group { seed = seed, latency = "1ms", loss = 0.2 }
      group:form { "ann" }
      for _, name in ipairs { "bob", "cho", "dee" } do group:join(name) end
      group:run "1s"
      for _, name in ipairs { "bob", "cho", "dee" } do
        assert.is_true(ping(group, name).ended_early >= 1, name .. " found no coordinator")
      end
      group:close()
    end)
  end)
end)
