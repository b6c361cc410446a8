-- Checks all states of a Lua layer within bounds. csrc/explore/README.md describes the design.
--
-- A violation counts only once the whole engine has repeated it in manual mode.

--- The bounds of an exhaustive check. Each counts for the whole group. Those that are omitted are
--- raised in turn, until `search.time` is up or the check uses 2 GB of memory.
---
--- The check takes up to 8 members, by default three. It tests `always`, `never`, `sometimes`, the
--- workload, and the layer's `check`, errors and self:violation. `seeds` and `model` have no
--- effect, and `search.max_faults` limits the restarts. Before it calls a state stuck, all messages
--- in flight are lost, if the network may lose any. A state from which a bound is reached is not
--- stuck, and the workload "log" has no such test.
---
--- It refuses, by name, whatever it cannot follow:
---
--- - self:now, views, events, stores, held messages, addresses, and the callbacks `up`, `down`,
---   `event`, `end_turn` and `peer`. timer:due only tells whether the timer is running.
--- - Changes of variables outside `self`, also in a condition, and `os`, `io`, `math.random` or the
---   FFI.
--- - State that holds coroutines, weak tables or FFI objects. Closures and metatables are fine.
--- - Reading a counter other than to raise it. Counters are no part of a state, but gauges are.
--- - self:others. Compare members in a condition, or keep copies of plain data in self:shared.
--- - A random choice that matters in the first call of `open`.
--- - The checkers of what the layer `provides`; set `checkers = false`.
--- - The workload "convergence", the fault "wipe", `search.vary`, and programs.
---
--- It does not notice if a layer depends on `#` of a table with holes, which Lua leaves undefined.
---@class neap.ExhaustiveOptions: NeapStrict
---@field requests? integer sends of the application, at any members
---@field timeouts? integer Timers that fire. If messages may be duplicated and reordered, one that
---  only repeats messages does not count.
---@field restarts? integer
---@field duplicates? integer Copies of messages, if links keep the order. Others have no bound.
---@field limit? fun(layer: neap.Layer): any Gets the `self` of a member. The check does not take a
---  step after which it returns false or nil.

local C = require "neap.base.cdef"
local Confinement = require "neap.scenario.exhaustive.confine"
local Group = require "neap.scenario.group"
local Levels = require "neap.scenario.exhaustive.levels"
local Monitors = require "neap.scenario.exhaustive.monitors"
local Moves = require "neap.scenario.exhaustive.moves"
local Options = require "neap.base.options"
local argument = require "neap.base.argument"
local core = require "neap.core"
local errors = require "neap.base.errors"
local keys = require "neap.base.keys"
local new_progress = require "neap.runtime.progress"
local runner = require "neap.scenario.runner"
local schedule = require "neap.sim.schedule"
local search = require "neap.scenario.search"
local trace = require "neap.scenario.exhaustive.trace"
local verdict = require "neap.scenario.exhaustive.verdict"
local watchdog = require "neap.scenario.watchdog"

local exhaustive = {}

--- The reductions, which specs and benchmarks switch off.
exhaustive.reductions = { spent = true, eager = true }
--- For specs: if set, it is called with the ids of each combination of local states, once.
---@type fun(moves: scenario.Moves, ...: integer)?
exhaustive.on_local_states = nil

local OPTIONS = { requests = "number", timeouts = "number", restarts = "number",
  duplicates = "number", limit = "function" }
local DEFAULT_TIME_NS = 60e9
local WORK_PER_STATE = 32 -- More than usual. A search may also work without finding states.
local SLICE_WORK = 100000 -- A few hundredths of a second.
local CALLS_PER_TICK = 64 -- Questions and steps between two looks at the clock.
local SPARE_SECONDS = 10 -- For the watchdog: a table of millions of states takes long to grow.
local QUIET_SECONDS = 2
local FAULTS = { "loss", "duplicate", "reorder", "restart" }

-- ---- Options ----

local function members_of(spec) return assert(spec.members or runner.DEFAULT_MEMBERS) end

local function read_options(spec, plan)
  local options = Options.check("exhaustive", spec.exhaustive ~= true and spec.exhaustive or {},
    OPTIONS)
  for _, name in ipairs(verdict.BOUNDS) do
    argument.integer("exhaustive", ("option '%s'"):format(name), options[name] or 0, 0,
      C.NEAP_BOUND_MAX + 1)
  end
  if (options.restarts or 0) > 0 and not plan.allowed.restart then
    errors.raise "exhaustive: option 'restarts' needs the fault 'restart' in search.faults"
  end
  if plan.allowed.wipe then Group.decline "the fault 'wipe'" end
  if spec.search.vary then Group.decline "search.vary; check each value with 'with'" end
  if spec.history then Group.decline "the option 'history'" end
  if #members_of(spec) > C.NEAP_GRAPH_MEMBERS_MAX then
    Group.decline(("more than %d members"):format(C.NEAP_GRAPH_MEMBERS_MAX))
  end
  return options
end

-- Returns the bounds by name. `values` is a list, as in a level.
local function named_bounds(self, values)
  local graph, bounds = self.graph, {}
  for index, name in ipairs(verdict.BOUNDS) do bounds[name] = values[index] end
  if not (self.monitors.draw or self.monitors.has_default_requests) then bounds.requests = nil end
  if not graph.restart then bounds.restarts = nil end
  if graph.reorder or not graph.duplicate then bounds.duplicates = nil end
  return bounds
end

-- ---- Searching ----

local function memory_of(self)
  local bytes = C.neap_graph_bytes(self.graph) + collectgarbage "count" * 1024
  for _, level in ipairs(self.levels.open) do
    if level.search then bytes = bytes + C.neap_search_bytes(level.search) end
  end
  return bytes
end

local function is_failure(s)
  return s.status == C.NEAP_SEARCH_VIOLATION or s.status == C.NEAP_SEARCH_STUCK
end

-- Shows the progress. Ends the check, by raising an error, if it is out of time or memory.
local function tick(self)
  if core.guard_interrupted() then error("interrupted", 0) end
  watchdog.watch(nil, SPARE_SECONDS)
  local elapsed, bytes, running = core.monotonic_clock() - self.start, memory_of(self), self.level
  if running and is_failure(running.search) then return end -- Only its trace is left to build.
  if elapsed >= self.time then error { ended_by = "time" } end
  if bytes >= verdict.max_bytes then error { ended_by = "memory" } end
  if not running then return end
  self.show(elapsed, self.time, ("%s: %s states so far, depth %d, %d MB"):format(
    verdict.bounds_text(named_bounds(self, running.bounds)),
    verdict.number(running.search.states.count), running.search.depth, bytes / 1e6))
end

local function new_answerer(self)
  local moves, monitors = self.moves, self.monitors
  local answers = {
    [C.NEAP_ASK_MOVES] = function(state, input, monitor)
      local list = moves:list(moves.states[state], input,
        monitor > 0 and monitors.list[monitor].shared or nil)
      return list and moves:list_id(list) or 0
    end,
    [C.NEAP_ASK_REQUESTS] = function(monitor, member)
      return moves:list_id(monitors:requests(monitor, self.group.members[member + 1]))
    end,
    [C.NEAP_ASK_OBSERVE] = function(monitor, event)
      return monitors:observe(monitor, moves.events[event])
    end,
    [C.NEAP_ASK_WAITS] = function(monitor) return monitors:waits(monitor) and 1 or 0 end,
    [C.NEAP_ASK_HOLDS] = function(...)
      if exhaustive.on_local_states then exhaustive.on_local_states(moves, ...) end
      return monitors:holds(...) and 1 or 0
    end,
  }
  return function(question, ...)
    moves.tick()
    return answers[question](...)
  end
end

-- Computes the start of each member. Returns the monitor after that, which is 0 for a violation.
local function start_members(self)
  local moves, monitor = self.moves, 1
  for rank, member in ipairs(self.group.members) do
    local blank = { member = member, id = 0 }
    local list = moves:list(blank, Moves.START, self.monitors.list[monitor].shared)
    if list[2] then Group.decline "a random choice that matters in the first call of 'open'" end
    self.starts[rank] = { member = member, state = blank, input = Moves.START, move = list[1] }
    local event = moves.events[moves:item(list[1], C.NEAP_MOVE_EVENT)]
    if event then monitor = self.monitors:observe(monitor, event) end
    if monitor == 0 then return 0 end
    if moves:item(list[1], C.NEAP_MOVE_LOCAL) == 0 then
      errors.raise("exhaustive: 'limit' is false for %s from the start", member.name)
    end
  end
  return monitor
end

local function new_search(self, level)
  local s = C.neap_search_new(self.graph)
  for index, bound in ipairs(level.bounds) do s.bounds[index - 1] = bound end
  for rank, step in ipairs(self.starts) do s.start[rank - 1] = step.move end
  s.monitor, s.finds_stuck = self.monitor, self.spec.workload ~= nil
  -- On a link that neither loses nor reorders, a trace must deliver even the spent messages.
  s.drops_spent = exhaustive.reductions.spent and (self.graph.loss or self.graph.reorder)
  s.sends_eagerly = exhaustive.reductions.eager
  return s
end

-- Notes what the moves of a complete search have sent and delivered.
local function note_coverage(self, taken)
  local moves = self.moves
  for id = C.NEAP_INTERN_FIRST, taken.used, 2 do -- Each entry is a length and a move.
    local event = moves.events[moves:item(taken.words[id], C.NEAP_MOVE_EVENT)]
    self.has_delivered = self.has_delivered or event and event[1] ~= nil
    for _, sent in ipairs(moves:sent_by(taken.words[id])) do
      self.is_sent[moves.inputs[sent].kind] = true
    end
  end
end

local function finish_level(self, level)
  local s = level.search
  level.states = s.states.count
  level.bytes = C.neap_search_bytes(s) + C.neap_graph_bytes(self.graph)
  level.is_limited, level.has_skipped_repeat = s.is_limited, s.has_skipped_repeat
  if not s.is_cut[C.NEAP_BOUND_WIDTH] then note_coverage(self, s.taken) end
  self.levels:pass(level, s.is_cut)
  level.search, self.level = nil, nil
  C.neap_search_free(s)
end

-- Runs the levels until none is left. Returns the first that fails, if any.
local function run_levels(self)
  local answer = new_answerer(self)
  for level in Levels.next, self.levels do
    local s, work = level.search or new_search(self, level), self.graph.work
    level.search, self.level = s, level
    core.search_run(s, SLICE_WORK, answer)
    self.confinement:verify()
    level.work = (level.work or 0) + tonumber(self.graph.work - work)
    level.size = math.max(s.states.count, level.work / WORK_PER_STATE)
    if is_failure(s) then return level end
    level.has_overflowed = s.status == C.NEAP_SEARCH_OVERFLOW
    if s.status == C.NEAP_SEARCH_PASSED then finish_level(self, level) end
    if self.levels:next() then tick(self) end
  end
end

-- ---- Results ----

-- Returns the case that repeats a failure. `level` is nil if a member fails to start.
local function case_of(self, level)
  local steps, s = keys.copy(self.starts), level and level.search
  for index = 0, s and s.trace_length - 1 or -1 do
    local step = s.trace[index]
    table.insert(steps, { member = self.group.members[step.member + 1], input = step.input,
      state = self.moves.states[step["local"]], move = step.move, is_eager = step.is_eager })
  end
  local case = search.manual_case(self.spec, self.plan, 1, self.group,
    trace.to_schedule(self.moves, self.monitors, steps))
  case.ends_after_steps = not (s and s.status == C.NEAP_SEARCH_STUCK)
  case.origin = "found by the exhaustive check"
  return case
end

local function list_assumptions(self, levels)
  local set = keys.copy(self.assumptions)
  for _, level in ipairs(levels) do
    if level.is_limited then set["no member leaves the states that 'limit' allows"] = true end
    if level.has_skipped_repeat then
      set["a member does not repeat a message to itself that is still waiting"] = true
    end
  end
  return keys.sorted(set)
end

local function list_unsent(self)
  local list = {}
  for _, kind in ipairs(self.group.class.kinds) do
    if not self.is_sent[kind] then table.insert(list, kind) end
  end
  return list
end

local function summarize(self, ended_by)
  local spec, largest = self.spec, self.levels:largest()
  local summary = { title = spec[1], seconds = (core.monotonic_clock() - self.start) / 1e9,
    ended_by = ended_by, members = self.monitors.names, faults = {}, bounds = {}, unchecked = {},
    assumptions = list_assumptions(self, largest), unsent = list_unsent(self) }
  for _, name in ipairs(FAULTS) do
    if self.graph[name] then table.insert(summary.faults, name) end
  end
  for index, level in ipairs(largest) do
    summary.bounds[index] = named_bounds(self, level.covers)
    summary.bounds[index].states, summary.bounds[index].bytes = level.states, level.bytes
  end
  if spec.eventually then table.insert(summary.unchecked, "'eventually'") end
  if self.plan.allowed.crash and self.monitors.conditions[1] then
    table.insert(summary.unchecked, "conditions after a 'crash'")
  end
  if self.group.class.ops.check_complete then table.insert(summary.unchecked, "check_complete") end
  return verdict.summary(summary)
end

-- Returns a summary, or a failure if the levels that have passed prove too little.
local function conclude(self, ended_by)
  local summary = summarize(self, ended_by)
  if not summary.bounds[1] then
    local level = self.levels.open[1]
    local bounds = named_bounds(self, level.bounds)
    bounds.states = level.search and level.search.states.count or 0
    return verdict.incomplete(self.moves, self.monitors, bounds, ended_by)
  end
  local bounds_lines = verdict.details(summary)
  local missing = #summary.unsent == #self.group.class.kinds and "no message was sent"
    or self.spec.workload and not self.has_delivered and "no member delivered anything"
  if missing then
    return { kind = "untested", subject = missing, detail = bounds_lines,
      summary = ("nothing was tested: %s within the bounds"):format(missing) }
  end
  for _, condition in ipairs(self.monitors.conditions) do
    if condition.kind == "sometimes" and not condition.is_reached then
      return { kind = "sometimes", subject = condition.name, detail = bounds_lines,
        summary = "'sometimes' condition was never true within the bounds: " .. condition.name }
    end
  end
  return summary
end

-- ---- One check ----

local function prepare(self, options, tracks_received)
  local spec, graph, faults = self.spec, self.graph, self.plan.link_faults
  self.group = Group.new(spec, members_of(spec))
  self.confinement = Confinement.new(self.group)
  self.moves = Moves.new(self.group, graph, self.confinement, self.assumptions)
  self.moves.limit, self.moves.tracks_received = options.limit, tracks_received
  self.moves.may_restart = self.plan.allowed.restart and options.restarts ~= 0
  local calls = 0
  function self.moves.tick()
    calls = calls + 1
    if calls % CALLS_PER_TICK == 0 and self.level then tick(self) end
  end
  self.monitors = Monitors.new(spec, self.moves)
  graph.members, graph.restart = #self.group.members, self.plan.allowed.restart == true
  graph.loss, graph.duplicate = faults.loss == true, faults.duplicate == true
  graph.reorder = faults.reorder == true
  graph.has_conditions = (self.monitors.conditions[1] or exhaustive.on_local_states) ~= nil
  self.confinement:start { spec.always, spec.never, spec.sometimes, self.monitors.draw,
    options.limit }
  local most = C.NEAP_BOUND_MAX --[[@as integer]]
  local min = { 1, 0, 0, 0, 0 } -- One request, in a narrow search.
  local max = { most, most, math.min(spec.search.max_faults or most, most), most, 1 }
  for index, name in ipairs(verdict.BOUNDS) do
    min[index], max[index] = options[name] or min[index], options[name] or max[index]
  end
  self.levels = Levels.new(min, max)
end

-- Returns a summary or a failure, or else the case that the engine must confirm.
local function explore(self, tracks_received)
  prepare(self, read_options(self.spec, self.plan), tracks_received)
  self.monitor = start_members(self)
  if self.monitor == 0 then return nil, case_of(self) end
  local ok, result = pcall(run_levels, self)
  if not ok and not (type(result) == "table" and result.ended_by) then error(result, 0) end
  if ok and result then return nil, case_of(self, result) end
  if not ok then return conclude(self, result.ended_by) end
  return conclude(self, self.levels.open[1] and "messages" or "bounds")
end

local function close(self)
  self.show()
  for _, level in ipairs(self.levels and self.levels.open or {}) do
    if level.search then C.neap_search_free(level.search) end
  end
  C.neap_graph_free(self.graph)
  if self.confinement then self.confinement:close() end
  if self.group then self.group:close() end
end

local function confirm(spec, case, problem)
  local failure = runner.try_case(spec, case)
  if not failure then
    local lines = {}
    for index, step in ipairs(case.steps) do lines[index] = schedule.line(step) end
    table.insert(lines, 1, problem or "the steps:")
    return { kind = "incomplete", subject = "unconfirmed", detail = table.concat(lines, "\n"),
      summary = "the check is incomplete, so this is no pass: these steps fail in the check, but "
        .. "not on the whole engine" }
  elseif not case.ends_after_steps and failure.is_liveness then
    failure.kind = "stuck"
    failure.note = "stuck: after these steps, no order of messages and timers answers the workload"
  end
  return failure, case
end

--- Checks a scenario. Raises an error for an invalid option, and for what it cannot check.
---@param spec table result of runner.prepare
---@param plan table result of search.plan
---@param tracks_received? boolean makes the members' lists `received` part of their states
---@return table result a failure, which has a `kind`, or a neap.ExhaustiveSummary
---@return table? case the manual steps, if the failure has any
function exhaustive.check(spec, plan, tracks_received)
  local self = { spec = spec, plan = plan, graph = C.neap_graph_new(), assumptions = {},
    starts = {}, is_sent = {}, start = core.monotonic_clock(), time = plan.time or DEFAULT_TIME_NS,
    show = plan.progress and new_progress("checking", QUIET_SECONDS) or function() end }
  local ok, result, case = pcall(explore, self, tracks_received)
  close(self)
  if ok and case then return confirm(spec, case, self.moves.problem) end
  if ok and result then return result end
  if result == Monitors.NEEDS_RECEIVED then return exhaustive.check(spec, plan, true) end
  if type(result) == "table" and result.declined then
    local step = self.moves and self.moves:describe_step()
    errors.raise("%s: the exhaustive check does not support %s%s", spec[1], result.declined,
      step and (" (when %s)"):format(step) or "")
  end
  error(result, 0)
end

return exhaustive
