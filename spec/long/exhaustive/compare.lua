-- Compares the exhaustive check of one mutant with walks and timed runs.

local Walk = require "neap.scenario.walk"
local meter = require "long.exhaustive.meter"
local mutants = require "long.exhaustive.mutants"
local neap = require "neap"
local runner = require "neap.scenario.runner"
local scenario = require "neap.scenario"
local search = require "neap.scenario.search"
local watchdog = require "neap.scenario.watchdog"

local compare = {}

local FAULTS = "loss duplicate reorder jitter isolate minority cut pause drop delay"
local CHECK_TIME = "4s" -- Over four times what a protocol without a mutation needs.
local TIMED_RUNS_PER_SEED = 5
local NO_BOUNDS = { requests = math.huge, timeouts = math.huge, restarts = 15 }

local function describe(counts)
  return ("requests %g, timeouts %g, restarts %g")
    :format(counts.requests, counts.timeouts, counts.restarts)
end

local function is_within(used, bounds)
  return used.requests <= bounds.requests and used.timeouts <= bounds.timeouts
    and used.restarts <= bounds.restarts
end

local function new_scenario(protocol, definition, bounds)
  local layer = neap.layer(protocol.name)(definition)
  return { protocol.name, workload = protocol.workload, members = { "ann", "bob", "cho" },
    stack = function(s) return s.stack "fixed" { "Mutant.", layer {}, s.ping {}, s.udp {} } end,
    within = "500ms", holds_for = "100ms", report = false,
    search = { progress = false, faults = FAULTS .. (bounds.restarts > 0 and " restart" or ""),
      max_faults = bounds.restarts > 0 and bounds.restarts or 3 } }
end

-- ---- The exhaustive check ----

-- Returns the verdict, and then the bounds without a violation or else a text.
local function check(protocol, mutant, bounds)
  local spec = new_scenario(protocol, mutants.load(mutant.source, protocol.name), bounds)
  spec.exhaustive, spec.search.time = bounds, CHECK_TIME
  local ok, failure, summary = pcall(scenario.try, spec)
  if not ok then
    local text = tostring(failure)
    return text:find("exhaustive check does not support", 1, true) and "refused" or "crash", text
  elseif not failure then
    local finished = summary.bounds[1] -- A bound that has stopped no step is infinite here.
    return "pass", { requests = finished.requests, timeouts = finished.timeouts,
      restarts = finished.restarts or 0 }
  end
  if failure.recording then os.remove(failure.recording) end
  -- The check gives these two verdicts only after it has found all states to be safe.
  if failure.kind == "stuck" or failure.kind == "untested" then return failure.kind, bounds end
  if failure.subject == "unconfirmed" then return "unconfirmed", failure.detail end
  if failure.kind == "incomplete" then return "incomplete", failure.summary end
  -- No rule makes a loop endless, and the engine must be able to take each step of a trace.
  if failure.kind == "loop" or failure.kind == "step" then return "crash", failure.text end
  return "violation", failure.summary
end

-- ---- The random searches ----

-- Each returns a failure of safety or nil.
local searches = {}

function searches.walk(spec, plan, seed, problems)
  local walk = Walk.new(spec, plan)
  local failure, _, tally = walk:explore(seed)
  walk:close()
  if tally.declined or tally.unconfirmed > 0 then
    table.insert(problems, ("the walks of seed %d are declined or unconfirmed: %s")
      :format(seed, tally.declined or tally.first_unconfirmed))
  end
  return failure
end

function searches.timed(spec, plan, seed)
  for run = 1, TIMED_RUNS_PER_SEED do
    local failure = search.explore(spec, plan, seed * TIMED_RUNS_PER_SEED + run)
    if failure and not (failure.is_liveness or failure.is_runaway) then return failure end
  end
end

-- Returns the failures of a search, up to the first that is within the bounds.
local function find_failures(how, spec, bounds, seeds, problems)
  local prepared, failures = runner.prepare(spec), {}
  local plan = search.plan(prepared)
  for _, seed in ipairs(seeds) do
    -- Suppressing timers also ends the repetition of messages, for which the check has no bound.
    -- So every other seed lets them all fire.
    local timeouts = seed % 2 == 1 and bounds.timeouts or math.huge
    local failure = meter.run(bounds.requests, timeouts, function()
      return watchdog.enable(watchdog.run, seed, function()
        return searches[how](prepared, plan, seed, problems)
      end)
    end)
    if failure then
      table.insert(failures, { how = how, seed = seed, used = meter.used, text = failure.summary })
      if is_within(meter.used, bounds) then break end
    end
  end
  return failures
end

-- ---- The comparison ----

local function judge(result, failure, protocol, safe)
  result.has_failed = true
  for _, bounds in ipairs(protocol.bounds) do
    if is_within(failure.used, bounds) then result[failure.how] = true end
  end
  for _, bounds in ipairs(safe) do
    if is_within(failure.used, bounds) then
      table.insert(result.problems, ("passed with %s, but %s seed %d fails with %s: %s"):format(
        describe(bounds), failure.how, failure.seed, describe(failure.used), failure.text))
    end
  end
end

---@class exhaustive.Result
---@field verdicts string[] of the check, one for each of the protocol's bounds
---@field walk? true a walk has failed within the bounds
---@field timed? true a timed run has failed within the bounds
---@field has_failed? true one of them has failed, within the bounds or beyond
---@field problems string[] what the check or the walks have got wrong

--- Checks a mutant with each of its protocol's bounds, and searches it at random within each. If
--- that finds nothing, it also searches without bounds.
---@param protocol { name: string, workload: string?, bounds: exhaustive.Counts[] }
---@param mutant exhaustive.Mutant
---@param seeds integer[]
---@return exhaustive.Result
function compare.run(protocol, mutant, seeds)
  local result, safe = { verdicts = {}, problems = {} }, {}
  for index, bounds in ipairs(protocol.bounds) do
    local verdict, detail = check(protocol, mutant, bounds)
    result.verdicts[index] = verdict
    if type(detail) == "table" then table.insert(safe, detail) end
    if verdict == "crash" or verdict == "unconfirmed" then
      table.insert(result.problems, ("%s with %s: %s"):format(verdict, describe(bounds), detail))
    end
  end
  local function search_within(bounds)
    local definition = meter.attach(mutants.load(mutant.source, protocol.name))
    local spec = new_scenario(protocol, definition, bounds)
    for _, how in ipairs { "walk", "timed" } do
      for _, failure in ipairs(find_failures(how, spec, bounds, seeds, result.problems)) do
        judge(result, failure, protocol, safe)
      end
    end
  end
  for _, bounds in ipairs(protocol.bounds) do search_within(bounds) end
  if not result.has_failed then search_within(NO_BOUNDS) end
  return result
end

return compare
