-- The last multicast of a burst is lost and nothing follows it (JGRP-1904).
--
-- The network may lose it, or a receiver may drop it because its inbox is full. The receiver sees
-- no gap and sends no NAK, and the stability round that would reveal the loss may be minutes away.
-- The sender therefore announces its highest seqno shortly after its last send, after a configured
-- number of bytes, or on request. It repeats the announcement with exponential backoff until all
-- members have the message, or a configured number of times.

local PRIVATE = require "neap.runtime.private"
local group = require "support.group"
local jgroups_member = require "support.fixtures.jgroups_member"
local neap = require "neap"

local SECOND = 1e9
-- Announcements of an idle sender in nak mode, after 5, 15, 35, 75, 155 and 315 ms. The last is the
-- first that follows the xmit_interval of 200 ms, so it asks for the acks that end the series.
local UNTIL_CONFIRMED = 6

local function new_group(seed, mode, nakack)
  local with = { retransmission = mode, xmit_interval = "200ms" }
  for key, value in pairs(nakack or {}) do with[key] = value end
  local g = group.new { seed = seed, with = { nakack = with, stable = { interval = "60s" } } }
  g.sim:settle()
  return g
end

local function burst(g)
  for i = 1, 5 do g.ann:send(tostring(i)) end
end

-- Returns how often ann announces its highest seqno while `f` runs.
local function announcements(g, f)
  local before = g.ann.stack.nakack.announcements_sent
  f()
  return g.ann.stack.nakack.announcements_sent - before
end

-- Returns a group in which cho has a 2 kB inbox, and a control table. cho's message callback blocks
-- until control.awake is set.
local function group_with_slow_receiver(seed, mode)
  local control = { awake = true }
  local g = group.new {
    seed = seed, with = {
      nakack = { retransmission = mode, xmit_interval = "200ms" }, stable = { interval = "1h" },
    },
    message = function(g, name, msg)
      while name == "cho" and not control.awake do neap.sleep "10ms" end
      table.insert(g.bodies[name], tonumber(msg.body:match "%d+"))
    end,
  }
  g.cho[PRIVATE].pointer.rx_limit = 2000
  g.ann:send "0"
  g.sim:run "1s"
  control.awake = false
  return g, control
end

describe("recovery of a lost last multicast (JGRP-1904)", function()
  for _, mode in ipairs { "nak", "ack" } do
    it(("delivers the last message that a full receiver dropped, in %s mode"):format(mode),
      function()
        group.each_seed(20, function(seed)
          local g, control = group_with_slow_receiver(seed, mode)
          local cho = g.cho.stack
          for i = 1, 5 do g.ann:send(i .. ("."):rep(600)) end
          g.sim:run "3s" -- ann announces her highest seqno, but cho's receive queue is still full.
          assert.equal("0 1 2 3 4 5", g:received "bob")
          assert.equal("0", g:received "cho")
          assert(cho.nakack.dropped_backpressure >= 1)

          control.awake = true -- cho drains its inbox; ann sends no further message.
          g.sim:run "200ms"
          assert.equal("0 1 2 3 4 5", g:received "cho")
          assert.equal(0, cho.stable.stability_received)
        end)
      end)
  end

  for _, mode in ipairs { "nak", "ack" } do
    it(("repairs the loss promptly and then stops announcing, in %s mode"):format(mode),
      function()
        group.each_seed(20, function(seed)
          local g = new_group(seed, mode)
          local lost = g.sim:drop {
            from = "ann", to = "cho", layer = "nakack", body = "5", times = 1,
          }
          local rounds = g.cho.stack.stable.stability_received
          burst(g)
          -- Allow for announce_delay, the random NAK delay and three one-way trips.
          g.sim:run "9ms"
          assert.equal("1 2 3 4 5", g:received "cho")
          assert.equal(1, g.sim:hits(lost))
          assert.equal(rounds, g.cho.stack.stable.stability_received)
          g.sim:run "991ms"
          assert(announcements(g, function() g.sim:run "30s" end) <= 3)
          assert.equal("1 2 3 4 5", g:received "bob")
        end)
      end)
  end

  -- Returns the nanoseconds until cho has `count` messages.
  local function time_to_receive(g, count)
    local start = g.sim:now()
    assert(g.sim:run_until(function() return #g.bodies.cho == count end, "1min"))
    return g.sim:now() - start
  end

  for _, mode in ipairs { "nak", "ack" } do
    for layer, options in pairs { nakack = {}, unicast = { to = "cho" } } do
      local slack = 0.02 * SECOND
      local function new()
        local g = group.new { with = { [layer] = { retransmission = mode } } }
        g.ann:send("first", options)
        g.sim:run "2s"
        return g
      end

      it(("delays it in proportion to an outage: %s in %s mode"):format(layer, mode), function()
        local g = new()
        for i, ms in ipairs { 50, 600, 3000, 10000 } do
          g.sim:cut { from = "ann", to = "cho" }
          g.ann:send("last", options)
          g.sim:run(ms .. "ms")
          g.sim:heal()
          local delay = time_to_receive(g, i + 1)
          assert(delay <= ms * 1e6 + slack, ("%d ns after %d ms"):format(delay, ms))
          g.sim:run "2s"
        end
      end)

      it(("repairs it as fast at any send interval: %s in %s mode #slow"):format(layer, mode),
        function()
        for _, interval in ipairs { "11ms", "100ms", "400ms", "2s" } do
          local g = new()
          for _ = 1, 20 do
            g.ann:send("early", options)
            g.sim:run(interval)
          end
          local lost = g.sim:drop { from = "ann", to = "cho", body = "last", times = 1 }
          g.ann:send("last", options)
          local delay = time_to_receive(g, 22)
          assert(g.sim:hits(lost) == 1 and delay <= slack, ("%d ns at %s"):format(delay, interval))
          g.sim:close()
        end
      end)
    end
  end

  it("backs off without asking for acks while the view has a JGroups member #slow", function()
    local g = group.new { with = { stable = { interval = "1h" } } }
    local fay = jgroups_member.new(g.sim, "fay", "chat")
    fay:join(g.ann.address)
    g.sim:run "3s"
    local acks = g.bob.nakack.acks_sent
    -- After 0, 0.5, 1.5, 3.5, 7.5, 15.5 and 23.5 seconds.
    assert.equal(7, announcements(g, function() g.ann:send "1"; g.sim:run "30s" end))
    assert.equal(acks, g.bob.nakack.acks_sent)
    assert.same({}, fay.unknown)
  end)

  it("stops announcing in NAK mode although an application is still busy", function()
    local g = group_with_slow_receiver(nil, "nak")
    assert.equal(UNTIL_CONFIRMED, announcements(g, function() g.ann:send "1"; g.sim:run "10s" end))
    assert.equal("0", g:received "cho")
  end)

  it("announces until one confirmation, or all acks in ACK mode", group.seeds(function()
    local nak = new_group(nil, "nak")
    local confirmations = nak.cho.nakack.acks_sent
    assert.equal(UNTIL_CONFIRMED, announcements(nak, function() burst(nak); nak.sim:run "10s" end))
    assert.equal(confirmations + 1, nak.cho.nakack.acks_sent)
    local g = new_group(nil, "ack")
    local acks = g.sim:drop { from = "cho", to = "ann", layer = "nakack", type = "ack", times = 6 }
    local count = announcements(g, function() burst(g); g.sim:run "10s" end)
    assert(g.sim:hits(acks) == 6 and count >= 4 and count <= 8, count)
    assert.equal(0, announcements(g, function() g.sim:run "60s" end))
    assert.equal(0, g.ann.stack.nakack.retained)
  end))

  it("uses the second announcement if the first is lost too", group.modes(function(mode)
    local g = new_group(nil, mode)
    g.sim:drop { from = "ann", to = "cho", layer = "nakack", body = "5", times = 1 }
    local lost = g.sim:drop {
      from = "ann", to = "cho", layer = "nakack", type = "highest", times = 1,
    }
    burst(g)
    g.sim:run "250ms"
    assert.equal(1, g.sim:hits(lost))
    assert.equal("1 2 3 4 5", g:received "cho")
  end))

  it("falls back on a stability round if all announcements are lost", group.modes(function()
    local g = group.new { with = { stable = { interval = "1h" } } }
    g.sim:settle()
    g.sim:drop { from = "ann", to = "cho", layer = "nakack", body = "5", times = 1 }
    g.sim:drop { from = "ann", to = "cho", layer = "nakack", type = "highest" }
    burst(g)
    g.sim:run "1s"
    assert.equal("1 2 3 4", g:received "cho")
    for _, name in ipairs(g.names) do g[name].stack.stable.interval = "2s" end
    -- Allow for two stability rounds, each of which starts within 2 * stable.interval.
    g.sim:run "8s"
    assert.equal("1 2 3 4 5", g:received "cho")
  end))

  it("announces until all members have the message by default", group.seeds(function()
    local g = new_group(nil, "nak")
    g.sim:drop { from = "ann", to = "cho", layer = "nakack", type = "highest", times = 5 }
    g.sim:drop { from = "ann", to = "cho", layer = "nakack", body = "5", times = 1 }
    burst(g)
    g.sim:run "5s"
    assert.equal("1 2 3 4 5", g:received "cho")
    assert.equal(0, g.ann.stack.nakack.retained) -- All members acked, even in NAK mode.
    assert.equal(0, announcements(g, function() g.sim:run "60s" end))
  end))

  it("follows run-time changes of resend_last_seqno_max_times", group.seeds(function()
    local g = new_group(nil, "nak", { resend_last_seqno_max_times = 1 })
    assert.equal(1, announcements(g, function() burst(g); g.sim:run "10s" end))
    g.ann.stack.nakack.resend_last_seqno_max_times = 4
    assert.equal(4, announcements(g, function() g.ann:send "6"; g.sim:run "20s" end))
    assert.equal(0, announcements(g, function() g.sim:run "60s" end))
    -- A new send starts a new series of highest-seqno announcements. Lowering
    -- resend_last_seqno_max_times to 3 shortens the series that is already running.
    assert.equal(3, announcements(g, function()
      g.ann:send "7"
      g.sim:run "20ms"
      g.ann.stack.nakack.resend_last_seqno_max_times = 3
      g.sim:run "20s"
    end))
  end))

  it("does not announce while resend_last_seqno is off, and catches up when it is enabled",
    group.seeds(function()
    local g = new_group(nil, "nak", { resend_last_seqno = false })
    local lost = g.sim:drop { from = "ann", to = "cho", layer = "nakack", body = "5", times = 1 }
    assert.equal(0, announcements(g, function() burst(g); g.sim:run "5s" end))
    assert.equal(1, g.sim:hits(lost))
    assert.equal("1 2 3 4", g:received "cho")
    assert.equal(1, announcements(g, function()
      g.ann.stack.nakack.resend_last_seqno = true
      g.sim:run "20ms"
    end))
    assert.equal("1 2 3 4 5", g:received "cho")
  end))

  it("does not announce while messages are being sent", group.seeds(function()
    local g = new_group(nil, "nak")
    local sent = announcements(g, function()
      for i = 1, 100 do
        g.ann:send(tostring(i))
        g.sim:run "8ms"
      end
    end)
    assert(sent <= 1, sent)
    local later = announcements(g, function() g.sim:run "5s" end)
    assert(later >= 1 and later <= UNTIL_CONFIRMED, later)
  end))

  it("announces after resend_last_seqno_bytes and on announce_now()", group.seeds(function()
    local g = new_group(nil, "nak", { announce_delay = "60s", resend_last_seqno_bytes = "10KB" })
    assert.equal(2, announcements(g, function()
      for _ = 1, 20 do
        g.ann:send(("x"):rep(1024))
        g.sim:run "1ms"
      end
    end))
    assert.equal(1, announcements(g, function()
      g.ann.stack.nakack:announce_now()
      g.sim:run "1ms"
    end))
  end))

  it("recovers messages dropped by a full inbox within one xmit_interval after it drains #slow",
    group.seeds(function()
    local awake = false
    local stack = neap.stack(function(s)
      return s.extend("lan", { "No flow control.", s.remove "mfc", s.remove "ufc" })
    end)
    local g = group.new {
      stack = stack, names = { "ann", "cho" },
      with = { nakack = { window_bytes = "64MB", max_in_flight_bytes = "64MB",
        xmit_interval = "200ms" } },
      message = function(g, name, msg)
        while name == "cho" and not awake do neap.sleep "10ms" end
        table.insert(g.bodies[name], #msg.body)
      end,
    }
    g.cho[PRIVATE].pointer.rx_limit = 2e6 -- Too low for exemptions.
    for _ = 1, 400 do g.ann:send(("x"):rep(50000)) end -- 20 MB.
    g.sim:run "2s"
    local dropped = g.cho.stack.nakack.dropped_backpressure
    assert(dropped > 0)
    assert.equal(0, #g.bodies.cho)
    awake = true
    g.sim:run "200ms"
    assert.equal(400, #g.bodies.cho)
    g.sim:settle()
    assert(g.sim:now() < 60 * SECOND)
  end))
end)
