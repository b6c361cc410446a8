-- Converts a recording to a scenario, so that `neap shrink` can minimize it.
--
-- A recording cannot be shrunk directly. Each recorded call is tied to an exact count of preceding
-- deliveries and events, and removing one call invalidates all later counts. This module replays
-- the recording and turns each call into a schedule step that has only a time. A message callback
-- that yielded is imitated by sleeping whenever a message with the same body is delivered.
--
-- The conversion is approximate, so the scenario may not reproduce the failure. It omits changes to
-- messages at a breakpoint, single steps of paused members and layer reloads.

local C = require "neap.base.cdef"
local Recorder = require "neap.runtime.recorder"
local classes = require "neap.stack.classes"
local introspect = require "neap.runtime.introspect"
local keys = require "neap.base.keys"
local replay = require "neap.sim.replay"
local schedule = require "neap.sim.schedule"

local from_recording = {}

local ACK_ON = {
  [C.NEAP_ACK_ON_RECEPTION] = "reception",
  [C.NEAP_ACK_ON_COMPLETION] = "completion",
  [C.NEAP_ACK_ON_DELIVERY] = "delivery",
}

-- ---- Converting entries to steps ----------------------------------------------------------------

-- Returns the name of the member with `address`, or nil if it is not in the channel's view. `label`
-- identifies the channel in the recording.
local function name_of(player, label, address)
  local view = introspect.newest_view(player.channels[label])
  for index, other in ipairs(view and view.addresses or {}) do
    if other == address then return view.members[index] end
  end
end

-- Returns the member name in a channel label: "bob#2" (the second channel named bob) gives "bob".
local function member(label) return (label:gsub("#%d+$", "")) end

-- Functions that convert each kind of recording entry to a schedule step, or return nil to skip it.
local steps = {}

function steps.send(player, entry)
  if entry.correlator then return nil end -- A scenario has no step for remote calls.
  if entry.flush then return { "flush_sent", member(entry[2]), { timeout = "1s" } } end
  local flags, options = entry.flags or 0, {}
  if entry.to then
    options.to = name_of(player, entry[2], entry.to)
    if not options.to then return nil end
  end
  if bit.band(flags, C.NEAP_OOB) ~= 0 then options.oob = true end
  if bit.band(flags, C.NEAP_NO_RELIABILITY) ~= 0 then options.reliable = false end
  if entry.no_loopback then options.loopback = false end
  if entry.rsvp then
    options.rsvp, options.wait = ACK_ON[entry.ack_on] or true, false
    if entry.timeout then options.timeout = entry.timeout .. "ns" end
  end
  return { "send", member(entry[2]), entry.body, next(options) and options or nil }
end

function steps.change(_, entry)
  local values, members = {}, {}
  for _, change in ipairs(entry[3]) do
    if change.member then members[change.member] = true end
    local layer, name, value = unpack(change, 1, 3)
    values[layer] = values[layer] or {}
    values[layer][name] = value
  end
  local options = next(members) and { members = keys.sorted(members), wait = false }
    or entry.all and { all = true, wait = false } or nil
  return { "set", member(entry[2]), values, options }
end

function steps.edit(_, entry)
  local op, target, options = entry[3], entry[4], entry.all and { all = true, wait = false } or {}
  local layer = entry[5] and keys.copy(entry[5][2])
  if op == "remove" then return { op, member(entry[2]), target, options } end
  layer[1] = entry[5][1]
  if op == "replace" then return { op, member(entry[2]), target, layer, options } end
  options[entry.below and "below" or "above"] = target
  return { op, member(entry[2]), layer, options }
end

function steps.state(player, entry)
  if entry[3] ~= "get_state" then return nil end
  return { "get_state", member(entry[2]),
    { from = name_of(player, entry[2], entry.to), timeout = "30s" } }
end

function steps.op(_, entry)
  local class = entry[4] == "check_complete" and classes.find(entry[3])
  if class and class.factory then return nil end -- A scenario calls it at the end of the run.
  return { "op", member(entry[2]), entry[3], entry[4], unpack(entry[5]) }
end

function steps.join(_, entry) return { "join", entry.name } end
function steps.set(_, entry) return { "net", entry[2] } end
function steps.leave(_, entry) return { "leave", member(entry[2]) } end
function steps.close(_, entry) return { "close", member(entry[2]) } end

for _, name in ipairs { "kill", "pause", "resume", "inject_view", "cut", "heal", "partition",
  "drop", "delay", "duplicate", "clear", "inject", "reset", "interface", "dns", "write_file",
  "wipe", "fail_disk", "drift" } do
  steps[name] = function(_, entry)
    local step = {}
    for index = 1, #entry do step[index] = entry[index] end
    return step
  end
end

local DEBUGGER_INPUTS = keys.set { "held_edit", "held_drop", "held_delay", "held_duplicate",
  "step_paused" }

-- ---- Building the case --------------------------------------------------------------------------

local function stack_source(entry)
  local lines = { ("return s.stack(%s) {"):format(Recorder.text(entry[3])),
    ("  %s,"):format(Recorder.text(entry[4])) }
  for _, layer in ipairs(entry[5]) do
    lines[#lines + 1] = ("  s.%s %s,"):format(layer[1], Recorder.text(layer[2]))
  end
  lines[#lines + 1] = "}"
  return table.concat(lines, "\n")
end

-- Returns the statement that makes a recorded guarantee or layer known to a generated script. A
-- layer need not be in a file of its own name, where a stack would look for it.
local function definition_source(entry)
  if entry[1] == "guarantee" then
    return ("neap.guarantee %s %s\n"):format(Recorder.text(entry[2]),
      Recorder.text { doc = entry.doc, checker = entry.checker })
  elseif entry[1] == "layer" and entry.text then
    return ("if not require(\"neap.stack.classes\").find(%s) then dofile(%s) end\n")
      :format(Recorder.text(entry[2]), Recorder.text(entry.file))
  end
end

-- Measures how long message callbacks stay suspended. A "waits" entry of the recording adds an item
-- to `suspensions`, and the matching "returns" entry sets its duration. Ignores batch callbacks.
local function track_suspension(suspensions, entry, now, msg)
  if entry[1] == "waits" and type(msg) ~= "table" and msg and msg.body then
    table.insert(suspensions, { by = entry.by, call = entry.call, body = msg.body, start = now })
  elseif entry[1] == "returns" then
    for _, s in ipairs(suspensions) do
      if s.by == entry[2] and s.call == entry[3] then s.duration = now - s.start end
    end
  end
end

-- Adds the schedule steps in `list` to a test case. Network settings made at time 0 go into
-- case.net instead. Times are shifted so that the first remaining step runs at time 0.
local function add_steps(case, list)
  local start
  for _, step in ipairs(list) do
    if step[1] == "net" and step.at == 0 then
      for _, name in ipairs(keys.sorted(step[2])) do case.net[name] = step[2][name] end
    else
      start = start or step.at
      step.at = step.at - start
      table.insert(case.steps, step)
    end
  end
end

--- Replays a recording and builds the equivalent test case for a scenario. An incomplete recording
--- is played only up to its last entry. Raises an error if the replay diverges.
---@param entries table[] result of replay.read
---@param trust? boolean as for replay.open
---@return table case `seed`, `direct`, `members`, `net`, `steps`, `stacks` (Lua source by member),
---  `delays` (one `{ member, body, nanoseconds }` per slow message callback), `omitted` (number of
---  debugger actions left out of the case), `definitions` (Lua source that loads guarantees and
---  layers) and `reloaded` (name of a reloaded layer, if any)
---@return neap.Player player the caller closes its simulation
function from_recording.read(entries, trust)
  local case = { seed = entries[1].seed, direct = entries[1].direct, members = {}, stacks = {},
    net = {}, steps = {}, delays = {}, omitted = 0, definitions = "" }
  local stacks, list, suspensions, player = {}, {}, {}, nil
  local function watch(entry, now, msg)
    track_suspension(suspensions, entry, now, msg)
    case.definitions = case.definitions .. (definition_source(entry) or "")
    if entry[1] == "stack" then stacks[entry[2]] = stack_source(entry) end
    if entry[1] == "join" then case.stacks[entry.name] = stacks[entry.stack] end
    if entry[1] == "reload" then case.reloaded = entry[2] end
    if DEBUGGER_INPUTS[entry[1]] then case.omitted = case.omitted + 1 end
    if entry[1] == "join" and now == 0 then
      table.insert(case.members, entry.name)
    elseif steps[entry[1]] then
      local step = steps[entry[1]](player, entry)
      if step then step.at = now end
      table.insert(list, step)
    end
  end
  player = replay.open(entries, { watch = watch, trust = trust,
    stop = entries[#entries][1] ~= "end" })
  player:play()
  add_steps(case, list)
  for _, s in ipairs(suspensions) do
    if s.duration then table.insert(case.delays, { member(s.by), s.body, s.duration }) end
  end
  return case, player
end

-- ---- Generating source code ---------------------------------------------------------------------

local FILE_TEMPLATE = [[
-- Generated from a recording by neap shrink. Run it with: neap run FILE

local neap = require "neap"
local scenario = require "neap.scenario"

local at = scenario.at
%s
%s {
  %s, seeds = { %d }, checkers = false, shrink = 0,
  members = %s,
  net = %s,
%s  schedule = {
%s
  },
}
]]

local HANDLERS_TEMPLATE = [[

-- Slow message callbacks: { member, message body, duration in nanoseconds }.
local delays = {
%s
}

local function on(name)
  return { message = function(msg)
    for _, delay in ipairs(delays) do
      if delay[1] == name and delay[2] == msg.body then neap.sleep(delay[3] .. "ns") end
    end
  end, state = function() end, state_request = function() return "a state" end }
end
]]

-- Returns two pieces of Lua source: the functions that build the test case's protocol stacks, and
-- the scenario's `stacks` option, which assigns those functions to the members.
local function stacks_of(case)
  local parts, fields, names = {}, {}, {}
  for _, name in ipairs(keys.sorted(case.stacks)) do
    local lines = case.stacks[name]
    if not names[lines] then
      names[lines] = "stack_of_" .. name:gsub("[^%w]", "_")
      parts[#parts + 1] = ("\nlocal function %s(s)\n  %s\nend\n"):format(names[lines],
        (lines:gsub("\n", "\n  ")))
    end
    fields[#fields + 1] = ("[%q] = %s"):format(name, names[lines])
  end
  return table.concat(parts), ("  stacks = { %s },\n"):format(table.concat(fields, ", "))
end

-- Returns the Lua source of a scenario. `prefix` is the word placed before its definition table:
-- "scenario" to run it, or "return" to return it.
local function generate(prefix, case, title)
  local functions, options = stacks_of(case)
  functions = (case.definitions or "") .. functions
  local delays = {}
  for index, delay in ipairs(case.delays) do delays[index] = "  " .. Recorder.text(delay) .. "," end
  if case.direct then options = options .. "  direct = true,\n" end
  return FILE_TEMPLATE:format(functions .. HANDLERS_TEMPLATE:format(table.concat(delays, "\n")),
    prefix, Recorder.text(title), case.seed, Recorder.text(case.members), Recorder.text(case.net),
    options .. "  on = on,\n", schedule.text(case.steps, "    "))
end

--- Generates a Lua script that runs a test case as a scenario.
---@param case table result of from_recording.read, possibly shrunk
---@param title string
---@return string source
function from_recording.script(case, title) return generate("scenario", case, title) end

--- Like from_recording.script, but the code returns the scenario's table instead of running it.
---@param case table
---@param title string
---@return string source
function from_recording.definition(case, title) return generate("return", case, title) end

return from_recording
