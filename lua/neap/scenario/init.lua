-- Scenarios: property tests that run a schedule against a simulated group, once per seed.
--
-- runner.lua runs the case of each seed, which search.lua draws if there is no schedule. The first
-- case that fails is minimized (shrink.lua, same_failure.lua). It is then run once more to
-- describe the failure (diagnosis.lua). If the scenario declares a model, walk.lua goes first.

--- The channels of a scenario, by member name. Each channel's `received` lists the `msg.value` of
--- its deliveries, or the bytes if they are malformed. Shrinking may remove members.
---@alias neap.Members table<string, neap.Channel>

--- A condition of a scenario. It may return a second value for the failure, such as a text with the
--- values involved. `members` lacks those that have crashed for good. A field of a Lua layer is
--- copied once per call of the condition, so all its reads in that call return the same table.
---@alias neap.Condition fun(members: neap.Members, sim: neap.Sim): any, any

--- The definition of a scenario. Its first element is a title, which is required.
--- `always`, `never` and `eventually` each take a condition, or a table of conditions whose string
--- keys name them.
---@class neap.ScenarioOptions: NeapStrict
---@field members? string[] Members that join before the schedule starts. The default is ann, bob
---  and cho; a search adds dee and eve in some of its runs. A stack that lists fixed members
---  gets those.
---@field stack? any as for neap.join (default "lan")
---@field stacks? table<string, neap.StackSource> different stacks for individual members, by name
---@field with? neap.Parameters|(fun(names: string[]): neap.Parameters) parameter overrides for all
---  members, as for neap.join, or a function that builds them from the list of the members' names
---@field seeds? integer|integer[] Number of seeds, or a list of them (default 20; for a search,
---  see `search.time`). The environment variable NEAP_SEED selects a single seed.
---@field workload? "broadcast"|"log"|"consensus"|"convergence"|"mutex"|"register" A ready-made
---  application with its checks, as described in the guide "Testing in the simulator". A search
---  draws its requests; a schedule has them as sends.
---@field expect_isolated? boolean do not fail because the members never hear each other
---@field net? neap.NetworkOptions Network settings, which apply once the group has formed. Their
---  faults end only if the run has waited under them for `within`. Cuts end when the steps and
---  programs have returned. Fault rules and link overrides remain.
---@field schedule? neap.Step[]|(fun(random: neap.Random): neap.Step[]) A list of steps (see
---  scenario.at), or a function that builds one. Without it, the scenario searches for faults; for
---  a run without any, use `schedule = {}`.
---@field manual? string|true The name of a Lua layer, or true for the topmost one of your own. Its
---  messages and timers wait for the steps "deliver" and "fire" (see sim:manual). Steps without a
---  time are 100 ms apart. After the last one, the messages in flight are lost and the timers run.
---@field search? neap.SearchOptions the limits of the search, which then also adds to a `schedule`
---@field model? "asynchronous" Declares that safety does not depend on timing. A search then starts
---  with 20 untimed walks for each seed, for at most a third of its time, and reports a failure as
---  manual steps. Walks omit the fault "wipe". The summary says if they cannot run the scenario.
---@field exhaustive? boolean|neap.ExhaustiveOptions Checks all orders of messages, timers and
---  faults within bounds, in place of a search. It takes the stacks that walks take, and uses
---  `search.faults`, `search.workload` and `search.time` (default "60s"), but not `eventually`.
---@field always? neap.Condition|table<string|integer, neap.Condition> conditions that must be true
---  after every simulation step
---@field never? neap.Condition|table<string|integer, neap.Condition> conditions that must be false
---  after every simulation step
---@field eventually? neap.Condition|table<string|integer, neap.Condition> conditions that must all
---  be true at once after the schedule
---@field sometimes? neap.Condition|table<string|integer, neap.Condition> conditions that must each
---  be true after some step of some run; not required if NEAP_SEED selects a single run
---@field within? neap.DurationLike time allowed for `eventually` (default "30s", or 20 periods
---  of a search if that is longer)
---@field holds_for? neap.DurationLike time to keep checking `always` and `never` after that
---  (default "1s")
---@field on? fun(name: string, members: neap.Members): neap.Handlers? returns the handlers for a
---  member
---@field program? string|fun(channel: neap.Channel)|table<string, fun(channel: neap.Channel)> Runs
---  in each member's process, as for sim:start, when the schedule starts and after each restart. A
---  table has one by name. A string is the path of a file, which starts earlier and joins by
---  itself. It cannot be combined with `stack`, `stacks`, `on` or `workload`. If it joins several
---  groups, the member's channel is the first. The scenario also runs the file once beforehand, as
---  the first member, to learn its stack.
---@field checkers? boolean insert the checkers of the stack's guarantees (default true)
---@field check_delivery? boolean Fail if a reliable message does not reach a member that stayed in
---  the group with its sender, within the time `within` (default: the value of `checkers`, or
---  false with a `workload`).
---@field watch? table<string|integer, string|(fun(channel: neap.Channel): any)> The state to show
---  for a failure: entries "LAYER.FIELD", "LAYER" and `NAME = function(channel)` (default:
---  `received`, and the attributes and fields of your layers).
---@field history? neap.CheckOptions how to check the operations recorded with scenario.invoke
---  (default: against a register for each key). It is an error if none succeeds in any run.
---@field direct? boolean as for neap.sim
---@field shrink? integer maximum number of reduced cases to try after a failure (default 300, or
---  1000 for a search)
---@field report? string|false path of the HTML report; false for none (default: a temporary file)

--- The result of scenario.try for a scenario that failed. Four kinds have no case, time, recording
--- or report: "loop" (virtual time stood still), "crash" (a worker process ended), "sometimes", and
--- "untested" (a search exercised nothing). The last two concern all runs, and have no seed.
---@class neap.ScenarioFailure
---@field kind string "always", "never", "eventually", "checker", "delivery", "history", "storm",
---  "workload", "formation", "step", "blocked", "snapshot", "error", or one of the four above
---@field subject string name of the condition, source of the violation, kind of the undelivered
---  message, or first line of the error
---@field detail? string the complete violation or error, or the undelivered message
---@field summary string one line that describes `kind` and `subject`
---@field verdict? neap.Verdict if `kind` is "history"
---@field seed integer
---@field at number virtual time of the failure before shrinking, in nanoseconds
---@field case { members: string[], net: neap.NetworkOptions, steps: neap.Step[] } the minimized
---  case
---@field recording string path of a temporary file with the minimized run, for `neap replay`
---@field report? string path of the HTML report
---@field diagnosis string the cause, minimized schedule, timeline and paths
---@field text string the diagnosis, followed by the command that reproduces the failure

local Coverage = require "neap.scenario.coverage"
local Walk = require "neap.scenario.walk"
local compare = require "neap.scenario.compare"
local conformance = require "neap.scenario.conformance"
local core = require "neap.core"
local diagnosis = require "neap.scenario.diagnosis"
local errors = require "neap.base.errors"
local input = require "neap.base.input"
local keys = require "neap.base.keys"
local luajit = require "neap.base.luajit"
local new_progress = require "neap.runtime.progress"
local packet_steps = require "neap.scenario.packet_steps"
local public = require "neap.base.public"
local require_lazily = require "neap.base.lazy"
local runner = require "neap.scenario.runner"
local same_failure = require "neap.scenario.same_failure"
local saved_case = require "neap.scenario.saved_case"
local schedule = require "neap.sim.schedule"
local search = require "neap.scenario.search"
local shrink = require "neap.scenario.shrink"
local suggest = require "neap.base.suggest"
local watchdog = require "neap.scenario.watchdog"
local workers = require "neap.scenario.workers"

require("neap.sim.order").install() -- A scenario file may build its schedule with `pairs`.

---@module "neap.scenario.exhaustive"
local exhaustive = require_lazily "neap.scenario.exhaustive"

local scenario = { at = schedule.at }

local DEFAULT_SHRINK_RUNS = 300
local SEARCH_SEEDS, SEARCH_SHRINK_RUNS = 2000, 1000
local SEARCH_NS = 60e9
local WALK_SHARE = 1 / 3 -- Of a search's time. Liveness is left to the timed runs.
local REDUCE_NS = 20e9 -- The real time for simplifying a failure, and again for shrinking it.
local STORM_SHRINK_RUNS = 30 -- Each of them may use up the whole budget.
local QUIET_SECONDS = 2 -- A shorter search shows no progress.

-- ---- Running ------------------------------------------------------------------------------------

-- Shrinks the case of a failure, and describes it. `show` is as for progress.lua. `reason` says
-- why `limit` is 0.
local function minimize(spec, case, failure, limit, show, reason)
  if failure.is_in_workload then -- The case has only the steps that the function has returned.
    failure.seed, failure.case, failure.note = case.seed, case, "the error is in search.workload"
    return diagnosis.add_brief(spec, failure)
  end
  local fails
  -- With fewer steps, a manual case could fail after manual mode has ended, and the steps would no
  -- longer explain the failure.
  if case.manual then limit, reason = 0, reason or "its steps are manual" end
  local deadline, ending = core.monotonic_clock() + REDUCE_NS, nil
  case.is_reduction = failure.kind ~= "step"
  reason = reason or "'shrink' is 0"
  if limit > 0 then
    fails, reason = same_failure.new_predicate(case, failure, function(other)
      local result = watchdog.run(case.seed, function() return runner.try_case(spec, other) end)
      if result and result.kind == "loop" then ending = "it met an " .. result.summary end
      return result
    end)
  end
  if not fails or ending then limit = 0 end
  local rewrites = limit > 0
    and watchdog.run(case.seed, function() return packet_steps(spec, case) end)
  failure.seed, failure.case = case.seed, shrink.case(case, function(other, tries)
    show(tries, limit)
    local has_failed = fails(other)
    if core.monotonic_clock() > deadline then ending = ending or "its time is used up" end
    return has_failed, ending
  end, limit, rewrites)
  show()
  failure.note = failure.note or ending and "shrinking ended early, because " .. ending
  local loop = watchdog.run(case.seed, function() diagnosis.add(spec, failure, reason) end)
  if not loop then return failure end
  failure.note = "no further diagnosis, because its run met an " .. loop.summary
  return diagnosis.add_brief(spec, failure)
end

local function show_nothing() end

-- Looks for a simpler run with the same failure, in `limit` attempts. Returns its failure and case.
local function simplify(spec, plan, failure, case, limit, show)
  local done, deadline = 0, core.monotonic_clock() + REDUCE_NS
  local function attempt(index) return search.simplify(spec, plan, failure, case, done + index) end
  while done < limit and case.fault_count > 0 and core.monotonic_clock() < deadline do
    local index, found = workers.first_failure { count = limit - done, jobs = plan.jobs,
      run = attempt, seed = function() return case.seed end,
      on_pass = function(passed)
        show(done + passed, limit)
        return core.monotonic_clock() > deadline
      end }
    if not index or found.kind ~= failure.kind then break end -- Not a loop or crash again.
    local simpler, its_case = watchdog.run(case.seed, function() return attempt(index) end)
    if its_case then failure, case = simpler, its_case end
    done = done + index
  end
  show()
  return failure, case
end

-- Raises an error if an option that has entries by member has one that would never be used.
local function check_member_keys(spec, option)
  if type(spec[option]) ~= "table" then return end
  if type(spec.schedule) == "function" or spec.search and spec.search.workload then return end
  local names = keys.copy(spec.members or spec.search and search.FIVE_MEMBERS
    or runner.DEFAULT_MEMBERS)
  for _, step in ipairs(schedule.read(spec.schedule or {})) do
    if type(step[1]) == "function" then return end -- It may add any member.
    if step[1] == "join" then table.insert(names, step[2]) end
  end
  local name = keys.unknown(spec[option], keys.set(names))
  if name then
    errors.raise("scenario: option '%s' has an entry for '%s', which is not a member%s", option,
      tostring(name), suggest.choices(tostring(name), names))
  end
end

-- Returns the number of seeds, a function from an index to its seed, and the time limit in ns.
local function read_limits(spec, plan)
  local given, time = spec.seeds, plan and plan.time or math.huge
  if plan and plan.time then
    if not given and not input.variable "NEAP_SEED" then return math.huge, tonumber, time end
  elseif plan and not given then
    given, time = SEARCH_SEEDS, SEARCH_NS
  end
  local seeds = runner.seeds_of(given)
  return #seeds, function(index) return seeds[index] end, time
end

local function progress(plan, label)
  return plan and plan.progress and new_progress(label, QUIET_SECONDS) or show_nothing
end

-- Reduces and describes a failure. `plan` is nil unless it comes from a search.
local function reduce(spec, plan, failure, case)
  local place
  if failure.is_runaway then
    local sim
    place = watchdog.run(case.seed, function() -- Find the user code that runs next.
      sim = select(2, runner.run_case(spec, case, {})).sim
      watchdog.watch(sim, -1)
      sim.world:drive(sim:now() + 1)
    end).place
    if sim then sim:close() end
    if place and failure.kind ~= "storm" then
      return diagnosis.add_brief(spec, { kind = "loop", seed = case.seed, subject = place,
        summary = "endless loop at " .. place, detail = failure.subject })
    end
  end
  local limit = spec.shrink or failure.is_runaway and STORM_SHRINK_RUNS
    or plan and SEARCH_SHRINK_RUNS or DEFAULT_SHRINK_RUNS
  if plan and not case.manual then
    local half = math.floor(limit / 2)
    failure, case = simplify(spec, plan, failure, case, half, progress(plan, "simplifying"))
    limit = limit - half
  end
  failure.note = place and "when the budget ran out, the storm was running " .. place
  return minimize(spec, case, failure, limit, progress(plan, "shrinking"))
end

-- Implements scenario.try. `plan` is nil unless the scenario is a search, and `walk` unless that
-- has a model.
local function run_seeds(spec, plan, walk)
  local count, seed_of, time = read_limits(spec, plan)
  local start, ended_by = core.monotonic_clock(), nil
  local failure, case
  spec.coverage = Coverage.new(spec, plan and plan.layers)
  local function run(index)
    if plan then
      failure, case = search.explore(spec, plan, seed_of(index))
    else
      case = runner.new_case(spec, seed_of(index))
      failure = runner.try_case(spec, case)
    end
    return failure, spec.coverage:tally()
  end
  local function run_walk(index)
    local tally
    failure, case, tally = walk:explore(seed_of(index))
    return failure, tally
  end
  -- Runs `test` for each seed until `limit` ns after the start. `total` gets the tallies, and may
  -- end the series. Returns like workers.first_failure.
  local function run_series(label, test, total, limit)
    local show = progress(plan, label)
    local function on_pass(done, tally)
      local share = (core.monotonic_clock() - start) / limit
      show(done, math.min(count, math.ceil(done / math.min(share, 1))))
      ended_by = done < count and "time" or "seeds"
      return total:add(tally) or share >= 1
    end
    local index, found = workers.first_failure { count = count, jobs = not plan and 1 or plan.jobs,
      seed = seed_of, run = test, on_pass = on_pass }
    show()
    return index, found
  end
  local index, found
  if walk then index, found = run_series("walking", run_walk, walk, WALK_SHARE * time) end
  -- A walk that hangs or crashes is unconfirmed, so the timed search takes over.
  if index and (found.kind == "loop" or found.kind == "crash") then
    index, walk.total.declined = nil, "a walk did not finish: " .. found.summary
  end
  local rerun = index and run_walk or run
  if not index then index, found = run_series("searching", run, spec.coverage, time) end
  if not index then
    failure = spec.coverage:check()
    if failure then return diagnosis.add_brief(spec, failure) end
    local summary = spec.coverage:summary((core.monotonic_clock() - start) / 1e9,
      input.variable "NEAP_SEED" and "NEAP_SEED" or ended_by)
    summary.walk = walk and walk.total
    summary.could_walk = plan and not walk and Walk.is_possible(spec)
    return nil, summary
  end
  found.seed = seed_of(index)
  if found.kind == "loop" or found.kind == "crash" then return diagnosis.add_brief(spec, found) end
  if plan and plan.progress then
    io.stderr:write("found: ", diagnosis.headline(spec, found), "\n")
  end
  local repeated = failure or watchdog.run(found.seed, function() return rerun(index) end)
  if not repeated then
    errors.raise("%s: seed %d failed in a worker process, but passes when it is repeated; %s",
      spec[1], found.seed, diagnosis.NONDETERMINISM_HINT)
  end
  repeated.seed = found.seed
  if repeated.kind == "loop" then return diagnosis.add_brief(spec, repeated) end
  return reduce(spec, plan, failure, case)
end

local function run_search(spec, plan)
  if not spec.model then return run_seeds(spec, plan) end
  local walk = Walk.new(spec, plan)
  local ok, failure, summary = pcall(run_seeds, spec, plan, walk)
  walk:close()
  if not ok then error(failure, 0) end
  return failure, summary
end

local function run_exhaustive(spec, plan)
  local result, case
  local loop = watchdog.run(1, function() result, case = exhaustive.check(spec, plan) end)
  if loop then return diagnosis.add_brief(spec, loop) end
  if not result.kind then return nil, result end
  if not case then return diagnosis.add_brief(spec, result) end
  return minimize(spec, case, result, 0, show_nothing)
end

-- Implements scenario.try for the case that NEAP_CASE selects.
local function run_saved(spec, case)
  local failure, summary = watchdog.run(case.seed, function() return saved_case.run(spec, case) end)
  if not failure then return nil, summary end
  failure.seed = case.seed
  if failure.kind == "loop" then return diagnosis.add_brief(spec, failure) end
  return minimize(spec, case, failure, 0, show_nothing, "it comes from NEAP_CASE")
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
---
--- If a layer rebuilds messages from their bodies, as raft does, equal bodies are matched in the
--- order of sending.
---@api scenario.compare
---@param options neap.CompareOptions
---@return neap.Comparison result
---@return string? problem why `csv` or `html` could not be written, also shown on standard error
function scenario.compare(options)
  return watchdog.enable(compare, options)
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

--- Like `scenario`, but returns a failure instead of raising it, and prints no summary.
--- An invalid definition or stack still raises an error.
---@api scenario.try
---@param spec neap.ScenarioOptions
---@return neap.ScenarioFailure|nil failure for the first seed that fails; nil if all pass
---@return neap.ScenarioSummary? summary if all pass
function scenario.try(spec)
  spec = runner.prepare(spec)
  spec.search = spec.search or not spec.schedule and {} or nil
  check_member_keys(spec, "program")
  check_member_keys(spec, "stacks")
  local saved = saved_case.read(spec[1])
  if saved then return watchdog.enable(run_saved, spec, saved) end
  if not spec.search then return watchdog.enable(run_seeds, spec) end
  if spec.members and not spec.members[1] then errors.raise "scenario: a search needs a member" end
  luajit.raise_limits()
  return watchdog.enable(spec.exhaustive and run_exhaustive or run_search, spec, search.plan(spec))
end

--- Options of scenario.conformance. The first element is the layer, such as `my_layer {}`.
---@class neap.ConformanceOptions: NeapStrict
---@field stacks? any[] stacks as for neap.join, without the layer (default: all shipped stacks)
---@field replaces? string The name of a layer, such as "unicast". The tested layer takes its place,
---  instead of being inserted at each position. A stack without that layer counts as rejected.
---@field seeds? integer|integer[] Number of seeds for each position, or a list of them. By default,
---  each position gets one, and no two the same.
---@field may_drop? fun(body:string):boolean For a filter: true if it may drop this message. A body
---  is a number, a space and for large messages more text. Every fourth starts with "#".

--- Tests that a layer keeps the guarantees of a stack, wherever validation accepts it.
--- At each position, it runs a scenario with packet faults, synchronous sends, switches between
--- acks and NAKs, state transfers, a join, a crash, a merge, slow links and a leave, as far as the
--- stack supports them. The first failure is raised as an error, as by `scenario`. So is a layer
--- that no position accepts.
---
---     scenario.conformance { my_layer {}, stacks = { "lan", "total" } }
---@api scenario.conformance
---@param options neap.ConformanceOptions
---@return { passed: string[], rejected: string[] } result the positions tested, and the others with
---  reasons
function scenario.conformance(options)
  return (watchdog.enable(conformance.run, options, scenario.try))
end

--- Runs a schedule against a simulated group for many seeds and checks conditions.
--- A run fails if a condition is not met, a checker reports a violation or an error is raised. The
--- failing schedule is shrunk and raised as an error, with the seed, a timeline, and the paths of a
--- report and a recording. Works in busted specs and in plain scripts. Without a schedule, it draws
--- faults and a workload, on all cores, and prints a summary if it finds no failure. If the
--- environment variable NEAP_CASE names the file of a failure, only that reduced case runs, and
--- except under busted, scenarios with other titles are skipped.
---
---     local scenario = require "neap.scenario"
---     scenario {
---       "bob receives ann's message despite packet loss",
---       members = { "ann", "bob" }, net = { loss = 0.2 },
---       schedule = { scenario.at "0ms" { "send", "ann", "hello" } },
---       eventually = function(members) return members.bob.received[1] == "hello" end,
---     }
---
--- A failure's steps count their times from the start of the schedule, and its timeline from the
--- start of the members. The steps omit the last requests of a `workload`. The timeline also has a
--- program's output, and marks a message that is a copy or was sent before its sender's restart.
---@api scenario
---@param spec neap.ScenarioOptions
return public.module(setmetatable(scenario, { __call = function(_, spec, ...)
  public.check_count("scenario", 1, spec, ...)
  -- busted would count a skipped scenario as a success.
  if not package.loaded.busted and type(spec) == "table" and saved_case.read(spec[1]) == false then
    io.stdout:write(tostring(spec[1]), ": skipped, because NEAP_CASE is for another scenario\n")
    return
  end
  local failure, summary = scenario.try(spec)
  if failure then errors.raise_verdict(failure.text) end
  local is_excused = spec.sometimes and summary.ended_by == "NEAP_SEED"
    or spec.manual and next(summary.refused or {}) -- The steps may no longer test anything.
  if spec.search or not spec.schedule or is_excused or summary.ended_by == "NEAP_CASE" then
    io.stdout:write(tostring(summary), "\n")
  end
end }), "scenario", "pass options in the scenario's table")
