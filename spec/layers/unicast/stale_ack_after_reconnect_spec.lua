-- A delayed ack arrives after the receiver has lost its connection state (JGRP-1873, 1874, 1875).
--
-- bob delivers unicasts 1 to 10 and drops its receive window while its ack is still in flight.
-- When ann sends 11 to 15, bob requests resynchronization. Whether the request or the old ack
-- reaches ann first, bob must deliver 11 to 15 in order, with a bounded number of retransmissions.

local group = require "support.group"
local pair = require "support.unicast_pair"

-- Header types of the resync request, by unicast.sync, and of the ack, by retransmission mode.
local RESYNC_TYPE = { timestamp = "send_first", handshake = "sync" }
local ACK_TYPE = { ack = "ack", nak = "stable" }

local function new_group(seed, sync, mode)
  local g = pair.new { seed = seed, with = { unicast = {
    sync = sync, retransmission = mode, stable_interval = "20ms", sync_min_interval = "200ms",
  } } }
  g.sim:settle()
  return g
end

-- Runs the scenario with the given network delays for bob's ack and its resync request.
local function run_scenario(g, sync, mode, ack_delay, resync_delay)
  local ann, bob = g.ann.stack.unicast, g.bob.stack.unicast
  local to_ann = { from = "bob", to = "ann", layer = "unicast" }
  local rule = g.sim:delay { from = to_ann.from, to = to_ann.to, layer = to_ann.layer,
    type = ACK_TYPE[mode], by = ack_delay }
  pair.send(g, "ann", "bob", 1, 10)
  g.sim:run "30ms"
  g.sim:clear(rule)
  g.sim:inject_view("bob", { "bob" })
  bob:drop_receiver "ann" -- A view change alone keeps the window; simulate its expiry.
  g.sim:inject_view("bob", { "ann", "bob" })
  g.sim:delay { from = to_ann.from, to = to_ann.to, layer = to_ann.layer,
    type = RESYNC_TYPE[sync], by = resync_delay, times = 1 }
  g.bodies.bob = {}
  g.bob:on("message", function(msg) table.insert(g.bodies.bob, msg.body) end)
  -- Add a negligible delay rule per seqno. Its hit count shows how often that seqno was sent.
  local resent = {}
  for seqno = 1, 20 do
    resent[seqno] = g.sim:delay { from = "ann", to = "bob", layer = "unicast", type = "data",
      seqno = seqno, by = "1ns" }
  end
  pair.send(g, "ann", "bob", 11, 15)
  g.sim:run "30s"
  for seqno, id in ipairs(resent) do assert(g.sim:hits(id) <= 6, seqno) end
  assert.is_true(ann.first_seqno_rsps_sent + ann.syncs_received <= 2)
  assert.equal(0, ann.unacked)
  pair.assert_drained(g)
  g.sim:close()
end

-- Variant in which bob removes ann from its view but keeps its receive window.
local function run_view_change(g, mode, ack_delay)
  -- Prevent the members from noticing their different views and rejoining.
  g.sim:drop { layer = "ping" }
  g.sim:drop { layer = "gms" }
  local rule = g.sim:delay { from = "bob", to = "ann", layer = "unicast", type = ACK_TYPE[mode],
    by = ack_delay }
  pair.send(g, "ann", "bob", 1, 10)
  g.sim:run "30ms"
  g.sim:clear(rule)
  g.sim:inject_view("bob", { "bob" })
  g.sim:delay { from = "bob", to = "ann", layer = "unicast", by = "60ms", times = 1 }
  pair.send(g, "ann", "bob", 11, 15)
  g.sim:run "30s"
  assert.equal(group.sequence(15), g:received "bob")
  assert(g.ann.stack.unicast.xmit_rsps_sent + g.ann.stack.unicast.tail_xmits <= 15)
  pair.assert_drained(g)
  g.sim:close()
end

describe("a unicast connection with a delayed ack", function()
  for _, sync in ipairs { "timestamp", "handshake" } do
    for _, mode in ipairs { "ack", "nak" } do
      local variant = (", with %s sync in %s mode"):format(sync, mode)

      it("redelivers from 1 if the resync request overtakes the ack" .. variant .. " #slow",
        function()
        group.each_seed(20, function(seed)
          local g = new_group(seed, sync, mode)
          run_scenario(g, sync, mode, "60ms", "1us")
          -- ann ignores the stale ack, and bob no longer knows that it delivered 1 to 10.
          assert.equal(group.sequence(15), g:received "bob")
        end)
      end)

      it("delivers no duplicates after a mere view change" .. variant .. " #slow", function()
        group.each_seed(20, function(seed)
          for _, ack_delay in ipairs { "35ms", "200ms" } do
            run_view_change(new_group(seed, sync, mode), mode, ack_delay)
          end
        end)
      end)

      it("resumes at 11 if the ack arrives before the resync request" .. variant, function()
        group.each_seed(20, function(seed)
          local g = new_group(seed, sync, mode)
          run_scenario(g, sync, mode, "35ms", "60ms")
          assert.equal("11 12 13 14 15", g:received "bob")
        end)
      end)
    end
  end
end)
