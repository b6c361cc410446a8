-- Scenarios: property tests that run a schedule against a simulated group, once per seed.
--
-- runner.lua runs the case of each seed, which search.lua draws if there is no schedule. The first
-- case that fails is minimized (shrink.lua, same_failure.lua). It is then run once more to
-- describe the failure (diagnosis.lua).

--- The definition of a scenario. Its first element is a title, which is required.
--- `always`, `never` and `eventually` each take a condition, or a table of conditions whose string
--- keys name them. A condition is called as `f(members, sim)`. `members` maps names to channels,
--- and each channel's `received` lists the bodies delivered to it. Shrinking may remove members.
--- A condition may return a second value, such as a text with the values involved, for the failure.
---@class neap.ScenarioOptions: NeapStrict
---@field members? string[] Members that join before the schedule starts. The default is ann, bob
---  and cho; a search adds dee and eve in a quarter of its runs.
---@field stack? any as for neap.join (default "lan")
---@field stacks? table different stacks for individual members, by name
---@field with? table|function parameter overrides for all members, as for neap.join, or a function
---  that builds them from the list of the members' names
---@field seeds? integer|integer[] Number of seeds, or a list of them (default 20, or 2000 for a
---  search). The environment variable NEAP_SEED selects a single seed.
---@field workload? "broadcast"|"log"|"consensus"|"convergence"|"mutex"|"register" A ready-made
---  application with its checks, as described in the guide "Writing and testing a protocol". A
---  search draws its requests; a schedule has them as sends.
---@field expect_isolated? boolean do not fail because the members never hear each other
---@field net? neap.NetworkOptions Network settings, which apply once the group has formed. Cuts end
---  after the last step, and random faults, jitter and bandwidth limits when the programs have
---  returned too, or after `within`. Fault rules and link overrides remain.
---@field schedule? table|function A list of steps (see scenario.at), or a function that builds one
---  from a neap.Random. Without it, the scenario searches for faults; for a run without any, use
---  `schedule = {}`.
---@field search? neap.SearchOptions the limits of the search, which then also adds to a `schedule`
---@field always? function|table conditions that must be true after every simulation step
---@field never? function|table conditions that must be false after every simulation step
---@field eventually? function|table conditions that must all be true at once after the schedule
---@field within? neap.DurationLike time allowed for `eventually` (default "30s")
---@field holds_for? neap.DurationLike time to keep checking `always` and `never` after that
---  (default "1s")
---@field on? function called as `on(name, members)`; returns the handlers for that member
---@field program? function|table Runs as `program(channel)` in each member's process, as for
---  sim:start, when the schedule starts and after each restart. A table has one by name.
---@field checkers? boolean insert the checkers of the stack's guarantees (default true)
---@field check_delivery? boolean Fail if a reliable message does not reach a member that stayed in
---  the group with its sender, within the time `within` (default: the value of `checkers`, or
---  false with a `workload`).
---@field watch? table The state to show for a failure: entries "LAYER.FIELD", "LAYER" and
---  `NAME = function(channel)` (default: `received`, and the attributes and fields of your layers).
---@field history? neap.CheckOptions how to check the operations recorded with scenario.invoke
---  (default: against a register for each key). It is an error if none succeeds in any run.
---@field direct? boolean as for neap.sim
---@field shrink? integer maximum number of reduced cases to try after a failure (default 300, or
---  1000 for a search)
---@field report? string|false path of the HTML report; false for none (default: a temporary file)

--- The result of scenario.try for a scenario that failed.
---@class neap.ScenarioFailure
---@field kind string "always", "never", "eventually", "checker", "delivery", "history", "storm" or
---  "error"
---@field subject string name of the condition, source of the violation, kind of the undelivered
---  message, or first line of the error
---@field detail? string the complete violation or error, or the undelivered message
---@field summary string one line that describes `kind` and `subject`
---@field verdict? neap.Verdict if `kind` is "history"
---@field seed integer
---@field at number virtual time of the failure before shrinking, in nanoseconds
---@field case table the minimized `members`, `net` and `steps`
---@field recording string path of a temporary file with the minimized run, for `neap replay`
---@field report? string path of the HTML report
---@field diagnosis string one screen with the cause, minimized schedule, timeline and paths
---@field text string the diagnosis, followed by the command that reproduces the failure

local compare = require "neap.scenario.compare"
local conformance = require "neap.scenario.conformance"
local diagnosis = require "neap.scenario.diagnosis"
local errors = require "neap.base.errors"
local keys = require "neap.base.keys"
local luajit = require "neap.base.luajit"
local new_progress = require "neap.scenario.progress"
local public = require "neap.base.public"
local runner = require "neap.scenario.runner"
local same_failure = require "neap.scenario.same_failure"
local schedule = require "neap.sim.schedule"
local search = require "neap.scenario.search"
local shrink = require "neap.scenario.shrink"
local suggest = require "neap.base.suggest"
local workers = require "neap.scenario.workers"

local scenario = { at = schedule.at }

local DEFAULT_SHRINK_RUNS = 300
local SEARCH_SEEDS, SEARCH_SHRINK_RUNS = 2000, 1000
local STORM_SHRINK_RUNS = 30 -- Each of them may use up the whole budget.
local QUIET_SECONDS = 2 -- A shorter search shows no progress.
local NONDETERMINISM_HINT = diagnosis.NONDETERMINISM_HINT

-- Returns the failure of a case, or nil if it passes.
local function try_case(spec, case)
  local failure, run = runner.run_case(spec, case, {})
  run.sim:close()
  return failure
end

-- ---- Running ------------------------------------------------------------------------------------

-- Shrinks the case of a failure, and describes it. `show` is as for progress.lua.
local function minimize(spec, case, failure, limit, show)
  local fails, reason, tries = nil, "'shrink' is 0", 0
  case.is_reduction = failure.kind ~= "step"
  if limit > 0 then
    fails, reason = same_failure.new_predicate(case, failure, function(other)
      return try_case(spec, other)
    end)
  end
  failure.seed, failure.case = case.seed, shrink.case(case, function(other)
    tries = tries + 1
    show(tries, limit)
    return fails(other)
  end, fails and limit or 0)
  show()
  diagnosis.add(spec, failure, reason)
  return failure
end

local function show_nothing() end

-- Looks for a simpler run with the same failure, in `limit` attempts. Returns its failure and case.
local function simplify(spec, plan, failure, case, limit, show)
  local done = 0
  local function attempt(index) return search.simplify(spec, plan, failure, case, done + index) end
  while done < limit and case.fault_count > 0 do
    local index = workers.first_failure(limit - done, plan.jobs, attempt, function(passed)
      show(done + passed, limit)
    end)
    if not index then break end
    local simpler, its_case = attempt(index)
    failure, case, done = simpler or failure, its_case or case, done + index
  end
  show()
  return failure, case
end

-- Raises an error if the runs have passed only because their histories had no results to check.
local function check_history_use(spec)
  if spec.history_use == runner.INVOCATIONS then
    errors.raise("%s: nothing was checked, because no run has called operation:ok", spec[1])
  elseif spec.history_use == 0 and spec.history then
    errors.raise("%s: nothing was checked, because no run has called scenario.invoke", spec[1])
  end
end

-- Raises an error if `program` has an entry that would never run.
local function check_programs(spec)
  if type(spec.program) ~= "table" then return end
  if type(spec.schedule) == "function" or spec.search and spec.search.workload then return end
  local names = keys.copy(spec.members or spec.search and search.FIVE_MEMBERS
    or runner.DEFAULT_MEMBERS)
  for _, step in ipairs(schedule.read(spec.schedule or {})) do
    if type(step[1]) == "function" then return end -- It may add any member.
    if step[1] == "join" then table.insert(names, step[2]) end
  end
  local name = keys.unknown(spec.program, keys.set(names))
  if name then
    errors.raise("scenario: option 'program' has an entry for '%s', which is not a member%s",
      tostring(name), suggest.choices(tostring(name), names))
  end
end

local function run_schedule(spec)
  for _, seed in ipairs(runner.seeds_of(spec.seeds)) do
    local case = runner.new_case(spec, seed)
    local failure = try_case(spec, case)
    if failure then
      return minimize(spec, case, failure, spec.shrink or DEFAULT_SHRINK_RUNS, show_nothing)
    end
  end
end

local function run_search(spec)
  if spec.members and not spec.members[1] then errors.raise "scenario: a search needs a member" end
  luajit.raise_limits()
  local plan, seeds = search.plan(spec), runner.seeds_of(spec.seeds or SEARCH_SEEDS)
  local function progress(label)
    return plan.progress and new_progress(label, QUIET_SECONDS) or show_nothing
  end
  local show, failure, case = progress "searching", nil, nil
  local index = workers.first_failure(#seeds, plan.jobs, function(index)
    failure, case = search.explore(spec, plan, seeds[index])
    return failure, spec.history_use
  end, function(done, history_use)
    spec.history_use = math.max(spec.history_use, history_use)
    show(done, #seeds)
  end)
  show()
  if not index then return nil end
  local seed = seeds[index]
  if not failure then -- A worker has found it. If that crashed, this process is about to.
    if plan.progress then io.stderr:write(("searching: seed %d fails\n"):format(seed)) end
    failure, case = search.explore(spec, plan, seed)
  end
  if not failure then
    errors.raise("%s: seed %d failed in a worker process, but passes when it is repeated; was the "
      .. "worker killed, or %s", spec[1], seed, NONDETERMINISM_HINT)
  end
  local limit = spec.shrink or failure.kind == "storm" and STORM_SHRINK_RUNS or SEARCH_SHRINK_RUNS
  failure, case = simplify(spec, plan, failure, case, math.floor(limit / 2), progress "simplifying")
  return minimize(spec, case, failure, math.ceil(limit / 2), progress "shrinking")
end

-- ---- Entry points -------------------------------------------------------------------------------

--- Runs a scenario or workload for every combination of settings, with the same seeds for each.
--- Measures latency, traffic and retained memory from the start of the schedule, after the group
--- has formed. A run that fails is listed in the result and does not stop the others. An invalid
--- definition raises an error before anything runs.
---
---     print(scenario.compare {
---       "Ack or nak?", members = 5, net = { loss = 0.02 }, workload = { rate = 100 },
---       grid = { { "nakack.retransmission", { "ack", "nak" } } }, html = "modes.html",
---     })
---@api scenario.compare
---@param options neap.CompareOptions
---@return neap.Comparison result
---@return string? problem why `csv` or `html` could not be written, also shown on standard error
function scenario.compare(options)
  return compare(options)
end

--- Records the start of an operation in the history of the scenario that is running, as
--- history:invoke does. At the end of each run, the history must be linearizable.
---@api scenario.invoke
---@param invocation neap.Invocation
---@return neap.Operation operation
function scenario.invoke(invocation)
  if not runner.history then errors.raise "scenario.invoke: no scenario is running" end
  return (runner.history:invoke(invocation))
end

--- Like `scenario`, but returns a failure instead of raising it.
--- An invalid definition or stack still raises an error.
---@api scenario.try
---@param spec neap.ScenarioOptions
---@return neap.ScenarioFailure|nil failure for the first seed that fails; nil if all pass
function scenario.try(spec)
  spec = runner.prepare(spec)
  spec.search = spec.search or not spec.schedule and {} or nil
  check_programs(spec)
  local failure = (spec.search and run_search or run_schedule)(spec)
  if not failure then check_history_use(spec) end
  return failure
end

--- Options of scenario.conformance. The first element is the layer, such as `my_layer {}`.
---@class neap.ConformanceOptions: NeapStrict
---@field stacks? any[] stacks as for neap.join, without the layer (default: all shipped stacks)
---@field seeds? integer|integer[] Number of seeds for each position, or a list of them. By default,
---  each position gets one, and no two the same.
---@field may_drop? fun(body:string):boolean For a filter: true if it may drop this message. A body
---  is a number, a space and for large messages more text. Every fourth starts with "#".

--- Tests that a layer keeps the guarantees of a stack, wherever validation accepts it.
--- At each position, it runs a scenario with packet faults, synchronous sends, switches between
--- acks and NAKs, state transfers, a join, a crash, a merge and a leave. The first failure is
--- raised as an error, as by `scenario`. So is a layer that no position accepts.
---
---     scenario.conformance { my_layer {}, stacks = { "lan", "total" } }
---@api scenario.conformance
---@param options neap.ConformanceOptions
---@return table result `passed` lists the positions tested, and `rejected` the others with reasons
function scenario.conformance(options)
  return conformance.run(options, scenario.try)
end

--- Runs a schedule against a simulated group for many seeds and checks conditions.
--- A run fails if a condition is not met, a checker reports a violation or an error is raised. The
--- failing schedule is shrunk and raised as an error, with the seed, a timeline, and the
--- paths of a report and a recording. Works in busted specs
--- and in plain scripts. Without a schedule, it draws faults and a workload, on all cores.
---
---     local scenario = require "neap.scenario"
---     scenario {
---       "bob receives ann's message despite packet loss",
---       members = { "ann", "bob" }, net = { loss = 0.2 },
---       schedule = { scenario.at "0ms" { "send", "ann", "hello" } },
---       eventually = function(members) return members.bob.received[1] == "hello" end,
---     }
---@api scenario
---@param spec neap.ScenarioOptions
return public.module(setmetatable(scenario, { __call = function(_, spec, ...)
  public.check_count("scenario", 1, spec, ...)
  local failure = scenario.try(spec)
  if failure then errors.raise_verdict(failure.text) end
end }), "scenario", "pass options in the scenario's table")
