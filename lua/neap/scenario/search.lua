-- The fault search: draws the network, the workload and the faults of a scenario from a seed.
--
-- Faults at uniformly random times rarely hit the short moments in which a protocol is vulnerable,
-- such as just after an election. So each fault waits for a "trigger", a change of a metric of the
-- layers under test, and then hits the member at which it changed. Each run uses only a few kinds
-- of fault and half of the triggers (Groce et al., "Swarm Testing", 2012), which makes a particular
-- sequence of them likely. There are three forms of run:
--
--   chain   Faults follow each other at about one per period, mostly partitions. This builds up
--           runs that diverge over several rounds of the protocol.
--   burst   A short run of three members, in which any change may bring a fault. One member is
--           restarted, mostly just after the packet that tells the others of the change, and the
--           rest are held up. This finds races within a round, and state that is not durable.
--   rounds  Each round has its own partition and blocked kinds of message, and may end with a
--           restart (Bano et al., "Twins", 2021; Dragoi et al., "Testing Consensus Implementations
--           Using Communication Closure", 2020). This finds what takes several faults at once.
--
-- Times are multiples of the `period`, and ranges are log-uniform. The constants were chosen on the
-- subjects in spec/long/search, and `make long WHAT=search` measures their effect.
--
-- Invariant: a fault is an ordinary timed step, and watching a trigger changes nothing. A run with
-- the recorded steps as its schedule is therefore identical, and can be shrunk.

--- The limits of a fault search. The defaults come from the declarations of the layers under test.
---@class neap.SearchOptions: NeapStrict
---@field layers? string[] The layers under test (default: your own, or else all of them). Changes
---  of their gauges and counters trigger faults, and fault rules match their header types.
---@field faults? string The kinds of fault, separated by spaces. The default is "loss duplicate
---  reorder jitter isolate minority cut pause restart drop delay", and "crash" unless `always`,
---  `never` or `sometimes` is given. There are also "wipe" and "drift". A crash is final, and
---  conditions no longer get that member. Crashes and wipes together hit only a minority.
---@field max_faults? integer most faults or rounds in a run, apart from network settings
---  (default 15)
---@field period? neap.DurationLike The time scale of the protocol. The default is the longest
---  duration parameter of the layers (of the failure detectors, for a whole stack), or "1s". If it
---  is over 100 times the shortest, nine runs in ten use a period between the two.
---@field vary? table<string, any[]> Lists of values by "LAYER.PARAMETER", of which each run takes
---  one. By default, an integer parameter that the stack does not set is at its positive minimum in
---  half the runs. Of a whole stack, only the top layer is varied.
---@field workload? (fun(random: neap.Random, member: string, n: integer): neap.Step?)|false Returns
---  the nth step of the application. The default sends the requests of the scenario's `workload`,
---  or else multicasts "m1", "m2" and so on, unless the scenario has a `program`.
---@field budget? integer A run fails as a storm if it has this many simulation steps plus messages
---  within a simulated second, or in ever shorter times (default 200000).
---@field time? neap.DurationLike Real time after which no further run starts. Without `seeds`, the
---  search uses all of it. Without either, it ends after 2000 seeds or 60 s.
---@field jobs? integer number of processes (default: one per core)
---@field progress? boolean false hides the progress on standard error

local C = require "neap.base.cdef"
local Options = require "neap.base.options"
local Random = require "neap.sim.random"
local argument = require "neap.base.argument"
local attribute = require "neap.runtime.attribute"
local checkers = require "neap.stack.checkers"
local classes = require "neap.stack.classes"
local core = require "neap.core"
local errors = require "neap.base.errors"
local ffi = require "ffi"
local guarantees = require "neap.runtime.guarantees"
local introspect = require "neap.runtime.introspect"
local keys = require "neap.base.keys"
local manual = require "neap.sim.manual"
local member_names = require "neap.sim.names"
local quantity = require "neap.base.quantity"
local reference = require "neap.stack.reference"
local runner = require "neap.scenario.runner"
local schedule = require "neap.sim.schedule"
local stacks = require "neap.stack"
local suggest = require "neap.base.suggest"

local search = {}

local OPTIONS = { layers = "list", faults = "string", max_faults = "number", period = "any",
  vary = "table", workload = "function|boolean", budget = "number", jobs = "number",
  progress = "boolean", time = "any" }
local DEFAULT_FAULTS = "loss duplicate reorder jitter isolate minority cut pause restart drop delay"
local ALL_FAULTS = DEFAULT_FAULTS .. " crash wipe drift"
local DEFAULT_MAX_FAULTS = 15 -- More short runs find as much as fewer long ones, and shrink better.
local DEFAULT_BUDGET = 200000 -- Allows five members a heartbeat every millisecond.
local DEFAULT_PERIOD_NS = 1e9
-- The longest period of an ordinary run and of a slow one, in multiples of the shortest duration.
local MAX_SPREAD, MAX_SLOW_SPREAD = 100, 10000
local SLOW_RUN_INTERVAL, SLOW_RUN_FAULTS = 10, 3 -- Guesses that limit the cost of slow runs.
search.FIVE_MEMBERS = member_names.first(5)
local TRIGGER_PERIODS = 4 -- The wait for a trigger, after which a random member gets the fault.
local BURST_PERIODS, BURST_FAULTS, BURST_BREAKPOINTS = 10, 8, 24 -- These keep a burst cheap.
local MIN_GAP_NS = 2e3 -- By then, the step that was added last has run.
local RECOVERY_PERIODS = 20 -- A guess: a delayed message, and then several rounds.
local AWAITING_INTERVAL = 10 -- Few runs await the programs, since an endless one takes `within`.
local BLOCKED_SHARE, MAX_BLOCKED = 0.3, 3 -- Kinds in a round, on average. Guesses.
local MAX_ROUNDS = 30 -- A simulation has room for 256 rules.
local MAX_RULE_HITS = 10
-- A crash is final, so a run cannot consist of crashes. Instead, every nth run replaces one of its
-- faults, usually an early one, by a crash.
local CRASH_INTERVAL = 4
local WAITING_SHARE = 0.25 -- Of restarts. A guess: most races need a member that is back at once.
local MAX_DRIFT = 0.04 -- Two clocks then differ by less than 10%.

local function uniform(random) return random:below(1e6) / 1e6 end
local function log_uniform(random, low, high) return low * (high / low) ^ uniform(random) end
search.log_uniform = log_uniform
local function duration_text(ns) return ("%dus"):format(math.ceil(ns / 1e3)) end

-- ---- Faults -------------------------------------------------------------------------------------

-- Each function adds the steps of one fault at the member `name`. `others` is in random order.
-- It returns another kind if it has applied that instead, or "none".
local faults = {}

-- A fault in a burst must end before the protocol's timeouts start a new round.
local function fault_duration(self)
  return log_uniform(self.random, 0.1, self.mix.max_periods) * self.period
end

function faults.isolate(self, name, others)
  table.sort(others)
  self:add { "repartition", { name }, others }
end

function faults.minority(self, name, others)
  local minority = { name }
  while #minority + 1 < #others - 1 do table.insert(minority, table.remove(others)) end
  table.sort(minority)
  table.sort(others)
  self:add { "repartition", minority, others }
end

-- Cuts the links to some of the others, from them, or both.
function faults.cut(self, name, others)
  local direction = self.random:pick { "out", "in", "both" }
  self:add { "heal" }
  for index = 1, others[1] and self.random:between(1, direction == "both" and 1 or #others) or 0 do
    if direction ~= "in" then self:add { "cut", { from = name, to = others[index] } } end
    if direction ~= "out" then self:add { "cut", { from = others[index], to = name } } end
  end
end

function faults.heal(self) self:add { "heal" } end

function faults.pause(self, name)
  self:add { "pause", name }
  self:add({ "resume", name }, fault_duration(self))
end

function faults.restart(self, name)
  if self.plan.restarts_may_wait and self.random:chance(WAITING_SHARE) then
    self:add { "kill", name, { silent = self.random:chance(0.5) } }
    self:add({ "restart", name }, fault_duration(self))
  else
    self:add { "restart", name, { silent = true } }
  end
end

-- Only a minority of the members ever crash or lose their disks. Returns true if `name` is in it.
local function may_crash_or_wipe(self, name)
  local minority = self.crashed_or_wiped
  if 2 * (#keys.sorted(minority) + 1) < #self.mix.members then minority[name] = true end
  return minority[name]
end

function faults.crash(self, name, others)
  for _, member in ipairs(self.survivors) do -- Founding a raft cluster takes all of its voters.
    local channel = self.run.channels[member]
    if introspect.layer(channel, "raft") and channel.stack.raft.term == 0 then return "none" end
  end
  if not may_crash_or_wipe(self, name) then return "none" end
  self:add { "crash", name, { silent = self.random:chance(0.5) } }
  self.survivors = others
end

-- The member sleeps through a restart of the others, and then acts on what they had told it.
function faults.outlive(self, name, others)
  local duration = fault_duration(self)
  self:add { "pause", name }
  for index = 1, math.min(#others, self.mix.max_faults - self.fault_count) do
    self:add({ "restart", others[index], { silent = true } }, 0.9 * duration)
    self.fault_count = self.fault_count + 1
  end
  self:add({ "resume", name }, duration)
end

function faults.wipe(self, name)
  if may_crash_or_wipe(self, name) then self:add { "wipe", name } end
  faults.restart(self, name)
  return not self.crashed_or_wiped[name] and "restart"
end

function faults.drift(self, name)
  self:add { "drift", name, self.random:pick { 1 - MAX_DRIFT, 1 + MAX_DRIFT } }
end

local function new_rule(self, name)
  local rule = keys.copy(self.random:pick(self.plan.headers))
  rule[self.random:pick { "from", "to" }] = name
  rule.times = math.floor(log_uniform(self.random, 1, MAX_RULE_HITS + 1))
  return rule
end

function faults.drop(self, name) self:add { "drop", new_rule(self, name) } end

function faults.delay(self, name)
  local rule = new_rule(self, name)
  rule.by = duration_text(fault_duration(self))
  self:add { "delay", rule }
end

-- Delays the member's next few messages to another one, whatever their kind.
function faults.hold(self, name, others)
  self:add { "delay", { from = name, to = others[1], times = self.random:between(1, 3),
    by = duration_text(fault_duration(self)) } }
end

-- ---- Reading the declarations -------------------------------------------------------------------

-- Returns the layers, and whether they are the whole stack because nothing singles any out.
local function layers_under_test(description, names)
  local is_checker, candidates, chosen = {}, {}, {}
  for _, checker in ipairs(checkers.all()) do is_checker[checker.name] = true end
  for _, layer in ipairs(description.layers) do
    if not is_checker[layer.class.name] then
      table.insert(candidates, layer.name)
      candidates[layer.name] = layer
      if not names and classes.is_users(layer.class) then table.insert(chosen, layer) end
    end
  end
  for _, name in ipairs(names or {}) do
    table.insert(chosen, type(name) == "string" and candidates[name]
      or errors.raise("search: the stack has no layer '%s'%s", tostring(name),
        suggest.choices(tostring(name), { unpack(candidates) })))
  end
  if chosen[1] then return chosen, false end
  -- The transport's many counters say nothing about the state of a protocol.
  for index = 1, math.max(1, #candidates - 1) do chosen[index] = candidates[candidates[index]] end
  return chosen, true
end

local function is_valid(spec, varied)
  return not stacks.problems(spec.stack, runner.overrides(spec, spec.members, varied))[1]
end

-- Lists the numeric parameters of layers. Users need not tolerate other values of hidden ones.
local function read_parameters(layers)
  local list, parsed = {}, ffi.new "struct neap_value"
  for _, layer in ipairs(layers) do
    for _, attr in ipairs(reference.attributes(layer.class.class)) do
      local declared = C.neap_attr_find(layer.class.class, attr.name)
      local may_vary = attr.visibility ~= "hidden" and not declared.secret
      if attr.kind == "param" and attr.type == "number" and may_vary then
        local parameter = { id = layer.name .. "." .. attr.name, is_duration = attr.unit == "ns",
          value = tonumber(declared.value), min = tonumber(declared.min) }
        for _, setting in ipairs(layer.settings) do
          if setting.name == attr.name then
            attribute.parse(declared, setting.value, parsed)
            parameter.value, parameter.is_set = tonumber(parsed.number), true
          end
        end
        table.insert(list, parameter)
      end
    end
  end
  return list
end

local function default_vary(spec, layers)
  local vary = {}
  for _, p in ipairs(read_parameters(layers)) do
    local can_shrink = not p.is_duration and not p.is_set and p.min > 0 and p.min < p.value
    if can_shrink and is_valid(spec, { [p.id] = p.min }) then vary[p.id] = { p.min, p.value } end
  end
  return vary
end

-- A fault changes the membership if it outlasts the timeouts of these layers. Returns nil if none.
local function failure_detectors(layers)
  local list = {}
  for _, layer in ipairs(layers) do
    if guarantees.of(layer.class, "provides").suspicion then table.insert(list, layer) end
  end
  return list[1] and list
end

-- Faults must outlast the longest duration, but the shortest may be a heartbeat, which sets the
-- cost of a run. Returns the period, and if the two are far apart, a longer one for "slow" runs.
local function default_periods(layers)
  local durations = {}
  for _, p in ipairs(read_parameters(layers)) do
    -- Other values mean "auto" or "never".
    if p.is_duration and p.value > 0 and p.value < 2 ^ 53 then table.insert(durations, p.value) end
  end
  if not durations[1] then return DEFAULT_PERIOD_NS end
  local shortest = math.min(unpack(durations))
  local longest = math.min(math.max(unpack(durations)), MAX_SLOW_SPREAD * shortest)
  local period = math.floor(math.sqrt(shortest * longest))
  for _, ns in ipairs(durations) do
    if ns <= MAX_SPREAD * shortest then period = math.max(period, ns) end
  end
  return period, longest > period and longest or nil
end

-- Returns the plan for one seed, which differs if that has a slow run.
local function plan_of_seed(plan, seed)
  if not plan.slow_period or seed % SLOW_RUN_INTERVAL ~= 0 then return plan end
  local slow = keys.copy(plan)
  slow.period, slow.max_faults = plan.slow_period, math.min(plan.max_faults, SLOW_RUN_FAULTS)
  return slow
end

local function read_layer(plan, layer)
  local class = layer.class.class
  for _, attr in ipairs(reference.attributes(class)) do
    if attr.kind ~= "param" and attr.type ~= "text" then
      table.insert(plan.triggers, { layer = layer.name, name = attr.name })
      for index = 1, attr.values and #attr.values or 0 do
        table.insert(plan.triggers, { layer = layer.name, name = attr.name, becomes = index - 1 })
      end
    end
  end
  local index = 0
  while class.headers ~= nil and class.headers[index].name ~= nil do
    local header = class.headers[index]
    table.insert(plan.headers, { layer = ffi.string(header.name),
      type = header.label ~= nil and ffi.string(header.label) or nil })
    index = index + 1
  end
end

local function read_faults(text)
  local allowed = {}
  for kind in text:gmatch "%S+" do
    if not (" " .. ALL_FAULTS .. " "):find(" " .. kind .. " ", 1, true) then
      errors.raise("search: unknown fault '%s'; expected %s", kind, (ALL_FAULTS:gsub(" ", ", ")))
    end
    allowed[kind] = true
  end
  allowed.heal = allowed.isolate or allowed.minority or allowed.cut
  allowed.outlive, allowed.hold = allowed.pause and allowed.restart, allowed.delay
  return allowed
end

local function check_vary(spec, vary)
  for _, id in ipairs(keys.sorted(vary)) do
    if not tostring(id):find "^[%w_]+%.[%w_]+$" or type(vary[id]) ~= "table" or #vary[id] == 0 then
      errors.raise("search: option 'vary' must be like { [\"raft.batch\"] = { 1, 64 } }")
    end
    for _, value in ipairs(vary[id]) do
      stacks.prepare(spec.stack, runner.overrides(spec, spec.members, { [id] = value }))
    end
  end
  return vary
end

-- Returns the function that draws the steps of the application, or nil.
local function read_workload(spec, given)
  if type(given) == "function" then
    return function(random, member, n, run)
      run.is_in_workload = true -- Until add_request has validated the step.
      return given(random, member, n)
    end
  end
  if given == false or given == nil and spec.program and not spec.workload then return nil end
  return function(random, member, n, run)
    if not run.workload then return { "send", member, "m" .. n } end
    local body = run.workload:draw(random, run.channels[member])
    return body and { "send", member, body }
  end
end

--- Validates the option `search`, and completes it from the declarations of the layers.
---@param spec table result of runner.prepare
---@return table plan the options, and the lists `triggers` and `headers`
function search.plan(spec)
  if type(spec.search.workload) == "string" then
    errors.raise("search: write workload = %q beside 'search', not in it", spec.search.workload)
  end
  local options = Options.check("search", spec.search, OPTIONS)
  for _, name in ipairs { "max_faults", "budget", "jobs" } do
    argument.integer("search", ("option '%s'"):format(name), options[name] or 1, 1, 2 ^ 31)
  end
  local sees_members = spec.always or spec.never or spec.sometimes
  local default_faults = DEFAULT_FAULTS .. (sees_members and "" or " crash")
  local plan = { allowed = read_faults(options.faults or default_faults),
    triggers = {}, headers = {}, jobs = options.jobs, progress = options.progress ~= false,
    max_faults = options.max_faults or DEFAULT_MAX_FAULTS,
    budget = options.budget or DEFAULT_BUDGET, restarts_may_wait = not sees_members }
  if plan.allowed.crash and spec.members and #spec.members < 3 then
    if options.faults then
      errors.raise("search: the fault 'crash' hits only a minority, so it needs at least 3 "
        .. "members, got %d", #spec.members)
    end
    plan.allowed.crash = nil
  end
  if options.time ~= nil then
    local ok, ns = pcall(quantity.ns, options.time)
    plan.time = ok and ns > 0 and ns or errors.raise("search: option 'time' must be a positive "
      .. 'duration such as "30s", got %s', argument.describe(options.time))
  end
  local allowed = keys.copy(plan.allowed)
  for _, name in ipairs { "loss", "duplicate", "reorder" } do
    if tostring((spec.net or {})[name]):find "[1-9]" then allowed[name] = true end
  end
  plan.link_faults = { duplicate = allowed.duplicate, reorder = allowed.reorder or allowed.delay,
    loss = allowed.loss or allowed.drop or allowed.isolate or allowed.minority or allowed.cut }
  local description = stacks.prepare(spec.stack, runner.overrides(spec, spec.members)).description
  local layers, is_whole_stack = layers_under_test(description, options.layers)
  plan.layers = layers
  for _, layer in ipairs(layers) do read_layer(plan, layer) end
  plan.packet_sent = { layer = description.layers[#description.layers].name, name = "packets_sent" }
  plan.headers[1] = plan.headers[1] or {}
  plan.period = quantity.ns(options.period or 0)
  if plan.period == 0 then
    local detectors = is_whole_stack and failure_detectors(layers)
    plan.period, plan.slow_period = default_periods(detectors or layers)
  end
  -- The parameters of different layers constrain each other.
  plan.vary = options.vary and check_vary(spec, options.vary)
    or default_vary(spec, is_whole_stack and { layers[1] } or layers)
  plan.workload = read_workload(spec, options.workload)
  return plan
end

--- Returns the case that repeats the steps of a group (group.lua) in manual mode.
---@param spec table
---@param plan table result of search.plan
---@param seed integer
---@param group scenario.Group
---@param steps table[]
---@return table case
function search.manual_case(spec, plan, seed, group, steps)
  local case = runner.new_case(spec, seed)
  case.manual, case.steps = group.class.name, schedule.read(steps, manual.STEP_NS)
  case.net, case.link_faults = {}, plan.link_faults
  case.budget, case.ends_after_steps = plan.budget, true
  return case
end

-- ---- One run ------------------------------------------------------------------------------------

local Explorer = {}
Explorer.__index = Explorer

-- Schedules and records a step. Its time is in the future, so that a run in which it is scheduled
-- from the start executes it at the same point.
function Explorer:add(step, delay)
  local elapsed = self.run.sim:now() - self.run.start
  step.at = (math.floor((elapsed + (delay or 0)) / 1e3) + 1) * 1e3
  step.is_generated = true
  table.insert(self.steps, step)
  self.last = math.max(self.last, step.at)
  self.run.activity:start_step(step)
end

-- Adds the next step of the workload. The last steps of a run that is cut short mostly go to the
-- member that the last fault has hit.
function Explorer:add_request()
  local run, random = self.run, self.random
  local member = self.last_victim and random:chance(0.5) and self.last_victim
    or random:pick(self.survivors)
  self.sends = self.sends + 1
  local step = self.plan.workload(random, member, self.sends, run)
  step = step and schedule.read { step }[1]
  run.is_in_workload = nil
  if step then self:add(step) end
  local gap = random:chance(self.mix.race_share) and self.period / 100 or 2 * self.mix.send_gap
  self.next_send = self.next_send + MIN_GAP_NS + math.floor(uniform(random) * gap)
end

-- Runs for `ns` with the workload, or until `is_done` is true. Returns a failure or nil.
function Explorer:wait(ns, is_done)
  local run = self.run
  local goal = run.sim:now() + math.floor(ns)
  while self.plan.workload and self.sends < self.max_sends and run.start + self.next_send <= goal do
    local failure = runner.advance(run, run.start + self.next_send, is_done)
    if failure or is_done and is_done() then return failure end
    self:add_request()
  end
  return runner.advance(run, goal, is_done)
end

local function read_metric(channel, trigger)
  local layer = introspect.layer(channel, trigger.layer)
  local attr = layer and attribute.find(layer, trigger.name)
  return attr and attribute.number(layer, attr)
end

-- Waits until one of the triggers fires at one of the members, for at most `periods`. Returns a
-- failure or nil, and that member, if any.
function Explorer:await(triggers, members, periods)
  local run, watches, fired = self.run, {}, nil
  -- The breakpoints make the engine return at each change, which is cheaper than at each step.
  for _, trigger in ipairs(triggers) do
    for _, name in ipairs(members) do
      local id = core.stop_add(run.sim.handle, { "member", name, "layer", trigger.layer },
        { kind = C.NEAP_BREAK_ON_COUNTER, counter = trigger.name, test = C.NEAP_BREAK_IF_CHANGED })
      table.insert(watches, { trigger = trigger, name = name, id = id })
    end
  end
  local failure = self:wait(periods * self.period, function()
    for _, watch in ipairs(watches) do
      local value, old = read_metric(run.channels[watch.name], watch.trigger), watch.value
      if value and old and value ~= old and value == (watch.trigger.becomes or value) then
        fired = watch.name
      end
      watch.value = value
    end
    return fired
  end)
  for _, watch in ipairs(watches) do core.stop_clear(run.sim.handle, watch.id) end
  return failure, fired
end

function Explorer:apply(kind, name)
  local others = {}
  for _, other in ipairs(self.survivors) do
    local position = self.random:between(1, #others + 1)
    if other ~= name then table.insert(others, position, other) end
  end
  table.insert(self.run.case.faults, faults[kind](self, name, others) or kind)
end

-- Applies a fault of the given kind, if any, to a member, and counts it towards `max_faults`.
function Explorer:strike(kind, name)
  self.fault_count = self.fault_count + 1
  if self.fault_count == self.crash_number then kind = "crash" end
  if kind then self:apply(kind, name) end
  if self.mix.last_sends and self.fault_count >= self.mix.max_faults then
    self.max_sends = self.sends + self.mix.last_sends
    self.last_victim = keys.set(self.survivors)[name] and name
  end
end

-- The schedule phase of a chain. Returns a failure or nil.
function Explorer:inject_chain()
  local random, mix, period = self.random, self.mix, self.period
  while self.fault_count < mix.max_faults do
    local failure, name
    if mix.triggers[1] then
      failure, name = self:await({ random:pick(mix.triggers) }, self.survivors, TRIGGER_PERIODS)
    end
    if not mix.triggers[1] or random:chance(mix.late_share) then
      failure = failure or self:wait(uniform(random) * period)
    end
    if failure then return failure end
    self:strike(mix.kinds[1] and random:pick(mix.kinds), name or random:pick(self.survivors))
    failure = self:wait(uniform(random) * period)
    if failure then return failure end
  end
  return self:wait(period)
end

-- The schedule phase of a burst. Returns a failure or nil.
function Explorer:inject_burst()
  local random, mix, sim = self.random, self.mix, self.run.sim
  local victim = self.plan.allowed.restart and random:pick(mix.members)
  local failure = self:wait(mix.warm_up)
  local deadline = sim:now() + BURST_PERIODS * self.period
  while not failure and self.fault_count < mix.max_faults and sim:now() < deadline do
    local name
    failure, name = self:await(mix.triggers, self.survivors, TRIGGER_PERIODS)
    if not name then break end
    if random:chance(0.5) then
      if random:chance(name == victim and 0.75 or 0.5) then
        failure = failure or self:await({ self.plan.packet_sent }, { name }, 0.1)
      end
      if failure then break end
      self:strike(name == victim and "restart" or random:pick(mix.kinds), name)
      failure = self:wait(MIN_GAP_NS) -- A restart's own changes trigger nothing.
    end
  end
  return failure or self:wait(self.period)
end

-- Replaces the faults of the previous round.
function Explorer:start_round()
  local random = self.random
  self:add { "clear" }
  if self.plan.allowed.isolate then
    self:apply(random:chance(0.75) and "isolate" or "heal", random:pick(self.survivors))
  end
  for _, header in ipairs(self.plan.headers) do
    if random:chance(math.min(BLOCKED_SHARE, MAX_BLOCKED / #self.plan.headers)) then
      local rule = keys.copy(header)
      rule.to = random:chance(0.5) and random:pick(self.survivors) or nil
      self:add { "drop", rule }
      table.insert(self.run.case.faults, "drop")
    end
  end
end

-- The schedule phase of a run in rounds. Returns a failure or nil.
function Explorer:inject_rounds()
  local random, mix = self.random, self.mix
  while true do
    self:start_round()
    local failure = self:wait(log_uniform(random, 0.5, 2) * self.period)
    if failure or self.fault_count >= mix.max_faults then return failure end
    local name = random:pick(self.survivors)
    local restarts = self.plan.allowed.restart and random:chance(mix.restart_share)
    failure = restarts and self:await({ self.plan.packet_sent }, { name }, 0.5)
    if failure then return failure end
    self:strike(restarts and "restart", name)
  end
end

-- Runs the simulation of `seed` with a mix, and draws the steps from `random`.
local function run_mix(spec, plan, seed, mix, random)
  local case = runner.new_case(spec, seed)
  case.faults = {}
  case.members, case.net, case.varied, case.budget = mix.members, mix.net, mix.varied, plan.budget
  local self = setmetatable({ plan = plan, period = plan.period, mix = mix, random = random,
    steps = keys.copy(case.steps), crashed_or_wiped = {}, sends = 0, next_send = 0, fault_count = 0,
    max_sends = math.huge, survivors = mix.members }, Explorer)
  if not spec.within then case.within = math.max(case.within, RECOVERY_PERIODS * plan.period) end
  case.awaits_programs = seed % AWAITING_INTERVAL == 1
  if plan.allowed.crash and seed % CRASH_INTERVAL == CRASH_INTERVAL - 1 then
    self.crash_number = math.floor(log_uniform(random, 1, mix.max_faults + 1))
  end
  local failure, run = runner.run_case(spec, case, { run_schedule = function(run, goal)
    self.run, self.last = run, goal - run.start
    local ok, failure = errors.pcall(mix.inject, self)
    local delay, drawn = math.max(0, run.start + self.last - run.sim:now()), {}
    for _, name in ipairs(keys.sorted(mix.net)) do
      if not (spec.net or {})[name] then drawn[name] = runner.NO_FAULTS[name] end
    end
    self:add({ "heal" }, delay)
    if run.sim.rules[1] then self:add({ "clear" }, delay) end
    if next(drawn) then self:add({ "net", drawn }, delay) end
    if not ok then error(failure, 0) end
    return failure or runner.advance(run, run.start + self.last)
  end })
  local hash = run.sim:hash()
  run.sim:close()
  case.steps, case.mix, case.fault_count = schedule.read(self.steps), mix, self.fault_count
  return failure, case, hash
end

-- ---- Mixes --------------------------------------------------------------------------------------

-- Returns the kinds of fault for one run: one of the `main` kinds, and often one of any kind.
local function draw_kinds(random, allowed, main)
  local all, preferred = {}, {}
  for _, kind in ipairs(keys.sorted(faults)) do
    if allowed[kind] then table.insert(main[kind] and preferred or all, kind) end
  end
  for _, kind in ipairs(preferred) do table.insert(all, kind) end
  if not all[1] then return all end
  local kinds = { random:pick(preferred[1] and preferred or all) }
  if random:chance(0.5) then table.insert(kinds, random:pick(all)) end
  return kinds
end

-- Turns the mix of a chain into that of a burst.
local function draw_burst(mix, spec, plan, random)
  mix.inject, mix.max_periods = Explorer.inject_burst, 1
  mix.members, mix.triggers = spec.members or runner.DEFAULT_MEMBERS, {}
  mix.kinds = draw_kinds(random, plan.allowed, { outlive = true, hold = true })
  mix.max_faults = math.min(plan.max_faults, random:between(3, BURST_FAULTS))
  mix.warm_up = random:chance(0.25) and log_uniform(random, 1, BURST_PERIODS) * plan.period or 0
  for _, trigger in ipairs(plan.triggers) do
    if not trigger.becomes then table.insert(mix.triggers, trigger) end
  end
  while #mix.triggers > math.max(1, BURST_BREAKPOINTS / #mix.members) do
    table.remove(mix.triggers, random:between(1, #mix.triggers))
  end
  mix.triggers[1] = mix.triggers[1] or plan.packet_sent
end

-- Turns the mix of a chain into that of a run in rounds.
local function draw_rounds(mix, spec, plan, random)
  mix.inject, mix.members = Explorer.inject_rounds, spec.members or runner.DEFAULT_MEMBERS
  mix.net = keys.copy(spec.net or {})
  mix.max_faults, mix.restart_share = math.min(plan.max_faults, MAX_ROUNDS), uniform(random)
  mix.send_gap, mix.race_share = log_uniform(random, 1 / 4, 1) * plan.period, 0
end

-- Returns a "mix": what stays the same throughout a run.
local function draw_mix(spec, plan, random)
  local mix = { net = keys.copy(spec.net or {}), varied = {}, triggers = {},
    members = spec.members or random:chance(0.7) and search.FIVE_MEMBERS or runner.DEFAULT_MEMBERS,
    kinds = draw_kinds(random, plan.allowed, { isolate = true, minority = true }),
    inject = Explorer.inject_chain, max_faults = plan.max_faults, max_periods = 10,
    send_gap = log_uniform(random, 1 / 15, 1) * plan.period,
    race_share = random:pick { 0, 0.5 }, -- Sends that closely follow the previous one.
    late_share = random:pick { 0, 0.3 } } -- Faults that do not follow their trigger at once.
  local function percent(low, high) return math.floor(log_uniform(random, low, high)) / 100 end
  local net = { loss = percent(2, 40), duplicate = percent(5, 50), reorder = percent(5, 50),
    jitter = duration_text(log_uniform(random, 1 / 100, 1 / 2) * plan.period) }
  for _, name in ipairs(keys.sorted(net)) do
    if random:chance(0.5) and plan.allowed[name] then mix.net[name] = mix.net[name] or net[name] end
  end
  for _, id in ipairs(keys.sorted(plan.vary)) do mix.varied[id] = random:pick(plan.vary[id]) end
  for _, trigger in ipairs(plan.triggers) do
    if random:chance(0.5) then table.insert(mix.triggers, trigger) end
  end
  -- Liveness is checked only at the end, by when further faults may have hidden a stall.
  if random:chance(0.25) then mix.max_faults = math.min(plan.max_faults, random:between(1, 3)) end
  local form = random:pick { "chain", "chain", "burst", "burst", "rounds" }
  if form == "burst" and mix.kinds[1] then draw_burst(mix, spec, plan, random) end
  if form == "rounds" and plan.allowed.drop then draw_rounds(mix, spec, plan, random) end
  -- Later writes can also overwrite a difference between replicas.
  mix.last_sends = random:chance(0.5) and random:between(0, 2) or nil
  return mix
end

--- Draws and runs the case of one seed.
---@param spec table result of runner.prepare
---@param plan table result of search.plan
---@param seed integer
---@return table|nil failure
---@return table case with the steps that were drawn
---@return string hash of the run
function search.explore(spec, plan, seed)
  plan = plan_of_seed(plan, seed)
  local random = Random.new(seed)
  return run_mix(spec, plan, seed, draw_mix(spec, plan, random), random)
end

-- A guess at the effort to understand a failure, in steps.
local function complexity(plan, failure, case)
  return #case.steps + 2 * failure.at / plan.period + 10 * (#keys.sorted(case.net) + #case.members)
end

--- Draws new steps with a reduced form of the mix of a failing case. Removing an early step changes
--- the timing of all that follows, so the shrinker alone rarely makes a long run much shorter.
---@param spec table
---@param plan table
---@param failure table
---@param case table
---@param attempt integer selects the reduction and the steps
---@return table|nil failure only if it is of the same kind, and simpler
---@return table? case
function search.simplify(spec, plan, failure, case, attempt)
  plan = plan_of_seed(plan, case.seed)
  local random, mix = Random.new(attempt), keys.copy(case.mix)
  mix.net, mix.triggers, mix.max_faults = keys.copy(mix.net), {}, case.fault_count
  for _, name in ipairs(keys.sorted(mix.net)) do
    if random:chance(0.3) and not (spec.net or {})[name] then mix.net[name] = nil end
  end
  for _, trigger in ipairs(random:chance(0.5) and plan.triggers or case.mix.triggers) do
    if random:chance(0.6) then table.insert(mix.triggers, trigger) end
  end
  if random:chance(0.5) then mix.members = spec.members or runner.DEFAULT_MEMBERS end
  if random:chance(0.5) then mix.send_gap, mix.race_share = 2 * mix.send_gap, 0 end
  if random:chance(0.5) then mix.kinds = { mix.kinds[1] } end
  local other, other_case = run_mix(spec, plan, case.seed, mix, random)
  if other and other.signature == failure.signature
    and complexity(plan, other, other_case) < complexity(plan, failure, case) then
    return other, other_case
  end
end

return search
