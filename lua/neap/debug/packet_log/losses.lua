-- Step 5 of packet_log.merge: decides whether a copy without a reception is lost or unknown.
--
-- A copy is lost only if its reception would have been recorded. Times say little about that,
-- because a receiver may read a packet long after it has arrived. Order says more: the packets of a
-- *path*, from one sender to one destination, are read in the order of sending. The unique packets
-- that both ends have recorded (capitals) divide a path into *segments*:
--
--     sent       x | A | x  b  x | C | x  d
--     received     | A |       x | C |
--
-- Between A and C, b and one x are lost. The first segment may have been read before the receiver's
-- records begin, and the last may still be in its socket. There, and on a path that reorders, a
-- packet counts only if it was sent after the records begin and well before the receiver last
-- caught up with that socket.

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

-- Returns `{ arrived, read }`: by the time `read`, a vantage had read all that its multicast or
-- unicast socket got before `arrived`. The last unique packet from the socket shows that. Unless
-- that was read late, so does a later period in which the member ran and had nothing to read.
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

-- Returns the range of send times in which the clocks show that a packet of a path would have been
-- recorded. `sample` is any packet of the path, and `latest` its last unique reception, if any.
local function find_covered_times(sample, latest, receiver, caught_up, timing)
  if not (sample.is_send and sample.vantage.is_sure and receiver.is_sure) then
    return math.huge, -math.huge
  end
  local begins = math.min(receiver.observations[1].time, (receiver.start or math.huge) + MAX_LAG)
  local first = begins + (sample.vantage.error or timing.clock_error)
    + (receiver.error or timing.clock_error)
  -- TCP may deliver after any delay, and whatever happens on other connections.
  if sample.record.over_tcp then return first, -math.huge end
  local delay = latest and latest.send and latest.time - latest.send.time or 0
  return first, caught_up.arrived - math.max(timing.transit, delay) - MAX_LAG
end

-- ---- Losses -------------------------------------------------------------------------------------

-- Tests whether the receiver has a packet in a segment that the source should have too, but lacks.
-- Their records may then be of different periods, with a repeated packet mistaken for a unique one.
local function is_inconsistent(segment, source, sent_counts)
  for _, reception in ipairs(segment.received) do
    local is_covered = segment.before
      or reception.time >= source.observations[1].time and reception.time <= end_of(source)
    if is_covered and not sent_counts[reception.flow] then return true end
  end
  return false
end

-- Returns the reasons why the packets of a path are not known to be lost, by observation in `sent`:
-- false if a packet is lost, and nil if a reception may be of it.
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
    local is_cut = receiver.truncated and segment.before and not segment.after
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
    -- Identical packets were matched by time, which is a guess. Only their number is certain.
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

--- Returns a function for the packets that have no reception at a vantage. It takes a packet's
--- first observation, and returns why its fate is unknown, or nil if it was lost.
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
