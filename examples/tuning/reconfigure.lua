-- Switches a sender from NAK-based to ack-based retransmission and back, under load and 5 % packet
-- loss. Sending never stops. The table counts the packets of each kind in each phase.
--
--     neap run examples/tuning/reconfigure.lua

local neap = require "neap"

local sim = neap.sim { seed = 5, latency = "1ms", loss = 0.05, log = 100000 }
local members, received, in_order = {}, {}, true
for _, name in ipairs { "ann", "bob", "cho" } do
  received[name] = 0
  members[name] = sim:join("group", { stack = "lan", name = name,
    on = { message = function(msg)
      received[name] = received[name] + 1
      in_order = in_order and msg.body == "#" .. received[name]
    end } })
end
sim:run "10s"

local sent = 0
-- Sends one message per millisecond.
local function send_messages(count)
  for _ = 1, count do
    sent = sent + 1
    members.ann:send("#" .. sent)
    sim:run "1ms"
  end
end

-- The columns of the table, each with the text that identifies its packets in the log.
local KINDS = { "data", "nak", "announcement", "ack", "stability" }
local LOG_TEXT = { data = "nakack msg", nak = "nakack xmit_req",
  announcement = "nakack highest", ack = "nakack ack", stability = "stable" }

local function count_packets(since)
  local counts = {}
  for _, kind in ipairs(KINDS) do counts[kind] = 0 end
  for _, packet in ipairs(sim:log()) do
    for _, kind in ipairs(KINDS) do
      if packet.sent >= since and packet.text:find(LOG_TEXT[kind], 1, true) then
        counts[kind] = counts[kind] + 1
      end
    end
  end
  return counts
end

local function measure(mode)
  local start = sim:now()
  send_messages(2000)
  local counts, cells = count_packets(start), {}
  for i, kind in ipairs(KINDS) do cells[i] = ("%13d"):format(counts[kind]) end
  print(("%-6s"):format(mode) .. table.concat(cells))
end

print("mode  " .. ("%13s"):rep(#KINDS):format(unpack(KINDS)) .. "   (packets in 2 s)")
measure "nak"
members.ann.nakack.retransmission = "ack" -- Switch while messages are still in transit.
measure "ack"
members.ann.nakack.retransmission = "nak"
measure "nak"
sim:settle()
print(("%d sent; bob received %d, cho received %d, %s"):format(sent, received.bob, received.cho,
  in_order and "in order and without duplicates" or "OUT OF ORDER"))
