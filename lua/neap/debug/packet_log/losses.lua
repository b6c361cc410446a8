-- Step 5 of packet_log.merge: a packet was sent, but a receiver's records do not have it. This file
-- decides whether the packet was lost, or whether its fate is unknown. init.lua defines *vantage*,
-- *observation* and *flow*. A packet is *unique* if no other packet has the same bytes.
--
-- A packet is only called lost if the receiver would have recorded it. Timestamps are weak evidence
-- of that, because a receiver may read a packet long after it has arrived. Order is better: the
-- packets of a *path*, from one sender to one destination, are normally read in the order of
-- sending. The unique packets that both ends have recorded (capitals below) divide a path into
-- *segments*. Here, x stands for identical packets, such as heartbeats:
--
--     sent       x | A | x  b  x | C | x  d
--     received     | A |       x | C |
--
-- The receiver was recording from A to C, so b and one x were lost. The outer segments prove less.
-- The first x may have been read before the receiver's records begin, and d may still wait in the
-- receiver's socket. For those segments, and for all of a path that reorders packets, timestamps
-- have to decide: a packet is lost only if it was sent after the records begin, and well before the
-- receiver last emptied its socket.

local ALL = require("neap.debug.packet_log.observations").ALL
local time_slice = require "neap.base.time_slice"

local losses = {}

-- The time, in ns, within which a running member opens its sockets or polls them. A guess.
local MAX_LAG = 250e6

-- ---- Paths --------------------------------------------------------------------------------------

local function path_key(flow, is_send)
  return ("%s\0%s\0%s"):format(flow.from, flow.to, is_send)
end

-- Returns the observations of a vantage by path_key.
local function group_by_path(vantage)
  local paths = {}
  for _, observation in ipairs(vantage.observations) do
    time_slice.pause()
    local key = path_key(observation.flow, observation.is_send)
    paths[key] = paths[key] or {}
    table.insert(paths[key], observation)
  end
  return paths
end

-- Returns the segments of a path, and whether it has reordered packets. A segment has the lists
-- `sent` and `received`, and the receptions `after` and `before` that delimit it, if any.
local function split_path(sent, received)
  local reception_of = {}
  for _, reception in ipairs(received) do
    if reception.flow.is_unique then reception_of[reception.flow] = reception end
  end
  local segments, is_reordered = { { sent = {}, received = {} } }, false
  for _, send in ipairs(sent) do
    local segment, reception = segments[#segments], reception_of[send.flow]
    if not reception then
      table.insert(segment.sent, send)
    elseif segment.after and reception.index < segment.after.index then
      is_reordered = true
    else
      segment.before = reception
      table.insert(segments, { sent = {}, received = {}, after = reception })
    end
  end
  local index = 1
  for _, reception in ipairs(received) do
    if reception == segments[index].before then
      index = index + 1
    else
      table.insert(segments[index].received, reception)
    end
  end
  return segments, is_reordered
end

-- Returns the number of observations of each flow in `list`, up to `until_time` if that is given.
local function count_by_flow(list, until_time)
  local counts = {}
  for _, observation in ipairs(list) do
    if observation.time > (until_time or math.huge) then break end
    counts[observation.flow] = (counts[observation.flow] or 0) + 1
  end
  return counts
end

-- ---- The receiver -------------------------------------------------------------------------------

local function end_of(vantage)
  return vantage.stop or vantage.observations[#vantage.observations].time
end

-- Finds out how far a receiver has provably read its multicast or unicast socket. Returns the times
-- `{ arrived, read }`: by `read`, the receiver had read every packet that came before `arrived`.
--
-- There are two kinds of proof. When the receiver read its last unique packet, it had also read all
-- earlier ones. And when it later ran for MAX_LAG without reading anything, the socket was empty.
-- The second proof is not trusted if the receiver was already late with that unique packet.
local function find_caught_up(vantage, is_multicast)
  local next_read, idle = nil, nil
  for index = #vantage.observations, 1, -1 do
    local observation = vantage.observations[index]
    local time, send = observation.time, observation.send
    if not idle and (next_read or end_of(vantage)) - time >= MAX_LAG then
      idle = { arrived = time, read = time }
    end
    if observation.receiver and (observation.flow.to == ALL) == is_multicast then
      if send and observation.flow.is_unique then
        return time - send.time <= MAX_LAG and idle or { arrived = send.time, read = time }
      end
      next_read = time
    end
  end
  return idle or { arrived = -math.huge, read = -math.huge }
end

-- Returns the first and last send time between which the receiver would have recorded a packet of a
-- path, allowing for clock errors and the transit time. The range is empty if the clocks are too
-- uncertain. `sample` is any packet of the path, and `latest` its last unique reception, if any.
local function find_covered_times(sample, latest, receiver, caught_up, timing)
  if not (sample.is_send and sample.vantage.is_sure and receiver.is_sure) then
    return math.huge, -math.huge
  end
  local begins = math.min(receiver.observations[1].time, (receiver.start or math.huge) + MAX_LAG)
  local first = begins + (sample.vantage.error or timing.clock_error)
    + (receiver.error or timing.clock_error)
  -- Over TCP, a packet may still arrive after any delay, even if other connections are idle.
  if sample.record.over_tcp then return first, -math.huge end
  local delay = latest and latest.send and latest.time - latest.send.time or 0
  return first, caught_up.arrived - math.max(timing.transit, delay) - MAX_LAG
end

-- ---- Losses -------------------------------------------------------------------------------------

-- Returns true if the receiver has a packet in `segment` that is missing from the sender's records
-- (`source`), although they cover its time. The two sets of records may then be from different
-- periods, and be linked only by a repeated packet that looked unique. The segment proves nothing.
local function is_inconsistent(segment, source, sent_counts)
  for _, reception in ipairs(segment.received) do
    local is_covered = segment.before
      or reception.time >= source.observations[1].time and reception.time <= end_of(source)
    if is_covered and not sent_counts[reception.flow] then return true end
  end
  return false
end

-- Judges all packets of a path. If the sender has not recorded them, `sent` holds their receptions
-- at another vantage instead. Returns a table that maps each observation in `sent` to:
--   false      if the packet was lost
--   a string   which says why its fate is unknown
--   nil        if the receiver has recorded this packet or an identical one
local function judge_path(sent, received, receiver, caught_up, timing)
  local segments, is_reordered = split_path(sent, received)
  local first, last = find_covered_times(sent[1], segments[#segments].after, receiver, caught_up,
    timing)
  local sent_counts, received_counts = count_by_flow(sent), count_by_flow(received)
  local reasons, is_matched = {}, {}
  for _, reception in ipairs(received) do is_matched[reception.send or reception] = true end
  for _, segment in ipairs(segments) do
    time_slice.pause()
    local is_doubtful = is_inconsistent(segment, sent[1].vantage, sent_counts)
    -- The receiver's buffer has overwritten its oldest records, which may have held this segment.
    local is_cut = receiver.truncated and segment.before and not segment.after
    -- The receptions, by flow, that have not yet been assigned to a send.
    local spare = count_by_flow(segment.received, not segment.before and caught_up.read)
    local unmatched = {}
    for _, send in ipairs(segment.sent) do
      if is_doubtful or not send.is_send and received_counts[send.flow] then
        reasons[send] = "sender's records incomplete"
      elseif is_cut or (is_reordered or not segment.after) and send.time < first then
        reasons[send] = "possibly received before the records begin"
      elseif is_matched[send] and (segment.before or send.time <= caught_up.arrived) then
        spare[send.flow] = (spare[send.flow] or 0) - 1
      elseif (is_reordered or not segment.before) and send.time > last then
        reasons[send] = "receiver no longer observed"
      else
        table.insert(unmatched, send)
      end
    end
    -- Step 4 paired identical packets by time, which is a guess. A send without a partner is
    -- therefore only lost if the segment has no reception of the same bytes left over.
    for _, send in ipairs(unmatched) do
      if (spare[send.flow] or 0) > 0 then
        spare[send.flow] = spare[send.flow] - 1
      else
        reasons[send] = false
      end
    end
  end
  return reasons
end

--- Returns a function that judges a packet which `receiver` has not recorded. The function takes
--- the packet's first observation. It returns nil if the packet was lost, and otherwise the reason
--- why its fate is unknown.
---@param vantages debug.Vantage[] with final times
---@param timing debug.Timing
---@return fun(first: debug.Observation, receiver: debug.Vantage): string?
function losses.new_judge(vantages, timing)
  local states = {}
  for _, vantage in ipairs(vantages) do
    states[vantage] = { paths = group_by_path(vantage), reasons = {},
      multicast = find_caught_up(vantage, true), unicast = find_caught_up(vantage, false) }
  end
  return function(first, receiver)
    if receiver.has_gaps then return "receiver's records incomplete" end
    if not receiver.observations[1] then return "receiver has recorded nothing" end
    local flow, state = first.flow, states[receiver]
    local sent = states[first.vantage].paths[path_key(flow, first.is_send)]
    if not state.reasons[sent] then
      state.reasons[sent] = judge_path(sent, state.paths[path_key(flow, false)] or {}, receiver,
        flow.to == ALL and state.multicast or state.unicast, timing)
    end
    local reason = state.reasons[sent][first]
    if reason == nil then return "an identical packet arrived" end
    return reason or nil
  end
end

return losses
