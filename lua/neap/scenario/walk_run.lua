-- One run of a walk (walk.lua): keeps the messages between the steps of a group (group.lua), checks
-- the scenario's conditions and workload, and records the steps for manual mode.
--
-- A sent message waits in an *inbox* of its receiver until a step delivers it. A restart discards
-- the messages to the member, but not those from it. A member's messages to itself arrive right
-- after the callback, unless the step holds them in its *outbox*. As in the engine
-- when it waits for the disk, the member's messages to others then wait behind them.

local history = require "neap.history"
local manual = require "neap.sim.manual"
local runner = require "neap.scenario.runner"
local same_failure = require "neap.scenario.same_failure"
local serialize = require "neap.base.serialize"
local watchdog = require "neap.scenario.watchdog"
local workloads = require "neap.scenario.workloads"

--- Has the fields of a run of runner.lua that workloads use. Each member of the group also gets
--- `inboxes` by the sender's rank, `outbox`, `is_stalled` and `channel`.
---@class scenario.WalkRun
---@field group scenario.Group
---@field setup scenario.WalkSetup
---@field trace table[] the steps so far, each with the arguments of Group:manual_step
---@field failure? table as from runner.new_failure; two runs fail alike if its `signature` is equal
---@field [string] any
local Run = {}
Run.__index = Run

--- What all runs with the same members and parameters have in common.
---@class scenario.WalkSetup
---@field spec table result of runner.prepare
---@field group scenario.Group
---@field names string[]
---@field varied table as for runner.overrides
---@field always table[] result of runner.conditions, like `never`
---@field never table[]

-- A member that sends itself more messages than this in one step is taken to loop forever.
local MAX_OWN_MESSAGES = 10000

-- Returns a stand-in for the member's channel. As on the engine, each call of a condition gets its
-- own copies of the layer's tables, which run.copies holds.
local function new_channel(run, member)
  local layer = setmetatable({}, { __index = function(_, name)
    local key = member.name .. " " .. name
    if run.copies[key] == nil then run.copies[key] = run.group:read_field(member, name) end
    return run.copies[key]
  end })
  return run.group:declining("channel.", { name = member.name, received = {},
    [run.group.layer] = layer, is_open = function(channel) return member.channel == channel end })
end

local function release_outbox(member)
  local outbox = member.outbox
  while outbox[1] and outbox[1].to ~= member do
    local sent = table.remove(outbox, 1)
    table.insert(sent.to.inboxes[member.rank], sent)
  end
end

local function remove_messages_to(member, list)
  for index = #list, 1, -1 do
    if list[index].to == member then table.remove(list, index) end
  end
end

local function join(run, member)
  member.channel, member.is_stalled = new_channel(run, member), false
  run.channels[member.name] = member.channel
  if run.workload then run.workload:on_join(member.channel) end
end

local function crash(run, member)
  for rank, other in ipairs(run.group.members) do
    member.inboxes[rank] = {}
    remove_messages_to(member, other.outbox)
  end
  release_outbox(member)
end

-- Takes one step of the group. Adds the own messages that arrive by themselves to `arriving`.
local function take_step(run, member, action, argument, arriving)
  local disk = run.delay == "stall_disk" and not member.is_stalled and run.group:disk_of(member)
  local output = run.group:perform(member, action, argument)
  if output.violation then run.fail("checker", output.violation) end
  if disk and disk ~= run.group:disk_of(member) then
    member.is_stalled, run.trace[#run.trace].delay = true, run.delay
  end
  if member.is_stalled then return end
  local is_holding = run.delay == "hold_own"
  for _, sent in ipairs(output.sent) do
    sent.is_in_flight = true
    if sent.to == member then
      if is_holding and not member.outbox[1] then run.trace[#run.trace].delay = run.delay end
      table.insert((is_holding or member.outbox[1]) and member.outbox or arriving, sent)
    end
  end
  for _, sent in ipairs(output.sent) do
    if sent.to ~= member then table.insert(member.outbox, sent) end
  end
  release_outbox(member)
  for _, body in ipairs(output.delivered) do
    table.insert(member.channel.received, serialize.from_body(body))
    if run.workload then run.workload:on_delivery(member.channel, body) end
  end
end

local function check_conditions(run, kind)
  for _, condition in ipairs(run.setup[kind]) do
    run.copies = {}
    local is_true = not not condition.test(run.channels, run.sim)
    if is_true == (kind == "never") then run.fail(kind, condition.name) end
  end
end

-- Delivers a member's messages to itself, and tests the conditions before and after each.
local function deliver_own(run, member, arriving)
  for index = 1, MAX_OWN_MESSAGES do
    check_conditions(run, "always")
    check_conditions(run, "never")
    if not arriving[index] then return end
    take_step(run, member, "deliver", arriving[index], arriving)
  end
  run.fail("storm", "a member keeps sending to itself")
end

--- Performs a step, and adds it to the trace unless the workload refuses it.
---@param action "send"|"deliver"|"fire"|"restart"
---@param member scenario.Member
---@param argument? any As for Group:perform. A message to oneself must be the first in the outbox.
---@param delay? "hold_own"|"stall_disk" the step of manual mode that makes this one's output wait
function Run:perform(action, member, argument, delay)
  local workload = action == "send" and self.workload
  if workload and not workload:on_send(member.channel, argument) then return end
  local step = { member, action, argument }
  if action == "fire" then step[3] = member.instance.timers:label(argument) end
  table.insert(self.trace, step)
  self.delay = delay
  if action == "restart" then
    crash(self, member)
    join(self, member)
  elseif action == "deliver" and argument.from == member then
    table.remove(member.outbox, 1)
    release_outbox(member)
  end
  local arriving = {}
  take_step(self, member, action, argument, arriving)
  self.delay = nil
  deliver_own(self, member, arriving)
end

--- Returns the steps so far as a manual schedule.
---@return table[]
function Run:schedule()
  local steps = {}
  for _, step in ipairs(self.trace) do
    if step.delay then table.insert(steps, self.group:manual_step(step[1], step.delay)) end
    table.insert(steps, self.group:manual_step(step[1], step[2], step[3]))
  end
  return steps
end

local function start(run, take_steps)
  local members, arriving = run.group.members, {}
  for _, name in ipairs(run.setup.names) do
    arriving[name] = {}
    join(run, members[name])
    take_step(run, members[name], "start", nil, arriving[name])
  end
  for _, name in ipairs(run.setup.names) do deliver_own(run, members[name], arriving[name]) end
  take_steps(run)
  if run.failure or not run.history.operations[1] then return end
  local is_valid, code = run.history:check(run.spec.history)
  if not is_valid then run.fail("history", code) end
end

--- Starts the members, and calls `take_steps(run)`. An error in the user's code is a failure. The
--- run replaces any earlier one of the same group.
---@param setup scenario.WalkSetup
---@param seed integer
---@param take_steps fun(run: scenario.WalkRun)
---@return scenario.WalkRun run
function Run.new(setup, seed, take_steps)
  local group, shared = setup.group, {}
  local run = setmetatable({ setup = setup, spec = setup.spec, group = group, channels = {},
    sim = group:declining("sim:", {}), copies = {}, trace = {}, history = history.new() }, Run)
  function run.fail(kind, subject)
    if run.failure then return end
    run.failure = runner.new_failure(kind, subject)
    run.failure.signature = kind .. " " .. same_failure.mask(subject)
  end
  function group.methods.shared() return shared end
  run.workload = run.spec.workload and workloads.new(run)
  for _, member in ipairs(group.members) do
    member.inboxes, member.outbox = {}, {}
    for rank in ipairs(group.members) do member.inboxes[rank] = {} end
    member.instance.manual.random = manual.new_random(seed, member.name)
  end
  math.randomseed(seed)
  watchdog.watch()
  local ok, problem = pcall(start, run, take_steps)
  if ok then return run end
  if type(problem) == "table" and problem.declined then error(problem) end
  run.fail("error", tostring(problem))
  return run
end

return Run
