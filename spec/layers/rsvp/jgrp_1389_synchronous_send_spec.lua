-- Synchronous (RSVP) sends, with the examples from JGRP-1389.
--
-- NAK-based retransmission detects a loss by the gap that it leaves, so it misses the last message
-- of a stream, for example a view. A synchronous send waits until all members have acked.
--
-- Suppose that the sender multicasts 1 to 5, and that 5 is synchronous and lost at one receiver.
-- In NAK mode, rsvp repeats its request as message 6. This reveals the gap, 5 is retransmitted and
-- the send returns. Message 6 is either an empty "beacon" or a copy of 5, which receivers discard.
-- In ACK mode the sender detects the loss itself and needs no message 6.
--
-- With the ack policies "completion" and "delivery", an ack also covers all earlier messages.

local group = require "support.group"
local neap = require "neap"

-- Creates a group with the given nakack.retransmission (`mode`), rsvp.ack_on, rsvp.resend and
-- gms.view_ack. In NAK mode, nakack waits 60 s before it announces its highest seqno, so that only
-- rsvp can reveal the loss of a last message.
local function new_group(seed, mode, ack_on, resend, view_ack)
  local g = group.new {
    seed = seed,
    with = {
      rsvp = { ack_on = ack_on, resend = resend or "auto", resend_interval = "200ms",
        timeout = "5s" },
      gms = { view_ack = view_ack or "message" },
      nakack = { retransmission = mode, announce_delay = mode == "nak" and "60s" or "5ms",
        xmit_interval = mode == "nak" and "60s" or "200ms" },
      stable = { interval = 0, max_bytes = "2MB" },
    },
  }
  g.sim:settle()
  g.base = tonumber(g.ann.stack.nakack.current_seqno)
  return g
end

-- Multicasts `first` to `last`, dropping those listed in `lost` once on the way to cho. Only the
-- last send is synchronous. Returns its duration in milliseconds.
local function send(g, first, last, lost)
  local rules = {}
  for index, n in ipairs(lost) do
    rules[index] = g.sim:drop { from = "ann", to = "cho", layer = "nakack", type = "msg",
      body = tostring(n), times = 1 }
  end
  local elapsed, ok, code
  g:call(function()
    for n = first, last - 1 do g.ann:send(tostring(n)) end
    local started = neap.now()
    ok, code = g.ann:send(tostring(last), { rsvp = true })
    elapsed = (neap.now() - started) / 1e6
  end)
  for _, id in ipairs(rules) do assert.equal(1, g.sim:hits(id)) end
  assert.is_true(ok, code)
  return elapsed
end

describe("a synchronous send (JGRP-1389)", function()
  it("reveals its own loss with a beacon in NAK mode #slow", function()
    group.each_seed(20, function(seed)
      local g = new_group(seed, "nak", "delivery")
      local elapsed = send(g, 1, 5, { 5 })
      assert.equal("1 2 3 4 5", g:received "cho")
      assert.equal(g.base + 6, tonumber(g.ann.stack.nakack.current_seqno))
      assert.equal(1, tonumber(g.ann.stack.rsvp.beacons_sent))
      -- Expect resend_interval (200 ms) + gap_delay + transit of the NAK, retransmission and ack.
      assert(elapsed >= 200 and elapsed < 220, elapsed)
      g.sim:close()
    end)
  end)

  it("needs no beacon in ACK mode", function()
    group.each_seed(20, function(seed)
      local g = new_group(seed, "ack", "delivery")
      local elapsed = send(g, 1, 5, { 5 })
      assert.equal("1 2 3 4 5", g:received "cho")
      assert.equal(g.base + 5, tonumber(g.ann.stack.nakack.current_seqno))
      assert.equal(0, tonumber(g.ann.stack.rsvp.beacons_sent))
      assert(elapsed < 100, elapsed)
      g.sim:close()
    end)
  end)

  for _, ack_on in ipairs { "completion", "delivery" } do
    for _, mode in ipairs { "nak", "ack" } do
      it(("also waits for earlier lost messages, with ack on %s in %s mode #slow")
        :format(ack_on, mode), function()
          group.each_seed(20, function(seed)
            local g = new_group(seed, mode, ack_on)
            send(g, 5, 8, { 5, 7 })
            assert.equal("5 6 7 8", g:received "cho")
            assert.equal("5 6 7 8", g:received "bob")
            g.sim:close()
          end)
        end)
    end
  end

  it("is delivered only once when it resends its payload instead of a beacon", function()
    for _, mode in ipairs { "nak", "ack" } do
      group.each_seed(20, function(seed)
        local g = new_group(seed, mode, "delivery", "payload")
        local elapsed = send(g, 1, 5, { 5 })
        -- In ACK mode the loss is repaired before resend_interval expires.
        local resends = mode == "nak" and 1 or 0
        assert.equal(resends, g.ann.stack.rsvp.payloads_sent)
        assert.equal(g.base + 5 + resends, tonumber(g.ann.stack.nakack.current_seqno))
        assert(mode == "ack" or elapsed >= 200 and elapsed < 220, elapsed)
        g.sim:run "1s"
        for _, name in ipairs(g.names) do assert.equal("1 2 3 4 5", g:received(name)) end
        g.sim:close()
      end)
    end
  end)

  it("can be replaced by flush_sent, which waits for all earlier sends", function()
    for _, mode in ipairs { "nak", "ack" } do
      group.each_seed(20, function(seed)
        local g = new_group(seed, mode, "delivery")
        for _, body in ipairs { "3", "5" } do
          g.sim:drop { from = "ann", to = "cho", layer = "nakack", body = body, times = 1 }
        end
        g:call(function()
          for n = 1, 5 do g.ann:send(tostring(n)) end
          assert(g.ann:flush_sent())
          neap.sleep "1us" -- cho has received all messages; let its callbacks run.
        end)
        assert.equal("1 2 3 4 5", g:received "cho")
        g.sim:close()
      end)
    end
  end)

  -- Adds dee and drops the new view on the way to cho. If `lost` is set, also drops the first
  -- beacon (the empty message that rsvp sends to reveal a gap). Returns the group, the time until
  -- cho had the view (ms), the number of fully acked views and the coordinator's install_time (ms).
  local function install(seed, view_ack, lost)
    local g = new_group(seed, "nak", "delivery", "auto", view_ack)
    local rule = g.sim:drop { from = "ann", to = "cho", layer = "gms", type = "view", times = 1 }
    if lost then
      g.sim:drop { from = "ann", to = "cho", layer = "rsvp", type = "beacon", times = 1 }
    end
    local before, installs = g.sim:now(), g.ann.stack.gms.views_acked
    g:join "dee"
    local view_delay
    g.cho:on("view", function() view_delay = view_delay or (g.sim:now() - before) / 1e6 end)
    g.sim:run "5s"
    assert.equal(1, g.sim:hits(rule))
    assert.equal(4, #g.cho:view().members)
    local gms = g.ann.stack.gms
    return g, view_delay, gms.views_acked - installs, gms.install_time.ns / 1e6
  end

  it("lets the coordinator wait until a lost view has reached all members", function()
    group.each_seed(20, function(seed)
      local g, _, installs, time = install(seed, "rsvp", false)
      assert.equal(1, installs)
      -- rsvp sends an empty message right after the view, so cho notices the gap immediately.
      assert(time > 2 and time < 20, time)
      assert.is_false(g.ann.stack.gms.installing)
      g.sim:close()
    end)
    group.each_seed(20, function(seed)
      local g, view_delay, installs, time = install(seed, "rsvp", true)
      assert.equal(1, installs)
      -- The empty message that would reveal the gap was lost too. rsvp repeats it after 200 ms.
      assert(time >= 200 and time < 220, time)
      assert(view_delay < 1000, view_delay)
      g.sim:close()
    end)
  end)

  it("is not used with view_ack = 'message', so a lost view waits for a timeout", function()
    local g, view_delay, installs = install(1, "message", false)
    assert.equal(0, installs)
    -- After view_ack_collection_timeout, the coordinator unicasts the view.
    assert(view_delay >= 2000, view_delay)
    g.sim:close()
  end)

  it("returns when the member that has not acked is excluded", function()
    local g = new_group(1, "nak", "delivery")
    g.sim:kill("cho", { silent = true })
    local ok, result
    g:call(function() ok, result = g.ann:send("x", { rsvp = true, timeout = "60s" }) end)
    assert.is_true(ok)
    assert.same({ "cho" }, result.left)
    assert.equal(2, #g.ann:view().members)
  end)
end)
