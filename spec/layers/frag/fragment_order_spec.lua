-- Reassembly must not reorder messages within a batch (JGRP-1648).
--
-- ann sends six messages, of which the third has three fragments and the sixth has two. bob must
-- deliver them intact and in order, whether the fragments arrive in one batch or in several.

local group = require "support.group"

local SIZES = { 10, 20, 2500, 30, 40, 1500 }

local function bodies()
  local list = {}
  for i, size in ipairs(SIZES) do
    local parts = {}
    for n = 1, size do parts[n] = string.char((n * n + i * 31) % 256) end
    list[i] = table.concat(parts)
  end
  return list
end

-- Sends the six messages options.rounds times to options.to (nil for a multicast). They are sent
-- back to back unless options.spread is set.
local function run_scenario(seed, mode, options)
  local sent = bodies()
  local g = group.new {
    names = { "ann", "bob" }, seed = seed, loss = options.loss,
    with = {
      frag = { frag_size = "1000B" }, nakack = { retransmission = mode },
      unicast = { retransmission = mode },
      -- Allow one full fragment per packet, so that batches end in the middle of a message.
      udp = options.spread and { max_packet = "1200B" } or nil,
    },
  }
  local expected = {}
  for _ = 1, options.rounds do
    for i, body in ipairs(sent) do
      assert(g.ann:send(body, { to = options.to }))
      expected[#expected + 1] = sent[i]
      if options.spread then g.sim:run "300us" end
    end
  end
  g.sim:settle()
  assert.same(expected, g.bodies.bob)
  assert.equal(2 * options.rounds, g.bob.stack.frag.reassembled)
  g.sim:close()
end

describe("fragmented messages among small ones", function()
  for _, mode in ipairs { "nak", "ack" } do
    for _, to in ipairs { "bob", "all" } do
      local name = ("are delivered in order, %s mode, to %s"):format(mode, to)
      it(name .. ", in one batch #slow", function()
        group.each_seed(20, function(seed)
          run_scenario(seed, mode, { to = to ~= "all" and to or nil, rounds = 1 })
        end)
      end)

      it(name .. ", under loss and over many batches", function()
        group.each_seed(20, function(seed)
          run_scenario(seed, mode, { to = to ~= "all" and to or nil, rounds = 10, loss = 0.1,
            spread = seed % 2 == 0 })
        end)
      end)
    end
  end
end)
