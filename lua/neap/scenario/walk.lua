-- The walk: random steps on an untimed model of the engine (model.lua), which is many times faster.
--
-- The walk only proposes. It reduces the trace of a failure, and the engine runs that in manual
-- mode. Only a failure that the engine shows within those steps is reported.
--
-- Uniformly random steps rarely let one part of the group get far ahead. So only some members are
-- "active" and take steps, mostly a majority, and they change now and then (compare Burckhardt et
-- al., "A Randomized Scheduler with Probabilistic Guarantees of Finding Bugs", 2010). Each walk has
-- its own "mix" of probabilities, as in search.lua. `make long WHAT=search` measures the constants.

local Model = require "neap.scenario.model"
local Random = require "neap.sim.random"
local classes = require "neap.stack.classes"
local keys = require "neap.base.keys"
local manual = require "neap.sim.manual"
local runner = require "neap.scenario.runner"
local schedule = require "neap.sim.schedule"
local search = require "neap.scenario.search"
local serialize = require "neap.base.serialize"
local shrink = require "neap.scenario.shrink"
local stacks = require "neap.stack"
local workers = require "neap.scenario.workers"

local Walk = {}
Walk.__index = Walk

local WALKS_PER_SEED = 20 -- Together they cost about as much as one timed run.
local SMALL_WALKS = 16 -- The first have three members, which show most bugs, and in fewer steps.
local MAJORITY_SHARE = 0.6 -- Otherwise, any number of members is active.
local log_uniform = search.log_uniform

-- ---- What the walk can run ----

-- Returns the layer to walk, or declines the scenario.
local function find_layer(spec)
  for _, option in ipairs { "schedule", "program", "on" } do
    if spec[option] then Model.decline(("the option '%s'"):format(option)) end
  end
  if next(spec.stacks) then Model.decline "the option 'stacks'" end
  if spec.workload == "convergence" then Model.decline "the workload 'convergence'" end
  local layers = stacks.describe(spec.stack).layers
  local definition = layers[1].class.definition or {}
  local is_plain = #layers == 3 and not classes.is_users(layers[2].class)
    and layers[3].class.name == "udp"
  if not (is_plain and definition.fixed_members and definition.on) then
    Model.decline "stacks other than a layer with 'fixed_members' and 'on', discovery and udp"
  end
  for _, callback in ipairs { "up", "down", "event", "end_turn" } do
    if definition[callback] then Model.decline(("the callback '%s'"):format(callback)) end
  end
  return layers[1]
end

--- Prepares the walks of a search.
---@param spec table result of runner.prepare
---@param plan table result of search.plan
function Walk.new(spec, plan)
  local allowed = plan.allowed
  return setmetatable({ spec = spec, plan = plan, setups = {},
    total = { walks = 0, steps = 0, unconfirmed = 0, omits_wipe = allowed.wipe },
    may_lose = allowed.loss or allowed.drop or allowed.isolate or allowed.minority or allowed.cut,
    may_reorder = allowed.reorder or allowed.delay }, Walk)
end

function Walk:setup(names, varied)
  local spec, key = self.spec, assert(serialize.write { names, varied })
  self.setups[key] = self.setups[key] or Model.setup(spec, find_layer(spec), names, varied)
  return self.setups[key]
end

-- ---- One walk ----

function Walk:draw_mix(random)
  local function in_half(is_allowed, low, high)
    return is_allowed and random:chance(0.5) and log_uniform(random, low, high) or 0
  end
  return {
    length = log_uniform(random, 30, 1000),
    loss = in_half(self.may_lose, 0.02, 0.4),
    blocking = in_half(self.may_lose, 0.2, 0.8), -- That the active members lose a kind of message.
    capacity = self.may_lose and log_uniform(random, 2, 16) or math.huge, -- Of a link, in messages.
    duplicate = in_half(self.plan.allowed.duplicate, 0.02, 0.3),
    reorder = in_half(self.may_reorder, 0.1, 1),
    restart = in_half(self.plan.allowed.restart, 0.01, 0.2),
    switch = log_uniform(random, 0.05, 1), -- Changes of the active members per step of each.
    impatience = log_uniform(random, 0.02, 0.5), -- That a member acts although messages wait.
    request = log_uniform(random, 0.15, 0.6), -- That it then gets a request, and no timer fires.
  }
end

-- Returns the active members. The field `blocked` may name a kind of message that they lose.
local function draw_active(run, mix, random)
  local active, count = {}, #run.members
  for rank, member in ipairs(run.members) do
    table.insert(active, random:between(1, rank), member)
  end
  count = random:chance(MAJORITY_SHARE) and math.floor(count / 2) + 1 or random:between(1, count)
  return { blocked = random:chance(mix.blocking) and random:pick(run.setup.class.kinds),
    unpack(active, 1, count) }
end

-- Delivers or loses a message between two active members. Returns false if there is none.
local function deliver_any(run, active, mix, random)
  local count = #active
  local first = random:below(count * count)
  for pair = first, first + count * count - 1 do
    local to, from = active[pair % count + 1], active[math.floor(pair / count) % count + 1]
    local link = to.links[from.rank]
    if link[1] then
      local index = random:chance(mix.reorder) and random:between(1, #link) or 1
      local sent = link[index]
      if not random:chance(mix.duplicate) then table.remove(link, index) end
      local is_lost = sent.kind == active.blocked or random:chance(mix.loss)
      if not is_lost then run:perform("deliver", to, sent) end
      return true
    end
  end
  return false
end

function Walk:request(run, member, number, random)
  local ok, step = pcall(self.plan.workload, random, member.name, number, run)
  if not ok then Model.decline "a search.workload that raises an error" end
  if not step then return end
  local is_multicast = type(step) == "table" and step[1] == "send" and #step == 3
  if not (is_multicast and run.members[step[2]] and type(step[3]) == "string") then
    Model.decline "workload steps other than a multicast"
  end
  run:perform("send", run.members[step[2]], step[3])
end

function Walk:take_steps(run, random)
  local mix, requests, restarts = self:draw_mix(random), 0, 0
  function run.on_send(link)
    if #link > mix.capacity then table.remove(link, random:between(1, #link - 1)) end
  end
  local active = draw_active(run, mix, random)
  for _ = 1, mix.length do
    if run.failure then return end
    local member = random:pick(active)
    if random:chance(mix.switch / #run.members) then active = draw_active(run, mix, random) end
    if restarts < self.plan.max_faults and random:chance(mix.restart) then
      restarts = restarts + 1
      run:perform("restart", member)
      if random:chance(0.5) then active = draw_active(run, mix, random) end
    elseif random:chance(mix.impatience) or not deliver_any(run, active, mix, random) then
      if self.plan.workload and random:chance(mix.request) then
        requests = requests + 1
        self:request(run, member, requests, random)
      else
        run:perform("fire", member)
      end
    end
  end
end

--- Draws the parameters and the steps of one walk.
---@param seed integer for self:random
---@param number integer counts the walks of the seed
---@param random neap.Random
---@return scenario.Model run
function Walk:run(seed, number, random)
  local vary, varied = self.plan.vary, {}
  for _, id in ipairs(keys.sorted(vary)) do varied[id] = random:pick(vary[id]) end
  local names = self.spec.members
    or number <= SMALL_WALKS and runner.DEFAULT_MEMBERS or search.FIVE_MEMBERS
  return Model.run(self:setup(names, varied), seed, function(run) self:take_steps(run, random) end)
end

-- ---- Reducing ----

-- Tests whether the faults of the search let the message at this index of a link arrive now.
function Walk:may_arrive(link, index)
  local newest = link.newest_arrived or 0
  if link[index].has_arrived and not self.plan.allowed.duplicate then return false end
  if index < newest then return self.may_reorder end
  return index <= newest + 1 or self.may_lose or self.may_reorder
end

-- Takes the message that stands for `wanted` in a changed trace: an equal one, if possible not as a
-- copy, or else the latest of its kind. Returns nil if there is none.
function Walk:take_message(link, wanted)
  local found, is_exact
  for index, sent in ipairs(link) do
    if sent.kind == wanted.kind and self:may_arrive(link, index) then
      local is_equal = sent.body == wanted.body and keys.deep_equal(sent.fields, wanted.fields)
      if is_equal or not is_exact then found, is_exact = index, is_equal end
      if is_equal and not sent.has_arrived then break end
    end
  end
  if not found then return nil end
  link[found].has_arrived, link.newest_arrived = true, math.max(found, link.newest_arrived or 0)
  return link[found]
end

-- Runs those steps of a trace that are still possible.
function Walk:replay(setup, seed, trace)
  return Model.run(setup, seed, function(run)
    for _, step in ipairs(trace) do
      if run.failure then return end
      local action, member, argument = step[1], run.members[step[2]], step[3]
      if action == "deliver" then
        argument = self:take_message(member.links[run.members[argument.from].rank], argument)
      end
      if argument or action ~= "deliver" then run:perform(action, member, argument) end
    end
  end)
end

-- Removes blocks of steps, and halves their size until no single step can be removed.
function Walk:reduce(run, seed)
  local size = math.ceil(#run.trace / 2)
  while size >= 1 do
    local before, first = run, #run.trace - size + 1
    while first >= 1 do
      local other = self:replay(run.setup, seed, shrink.without(run.trace, first, size))
      if other.failure == run.failure then run = other end
      first = math.min(first - size, #run.trace - size + 1)
    end
    if size > 1 or run == before then size = math.floor(size / 2) end
  end
  return run
end

-- ---- Confirming ----

--- Returns the case that repeats a run of the model on the engine.
---@param run scenario.Model
---@param seed integer
---@return table case
function Walk:case_of(run, seed)
  local case, steps = runner.new_case(self.spec, seed), {}
  for index, step in ipairs(run.trace) do
    step = keys.copy(step)
    if step[1] == "deliver" then
      local sent = step[3]
      local fields = keys.copy(sent.fields)
      if fields.body == nil and sent.body ~= "" then fields.body = sent.body end
      step = { "deliver", step[2], sent.kind, sent.from, next(fields) and fields }
    end
    step.is_generated = true
    steps[index] = step
  end
  case.manual, case.steps = run.setup.layer, schedule.read(steps, manual.STEP_NS)
  case.members, case.varied = keys.copy(run.setup.names), run.setup.varied
  case.net, case.budget, case.is_from_walk = {}, self.plan.budget, true
  return case
end

local function explore(self, seed, tally)
  local random = Random.new(seed)
  for number = 1, WALKS_PER_SEED do
    local run = self:run(seed, number, random)
    tally.walks, tally.steps = tally.walks + 1, tally.steps + #run.trace
    if run.failure and self.spec.model then
      local case = self:case_of(self:reduce(run, seed), seed)
      local failure, engine_run = runner.run_case(self.spec, case, {})
      engine_run.sim:close()
      if failure then return failure, case end
      tally.unconfirmed = tally.unconfirmed + 1
    end
  end
end

--- Runs the walks of one seed. If the scenario declares no model, it only finds out whether it can.
---@param seed integer
---@return table|nil failure one that the engine has confirmed
---@return table? case
---@return neap.WalkSummary tally
function Walk:explore(seed)
  local tally = { walks = 0, steps = 0, unconfirmed = 0 }
  local ok, failure, case = pcall(explore, self, seed, tally)
  if ok then return failure, case, tally end
  tally.declined = type(failure) == "table" and failure.declined or error(failure, 0)
  return nil, nil, tally
end

--- Adds the tally of a seed, which may come from another process, to `total`.
function Walk:add(tally)
  local total = self.total
  for _, name in ipairs { "walks", "steps", "unconfirmed" } do
    total[name] = total[name] + tally[name]
  end
  total.declined = tally.declined
end

--- Tests whether the walk could run a scenario that declares no model.
function Walk:is_possible()
  if not pcall(find_layer, self.spec) then return false end
  -- A single job would run in this process, and could change the user's variables.
  local has_failed = workers.first_failure { count = 2, jobs = 2, seed = tonumber,
    run = function(seed) return nil, select(3, self:explore(seed)) end,
    on_pass = function(_, tally)
      self:add(tally)
      return tally.declined
    end }
  return not (has_failed or self.total.declined)
end

return Walk
