-- Unicast seqnos cross 2^31, 2^32, 2^53 and 2^63 (JGRP-1950).
--
-- These are the limits of int32_t, uint32_t, exact Lua numbers and int64_t. Connections start 10
-- below a limit. Delivery, purging and reported seqnos must stay correct despite loss and expiry.

local group = require "support.group"
local pair = require "support.unicast_pair"

local FIRST_SEQNOS = { "2147483638", "4294967286", "9007199254740982", "9223372036854775798" }

describe("unicast near integer limits", function()
  for _, mode in ipairs { "ack", "nak" } do
    for _, first in ipairs(FIRST_SEQNOS) do
      it(("delivers, retransmits and purges starting at seqno %s, in %s mode #slow")
        :format(first, mode),
        function()
          group.each_seed(20, function(seed)
            local g = pair.new { seed = seed, loss = 0.1, with = { unicast = {
              retransmission = mode, first_seqno = first, stable_interval = "50ms",
              sync = seed % 2 == 0 and "timestamp" or "handshake", sync_min_interval = "50ms",
            } } }
            for i = 1, 10 do
              pair.send(g, "ann", "bob", 10 * i - 9, 10 * i)
              pair.send(g, "bob", "ann", 10 * i - 9, 10 * i)
              g.sim:run "4ms"
              if i % 4 == 0 then g.bob.stack.unicast:expire "ann" end
            end
            g.sim:settle()
            assert.equal(group.sequence(100), g:received "bob")
            assert.equal(group.sequence(100), g:received "ann")
            pair.assert_drained(g)
            local send = g.ann.stack.unicast:windows():get("bob").send
            assert.equal(send.high, send.low)
            local high = tostring(0ULL + send.high):match "%d+"
            assert.equal(#first, #high)
            assert(high > first)
          end)
        end)
    end
  end

  it("rejects a first_seqno close to 2^64", function()
    local ok, problem = pcall(pair.new, {
      with = { unicast = { first_seqno = "18446744073709551000" } },
    })
    assert.is_false(ok)
    assert(tostring(problem):find "first_seqno", problem)
  end)
end)
