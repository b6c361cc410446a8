-- Discovery: the timing of rounds, lost and late responses, and address lookups.

local group = require "support.group"

local function ping(g, name) return g[name].stack.ping end

describe("ping", function()
  it("ends a round early once a coordinator has responded", function()
    local g = group.empty():form { "ann" }
    local since = g.sim:now()
    g:join "bob"
    g:wait({ "ann", "bob" }, 1e9)
    assert.is_true(g.sim:now() - since < 50e6)
    assert.equal(1, ping(g, "bob").ended_early)
    assert.equal(1, ping(g, "bob").requests_sent)
    g:close()
  end)

  it("lingers for twice the coordinator's response time, up to linger", function()
    for _, case in ipairs { { 1, 4 }, { 3, 12 }, { 20, 20 } } do
      local latency, linger = unpack(case)
      local g = group.empty { latency = latency .. "ms" }:form { "ann" }
      local since = g.sim:now()
      g:join "bob"
      repeat g:run "100us" until g:gms("ann").join_requests == 1
      assert.is_near(3 * latency + linger, (g.sim:now() - since) / 1e6, 0.2)
      g:close()
    end
  end)

  it("answers other joiners only after sending its own last request #slow", function()
    for _, case in ipairs { { 1, 90 }, { 8, 90 } } do
      local runs, expected = unpack(case)
      local g = group.empty { with = {
        ping = { num_discovery_runs = runs },
      } }
      local names, responses = {}, 0
      for n = 1, 10 do names[n] = ("m%02d"):format(n) end
      for _, name in ipairs(names) do g:join(name) end
      g:run "990ms"
      for _, name in ipairs(names) do responses = responses + ping(g, name).responses_sent end
      assert.equal(expected, responses)
      g:wait(names, 3e9)
      g:close()
    end
  end)

  it("uses the full timeout when break_on_coord_rsp is false", function()
    local g = group.empty {
      latency = "1ms", with = { ping = { break_on_coord_rsp = false } },
    }
    g:form { "ann" }
    g:join("bob"):run "990ms"
    assert.equal("no view", g:view "bob")
    g:run("30ms"):agree { "ann", "bob" }
    assert.equal(0, ping(g, "bob").ended_early)
    g:close()
  end)

  it("sends num_discovery_runs requests if there is no response", function()
    for _, runs in ipairs { 1, 3, 8 } do
      local g = group.empty { with = { ping = { num_discovery_runs = runs } } }
      g:join("ann"):run "1001ms"
      assert.equal(runs, ping(g, "ann").requests_sent)
      assert.equal("ann|0 {ann}", g:view "ann")
      g:close()
    end
  end)

  it("discovers other joiners from their requests when all responses are lost", function()
    local g = group.empty()
    g.sim:drop { layer = "ping", type = 2 }
    g:join("ann"):join("bob"):run "1050ms"
    -- The member with the lower address founds the group; the other saw its request and waits.
    local founders = 0
    for _, name in ipairs { "ann", "bob" } do
      if g:view(name) ~= "no view" then founders = founders + 1 end
    end
    assert.equal(1, founders)
    g:close()
  end)

  it("retains discovered non-members until the end of a long round", function()
    group.each_seed(8, function(seed)
      local g = group.empty {
        latency = "1ms", seed = seed,
        with = { gms = { join_timeout = "100s" }, ping = { num_discovery_runs = 1 } },
      }
      -- A member forgets non-members that have been silent for 30 s. cho's discovery traffic
      -- triggers that cleanup at ann and bob, while both are still joining.
      g:join("ann"):join("bob"):run("50s"):join("cho"):run "50010ms"
      local founders = 0
      for _, name in ipairs { "ann", "bob" } do
        if g:view(name) ~= "no view" then founders = founders + 1 end
      end
      assert.is_true(founders <= 1, "both members founded a group")
    end)
  end)

  it("reports a member's name as soon as the lookup is answered", function()
    local g = group.empty():form { "ann", "bob" }
    g.sim:drop { layer = "ping", type = 1, from = "cho", to = "bob", times = 1 }
    g:join "cho"
    repeat g:run "1ms" until g:view("ann"):find "cho"
    local since = g.sim:now()
    repeat g:run "1ms" until g:view("bob"):find "ann|2"
    assert.equal("ann|2 {ann bob cho}", g:view "bob")
    assert.is_true(g.sim:now() - since < 10e6)
    g:close()
  end)

  it("does not respond while the member is leaving", function()
    local g = group.empty():form { "ann", "bob" }
    g.sim:pause "ann"
    local before = ping(g, "bob").responses_sent
    g:leave("bob"):run "5ms"
    g:join("cho"):run "300ms"
    assert.equal(before, ping(g, "bob").responses_sent)
    g:close()
  end)

  it("ignores other clusters on the same multicast address", function()
    local g = group.empty()
    local other = assert(g.sim:join("other", { stack = group.MINIMAL, name = "eve" }))
    g:form { "ann", "bob" }
    g:run("2s"):agree { "ann", "bob" }
    assert.same({ "eve" }, other:view().members)
    g:close()
  end)

  it("extends a round during which the process was paused", function()
    local g = group.empty()
    g:join("ann"):run "1100ms"
    g:join("bob"):run "500us"
    g.sim:pause "bob"
    g:run "30s"
    g.sim:resume "bob"
    g:wait({ "ann", "bob" }, 1e9)
    assert.equal(1, ping(g, "bob").local_pauses)
    g:close()
  end)

  it("counts late responses and caches their contents", function()
    local g = group.empty():form { "ann", "bob" }
    g.sim:delay { layer = "ping", type = 2, from = "bob", by = "90ms" }
    g:join "cho":wait({ "ann", "bob", "cho" }, 1e9)
    g:run "100ms"
    assert.is_true(ping(g, "cho").late_responses > 0)
    assert.equal(0, g:gms("cho").name_timeouts) -- bob's name was known in time.
    assert.matches("^10.0.0.2:", ping(g, "cho"):list_members():get("bob").physical_address)
    g:close()
  end)

  it("lets a join recover from a stale response by a former coordinator", function()
    group.each_seed(20, function(seed)
      local g = group.empty { seed = seed }:form { "ann", "bob", "cho" }
      -- Delay the discovery response of ann, the coordinator, until she has left. bob and cho
      -- respond as ordinary members. With even seeds, their responses arrive after hers.
      local rule = g.sim:delay { layer = "ping", type = 2, from = "ann", to = "dee",
        by = 100 + seed .. "ms", times = 1 }
      for _, name in ipairs(seed % 2 == 0 and { "bob", "cho" } or {}) do
        g.sim:delay { layer = "ping", type = 2, from = name, to = "dee", by = "700ms" }
      end
      g:join "dee":run "5ms"
      assert.equal(1, g.sim:hits(rule))
      local first_address = g.dee.address
      g:leave "ann"
      g:wait({ "bob", "cho", "dee" }, 4e9)
      assert.not_equal(first_address, g.dee.address) -- The first JOIN_REQ went to ann.
      assert.equal("bob|4 {bob cho dee}", g:view "dee") -- dee never founded its own group.
    end)
  end)

  it("looks up the physical address of a unicast destination", function()
    local g = group.empty():form { "ann", "bob" }
    -- Keep cho from learning bob's physical address during the join.
    local rule = g.sim:drop { layer = "ping", from = "bob", to = "cho" }
    local received
    g.bob:on("message", function(msg) received = msg.body end)
    g:join "cho":wait({ "ann", "bob", "cho" }, 1e9)
    g.sim:clear(rule)
    local before = ping(g, "ann").responses_sent
    local bob = g.bob.address
    g.sim:spawn(function() g.cho:send("hello", { to = bob }) end)
    g:run "1s"
    assert.equal("hello", received)
    assert.equal(before, ping(g, "ann").responses_sent) -- Only bob answers the lookup.
    g:close()
  end)

  it("finds the coordinator within a second at 20% packet loss", function()
    group.each_seed(20, function(seed)
      local g = group.empty { seed = seed, loss = 0.2 }:form { "ann" }
      for _, name in ipairs { "bob", "cho", "dee" } do g:join(name) end
      g:run "1s"
      for _, name in ipairs { "bob", "cho", "dee" } do
        assert.is_true(ping(g, name).ended_early >= 1, name .. " found no coordinator")
      end
    end)
  end)
end)
