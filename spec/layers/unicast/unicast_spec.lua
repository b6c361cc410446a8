-- Tests unicast in ack mode: ordering, loss repair, acks and window limits.
-- Joining already opens connections, so tests that need a new one call `close` first.

local group = require "support.group"
local seeds = require "support.seeds"
local unicast_pair = require "support.unicast_pair"

local pair, send = unicast_pair.new, unicast_pair.send
local assert_drained, await_count = unicast_pair.assert_drained, unicast_pair.await_count
local ONE_TO_TEN = group.sequence(10)

describe("unicast", function()
  it("delivers exactly once and in order despite loss, duplication and reordering #slow", function()
    group.each_seed(20, function(seed)
      local g = pair { seed = seed, names = { "ann", "bob", "cho" }, loss = 0.2, duplicate = 0.1,
        reorder = 0.2, jitter = "2ms" }
      for i = 1, 40 do
        for _, from in ipairs(g.names) do
          for _, to in ipairs(g.names) do assert(g[from]:send(from .. i, { to = to })) end
        end
        if i % 10 == 0 then g.sim:run "3ms" end
      end
      g.sim:settle()
      for _, name in ipairs(g.names) do
        local seen = {}
        for _, body in ipairs(g.bodies[name]) do
          local from, number = body:match "(%a+)(%d+)"
          assert.equal((seen[from] or 0) + 1, tonumber(number))
          seen[from] = tonumber(number)
        end
        assert.same({ ann = 40, bob = 40, cho = 40 }, seen)
      end
      assert_drained(g)
    end)
  end)

  it("repairs a gap within gap_delay plus one round trip", function()
    local g = pair()
    g.sim:drop { from = "ann", to = "bob", layer = "unicast", type = "data", body = "3", times = 1 }
    send(g, "ann", "bob", 1, 2)
    g.sim:run "1us"
    send(g, "ann", "bob", 3, 3)
    g.sim:run "1us"
    send(g, "ann", "bob", 4, 10)
    -- 1 ms in transit, 1 ms gap_delay, and 2 ms for the NAK and the retransmission.
    assert.is_true(await_count(g, "bob", 10) <= 4.5)
    assert.equal(ONE_TO_TEN, g:received "bob")
    assert.equal(1, g.bob.stack.unicast.xmit_reqs_sent)
    assert.equal(1, g.ann.stack.unicast.xmit_rsps_sent)
  end)

  it("announces a lost last message, and retransmits it on request", function()
    local g = pair()
    g.sim:drop { from = "ann", to = "bob", layer = "unicast", type = "data", body = "x10",
      times = 1 }
    for i = 1, 10 do g.ann:send("x" .. i, { to = "bob" }) end
    local announcements = g.ann.unicast.announcements_sent
    assert.is_true(await_count(g, "bob", 10) < 25)
    assert.equal(announcements + 1, g.ann.unicast.announcements_sent)
    assert.same({ 1, 0 }, { g.ann.unicast.xmit_rsps_sent, g.ann.unicast.tail_xmits })
    g.sim:settle()
    assert_drained(g)
  end)

  it("recovers a connection's lost first message, with or without successors", function()
    for _, count in ipairs { 1, 10 } do
      local g = pair()
      g.ann.stack.unicast:close "bob"
      g.sim:settle()
      g.sim:drop { from = "ann", to = "bob", layer = "unicast", type = "data", seqno = 1,
        times = 1 }
      send(g, "ann", "bob", 1, count)
      assert.is_true(await_count(g, "bob", count) < 25)
      assert.equal(group.sequence(count), g:received "bob")
      g.sim:settle()
      assert_drained(g)
    end
  end)

  it("delivers each message once when the second overtakes the first", function()
    for _, oob in ipairs { false, true } do
      local g = pair()
      g.ann.stack.unicast:close "bob"
      g.sim:settle()
      g.sim:delay { from = "ann", to = "bob", layer = "unicast", type = "data", seqno = 1,
        by = "30ms", times = 1 }
      for i = 1, 2 do g.ann:send(tostring(i), { to = "bob", oob = oob }) end
      g.sim:settle()
      g.sim:run "1s"
      table.sort(g.bodies.bob)
      assert.equal("1 2", g:received "bob")
      assert.equal(1, g.bob.stack.unicast.first_seqno_reqs_sent)
      assert_drained(g)
    end
  end)

  it("delivers an OOB message once, ahead of a gap, and keeps the others in order", function()
    for _, lost in ipairs { "1", "2", "3" } do
      local g = pair()
      g.sim:drop { from = "ann", to = "bob", layer = "unicast", type = "data", body = lost,
        times = 1 }
      for i = 1, 4 do
        g.ann:send(tostring(i), { to = "bob", oob = i == 2 })
        g.sim:run "1us"
      end
      assert.is_true(await_count(g, "bob", 4) < 1000)
      g.sim:settle()
      local regular, oob_count = {}, 0
      for _, body in ipairs(g.bodies.bob) do
        if body == "2" then oob_count = oob_count + 1 else regular[#regular + 1] = body end
      end
      assert.same({ "1", "3", "4" }, regular)
      assert.equal(1, oob_count)
      if lost == "1" then assert.equal("2", g.bodies.bob[1]) end
      assert_drained(g)
    end
  end)

  it("backs off while acks are lost and stops retransmitting once one arrives", function()
    local g = pair()
    local rule = g.sim:drop { from = "bob", to = "ann", layer = "unicast", type = "ack" }
    send(g, "ann", "bob", 1, 5)
    g.sim:run "3s"
    -- The retransmission timeout starts at a few milliseconds and doubles up to xmit_interval (500
    -- ms), which limits how often the last message is resent.
    assert.is_true(g.ann.stack.unicast.tail_xmits < 14)
    g.sim:clear(rule)
    g.sim:settle()
    local sent = g.ann.stack.unicast.tail_xmits
    g.sim:run "10s"
    assert.equal(sent, g.ann.stack.unicast.tail_xmits)
    assert.equal("1 2 3 4 5", g:received "bob")
    assert_drained(g)
  end)

  it("acks a message only after the application has processed it", function()
    local g = pair()
    local sleeping
    g.bob:on("message", function(msg)
      sleeping = true
      require("neap").sleep "300ms"
      sleeping = false
      table.insert(g.bodies.bob, msg.body)
    end)
    send(g, "ann", "bob", 1, 2)
    g.sim:run "250ms"
    assert.is_true(sleeping)
    assert.equal(2, g.ann.stack.unicast.unacked)
    g.sim:run "200ms"
    assert.equal(1, g.ann.stack.unicast.unacked)
    g.sim:run "300ms"
    assert.equal(0, g.ann.stack.unicast.unacked)
    assert.equal("1 2", g:received "bob")
  end)

  it("blocks sends at window_messages and at window_bytes", function()
    local g = pair { with = { unicast = { window_messages = 10, window_bytes = "5KB" } } }
    g.sim:pause "bob"
    local sent = 0
    while g.ann:send("x", { to = "bob", block = false }) do sent = sent + 1 end
    assert.equal(10, sent)
    g.sim:run "100ms"
    assert.equal(10, g.ann.stack.unicast.unacked)
    g.ann.stack.unicast.window_messages = 100
    while g.ann:send(("x"):rep(1000), { to = "bob", block = false }) do sent = sent + 1 end
    assert.equal(14, sent)
    local ok, code = g.ann:send(("x"):rep(1000), { to = "bob", block = false })
    assert.is_nil(ok)
    assert.equal("would block", code)
    g.sim:resume "bob"
    g.sim:settle()
    assert.equal(14, #g.bodies.bob)
    assert_drained(g)
  end)

  it("drops messages far ahead of a small receive window and recovers them later #slow", function()
    local dropped = 0
    seeds.all(20, function(seed)
      local g = pair { seed = seed, loss = 0.1,
        with = { unicast = { window_messages = 1000 }, udp = { max_packet = "600B" },
          frag = { max_message = "1KB" } } }
      g.bob.stack.unicast.window_messages = 20
      g.bob.stack.unicast.window_bytes = "1KB"
      g:call(function()
        for i = 1, 500 do assert(g.ann:send(tostring(i), { to = "bob" })) end
      end)
      g.sim:settle()
      assert.equal(group.sequence(500), g:received "bob")
      dropped = dropped + g.bob.stack.unicast.dropped_out_of_window
      assert_drained(g)
    end)
    assert.is_true(dropped > 0)
  end)

  it("requests the rest of a burst that exceeded its window without waiting", function()
    local g = pair { latency = "10ms", with = { unicast = { congestion = "off" } } }
    g.ann:send("0", { to = "bob" })
    g.sim:settle()
    g.bob.stack.unicast.window_messages = 8
    g.sim:drop { from = "ann", to = "bob", body = "1", times = 1 }
    for i = 1, 320 do assert(g.ann:send(tostring(i), { to = "bob" })) end
    g.sim:run "600ms" -- Twenty round trips for 16 messages each, and a margin.
    assert.equal("0 " .. group.sequence(320), g:received "bob")
  end)

  it("passes unreliable messages through without retransmitting them", function()
    local g = pair { loss = 0.5, with = { unicast = { window_bytes = "5KB" } } }
    for _ = 1, 200 do
      assert(g.ann:send(("x"):rep(1000), { to = "bob", reliable = false, block = false }))
      g.sim:run "1ms"
    end
    for _ = 1, 5 do
      assert(g.ann:send("self", { to = "ann", reliable = false, block = false }))
    end
    g.sim:settle()
    assert.is_true(#g.bodies.bob > 50 and #g.bodies.bob < 150)
    assert.equal(5, #g.bodies.ann)
    assert.equal(0, g.ann.stack.unicast.unacked)
  end)

  it("drops messages while the application's queue is full and recovers them later #slow",
    function()
    local g = pair { with = {
      unicast = { window_bytes = "32MB" }, ufc = { max_credits = "100MB" },
    } }
    g.bob[require "neap.runtime.private"].pointer.rx_limit = 2e6 -- Too low for exemptions.
    local received, released = {}, false
    g.bob:on("message", function(msg)
      while not released do require("neap").sleep "10ms" end
      received[#received + 1] = msg.body:match "%d+"
    end)
    for i = 1, 30 do g.ann:send(i .. ("."):rep(1e6), { to = "bob" }) end
    g.sim:run "2s"
    assert.is_true(g.bob.stack.unicast.dropped_backpressure > 0)
    released = true
    g.sim:settle()
    assert.equal(group.sequence(30), table.concat(received, " "))
    assert_drained(g)
  end)

  it("handles seqnos around 2^31, 2^32, 2^53 and 2^63", function()
    for _, first in ipairs { "2147483638", "4294967286", "9007199254740982",
      "9223372036854775798" } do
      local g = pair { loss = 0.1, with = { unicast = { first_seqno = tonumber(first) } } }
      send(g, "ann", "bob", 1, 100)
      g.sim:settle()
      assert.equal(group.sequence(100), g:received "bob")
      assert_drained(g)
    end
  end)
end)

describe("unicast operations", function()
  it("list both directions of a connection and suggest a name for an unknown peer", function()
    local g = pair()
    send(g, "ann", "bob", 1, 3)
    g.sim:settle()
    local out = g.ann.stack.unicast:windows():get("bob").send
    assert.same({ 0, 0, "ack", 0 }, { out.conn_id, out.bytes, out.mode, out.epoch })
    assert.equal(out.high, out.low)
    assert.equal(out.high, g.bob.stack.unicast:windows():get("ann").receive.applied)
    local ok, _, detail = g.ann.stack.unicast:close "bub"
    assert.is_nil(ok)
    assert.truthy(detail:find "did you mean 'bob'")
  end)
end)
