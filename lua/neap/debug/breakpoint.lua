-- The debugger methods of a simulation: breakpoints, single-stepping and editing "held" messages,
-- which are those that a layer was about to process when a breakpoint was hit.
--
--     sim:stop_when { member = "bob", layer = "nakack", type = "msg", seqno = 5 }
--     sim:run "1s"          -- returns nil, "stopped", where; the batch is still in the mailbox
--     print(sim:held())     -- the messages of that batch, with decoded headers
--     sim:held_drop(1)
--     sim:run "1s"
--
-- The engine evaluates breakpoints (csrc/debug/breakpoint.h). This module validates arguments and
-- formats results.
--
-- Invariant: halting and stepping do not change the run or its hash. Editing a held message and
-- stepping a paused member do change it, so they count as inputs, like sim:drop, and are recorded.

local C = require "neap.base.cdef"
local Options = require "neap.base.options"
local argument = require "neap.base.argument"
local core = require "neap.core"
local dissect = require "neap.wire.dissect"
local errors = require "neap.base.errors"
local ffi = require "ffi"
local follow = require "neap.debug.follow"
local introspect = require "neap.runtime.introspect"
local keys = require "neap.base.keys"
local ladder = require "neap.debug.ladder"
local lua_layer = require "neap.layer"
local quantity = require "neap.base.quantity"
local serialize = require "neap.base.serialize"
local to_text = require "neap.base.to_text"
local trace = require "neap.debug.trace"
local wire_format = require "neap.wire.format"

local breakpoint = {}

-- Options of sim:stop_when that are handled here instead of being passed to the C event filter.
local NON_FILTER_OPTIONS = keys.set { "above", "below", "violation", "counter", "times", "where" }

-- Arbitrary, generous limits that keep sim:step and sim:run_until from running forever.
local MAX_STEP_EVENTS = 10000 -- sim:step omits further trace events from its result.
-- sim:step(member) waits for that member to run, but gives up after this many simulator steps.
local MAX_STEPS_UNTIL_TURN = 1000000
local MAX_NS_UNTIL_TURN = 600e9 -- Far longer than the interval of any built-in timer.
local TIME_LIMIT = "1h"

-- ---- Breakpoints --------------------------------------------------------------------------------

-- Returns the member, layer and attribute that a counter breakpoint watches. The options give them
-- either separately or as counter = "bob.nakack.missing".
local function parse_counter(options)
  local member, layer, counter = tostring(options.counter):match "^([^.]+)%.([^.]+)%.([^.]+)$"
  member, layer = member or introspect.name_of(options.member), layer or options.layer
  counter = counter or options.counter
  if type(member) ~= "string" or type(layer) ~= "string" then
    errors.raise("stop_when: option 'counter' must have the form MEMBER.LAYER.NAME, got '%s'",
      tostring(options.counter))
  end
  return member, layer, counter
end

-- Returns the field `name` of a Lua layer's `self`, and the layer's instance. Returns nothing if
-- the member is not running such a layer.
local function read_field(sim, member, layer, name)
  local stack = C.neap_stack_find(sim.world:c(), nil, member)
  for index = 0, stack ~= nil and stack.count - 1 or -1 do
    local found = stack.layers[index]
    local instance = ffi.string(found.name) == layer and lua_layer.instance(found)
    if instance then return rawget(instance.object, name), instance end
  end
end

-- Raises an error unless a breakpoint can watch `counter`. Returns true if it is a plain field of a
-- Lua layer, and not an attribute. A field that is still nil must be assigned in the layer's code.
local function check_counter(sim, member, layer, counter)
  local channel
  for _, open in ipairs(sim.world:list_channels()) do
    if open.name == member and not introspect.is_closed(open) then channel = open end
  end
  if not channel then errors.raise("stop_when: unknown member '%s'", member) end
  local value, instance = read_field(sim, member, layer, counter)
  if instance and not keys.find_named(instance.class.attr_defs, counter) then
    if type(value) == "table" then
      errors.raise("stop_when: %s.%s is a table; test it in the option 'where' instead", layer,
        counter)
    end
    local assignment = ("self%%.%s%%s*[=,]"):format((counter:gsub("%p", "%%%0")))
    if value ~= nil or (instance.class.text or ""):find(assignment) then return true end
  end
  value = channel.stack[layer][counter] -- Raises for an unknown layer or attribute.
  if not quantity.is(value) and type(value) ~= "number" and type(value) ~= "boolean" then
    errors.raise("stop_when: attribute %s.%s is not numeric", layer, counter)
  end
end

local function is_beyond(stop, value)
  value = quantity.is(value) and value[quantity.unit(value)] or value
  local number = type(value) ~= "string" and tonumber(value)
  if not number then return false end
  if stop.test == C.NEAP_BREAK_IF_ABOVE then return number > stop.limit end
  return number < stop.limit
end

-- Returns a condition that does for a plain field what the engine does for an attribute.
local function watch_field(sim, stop, where)
  local member, layer, name = unpack(stop.field)
  local function describe(value)
    if type(value) == "table" then return "a table" end
    return type(value) == "string" and argument.describe(value) or to_text(value)
  end
  local previous, previous_instance = read_field(sim, member, layer, name)
  return function(event)
    local before, was_running = previous, previous_instance
    previous, previous_instance = read_field(sim, member, layer, name)
    if rawequal(previous, before) or not (was_running and previous_instance) then return false end
    local is_hit = stop.test == C.NEAP_BREAK_IF_CHANGED and describe(previous) ~= describe(before)
      or stop.limit and is_beyond(stop, previous) and not is_beyond(stop, before)
    if not is_hit or where and not where(event) then return false end
    return true, ("%s.%s.%s is %s, was %s"):format(member, layer, name, describe(previous),
      describe(before))
  end
end

local function parse_limit(value)
  if quantity.is(value) then return value[quantity.unit(value)] end
  if type(value) == "string" then
    return quantity.read(value, "bytes") or quantity.ns(value)
  end
  if type(value) ~= "number" then
    errors.raise("stop_when: 'above' and 'below' must be a number, size or duration, got %s",
      type(value))
  end
  return value
end

-- Converts the options of sim:stop_when to the arguments of core.stop_add: a breakpoint definition
-- and an event filter of the form { name, value, ... }.
local function parse_condition(sim, options)
  local stop = { kind = C.NEAP_BREAK_ON_TRACE, times = options.times }
  if options.violation then
    stop.kind = C.NEAP_BREAK_ON_VIOLATION
    return stop, {}
  end
  if not options.counter then
    if options.above ~= nil or options.below ~= nil then
      errors.raise("stop_when: options 'above' and 'below' require the option 'counter'")
    end
    return stop, trace.filter_terms(options, NON_FILTER_OPTIONS)
  end
  local member, layer, counter = parse_counter(options)
  stop.kind, stop.test = C.NEAP_BREAK_ON_COUNTER, C.NEAP_BREAK_IF_CHANGED
  stop.field = check_counter(sim, member, layer, counter) and { member, layer, counter }
  stop.counter = not stop.field and counter or nil
  if options.above ~= nil then
    stop.test, stop.limit = C.NEAP_BREAK_IF_ABOVE, parse_limit(options.above)
  end
  if options.below ~= nil then
    stop.test, stop.limit = C.NEAP_BREAK_IF_BELOW, parse_limit(options.below)
  end
  return stop, { "member", member, "layer", layer }
end

-- Formats a breakpoint's options as `name = value, ...`, for the list that sim:stops returns.
local function format_condition(options)
  local parts = {}
  for _, name in ipairs(keys.sorted(options)) do
    local value = options[name]
    if type(value) == "function" then value = "function" end
    local carried = name == "body" and wire_format.table_body(serialize.to_body(value))
    if type(value) == "table" then value = carried or value.name or table.concat(value, "..") end
    parts[#parts + 1] = ("%s = %s"):format(tostring(name),
      carried or type(value) == "string" and ("%q"):format(value) or to_text(value))
  end
  return table.concat(parts, ", ")
end

-- Wraps a breakpoint's `where` predicate so that sending or reconfiguring from it raises an error.
-- The predicate runs while the engine is in the middle of processing a protocol stack.
local function forbid_inputs(world, where)
  return function(event)
    local tracked = world.tracks_input
    world.tracks_input, world.in_turn = true, true
    local ok, result = errors.pcall(where, event)
    world.tracks_input, world.in_turn = tracked, false
    if not ok then error(result, 0) end
    return result
  end
end

---@class (partial) neap.Sim
local Sim = {}

--- Sets a breakpoint that is already parsed, such as an item of another simulation's `breakpoints`.
---@package
---@param stop table the definition for core.stop_add, with the filter `terms` and the text `when`
---@param where? function
---@return integer id that of `stop`, if it has one
function Sim:stop_add(stop, where)
  local condition = where and forbid_inputs(self.world, where)
  if stop.field then condition = watch_field(self, stop, condition) end
  local id, problem = core.stop_add(self.handle, stop.terms, stop, condition)
  if not id then errors.raise("stop_when: %s", problem) end
  if stop.kind == C.NEAP_BREAK_ON_VIOLATION then self.world.are_violations_read = true end
  stop.id, self.breakpoints = id, self.breakpoints or {}
  table.insert(self.breakpoints, stop)
  return id
end

--- The condition of a breakpoint. Use the fields of neap.TraceFilter to stop at a trace event,
--- `counter` to watch an attribute, or `violation` to stop when a guarantee is violated.
---@class neap.BreakpointOptions
---@field counter? string Stop when this attribute changes, for example "bob.nakack.xmit_reqs_sent".
---  It can also be a field of a Lua layer's `self` that holds no table.
---@field above? number|string with `counter`: stop only when the value rises above this limit
---@field below? number|string with `counter`: stop only when the value falls below this limit
---@field violation? boolean stop when a checker reports a violation
---@field where? neap.TracePredicate Additional predicate. It receives the trace event, whose
---  `messages` lists the batch. It may read attributes but must not change anything.
---@field times? integer stop at most this many times (default: no limit)

--- Sets a breakpoint.
--- When it is hit, sim:run, sim:settle and sim:run_until return nil, "stopped" and the location.
--- The simulation pauses before the layer handles the matching message, event or timer. After
--- resuming, it has the same outcome as without the breakpoint.
---
---     sim:stop_when { member = "bob", layer = "nakack", direction = "up", seqno = 5 }
---@api sim:stop_when
---@param options neap.BreakpointOptions|neap.TraceFilter|neap.TracePredicate a function `f` is
---  short for `{ where = f }`, which stops when the predicate `f` returns true
---@return integer id for sim:stop_clear
---@return string? warning if the member has not joined yet
function Sim:stop_when(options)
  if type(options) == "function" then options = { where = options } end
  options = Options.check("stop_when", options,
    { where = "function", times = "number", ["*"] = "any" })
  if next(options) == nil then
    errors.raise("stop_when: expected a condition, such as { layer = \"nakack\", seqno = 5 }, "
      .. "got none")
  end
  if options.times and (options.times < 1 or options.times ~= options.times) then
    errors.raise("stop_when: option 'times' must be at least 1, got %s", options.times)
  end
  local stop, terms = parse_condition(self, options)
  local warning = stop.kind == C.NEAP_BREAK_ON_TRACE
    and trace.check_target(self.world, options) or nil
  stop.terms, stop.when = terms, format_condition(options)
  return self:stop_add(stop, options.where), warning
end

--- Lists the breakpoints.
---@api sim:stops
---@return { id: integer, when: string, hits: integer }[] breakpoints `when` is the condition as
---  text
function Sim:stops()
  local list = {}
  for index, stop in ipairs(self.breakpoints or {}) do
    local found = C.neap_breakpoint_find(self.world:c(), stop.id)
    local hits = found ~= nil and tonumber(found.hits) or nil
    list[index] = { id = stop.id, when = stop.when, hits = hits }
  end
  return list
end

--- Removes one breakpoint, or all of them.
---@api sim:stop_clear
---@param id? integer result of sim:stop_when (default: all breakpoints)
---@return boolean removed false if there was no such breakpoint
function Sim:stop_clear(id)
  if id ~= nil and type(id) ~= "number" then
    errors.raise("stop_clear: expected a breakpoint id, got %s", type(id))
  end
  local rest, cleared = {}, false
  for _, stop in ipairs(self.breakpoints or {}) do
    if id == nil or stop.id == id then
      cleared = core.stop_clear(self.handle, stop.id) or cleared
    else
      rest[#rest + 1] = stop
    end
  end
  self.breakpoints = rest
  return cleared
end

-- ---- Stop location ------------------------------------------------------------------------------

--- The point at which a breakpoint stopped a simulation. `tostring` gives a one-line description.
--- It also has the fields of the neap.TraceEvent that matched, if there is one.
---@class neap.StopLocation
---@field time number virtual time in nanoseconds
---@field stop integer id of the breakpoint
---@field reason? string further detail, such as the change of a counter or the text of a violation
---@field mid_turn boolean true if a stack was stopped while processing its queued messages
---@field held boolean true if sim:held() has messages
---@field index? integer position of the matching message in sim:held()
local StopLocation = { __concat = errors.concat }

local function milliseconds(ns) return ("%.6f"):format(ns / 1e6):gsub("%.?0+$", "") .. "ms" end

local EVENT_PHRASES = { timer = "a timer of", sent = "sent on the", arrived = "arrived from the",
  lost = "lost on the" }

-- Example: "stopped at 12.4ms, turn 345: bob, up into nakack: nakack msg #5 from ann; stop 1"
function StopLocation:__tostring()
  local text = ("stopped at %s, turn %s"):format(milliseconds(self.time), tostring(self.turn or 0))
  if self.reason and not self.mid_turn then
    text = text .. ": " .. self.reason
  elseif self.member then
    local phrase = self.kind:match "up$" and "up into" or self.kind:match "down$" and "down into"
      or EVENT_PHRASES[self.kind] or self.kind
    text = ("%s: %s, %s %s: %s"):format(text, self.member, phrase, self.layer or "",
      self.label or "")
    if self.seqno then text = text .. " #" .. to_text(self.seqno) end
    if self.last and self.last ~= self.seqno then text = text .. ".." .. to_text(self.last) end
    if self.from then text = text .. " from " .. self.from end
    if self.to then text = text .. " to " .. self.to end
    if self.index then text = ("%s (message %d of %d)"):format(text, self.index, self.count) end
    if self.reason then text = text .. "; " .. self.reason end
  end
  if self.stop > 0 then text = text .. "; stop " .. self.stop end
  return text
end

--- Returns the point at which a breakpoint has stopped the simulation.
---@api sim:stopped
---@return neap.StopLocation|nil where nil if the simulation is not at a breakpoint
function Sim:stopped()
  local where = core.halted(self.handle)
  return where and setmetatable(where, StopLocation)
end

--- Tests whether the simulation is stopped at a breakpoint or after a single step.
---@package
---@return boolean
function Sim:halted() return self.world.halted end

--- Returns the results of sim:run: true, or nil, "stopped" and sim:stopped() if the simulation
--- halted. If an application callback has failed, raises its error instead.
---@package
---@param result string the value that World:drive returned
function Sim:run_result(result)
  self:log_unknown()
  self.world:raise_errors()
  if result ~= "halt" then return true end
  return nil, "stopped", self:stopped()
end

-- ---- Stepping -----------------------------------------------------------------------------------

-- Metatable of the list of trace events that sim:step returns. A list without events prints as the
-- text in its field `empty`.
local EventList = {}
EventList.__index = EventList

function EventList:__tostring()
  local lines = keys.pluck(self, "text")
  if #lines == 0 then return self.empty end
  return table.concat(lines, "\n")
end

-- Calls f(events) with tracing on. Returns `events`, the list of trace events during the call.
local function collect_events(sim, f)
  local events = setmetatable({ empty = "no trace events in this step" }, EventList)
  local t = trace.new(sim.world, { count = MAX_STEP_EVENTS, time = TIME_LIMIT,
    print = function(_, event) if event then events[#events + 1] = event end end })
  local ok, problem = pcall(f, events)
  if not t.ended then
    t:print_buffered()
    t:stop()
  end
  if not ok then error(problem, 0) end
  return events
end

-- Advances the simulation by one step, but not past time `goal`. If the function `again` is given,
-- keeps stepping until it returns false or a breakpoint is hit.
local function run_steps(sim, goal, again)
  local stepping = { once = true, again = again and function()
    return not core.halted(sim.handle) and again()
  end }
  local player = sim.world.player
  if player then return player:step(goal or math.huge, stepping) end
  return sim.world:drive(goal or math.huge, false, nil, stepping)
end

--- Lets a paused member finish its interrupted work, or process one packet or expired timer. Time
--- and all other members stay frozen. The call is recorded for replay and affects sim:hash.
--- sim:step does the same and also returns the trace events.
---@package
---@param member string|neap.Channel
---@return boolean|nil progressed false if nothing was pending; nil on failure
---@return neap.ErrorCode? code set if the member is unknown or not paused
function Sim:step_paused(member)
  local name = introspect.name_of(member)
  if type(name) ~= "string" then
    errors.raise("step_paused: expected a member name or channel, got %s", type(name))
  end
  local code = core.sim_step(self.handle, name)
  if code < 0 then return nil, errors.code_name(code) end
  for _, t in ipairs(self.world.traces) do t:print_buffered() end
  self.world:deliver_pending()
  return code == 1
end

-- Returns the number of turns of a member's stack, or nil if it has no open stack.
local function turns_of(sim, name)
  local stack = C.neap_stack_find(sim.world:c(), nil, name)
  return stack ~= nil and tonumber(stack.turns) or nil
end

local function step_member(sim, name, events)
  if type(name) ~= "string" then
    errors.raise("step: expected a member name or channel, got %s", type(name))
  end
  local done, code = sim:step_paused(name)
  if done == false then events.empty = ("%s has no pending work"):format(name) end
  if done ~= nil then return end
  local before = turns_of(sim, name)
  if not before then errors.raise("step: unknown member '%s' (%s)", name, code) end
  -- The member is not paused, so step the whole simulation until the member's stack has run.
  local remaining, deadline = MAX_STEPS_UNTIL_TURN, sim:now() + MAX_NS_UNTIL_TURN
  run_steps(sim, nil, function()
    if turns_of(sim, name) ~= before then return false end
    remaining = sim:now() < deadline and remaining - 1 or 0
    return remaining > 0
  end)
  if remaining == 0 then
    errors.raise("step: gave up waiting for a turn of %s; its stack is idle or has stopped", name)
  end
end

--- Advances the simulation by one step. A step is a packet, a timer, the pending application
--- callbacks, or a turn (one stack processing its queued messages). With `member`, runs until that
--- member has had a turn. If the member is paused, it alone takes a step.
--- Raises an error if the member gets no turn within ten virtual minutes while the others run.
---@api sim:step
---@param member? string|neap.Channel
---@return neap.TraceEvent[] events what happened; `tostring` gives one line per event
function Sim:step(member)
  self:check_not_inside "step"
  local events = collect_events(self, function(events)
    if member ~= nil then return step_member(self, introspect.name_of(member), events) end
    if run_steps(self) == "idle" then events.empty = "the simulation has no pending work" end
  end)
  self.world:raise_errors()
  return events
end

--- Runs until a predicate is true. It is evaluated at the start and after every step.
---@api sim:run_until
---@param f (fun(): any)
---@param limit? neap.DurationLike maximum virtual time to run (default "1h"; 0 for no limit)
---@return true|nil ok
---@return neap.ErrorCode? code "timeout", or "stopped" at a breakpoint
---@return neap.StopLocation|string|nil detail
function Sim:run_until(f, limit)
  self:check_not_inside "run_until"
  if type(f) ~= "function" then
    errors.raise("run_until: expected a predicate function, got %s", type(f))
  end
  local deadline = self.world:now() + quantity.limit(limit or TIME_LIMIT)
  if f() then return true end
  local result = run_steps(self, deadline, function()
    local ok, is_done = errors.pcall(f) -- World:drive would lose the frames of the predicate.
    if not ok then error(is_done, 0) end
    return not is_done
  end)
  if self:stopped() then return self:run_result(result) end
  self.world:raise_errors()
  if result == "halt" then return true end
  return nil, "timeout", "the predicate is still false at " .. milliseconds(self.world:now())
end

--- Returns how far the simulation has progressed: its time and step count.
---@package
---@return table position plain data that is valid in every run with the same seed and inputs
function Sim:position()
  local steps, items = self.world:position()
  return { time = self.world:now(), steps = steps, items = items, halted = self.world.halted }
end

-- ---- Held messages ------------------------------------------------------------------------------

-- Makes each header's fields available as message[header name]. Headers that C could decode only in
-- part are decoded again with the Lua packet dissector.
local function decode_headers(message)
  local packet
  for _, header in ipairs(message.headers) do
    if not header.complete then
      packet = packet or dissect.packet(message.bytes).messages[1]
      for _, other in ipairs(packet and packet.headers or {}) do
        if other.protocol == header.protocol and other.label == header.label then
          header.fields = other.fields
        end
      end
    end
    header.complete = nil
    message[header.name] = message[header.name] or header.fields
  end
  message.bytes = nil
  return message
end

local function format_held(list, names)
  local lines = {}
  for index, message in ipairs(list) do
    local headers = {}
    for n, header in ipairs(message.headers) do
      headers[n] = wire_format.header(names, header)
    end
    local body = message.body and (wire_format.table_body(message.body, message.literal)
      or ("%q"):format(message.body))
    lines[index] = ("%3d  %s -> %s  %s%s"):format(index, message.from, message.to or "all",
      table.concat(headers, ", "), body and "  " .. body or "")
  end
  return table.concat(lines, "\n")
end

--- A copy of a message that is held at a breakpoint. Header fields are also available by header
--- name, as in `sim:held()[1].nakack.seqno`.
---@class neap.HeldMessage
---@field from? string
---@field to? string
---@field body? string
---@field literal? boolean as for neap.Message
---@field oob boolean
---@field internal boolean
---@field headers table<string, any>[]
---@field [string] table<string, any>

--- Returns copies of the messages that a layer was about to process when a breakpoint was hit.
---@api sim:held
---@return neap.HeldMessage[]|nil messages nil if the simulation is not stopped at a batch of
---  messages
function Sim:held()
  local list = core.held(self.handle)
  if not list then return nil end
  for _, message in ipairs(list) do decode_headers(message) end
  local names = {}
  for _, channel in ipairs(self.world:list_channels()) do names[channel.address] = channel.name end
  return setmetatable(list, { __tostring = function() return format_held(list, names) end })
end

local function change_held(sim, action, index, ...)
  if type(index) ~= "number" then
    errors.raise("held_%s: expected the index of a message in sim:held(), got %s",
      action == "body" and "edit" or action, type(index))
  end
  local ok, problem = core.held_modify(sim.handle, action, index, ...)
  if not ok then errors.raise("%s", problem) end
  return true
end

--- Drops a message that is held at a breakpoint. Raises an error if there is no such message.
---@package
---@param index integer position in sim:held()
---@return true ok
function Sim:held_drop(index) return change_held(self, "drop", index) end

--- Duplicates a message that is held at a breakpoint. Raises an error if there is no such message.
---@package
---@param index integer position in sim:held()
---@return true ok
function Sim:held_duplicate(index) return change_held(self, "duplicate", index) end

--- Delays a message that is held at a breakpoint: the same layer receives it after `time`.
--- Raises an error if there is no such message.
---@package
---@param index integer position in sim:held()
---@param time neap.DurationLike
---@return true ok
function Sim:held_delay(index, time) return change_held(self, "delay", index, quantity.ns(time)) end

local function edit_header(sim, index, header, fields)
  if type(fields) ~= "table" then
    errors.raise("held_edit: '%s' must be a table of header fields, got %s", header, type(fields))
  end
  for _, name in ipairs(keys.sorted(fields)) do
    local value = fields[name]
    -- Only C knows the field's type, so it gets both forms.
    local is_member = introspect.is_channel(value)
    local encoded, problem = serialize.write(is_member and value.name or value, tostring(name))
    if not encoded then errors.raise("held_edit: %s", problem) end
    if type(value) == "boolean" then value = value and 1 or 0 end
    if type(value) == "table" then value = is_member and value.name or "" end
    if type(value) ~= "number" then value = tostring(value) end
    change_held(sim, "edit", index, tostring(header), tostring(name), value, encoded)
  end
end

--- Changes the body or header fields of a message that is held at a breakpoint.
--- Copies at other members and in retransmission windows are not affected. The change is recorded
--- for replay and alters the run's fingerprint, sim:hash(). Raises an error if the message, header
--- or field does not exist.
---
---     sim:held_edit(1, { body = "x", nakack = { seqno = 7, type = "xmit_rsp" } })
---@package
---@param index integer position in sim:held()
---@param changes table `body`, and tables of new field values by header name
---@return true ok
function Sim:held_edit(index, changes)
  if type(changes) ~= "table" or next(changes) == nil then
    errors.raise("held_edit: expected a table of changes, for example { body = \"x\" }, got %s",
      type(changes) == "table" and "an empty table" or type(changes))
  end
  changes = serialize.with_body(changes, "held_edit")
  for _, name in ipairs(keys.sorted(changes)) do
    if name == "body" then
      change_held(self, "body", index, changes.body)
    else
      edit_header(self, index, tostring(name), changes[name])
    end
  end
  return true
end

-- ---- Tracing ------------------------------------------------------------------------------------

--- Prints a line for each matching trace event as the simulation runs. Does not change the run.
---
---     local t = sim:trace { member = "bob", layer = "nakack", seqno = "5..9" }
---@api sim:trace
---@param options? neap.TraceOptions|neap.TraceFilter|neap.TracePredicate a function is used as
---  `where`
---@return neap.Trace trace
---@return string? warning if the member has not joined yet
function Sim:trace(options) return trace.new(self.world, options) end

--- Selects a message to follow, as in `{ from = "ann", seqno = 5 }`.
---@class neap.MessageQuery: NeapStrict
---@field from string|neap.Channel
---@field to? string|neap.Channel for a unicast
---@field seqno? integer
---@field body? string|table<any, any> in place of `seqno`: selects the last message with it

--- One step in the life of a message.
---@class neap.TimelineEntry
---@field time number nanoseconds
---@field member string
---@field text string

--- Returns the timeline of one message across all members.
--- It covers fragmentation, loss, retransmission, delivery, acks and stability. The simulation
--- needs the option `follow`. With only `log`, the timeline lacks arrivals, deliveries and the
--- layers that hold or recover the message. If the sender has restarted, a seqno selects the latest
--- message that has it.
---@api sim:follow
---@param message neap.MessageQuery|neap.Message
---@return neap.TimelineEntry[] timeline `tostring` gives one line for each entry
function Sim:follow(message) return follow.message(self, message) end

--- Draws the packet log as a ladder diagram, with one lane per member and one line per packet.
--- With more than 8 members, the least recently active ones share a lane. The simulation needs the
--- option `log`.
---
---     print(sim:ladder { layer = "nakack", last = 20 })
---@api sim:ladder
---@param options? neap.LadderOptions
---@return string diagram
function Sim:ladder(options)
  if type(options) == "table" and options.member then self:known_name(options.member, "ladder") end
  return ladder.text(self:log(), self.hosts, options)
end

--- Adds the methods of this module to the simulation class.
---@param class table
function breakpoint.add(class)
  for _, name in ipairs(keys.sorted(Sim)) do class[name] = Sim[name] end
end

return breakpoint
