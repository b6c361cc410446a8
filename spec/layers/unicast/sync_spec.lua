-- Tests how a unicast receiver resynchronizes after losing its connection state. The first group
-- of tests runs with both methods, timestamp and handshake.

local group = require "support.group"
local random = require "support.random"
local unicast_pair = require "support.unicast_pair"

local pair, send = unicast_pair.new, unicast_pair.send
local assert_drained, await_count = unicast_pair.assert_drained, unicast_pair.await_count
local ONE_TO_TEN = group.sequence(10)
local METHODS = { "timestamp", "handshake" }

local function new_group(method, options)
  return unicast_pair.settled({ sync = method }, options)
end

local function unicast(g, name) return g[name].stack.unicast end

-- Returns how often bob has asked to resynchronize, by first-seqno request or by handshake.
local function sync_requests(g)
  return unicast(g, "bob").first_seqno_reqs_sent + unicast(g, "bob").syncs_sent
end

-- Returns the id of a member's connection "to" or "from" the other member, if it is open.
local function conn_of(g, name, direction)
  local peer = name == "ann" and "bob" or "ann"
  local side = unicast(g, name):windows():get(peer)[direction == "to" and "send" or "receive"]
  return side and side.conn_id
end

-- Joins the message bodies with spaces, keeping only the first occurrence of each.
local function deduplicate(list)
  local seen, unique = {}, {}
  for _, body in ipairs(list) do
    if not seen[body] then table.insert(unique, body) end
    seen[body] = true
  end
  return table.concat(unique, " ")
end

for _, method in ipairs(METHODS) do
  local request = method == "timestamp" and "send_first" or "sync"

  describe("unicast resynchronization by " .. method, function()
    it("takes one round trip and at most one retransmission", function()
      local g = new_group(method)
      send(g, "ann", "bob", 1, 3)
      g.sim:settle()
      g.bodies.bob = {}
      g.bob:on("message", function(msg) table.insert(g.bodies.bob, msg.body) end)
      unicast(g, "bob"):drop_receiver "ann"
      local xmits = unicast(g, "ann").xmit_rsps_sent
      send(g, "ann", "bob", 1, 10)
      assert.is_true(await_count(g, "bob", 10) <= 4.25) -- Transit + gap_delay + round trip.
      assert.equal(ONE_TO_TEN, g:received "bob")
      g.sim:settle()
      assert.equal(1, sync_requests(g))
      assert.is_true(unicast(g, "ann").xmit_rsps_sent - xmits <= 1)
      assert_drained(g)
    end)

    it("starts even if not all early messages are buffered", function()
      local dropped = 0
      group.each_seed(20, function(seed)
        local g = new_group(method, { seed = seed, loss = 0.1 })
        send(g, "ann", "bob", 1, 3)
        g.sim:settle()
        g.bodies.bob = {}
        g.bob:on("message", function(msg) table.insert(g.bodies.bob, msg.body) end)
        unicast(g, "bob"):drop_receiver "ann"
        send(g, "ann", "bob", 1, 200)
        g.sim:settle()
        assert.equal(group.sequence(200), g:received "bob")
        assert_drained(g)
        dropped = dropped + unicast(g, "bob").dropped_early
      end)
      assert.is_true(dropped > 0)
    end)

    it("sends one request per sync_min_interval regardless of traffic #slow",
      group.modes(function()
      local g = new_group(method, { with = { unicast = { sync_min_interval = "500ms" } } })
      send(g, "ann", "bob", 1, 3)
      g.sim:settle()
      unicast(g, "bob"):drop_receiver "ann"
      local rule = g.sim:drop { from = "bob", to = "ann", layer = "unicast", type = request }
      for i = 1, 1000 do
        g.ann:send(tostring(i), { to = "bob" })
        if i % 100 == 0 then g.sim:run "190ms" end
      end
      g.sim:run "50ms"
      assert.equal(4, sync_requests(g)) -- bob sent requests at 0, 0.5, 1 and 1.5 s.
      assert.equal(64, unicast(g, "bob").buffered_early)
      assert.equal(0, unicast(g, "ann").xmit_rsps_sent)
      g.sim:clear(rule)
      g.sim:settle()
      g.sim:run "1s"
      assert.equal(5, sync_requests(g))
      assert.is_true(#g.bodies.bob >= 1003)
      assert_drained(g)
    end))

    it("retries when the request or the response is lost", function()
      for _, lost in ipairs { request, "response" } do
        local g = new_group(method, { with = { unicast = { sync_min_interval = "100ms" } } })
        send(g, "ann", "bob", 1, 3)
        g.sim:settle()
        unicast(g, "bob"):drop_receiver "ann"
        if lost == request then
          g.sim:drop { from = "bob", to = "ann", layer = "unicast", type = request, times = 2 }
        elseif method == "timestamp" then
          g.sim:drop { from = "ann", to = "bob", layer = "unicast", first = true, times = 2 }
        else
          g.sim:drop { from = "ann", to = "bob", layer = "unicast", type = "sync_ok", times = 2 }
        end
        send(g, "ann", "bob", 4, 10)
        assert.is_true(await_count(g, "bob", 10) < 350)
        assert.equal(ONE_TO_TEN, g:received "bob")
        g.sim:settle()
        assert_drained(g)
      end
    end)

    it("opens the receive window when all messages are already acked", group.modes(function()
      local g = new_group(method)
      send(g, "ann", "bob", 1, 3)
      g.sim:settle()
      unicast(g, "bob"):drop_receiver "ann"
      unicast(g, "bob"):sync_now "ann"
      g.sim:run "5ms"
      assert.equal(1, unicast(g, "bob").receive_connections)
      send(g, "ann", "bob", 4, 10)
      assert.is_true(await_count(g, "bob", 10) <= 1.25) -- No further sync request is needed.
      assert.equal(ONE_TO_TEN, g:received "bob")
      g.sim:settle()
      assert.equal(1, sync_requests(g))
      assert_drained(g)
    end))

    it("stops after NONE from a sender without a connection", function()
      local g = new_group(method, { with = { unicast = { sync_min_interval = "100ms" } } })
      unicast(g, "ann"):expire "bob"
      g.sim:settle()
      unicast(g, "bob"):sync_now "ann"
      g.sim:run "3s"
      assert.equal(1, sync_requests(g))
      send(g, "ann", "bob", 1, 10)
      g.sim:settle()
      assert.equal(ONE_TO_TEN, g:received "bob")
    end)

    it("delivers exactly once when connections expire at random times", function()
      group.each_seed(20, function(seed)
        local g = new_group(method, { seed = seed, loss = 0.1, reorder = 0.1, duplicate = 0.05,
          with = { unicast = { sync_min_interval = "50ms",
            retransmission = seed % 2 == 0 and "nak" or "ack", stable_interval = "50ms" } } })
        local rng = random.new(seed)
        local sent = 0
        for _ = 1, 30 do
          local burst = 1 + rng:below(8)
          for i = sent + 1, sent + burst do
            assert(g.ann:send(tostring(i), { to = "bob", oob = rng:below(4) == 0 }))
          end
          sent = sent + burst
          g.sim:run(1 + rng:below(30) .. "ms")
          if rng:below(3) == 0 then unicast(g, "bob"):expire "ann" end
          if rng:below(5) == 0 then unicast(g, "ann"):expire "bob" end
          if rng:below(5) == 0 then unicast(g, "bob"):sync_now "ann" end
        end
        g.sim:settle()
        g.sim:run "1s"
        local count = {}
        for _, body in ipairs(g.bodies.bob) do count[body] = (count[body] or 0) + 1 end
        for i = 1, sent do assert.equal(1, count[tostring(i)], i) end
        assert_drained(g)
      end)
    end)

    it("delivers at least once, in order, when receive state is dropped at random", function()
      group.each_seed(20, function(seed)
        local g = new_group(method, { seed = seed, loss = 0.1, reorder = 0.1,
          with = { unicast = { sync_min_interval = "50ms",
            retransmission = seed % 2 == 0 and "nak" or "ack", stable_interval = "50ms" } } })
        local rng = random.new(seed)
        local sent = 0
        for _ = 1, 30 do
          local burst = 1 + rng:below(8)
          send(g, "ann", "bob", sent + 1, sent + burst)
          sent = sent + burst
          g.sim:run(1 + rng:below(30) .. "ms")
          if rng:below(3) == 0 then unicast(g, "bob"):drop_receiver "ann" end
        end
        g.sim:settle()
        g.sim:run "1s"
        assert.equal(group.sequence(sent), deduplicate(g.bodies.bob))
        assert_drained(g)
      end)
    end)

    it("defers expiry while messages are buffered behind a gap", function()
      local g = new_group(method)
      local rule = g.sim:drop { from = "ann", to = "bob", layer = "unicast", body = "1" }
      for i = 1, 3 do
        g.ann:send(tostring(i), { to = "bob", oob = i == 2 })
        g.sim:run "1us"
      end
      g.sim:run "10ms"
      assert.equal("2", g:received "bob")
      unicast(g, "bob"):expire "ann"
      g.sim:run "10ms"
      assert.equal(0, unicast(g, "bob").receive_connections_closed)
      g.sim:clear(rule)
      g.sim:settle()
      assert.equal(1, unicast(g, "bob").receive_connections_closed)
      assert.equal("2 1 3", g:received "bob")
      assert_drained(g)
    end)

    it("ignores a late duplicate of a sync request", group.modes(function()
      local g = new_group(method)
      send(g, "ann", "bob", 1, 3)
      g.sim:settle()
      unicast(g, "bob"):drop_receiver "ann"
      g.sim:duplicate { from = "bob", to = "ann", layer = "unicast", type = request,
        by = "50ms", times = 1 }
      send(g, "ann", "bob", 4, 10)
      g.sim:run "20ms"
      local stale, conn = unicast(g, "ann").stale, conn_of(g, "ann", "to")
      g.sim:run "100ms"
      assert.equal(stale + 1, unicast(g, "ann").stale)
      assert.equal(conn, conn_of(g, "ann", "to"))
      assert.equal(ONE_TO_TEN, g:received "bob")
    end))
  end)
end

describe("a unicast ack", function()
  it("from a previous connection is ignored despite a new timestamp", group.seeds(function()
    local g = new_group "timestamp"
    unicast(g, "ann"):close "bob"
    g.sim:settle()
    g.sim:delay { from = "bob", to = "ann", layer = "unicast", type = "ack", by = "30ms",
      times = 1 }
    send(g, "ann", "bob", 1, 5)
    g.sim:run "12ms"
    unicast(g, "ann"):close "bob"
    g.sim:cut { from = "ann", to = "bob" }
    send(g, "ann", "bob", 6, 10)
    g.sim:run "40ms" -- The old ack for seqno 5 arrives; it must not purge the five new messages.
    assert.is_true(unicast(g, "ann").stale > 0)
    assert.is_true(unicast(g, "ann").unacked >= 5)
    g.sim:heal()
    g.sim:settle()
    assert.equal(ONE_TO_TEN, g:received "bob")
    assert_drained(g)
  end))
end)

describe("a unicast timestamp", function()
  it("causes duplicate and reordered acks to be ignored", group.modes(function(mode)
    local g = new_group("timestamp", { with = { unicast = { stable_interval = "5ms" } } })
    local ack_type = mode == "ack" and "ack" or "stable"
    g.sim:duplicate { from = "bob", to = "ann", layer = "unicast", type = ack_type, by = "10ms",
      times = 1 }
    send(g, "ann", "bob", 1, 3)
    g.sim:settle()
    g.sim:run "20ms"
    assert.equal(1, unicast(g, "ann").stale)
    -- Delay one ack so that the next overtakes it.
    g.sim:delay { from = "bob", to = "ann", layer = "unicast", type = ack_type, by = "50ms",
      times = 1 }
    send(g, "ann", "bob", 4, 5)
    g.sim:run "10ms"
    send(g, "ann", "bob", 6, 10)
    g.sim:settle()
    g.sim:run "60ms"
    assert.equal(2, unicast(g, "ann").stale)
    assert_drained(g)
  end))

  it("wraps around at 2^32", group.modes(function()
    local g = new_group("timestamp", { with = { unicast = { first_timestamp = 4294967290,
      stable_interval = "5ms" } } })
    for i = 1, 10 do
      send(g, "ann", "bob", i, i)
      g.sim:run "20ms"
    end
    assert.equal(ONE_TO_TEN, g:received "bob")
    assert.equal(0, unicast(g, "ann").stale)
    assert_drained(g)
  end))

  it("from a restarted member is accepted immediately", group.modes(function()
    local g = pair { with = { unicast = { stable_interval = "5ms" },
      fd_all = { timeout = "2s", interval = "500ms" } } }
    for i = 1, 20 do
      send(g, "ann", "bob", i, i)
      g.sim:run "20ms"
    end
    g.sim:kill("bob", { silent = true })
    g.sim:run "10s"
    g:join "bob"
    g.sim:run "5s"
    assert.equal(2, #g.bob:view().members)
    send(g, "ann", "bob", 1, 10)
    send(g, "bob", "ann", 1, 10)
    g.sim:settle()
    assert.equal(ONE_TO_TEN, g:received "bob")
    assert.equal(ONE_TO_TEN, g:received "ann")
    assert.equal(0, unicast(g, "ann").stale)
    assert_drained(g)
  end))
end)

describe("the unicast sync handshake", function()
  it("advances the connection id once, even if SYNC is repeated", function()
    local g = new_group("handshake", { with = { unicast = { sync_min_interval = "30ms" } } })
    send(g, "ann", "bob", 1, 3)
    g.sim:settle()
    local before = conn_of(g, "ann", "to")
    unicast(g, "bob"):drop_receiver "ann"
    g.sim:drop { from = "ann", to = "bob", layer = "unicast", type = "sync_ok", times = 6 }
    send(g, "ann", "bob", 4, 10)
    g.sim:settle()
    assert.is_true(unicast(g, "ann").syncs_received >= 2)
    assert.equal(before + 1, conn_of(g, "ann", "to"))
    assert.equal(before + 1, conn_of(g, "bob", "from"))
    assert.equal(ONE_TO_TEN, g:received "bob")
    assert_drained(g)
  end)

  it("stops retransmitting SYNC_OK even if every SYNC_ACK is lost", function()
    local g = new_group "handshake"
    send(g, "ann", "bob", 1, 3)
    g.sim:settle()
    local rule = g.sim:drop { from = "bob", to = "ann", layer = "unicast", type = "sync_ack" }
    unicast(g, "bob"):sync_now "ann"
    g.sim:settle()
    g.sim:run "10s"
    assert.is_true(g.sim:hits(rule) > 1 and g.sim:hits(rule) < 12, g.sim:hits(rule))
    assert.is_false(unicast(g, "ann"):windows():get("bob").send.syncing)
    send(g, "ann", "bob", 4, 10)
    g.sim:settle()
    assert.equal(ONE_TO_TEN, g:received "bob")
  end)

  it("invalidates acks that carry the previous connection id", group.modes(function(mode)
    local g = new_group "handshake"
    g.sim:delay { from = "bob", to = "ann", layer = "unicast", by = "40ms", times = 1,
      type = mode == "ack" and "ack" or "stable" }
    send(g, "ann", "bob", 1, 10)
    g.sim:run "10ms"
    unicast(g, "bob"):drop_receiver "ann"
    -- Drop all of ann's unicasts to bob, including SYNC_OK, her reply to his resync request.
    local rule = g.sim:drop { from = "ann", to = "bob", layer = "unicast" }
    unicast(g, "bob"):sync_now "ann"
    g.sim:run "20ms"
    local unacked = unicast(g, "ann").unacked
    assert.equal(10, unacked)
    g.sim:run "20ms"
    assert.equal(unacked, unicast(g, "ann").unacked)
    g.sim:clear(rule)
    g.sim:settle()
    assert.equal(ONE_TO_TEN .. " " .. ONE_TO_TEN, g:received "bob")
    assert_drained(g)
  end))

  it("preserves an open receive window and treats SYNC as an ack", function()
    local g = new_group "handshake"
    local acks = g.sim:drop { from = "bob", to = "ann", layer = "unicast", type = "ack" }
    local gap = g.sim:drop { from = "ann", to = "bob", layer = "unicast", body = "3" }
    for i = 1, 6 do
      g.ann:send(tostring(i), { to = "bob", oob = i == 5 })
      g.sim:run "1us"
    end
    g.sim:run "10ms"
    assert.equal("1 2 5", g:received "bob")
    assert.equal(6, unicast(g, "ann").unacked)
    unicast(g, "bob"):sync_now "ann"
    g.sim:run "4ms"
    -- bob's resync request (SYNC) also served as an ack for messages 1 and 2.
    assert.equal(4, unicast(g, "ann").unacked)
    assert.equal(3, unicast(g, "bob").buffered)
    assert.equal(conn_of(g, "ann", "to"), conn_of(g, "bob", "from"))
    g.sim:clear(acks)
    g.sim:clear(gap)
    g.sim:settle()
    assert.equal("1 2 5 3 4 6", g:received "bob")
    assert_drained(g)
  end)

  it("resumes from a tombstone that has an earlier id of the same connection", function()
    local g = new_group "handshake"
    send(g, "ann", "bob", 1, 3)
    g.sim:settle()
    local acks = g.sim:drop { from = "bob", to = "ann", layer = "unicast", type = "ack" }
    send(g, "ann", "bob", 4, 6)
    g.sim:run "30ms"
    unicast(g, "bob"):expire "ann"
    -- Drop SYNC_OK, the handshake reply that carries the new connection id. bob must then learn the
    -- id from the data message that has the `first` flag.
    g.sim:drop { from = "ann", to = "bob", layer = "unicast", type = "sync_ok" }
    unicast(g, "bob"):sync_now "ann"
    g.sim:run "3s"
    g.sim:clear(acks)
    send(g, "ann", "bob", 7, 10)
    g.sim:settle()
    assert.equal(ONE_TO_TEN, g:received "bob")
    assert_drained(g)
  end)

  it("recovers by an announcement if every SYNC_OK is lost, at any request interval", function()
    for _, interval in ipairs { "300ms", "1700ms" } do
      local g = new_group("handshake", { with = { unicast = { sync_min_interval = interval } } })
      g.sim:drop { from = "ann", to = "bob", layer = "unicast", type = "sync_ok" }
      unicast(g, "bob"):drop_receiver "ann"
      send(g, "ann", "bob", 1, 10)
      assert.equal(ONE_TO_TEN, g:run("5s"):received "bob")
    end
  end)

  it("works repeatedly and across connection id wraparound", group.modes(function()
    for _, times in ipairs { 5, 200 } do
      local g = new_group("handshake", { with = { unicast = { first_conn_id = 32766 } } })
      send(g, "ann", "bob", 1, 2)
      for _ = 1, times do
        unicast(g, "bob"):sync_now "ann"
        g.sim:run "3ms"
      end
      send(g, "ann", "bob", 3, 4)
      unicast(g, "ann"):close "bob"
      send(g, "ann", "bob", 5, 10)
      g.sim:settle()
      local received = g:received "bob"
      -- Messages 3 and 4 were unacked at the close and may be lost.
      assert(received == ONE_TO_TEN or received == "1 2 5 6 7 8 9 10", received)
      assert_drained(g)
      g.sim:close()
    end
  end))

  it("changes the id of one connection at most 1024 times", function()
    local g = new_group "handshake"
    send(g, "ann", "bob", 1, 2)
    g.sim:settle()
    local before = conn_of(g, "ann", "to")
    for _ = 1, 1100 do
      unicast(g, "bob"):sync_now "ann"
      g.sim:run "2ms"
    end
    assert.equal(before + 1024, conn_of(g, "ann", "to"))
    send(g, "ann", "bob", 3, 10)
    g.sim:settle()
    assert.equal(ONE_TO_TEN, g:received "bob")
    assert_drained(g)
  end)

  it("can alternate with the timestamp method while messages flow", function()
    group.each_seed(20, function(seed)
      local g = new_group("timestamp", { seed = seed, loss = 0.1, with = { unicast = {
        sync_min_interval = "30ms" } } })
      for i = 1, 20 do
        send(g, "ann", "bob", 5 * i - 4, 5 * i)
        send(g, "bob", "ann", 5 * i - 4, 5 * i)
        g.sim:run "7ms"
        unicast(g, "bob").sync = METHODS[1 + i % 2]
        unicast(g, i % 3 == 0 and "ann" or "bob"):expire(i % 3 == 0 and "bob" or "ann")
      end
      g.sim:settle()
      g.sim:run "1s"
      assert.equal(group.sequence(100), g:received "bob")
      assert.equal(group.sequence(100), g:received "ann")
      assert_drained(g)
    end)
  end)
end)

describe("a unicast sender that loses its state", function()
  it("opens a new connection and counts a reset if messages were unacked", function()
    group.each_seed(20, function(seed)
      local g = new_group(METHODS[1 + seed % 2], { seed = seed })
      send(g, "ann", "bob", 1, 10)
      g.sim:settle()
      unicast(g, "ann"):drop_sender "bob"
      assert.equal(0, unicast(g, "ann").resets)
      g.sim:cut { from = "ann", to = "bob" }
      send(g, "ann", "bob", 11, 15)
      g.sim:run(seed .. "ms")
      unicast(g, "ann"):drop_sender "bob"
      assert.equal(1, unicast(g, "ann").resets)
      g.sim:heal()
      send(g, "ann", "bob", 16, 20)
      g.sim:settle()
      assert.equal(ONE_TO_TEN .. " 16 17 18 19 20", g:received "bob")
      assert_drained(g)
    end)
  end)
end)
