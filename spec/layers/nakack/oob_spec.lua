-- Out-of-band (OOB) multicasts are mixed with ordered ones (JGRP-780, JGRP-2327).
--
-- An OOB message may overtake others but still has a seqno, so losing it delays the ordered
-- messages behind it. They must be delivered once it is retransmitted. Nothing may be delivered
-- twice, even at a joiner that receives messages before it has a window for their sender.

local group = require "support.group"

-- Sends messages 1 to 4, of which 2 is OOB, in one packet or in separate packets.
local function send_four(g, singly)
  for i = 1, 4 do
    assert(g.ann:send(tostring(i), { oob = i == 2 }))
    if singly then g.sim:run "50us" end
  end
end

local function without(list, body)
  local left = {}
  for _, each in ipairs(list) do
    if each ~= body then left[#left + 1] = each end
  end
  return table.concat(left, " ")
end

-- Asserts that `list` has every number from its lowest to `last` exactly once, and that the ordered
-- messages (those not divisible by 3) ascend. Returns the lowest number.
local function assert_contiguous(list, last)
  local seen, first, regular = {}, math.huge, 0
  for _, body in ipairs(list) do
    local i = tonumber(body)
    assert(not seen[i], body .. " was delivered twice")
    seen[i] = true
    first = math.min(first, i)
    if i % 3 ~= 0 then
      assert(i > regular, body .. " was delivered out of order")
      regular = i
    end
  end
  for i = first, last do assert(seen[i], i .. " was not delivered") end
  return first
end

describe("OOB multicasts among ordered ones", function()
  for _, mode in ipairs { "nak", "ack" } do
    for _, singly in ipairs { false, true } do
      local variant = ("%s mode, %s"):format(mode, singly and "singly" or "in batches")

      it("are delivered once after a loss, and the rest stay in order: " .. variant, function()
        group.each_seed(20, function(seed)
          local g = group.new {
            names = { "ann", "bob" }, seed = seed, with = { nakack = { retransmission = mode } },
          }
          g.sim:run "1s"
          g.sim:drop {
            from = "ann", to = "bob", layer = "nakack", body = "2", times = 1 + seed % 2,
          }
          send_four(g, singly)
          g.sim:run "1s"
          assert.equal("1 3 4", without(g.bodies.bob, "2"))
          assert.matches("2.* 3", g:received "bob") -- 3 waits until the gap at 2 is filled.
          assert.equal(4, #g.bodies.bob)
        end)
      end)

      it("reach a joiner without gaps or duplicates: " .. variant .. " #slow", function()
        local early = 0
        group.each_seed(20, function(seed)
          local with = { nakack = { retransmission = mode, become_server_queue_size = 1000 } }
          local g = group.new { names = { "ann" }, seed = seed, with = with }
          for i = 1, 300 do
            assert(g.ann:send(tostring(i), { oob = i % 3 == 0 }))
            if i == 60 then g:join("bob", { with = with }) end
            if singly or i % 5 == 0 then g.sim:run(singly and "100us" or "500us") end
            if i > 60 then early = math.max(early, g.bob.stack.nakack.buffered_early) end
          end
          g.sim:run "5s"
          assert(assert_contiguous(g.bodies.bob, 300) < 300)
          assert.equal(0, g.bob.stack.nakack.buffered)
        end)
        assert(early > 0) -- Some messages did arrive before bob had a window for ann.
      end)
    end
  end
end)
