-- Tests the lifecycle of unicast connections: ids, closing, expiry and loss of receive state.

local group = require "support.group"
local neap = require "neap"
local unicast_pair = require "support.unicast_pair"

local pair, send = unicast_pair.new, unicast_pair.send
local assert_drained, await_count = unicast_pair.assert_drained, unicast_pair.await_count
local ONE_TO_TEN = group.sequence(10)

describe("a unicast connection", function()
  it("recovers after being closed by the sender, the receiver or both", function()
    for _, closers in ipairs { { "ann" }, { "bob" }, { "ann", "bob" } } do
      local g = pair()
      send(g, "ann", "bob", 1, 3)
      g.sim:settle()
      for _, name in ipairs(closers) do
        g[name].stack.unicast:close(name == "ann" and "bob" or "ann")
      end
      send(g, "ann", "bob", 4, 7)
      g.sim:settle()
      send(g, "ann", "bob", 8, 10)
      g.sim:settle()
      assert.equal(ONE_TO_TEN, g:received "bob")
      assert_drained(g)
    end
  end)

  it("keeps working after connection ids wrap around", group.modes(function()
    local g = pair { with = { unicast = { first_conn_id = 32766 } } }
    for i = 1, 5 do
      g.ann.stack.unicast:close "bob"
      send(g, "ann", "bob", 2 * i - 1, 2 * i)
      g.sim:settle()
    end
    assert.equal(ONE_TO_TEN, g:received "bob")
    assert.equal(0, g.bob.stack.unicast.stale)
    assert_drained(g)
  end))

  it("drops late messages from a previous connection", function()
    local g = pair()
    g.ann.stack.unicast:close "bob"
    g.sim:settle()
    -- Every message on this connection is duplicated one second later.
    local rule = g.sim:duplicate { from = "ann", to = "bob", layer = "unicast", type = "data",
      by = "1s" }
    send(g, "ann", "bob", 1, 3)
    g.sim:run "50ms"
    g.sim:clear(rule)
    g.ann.stack.unicast:close "bob"
    send(g, "ann", "bob", 4, 6)
    g.sim:settle()
    g.sim:run "2s"
    assert.equal("1 2 3 4 5 6", g:received "bob")
    assert.equal(3, g.bob.stack.unicast.stale)
    assert_drained(g)
  end)

  it("ignores an ack sent before the receiver lost its state", function()
    local g = pair()
    -- bob acks messages 1 to 10, then loses its state while the ack is still in transit.
    g.sim:delay { from = "bob", to = "ann", layer = "unicast", type = "ack", by = "30ms",
      times = 1 }
    send(g, "ann", "bob", 1, 10)
    g.sim:run "10ms"
    assert.equal(ONE_TO_TEN, g:received "bob")
    g.bob.stack.unicast:drop_receiver "ann"
    -- bob now asks ann for her first seqno, and that request overtakes his delayed ack. Delay one
    -- of the messages that ann resends, so that it is still missing when the old ack arrives.
    g.sim:delay { from = "ann", to = "bob", layer = "unicast", type = "data", seqno = 3,
      by = "50ms", times = 1 }
    send(g, "ann", "bob", 11, 15)
    g.sim:run "20ms"
    local unacked = g.ann.stack.unicast.unacked
    g.sim:run "10ms"
    assert.equal(1, g.ann.stack.unicast.stale)
    assert.is_true(g.ann.stack.unicast.unacked >= unacked - 1)
    g.sim:settle()
    -- The unacked messages are delivered twice, but none is lost.
    assert.equal(ONE_TO_TEN .. " " .. group.sequence(15), g:received "bob")
    assert_drained(g)
  end)

  it("resumes its NAKs when a non-member that was given up sends a duplicate", function()
    local g = pair { log = 100, with = { unicast = { max_retransmit_time = "1s" } } }
    g.sim:drop { from = "ann", to = "bob", layer = "unicast", body = "1" }
    g.sim:duplicate { from = "ann", to = "bob", layer = "unicast", body = "2", by = "3s" }
    send(g, "ann", "bob", 1, 2)
    g.sim:run "1500us"
    g.sim:pause "ann"
    g.sim:inject_view("bob", { "bob" })
    g.sim:run "2s"
    local naks = g.bob.unicast.xmit_reqs_sent
    g.sim:run "1100ms"
    assert.is_true(g.bob.unicast.xmit_reqs_sent > naks)
  end)

  it("keeps a simulation from settling until a merge has let it deliver its messages", function()
    local g = group.new { names = { "ann", "bob" } }
    g.sim:partition({ "ann" }, { "bob" })
    assert(g.ann:send("late", { to = "bob" }))
    g:wait({ "ann" }, 60e9)
    g:wait({ "bob" }, 60e9)
    g.sim:drop { layer = "unicast", body = "late", times = 20 }
    g.sim:heal()
    g:wait({ "ann", "bob" }, 60e9)
    g.sim:settle()
    assert.equal("late", g:received "bob")
  end)

  it("backs off further with a large last message to a non-member #slow", function()
    local function count_tail_xmits(size)
      local g = group.synchronous({ "ann", "bob", "cho" }, { mtu = "65507B",
        with = { flush = { timeout = "100s" } } })
      -- Until the flush ends, ann's application can still send to bob.
      g:drop_flush("report", "cho")
      g:kill("bob"):run_until(function() return g:gms("ann"):status().size == 2 end)
      assert(g.ann:send(("x"):rep(size), { to = "bob" }))
      g.sim:run "10s"
      local before = g.ann.unicast.tail_xmits
      g.sim:run "40s"
      return g.ann.unicast.tail_xmits - before
    end
    assert.near(80, count_tail_xmits(1000), 1)
    assert.near(6, count_tail_xmits(56000), 1) -- 80 would take most of 1 Mbit/s.
  end)

  it("accepts a delayed ack that arrives before the request for the first seqno", function()
    local g = pair()
    g.sim:delay { from = "bob", to = "ann", layer = "unicast", type = "ack", by = "20ms",
      times = 1 }
    send(g, "ann", "bob", 1, 10)
    g.sim:run "10ms"
    g.bob.stack.unicast:drop_receiver "ann"
    g.sim:delay { from = "bob", to = "ann", layer = "unicast", type = "send_first", by = "50ms",
      times = 1 }
    send(g, "ann", "bob", 11, 15)
    g.sim:settle()
    assert.equal(group.sequence(15), g:received "bob")
    assert.equal(1, g.ann.stack.unicast.first_seqno_rsps_sent)
    assert_drained(g)
  end)

  it("requests the first seqno at most once per sync_min_interval", group.modes(function()
    local g = pair { with = { unicast = { sync_min_interval = "500ms" } } }
    send(g, "ann", "bob", 1, 3)
    g.sim:settle()
    g.sim:drop { from = "bob", to = "ann", layer = "unicast", type = "send_first" }
    g.bob.stack.unicast:drop_receiver "ann"
    for i = 1, 1000 do
      g.ann:send(tostring(i), { to = "bob" })
      if i % 100 == 0 then g.sim:run "190ms" end
    end
    g.sim:run "50ms"
    -- bob sent requests at 0, 0.5, 1 and 1.5 s.
    assert.equal(4, g.bob.stack.unicast.first_seqno_reqs_sent)
    assert.equal(64, g.bob.stack.unicast.buffered_early)
    assert.is_true(g.bob.stack.unicast.dropped_early > 0)
    assert.equal(0, g.ann.stack.unicast.first_seqno_rsps_sent)
  end))

  it("resynchronizes in one round trip with one retransmission",
    group.modes(function()
    local g = pair()
    send(g, "ann", "bob", 1, 3)
    g.sim:settle()
    g.bob.stack.unicast:drop_receiver "ann"
    g.bodies.bob = {}
    g.bob:on("message", function(msg) table.insert(g.bodies.bob, msg.body) end)
    send(g, "ann", "bob", 1, 10)
    assert.is_true(await_count(g, "bob", 10) <= 4.5)
    assert.equal(ONE_TO_TEN, g:received "bob")
    assert.equal(1, g.bob.stack.unicast.first_seqno_reqs_sent)
    assert.equal(1, g.ann.stack.unicast.xmit_rsps_sent)
    g.sim:settle()
    assert_drained(g)
  end))

  it("resynchronizes with EMPTY if all messages were already acked", group.seeds(function()
    local g = pair()
    g.sim:duplicate { from = "ann", to = "bob", layer = "unicast", type = "data", body = "3",
      by = "300ms", times = 1 }
    for i = 1, 3 do
      send(g, "ann", "bob", i, i)
      g.sim:run "1us"
    end
    g.sim:run "50ms"
    assert.equal(0, g.ann.stack.unicast.unacked)
    g.bob.stack.unicast:drop_receiver "ann"
    g.sim:run "300ms"
    assert.equal(1, g.ann.stack.unicast.first_seqno_rsps_sent)
    assert.equal(1, g.bob.stack.unicast.receive_connections)
    send(g, "ann", "bob", 4, 10)
    -- Delivery takes only the one-way latency (1 ms), so no further resynchronization was needed.
    assert.is_true(await_count(g, "bob", 10) <= 1.25)
    assert.equal(ONE_TO_TEN, g:received "bob")
    g.sim:settle()
    assert_drained(g)
  end))

  it("skips messages acked before the receive state was lost", group.seeds(function()
    local g = pair()
    g.ann.stack.unicast:close "bob"
    g.sim:settle()
    g.sim:duplicate { from = "ann", to = "bob", layer = "unicast", type = "data", seqno = 1,
      by = "300ms", times = 1 }
    for i = 1, 3 do
      send(g, "ann", "bob", i, i)
      g.sim:run "1us"
    end
    g.sim:run "50ms"
    g.bob.stack.unicast:drop_receiver "ann"
    g.sim:run "300ms" -- The late duplicate of message 1 reopens the window at seqno 1.
    assert.equal("1 2 3 1", g:received "bob")
    send(g, "ann", "bob", 4, 6)
    g.sim:settle()
    assert.equal("1 2 3 1 4 5 6", g:received "bob")
    assert.equal(1, g.bob.stack.unicast.window_skips)
    assert.is_true(g.bob.stack.unicast.xmit_reqs_sent <= 2)
    assert_drained(g)
  end))

  it("repeats a lost CLOSE in response to a NAK", function()
    -- Remove rsvp, which sends the peer a notice when a connection closes. That notice would open a
    -- new connection, so the loss of the CLOSE would have no effect.
    local g = pair { stack = neap.stack(function(s)
      return s.extend("lan", { "Without rsvp.", s.remove "rsvp" })
    end) }
    g.sim:drop { from = "ann", to = "bob", layer = "unicast", type = "close", times = 1 }
    g.sim:drop { from = "ann", to = "bob", layer = "unicast", type = "data", body = "2" }
    for i = 1, 3 do
      send(g, "ann", "bob", i, i)
      g.sim:run "1us"
    end
    g.sim:run "500us"
    g.ann.stack.unicast:close "bob"
    g.sim:run "1500us"
    assert.equal(1, g.bob.stack.unicast.buffered) -- Message 3 waits for 2, which ann discarded.
    g.sim:settle()
    assert.equal(0, g.bob.stack.unicast.receive_connections)
    send(g, "ann", "bob", 4, 5)
    g.sim:settle()
    assert.equal("1 4 5", g:received "bob")
    assert.equal(1, g.ann.stack.unicast.resets)
    assert_drained(g)
  end)

  it("stops sync requests when the sender responds with NONE", function()
    local g = pair { with = { unicast = { sync_min_interval = "100ms" } } }
    send(g, "ann", "bob", 1, 3)
    g.sim:settle()
    g.sim:duplicate { from = "ann", to = "bob", layer = "unicast", type = "data", body = "5",
      by = "500ms", times = 1 }
    send(g, "ann", "bob", 4, 5)
    g.sim:run "50ms"
    g.ann.stack.unicast:close "bob"
    g.sim:run "50ms"
    g.bob.stack.unicast:drop_receiver "ann"
    g.sim:run "2s"
    assert.equal(1, g.bob.stack.unicast.first_seqno_reqs_sent)
    assert.equal(1, g.ann.stack.unicast.first_seqno_rsps_sent)
    assert.equal(1, g.bob.stack.unicast.dropped_early)
    assert.equal("1 2 3 4 5", g:received "bob")
    assert_drained(g)
  end)

  it("defers closing until all delivered messages are processed", function()
    local g = pair()
    local released = false
    g.bob:on("message", function(msg)
      while not released do require("neap").sleep "10ms" end
      table.insert(g.bodies.bob, msg.body)
    end)
    send(g, "ann", "bob", 1, 3)
    g.sim:run "20ms"
    g.bob.stack.unicast:close "ann"
    g.sim:run "2s" -- Meanwhile ann keeps retransmitting the last message.
    assert.equal(0, g.bob.stack.unicast.receive_connections_closed)
    released = true
    g.sim:run "2s"
    g.sim:settle()
    assert.equal(1, g.bob.stack.unicast.receive_connections_closed)
    assert.equal("1 2 3", g:received "bob")
    assert_drained(g)
  end)

  it("resumes from a tombstone without delivering duplicates", function()
    local g = pair()
    local rule = g.sim:drop { from = "bob", to = "ann", layer = "unicast", type = "ack" }
    send(g, "ann", "bob", 1, 5)
    g.sim:run "30ms"
    g.bob.stack.unicast:close "ann"
    assert.equal(1, g.bob.stack.unicast.receive_connections_closed)
    g.sim:run "3s"
    send(g, "ann", "bob", 6, 10)
    g.sim:run "100ms"
    g.sim:clear(rule)
    g.sim:settle()
    assert.equal(ONE_TO_TEN, g:received "bob")
    assert_drained(g)
  end)

  it("is reset when a departed peer's state expires with unacked messages", function()
    local g = pair { names = { "ann", "bob", "cho" },
      with = { unicast = { conn_close_timeout = "20s" }, fd_all = { timeout = "4s",
        interval = "1s" } } }
    g.sim:kill("cho", { silent = true })
    send(g, "ann", "cho", 1, 5)
    g.sim:run "10s"
    assert.equal(2, #g.ann:view().members)
    local resent = g.ann.stack.unicast.tail_xmits
    assert.equal(5, g.ann.stack.unicast.unacked)
    assert.equal("not a member", select(2, g.ann:send("x", { to = "cho" })))
    g.sim:settle()
    g.sim:run "30s"
    assert.equal(resent, g.ann.stack.unicast.tail_xmits)
    assert.equal(1, g.ann.stack.unicast.resets)
    assert_drained(g, { "ann", "bob" })
  end)

  it("closes when idle and reopens on the next send", function()
    local g = pair {
      with = { unicast = { conn_expiry_timeout = "2s", conn_close_timeout = "1s" } },
    }
    send(g, "ann", "bob", 1, 3)
    g.sim:run "10s"
    assert.equal(0, g.ann.stack.unicast.send_connections)
    assert.equal(0, g.bob.stack.unicast.receive_connections)
    send(g, "ann", "bob", 4, 10)
    g.sim:settle()
    assert.equal(ONE_TO_TEN, g:received "bob")
    assert.equal(0, g.ann.stack.unicast.resets)
    assert_drained(g)
  end)

  it("survives the sender's temporary absence from the receiver's view", function()
    group.each_seed(20, function(seed)
      local g = pair { seed = seed, loss = 0.1 }
      send(g, "ann", "bob", 1, 3)
      g.sim:inject_view("bob", { "bob" })
      send(g, "ann", "bob", 4, 7)
      g.sim:run "100ms"
      g.sim:inject_view("bob", { "ann", "bob" })
      send(g, "ann", "bob", 8, 10)
      g.sim:settle()
      assert.equal(ONE_TO_TEN, g:received "bob")
      -- settle() can return while a lost protocol message still awaits retransmission. Allow time
      -- for that, so that the windows are empty.
      g.sim:run "1s"
      assert_drained(g)
    end)
  end)

  it("keeps its window limit if its first messages are sent as the peer leaves the view", function()
    local g = group.new { with = { unicast = { window_messages = 16 } } }
    local function fill_window()
      local count = 0
      while g.bob:send("x", { to = "cho", block = false }) do count = count + 1 end
      return count
    end
    assert.equal(16, fill_window())
    g.sim:inject_view("bob", { "bob" })
    g.sim:run "90s"
    assert.equal(16, fill_window())
  end)

  it("loses no messages when the receiver closes at random times", function()
    group.each_seed(20, function(seed)
      local g = pair { seed = seed, loss = 0.1, reorder = 0.1,
        with = { unicast = { sync_min_interval = "50ms" } } }
      local random = require("support.random").new(seed)
      local function between(low, high) return low + random:below(high - low + 1) end
      local sent = 0
      for _ = 1, 30 do
        local count = between(1, 8)
        send(g, "ann", "bob", sent + 1, sent + count)
        sent = sent + count
        g.sim:run(between(1, 30) .. "ms")
        if between(1, 3) == 1 then g.bob.stack.unicast:close "ann" end
      end
      g.sim:settle()
      g.sim:run "1s"
      assert.equal(group.sequence(sent), g:received "bob")
      assert_drained(g)
    end)
  end)
end)
