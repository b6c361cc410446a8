-- Tests unicast's nak mode and live changes between ack and nak mode.

local PRIVATE = require "neap.runtime.private"
local group = require "support.group"
local neap = require "neap"
local unicast_pair = require "support.unicast_pair"

local send = unicast_pair.send
local assert_drained, await_count = unicast_pair.assert_drained, unicast_pair.await_count

local function new_group(mode, options)
  return unicast_pair.settled({ retransmission = mode }, options)
end

-- Sets `retransmission` at a member. Returns the elapsed ms, then the results of stack:set.
local function set_mode(g, name, mode)
  return g:timed(function() return g[name].stack:set { unicast = { retransmission = mode } } end)
end

-- Returns the modes of a member's outgoing and incoming connections with `peer`.
local function mode_of(g, name, peer)
  local window = g[name].stack.unicast:windows():get(peer)
  return window.send and window.send.mode, window.receive and window.receive.mode
end

describe("a unicast mode change", function()
  it("completes in one round trip, from ack to nak and from nak to ack", function()
    for _, mode in ipairs { "ack", "nak" } do
      local g = new_group(mode == "ack" and "nak" or "ack")
      send(g, "ann", "bob", 1, 3)
      g.sim:settle()
      local elapsed, ok = set_mode(g, "ann", mode)
      assert.is_true(ok)
      assert.equal(2, elapsed)
      assert.equal(mode, (mode_of(g, "ann", "bob")))
      assert.equal(mode, select(2, mode_of(g, "bob", "ann")))
      assert.equal(mode == "ack" and "nak" or "ack", (mode_of(g, "bob", "ann")))
      assert.equal(0, g.ann.stack.unicast.mode_pending)
      assert_drained(g)
    end
  end)

  it("does not lose, duplicate or reorder messages under load", function()
    group.each_seed(20, function(seed)
      local g = new_group(seed % 2 == 0 and "ack" or "nak",
        { seed = seed, loss = 0.1, duplicate = 0.05, reorder = 0.1, jitter = "1ms" })
      local sent = 0
      for _ = 1, 12 do
        send(g, "ann", "bob", sent + 1, sent + 20)
        send(g, "bob", "ann", sent + 1, sent + 20)
        sent = sent + 20
        g.sim:run "3ms"
        g.ann.stack.unicast.retransmission = sent % 40 == 0 and "nak" or "ack"
        if seed % 3 == 0 then g.bob.stack.unicast.retransmission = "nak" end
        g.sim:run "4ms"
      end
      g.sim:settle()
      assert.equal(group.sequence(sent), g:received "bob")
      assert.equal(group.sequence(sent), g:received "ann")
      assert.equal("nak", (mode_of(g, "ann", "bob")))
      assert.equal("nak", select(2, mode_of(g, "bob", "ann")))
      assert_drained(g)
    end)
  end)

  it("completes even if the MODE message or its ack is lost", function()
    for _, lost in ipairs { { from = "ann", to = "bob", type = "mode" },
      { from = "bob", to = "ann", type = "stable" } } do
      local g = new_group "ack"
      lost.layer, lost.times = "unicast", 3
      local rule = g.sim:drop(lost)
      local elapsed, ok = set_mode(g, "ann", "nak")
      assert.equal(3, g.sim:hits(rule))
      assert.is_true(ok)
      assert.is_true(elapsed < 200, elapsed)
      assert_drained(g)
    end
  end)

  it("takes effect on timeout and lists the members that have not acked", function()
    local g = new_group("ack", { names = { "ann", "bob", "cho" },
      with = { unicast = { mode_timeout = "300ms" } } })
    g.sim:pause "cho"
    local elapsed, ok, code, detail = set_mode(g, "ann", "nak")
    assert.equal(300, elapsed)
    assert.same({ nil, "timeout", { missing = { "cho" }, committed = true } },
      { ok, code, detail })
    assert.equal("nak", (mode_of(g, "ann", "cho")))
    assert.equal(1, g.ann.stack.unicast.mode_pending)
    g.sim:resume "cho"
    g.sim:settle()
    assert.equal(0, g.ann.stack.unicast.mode_pending)
    assert.equal("nak", select(2, mode_of(g, "cho", "ann")))
  end)

  it("leaks no reference to a member that it lists as missing", function()
    local g = new_group("ack", { with = { unicast = { mode_timeout = "100ms" } } })
    local peer = g.ann[PRIVATE].by_address[g.bob.address]
    local refs = peer.refs
    g.sim:pause "bob"
    assert.equal("timeout", (select(3, set_mode(g, "ann", "nak"))))
    g.sim:resume "bob"
    g.sim:settle()
    assert.equal(refs, peer.refs)
  end)

  it("does not wait for departed members or closed connections", function()
    local g = new_group("ack", { names = { "ann", "bob", "cho" },
      with = { fd_all = { timeout = "2s", interval = "500ms" } } })
    g.sim:kill("cho", { silent = true })
    local elapsed, ok = set_mode(g, "ann", "nak")
    assert.is_true(ok)
    assert.is_true(elapsed > 1000 and elapsed < 6000, elapsed)
    ok = nil
    local rule = g.sim:drop { from = "bob", to = "ann", layer = "unicast", type = "ack" }
    g.sim:spawn(function() ok = g.ann.stack:set { unicast = { retransmission = "ack" } } end)
    g.sim:run "5ms"
    assert.is_nil(ok)
    g.ann.stack.unicast:close "bob"
    g.sim:run "1us"
    assert.is_true(ok)
    g.sim:clear(rule)
  end)

  it("is not reverted by a late message from an older epoch", function()
    local g = new_group "nak"
    g.ann.stack.unicast:close "bob"
    g.sim:settle()
    -- The new connection's first message announces nak mode. Deliver a stale copy a second later.
    g.sim:duplicate { from = "ann", to = "bob", layer = "unicast", type = "data", seqno = 1,
      by = "1s", times = 1 }
    send(g, "ann", "bob", 1, 3)
    g.sim:run "10ms"
    assert.equal("nak", select(2, mode_of(g, "bob", "ann")))
    assert.is_true(select(2, set_mode(g, "ann", "ack")))
    assert.equal("ack", select(2, mode_of(g, "bob", "ann")))
    local changes = g.bob.stack.unicast.peer_mode_changes
    g.sim:run "2s"
    assert.equal("ack", select(2, mode_of(g, "bob", "ann")))
    assert.equal(changes, g.bob.stack.unicast.peer_mode_changes)
    assert.equal("1 2 3", g:received "bob")
  end)

  it("is restored from the tombstone or from the announced window start", function()
    for _, operation in ipairs { "expire", "drop_receiver" } do
      local g = new_group "ack"
      send(g, "ann", "bob", 1, 2)
      set_mode(g, "ann", "nak")
      send(g, "ann", "bob", 3, 4)
      g.sim:settle()
      g.bob.stack.unicast[operation](g.bob.stack.unicast, "ann")
      send(g, "ann", "bob", 5, 6)
      g.sim:settle()
      assert.equal("nak", select(2, mode_of(g, "bob", "ann")))
      assert.equal("1 2 3 4 5 6", g:received "bob")
      -- A new connection restarts the numbering of mode changes (the epoch).
      g.ann.stack.unicast:close "bob"
      send(g, "ann", "bob", 7, 8)
      g.sim:settle()
      local receive = g.bob.stack.unicast:windows():get("ann").receive
      assert.same({ "nak", 1 }, { receive.mode, receive.epoch })
      assert_drained(g)
    end
  end)

  it("can apply to a single peer until the attribute is next set", function()
    local g = new_group("ack", { names = { "ann", "bob", "cho" } })
    assert.is_true(g.ann.stack.unicast:nak "cho")
    g.sim:settle()
    assert.equal("ack", (mode_of(g, "ann", "bob")))
    assert.equal("nak", (mode_of(g, "ann", "cho")))
    assert.equal("nak", select(2, mode_of(g, "cho", "ann")))
    assert.equal("refused", select(2, g.ann.stack.unicast:nak "ann"))
    g:call(function() assert(g.ann.stack:set { unicast = { retransmission = "ack" } }) end)
    assert.equal("ack", (mode_of(g, "ann", "cho")))
  end)

  it("is refused when a receiver has 1024 unacked mode changes #slow", function()
    local g = new_group "ack"
    g.sim:pause "bob"
    for i = 1, 1024 do
      g.ann.stack.unicast.retransmission = i % 2 == 1 and "nak" or "ack"
    end
    local ok, code, detail = g.ann.stack:set { unicast = { retransmission = "nak" } }
    assert.same({ nil, "refused" }, { ok, code })
    assert.truthy(detail:find "bob has not acked the last 1024 retransmission mode changes")
    assert.equal("refused", select(2, g.ann.stack.unicast:nak "bob"))
    g.sim:resume "bob"
    g.sim:settle()
    assert.is_true(g.ann.stack:set { unicast = { retransmission = "nak" } })
  end)
end)

describe("unicast in nak mode", function()
  it("purges the whole send window with fewer acks than ack mode", function()
    local counts = {}
    for _, mode in ipairs { "ack", "nak" } do
      local g = new_group(mode)
      local before = g.bob.stack.unicast.acks_sent
      g:call(function()
        for i = 1, 400 do
          assert(g.ann:send(tostring(i), { to = "bob" }))
          neap.sleep "1ms"
        end
      end)
      g.sim:settle()
      counts[mode] = g.bob.stack.unicast.acks_sent - before
      assert.equal(group.sequence(400), g:received "bob")
      assert_drained(g)
    end
    assert.is_true(counts.nak <= 2 and counts.ack > 20, counts.nak .. " " .. counts.ack)
  end)

  it("announces its highest seqno after tail_delay", function()
    local g = new_group("nak", { with = { unicast = { stable_interval = "100ms" } } })
    send(g, "ann", "bob", 1, 2)
    g.sim:settle()
    local lost = g.sim:drop { from = "ann", to = "bob", layer = "unicast", body = "10", times = 1 }
    for i = 3, 10 do -- Send each message in its own packet.
      send(g, "ann", "bob", i, i)
      g.sim:run "1us"
    end
    local announcements = g.ann.unicast.announcements_sent
    assert.is_true(await_count(g, "bob", 10) <= 9)
    assert.equal(1, g.sim:hits(lost))
    assert.equal(announcements + 1, g.ann.unicast.announcements_sent)
    g.sim:settle()
    assert_drained(g)
  end)

  it("repeats the announcement with backoff", function()
    local g = new_group("nak", { with = { unicast = { stable_interval = "100ms" } } })
    send(g, "ann", "bob", 1, 2)
    g.sim:settle()
    g.sim:drop { from = "ann", to = "bob", layer = "unicast", body = "3", times = 1 }
    g.sim:drop { from = "ann", to = "bob", layer = "unicast", type = "highest", times = 3 }
    send(g, "ann", "bob", 3, 3)
    -- Four announcements, at intervals of 5, 10, 20 and 40 ms, and then three one-way trips.
    local elapsed = await_count(g, "bob", 3)
    assert.is_true(elapsed >= 78 and elapsed < 79, elapsed)
    g.sim:settle()
    assert_drained(g)
  end)

  it("repairs the loss of the first message promptly", function()
    local g = new_group("nak", { with = { unicast = { stable_interval = "10s" } } })
    g.ann.stack.unicast:close "bob"
    g.sim:settle()
    g.sim:drop { from = "ann", to = "bob", layer = "unicast", seqno = 1, type = "data", times = 2 }
    send(g, "ann", "bob", 1, 5)
    assert.is_true(await_count(g, "bob", 5) < 60)
    assert.equal("1 2 3 4 5", g:received "bob")
  end)

  it("does not wait for stable_interval when the send window is full", function()
    local g = new_group("nak", { with = {
      unicast = { stable_interval = "30s", window_bytes = "20KB" },
    } })
    local started = g.sim:now()
    g:call(function()
      for i = 1, 100 do assert(g.ann:send(i .. ("."):rep(2000), { to = "bob" })) end
    end)
    assert.is_true(g.sim:now() - started < 2e9)
    g.sim:settle()
    assert.equal(100, #g.bodies.bob)
    assert_drained(g)
  end)

  it("does not wait for stable_interval when the receiver's window is much larger", function()
    local g = new_group "nak"
    g.ann.stack:set { unicast = { window_bytes = "10KB", stable_interval = "30s" } }
    g.bob.stack:set { unicast = { stable_interval = "30s" } }
    local started = g.sim:now()
    g:call(function()
      for i = 1, 50 do assert(g.ann:send(i .. ("."):rep(2000), { to = "bob" })) end
    end)
    assert.is_true(g.sim:now() - started < 5e9)
    g.sim:run "1s"
    assert.equal(50, #g.bodies.bob)
  end)

  it("causes rsvp to send periodic beacons, unlike ack mode", function()
    for _, mode in ipairs { "ack", "nak" } do
      local g = new_group(mode, { with = { rsvp = { resend_interval = "50ms", timeout = "1s" } } })
      send(g, "ann", "bob", 1, 2)
      g.sim:settle()
      g.bob:on("message", function() neap.sleep "400ms" end)
      g:call(function() assert(g.ann:send("x", { to = "bob", rsvp = "delivery" })) end)
      local beacons = g.ann.stack.rsvp.beacons_sent
      assert(mode == "ack" and beacons == 0 or mode == "nak" and beacons > 3, mode .. beacons)
    end
  end)
end)

describe("a very short tail_delay", function()
  it("does not repeat announcements many times per round trip", function()
    local g = unicast_pair.settled { retransmission = "nak", window_messages = 8,
      tail_delay = "100us" }
    g.sim:set { capacity = "125kB", latency = "10ms" }
    for _, link in ipairs { { "ann", "bob" }, { "bob", "ann" } } do
      g.sim:spawn(function()
        for n = 1, 400 do g[link[1]]:send(tostring(n), { to = link[2] }) end
      end)
    end
    unicast_pair.await_count(g, "bob", 400)
    assert.equal(400, #g.bodies.bob)
    assert.is_true(g.ann.stack.unicast.announcements_sent < 400)
  end)
end)
