-- Proposals and their sessions, and read barriers.

local raft = require "support.raft"

local test = raft.test

local FIVE = { "ann", "bob", "cho", "dan", "eve" }

describe("a raft proposal", function()
  for _, options in ipairs { {}, { tcp = true, encrypted = true } } do
    it("arrives everywhere" .. (options.tcp and ", over encrypted TCP" or "") .. " #slow",
      test(options, function(c, _, follower)
        local large = "x=large" .. ("."):rep(2 ^ 20 - 7)
        local _, first = assert(c:write(follower, ""))
        local _, second = assert(c:write(follower, large))
        assert.same({ 2, true }, { c:converge(), second > first })
        for _, name in ipairs(c.names) do assert.is_true(c.states[name].last == large) end
      end))
  end

  it("survives a power failure of all members #slow", test({}, function(c, leader)
    assert(c:write(leader, "x=1"))
    for _, name in ipairs(c.names) do c.sim:restart(name, { silent = true }) end
    assert.equal(1, c:run "1ms":converge())
  end))

  it("reaches a restarted voter after a late packet from its old address", test({},
    function(c, leader, follower)
      c.sim:delay { from = follower, to = leader, layer = "raft", times = 1, by = "500ms" }
      c[leader]:send "x=1"
      c:run "20ms".sim:restart(follower)
      c:run "495ms"
      c[leader]:send "x=2"
      assert.equal(2, c:run "50ms".states[follower].count)
    end))

  it("is delivered once and in order despite losses", test({}, function(c)
    c.sim:set { loss = 0.2, duplicate = 0.2, reorder = 0.2 }
    for n = 1, 100 do
      for _, name in ipairs(c.names) do c[name]:send(name .. "=" .. n) end
      c:run "5ms"
    end
    for _, name in ipairs(c.names) do assert(c:call(function() return c[name]:flush_sent() end)) end
    assert.equal(300, c:converge())
  end))

  it("soon gets past a path that starts to drop large packets", test({ empty = true }, function(c)
    c.sim:set { mtu = "1472B" }
    local leader, follower = c:start "ann":start "bob":start "cho":leader()
    assert(c:write(follower, ("."):rep(10000)))
    c.sim:set { black_hole = "1172B" }
    for _, name in ipairs { leader, follower } do assert(c:write(name, ("."):rep(10000), "4s")) end
  end))

  it("has the path checked after a retransmission", test({ empty = true }, function(c)
    c.sim:set { mtu = "1472B" }
    local leader, follower = c:start "ann":start "bob":start "cho":leader()
    local checks = c:run "5s"[leader].udp.path_checks
    c.sim:drop { from = leader, to = follower, layer = "raft", times = 3 }
    assert(c:write(leader, ("."):rep(30000)))
    c:run "2s"
    assert.is_true(c[leader].raft.retransmissions > 0)
    assert.is_true(c[leader].udp.path_checks > checks)
  end))

  it("crosses a slow link only once", test({ empty = true }, function(c)
    c.sim:set { mtu = "1472B", latency = "10ms", capacity = "125kB" }
    for _, name in ipairs { "ann", "bob", "cho" } do c:start(name) end
    local _, follower = c:leader()
    assert(c:write(follower, ("."):rep(300000), "4s"))
  end))

  it("does not wait long for another member's backlog #slow", test({ empty = true }, function(c)
    c.sim:set { mtu = "1472B", latency = "50ms", capacity = "125kB", queue = "64kB" }
    local leader, follower = c:start "ann":start "bob":start "cho":leader()
    assert(c:write(follower, "x=0"))
    c:spawn(function() for n = 1, 300 do c[leader]:send(n .. ("."):rep(10000)) end end)
    assert(c:run "5s":write(follower, "x=1", "3s"))
  end))

  it("waits little once a fast link has become slow #slow", test({ empty = true }, function(c)
    local leader = c:start "ann":start "bob":start "cho":leader()
    assert(c:write(leader, ("."):rep(300000)))
    c.sim:set { mtu = "1472B", latency = "50ms", capacity = "125kB", queue = "64kB" }
    c:spawn(function() for n = 1, 1000 do c[leader]:send(n .. ("."):rep(10000)) end end)
    assert(c:run "55s":write(leader, "x=1", "4s"))
  end))

  it("keeps flowing when the route becomes much longer #slow", test({ empty = true }, function(c)
    c.sim:set { mtu = "1472B", latency = "1ms", capacity = "2500kB", queue = "64kB" }
    local leader, follower = c:start "ann":start "bob":start "cho":leader()
    c:spawn(function() for n = 1, 100000 do c[follower]:send(n .. ("."):rep(10000)) end end)
    c:run "1s".sim:set { latency = "300ms", queue = "1500kB" }
    -- For up to 10 s, congestion control takes the delay for a queue.
    local before = c:run "10s".states[leader].count
    assert.is_true(c:run "30s".states[leader].count - before > 1500) -- A fifth of the capacity.
  end))

  it("fills a long, lossy path although one voter is nearby #slow",
    test({ voters = FIVE, empty = true, raft = { loss_tolerance = 0.3 } }, function(c)
      c.sim:set { mtu = "1472B", latency = "300ms", loss = 0.15 }
      for _, name in ipairs(FIVE) do c:start(name) end
      local leader, nearby = c:run "20s":leader()
      for _, link in ipairs { { leader, nearby }, { nearby, leader } } do
        c.sim:set { from = link[1], to = link[2], latency = "1ms", loss = 0 }
      end
      c:spawn(function() for n = 1, 100000 do c[leader]:send(n .. ("."):rep(1000)) end end)
      assert.is_true(c:run "20s".states[leader].count > 5000)
    end))

  it("is not blocked because an earlier small one was late", test({}, function(c, _, follower)
    assert(c:write(follower, ("."):rep(300000)))
    local rule = c:drop "propose"
    assert(c[follower]:send "x=1")
    c:run("3s").sim:clear(rule)
    c:run "3s"
    for _ = 1, 50 do assert(c[follower]:send(("."):rep(10000), { block = false })) end
  end))

  it("is sent again if it and the reports of its loss are lost", test({}, function(c, _, follower)
    assert(c:write(follower, "x=1"))
    c:drop("propose", { times = 1 })
    local rule = c:drop("report", { to = follower, times = 2 })
    c[follower]:send "x=2"
    assert(c:run "5ms":write(follower, "x=3", "1s"))
    assert.same({ 2, 3 }, { c.sim:hits(rule), c:converge() })
  end))

  it("is delivered once if two leaders append it", test({}, function(c, old, new, proposer)
    assert(c:write(proposer, "x=1"))
    c.sim:cut { from = old, to = proposer }
    c[proposer]:send "x=2"
    local index = c:run "50ms"[old].raft.commit_index
    assert.is_true(c[old].raft:transfer(new))
    c:run "300ms"
    assert.same({ 2, index + 2 }, { c:converge(), c[new].raft.commit_index })
  end))

  it("has an unknown outcome after a timeout, and may commit", test({}, function(c, _, proposer)
    assert(c:write(proposer, "x=0"))
    c:split { proposer }
    local _, code, detail = c:write(proposer, "x=1", "5s") -- It has no leader by then.
    assert.same({ "timeout", true }, { code, detail.unknown })
    c.sim:heal()
    assert.equal(2, c:run "2s":converge())
  end))

  it("is withdrawn at its timeout if it has never been sent", test({}, function(c, _, proposer)
    local function send(body, timeout)
      local options = { rsvp = true, timeout = timeout, wait = false }
      local handle = assert(c[proposer]:send(body .. ("."):rep(20000), options))
      return c:spawn(function() return handle:wait() end)
    end
    assert(c:write(proposer, ("."):rep(100000))) -- Opens the window.
    c:split { proposer }
    c[proposer]:send "a=1"
    c:run "3s"
    local first, kept, second = send("b=1", "2s"), send("c=1", "20s"), send("d=1", "1s")
    c[proposer]:send "e=1"
    local flush = c:spawn(function() return c[proposer]:flush_sent() end)
    assert.is_true(c:run "1ms"[proposer].raft:status().proposals >= 8)
    c:run "3s".sim:heal()
    assert(c:write(proposer, "f=1"))
    for _, failed in ipairs { first, second } do
      assert.same({ "timeout", false }, { failed[2], failed[3].sent, failed[3].unknown })
    end
    assert.same({ true, "timeout", 5 }, { kept[1], flush[2], c:converge() })
    assert.same({ a = "1", c = "1", e = "1", f = "1" }, c.states.ann.values)
  end))

  it("frees the window and ends flush_sent when withdrawn", test({ empty = true }, function(c)
    c:start "ann":run "1ms"
    c.ann:send(("."):rep(100000), { rsvp = true, timeout = "1s", wait = false })
    assert.equal("timeout", select(2, c:call(function() return c.ann:flush_sent() end)))
    assert.is_true(c.sim:now() < 2e9)
    assert(c.ann:send("x=1", { block = false }))
    assert.equal(1, c:start "bob":start "cho":run "4s":converge())
  end))

  it("moves to a new session if its own expires", test({ raft = { max_sessions = 1 } },
    function(c, leader, proposer)
      assert(c:write(proposer, "x=1"))
      c:split { proposer }
      c[proposer]:send("x=2" .. ("."):rep(20000))
      local send = c:spawn(function() return c[proposer]:send("x=3", { rsvp = true }) end)
      assert(c:write(leader, "x=4"))
      c.sim:heal()
      c:run "500ms"
      assert.is_truthy(send[1])
      assert.same({ 4, "3", {} }, { c:converge(), c.states[leader].values.x, c.warnings })
    end))

  local FORGETFUL = { max_sessions = 1, snapshot_bytes = "1kB" }
  it("has an unknown outcome if a snapshot lacks its session", test({ raft = FORGETFUL },
    function(c, leader, proposer)
      assert(c:write(proposer, "x=1"))
      c:split { proposer }
      local send = c:spawn(function() return c[proposer]:send("x=2", { rsvp = true }) end)
      for n = 1, 5 do assert(c:write(leader, n .. ("."):rep(1000))) end
      assert(c[leader].raft:transfer()) -- The next leader has no entries to retransmit.
      c:run "100ms"
      c.sim:heal()
      c:run "500ms"
      assert.same({ "reset", true }, { send[2], send[3].unknown })
      assert.is_true(c:has_warned "the session of this member has expired")
      local function flush_sent() return c[proposer]:flush_sent() end
      assert.equal("reset", select(2, c:call(flush_sent)))
      assert(c:call(flush_sent))
      assert(c:write(proposer, "x=4"))
      assert.equal(7, c:converge())
    end))

  it("blocks at the gate without a majority", test({}, function(c, leader)
    c:split { leader }
    local count = 0
    while c[leader]:send(count .. ("."):rep(100000), { block = false }) do
      count = count + 1
      c:run "1ms"
      assert(count < 30, "the proposals are not bounded")
    end
    c.sim:heal()
    assert(c:call(function() return c[leader]:flush_sent() end))
    assert.equal(count, c:converge())
  end))

  it("does not wait for a paused follower", test({}, function(c, leader, follower)
    c.sim:pause(follower)
    for n = 1, 100 do assert(c:write(leader, n .. ("."):rep(5000), "30ms")) end
    assert.is_true(c[leader].raft.follower_lag >= 100)
    c.sim:resume(follower)
    assert.equal(100, c:converge())
  end))
end)

describe("channel:read_barrier", function()
  it("waits for what a learner lacks, and appends nothing", test({ learners = { "dan" } },
    function(c, leader)
      c.sim:delay { to = "dan", layer = "raft", type = "append", by = "200ms" }
      local _, index = assert(c:write(leader, "x=1"))
      assert.is_nil(c.states.dan.values.x)
      assert.same({ true, index }, { c:call(function() return c.dan:read_barrier() end) })
      assert.same({ "1", index }, { c.states.dan.values.x, c[leader].raft:status().last_index })
    end))

  it("outlasts a change of leader", test({}, function(c, leader, follower)
    c.sim:kill(leader, { silent = true })
    assert.is_true((c:call(function() return c[follower]:read_barrier() end)))
  end))
end)

describe("a channel with raft", function()
  it("refuses calls, unicasts and wait_for, and says why", test({}, function(c)
    local function check(_, code, detail)
      assert.equal("refused", code)
      assert.matches("with consensus", detail)
    end
    check(c.ann:send("x", { to = "bob" }))
    check(c.ann:send("x", { rsvp = true, wait_for = "majority", wait = false }))
    check(c:call(function() return c.ann:call("bob", "service") end))
    check(c:call(function() return c.ann:call(nil, "service") end))
  end))
end)
