-- Schedules: the timed steps of a scenario.
--
--     at "100ms" { "send", "ann", "hello", { to = "bob" } }       a call at a member
--     at "120ms" { "cut", { from = "ann", to = "bob" } }          a call of the simulation
--     { "set", "bob", { nakack = { retransmission = "ack" } } }   same time as the previous step
--     at "2s" (function(members, sim) members.bob:close() end)    arbitrary code
--
-- Steps are plain data where possible, so that a failing schedule can be shrunk and printed.

local Recorder = require "neap.runtime.recorder"
local argument = require "neap.base.argument"
local keys = require "neap.base.keys"
local errors = require "neap.base.errors"
local introspect = require "neap.runtime.introspect"
local quantity = require "neap.base.quantity"
local suggest = require "neap.base.suggest"

local schedule = {}

-- ---- Steps --------------------------------------------------------------------------------------

--- Sets the time of a step in a schedule, as in `at "5ms" { "send", "ann", "hello" }`.
--- A step without a time runs at the time of the previous step. Each step runs in its own coroutine
--- and may yield. It is either a function `f(members, sim, join)`, where `join(name)` adds a
--- member, or an action with its arguments:
---
--- - send, set, insert, remove, replace, undo, leave, close, get_state, flush_sent: a member name,
---   then the arguments of the channel or stack method. The step is skipped if the channel is
---   closed.
--- - op: a member name, a layer, an operation and its argument.
--- - join: the name of a new member.
--- - kill, restart, pause, resume, wipe, fail_disk, drift, inject_view, cut, heal, partition, drop,
---   delay, duplicate, clear, inject, dns, write_file, reset: as for the simulation method.
--- - repartition: heal, and then partition with these lists of members.
--- - net: the settings for sim:set.
---@api scenario.at
---@param time neap.DurationLike offset from the start of the schedule
---@return function set_time takes a step and returns it with the time set
function schedule.at(time)
  local ns = quantity.ns(time)
  return function(step)
    if type(step) == "function" then step = { step } end
    if type(step) ~= "table" then
      errors.raise("at: expected a step such as { \"heal\" } or a function, got %s", type(step))
    end
    step.at = ns
    return step
  end
end

-- Schedule actions that call a method of a member's channel or protocol stack.
local channel_actions = {}

function channel_actions.send(channel, body, options) return channel:send(body, options) end
function channel_actions.set(channel, values, options) return channel.stack:set(values, options) end
function channel_actions.leave(channel) return channel:leave() end
function channel_actions.close(channel) return channel:close() end
function channel_actions.get_state(channel, options) return channel:get_state(options) end
function channel_actions.flush_sent(channel, options) return channel:flush_sent(options) end
function channel_actions.undo(channel) return channel.stack:undo() end
for _, name in ipairs { "insert", "remove", "replace" } do
  channel_actions[name] = function(channel, ...) return channel.stack[name](channel.stack, ...) end
end

function channel_actions.op(channel, layer, name, ...)
  return channel.stack[layer][name](channel.stack[layer], ...)
end

-- Schedule actions that inject a fault by calling a method of the simulation.
local MEMBER_FAULTS = { "kill", "pause", "resume", "inject_view", "interface", "restart", "wipe",
  "fail_disk", "drift" }
local NETWORK_FAULTS = { "net", "cut", "heal", "partition", "drop", "delay", "duplicate", "clear",
  "inject", "dns", "write_file", "reset", "repartition" }

local ACTIONS = { "join" }
for _, list in ipairs { keys.sorted(channel_actions), MEMBER_FAULTS, NETWORK_FAULTS } do
  for _, name in ipairs(list) do ACTIONS[#ACTIONS + 1] = name end
end
local IS_ACTION = keys.set(ACTIONS)
local TAKES_MEMBER = keys.set { "join", unpack(MEMBER_FAULTS) }
for _, name in ipairs(keys.sorted(channel_actions)) do TAKES_MEMBER[name] = true end

--- Returns the name of the member that a schedule step acts on.
---@param step table
---@return string|nil name nil for network steps and functions
function schedule.member(step)
  return TAKES_MEMBER[step[1]] and step[2] or nil
end

local IS_FAULT = keys.set(MEMBER_FAULTS)
for _, name in ipairs(NETWORK_FAULTS) do IS_FAULT[name] = true end

--- Tests whether a step starts or ends a fault, as opposed to acting as the application.
---@param step table
---@return boolean
function schedule.is_fault(step) return IS_FAULT[step[1]] == true end

local function check_step(step, index)
  if type(step) == "function" then step = { step } end
  if type(step) ~= "table" then
    errors.raise("schedule step %d must be a table or function, got %s", index, type(step))
  end
  local action = step[1]
  if type(action) ~= "function" and not IS_ACTION[action] then
    errors.raise("schedule step %d: unknown action '%s'%s", index, tostring(action),
      suggest.choices(tostring(action), ACTIONS))
  end
  if TAKES_MEMBER[action] and type(step[2]) ~= "string" then
    errors.raise("schedule step %d: '%s' must be followed by a member name, got %s", index, action,
      type(step[2]))
  end
  if step.at and not (type(step.at) == "number" and step.at >= 0 and step.at < 2 ^ 62) then
    argument.reject("schedule step " .. index, "its time", "set with scenario.at", step.at)
  end
  return step
end

--- Validates a schedule and sorts it by time, keeping the order of simultaneous steps.
--- Raises an error for an invalid step.
---@param list table[] steps as the user wrote them
---@return table[] steps copies, each with its time `at` in nanoseconds
function schedule.read(list)
  if type(list) ~= "table" then
    errors.raise("schedule must be a list of steps, got %s", type(list))
  end
  local steps, now = {}, 0
  for index, given in ipairs(argument.list("scenario", "the schedule", list)) do
    local step, copy = check_step(given, index), {}
    for key = 1, #step do copy[key] = step[key] end
    now = step.at or now
    copy.at, copy.index = now, index
    steps[index] = copy
  end
  table.sort(steps, function(a, b)
    if a.at ~= b.at then return a.at < b.at end
    return a.index < b.index
  end)
  return steps
end

--- Executes a schedule step. Must be called from a coroutine of the simulation, and may yield.
---@param step table
---@param run table `sim`, `channels` (by name) and the function `join(name)`
function schedule.perform(step, run)
  local action, collector = step[1], run.sim.world.collector
  if collector and channel_actions[action] then -- The simulation reports its own calls.
    local words = { action }
    for index = 3, #step do words[index - 1] = Recorder.text(Recorder.plain(step[index])) end
    collector:mark("step", step[2], table.concat(words, " "))
  end
  if type(action) == "function" then return action(run.channels, run.sim, run.join) end
  if action == "join" then return run.join(step[2]) end
  if action == "net" then return run.sim:set(step[2]) end
  if action == "repartition" then return run.sim:heal() and run.sim:partition(unpack(step, 2)) end
  if not channel_actions[action] then return run.sim[action](run.sim, unpack(step, 2)) end
  local channel = run.channels[step[2]]
  if not channel then errors.raise("schedule step '%s': unknown member '%s'", action, step[2]) end
  if introspect.is_closed(channel) then return end
  return channel_actions[action](channel, unpack(step, 3))
end

-- ---- Formatting ---------------------------------------------------------------------------------

--- Formats a schedule step as Lua source. A step that is a function is shown as its file and line.
---@param step table
---@return string line
function schedule.line(step)
  local time = ("%.6f"):format(step.at / 1e6):gsub("%.?0*$", "") .. "ms"
  if type(step[1]) == "function" then
    local info = debug.getinfo(step[1], "S")
    return ("at %q (...), -- the function at %s:%d"):format(time, info.short_src,
      info.linedefined)
  end
  local copy = {}
  for index = 1, #step do copy[index] = Recorder.plain(step[index]) end
  return ("at %q %s,"):format(time, Recorder.text(copy))
end

--- Formats steps as Lua source, one per line.
---@param steps table[]
---@param indent? string prefix for each line
---@return string text
function schedule.text(steps, indent)
  local lines = {}
  for index, step in ipairs(steps) do lines[index] = (indent or "") .. schedule.line(step) end
  return table.concat(lines, "\n")
end

return schedule
