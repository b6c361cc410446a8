-- Computes delivery latency: the time from the first transmission of a message until it is passed
-- to the receiving application.
--
-- First transmissions (from packets.lua) and deliveries (from the collector) are both in time order
-- and are joined in one pass. If a new connection reuses a seqno, a delivery is matched with the
-- latest message that had that seqno.

local delays = {}

local function message_id(from, to, seqno)
  return ("%s>%s#%s"):format(from or "?", to or "", seqno)
end

--- Computes the latency of each delivery from the message's first transmission. Skips a member's
--- own messages, and messages that are no longer in the packet log.
---@param collector table
---@param decoded table the result of packets.decode
---@return number[] deliveries four numbers per delivery: nanoseconds since the previous delivery,
---  the receiver's column in the diagram, the message's id in the report, and the latency in ns
function delays.read(collector, decoded)
  local list, sent, next_first, previous_time = {}, {}, 1, 0
  collector:each_delivery(function(time, member, from, to, seqno)
    local first = decoded.first_sends[next_first]
    while first and first.time <= time do
      sent[message_id(first.from, first.to, first.seqno)] = first
      next_first = next_first + 1
      first = decoded.first_sends[next_first]
    end
    local message = sent[message_id(from, to, seqno)]
    local lane = decoded.lane_of[member.name]
    if message and lane and decoded.names[from] ~= member.name then
      local n = #list
      list[n + 1], list[n + 2], list[n + 3] = time - previous_time, lane, message.key
      list[n + 4] = time - message.time
      previous_time = time
    end
  end)
  return list
end

return delays
