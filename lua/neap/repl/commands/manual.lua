-- REPL commands for manual mode (sim/manual.lua).
--
-- A *step* is one action of the user, such as delivering a message, firing a timer or sending.
-- After each step, the REPL runs the simulation for manual.STEP_NS, and prints the fields that have
-- changed and the new messages. schedule() and back() find the earlier steps in the simulation's
-- recording (runtime/recorder.lua), so they also see steps that a loop or a function has taken.

local Recorder = require "neap.runtime.recorder"
local States = require "neap.scenario.states"
local errors = require "neap.base.errors"
local format = require "neap.base.format"
local keys = require "neap.base.keys"
local manual = require "neap.sim.manual"
local quantity = require "neap.base.quantity"
local recording = require "neap.sim.recording"
local schedule = require "neap.sim.schedule"
local serialize = require "neap.base.serialize"

local commands = { title = "Manual mode (neap repl STACK --manual)", simulated = true,
  mutates = true }

commands.usage = {
  { "deliver", "deliver(3)", "let message 3 of pending() arrive; drop(3) loses it, duplicate(3) "
    .. "copies it, and back() undoes the last input by repeating all earlier ones",
    example = "assert(not pcall(deliver, 3))" },
  { "fire", "fire(ann)", "fire ann's next timer; fire(ann, \"retry\") fires self.retry, and "
    .. "fire(ann, 2) the second of pending()",
    example = "assert(not pcall(fire, ann))" },
  { "schedule", "schedule()", "print the steps so far as the options of a scenario",
    example = "assert(not pcall(schedule))", readonly = true },
}

-- ---- The steps so far ---------------------------------------------------------------------------

-- The kinds of recording entry that are not steps, such as the passing of time.
local IS_PASSIVE = keys.set { "neap run", "manual", "typed", "run", "settle", "idle", "halt",
  "stack", "layer", "guarantee", "takes", "serve", "waits", "returns", "raised", "fail" }

-- A recording labels the channels of a member that has restarted "bob", "bob#2" and so on.
local function name_of_label(label) return label:match "^[^#]*" end

-- Converts a recording entry to a step of a schedule (sim/schedule.lua). Returns nil if no step can
-- express it.
local function step_of(sim, entry)
  local kind = entry[1]
  if kind == "deliver" and not entry[3] then
    local m = sim.world.manual.messages[entry[2]]
    return { kind, m.to, m.kind, m.from, m.fields }
  elseif kind == "join" then
    return { entry[2] == entry.name and "join" or "restart", entry.name }
  elseif kind == "send" and not entry.flags then
    local body = entry.is_table and serialize.from_body(entry.body) or entry.body
    return { kind, name_of_label(entry[2]), body,
      entry.to and { to = sim.world.collector.states.names[entry.to] } }
  elseif kind == "op" then
    return { kind, name_of_label(entry[2]), entry[3], entry[4], unpack(entry[5]) }
  end
  return schedule.is_fault(entry) and { unpack(entry) } or nil
end

local function is_change(entry) return not (IS_PASSIVE[entry[1]] or entry.has_failed) end

local function needs_step(entry, following)
  -- A schedule needs no step for drop or duplicate. It loses a message by never delivering it, and
  -- duplicates one by delivering it twice.
  if entry[1] == "drop" or entry[1] == "duplicate" then return false end
  -- A restart is recorded as a kill and a join. The join alone becomes the step "restart".
  local is_restart = entry[1] == "kill" and following and following.name == entry[2]
  return is_change(entry) and not is_restart
end

local function schedule_text(sim)
  local recorder = sim.world.recorder or errors.raise "schedule: the simulation is not recorded"
  local members, lines, has_started = {}, {}, false
  for index, entry in ipairs(recorder.entries) do
    has_started = has_started or entry[1] == "run"
    if entry[1] == "join" and not has_started then
      table.insert(members, entry.name)
    elseif has_started and needs_step(entry, recorder.entries[index + 1]) then
      local step = step_of(sim, entry)
      table.insert(lines, step and ("  %s,\n"):format(schedule.text(step))
        or ("  -- No step can be printed for: %s\n"):format(recording.format_entry(entry)))
    end
  end
  return ("manual = %q, members = %s, seeds = { %d },\nschedule = function() return {\n%s} end,")
    :format(sim.world.manual.layer, Recorder.text(members), sim.seed, table.concat(lines))
end

--- Returns the inputs that back(count) has to repeat in a new simulation: all that precede the last
--- `count` inputs that have changed the run. Raises an error if fewer inputs have changed it.
---@param sim neap.Sim
---@param count integer
---@return string[] inputs
function commands.earlier_inputs(sim, count)
  local inputs, changing = {}, {}
  for _, entry in ipairs(sim.world.recorder.entries) do
    if entry[1] == "typed" then table.insert(inputs, entry[2]) end
    if is_change(entry) and (changing[#changing] or 0) < #inputs then
      table.insert(changing, #inputs)
    end
  end
  if count > #changing then
    errors.raise("back: the run has had only %s", format.count(#changing, "change"))
  end
  return { unpack(inputs, 1, changing[#changing - count + 1] - 1) }
end

-- ---- Output -------------------------------------------------------------------------------------

--- Describes the messages in flight and the running timers of a simulation in manual mode.
---@param sim neap.Sim
---@return string
function commands.pending(sim)
  local lines = {}
  for index, m in ipairs(sim:in_flight()) do lines[index] = tostring(m) end
  lines[1] = lines[1] or "no message is in flight"
  for _, name in ipairs(sim.hosts) do
    local timers = table.concat(sim.world.manual:describe_timers(name), ", ")
    if timers ~= "" then table.insert(lines, ("timers of %s: %s"):format(name, timers)) end
  end
  return table.concat(lines, "\n")
end

-- Returns a function to call after a step. It runs the simulation for STEP_NS, prints what has
-- changed, and returns its own arguments. It leaves time alone at a breakpoint, during a replay,
-- and in coroutines other than that of the REPL input, which cannot run the simulation.
local function new_finisher(session)
  local sim = session.sim
  local states = States.new(sim)
  states:poll()
  local in_flight = sim:in_flight()
  local next_change = #states.changes + 1
  local last_number = in_flight[1] and in_flight[#in_flight].number or 0
  local function finish()
    local _, _, hit = sim:run(quantity.time(manual.STEP_NS))
    for _, line in ipairs(states:lines(next_change)) do session.print(line) end
    next_change = #states.changes + 1
    for _, m in ipairs(sim:in_flight()) do
      if m.number > last_number then session.print(tostring(m)) end
      last_number = math.max(last_number, m.number)
    end
    if hit then session.print(tostring(hit)) end
  end
  return function(...)
    local co = coroutine.running()
    local may_run = not (sim:halted() or sim.world.player)
    if may_run and (not co or co == session.active_chunk) then session.drive(finish) end
    return ...
  end
end

-- Wraps channel:send and sim:restart so that they call `finish`. If one input makes several such
-- calls, they are then STEP_NS apart, as the steps of a schedule are.
local function finish_calls(session, finish)
  local sim, restart = session.sim, session.sim.restart
  rawset(sim, "restart", function(...) return finish(restart(...)) end)
  sim.world:add_observer { on_open = function(_, channel)
    local send = channel.send
    function channel.send(...) return finish(send(...)) end
  end }
end

--- Defines the commands by calling `define(name, f)` for each.
function commands.register(session, define)
  local sim = session.sim
  local finish = sim.world.manual and sim.world.collector and new_finisher(session)
  if finish then
    finish_calls(session, finish)
    session.after_run = finish
  end
  for _, name in ipairs { "deliver", "fire" } do
    define(name, function(...)
      local ok, _, detail = sim[name](sim, ...)
      if not ok then errors.raise("%s: %s", name, detail) end
      local printed = session.printed
      if finish then finish() end
      if session.printed == printed then return "no field has changed" end
    end)
  end
  define("schedule", function()
    sim:in_flight() -- Raises an error outside manual mode.
    -- The text is printed instead of returned, because the REPL truncates long results.
    session.print(schedule_text(sim))
  end)
end

return commands
