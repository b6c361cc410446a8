-- Puts the events of several observers on one time axis, without trusting their clocks.
--
-- Offsets. A packet that two observers saw bounds the offset between their clocks, because it
-- cannot arrive before it was sent. The offset is estimated as the middle between the tightest
-- bounds from both directions, as in NTP (RFC 5905). If a clock drifts or is stepped, its bounds
-- eventually contradict each other. A new segment with its own offset starts there.
--
-- Causality. Estimates have errors, so clocks.order then advances each event past the previous one
-- of its observer, and each reception past its send (Lamport, "Time, Clocks, and the Ordering of
-- Events in a Distributed System", 1978).
--
-- An observer has a list `events` in its own order. An event has these fields:
--
--     time       nanoseconds; replaced by the time on the common axis
--     observer   its owner
--     is_send    true for a send, and false for a reception
--     anchor     if the packet cannot be mistaken for another: the list of all events that saw it
--     send       for clocks.order: the event that sent the packet of this reception

local clocks = {}

local NONE = {}
-- Timestamps from different CPUs can be out of order by this many ns. More is a step of the clock.
local MAX_DISORDER = 1e6

-- Makes the times of an observer start at 0 and never decrease. Keeps the shift in `origin`.
local function normalize(observer)
  local first = observer.events[1]
  local shift, previous = first and first.time or 0, 0
  observer.origin = shift
  observer.start = observer.start and observer.start - shift
  for _, event in ipairs(observer.events) do
    if event.time - shift < previous - MAX_DISORDER then shift = event.time - previous end
    event.time = math.max(previous, event.time - shift)
    previous = event.time
  end
  observer.stop = observer.stop and math.max(previous, observer.stop - shift)
end

-- Compares an observer's events with those of the observers that are already aligned. Returns the
-- bounds { index, low, high } of its offset, and the approximate offsets that follow from packets
-- whose send nobody observed.
local function find_bounds(observer)
  local bounds, approximate = {}, {}
  for index, event in ipairs(observer.events) do
    local low, high, near
    for _, other in ipairs(event.anchor or NONE) do
      local offset = other.observer.is_aligned and other.time - event.time
      if offset and event.is_send then
        high = math.min(high or offset, offset)
      elseif offset and other.is_send then
        low = offset
      elseif offset then
        near = offset
      end
    end
    if low or high then bounds[#bounds + 1] = { index = index, low = low, high = high } end
    approximate[#approximate + 1] = near
  end
  return bounds, approximate
end

-- Divides the bounds into the longest runs that one offset satisfies. A run with bounds from only
-- one direction is usually a packet that was mistaken for an identical one, and is left out.
local function find_segments(bounds)
  local all, segment = {}, nil
  for _, bound in ipairs(bounds) do
    if not segment or bound.low and bound.low > segment.high
      or bound.high and bound.high < segment.low then
      segment = { first = bound.index, low = -math.huge, high = math.huge }
      all[#all + 1] = segment
    end
    if bound.low then
      segment.low, segment.last_low = math.max(segment.low, bound.low), bound.index
    else
      segment.high, segment.last_high = math.min(segment.high, bound.high), bound.index
    end
  end
  local two_sided = {}
  for _, run in ipairs(all) do
    if run.last_low and run.last_high then
      run.offset, run.error = math.floor((run.low + run.high) / 2), (run.high - run.low) / 2
      two_sided[#two_sided + 1] = run
    end
  end
  if two_sided[1] or not all[1] then return two_sided end
  return { { offset = all[1].last_low and all[1].low or all[1].high } }
end

-- Returns the index of the first event that takes the offset of `after`. A step is noticed only at
-- the next bound that it violates. If the clock jumped forward, it did so in the longest gap since
-- the last such bound that held. If it fell behind, which is harmless to notice late, that is not
-- visible.
local function find_boundary(events, before, after)
  if after.offset >= before.offset then return after.first end
  local best, longest = after.first, -1
  for index = before.last_high + 1, after.first do
    local gap = events[index].time - events[index - 1].time
    if gap > longest then best, longest = index, gap end
  end
  return best
end

local function apply(observer, segments)
  local events, first = observer.events, 1
  for n = 2, #segments do
    segments[n - 1].last = find_boundary(events, segments[n - 1], segments[n]) - 1
  end
  for _, segment in ipairs(segments) do
    local last = segment.last or #events
    for index = first, last do events[index].time = events[index].time + segment.offset end
    first = last + 1
    if segment.error then observer.error = math.max(observer.error or 0, segment.error) end
  end
  observer.start = observer.start and observer.start + segments[1].offset
  observer.stop = observer.stop and observer.stop + segments[#segments].offset
  observer.offset, observer.is_aligned = segments[1].offset, true
end

-- Returns the segments of an observer, and a rank that is lower for a better estimate.
local function estimate(observer, reference)
  local bounds, approximate = find_bounds(observer)
  local segments = find_segments(bounds)
  if segments[1] then return segments, segments[1].error and 1 or 2 end
  if approximate[1] then
    table.sort(approximate)
    return { { offset = approximate[math.ceil(#approximate / 2)] } }, 3
  end
  -- Without a common packet, assume that the observations ended together, or trust the clocks.
  local offset = observer.stop and reference.stop and reference.stop - observer.stop
  return { { offset = offset or observer.origin - reference.origin } }, 4
end

--- Converts the times of all events, and each observer's optional `start` and `stop`, to the clock
--- of the first observer that has events. Sets these fields of an observer: `ahead`, by how much
--- its clock was ahead at first; `error`, a bound on the error if packets went both ways; and
--- `is_guess`, if no packet links it to the others.
---@param observers table[]
function clocks.align(observers)
  local remaining = {}
  for _, observer in ipairs(observers) do
    normalize(observer)
    if observer.events[1] then remaining[#remaining + 1] = observer end
  end
  local reference = table.remove(remaining, 1)
  if not reference then return end
  apply(reference, { { offset = 0, error = 0 } })
  reference.ahead = 0
  for _, observer in ipairs(observers) do
    if not observer.events[1] then remaining[#remaining + 1] = observer end
  end
  while remaining[1] do
    local best, best_segments, best_rank = nil, nil, math.huge
    for index, observer in ipairs(remaining) do
      local segments, rank = estimate(observer, reference)
      if rank < best_rank then best, best_segments, best_rank = index, segments, rank end
      if rank == 1 then break end
    end
    local observer = table.remove(remaining, best)
    apply(observer, best_segments)
    observer.ahead = observer.origin - reference.origin - observer.offset
    observer.is_guess = best_rank == 4
  end
end

-- Orders an observer's next events, up to a reception whose send has no final time yet. Returns
-- true if there was one to order.
local function advance(observer)
  local events, first = observer.events, observer.next
  while events[observer.next] do
    local event, previous = events[observer.next], events[observer.next - 1]
    if event.send and not event.send.is_ordered then break end
    if previous then event.time = math.max(event.time, previous.time + 1) end
    if event.send then event.time = math.max(event.time, event.send.time + 1) end
    event.is_ordered, observer.next = true, observer.next + 1
  end
  return observer.next > first
end

--- Advances times until each observer's events are strictly increasing, and each reception is later
--- than its `send`. A wrong match between identical packets can form a cycle. The earliest
--- reception that waits then loses its `send`.
---@param observers table[]
function clocks.order(observers)
  for _, observer in ipairs(observers) do observer.next = 1 end
  repeat
    local has_moved, waiting = false, nil
    for _, observer in ipairs(observers) do
      has_moved = advance(observer) or has_moved
      local event = observer.events[observer.next]
      if event and (not waiting or event.time < waiting.time) then waiting = event end
    end
    if waiting and not has_moved then waiting.send = nil end
  until not waiting
end

return clocks
