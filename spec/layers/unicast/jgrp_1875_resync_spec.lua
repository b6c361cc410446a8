-- A unicast receiver loses its window and resynchronizes with the sender (JGRP-1875).
--
--   1. ann sends 1..560. bob delivers and acks them all, but only the ack for 100 has arrived.
--   2. bob loses its receive window for ann.
--   3. ann sends 561..565. bob asks for the first seqno, and ann answers 101, its lowest unacked.
--   4. The delayed ack for 560 arrives.
--
-- If ann accepted that ack, it would purge 101..560 and bob would request them forever (JGRP-1873).
-- If bob sent a resync request for every message and ann answered each with its whole window,
-- 1000 messages in flight would cause a million retransmissions (JGRP-1874).
--
-- With sync = "timestamp", ann ignores acks that are older than the resync request. With
-- sync = "handshake", it assigns a new connection id and ignores acks that carry the old one.

local group = require "support.group"
local pair = require "support.unicast_pair"

local send, assert_drained, await_count = pair.send, pair.assert_drained, pair.await_count

local SYNC_METHODS, MODES = { "timestamp", "handshake" }, { "ack", "nak" }
-- The header type of a resynchronization request, for each value of the parameter unicast.sync.
local RESYNC_TYPE = { timestamp = "send_first", handshake = "sync" }
-- The header type of an ack, for each retransmission mode.
local ACK_TYPE = { ack = "ack", nak = "stable" }

local function new_group(sync, mode, seed)
  local g = pair.new { seed = seed, with = { unicast = {
    sync = sync, retransmission = mode, stable_interval = "20ms", sync_min_interval = "100ms",
  } } }
  g.sim:settle()
  send(g, "ann", "bob", 1, 100)
  g.sim:settle()
  return g
end

local function numbers(first, last)
  local list = {}
  for i = first, last do list[#list + 1] = tostring(i) end
  return table.concat(list, " ")
end

-- Delivers 101..560 while bob's acks are delayed by `by`, then drops bob's receive window.
local function lose_window(g, mode, by)
  local slow = g.sim:delay { from = "bob", to = "ann", layer = "unicast", type = ACK_TYPE[mode],
    by = by }
  send(g, "ann", "bob", 101, 560)
  g.sim:run "30ms"
  g.sim:clear(slow)
  assert.equal(560, #g.bodies.bob)
  assert.equal(460, g.ann.stack.unicast.unacked)
  g.bob.stack.unicast:drop_receiver "ann"
  g.bodies.bob = {}
  g.bob:on("message", function(msg) table.insert(g.bodies.bob, msg.body) end)
end

local SEEDS = 20

local function each_variant(f)
  for _, sync in ipairs(SYNC_METHODS) do
    for _, mode in ipairs(MODES) do f(sync, mode) end
  end
end

describe("unicast resynchronization (JGRP-1875)", function()
  each_variant(function(sync, mode)
    it(("ignores an ack from before the window was lost, with %s sync in %s mode #slow"):format(
      sync, mode), function()
      group.each_seed(SEEDS, function(seed)
        local g = new_group(sync, mode, seed)
        lose_window(g, mode, "60ms")
        send(g, "ann", "bob", 561, 565)
        g.sim:run "10ms"
        local stale = g.ann.stack.unicast.stale
        g.sim:run "100ms"
        -- The delayed acks arrived and were ignored.
        assert.is_true(g.ann.stack.unicast.stale > stale)
        g.sim:settle()
        -- Delivery restarts at the lowest unacked seqno.
        assert.equal(numbers(101, 565), g:received "bob")
        assert_drained(g)
      end)
    end)

    it(("accepts an ack that precedes the request, with %s sync in %s mode"):format(sync, mode),
      function()
        group.each_seed(SEEDS, function(seed)
          local g = new_group(sync, mode, seed)
          lose_window(g, mode, "35ms")
          g.sim:delay { from = "bob", to = "ann", layer = "unicast", type = RESYNC_TYPE[sync],
            by = "70ms", times = 1 }
          send(g, "ann", "bob", 561, 565)
          g.sim:settle()
          assert.equal(numbers(561, 565), g:received "bob") -- Nothing is delivered twice.
          assert_drained(g)
        end)
      end)

    it(("recovers when the window and a whole burst are lost, with %s sync in %s mode"):format(
      sync, mode), group.seeds(function()
      local g = new_group(sync, mode)
      g.bob.stack.unicast:drop_receiver "ann"
      local lost = g.sim:drop { from = "ann", to = "bob", layer = "unicast", type = "data" }
      send(g, "ann", "bob", 101, 120)
      g.sim:run "1ms"
      g.sim:clear(lost)
      local xmits, tails = g.ann.stack.unicast.xmit_rsps_sent, g.ann.stack.unicast.tail_xmits
      -- Allow for ann's timeout and resend of its highest seqno, the resync and one NAK round.
      assert.is_true(await_count(g, "bob", 120) < (mode == "ack" and 30 or 60))
      assert.equal(numbers(1, 120), g:received "bob")
      g.sim:settle()
      assert.is_true(g.ann.stack.unicast.xmit_rsps_sent - xmits <= 20)
      assert.is_true(g.ann.stack.unicast.tail_xmits - tails <= 3)
      assert_drained(g)
    end))

    it(("sends one request for 1000 messages in flight, with %s sync in %s mode #slow"):format(
      sync, mode), group.seeds(function()
      local g = new_group(sync, mode)
      g.bob.stack.unicast:drop_receiver "ann"
      local xmits = g.ann.stack.unicast.xmit_rsps_sent
      for i = 101, 1100 do g.ann:send(tostring(i), { to = "bob" }) end
      g.sim:run "3ms" -- The resync request has reached ann, but the response has not reached bob.
      local unicast = g.bob.stack.unicast
      assert.equal(1, unicast.first_seqno_reqs_sent + unicast.syncs_sent)
      assert.is_true(g.ann.stack.unicast.xmit_rsps_sent - xmits <= 1)
      g.sim:settle()
      assert.equal(1, unicast.first_seqno_reqs_sent + unicast.syncs_sent)
      assert.equal(numbers(1, 1100), g:received "bob")
      assert_drained(g)
    end))

    it(("bounds traffic if all responses are lost, with %s sync in %s mode"):format(sync, mode),
      group.seeds(function()
        local g = new_group(sync, mode)
        g.bob.stack.unicast:drop_receiver "ann"
        g.sim:drop { from = "ann", to = "bob", layer = "unicast", first = true }
        g.sim:drop { from = "ann", to = "bob", layer = "unicast", type = "sync_ok" }
        send(g, "ann", "bob", 101, 110)
        g.sim:run "30s"
        local ann, bob = g.ann.stack.unicast, g.bob.stack.unicast
        -- At most one request per sync_min_interval (100 ms).
        assert.is_true(bob.first_seqno_reqs_sent + bob.syncs_sent <= 301)
        assert.is_true(ann.first_seqno_rsps_sent <= 301)
        assert.is_true(ann.xmit_rsps_sent <= 301)
        assert.is_true(ann.tail_xmits <= 2 * 80, ann.tail_xmits) -- About two every 500 ms.
        assert.equal(numbers(1, 100), g:received "bob")
      end))
  end)
end)
