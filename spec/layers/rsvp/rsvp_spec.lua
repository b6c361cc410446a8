-- Tests synchronous sends end to end: completion times, results and repeated ack requests.

local group = require "support.group"
local neap = require "neap"

local function ms(ns) return ns / 1e6 end

describe("rsvp", function()
  it("completes in one round trip for every ack_on when nothing is lost", function()
    local g = group.new { with = { rsvp = { timeout = "3s" } } }
    for _, ack_on in ipairs { "reception", "completion", "delivery" } do
      local elapsed, ok, detail = g:timed_send(ack_on, { rsvp = ack_on })
      assert.is_true(ok)
      assert.equal(2, elapsed)
      assert.same({}, detail.left)
    end
    assert.equal("reception completion delivery", g:received "cho")
    assert.equal(3, g.ann.stack.rsvp.completed)
    assert.equal(0, g.ann.stack.rsvp.beacons_sent)
    assert.equal(0, g.ann.stack.rsvp.pending)
    for _, name in ipairs(g.names) do assert.equal(0, g[name].stack.rsvp.pending_acks) end
  end)

  it("exposes ack times and missing members while a send is pending", function()
    local g = group.new {}
    g.sim:pause "cho"
    local handle = g.ann:send("x", { rsvp = true, wait = false })
    g.sim:run "100ms"
    assert.same({ "cho" }, handle.missing)
    assert.equal(2, ms(handle.acked.bob.ns))
    assert.is_nil(handle.acked.cho)
    g.sim:resume "cho"
    assert.is_true((g:call(function() return handle:wait "5s" end)))
    assert.same({}, handle.missing)
  end)

  it("waits for a yielding callback with delivery but not with completion", function()
    local g = group.new {
      message = function(g, name) if name == "bob" then neap.sleep "1s" end; g.slept = true end,
    }
    local elapsed, ok = g:timed_send("completion", { rsvp = "completion" })
    assert.is_true(ok)
    assert.equal(2, elapsed)
    g.sim:run "2s"
    elapsed, ok = g:timed_send("delivery", { rsvp = "delivery" })
    assert.is_true(ok)
    assert.equal(1002, elapsed)
  end)

  it("defaults to the ack_on attribute as it was at the time of the send",
    group.modes(function()
      local g = group.new {
        message = function(_, name) if name == "bob" then neap.sleep "1s" end end,
      }
      local rsvp = g.ann.stack.rsvp
      rsvp.ack_on = "reception"
      assert.equal(2, (g:timed_send("x", { rsvp = true })))
      -- This send returns only after the message callbacks for both "x" and "y" have finished.
      local elapsed = g:timed_send("y", { rsvp = "delivery" })
      assert(elapsed > 1800 and elapsed <= 2002, elapsed)
      rsvp.ack_on = "delivery"
      local before = g.ann:send("z", { rsvp = true, wait = false })
      g.sim:run "1us" -- Let the message pass down the stack.
      rsvp.ack_on = "reception"
      assert.equal(2, (g:timed_send("then", { rsvp = true })))
      -- Message "z" was sent before ack_on was set to "reception", so it still uses "delivery".
      assert.same({ "bob" }, before.missing)
      g.sim:run "1s"
      assert.same({}, before.missing)
    end))

  it("waits for the callbacks of earlier messages with ack_on = delivery", function()
    local g = group.new {
      message = function(_, name, msg)
        if name == "bob" and msg.body == "slow" then neap.sleep "1s" end
      end,
    }
    g.ann:send "slow"
    local elapsed, ok = g:timed_send("fast", { rsvp = "delivery" })
    assert.is_true(ok)
    assert.equal(1002, elapsed)
  end)

  for _, mode in ipairs { "nak", "ack" } do
    it("waits for the repair of earlier losses in " .. mode .. " mode #slow", function()
      for _, ack_on in ipairs { "reception", "completion", "delivery" } do
        local g = group.new { with = {
          nakack = { retransmission = mode }, rsvp = { resend_interval = "200ms", timeout = "5s" },
        } }
        for _, body in ipairs { "2", "5" } do
          g.sim:drop { from = "ann", to = "cho", layer = "nakack", body = body, times = 1 }
        end
        for i = 1, 4 do g.ann:send(tostring(i)) end
        local at_return
        local elapsed, ok = g:timed_send("5", { rsvp = ack_on })
        at_return = g:received "cho"
        assert.is_true(ok)
        assert(elapsed < 1000, elapsed)
        if ack_on ~= "reception" then assert.equal("1 2 3 4 5", at_return) end
        g.sim:settle()
        assert.equal("1 2 3 4 5", g:received "cho")
        if mode == "ack" then assert.equal(0, g.ann.stack.rsvp.beacons_sent) end
      end
    end)
  end

  it("completes despite a missing earlier message with ack_on = reception", function()
    local g = group.new {}
    local lost = g.sim:drop { from = "ann", to = "cho", layer = "nakack", body = "1" }
    g.ann:send "1"
    local handle = g.ann:send("2", { rsvp = "reception", wait = false })
    local complete = g.ann:send("3", { rsvp = "completion", wait = false })
    g.sim:run "100ms"
    assert.same({}, handle.missing)
    assert.same({ "cho" }, complete.missing)
    assert.equal("", g:received "cho")
    g.sim:clear(lost)
    g.sim:run "2s"
    assert.same({}, complete.missing)
    assert.equal("1 2 3", g:received "cho")
  end)

  it("times out and lists exactly the members that have not acked", group.modes(function()
    local g = group.new { with = { rsvp = { timeout = "3s" } } }
    g.sim:pause "cho"
    local elapsed, ok, code, detail = g:timed_send("x", { rsvp = true })
    assert.is_nil(ok)
    assert.equal("timeout", code)
    assert.same({ "cho" }, detail.missing)
    assert.equal(3000, elapsed)
    g.sim:resume "cho"
    g.sim:run "5s"
    assert.equal(1, g.ann.stack.rsvp.timeouts)
    assert.equal(1, g.ann.stack.rsvp.completed)
    -- An ack that arrives after its send has timed out does not affect the next send.
    assert.is_true((select(2, g:timed_send("y", { rsvp = true }))))
    assert.equal("x y", g:received "cho")
  end))

  it("stops waiting for members that leave and lists them", group.modes(function()
    local g = group.new { with = { rsvp = { timeout = "60s" },
      fd_all = { timeout = "2s", interval = "500ms" } } }
    g.sim:kill("cho", { silent = true })
    local elapsed, ok, detail = g:timed_send("x", { rsvp = true })
    assert.is_true(ok)
    assert.same({ "cho" }, detail.left)
    assert(elapsed < 6000, elapsed)
  end))

  it("fails a unicast whose destination leaves", function()
    local g = group.new { with = { rsvp = { timeout = "60s" },
      fd_all = { timeout = "2s", interval = "500ms" } } }
    g.sim:kill("cho", { silent = true })
    local _, ok, code = g:timed_send("x", { rsvp = true, to = "cho" })
    assert.is_nil(ok)
    assert(code == "left" or code == "reset", code)
    assert.equal(0, g.ann.stack.rsvp.pending)
  end)

  it("includes the sender as a target unless loopback is disabled", function()
    local g = group.new { names = { "ann" } }
    local elapsed, ok = g:timed_send("x", { rsvp = true })
    assert.is_true(ok)
    assert.equal(0, elapsed)
    elapsed, ok = g:timed_send("y", { rsvp = true, loopback = false })
    assert.is_true(ok)
    assert.equal(0, elapsed)
    elapsed, ok = g:timed_send("z", { rsvp = true, to = "ann" })
    assert.is_true(ok)
    assert.equal(0, elapsed)
    assert.equal("x z", g:received "ann")
  end)

  it("does not wait for members that joined after the send", group.modes(function()
    local g = group.new { names = { "ann", "bob" } }
    g.sim:pause "bob"
    local handle = g.ann:send("x", { rsvp = true, wait = false, timeout = "60s" })
    g:join "cho"
    g.sim:run "1s"
    g.sim:resume "bob"
    g.sim:run "5s"
    assert.equal(3, #g.ann:view().members)
    assert.same({}, handle.missing)
    assert.is_nil(handle.acked.cho)
  end))

  it("waits indefinitely with a timeout of 0 #slow", group.modes(function()
    local g = group.new { with = { fd_all = { timeout = "1000s" } } }
    g.sim:pause "cho"
    local handle = g.ann:send("x", { rsvp = true, wait = false, timeout = 0 })
    g.sim:run "200s"
    assert.same({ "cho" }, handle.missing)
    g.sim:resume "cho"
    g.sim:run "1s"
    assert.same({}, handle.missing)
  end))

  it("sends beacons at a rate set by the mode and the resend policy #slow", group.seeds(function()
    local function beacons(mode, rsvp)
      local g = group.new { with = { nakack = { retransmission = mode }, rsvp = rsvp,
        fd_all = { timeout = "1000s" } } }
      g.sim:pause "cho"
      g.ann:send("x", { rsvp = true, wait = false, timeout = "100s" })
      g.sim:run "61s"
      return g.ann.stack.rsvp.beacons_sent
    end
    assert.equal(30, beacons("nak", {}))
    assert.equal(4, beacons("ack", {})) -- With exponential backoff: at 2, 6, 14 and 30 s.
    assert.equal(30, beacons("ack", { resend = "beacon" }))
    assert.equal(0, beacons("nak", { resend = "off" }))
    assert.equal(0, beacons("nak", { resend_interval = 0 }))
  end))

  it("applies a change of resend_interval to pending sends, including from and to 0", function()
    local g = group.new { with = { fd_all = { timeout = "1000s" } } }
    local rsvp = g.ann.stack.rsvp
    rsvp.resend_interval = 0
    g.sim:pause "cho"
    g.ann:send("x", { rsvp = true, wait = false, timeout = "1000s" })
    g.sim:run "20s"
    assert.equal(0, rsvp.beacons_sent)
    rsvp.resend_interval = "100ms"
    g.sim:run "1050ms"
    assert.equal(10, rsvp.beacons_sent)
    rsvp.resend_interval = 0
    g.sim:run "20s"
    assert.equal(10, rsvp.beacons_sent)
  end)

  it("reveals a tail loss with a beacon when nakack's announcements are lost", function()
    local g = group.new { with = { rsvp = { resend_interval = "300ms" } } }
    g.sim:drop { from = "ann", to = "cho", layer = "nakack", type = "highest" }
    g.sim:drop { from = "ann", to = "cho", layer = "nakack", type = "msg", body = "x", times = 1 }
    local elapsed, ok = g:timed_send("x", { rsvp = true })
    assert.is_true(ok)
    assert(elapsed > 300 and elapsed < 700, elapsed)
    assert.equal("x", g:received "cho")
  end)

  it("completes after acks were temporarily lost", function()
    local g = group.new { with = { rsvp = { resend_interval = "300ms" } } }
    local lost = g.sim:drop { from = "cho", to = "ann", layer = "rsvp", type = "response" }
    local handle = g.ann:send("x", { rsvp = "completion", wait = false })
    g.sim:run "200ms"
    assert(g.sim:hits(lost) > 0)
    assert.same({ "cho" }, handle.missing)
    g.sim:clear(lost)
    g.sim:run "1s"
    assert.same({}, handle.missing)
    assert.equal("x", g:received "cho")
  end)

  it("does not ack a beacon while the message callback is running", function()
    local g = group.new {
      with = { rsvp = { resend_interval = "100ms" } },
      message = function(_, name) if name == "cho" then neap.sleep "1s" end end,
    }
    local elapsed, ok = g:timed_send("x", { rsvp = "delivery" })
    assert.is_true(ok)
    assert.equal(1002, elapsed)
    assert(g.ann.stack.rsvp.beacons_sent >= 9)
  end)

  it("completes across a mode change in either direction", function()
    for _, modes in ipairs { { "nak", "ack" }, { "ack", "nak" } } do
      local g = group.new { with = { nakack = { retransmission = modes[1] } } }
      local lost = g.sim:drop { from = "cho", to = "ann", layer = "rsvp", type = "response" }
      local handle = g.ann:send("x", { rsvp = "delivery", wait = false, timeout = "60s" })
      g.sim:run "50ms"
      g.sim:clear(lost)
      g.ann.stack.nakack.retransmission = modes[2]
      -- Shorter than resend_interval, so only the mode change can have repeated the ack request.
      g.sim:run "1500ms"
      assert.same({}, handle.missing)
    end
  end)

  it("never completes before delivery at all targets, despite loss and reordering", function()
    group.each_seed(20, function(seed)
      local done = {}
      local g = group.new {
        seed = seed, loss = 0.2, reorder = 0.2, duplicate = 0.1, jitter = "3ms",
        with = { nakack = { retransmission = seed % 2 == 0 and "ack" or "nak" },
          rsvp = { timeout = "60s" } },
        message = function(_, name, msg)
          if tonumber(msg.body) % 7 == 0 then neap.sleep "20ms" end
          done[name .. msg.body] = true
        end,
      }
      local returned = 0
      for i = 1, 60 do
        g.sim:spawn(function()
          neap.sleep(("%dms"):format(i * 5))
          local to = i % 5 == 0 and "bob" or nil
          assert(g.ann:send(tostring(i), { rsvp = "delivery", to = to }))
          for _, name in ipairs(to and { to } or g.names) do
            assert(done[name .. i], name .. " has not processed message " .. i)
          end
          returned = returned + 1
        end)
      end
      g.sim:run "60s"
      assert.equal(60, returned)
      for _, name in ipairs(g.names) do
        assert.equal(0, g[name].stack.rsvp.pending_acks)
        assert.equal(0, g[name].stack.rsvp.pending)
      end
    end)
  end)

  it("counts a late ack as stale", function()
    local g = group.new { names = { "ann", "bob" }, with = { rsvp = { timeout = "1s" } } }
    local late = g.sim:delay { from = "bob", to = "ann", layer = "rsvp", type = "response",
      by = "30s" }
    assert.is_nil((select(2, g:timed_send("0", { rsvp = true }))))
    g.sim:clear(late)
    for i = 1, 200 do assert.is_true((select(2, g:timed_send(tostring(i), { rsvp = true })))) end
    g.sim:run "60s"
    assert(g.ann.stack.rsvp.stale > 0)
    assert.equal(201, g.ann.stack.rsvp.completed)
    assert.equal(0, g.ann.stack.rsvp.pending)
  end)

  it("fails pending sends when the channel closes", function()
    local g = group.new {}
    g.sim:pause "cho"
    local handle = g.ann:send("x", { rsvp = true, wait = false })
    g.sim:run "10ms"
    g.ann:close()
    local ok, code = g:call(function() return handle:wait "1s" end)
    assert.is_nil(ok)
    assert.equal("closed", code)
  end)
end)
