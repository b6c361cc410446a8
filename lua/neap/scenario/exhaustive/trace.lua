-- Turns the trace of a search into the steps of a manual schedule.

local C = require "neap.base.cdef"
local Moves = require "neap.scenario.exhaustive.moves"
local manual = require "neap.sim.manual"

---@class scenario.TraceStep
---@field member scenario.Member
---@field state scenario.LocalState
---@field input integer
---@field move integer
---@field is_eager? boolean
---@field [string] any

local trace = {}

local function is_own(m) return type(m) == "table" and m.from == m.to end

-- Keeps an eager step only if it is the first to send a message that a later step delivers.
local function remove_unneeded(moves, steps)
  local senders, needed = {}, {}
  for _, step in ipairs(steps) do
    step.cause = senders[step.input]
    if step.input == Moves.RESTART then
      for _, earlier in ipairs(steps) do
        for _, id in ipairs(earlier.sent or {}) do
          if moves.inputs[id].to == step.member then senders[id] = nil end
        end
      end
    end
    step.sent = moves:sent_by(step.move)
    for _, id in ipairs(step.sent) do senders[id] = senders[id] or step end
  end
  for index = #steps, 1, -1 do
    local step = steps[index]
    if not step.is_eager or step.is_needed then
      table.insert(needed, 1, step)
      if step.cause then step.cause.is_needed = true end
    end
  end
  return needed
end

-- Finds the choices of each step, and the contents of self:shared before it.
local function find_scripts(moves, monitors, steps)
  local monitor = 1
  for _, step in ipairs(steps) do
    step.shared = monitor > 0 and monitors.list[monitor].shared or {}
    local list, scripts = moves:list(step.state, step.input)
    if not list then list, scripts = moves:list(step.state, step.input, step.shared) end
    step.script, step.has_choice = scripts[step.move], #list > 1
    step.event = moves.events[moves:item(step.move, C.NEAP_MOVE_EVENT)]
    if step.event and monitor > 0 then monitor = monitors:observe(monitor, step.event) end
  end
  return monitor
end

-- Takes the steps one after the other, without restoring a state in between. The timers then have
-- the deadlines that they will have in manual mode, on which their names can depend.
local function describe_steps(moves, steps)
  for _, step in ipairs(steps) do
    moves.choices:follow(step.script)
    local action, argument = moves:action_of(step.member, step.input)
    local shown = argument
    if action == "fire" then shown = step.member.instance.timers:label(argument) end
    step.manual = moves.group:manual_step(step.member, action, shown)
    moves:perform(step.member, action, argument, step.shared)
    moves:sort_timers(step.member)
    step.values = moves.choices.values[1] and moves.choices.values or {}
  end
end

local function count_own(moves, step)
  local count = 0
  for _, id in ipairs(step.sent) do
    if is_own(moves.inputs[id]) then count = count + 1 end
  end
  return count
end

-- Returns the steps that deliver the own messages of the step at `first`, if they may just as well
-- arrive by themselves. That is so if nothing overtakes them that could make a difference.
local function find_own_deliveries(moves, steps, first, is_final)
  local member, waiting, list = steps[first].member, count_own(moves, steps[first]), {}
  for index = first + 1, #steps do
    if waiting == 0 then return list end
    local step = steps[index]
    if step.member == member and is_own(moves.inputs[step.input]) then
      if step.event and step.event.stalls then return nil end
      table.insert(list, step)
      waiting = waiting - 1 + count_own(moves, step)
    elseif step.member == member or step.event and step.input ~= Moves.START then
      return nil
    end
  end
  return (waiting == 0 or is_final and steps[#steps].member == member) and list or nil
end

-- Adds the manual steps for one step, and for the own messages that then arrive by themselves.
local function append(schedule, step, own_deliveries)
  local choose, has_choice = { "choose", step.member.name, is_generated = true }, false
  for _, one in ipairs { step, unpack(own_deliveries) } do
    table.move(one.values, 1, #one.values, #choose + 1, choose)
    has_choice, one.is_done = has_choice or one.has_choice and one.values[1], true
  end
  if has_choice then table.insert(schedule, choose) end
  if step.event and step.event.stalls then
    table.insert(schedule, { "stall_disk", step.member.name, is_generated = true })
  end
  if step.input ~= Moves.START then table.insert(schedule, step.manual) end
end

--- Returns the schedule for a trace. Leaves the members in no known state.
---@param moves scenario.Moves
---@param monitors scenario.Monitors
---@param steps scenario.TraceStep[] first the start of each member
---@return table[] schedule
function trace.to_schedule(moves, monitors, steps)
  steps = remove_unneeded(moves, steps)
  -- If the monitor has seen the violation, nothing that comes later can hide it.
  local is_final = find_scripts(moves, monitors, steps) == 0
  describe_steps(moves, steps)
  local schedule, waiting = {}, {}
  for index, step in ipairs(steps) do
    local member, count = step.member, waiting[step.member] or 0
    if is_own(moves.inputs[step.input]) then count = count - 1 end
    if step.input == Moves.RESTART then count = 0 end
    if not step.is_done then
      local own_deliveries = count == 0 and find_own_deliveries(moves, steps, index, is_final)
      if count == 0 and not own_deliveries then
        table.insert(schedule, { "hold_own", member.name, is_generated = true,
          at = step.input == Moves.START and -manual.STEP_NS or nil })
      end
      append(schedule, step, own_deliveries or {})
      waiting[member] = own_deliveries and 0 or count + count_own(moves, step)
    end
  end
  return schedule
end

return trace
