-- Decides which rows of a trial are best, and says so in words.
--
-- Each measure is analysed once (statistics.lua), and the table, the verdict and `best` all come
-- from that. A row is excluded if it is clearly worse than row 1 in a *guard*: a measure of
-- failures or of throughput. The best rows are the others that none of them clearly beats in the
-- goal.

local keys = require "neap.base.keys"
local measures = require "neap.runtime.measures"
local statistics = require "neap.tune.statistics"

local verdict = {}

-- A send that fails early seems fast and cheap, and so does a smaller load.
local GUARDS = {
  { measures.LIVE.failed_sends, "more sends failed" },
  { measures.LIVE.failed_calls, "more calls failed" },
  { measures.LIVE.calls, "fewer calls were made" },
  { measures.LIVE.sent, "fewer messages were sent" },
  { measures.LIVE.received, "fewer messages were received" },
}
local IS_GUARD = keys.set(keys.pluck(GUARDS, 1))

-- A row that completes more work also has more failures per second, so their share must be higher
-- too. A second condition adds no risk.
local SHARES = { [measures.LIVE.failed_sends] = { total = "failed_sends", per = "rsvps" },
  [measures.LIVE.failed_calls] = { total = "failed_calls", per = "calls" } }

-- The chance of any false difference in a trial is at most the sum of these, 5 %. Each is divided
-- equally among the pairs of rows that are compared in measures of its kind.
local RISKS = { goal = 0.02, guard = 0.02, cost = 0.01 }

--- Formats a list such as "row 2" or "rows 1, 2 and 4".
---@param noun string
---@param numbers integer[]
---@return string
function verdict.format_numbers(noun, numbers)
  if not numbers[2] then return noun .. " " .. numbers[1] end
  return ("%ss %s and %d"):format(noun, table.concat(numbers, ", ", 1, #numbers - 1),
    numbers[#numbers])
end

-- ---- Analyses -----------------------------------------------------------------------------------

-- Returns a measure's values by row and round, from the rounds in which every row has one, or nil
-- if there are fewer than two such rounds. The second result tells whether any value is above 0.
---@param run TrialRun
---@param measure Measure
---@return TrialValue[][]|nil
---@return boolean
local function collect(run, measure)
  local rows, is_positive = {}, false
  for number in ipairs(run.rows) do rows[number] = {} end
  for _, round in ipairs(run.rounds) do
    local slots = {}
    for _, totals in ipairs(round) do
      local value = measures.value(measure, totals)
      slots[#slots + 1] = value and { value = value, step = measures.step(measure, totals) }
    end
    for number, slot in ipairs(#slots == #rows and slots or {}) do
      table.insert(rows[number], slot)
      is_positive = is_positive or slot.value > 0
    end
  end
  return rows[1][2] and rows or nil, is_positive
end

--- Analyses those of the measures that have values in at least two rounds.
---@param run TrialRun
---@param list Measure[]
---@return table<Measure, TrialAnalysis>
function verdict.analyse(run, list)
  local values, kinds, pair_counts, others = {}, {}, { guard = 0, cost = 0 }, #run.rows - 1
  for _, measure in ipairs(list) do
    local rows, is_positive = collect(run, measure)
    local kind = measure == run.goal and "goal" or IS_GUARD[measure] and "guard" or "cost"
    values[measure], kinds[measure] = rows, kind
    -- A measure that is always 0 cannot differ, so it takes none of the risk.
    if is_positive and kind ~= "goal" then pair_counts[kind] = pair_counts[kind] + others end
  end
  pair_counts.goal = #run.rows * others / 2
  local analyses = {}
  for _, measure in ipairs(list) do
    local risk = RISKS[kinds[measure]] / math.max(pair_counts[kinds[measure]], 1)
    local min_rounds = kinds[measure] == "cost" and 4 or nil -- There are many of these.
    analyses[measure] = values[measure] and statistics.analyse(values[measure], risk, min_rounds)
    local shares = SHARES[measure] and collect(run, SHARES[measure] --[[@as Measure]])
    if shares then analyses[SHARES[measure]] = statistics.analyse(shares, risk) end
  end
  return analyses
end

-- ---- The verdict --------------------------------------------------------------------------------

--- The state of verdict.decide, and its result.
---@class TrialVerdict
---@field run TrialRun
---@field analyses table<Measure, TrialAnalysis>
---@field worse integer 1 if a higher value of the goal is worse, or -1
---@field lines string[]
---@field is_named table<Measure, boolean> the measures that `lines` mention, apart from the goal
---@field best integer[] see neap.Trial
---@field resolution? number likewise

---@param v TrialVerdict
local function say(v, ...) table.insert(v.lines, string.format(...)) end

-- Tests whether a row is clearly worse than row 1 in a measure other than the goal.
---@param v TrialVerdict
---@param measure Measure
---@param number integer
local function is_worse(v, measure, number)
  local analysis = measure ~= v.run.goal and v.analyses[measure]
  local share = v.analyses[SHARES[measure]]
  if share and share.compare(number, 1) ~= 1 then return false end
  return analysis and analysis.compare(number, 1) == (measure.maximize and -1 or 1)
end

-- Returns the rows that pass all guards, best first, and says why the others do not.
---@param v TrialVerdict
local function list_candidates(v)
  local candidates, figures = {}, v.analyses[v.run.goal].figures
  for number in ipairs(figures) do candidates[number] = number end
  for _, guard in ipairs(GUARDS) do
    local passed, failed = {}, {}
    for _, number in ipairs(candidates) do
      table.insert(is_worse(v, guard[1], number) and failed or passed, number)
    end
    if failed[1] then
      v.is_named[guard[1]] = true
      say(v, "%s cannot be best: %s than under row 1.", verdict.format_numbers("Row", failed),
        guard[2])
    end
    candidates = passed
  end
  table.sort(candidates, function(a, b)
    local difference = v.worse * (figures[a].value - figures[b].value)
    return difference < 0 or difference == 0 and a < b
  end)
  return candidates
end

-- Sets `best`, and the resolution: the largest one between the leading row and those that tie with
-- it, or else the second.
---@param v TrialVerdict
---@param candidates integer[]
local function find_best(v, candidates)
  local compare, resolution = v.analyses[v.run.goal].compare, 0
  for place, number in ipairs(candidates) do
    local is_beaten = false
    for better = 1, place - 1 do
      is_beaten = is_beaten or compare(number, candidates[better]) == v.worse
    end
    -- A tie is no reason for a change, so row 1 then comes first.
    local position = number == 1 and 1 or #v.best + 1
    if not is_beaten then table.insert(v.best, position, number) end
    if place == 2 or place > 2 and not is_beaten then
      resolution = math.max(resolution, (select(2, compare(number, candidates[1]))))
    end
  end
  for number = 2, candidates[2] and 0 or #v.run.rows do -- Guards have excluded all other rows.
    resolution = math.max(resolution, (select(2, compare(number, 1))))
  end
  v.resolution = resolution
end

-- Names what a best row costs, compared with row 1.
---@param v TrialVerdict
---@param list Measure[]
---@param number integer
local function add_costs(v, list, number)
  local costs = {}
  for _, measure in ipairs(list) do
    if is_worse(v, measure, number) then
      local figures = v.analyses[measure].figures
      v.is_named[measure] = true
      table.insert(costs, ("%s from %s to %s"):format(measure.label,
        measures.format(figures[1].value, measure.unit),
        measures.format(figures[number].value, measure.unit)))
    end
  end
  if costs[1] then say(v, "Row %d has a cost: it raises %s.", number, table.concat(costs, ", ")) end
end

---@param v TrialVerdict
local function add_resolution(v)
  local resolution = v.resolution or 0
  if resolution == 0 then return end
  local text
  if not v.analyses[v.run.goal].is_relative and resolution < math.huge then
    text = measures.format(resolution, v.run.goal.unit)
  elseif resolution < 0.5 then
    text = (resolution < 0.1 and "%.1f%%" or "%.0f%%"):format(math.max(100 * resolution, 0.1))
  elseif resolution < 1000 then -- A large increase in percent would seem to exceed every decrease.
    text = "a factor of " .. measures.format(1 + resolution, "")
  else
    return say(v, "The trial has too few rounds to find a difference; run a new one with more.")
  end
  say(v, "The trial would have found a difference of %s four times in five%s.", text,
    v.best[2] and "; for a smaller one, run a new trial with more rounds" or "")
end

--- Returns the verdict on a run whose goal has an analysis.
---@param run TrialRun
---@param list Measure[]
---@param analyses table<Measure, TrialAnalysis> the result of verdict.analyse for `list`
---@return TrialVerdict
function verdict.decide(run, list, analyses)
  local maximize = run.plan.options.maximize
  if maximize == nil then maximize = run.goal.maximize == true end
  local v = { run = run, analyses = analyses, worse = maximize and -1 or 1, lines = {},
    is_named = {}, best = {} }
  local candidates = list_candidates(v)
  find_best(v, candidates)
  local sorted, weaker = keys.sorted(keys.set(v.best)), {}
  local subject = verdict.format_numbers("Row", sorted)
  local goal = (maximize and "highest " or "lowest ") .. run.goal.label
  if #candidates < #run.rows then goal = goal .. " among the rows that can be best" end
  local is_tie = #v.best == #run.rows
  table.insert(v.lines, 1,
    is_tie and ("No clear difference in %s: all rows tie."):format(run.goal.label)
    or not candidates[2] and "Row 1 is best."
    or (v.best[2] and "%s tie for the %s." or "%s is best, with the %s."):format(subject, goal))
  for _, number in ipairs(sorted) do
    if v.best[1] ~= 1 then add_costs(v, list, number) end
    if run.rows[number].is_weaker and not is_tie then table.insert(weaker, number) end
  end
  if weaker[1] then
    say(v, "%s promise%s less than row 1.", verdict.format_numbers("Row", weaker),
      weaker[2] and "" or "s")
  end
  add_resolution(v)
  return v
end

return verdict
