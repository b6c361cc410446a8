-- The list of missing seqnos is too large for one packet (JGRP-1868).
--
-- Half of a long burst is lost while bob's NAKs are disabled. When they are enabled again, bob must
-- split its request into packets that fit, and ann must retransmit each missing message only once.

local group = require "support.group"

local function run_scenario(seed, mode, count)
  local g = group.new {
    names = { "ann", "bob" }, seed = seed,
    with = {
      nakack = { retransmission = mode, window_messages = 32768, window_bytes = "64MB" },
      udp = { max_packet = "1400B" },
    },
  }
  g.sim:run "1s"
  local bob, ann = g.bob.stack, g.ann.stack
  bob.nakack.xmit_interval = 0
  local lost = g.sim:drop { from = "ann", to = "bob", layer = "nakack", type = "msg",
    probability = 0.5 }
  for i = 1, count do
    assert(g.ann:send(tostring(i)))
    if i % 100 == 0 then g.sim:run "100us" end
  end
  g.sim:run "2s"
  assert.equal(0, bob.nakack.xmit_reqs_sent)
  local missing = g.sim:hits(lost)
  assert(missing > count * 0.4)

  g.sim:clear(lost)
  bob.nakack.xmit_interval = "100ms"
  local since = g.sim:now()
  g.ann:send "end"
  g.sim:run "5s"
  assert.equal(count + 1, #g.bodies.bob)
  for i = 1, count do assert.equal(tostring(i), g.bodies.bob[i]) end
  g.sim:settle()
  assert(g.sim:now() - since < 30e9)
  assert.equal(missing, ann.nakack.xmit_rsps_sent) -- One retransmission per lost message.
  assert.equal(0, ann.udp.oversize + bob.udp.oversize)
  assert(bob.nakack.xmit_reqs_sent >= count / 2048)
  g.sim:close()
end

describe("a receiver with many gaps", function()
  for _, mode in ipairs { "nak", "ack" } do
    it(("recovers half of a burst without oversized NAKs, in %s mode"):format(mode), function()
      group.each_seed(20, function(seed) run_scenario(seed, mode, 1500) end)
    end)
  end

  it("recovers half of 20000 messages #slow", function() run_scenario(1, "nak", 20000) end)
end)
