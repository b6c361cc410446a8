-- Scenarios: property tests that run a schedule against a simulated group, once per seed.
--
-- The user's table is the "spec". Each seed turns it into a "case": concrete members, network
-- settings and steps. A case runs in four phases:
--
--   1. The members join on a fault-free network.
--   2. The network settings take effect and the schedule runs.
--   3. The network heals, and the run continues until all `eventually` conditions are true.
--   4. The run continues for `holds_for`, to catch late violations. If a Lua layer has the
--      operation check_complete, the run then settles and that operation is called.
--
-- From phase 2 on, `always` and `never` are evaluated after every simulation step. The first case
-- that fails is minimized (shrink.lua, preserve.lua). The original and the minimized case are then
-- run once more to produce the diagnostics.

--- The definition of a scenario. Its first element is a title, which is required.
--- `always`, `never` and `eventually` each take a condition, or a table of conditions whose string
--- keys name them. A condition is called as `f(members, sim)`. `members` maps names to channels,
--- and each channel's `received` lists the bodies delivered to it. Shrinking may remove members.
---@class neap.ScenarioOptions
---@field members? string[] members that join before the schedule starts (default ann, bob and cho)
---@field stack? any as for neap.join (default "lan")
---@field stacks? table different stacks for individual members, by name
---@field with? table parameter overrides for all members, as for neap.join
---@field seeds? integer|integer[] Number of seeds, or a list of them (default 20). The environment
---  variable NEAP_SEED selects a single seed.
---@field net? neap.NetworkOptions Network settings while the schedule runs. After the last step,
---  cuts, random faults, jitter and bandwidth limits end; fault rules and link overrides remain.
---@field schedule? table|function a list of steps (see scenario.at), or a function that builds one
---  from a neap.Random
---@field always? function|table conditions that must be true after every simulation step
---@field never? function|table conditions that must be false after every simulation step
---@field eventually? function|table conditions that must all be true at once after the schedule
---@field within? string time allowed for `eventually` (default "30s")
---@field holds_for? string time to keep checking `always` and `never` after that (default "1s")
---@field on? function called as `on(name, members)`; returns the handlers for that member
---@field checkers? boolean insert the checkers of the stack's guarantees (default true)
---@field direct? boolean as for neap.sim
---@field shrink? integer maximum number of reduced cases to try after a failure (default 300)
---@field report? string|false path of the HTML report; false for none (default: a temporary file)

--- The result of scenario.try for a scenario that failed.
---@class neap.ScenarioFailure
---@field kind string "always", "never", "eventually", "checker" or "error"
---@field subject string name of the condition, source of the violation, or first line of the error
---@field detail? string the complete violation or error
---@field summary string one line that describes `kind` and `subject`
---@field seed integer
---@field at number virtual time of the failure before shrinking, in nanoseconds
---@field case table the minimized `members`, `net` and `steps`
---@field recording string path of a temporary file with the minimized run, for `neap replay`
---@field report? string path of the HTML report
---@field original table The `case`, `recording` and `report` of the run before shrinking. If
---  nothing was removed, these are the files above.
---@field diagnosis string the summary, minimized schedule, ladder diagram and paths
---@field text string the diagnosis, followed by the command that reproduces the failure

local Options = require "neap.base.options"
local Random = require "neap.sim.random"
local Recorder = require "neap.runtime.recorder"
local Sim = require "neap.sim"
local aliases = require "neap.base.aliases"
local attribute = require "neap.runtime.attribute"
local argument = require "neap.base.argument"
local checkers = require "neap.stack.checkers"
local compare = require "neap.scenario.compare"
local errors = require "neap.base.errors"
local keys = require "neap.base.keys"
local ladder = require "neap.debug.ladder"
local lua_layer = require "neap.layer"
local preserve = require "neap.scenario.preserve"
local quantity = require "neap.base.quantity"
local schedule = require "neap.sim.schedule"
local shrink = require "neap.scenario.shrink"
local stacks = require "neap.stack"

local scenario = { at = schedule.at }

local OPTIONS = { "string", members = "table", stack = "any", stacks = "table", with = "table",
  seeds = "any", net = "table", schedule = "any", always = "function|table",
  never = "function|table", eventually = "function|table", direct = "any", within = "any",
  holds_for = "any", checkers = "any", on = "any", shrink = "number", report = "any" }
local DEFAULT_MEMBERS, DEFAULT_SEEDS, DEFAULT_SHRINK_RUNS = { "ann", "bob", "cho" }, 20, 300
local JOIN_POLLS, JOIN_POLL_INTERVAL = 300, "100ms" -- Wait up to 30 s for the group to form.
local EVENTUALLY_POLL_NS = 50e6
local LOG_PACKETS = 20000 -- Size of the packet log when a failing test case is rerun.
local LADDER_PACKETS = 40 -- Packets in the ladder diagram of a failure: about one screen.
local NO_FAULTS =
  { loss = 0, duplicate = 0, reorder = 0, jitter = "0ms", capacity = 0, black_hole = 0,
    multicast_black_hole = 0 }

-- ---- Reading the definition ---------------------------------------------------------------------

-- At least one seed is required; otherwise the scenario would pass without running.
local function check_seeds(seeds)
  if type(seeds) == "table" and #seeds > 0 or seeds == nil then return end
  if type(seeds) ~= "number" or not argument.is_integer(seeds, 1, 2 ^ 24) then
    errors.raise("scenario: option 'seeds' must be a positive count or a non-empty list, got %s",
      Recorder.text(seeds))
  end
end

local function check_spec(spec)
  if type(spec) ~= "table" then
    errors.raise("scenario: expected a table, got %s", type(spec))
  end
  if type(spec[1]) ~= "string" then
    errors.raise("scenario: the first element must be a title string, got %s", type(spec[1]))
  end
  Options.check("scenario", spec, OPTIONS)
  for _, key in ipairs { "always", "never", "eventually" } do
    local functions = type(spec[key]) == "table" and spec[key] or {}
    for _, f in keys.each(functions) do -- any order: the loop only checks types
      if type(f) ~= "function" then
        errors.raise("scenario: option '%s' must contain only functions, got %s", key, type(f))
      end
    end
  end
  for _, name in ipairs(spec.members or {}) do
    if type(name) ~= "string" then
      errors.raise("scenario: option 'members' must contain only strings, got %s", type(name))
    end
  end
  for _, key in ipairs { "within", "holds_for" } do quantity.ns(spec[key] or 0) end
  check_seeds(spec.seeds)
end

-- Converts an `always`, `never` or `eventually` option to a list of { name, test }. The option is
-- one function or a table of functions.
local function conditions(given)
  if type(given) == "function" then given = { given } end
  local list = {}
  for _, key in ipairs(keys.sorted(given or {})) do
    local info = debug.getinfo(given[key], "S")
    local name = type(key) == "string" and key
      or ("the condition at %s:%d"):format(info.short_src, info.linedefined)
    list[#list + 1] = { name = name, test = given[key] }
  end
  return list
end

-- Returns the seeds to run. The environment variable NEAP_SEED overrides the option.
local function seeds_of(given)
  local only = os.getenv "NEAP_SEED"
  if only then
    return { tonumber(only) or errors.raise("NEAP_SEED must be a number, got '%s'", only) }
  end
  if type(given) == "table" then return given end
  local list = {}
  for seed = 1, given or DEFAULT_SEEDS do list[seed] = seed end
  return list
end

-- Builds the test case for one seed: the members, network settings and schedule steps.
local function new_case(spec, seed)
  local given = spec.schedule or {}
  if type(given) == "function" then given = given(Random.new(seed)) end
  local case = { seed = seed, members = {}, net = {}, steps = schedule.read(given) }
  for index, name in ipairs(spec.members or DEFAULT_MEMBERS) do case.members[index] = name end
  for _, key in ipairs(keys.sorted(spec.net or {})) do case.net[key] = spec.net[key] end
  return case
end

-- ---- Running a case -----------------------------------------------------------------------------

local SUMMARIES = {
  always = "'always' condition became false: %s",
  never = "'never' condition became true: %s",
  eventually = "'eventually' condition timed out: %s",
  error = "error: %s",
  checker = "checker violation: %s",
}

-- `signature` is the same for failures that the shrinker may treat as the same bug.
local function new_failure(kind, subject, detail)
  local is_eventually = kind == "eventually"
  return aliases.install(aliases.result_fields.scenario, {
    kind = kind, subject = subject, detail = detail, summary = SUMMARIES[kind]:format(subject),
    signature = kind .. " " .. (detail and preserve.mask(detail:match "^[^\n]*") or subject),
    is_liveness = is_eventually, needs_control = is_eventually,
  })
end

local function condition_error(kind, condition, problem)
  local failure = new_failure("error", condition.name, problem)
  failure.summary = ("error in '%s' condition: %s"):format(kind, condition.name)
  failure.is_in_condition = true
  return failure
end

-- Evaluates the scenario's "always", "never" or "eventually" conditions, according to `kind`.
-- Returns a failure for the first that is not met, or nil.
local function check_conditions(run, kind)
  local expected = kind ~= "never"
  for _, condition in ipairs(run[kind]) do
    local ok, value = pcall(condition.test, run.channels, run.sim)
    if not ok then return condition_error(kind, condition, tostring(value)) end
    if (value and true or false) ~= expected then return new_failure(kind, condition.name) end
  end
end

-- Returns a member's handlers, and the list to which they append the delivered bodies.
local function handlers(run, name)
  local spec, received = run.spec, {}
  local on = spec.on and spec.on(name, run.channels) or {}
  local message = on.message
  if not on.batch then
    on.message = function(msg)
      received[#received + 1] = msg.body
      if message then message(msg) end
    end
  end
  return run.meter and run.meter:handlers(name, on) or on, received
end

-- Runs until time `goal`, until the optional function `is_done` returns true, or until an `always`
-- or `never` condition fails. Returns the failure.
local function advance(run, goal, is_done)
  local world, failure = run.sim.world, nil
  local function holds()
    if run.meter then run.meter:on_step() end
    failure = check_conditions(run, "always") or check_conditions(run, "never")
    return not failure
  end
  local is_observed = run.meter or #run.always + #run.never > 0
  world:drive(goal, false, is_done, is_observed and { once = true, again = holds })
  world:raise_errors()
  -- Check once more, because world:drive does not call holds() if it had nothing to execute.
  if not failure then holds() end
  return failure
end

local function is_group_formed(run)
  for _, name in ipairs(run.case.members) do
    local view = run.channels[name]:view()
    if not view or #view.members ~= #run.case.members then return false end
  end
  return true
end

local function join_members(run)
  local case, spec = run.case, run.spec
  function run.join(name)
    local on, received = handlers(run, name)
    local stack = spec.stacks[name] or spec.stack
    local channel, code, detail = run.sim:join("scenario", { stack = stack, with = spec.with,
      name = name, on = on })
    if not channel then
      errors.raise("scenario: member '%s' cannot join: %s, %s", name, code, tostring(detail))
    end
    if not run.channels[name] then table.insert(run.names, name) end
    run.channels[name], channel.received = channel, received
    if run.meter then run.meter:on_join(channel) end
    return channel
  end
  for _, name in ipairs(case.members) do run.join(name) end
  for _ = 1, checkers.provides(spec.stack, "view") and JOIN_POLLS or 1 do
    if is_group_formed(run) then break end
    run.sim:run(JOIN_POLL_INTERVAL)
  end
  run.sim:set(case.net)
end

-- Heals the network and waits for the `eventually` conditions. Returns a failure or nil.
local function await_eventually(run, now)
  local spec, sim = run.spec, run.sim
  sim:heal()
  sim:set(NO_FAULTS)
  local goal = now + quantity.ns(spec.within or "30s")
  repeat
    local failure = check_conditions(run, "eventually")
    if failure and (failure.kind == "error" or now >= goal) then return failure end
    if failure then
      now = math.min(now + EVENTUALLY_POLL_NS, goal)
      local other = advance(run, now)
      if other then return other end
    end
  until not failure
  return advance(run, now + quantity.ns(spec.holds_for or "1s"))
end

-- Runs the schedule, which ends at time `goal`, as the measured period of scenario.compare. The
-- faults continue while the last messages are delivered. Returns a failure or nil.
local function advance_measured(run, goal)
  local meter = run.meter
  if checkers.provides(run.spec.stack, "view") and not is_group_formed(run) then
    return new_failure("error", "the members did not form one group")
  end
  meter:on_start(run.sim)
  local failure = advance(run, goal)
    or advance(run, goal + meter.drain, function() return meter:is_drained() end)
  if not failure then meter:on_stop(run.channels) end
  return failure
end

-- Returns the Lua layers of the open members that have the operation check_complete.
local function final_checkers(run)
  local layers = {}
  for _, name in ipairs(run.names) do
    local channel = run.channels[name]
    for _, layer in ipairs(channel:is_open() and channel.stack:layers() or {}) do
      local instance = lua_layer.instance(attribute.layer(channel, layer))
      if instance and instance.class.ops.check_complete then
        layers[#layers + 1] = channel.stack[layer]
      end
    end
  end
  return layers
end

-- Waits until no message is in flight, for at most `within`, and runs the checkers' final checks.
local function check_complete(run)
  if not final_checkers(run)[1] then return end
  local sim = run.sim
  sim.world:drive(sim:now() + quantity.ns(run.spec.within or "30s"), true)
  sim.world:raise_errors()
  run.violations_before_end = #sim:violations()
  for _, layer in ipairs(final_checkers(run)) do layer:check_complete() end
end

local function first_violation(run)
  local first = run.sim:violation_records()[1]
  if not first then return nil end
  local failure = new_failure("checker", first.member .. " " .. first.layer, first.text)
  -- A step that calls check_complete is like `eventually`: it fails if it comes too early.
  for _, step in ipairs(run.case.steps) do
    if step[1] == "op" and step[4] == "check_complete" then failure.needs_control = true end
  end
  failure.is_liveness = failure.needs_control or run.violations_before_end == 0
  return failure
end

-- Runs one test case in a new simulation. Returns the failure (nil if it passed) and a table with
-- the simulation and its channels. The caller must close that table's `sim`.
local function run_case(spec, case, options)
  local latency = case.net.latency or "1ms"
  local run = { spec = spec, case = case, channels = {}, names = {}, meter = options.meter,
    always = conditions(spec.always), never = conditions(spec.never),
    eventually = conditions(spec.eventually) }
  run.sim = Sim.new { seed = case.seed, latency = latency, direct = spec.direct,
    mtu = case.net.mtu, buffer = case.net.buffer, -- Members read these two when they join.
    log = options.log, record = options.record, report = options.report }
  local failure
  local ok, problem = xpcall(function()
    join_members(run)
    local start, last = run.sim:now(), 0
    run.start = start
    for _, step in ipairs(case.steps) do
      last = math.max(last, step.at)
      run.sim:spawn(function()
        run.sim.world:wait(run.sim.world:waiter(), step.at)
        schedule.perform(step, run)
      end)
    end
    failure = (run.meter and advance_measured or advance)(run, start + last)
      or await_eventually(run, run.sim:now())
    if not failure then check_complete(run) end
  end, errors.traceback)
  failure = failure or first_violation(run)
  if not ok and not failure then
    failure = new_failure("error", problem:match "^[^\n]*", problem)
  end
  if failure then failure.at, failure.outcome = run.sim:now(), preserve.outcome(run.channels) end
  return failure, run
end

-- Returns the failure of a case, or nil if it passes.
local function try_case(spec, case)
  local failure, run = run_case(spec, case, {})
  run.sim:close()
  return failure
end

-- ---- Diagnostics --------------------------------------------------------------------------------

local function rerun_command(seed)
  local _, file = errors.where()
  -- Suggest `neap run` if it started this script, because plain busted might not find Neap.
  local launcher = arg and arg.launcher or package.loaded.busted and "busted" or "neap run"
  return ("NEAP_SEED=%d %s %s"):format(seed, launcher, file)
end

-- Returns a ladder diagram of the latest packets, omitting those sent before the schedule started.
local function draw_ladder(run)
  local packets = {}
  for _, packet in ipairs(run.sim:log()) do
    if packet.sent >= (run.start or 0) then packets[#packets + 1] = packet end
  end
  return ladder.text(packets, run.names, { last = LADDER_PACKETS })
end

-- Returns the diagnosis from neap.why if the group is stuck at the end of the simulation, or nil.
local function explain_stall(run)
  for _, name in ipairs(run.names) do
    local member = run.channels[name]
    if member:is_open() then
      local ok, answer = pcall(require "neap.why", nil, member)
      return ok and answer.stuck and "why: " .. tostring(answer) or nil
    end
  end
end

-- Reruns a case with a packet log, and writes its recording and report. Returns the table
-- { case, recording, report }, the failure, and the lines that describe the end of the run.
local function document(spec, case, suffix)
  local base = os.tmpname()
  local files = { case = case, recording = base .. ".run" }
  local failure, run = run_case(spec, case,
    { log = LOG_PACKETS, record = files.recording, report = true })
  local lines = { draw_ladder(run), (explain_stall(run)) }
  local path = type(spec.report) == "string" and spec.report or base .. ".html"
  path = path:gsub("%.?%w*$", suffix .. "%0", 1)
  if spec.report ~= false and run.sim:report(path) then files.report = path end
  run.sim:close()
  os.remove(base)
  return files, failure, table.concat(lines, "\n")
end

-- Sets the fields of a failure that describe it. `reason` says why it was not shrunk.
local function add_diagnostics(spec, failure, original_case, reason)
  local case = failure.case
  local files, minimized, ending = document(spec, case, "")
  minimized = minimized or failure
  failure.recording, failure.report = files.recording, files.report
  failure.original = case.is_reduced and document(spec, original_case, "-original") or files
  local lines = {
    ("%s: seed %d, at %s: %s"):format(spec[1], case.seed,
      quantity.short(quantity.time(minimized.at)), minimized.summary),
  }
  local function add(label, value) lines[#lines + 1] = value and label .. value end
  if minimized.detail ~= minimized.subject then
    add("", minimized.detail and errors.trimmed(minimized.detail))
  end
  add(("members %s; "):format(table.concat(case.members, " ")),
    reason and ("not shrunk, because %s:"):format(reason)
    or ("shrunk to %d of %d steps, in %d runs:"):format(#case.steps, case.original_steps,
      case.tries))
  add("", schedule.text(case.steps, "  "))
  add("  net = ", next(case.net) and Recorder.text(case.net))
  add("", ending)
  add("report: ", files.report)
  add("to replay: neap replay ", files.recording)
  if case.is_reduced then
    add("report before shrinking: ", failure.original.report)
    add("to replay the run before shrinking: neap replay ", failure.original.recording)
  end
  failure.diagnosis = table.concat(lines, "\n")
  failure.text = failure.diagnosis .. "\nto reproduce: " .. rerun_command(case.seed)
end

-- ---- Entry points -------------------------------------------------------------------------------

local function with_checkers(spec)
  local copy = keys.copy(spec)
  local function prepare(stack)
    if spec.checkers ~= false then stack = checkers.add_to(stack) end
    -- Validate the stack now, so that a configuration error is not reported as a failing seed.
    stacks.prepare(stack, spec.with)
    return stack
  end
  copy.stack, copy.stacks = prepare(spec.stack or "lan"), {}
  for _, name in ipairs(keys.sorted(spec.stacks or {})) do
    copy.stacks[name] = prepare(spec.stacks[name])
  end
  return copy
end

local function prepare(spec)
  check_spec(spec)
  return with_checkers(spec)
end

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
  return compare(options, { OPTIONS = OPTIONS, DEFAULT_MEMBERS = DEFAULT_MEMBERS,
    prepare = prepare, seeds_of = seeds_of, new_case = new_case, run_case = run_case })
end

--- Like `scenario`, but returns a failure instead of raising it.
--- An invalid definition or stack still raises an error.
---@api scenario.try
---@param spec neap.ScenarioOptions
---@return neap.ScenarioFailure|nil failure for the first seed that fails; nil if all pass
function scenario.try(spec)
  spec = prepare(aliases.translate(aliases.options.scenario, spec))
  for _, seed in ipairs(seeds_of(spec.seeds)) do
    local case = new_case(spec, seed)
    local failure = try_case(spec, case)
    if failure then
      local limit, fails, reason = spec.shrink or DEFAULT_SHRINK_RUNS, nil, "'shrink' is 0"
      if limit > 0 then
        fails, reason = preserve.judge(case, failure, function(other)
          return try_case(spec, other)
        end)
      end
      failure.seed, failure.case = seed, shrink.case(case, fails, fails and limit or 0)
      add_diagnostics(spec, failure, case, reason)
      return failure
    end
  end
end

--- Runs a schedule against a simulated group for many seeds and checks conditions.
--- A run fails if a condition is not met, a checker reports a violation or an error is raised. The
--- failing schedule is shrunk and raised as an error, with the seed, a ladder diagram, and the
--- paths of a report and a recording of both the shrunk and the original run. Works in busted specs
--- and in plain scripts.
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
return setmetatable(scenario, { __call = function(_, spec)
  local failure = scenario.try(spec)
  if failure then error(failure.text, 0) end
end })
