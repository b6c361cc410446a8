-- Searches for bugs in a Lua layer by *walks*. A walk is a random sequence of steps (deliver a
-- message, fire a timer, send, restart) of a group without a network (group.lua), which is many
-- times faster than the simulator.
--
-- A failed walk is only a candidate. Its *trace*, the list of its steps, is reduced, and the whole
-- engine then repeats it in manual mode. A failure is reported only if that run fails too.
--
-- Uniformly random steps rarely let one part of the group get far ahead. Therefore only the
-- *active* members take steps. They are usually a majority, and are drawn again now and then
-- (compare Burckhardt et al., "A Randomized Scheduler with Probabilistic Guarantees of Finding
-- Bugs", 2010). Each walk also draws its own probabilities for the kinds of step and fault, called
-- its *mix*. `make long WHAT=search` measures the effect of the constants in this file.

local Group = require "neap.scenario.group"
local Random = require "neap.sim.random"
local Run = require "neap.scenario.walk_run"
local keys = require "neap.base.keys"
local manual = require "neap.sim.manual"
local runner = require "neap.scenario.runner"
local search = require "neap.scenario.search"
local serialize = require "neap.base.serialize"
local shrink = require "neap.scenario.shrink"

local Walk = {}
Walk.__index = Walk

local WALKS_PER_SEED = 20 -- Together they cost about as much as one timed run.
-- Unless the scenario names its members, this many walks of a seed use three members, with which
-- most bugs take fewer steps. The remaining walks use five.
local SMALL_WALKS = 16
-- The probability that a bare majority is active. Otherwise, any number of members may be.
local MAJORITY_SHARE = 0.6
-- The steps of a protocol's round can often be removed only together. Reduction therefore tries to
-- remove every block of up to ROUND_STEPS steps. That is slow, so it is done only for traces of at
-- most SHORT_TRACE steps.
local ROUND_STEPS, SHORT_TRACE = 12, 64
local LATE_TIMER_SHARE = 0.5 -- Of the timers that fire, those that need not be due first.
local SHORTER_WALKS = 400 -- Attempts in find_shorter. They take about half a second.
local log_uniform = search.log_uniform

-- ---- What the walk can run ----

--- Tests whether the options and the stack allow walks. The layer's code may still be declined.
function Walk.is_possible(spec) return (pcall(Group.find_layer, spec)) end

--- Prepares the walks of a search.
---@param spec table result of runner.prepare
---@param plan table result of search.plan
function Walk.new(spec, plan)
  return setmetatable({ spec = spec, plan = plan, setups = {}, faults = plan.link_faults,
    total = { walks = 0, steps = 0, unconfirmed = 0 } }, Walk)
end

function Walk:setup(names, varied)
  local spec, key = self.spec, assert(serialize.write { names, varied })
  self.setups[key] = self.setups[key] or { spec = spec, names = names, varied = varied,
    group = Group.new(spec, names, varied),
    always = runner.conditions(spec.always), never = runner.conditions(spec.never) }
  return self.setups[key]
end

--- Closes the groups on which the walks have run.
function Walk:close()
  for _, key in ipairs(keys.sorted(self.setups)) do self.setups[key].group:close() end
  self.setups = {}
end

-- ---- One walk ----

function Walk:draw_mix(random)
  local function in_half_of_walks(is_allowed, low, high)
    return is_allowed and random:chance(0.5) and log_uniform(random, low, high) or 0
  end
  return {
    length = log_uniform(random, 30, 1000),
    loss = in_half_of_walks(self.faults.loss, 0.02, 0.4),
    block_kind_chance = in_half_of_walks(self.faults.loss, 0.2, 0.8), -- See draw_active.
    capacity = self.faults.loss and math.floor(log_uniform(random, 2, 16)) or math.huge,
    duplicate = in_half_of_walks(self.faults.duplicate, 0.02, 0.3),
    reorder = in_half_of_walks(self.faults.reorder, 0.1, 1),
    restart = in_half_of_walks(self.plan.allowed.restart, 0.01, 0.2),
    restarts = self.plan.max_faults, -- How many are left.
    -- How often the active members are drawn again, per N steps in a group of N.
    switch = log_uniform(random, 0.05, 1),
    -- Probability that a member takes a local step, a send or a timer, although messages wait.
    local_step_chance = log_uniform(random, 0.02, 0.5),
    request = log_uniform(random, 0.15, 0.6), -- Probability that a local step is a send.
    -- Probability that the output of a step waits for the disk. Few bugs need that.
    wait = in_half_of_walks(random:chance(0.5), 0.05, 0.5),
  }
end

-- Draws the list of active members. If its field `blocked` is set, they lose all messages of that
-- kind until the next draw.
local function draw_active(run, mix, random)
  local active, count = {}, #run.group.members
  for rank, member in ipairs(run.group.members) do
    table.insert(active, random:between(1, rank), member)
  end
  count = random:chance(MAJORITY_SHARE) and math.floor(count / 2) + 1 or random:between(1, count)
  local blocked = random:chance(mix.block_kind_chance) and random:pick(run.group.class.kinds)
  return { blocked = blocked, unpack(active, 1, count) }
end

-- Performs a step, and sometimes makes its output wait for the disk. A member whose disk has
-- stalled is of no use until it restarts.
local function perform(run, mix, random, action, member, argument)
  local delay = mix.wait > 0 and random:chance(mix.wait) and "hold_own" or nil
  if delay and mix.restarts > 0 and random:chance(mix.restart) then delay = "stall_disk" end
  run:perform(action, member, argument, delay)
  if not member.is_stalled or run.failure then return end
  mix.restarts = mix.restarts - 1
  run:perform("restart", member)
end

-- Fires the timer that is due first, or else any.
local function fire_any(run, mix, random, member)
  local timers = member.instance.timers:sorted()
  local timer = timers[2] and random:chance(LATE_TIMER_SHARE) and random:pick(timers) or timers[1]
  if timer then perform(run, mix, random, "fire", member, timer) end
end

-- Delivers or loses one message between two active members. Returns false if no such message waits.
-- If an inbox holds more than mix.capacity messages, random ones among the oldest are lost first.
local function deliver_any(run, active, mix, random)
  local count = #active
  local first = random:below(count * count)
  for pair = first, first + count * count - 1 do
    local to, from = active[pair % count + 1], active[math.floor(pair / count) % count + 1]
    local inbox = to.inboxes[from.rank]
    while #inbox > mix.capacity do table.remove(inbox, random:between(1, mix.capacity)) end
    if inbox[1] then
      local index = random:chance(mix.reorder) and random:between(1, #inbox) or 1
      local sent = inbox[index]
      if not random:chance(mix.duplicate) then table.remove(inbox, index) end
      local is_lost = sent.kind == active.blocked or random:chance(mix.loss)
      if not is_lost then perform(run, mix, random, "deliver", to, sent) end
      return true
    end
  end
  return false
end

function Walk:request(run, mix, random, member, number)
  local ok, step = pcall(self.plan.workload, random, member.name, number, run)
  if not ok then Group.decline "a search.workload that raises an error" end
  if step then perform(run, mix, random, "send", run.group:read_request(step)) end
end

function Walk:take_steps(run, random, max_length)
  local mix, requests = self:draw_mix(random), 0
  local active, count = draw_active(run, mix, random), #run.group.members
  for _ = 1, math.min(mix.length, max_length or math.huge) do
    if run.failure then return end
    local member = random:pick(active)
    if random:chance(mix.switch / count) then active = draw_active(run, mix, random) end
    -- A crash matters most while a member's own messages wait, so it is likely then.
    local restart_chance = member.outbox[1] and math.sqrt(mix.restart) or mix.restart
    if mix.restarts > 0 and random:chance(restart_chance) then
      mix.restarts = mix.restarts - 1
      perform(run, mix, random, "restart", member)
      if random:chance(0.5) then active = draw_active(run, mix, random) end
    elseif member.outbox[1] and random:chance(0.5) then
      perform(run, mix, random, "deliver", member, member.outbox[1])
    elseif random:chance(mix.local_step_chance) or not deliver_any(run, active, mix, random) then
      if self.plan.workload and random:chance(mix.request) then
        requests = requests + 1
        self:request(run, mix, random, member, requests)
      else
        fire_any(run, mix, random, member)
      end
    end
  end
end

--- Draws the parameters and the steps of one walk.
---@param seed integer for self:random
---@param number integer which walk of the seed this is, from 1
---@param random neap.Random
---@param max_length? integer in steps
---@return scenario.WalkRun run
function Walk:run(seed, number, random, max_length)
  local vary, varied = self.plan.vary, {}
  for _, id in ipairs(keys.sorted(vary)) do varied[id] = random:pick(vary[id]) end
  local names = self.spec.members
    or number <= SMALL_WALKS and runner.DEFAULT_MEMBERS or search.FIVE_MEMBERS
  return Run.new(self:setup(names, varied), seed,
    function(run) self:take_steps(run, random, max_length) end)
end

-- ---- Reducing ----

-- Returns the message that a "deliver" step means. If it no longer exists, as after the removal of
-- other steps, that is the latest message of the same kind on its link.
function Walk:find_message(group, wanted)
  local to, kind = wanted.to, wanted.kind
  if wanted.from == to then return to.outbox[1] and to.outbox[1].kind == kind and to.outbox[1] end
  local inbox = to.inboxes[wanted.from.rank]
  for _, sent in ipairs(inbox) do
    if sent.kind == kind then sent.fields = sent.fields or group:fields_of(sent) end
  end
  local sent, latest = manual.select(inbox, self.faults, kind, group:fields_of(wanted))
  sent = sent or latest
  if sent then sent.is_in_flight = false end
  return sent
end

-- Runs a trace from which steps have been removed. Skips those that have become impossible.
function Walk:run_trace(setup, seed, trace)
  return Run.new(setup, seed, function(run)
    for _, step in ipairs(trace) do
      if run.failure then return end
      local member, action, argument = step[1], step[2], step[3]
      if action == "deliver" then argument = self:find_message(setup.group, argument) end
      if action == "fire" then argument = member.instance.timers:find(argument) end
      if argument or action == "restart" then
        run:perform(action, member, argument, step.delay)
      end
    end
  end)
end

-- Tries new random walks to find a shorter one with the same failure. Reducing a long trace is
-- slow, and may leave it long.
function Walk:find_shorter(run, seed, number, random)
  for _ = 1, SHORTER_WALKS do
    if #run.trace <= SHORT_TRACE then break end
    local other = self:run(seed, number, random, #run.trace - 1)
    if other.failure and other.failure.signature == run.failure.signature then run = other end
  end
  return run
end

-- Removes steps for as long as the run fails in the same way.
function Walk:reduce(run, seed)
  local function get_trace() return run.trace end
  local function try(trace)
    local other = self:run_trace(run.setup, seed, trace)
    local is_same = other.failure and other.failure.signature == run.failure.signature
    if is_same then run = other end
    return is_same
  end
  repeat
    local before = run
    shrink.list(get_trace, try, #run.trace <= SHORT_TRACE and ROUND_STEPS or 1)
    for index = #run.trace, 1, -1 do
      local step = run.trace[index]
      if step and step.delay then
        local trace = keys.copy(run.trace)
        trace[index] = { step[1], step[2], step[3] }
        try(trace)
      end
    end
  until run == before
  return run
end

-- ---- Confirming ----

--- Returns the case that repeats a run on the whole engine.
---@param run scenario.WalkRun
---@param seed integer
---@return table case
function Walk:case_of(run, seed)
  local case = search.manual_case(self.spec, self.plan, seed, run.group, run:schedule())
  case.members, case.varied = keys.copy(run.setup.names), run.setup.varied
  case.origin = "found in the asynchronous model"
  return case
end

local function explore(self, seed, tally)
  local random = Random.new(seed)
  for number = 1, WALKS_PER_SEED do
    local run = self:run(seed, number, random)
    tally.walks, tally.steps = tally.walks + 1, tally.steps + #run.trace
    if run.failure then
      run = self:find_shorter(run, seed, number, random)
      local case = self:case_of(self:reduce(run, seed), seed)
      local failure = runner.try_case(self.spec, case)
      if failure then return failure, case end
      tally.unconfirmed = tally.unconfirmed + 1
      tally.first_unconfirmed = tally.first_unconfirmed or run.failure.summary:match "[^\n]*"
    end
  end
end

--- Runs the walks of one seed.
---@param seed integer
---@return table|nil failure one that the engine has confirmed
---@return table? case
---@return neap.WalkSummary tally
function Walk:explore(seed)
  local tally = { walks = 0, steps = 0, unconfirmed = 0 }
  local ok, failure, case = pcall(explore, self, seed, tally)
  if ok then return failure, case, tally end
  if type(failure) ~= "table" or not failure.declined then error(failure, 0) end
  tally.declined = "it does not support " .. failure.declined
  return nil, nil, tally
end

--- Adds the tally of a seed, which may come from another process, to `total`.
---@return string? declined why the walks cannot run the scenario, if that is so
function Walk:add(tally)
  local total = self.total
  for _, name in ipairs { "walks", "steps", "unconfirmed" } do
    total[name] = total[name] + tally[name]
  end
  total.first_unconfirmed = total.first_unconfirmed or tally.first_unconfirmed
  total.declined = tally.declined
  return total.declined
end

return Walk
