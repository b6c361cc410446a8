-- Multicast seqnos cross 2^31, 2^32, 2^53 and 2^63 (JGRP-1950).
--
-- These are the limits of int32_t, uint32_t, exact Lua numbers and int64_t. Streams start 10 below
-- a limit, with 10 % loss. Delivery, retransmission, purging and reported seqnos must stay correct.

local group = require "support.group"

local FIRST_SEQNOS = { "2147483638", "4294967286", "9007199254740982", "9223372036854775798" }

local NAMES = { "ann", "bob", "cho" }

local function run_scenario(seed, mode, first)
  local received = {}
  local g = group.new {
    seed = seed, loss = 0.1,
    with = {
      nakack = { retransmission = mode, first_seqno = first }, stable = { interval = "1s" },
    },
    message = function(_, name, msg)
      local key = name .. msg.from
      received[key] = (received[key] or "") .. msg.body .. " "
    end,
  }
  local naks_sent = 0
  for i = 1, 100 do
    for _, name in ipairs(NAMES) do assert(g[name]:send(tostring(i))) end
    if i % 3 == 0 then g.sim:run "1ms" end
  end
  g:quiesce()
  for _, to in ipairs(NAMES) do
    local nakack = g[to].stack.nakack
    for _, from in ipairs(NAMES) do
      assert.equal(group.sequence(100) .. " ", received[to .. from])
    end
    naks_sent = naks_sent + nakack.xmit_reqs_sent
    assert.equal(0, nakack.malformed + nakack.dropped_out_of_window + nakack.retained)
    local last = tostring(nakack.current_seqno):match "%d+"
    assert.equal(tostring(nakack.current_seqno), tostring(nakack.highest_purged))
    assert.equal(#first, #last)
    assert(last > first)
    local own = nakack:windows():get(to)
    for _, field in ipairs { "low", "applied", "received" } do
      assert.equal(last .. "ULL", tostring(0ULL + own[field]), field)
    end
    assert.equal(0, own.missing)
  end
  assert(naks_sent > 0)
  g.sim:close()
end

describe("multicast near integer limits", function()
  for _, mode in ipairs { "nak", "ack" } do
    for _, first in ipairs(FIRST_SEQNOS) do
      it(("delivers, retransmits and purges starting at seqno %s, in %s mode #slow")
        :format(first, mode),
        function()
          group.each_seed(20, function(seed) run_scenario(seed, mode, first) end)
        end)
    end
  end

  it("rejects a first_seqno close to 2^64", function()
    local ok, problem = pcall(group.new, {
      names = { "ann" }, with = { nakack = { first_seqno = "18446744073709551615" } },
    })
    assert.is_false(ok)
    assert(tostring(problem):find "first_seqno", problem)
  end)
end)
