-- Step 3 of packet_log.merge: puts all observations on a common clock, without trusting the clocks
-- of the vantages. See observations.lua for the tables.
--
-- Offsets. A packet that was seen at two vantages bounds the offset between their clocks, because
-- it cannot arrive before it was sent. The offset is estimated as the middle between the tightest
-- bounds from both directions, as in NTP (RFC 5905). If a clock drifts or is stepped, its bounds
-- eventually contradict each other. A new *stretch* of observations with its own offset starts
-- there.
--
-- Causality. Estimates have errors, so clocks.order later advances each observation past the
-- previous one of its vantage, and each reception past its send (Lamport, "Time, Clocks, and the
-- Ordering of Events in a Distributed System", 1978).

--- Consecutive observations of a vantage. The integers are their indices.
---@class debug.Stretch
---@field offset number what to add to their times
---@field error? number half the distance between `low` and `high`
---@field low? number the greatest lower bound of the offset, from a reception
---@field high? number the least upper bound, from a send
---@field lows? integer the number of lower bounds from vantages with a sure clock
---@field highs? integer the number of such upper bounds
---@field first? integer the first observation that gives a bound
---@field last_low? integer the last one that gives a lower bound
---@field last_high? integer the last one that gives an upper bound

local clocks = {}

-- Timestamps from different CPUs can be out of order by this many ns. More is a step of the clock.
local MAX_DISORDER = 1e6
-- In partial records, two copies of a repeated packet can pass for one. An offset is then sure only
-- if this many packets in each direction agree on it.
local MIN_SURE_BOUNDS = 2
-- What an estimate of an offset rests on, best first.
local BOTH_DIRECTIONS, ONE_DIRECTION, COMMON_RECEPTIONS, GUESS = 1, 2, 3, 4

-- Makes the times of a vantage start at 0 and never decrease.
local function normalize(vantage)
  local first = vantage.observations[1]
  local shift, previous = first and first.time or 0, 0
  vantage.first_time = shift
  vantage.start = vantage.start and vantage.start - shift
  for _, observation in ipairs(vantage.observations) do
    if observation.time - shift < previous - MAX_DISORDER then
      shift = observation.time - previous
    end
    observation.time = math.max(previous, observation.time - shift)
    previous = observation.time
  end
  vantage.stop = vantage.stop and math.max(previous, vantage.stop - shift)
end

-- Compares an observation of a unique flow with those of the vantages that are already aligned.
-- Returns a lower and an upper bound of its offset, and the approximate offset that follows from
-- another reception. Each may be nil. The last result says whether a sure clock gave a bound.
local function compare(observation, is_aligned)
  local low, high, near, is_sure
  for _, other in ipairs(observation.flow.observations) do
    if is_aligned[other.vantage] then
      local offset = other.time - observation.time
      if observation.is_send or other.is_send then is_sure = is_sure or other.vantage.is_sure end
      if observation.is_send then
        high = math.min(high or offset, offset)
      elseif other.is_send then
        low = offset
      else
        near = offset
      end
    end
  end
  return low, high, near, is_sure
end

-- Returns the bounds { index, low, high, is_sure } of a vantage's offset, and approximate offsets.
local function find_bounds(vantage, is_aligned)
  local bounds, approximate = {}, {}
  for index, observation in ipairs(vantage.observations) do
    if observation.flow.is_unique then
      local low, high, near, is_sure = compare(observation, is_aligned)
      if low or high then
        table.insert(bounds, { index = index, low = low, high = high, is_sure = is_sure })
      end
      if near then table.insert(approximate, near) end
    end
  end
  return bounds, approximate
end

-- Divides the bounds into the longest stretches that one offset satisfies. A stretch with bounds
-- from only one direction is usually a packet that was mistaken for an identical one. It is left
-- out, unless there is no other kind.
local function find_stretches(bounds)
  local all, current = {}, nil
  for _, bound in ipairs(bounds) do
    if not current or bound.low and bound.low > current.high
      or bound.high and bound.high < current.low then
      current = { first = bound.index, low = -math.huge, high = math.huge, lows = 0, highs = 0 }
      table.insert(all, current)
    end
    if bound.low then
      current.low, current.last_low = math.max(current.low, bound.low), bound.index
      if bound.is_sure then current.lows = current.lows + 1 end
    else
      current.high, current.last_high = math.min(current.high, bound.high), bound.index
      if bound.is_sure then current.highs = current.highs + 1 end
    end
  end
  local two_sided = {}
  for _, stretch in ipairs(all) do
    if stretch.last_low and stretch.last_high then
      stretch.offset = math.floor((stretch.low + stretch.high) / 2)
      stretch.error = (stretch.high - stretch.low) / 2
      table.insert(two_sided, stretch)
    end
  end
  if two_sided[1] or not all[1] then return two_sided end
  return { { offset = all[1].last_low and all[1].low or all[1].high } }
end

-- Returns the index of the first observation that takes the offset of `after`. A step of the clock
-- is noticed only at the next bound that it violates, so it may have happened earlier. A step
-- forward is then the longest gap since the last send that fitted the old offset. A step back
-- leaves no gap; the observations after it stay too early, which clocks.order corrects.
local function find_boundary(list, before, after)
  local is_step_back = after.offset >= before.offset
  if is_step_back then return after.first end
  local best, longest = after.first, -1
  for index = before.last_high + 1, after.first do
    local gap = list[index].time - list[index - 1].time
    if gap > longest then best, longest = index, gap end
  end
  return best
end

local function apply(vantage, stretches)
  local list, starts = vantage.observations, { 1 }
  for n = 2, #stretches do starts[n] = find_boundary(list, stretches[n - 1], stretches[n]) end
  starts[#stretches + 1] = #list + 1
  for n, stretch in ipairs(stretches) do
    for index = starts[n], starts[n + 1] - 1 do
      list[index].time = list[index].time + stretch.offset
    end
    if stretch.error then
      vantage.error = math.max(vantage.error or 0, stretch.error)
      vantage.is_sure = vantage.is_sure or math.min(stretch.lows, stretch.highs) >= MIN_SURE_BOUNDS
    end
  end
  vantage.start = vantage.start and vantage.start + stretches[1].offset
  vantage.stop = vantage.stop and vantage.stop + stretches[#stretches].offset
end

-- Returns the stretches of a vantage, and what they rest on.
local function estimate(vantage, reference, is_aligned)
  local bounds, approximate = find_bounds(vantage, is_aligned)
  local stretches = find_stretches(bounds)
  if stretches[1] then return stretches, stretches[1].error and BOTH_DIRECTIONS or ONE_DIRECTION end
  if approximate[1] then
    table.sort(approximate)
    return { { offset = approximate[math.ceil(#approximate / 2)] } }, COMMON_RECEPTIONS
  end
  -- Without a common packet, assume that the recordings ended together, or trust the clocks.
  local offset = vantage.first_time - reference.first_time
  if vantage.stop and reference.stop then offset = reference.stop - vantage.stop end
  return { { offset = offset } }, GUESS
end

--- Converts the times of all observations, and each vantage's `start` and `stop`, to the common
--- clock. That is the clock of the first vantage with observations, and is 0 at the first of them.
--- Sets `first_time`, `ahead`, `error`, `is_sure` and `is_guess` in the vantages.
---@param vantages debug.Vantage[]
function clocks.align(vantages)
  local remaining = {}
  for _, vantage in ipairs(vantages) do
    normalize(vantage)
    if vantage.observations[1] then table.insert(remaining, vantage) end
  end
  local reference = table.remove(remaining, 1)
  if not reference then return end
  reference.ahead, reference.error, reference.is_sure = 0, 0, true
  for _, vantage in ipairs(vantages) do
    if not vantage.observations[1] then table.insert(remaining, vantage) end
  end
  local is_aligned = { [reference] = true }
  while remaining[1] do -- The vantage with the best estimate is next; others may then build on it.
    local best, best_stretches, best_basis = nil, nil, math.huge
    for index, vantage in ipairs(remaining) do
      local stretches, basis = estimate(vantage, reference, is_aligned)
      if basis < best_basis then best, best_stretches, best_basis = index, stretches, basis end
      if basis == BOTH_DIRECTIONS then break end
    end
    local vantage = table.remove(remaining, best)
    apply(vantage, best_stretches)
    vantage.ahead = vantage.first_time - reference.first_time - best_stretches[1].offset
    vantage.is_guess, is_aligned[vantage] = best_basis == GUESS, true
    if vantage.start and reference.start and not vantage.is_guess then vantage.is_sure = true end
  end
end

-- Gives a vantage's next observations their final times, up to a reception whose send has none yet.
-- `done` has the number of final observations by vantage. Returns true if that has increased.
local function advance(vantage, done)
  local list, first = vantage.observations, done[vantage] + 1
  for index = first, #list do
    local observation, previous, send = list[index], list[index - 1], list[index].send
    if send and send.index > done[send.vantage] then break end
    if previous then observation.time = math.max(observation.time, previous.time + 1) end
    if send then observation.time = math.max(observation.time, send.time + 1) end
    done[vantage] = index
  end
  return done[vantage] >= first
end

--- Advances times until each vantage's are strictly increasing, and each reception is later than
--- its `send`. A wrong match between identical packets can form a cycle. The earliest reception
--- that waits then loses its `send`.
---@param vantages debug.Vantage[]
function clocks.order(vantages)
  local done = {}
  for _, vantage in ipairs(vantages) do done[vantage] = 0 end
  repeat
    local has_moved, waiting = false, nil
    for _, vantage in ipairs(vantages) do
      has_moved = advance(vantage, done) or has_moved
      local blocked = vantage.observations[done[vantage] + 1]
      if blocked and (not waiting or blocked.time < waiting.time) then waiting = blocked end
    end
    if waiting and not has_moved then waiting.send = nil end
  until not waiting
end

return clocks
