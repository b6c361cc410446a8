-- Runs the steps and programs of one run, and keeps track of the calls that have not returned.
--
-- A step that the user has written down must take effect, or be refused as it expects. A generated
-- step may meet a member that is down, so its refusal is only counted. The same goes for any step
-- among the faults of a search, or in a case that the shrinker has reduced.

local Process = require "neap.runtime.process"
local errors = require "neap.base.errors"
local keys = require "neap.base.keys"
local schedule = require "neap.sim.schedule"
local serialize = require "neap.base.serialize"
local watchdog = require "neap.scenario.watchdog"

local Activity = {}
Activity.__index = Activity

---@param run table see runner.run_case
function Activity.new(run)
  -- A call has a `kind` ("step", "program" or "send"), a `coroutine`, and a `channel` or a `step`.
  -- `step_faults` lists, by the index of a function step, the faults that it has applied, as steps.
  local self = setmetatable({ run = run, calls = {}, call_count = 0, step_faults = {},
    rule_ids = {} }, Activity) -- The ids are those of the rules that the user has written, by step.
  function run.sim.world.on_fault(action, target)
    for _, call in keys.each(self.calls) do -- any order: a coroutine runs only one step
      local step = call.coroutine == coroutine.running() and call.step
      if step and type(step[1]) == "function" then
        local name_or_id = target
        if type(target) == "table" then name_or_id = target.name end
        local faults = self.step_faults[step.index] or {}
        table.insert(faults, { action, name_or_id })
        self.step_faults[step.index] = faults
      end
    end
  end
  return self
end

local function begin_call(self, call)
  self.call_count = self.call_count + 1
  call.number, call.coroutine = self.call_count, coroutine.running()
  self.calls[call.number] = call
  return call
end

local function end_call(self, call) self.calls[call.number] = nil end

local function add(counts, key) counts[key] = (counts[key] or 0) + 1 end

local function step_text(step) return (schedule.line(step):gsub(",$", "")) end

-- `code` is nil if the step has taken effect.
local function judge_step(run, step, code, detail)
  local action = type(step[1]) == "string" and step[1] or "function"
  local label = step.is_generated and action or step_text(step)
  if step.is_generated and action == "deliver" and code then
    label = ("deliver %s %s %s"):format(unpack(step, 2, 4))
  end
  if code == step.expect then return add(run.counts.performed, label) end
  if step.is_generated or run.spec.search or run.case.is_reduction then
    run.counts.refused[label] = run.counts.refused[label] or {}
    add(run.counts.refused[label], tostring(code or "not refused"))
  elseif code then
    run.fail("step", label, ("it has returned nil, %q%s\nif that is intended, add expect = %q")
      :format(tostring(code), detail and ": " .. tostring(detail) or "", tostring(code)))
  else
    run.fail("step", label, "it has succeeded")
  end
end

--- Makes a step run at its time, which counts from the start of the schedule.
---@param step table
---@param start? number that start, if it is still to come
function Activity:start_step(step, start)
  local run, world = self.run, self.run.sim.world
  table.insert(run.steps, step)
  run.sim:spawn(function()
    world:wait(world:waiter(), math.max(0, (start or run.start) + step.at - world:now()))
    local call = begin_call(self, { kind = "step", step = step,
      channel = run.channels[schedule.member(step)] })
    local ok, code, detail = schedule.perform(step, run)
    end_call(self, call)
    if ok then code = nil end
    if schedule.IS_RULE[step[1]] and not step.is_generated then self.rule_ids[step] = ok end
    judge_step(run, step, code, detail)
  end)
end

--- Starts the scenario's program for a member, if it has one.
---@param channel neap.Channel
function Activity:start_program(channel)
  local program = self.run.spec.program
  if type(program) == "table" then program = program[channel.name] end
  if type(program) ~= "function" then return end -- A file is started by the runner's `join`.
  local world, info = self.run.sim.world, debug.getinfo(program, "S")
  Process.named(world, channel.name):run(function()
    local call = begin_call(self, { kind = "program", channel = channel, resumed = world:now(),
      source = ("%s:%d"):format(info.short_src, info.linedefined) })
    function call.guard(...)
      call.resumed = world:now()
      return coroutine.resume(...)
    end
    world.guards[call.coroutine] = call.guard
    program(channel)
    end_call(self, call)
    add(self.run.counts.live_programs, call.source)
  end)
end

local function after_send(self, call, body, has_returned, ...)
  end_call(self, call)
  if not has_returned then error((...), 0) end
  if (...) then
    add(self.run.counts, "operations")
    watchdog.on_send(self.run.sim, self.run.counts.operations)
  elseif body then
    self.run.workload:on_refusal(call.channel, body)
  end
  return ...
end

--- Starts observing the sends of a channel that has just been opened.
---@param channel neap.Channel
function Activity:on_join(channel)
  local send, workload = channel.send, self.run.workload
  function channel.send(...)
    local body = workload and serialize.to_body(select(2, ...), "send")
    if body and not workload:on_send(channel, body) then return nil, "refused" end
    local call = begin_call(self, { kind = "send", channel = channel })
    return after_send(self, call, body, pcall(send, ...))
  end
end

-- Tests whether a call can still return, given that no further step resumes or restarts a member.
local function is_pending(self, call)
  local world = self.run.sim.world
  local process = call.channel and world.processes[call.channel.name]
    or world.owners[call.coroutine]
  if not self.calls[call.number] then return false end
  if process and (process.paused or process.dead) then return false end
  return not call.channel or call.channel:is_open()
end

--- Tests whether a program, or a step that is a function, has yet to return, or a coroutine of
--- neap.spawn is asleep.
---@return boolean
function Activity:is_code_running()
  for _, call in keys.each(self.calls) do -- any order: the calls are independent
    local is_code = call.kind == "program" or call.step and type(call.step[1]) == "function"
    if is_code and is_pending(self, call) then return true end
  end
  local world = self.run.sim.world
  for _, waiter in ipairs(world.sleepers) do
    if world.cancellable[waiter.co] then return true end
  end
  return false
end

--- Counts the programs that have not returned in the time `within`. One that has run in the second
--- half of that time is taken for a loop that is meant to be endless.
function Activity:count_unfinished_programs()
  local run, counts = self.run, self.run.counts
  for _, call in keys.each(self.calls) do -- any order: the calls are independent
    if call.kind == "program" and is_pending(self, call) then
      if call.resumed > run.sim:now() - run.case.within / 2 then
        add(counts.live_programs, call.source)
      else
        counts.stuck_programs[call.source] = counts.stuck_programs[call.source] or {}
        add(counts.stuck_programs[call.source], errors.suspended_at(call.coroutine) or call.source)
      end
    end
  end
end

--- Counts the messages that each written fault rule has matched. In manual mode there are no rules.
function Activity:count_rule_hits()
  local sim, hits = self.run.sim, self.run.counts.rule_hits
  for step, id in keys.each(self.rule_ids) do -- any order: only sums
    local label = step_text(step)
    if sim.rules[id] then hits[label] = (hits[label] or 0) + sim:hits(id) end
  end
end

--- Returns a function that describes one of the sends and steps that are in progress now, until all
--- of them have returned.
---@return fun(): string?, string? first_blocked returns the kind of call, and its place
function Activity:watch_calls()
  local calls = {}
  for _, number in ipairs(keys.sorted(self.calls)) do
    local call = self.calls[number]
    if call.kind ~= "program" then table.insert(calls, call) end
  end
  return function()
    for _, call in ipairs(calls) do
      if is_pending(self, call) then
        local line = errors.suspended_at(call.coroutine)
        local what = call.step and step_text(call.step) or call.channel.name .. "'s send"
        return call.kind, line and ("%s waits at %s"):format(what, line) or what
      end
    end
  end
end

return Activity
