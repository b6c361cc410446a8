-- Trials without a group: random slots go through the real histogram, statistics and verdict.
--
-- All measures vary at once, so that a false difference in any of them is counted.

local C = require "neap.base.cdef"
local Random = require "neap.sim.random"
local Trial = require "neap.tune.result"
local ffi = require "ffi"
local goal = require "neap.channel.goal"
local measures = require "neap.runtime.measures"

local synthetic = {}

local MS = 1e6

local function uniform(random) return (random:below(1e9) + 0.5) / 1e9 end

local function normal(random)
  return math.sqrt(-2 * math.log(uniform(random))) * math.cos(2 * math.pi * uniform(random))
end

local function poisson(random, mean)
  if mean > 50 then return math.floor(mean + math.sqrt(mean) * normal(random) + 0.5) end
  local count, sum = 0, -math.log(uniform(random))
  while sum < mean do count, sum = count + 1, sum - math.log(uniform(random)) end
  return count
end

--- The kinds of load. `wait` draws one wait in ms, and `events` a count for one slot.
synthetic.LOADS = {
  skewed = {
    wait = function(random) return 2 * math.exp(normal(random)) end,
    events = function(random) return poisson(random, 20 * math.exp(normal(random))) end,
  },
  sparse = {
    wait = function(random) return -2 * math.log(uniform(random)) end,
    events = function(random) return poisson(random, 0.7) end,
  },
  -- The hardest for a t-test: two values, with which the p99 of 200 waits is either one.
  two_valued = {
    wait = function(random) return uniform(random) < 0.013 and 50 or 2 end,
    events = function(random) return random:chance(0.5) and 10 or 0 end,
  },
}

--- The goals of each kind.
synthetic.GOALS = { counted = measures.LIVE.retransmissions, mean = measures.LIVE.call_latency,
  percentile = goal.measure_of("call.post.p99", { unit = "ns", count = 0, has_parts = true }) }

local histogram = ffi.new "struct neap_histogram"

-- Returns one member's totals for a slot of 1 s.
local function draw_slot(random, options, scale)
  local load, calls = synthetic.LOADS[options.load], options.calls or 200
  ffi.fill(histogram, ffi.sizeof(histogram))
  for _ = 1, calls do C.neap_histogram_add(histogram, scale * MS * load.wait(random)) end
  local sent = poisson(random, 100)
  local totals = measures.increase({}, { time = 1e9, member_time = 1e9, calls = calls,
    call_time = tonumber(histogram.sum), sent = sent, received = 2 * sent, messages = 3 * sent,
    packets = 4 * sent + load.events(random), acks_sent = load.events(random),
    retransmissions = load.events(random), failed_sends = poisson(random, 0.7),
    failed_calls = load.events(random) })
  totals.parts = {}
  for index = 1, C.NEAP_HISTOGRAM_ALL_BUCKETS * C.NEAP_HISTOGRAM_PARTS do
    local count = tonumber(histogram.parts[index - 1])
    if count > 0 then totals.parts[index] = count end
  end
  return totals
end

--- Draws the slots of a trial. The waits drift by a factor of 3 from the first round to the last,
--- and those of the last row are `factor` times as long as the others.
---@param seed integer
---@param options { rows: integer, rounds: integer, load: string, calls?: integer, factor?: number }
---@return table[] rounds the totals by round and row
function synthetic.draw(seed, options)
  local random, rounds = Random.new(seed), {}
  for number = 1, options.rounds do
    rounds[number] = { number = number }
    for row = 1, options.rows do
      local scale = 3 ^ (number / options.rounds) * (row == options.rows and options.factor or 1)
      local totals = draw_slot(random, options, scale)
      rounds[number][row] = goal.sum_slot(synthetic.GOALS.percentile, { totals })
    end
  end
  return rounds
end

--- Evaluates the totals of a trial, by round and row.
---@param rounds table[]
---@param measure Measure the goal
---@return neap.Trial
function synthetic.evaluate(rounds, measure)
  local rows = {}
  for row = 1, #rounds[1] do rows[row] = { settings = { n = row }, values = {} } end
  return Trial.new { plan = { options = {}, axes = { "n" }, names = { "n" } }, rows = rows,
    goal = measure, rounds = rounds, shares_clock = true, is_old = {}, skipped = {},
    unconfirmed = {} }
end

--- Tests whether a trial reports any difference: in its verdict, or in a measure of any row.
---@param trial neap.Trial
---@return boolean
function synthetic.has_difference(trial)
  for _, row in ipairs(trial.rows) do
    for _, figure in pairs(row.figures) do
      if figure.is_clear then return true end
    end
  end
  return #assert(trial.best, trial.verdict) < #trial.rows
end

return synthetic
