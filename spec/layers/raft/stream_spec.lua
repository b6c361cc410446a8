-- Entries, proposals and snapshots on lossy, long and slow links.

local expect = require "support.expect"
local raft = require "support.raft"
local why = require "neap.why"

local test = raft.test
local BYTES, PACKET = 300000, 1300

local function send_bulk(c, name, bytes)
  local target = c.states[name].count + bytes / 10000
  c:spawn(function()
    for n = 1, bytes / 10000 do assert(c[name]:send(n .. ("."):rep(10000))) end
  end)
  return target
end

-- Each prepares a transfer of BYTES to or from the follower, and returns a test for its end.
local TRANSFERS = {
  entries = function(c, leader, follower)
    local count = send_bulk(c, leader, BYTES)
    return function() return c.states[follower].count == count end
  end,
  proposals = function(c, leader, follower)
    local count = send_bulk(c, follower, BYTES)
    return function() return c.states[leader].count == count end
  end,
  snapshot = function(c, leader)
    c[leader].raft.snapshot_bytes = "1B"
    local count = send_bulk(c, leader, 2 * BYTES)
    c:run_until("a long log", function() return c.states[leader].count == count end, "10ms")
    c:run "50ms":start "dan":run "100us"
    return function() return c.dan.raft.snapshots_installed > 0 end
  end,
}

-- Round trip in ms, capacity in bytes per second, loss, and the probability of reordering.
local LINKS = {
  { 0.2, 12e6, 0, 0 }, { 0.2, 12e6, 0.3, 0 }, { 0.2, 125e3, 0.1, 0.3 }, { 30, 1e6, 0.02, 0 },
  { 30, 12e6, 0, 0.3 }, { 30, 125e3, 0.3, 0 }, { 300, 12e6, 0.2, 0 }, { 300, 125e3, 0, 0 },
  { 600, 1e6, 0.3, 0.1 }, { 600, 12e6, 0, 0 },
}

describe("a raft stream", function()
  for _, link in ipairs(LINKS) do
    local rtt, capacity, loss, reorder = unpack(link)
    local name = "uses a link of %g ms and %d B/s, with loss %g and reordering %g"
    it(name:format(unpack(link)) .. " #once #slow", function()
      for seed, kind in ipairs { "entries", "proposals", "snapshot" } do
        -- On the worst link, about one seed in 40 exceeds the limit.
        local c = raft.empty { seed = 3 + seed,
          raft = { election_timeout = "3s", loss_tolerance = loss > 0.08 and 2 * loss or nil },
          padding = kind == "snapshot" and BYTES / 3 or 0 }
        c.sim:set { mtu = "1472B", latency = rtt * 500 .. "us" }
        local leader, follower = c:start "ann":start "bob":start "cho":leader()
        assert(c:write(follower, "x=1"))
        local is_done = TRANSFERS[kind](c:run "10ms", leader, follower)
        c.sim:set { capacity = capacity .. "B", loss = loss, reorder = reorder }
        local start = c.sim:now()
        c:run_until("the " .. kind, is_done, "10ms")
        -- Half of the link's rate, and round trips for joining, slow start and the last repairs.
        local limit = 2 * BYTES / (capacity * (1 - loss)) + (12 + 50 * loss) * (rtt + 10) / 1000
        local seconds = (c.sim:now() - start) / 1e9
        assert(seconds < limit, ("%s: %g s instead of %g s"):format(kind, seconds, limit))
        local repeats = c[kind == "proposals" and follower or leader].raft.retransmissions
        local sent = (kind == "entries" and 2 or 1) * BYTES / PACKET
        assert(repeats < sent * (2.5 * loss + 0.25), kind .. ": too many repeats: " .. repeats)
        c:close()
      end
    end)
  end

  for _, tcp in ipairs { false, true } do
    local voters = { "ann", "bob", "cho", "dan", "eve" }
    it("causes no election on a slow link that all share, over " .. (tcp and "TCP" or "UDP")
      .. " #slow", test({ empty = true, tcp = tcp, voters = voters }, function(c)
        c.sim:set { mtu = "1472B", tcp_window = "256kB" }
        for _, name in ipairs(voters) do c:start(name) end
        local leader = c:leader()
        local term = c[leader].raft.term
        c:run "1s".sim:set { capacity = "125kB", queue = "64kB", bottleneck = 1 }
        local count = send_bulk(c, leader, BYTES)
        assert.same({ count, term }, { c:run "30s".states[leader].count, c[leader].raft.term })
      end))
  end

  it("continues a snapshot at a follower that restarts", test({ empty = true, padding = BYTES / 3 },
    function(c)
      local leader = c:start "ann":start "bob":start "cho":leader()
      local is_done = TRANSFERS.snapshot(c, leader)
      c.sim:set { capacity = "1MB" }
      c:run "150ms".sim:restart "dan"
      c:run "1ms":run_until("the snapshot", is_done)
      assert.same({ 60, 0 }, { c:converge(), c.dan.raft.malformed })
    end))

  it("holds proposals back while the leader has no space #slow", test({}, function(c, leader, a, b)
    c:set_sync_time(leader, "300ms")
    for _, name in ipairs { leader, a, b } do send_bulk(c, name, 3e6) end
    c:run_until("all entries", function() return c.states[a].count == 900 end, "10ms")
    assert.same({ leader, 0 }, { c:find_leader(), c[leader].raft.malformed })
    assert.is_true(c[leader].raft:status().last_index < 910)
  end))

  it("#once leaves space for the leader's own proposals #slow", function()
    local c = raft.new { voters = { "ann", "bob", "cho", "dan", "eve" } }
    local leader = c:leader()
    for _, name in ipairs(c.names) do assert(c:write(name, ("."):rep(10000))) end
    for _, name in ipairs(c.names) do
      c:set_sync_time(name, "100ms")
      if name ~= leader then send_bulk(c, name, 8e6) end
    end
    assert(c:run "50ms":write(leader, "x=1", "500ms"))
    c:close()
  end)

  it("holds entries back while a follower's disk is slow #slow",
    test({}, function(c, leader, follower)
    c:set_sync_time(follower, "3s")
    send_bulk(c, leader, 8e6)
    assert.equal(800, c:run "2s".states[leader].count)
    assert.is_true(c[follower].raft:status().last_index < 450)
    assert.equal(800, c:converge())
  end))
end)

describe("congestion control of a raft stream", function()
  local function start_distant(c)
    c.sim:set { latency = "20ms" }
    return c:start "ann":start "bob":start "cho":run "3s":leader()
  end

  for _, kind in ipairs { "entries", "proposals", "snapshot" } do
    it("sends " .. kind .. " at a low rate if the window is below a packet #slow",
      test({ mtu = "1472B", padding = BYTES / 3, raft = { loss_tolerance = 0 } },
      function(c, leader, follower)
        c.sim:set { latency = "10us" }
        assert(c:write(follower, "x=1"))
        local is_done = TRANSFERS[kind](c, leader, follower)
        -- The queue is too short to show in the round trip, and to hold the smallest flight.
        c.sim:set { capacity = "2500kB", queue = "3kB" }
        c:run_until("the " .. kind, is_done)
        local repeats = c[kind == "proposals" and follower or leader].raft.retransmissions
        assert.is_true(repeats < (kind == "entries" and 2 or 1) * BYTES / PACKET / 2)
      end))
  end

  for _, case in ipairs {
    { "leader", "loss_tolerance", 0.6 }, { "follower", "congestion", "off" },
  } do
    local role, parameter, value = unpack(case)
    it(("explains excess loss at a %s, until `%s` is changed #slow"):format(role, parameter),
      test({ mtu = "1472B", empty = true }, function(c)
        local leader, follower = start_distant(c)
        local from, to = leader, follower
        if role == "follower" then from, to = follower, leader end
        c.sim:set { from = from, to = to, loss = 0.3 }
        local count = send_bulk(c, from, 3e6)
        c:run "5s"
        for _, text in ipairs { table.concat(c.warnings), tostring(why(c[from])) } do
          expect.has(text, "% of the data to " .. to .. " is lost")
          expect.has(text, "raise raft.loss_tolerance (now 0.08)")
        end
        assert.is_true(c.states[to].count < count / 3)
        c[from].raft[parameter] = value
        assert.is_nil(tostring(why(c[from])):find "loss_tolerance")
        assert.equal(count, c:run "8s".states[to].count)
      end))
  end

  it("starts slowly after an outage #slow", test({ mtu = "1472B", empty = true }, function(c)
    local leader, follower = start_distant(c)
    send_bulk(c, leader, 2e6)
    c:run "200ms".sim:cut { from = leader, to = follower }
    c:run "700ms".sim:heal()
    c:run_until("a repair", function() return c[leader].raft.retransmissions > 0 end)
    assert.is_true(c:run "30ms"[leader].raft.retransmissions < 15)
  end))

  it("does not delay an occasional write after heavy loss #slow",
    test({ mtu = "1472B", empty = true }, function(c)
      local leader = start_distant(c)
      local term = c[leader].raft.term
      c.sim:set { loss = 0.3 }
      local count = send_bulk(c, leader, BYTES)
      c:run_until("the entries", function() return c.states[leader].count == count end, "10ms")
      c.sim:set { loss = 0 }
      assert(c:run "1s":write(leader, ("."):rep(1000), "45ms"))
      assert.equal(term, c[leader].raft.term)
    end))
end)
