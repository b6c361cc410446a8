-- Step 4 of packet_log.merge: finds the send of each reception, and from that the packets.
--
-- A unique flow is one packet. The packets of any other flow, such as heartbeats, are identical and
-- are matched by time. Here, a "reception" is any observation that is not a send.

local time_slice = require "neap.base.time_slice"

--- The timing of the network, in nanoseconds.
---@class debug.Timing
---@field typical number the median transit time
---@field clock_error number the largest error of a vantage's clock
---@field transit number the time within which nearly all packets arrive, including that error

--- One transmission.
---@class debug.Packet
---@field first debug.Observation its send or, if that was not observed, its earliest observation
---@field receptions debug.Observation[] the observations that have a `receiver`

local matching = {}

-- Assumed bound on transit time and clock error, in ns, if no packet has measured them. A guess.
local DEFAULT_TRANSIT = 50e6
local MIN_TRANSIT = 1e6 -- Allows for scheduling delays on a network that is otherwise faster.
local TRANSIT_QUANTILE = 0.99 -- Leaves out the few packets that have waited for a busy receiver.
local MAX_BACKLOG = 2e9 -- The longest time for which a running receiver lags, in ns. A guess.

local function by_time(a, b)
  if a.time ~= b.time then return a.time < b.time end
  if a.vantage ~= b.vantage then return a.vantage.index < b.vantage.index end
  return a.index < b.index
end

local function find_send(flow)
  for _, observation in ipairs(flow.observations) do
    if observation.is_send then return observation end
  end
end

--- Measures the network with the unique flows. The clocks must have been aligned.
---@param vantages debug.Vantage[]
---@param flows debug.Flow[]
---@return debug.Timing
function matching.measure_timing(vantages, flows)
  local transits, clock_error = {}, 0
  for _, flow in ipairs(flows) do
    local send = flow.is_unique and find_send(flow)
    if send then
      for _, other in ipairs(flow.observations) do
        if other.vantage ~= send.vantage then transits[#transits + 1] = other.time - send.time end
      end
    end
  end
  for _, vantage in ipairs(vantages) do
    clock_error = math.max(clock_error, vantage.error or DEFAULT_TRANSIT)
  end
  table.sort(transits)
  local transit = transits[math.ceil(#transits * TRANSIT_QUANTILE)] or DEFAULT_TRANSIT
  return { transit = math.max(MIN_TRANSIT, transit + clock_error), clock_error = clock_error,
    typical = transits[math.ceil(#transits / 2)] or 0 }
end

-- ---- Identical packets --------------------------------------------------------------------------

-- Tests whether a reception is not of `send`, which was then lost: that is too old, or the `later`
-- send fits better and the `following` reception cannot be of that.
local function is_passed_over(send, later, reception, following, timing)
  if send.time < reception.time - timing.transit then return true end
  if not later or following and following.time <= later.time + timing.transit then return false end
  local expected = reception.time - timing.typical
  return math.abs(later.time - expected) < math.abs(send.time - expected)
end

-- Tests whether a reception is of `send` rather than of the `previous` one.
local function is_reception_of(send, previous, reception, timing)
  if send.time <= reception.time + timing.clock_error then return true end
  -- The send seems to follow the reception. Clocks do drift while a group sends nothing but
  -- heartbeats, so the nearest send counts, unless the true one may precede the sender's records.
  if reception.time <= send.vantage.observations[1].time + timing.transit then return false end
  return not previous or send.time - reception.time < reception.time - previous.time
end

-- Sets `send` in one vantage's receptions. A reception belongs to the earliest recent send that has
-- not been received yet. Failing that, it is a late or duplicate copy of the previous send, if the
-- sender was still observed at the time.
local function match_in_order(sends, receptions, timing)
  local sender, index = sends[1].vantage, 1
  local sender_stop = sender.stop or sender.observations[#sender.observations].time
  for n, reception in ipairs(receptions) do
    while sends[index]
      and is_passed_over(sends[index], sends[index + 1], reception, receptions[n + 1], timing) do
      index = index + 1
    end
    if sends[index] and is_reception_of(sends[index], sends[index - 1], reception, timing) then
      reception.send, index = sends[index], index + 1
    elseif reception.time <= sender_stop + timing.transit then
      reception.send = sends[index - 1]
    end
  end
end

-- Returns, for each observation of a vantage, the earliest time since which its packet can have
-- waited unread. That is MAX_BACKLOG before it, and further back to the previous observation: while
-- a vantage records nothing, its process may be stopped, for any length of time.
local function find_waiting_since(vantage)
  local list, since, earlier = vantage.observations, {}, 1
  for index, observation in ipairs(list) do
    local limit = observation.time - MAX_BACKLOG
    while earlier < index and list[earlier + 1].time <= limit do earlier = earlier + 1 end
    since[index] = math.min(limit, list[earlier].time)
    if list[earlier].time > limit then since[index] = math.min(limit, vantage.start or limit) end
  end
  return since
end

-- A receiver that has stalled reads several identical packets at once, which match_in_order takes
-- for losses followed by duplicates. This gives each such duplicate a send, by moving the
-- receptions before it to earlier sends:
--
--     sends        1   2   3   4            1   2   3   4
--     receptions   a           b c d   ->   a   b   c   d
local function undo_false_duplicates(sends, receptions, waiting_since, timing)
  local position = {}
  for index, send in ipairs(sends) do position[send] = index end
  local ranges, originals = {}, {} -- The ranges of received sends; their receptions, in order.
  for _, reception in ipairs(receptions) do
    local index, range = position[reception.send], ranges[#ranges]
    if index and (not range or index > range.last) then
      range = { first = index, last = index }
      table.insert(ranges, range)
      table.insert(originals, reception)
    elseif index and range.first > 1
      and sends[range.first - 1].time >= waiting_since[reception.index] - timing.transit then
      range.first = range.first - 1
      table.insert(originals, reception)
    end
    local before = ranges[#ranges - 1]
    if before and before.last + 1 == range.first then before.last = table.remove(ranges).last end
  end
  local count = 0
  for _, range in ipairs(ranges) do
    for index = range.first, range.last do
      count = count + 1
      originals[count].send = sends[index]
    end
  end
end

local function match_identical(flow, timing, waiting_since)
  local sends, lists, list_of = {}, {}, {} -- A list of receptions for each vantage.
  table.sort(flow.observations, by_time)
  for _, observation in ipairs(flow.observations) do
    local vantage = observation.vantage
    if observation.is_send then
      table.insert(sends, observation)
    elseif list_of[vantage] then
      table.insert(list_of[vantage], observation)
    else
      list_of[vantage] = { observation }
      table.insert(lists, list_of[vantage])
    end
  end
  if not sends[1] then return end
  for _, receptions in ipairs(lists) do
    match_in_order(sends, receptions, timing)
    undo_false_duplicates(sends, receptions, waiting_since[receptions[1].vantage], timing)
  end
end

--- Sets `send` in each observation whose send was observed too.
---@param vantages debug.Vantage[]
---@param flows debug.Flow[]
---@param timing debug.Timing
function matching.match(vantages, flows, timing)
  local waiting_since = {}
  for _, vantage in ipairs(vantages) do waiting_since[vantage] = find_waiting_since(vantage) end
  for _, flow in ipairs(flows) do
    time_slice.pause()
    if flow.is_unique then
      local send = find_send(flow)
      for _, observation in ipairs(flow.observations) do
        if not observation.is_send then observation.send = send end
      end
    elseif #flow.observations > 1 then
      match_identical(flow, timing, waiting_since)
    end
  end
end

-- ---- Packets ------------------------------------------------------------------------------------

-- Appends the packets of a flow. Observations without a send are of the same packet if the flow is
-- unique, or if they are by different vantages within the transit time.
local function add_packets(packets, flow, transit)
  local packet_of = {} -- By first observation.
  local stand_in, seen_by -- The latest observation that stands for a send, and who saw that packet.
  table.sort(flow.observations, by_time)
  for _, observation in ipairs(flow.observations) do
    local first = observation.is_send and observation or observation.send
    if not first then
      local is_same = stand_in and not seen_by[observation.vantage]
        and (flow.is_unique or observation.time - stand_in.time <= transit)
      if not is_same then stand_in, seen_by = observation, {} end
      first, seen_by[observation.vantage] = stand_in, true
    end
    if not packet_of[first] then
      packet_of[first] = { first = first, receptions = {} }
      table.insert(packets, packet_of[first])
    end
    if observation.receiver then table.insert(packet_of[first].receptions, observation) end
  end
end

--- Returns the packets in the order of sending. The times must be final.
---@param flows debug.Flow[]
---@param timing debug.Timing
---@return debug.Packet[]
function matching.list_packets(flows, timing)
  local packets = {}
  for _, flow in ipairs(flows) do
    time_slice.pause()
    add_packets(packets, flow, timing.transit)
  end
  table.sort(packets, function(a, b) return by_time(a.first, b.first) end)
  return packets
end

return matching
