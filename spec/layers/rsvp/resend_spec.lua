-- Tests the four values of rsvp's `resend` attribute over ack mode and nak mode.

local group = require "support.group"
local neap = require "neap"

local SLOW_FD = { timeout = "1000s" } -- fd_all settings under which no member is suspected.
local MODES = { "nak", "ack" }

-- Returns a group in which only rsvp can reveal a tail loss: nakack's last-seqno announcements are
-- postponed and periodic stability rounds are off.
local function quiet_group(seed, rsvp, overrides)
  rsvp.resend_interval = rsvp.resend_interval or "200ms"
  local with = { rsvp = rsvp, fd_all = SLOW_FD,
    nakack = { announce_delay = "60s", xmit_interval = "60s" },
    stable = { interval = 0, max_bytes = "2MB" } }
  for layer, settings in pairs(overrides or {}) do with[layer] = settings end
  return group.new { seed = seed, with = with }
end

local function drop_once(g, body)
  g.sim:drop { from = "ann", to = "cho", layer = "nakack", type = "msg", body = body, times = 1 }
end

describe("rsvp with resend = payload", function()
  it("reveals a tail loss by resending the payload, which is delivered only once #slow", function()
    group.each_seed(20, function(seed)
      local g = quiet_group(seed, { resend = "payload" })
      drop_once(g, "x")
      local elapsed, ok = g:timed_send("x", { rsvp = "delivery" })
      assert.is_true(ok)
      assert(elapsed >= 200 and elapsed < 220, elapsed)
      assert.equal(1, g.ann.stack.rsvp.payloads_sent)
      assert.equal(0, g.ann.stack.rsvp.beacons_sent)
      g.sim:run "1s"
      for _, name in ipairs(g.names) do assert.equal("x", g:received(name)) end
    end)
  end)

  it("handles unicast, multicast, OOB and fragmented messages under loss", function()
    group.each_seed(20, function(seed)
      local g = group.new { seed = seed, stack = "spec/support/fixtures/checked.lua", loss = 0.3,
        reorder = 0.1,
        with = { fd_all = SLOW_FD, frag = { frag_size = "1KB" },
          rsvp = { resend = "payload", resend_interval = "20ms", timeout = "60s" },
          nakack = { retransmission = MODES[seed % 2 + 1] } } }
      local handles = {}
      for n = 1, 24 do
        -- A payload is repeated only while its stream makes no progress.
        if n == 23 then g.sim:set { loss = 1 } end
        table.insert(handles, (assert(g.ann:send(n .. ("x"):rep(n % 4 == 0 and 5000 or 10), {
          rsvp = ({ "reception", "completion", "delivery" })[n % 3 + 1], wait = false,
          oob = n % 5 == 0, to = n % 6 == 0 and "cho" or nil,
        }))))
        g.sim:run "5ms"
      end
      g.sim:run "200ms"
      g.sim:set { loss = 0.3 }
      g.sim:run "200ms"
      g.sim:set { loss = 0, reorder = 0 }
      g.sim:run "30s"
      for _, handle in ipairs(handles) do assert.same({}, handle.missing) end
      assert(g.ann.stack.rsvp.payloads_sent > 0)
      assert.equal(20, #g.bodies.bob)
      assert.equal(24, #g.bodies.cho)
      assert.same({}, g.sim:violations())
      for _, name in ipairs(g.names) do assert.equal(0, g[name].stack.rsvp.pending_acks) end
    end)
  end)

  it("skips resends while the send window is full", function()
    for _, mode in ipairs(MODES) do
      local g = group.new { with = { fd_all = SLOW_FD, mfc = { max_credits = "20KB" },
        nakack = { retransmission = mode, window_bytes = "20KB" },
        rsvp = { resend = "payload", resend_interval = "100ms" } } }
      g.sim:pause "cho"
      local handle = g.ann:send(("x"):rep(1000), { rsvp = true, wait = false, timeout = "60s" })
      repeat local ok = g.ann:send(("y"):rep(1000)) until not ok
      g.sim:run "2s"
      assert.equal(0, g.ann.stack.rsvp.payloads_sent)
      assert(g.ann.stack.rsvp.payloads_skipped >= 15)
      g.sim:resume "cho"
      g.sim:run "5s"
      assert.same({}, handle.missing)
      g.sim:close()
    end
  end)

  it("keeps using empty beacons for sends that predate the setting", function()
    local g = quiet_group(1, { resend = "beacon" })
    local rsvp = g.ann.stack.rsvp
    g.sim:pause "cho"
    g.ann:send("before", { rsvp = true, wait = false, timeout = "100s" })
    g.sim:run "1ms"
    rsvp.resend = "payload"
    g.sim:run "1s"
    assert.equal(5, rsvp.beacons_sent)
    assert.equal(0, rsvp.payloads_sent)
    g.ann:send("after", { rsvp = true, wait = false, timeout = "100s" })
    g.sim:run "1s"
    assert(rsvp.payloads_sent >= 4 and rsvp.beacons_sent >= 9)
    rsvp.resend = "off"
    local payloads, beacons = rsvp.payloads_sent, rsvp.beacons_sent
    g.sim:run "5s"
    assert.equal(payloads, rsvp.payloads_sent)
    assert.equal(beacons, rsvp.beacons_sent)
  end)
end)

describe("rsvp beacons", function()
  it("reveal a tail loss under every resend policy except off", function()
    for _, case in ipairs {
      { "auto", "delivery" }, { "beacon", "completion" }, { "payload", "reception" }, { "off" },
    } do
      local g = quiet_group(1, { resend = case[1], timeout = "2s" })
      drop_once(g, "x")
      local elapsed, ok, code = g:timed_send("x", { rsvp = case[2] or true })
      if case[1] == "off" then
        assert.equal("timeout", code)
        assert.equal(2000, elapsed)
        assert.equal("", g:received "cho")
      else
        assert.is_true(ok)
        assert(elapsed >= 200 and elapsed < 220, elapsed)
        g.sim:run "10ms"
        assert.equal("x", g:received "cho")
      end
      g.sim:close()
    end
  end)

  it("back off in ack mode, but follow each view, mode change or reset immediately", function()
    local g = group.new { with = { fd_all = SLOW_FD, nakack = { retransmission = "ack" } } }
    local rsvp = g.ann.stack.rsvp
    g.sim:pause "cho"
    g.ann:send("x", { rsvp = "delivery", wait = false, timeout = "1000s" })
    g.ann:send("unacked", { to = "cho" })
    g.sim:run "100ms"
    local function beacons_after(action)
      local before = rsvp.beacons_sent
      action()
      g.sim:run "100ms"
      return rsvp.beacons_sent - before
    end
    assert.equal(0, beacons_after(function() g.sim:run "1s" end))
    assert.equal(1, beacons_after(function() g.ann.stack.unicast:close "cho" end))
    assert.equal(1, beacons_after(function() g.ann.stack.nakack.retransmission = "nak" end))
    assert.equal(1, beacons_after(function() g.ann.stack.nakack.retransmission = "ack" end))
    assert.equal(1, beacons_after(function() g.sim:inject_view("ann", { "ann", "bob", "cho" }) end))
    assert.equal(0, beacons_after(function() g.sim:run "1s" end))
    -- The interval between beacons (repeated ack requests) has doubled to 4 s.
    assert.equal(1, beacons_after(function() g.sim:run "3s" end))
    -- The interval between rsvp's repeated ack requests has doubled to 8 s, so 7 s contain none.
    assert.equal(0, beacons_after(function() g.sim:run "7s" end))
    assert.equal(1, beacons_after(function() g.sim:run "1s" end))
  end)

  it("are requested by a member that lost its acks in a connection reset", function()
    group.each_seed(20, function(seed)
      local mode = MODES[seed % 2 + 1]
      local g = group.new { seed = seed, with = { fd_all = SLOW_FD,
        nakack = { retransmission = mode } } }
      local lost = g.sim:drop { from = "cho", to = "ann", layer = "rsvp", type = "response" }
      local handles = {}
      for n, ack_on in ipairs { "reception", "completion", "delivery" } do
        handles[n] = g.ann:send("all", { rsvp = ack_on, wait = false, timeout = "100s" })
        handles[n + 3] = g.ann:send("one", { rsvp = ack_on, wait = false, timeout = "100s",
          to = "cho" })
      end
      g.sim:run "50ms"
      for _, handle in ipairs(handles) do assert.same({ "cho" }, handle.missing) end
      g.cho.stack.unicast:close "ann"
      g.sim:clear(lost)
      g.sim:run "50ms" -- Well before rsvp first repeats its ack request.
      for _, handle in ipairs(handles) do assert.same({}, handle.missing) end
      assert.equal(1, g.ann.stack.rsvp.ack_loss_notices)
      assert.equal(6, #g.bodies.cho)
    end)
  end)

  it("for a unicast follow the current mode of its connection", function()
    group.each_seed(20, function(seed)
      local mode = MODES[seed % 2 + 1]
      local g = group.new { seed = seed, with = { fd_all = SLOW_FD,
        unicast = { retransmission = mode, xmit_interval = "10s",
          tail_delay = mode == "nak" and "10s" or nil },
        rsvp = { resend_interval = "200ms", timeout = "60s" } } }
      g:timed_send("warm", { rsvp = true, to = "cho" })
      g.sim:run "1s"
      g.sim:drop { from = "ann", to = "cho", layer = "unicast", body = "x", times = 1 }
      local elapsed, ok = g:timed_send("x", { rsvp = "delivery", to = "cho" })
      assert.is_true(ok)
      local beacons = g.ann.stack.rsvp.beacons_sent
      -- rsvp's beacon (an empty message) reveals the loss. Without it, the retransmission would
      -- wait for tail_delay.
      if mode == "nak" then
        assert.equal(1, beacons)
        assert(elapsed >= 200 and elapsed < 250, elapsed)
      else
        assert.equal(0, beacons)
        assert(elapsed < 100, elapsed)
      end
      -- A change of retransmission mode triggers one beacon (a repeated ack request) immediately.
      -- Later beacons use the new mode's interval.
      g.sim:pause "cho"
      g.ann:send("y", { rsvp = true, to = "cho", wait = false })
      g.sim:run "10ms"
      g.ann.stack.unicast.retransmission = mode == "nak" and "ack" or "nak"
      g.sim:run "1050ms"
      local new_beacons = g.ann.stack.rsvp.beacons_sent - beacons
      assert.equal(mode == "nak" and 1 or 6, new_beacons)
      g.sim:resume "cho"
      g.sim:run "5s"
      assert.equal("warm x y", g:received "cho")
    end)
  end)

  it("are disabled by resend_interval = 0, even for a send without a timeout",
    group.modes(function()
    local g = quiet_group(1, { resend_interval = 0, timeout = 0 })
    g.sim:pause "cho"
    local seqno = tonumber(g.ann.stack.nakack.current_seqno)
    local handle = g.ann:send("x", { rsvp = true, wait = false })
    g.sim:run "600s"
    assert.equal(seqno + 1, tonumber(g.ann.stack.nakack.current_seqno))
    assert.same({ "cho" }, handle.missing)
    assert.equal(0, g.ann.stack.rsvp.timeouts)
    g.sim:resume "cho"
    g.sim:run "1s"
    assert.same({}, handle.missing)
  end))

  it("let every send complete while policies and modes change under loss #slow", function()
    group.each_seed(20, function(seed)
      local g = group.new { seed = seed, stack = "spec/support/fixtures/checked.lua", loss = 0.2,
        duplicate = 0.1, jitter = "3ms",
        with = { fd_all = SLOW_FD, rsvp = { timeout = "60s", resend_interval = "30ms" } } }
      local returned = 0
      for n = 1, 40 do
        g.sim:spawn(function()
          neap.sleep(("%dms"):format(n * 10))
          assert(g.ann:send(tostring(n), { to = n % 4 == 0 and "cho" or nil,
            rsvp = ({ "reception", "completion", "delivery", true })[n % 4 + 1] }))
          returned = returned + 1
        end)
      end
      g.sim:spawn(function()
        for n = 1, 20 do
          neap.sleep "21ms"
          local stack = g.ann.stack
          stack.rsvp.resend = ({ "auto", "beacon", "payload", "off" })[(n + seed) % 4 + 1]
          stack.rsvp.ack_on = ({ "delivery", "completion", "reception" })[(n + seed) % 3 + 1]
          stack.nakack.retransmission = MODES[n % 2 + 1]
          stack.unicast.retransmission = MODES[(n + seed) % 2 + 1]
        end
      end)
      g.sim:run "70s"
      assert.equal(40, returned)
      assert.equal(30, #g.bodies.bob)
      assert.equal(40, #g.bodies.cho)
      assert.same({}, g.sim:violations())
      assert(g.ann.stack.check_rsvp.targets_checked >= 90)
    end)
  end)
end)
