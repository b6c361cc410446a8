-- stopping: the time of a simulation stands still, goes on by one thing, and what lies where it
-- stands is looked at and changed.
--
--     sim:stop_when { member = "bob", layer = "nakack", type = "msg", seqno = 5 }
--     sim:run "1s"              -> nil, "stopped", where: the batch is still in the mailbox
--     sim:held()                -> its messages, headers decoded
--     sim:held_drop(1); sim:run "1s"
--
-- Stops and steps only look: however often time stood still, the run and its hash are the same.
-- Every act of a member's step or on what is held is an input and part of the hash, as sim:drop is;
-- its arguments are plain, so that it can be written down and done again at the same place:
-- sim:position() says which that is, and sim:run_to(place) goes there in another run.

local C = require "neap.base.cdef"
local Options = require "neap.base.options"
local aliases = require "neap.base.aliases"
local core = require "neap.core"
local dissect = require "neap.wire.dissect"
local ffi = require "ffi"
local follow = require "neap.debug.follow"
local keys = require "neap.base.keys"
local errors = require "neap.base.errors"
local quantity = require "neap.base.quantity"
local trace = require "neap.debug.trace"

local stopping = {}

local OWN = keys.set { "above", "below", "violation", "counter", "times", "where" }
local STEP_ROWS = 10000
local STEPS_MAX = 1000000 -- things to wait for until a member has had its turn
local LIMIT = "1h"

-- ---- stops --------------------------------------------------------------------------------------

local function name_of(member)
  return type(member) == "table" and member.name or member
end

-- "bob.nakack.missing", or member, layer and counter by themselves.
local function counter_of(options)
  local member, layer, counter = tostring(options.counter):match "^([^.]+)%.([^.]+)%.([^.]+)$"
  member, layer = member or name_of(options.member), layer or options.layer
  counter = counter or options.counter
  if type(member) ~= "string" or type(layer) ~= "string" then
    errors.raise("a counter is that of a layer: { counter = \"bob.nakack.missing\" }")
  end
  return member, layer, counter
end

local function check_counter(sim, member, layer, counter)
  local channel
  for id = 1, sim.world.last_id or 0 do
    local open = sim.world.channels[id]
    if open and open.name == member and open:is_open() then channel = open end
  end
  if not channel then errors.raise("nobody is called '%s'", member) end
  local value = channel.stack[layer][counter] -- It raises what it does not know.
  if quantity.is(value) then return end
  if type(value) ~= "number" and type(value) ~= "boolean" then
    errors.raise("%s.%s is no number", layer, counter)
  end
end

local function limit_of(value)
  if quantity.is(value) then return value[quantity.unit(value)] end
  if type(value) == "string" then
    return quantity.read(value, "bytes") or quantity.ns(value)
  end
  if type(value) ~= "number" then errors.raise("above and below are numbers") end
  return value
end

local function stop_of(sim, options)
  local stop = { kind = C.NEAP_BREAK_ON_TRACE, times = options.times }
  if options.violation then
    stop.kind = C.NEAP_BREAK_ON_VIOLATION
    return stop, {}
  end
  if not options.counter then
    if options.above ~= nil or options.below ~= nil then
      errors.raise("above and below are limits of a counter: { counter = ..., above = 3 }")
    end
    return stop, trace.rows(options, OWN)
  end
  local member, layer, counter = counter_of(options)
  check_counter(sim, member, layer, counter)
  stop.kind, stop.counter, stop.test = C.NEAP_BREAK_ON_COUNTER, counter, C.NEAP_CHANGES
  if options.above ~= nil then stop.test, stop.limit = C.NEAP_ABOVE, limit_of(options.above) end
  if options.below ~= nil then stop.test, stop.limit = C.NEAP_BELOW, limit_of(options.below) end
  return stop, { "member", member, "layer", layer }
end

-- As it was written, for the list.
local function described(options)
  local parts = {}
  for _, name in ipairs(keys.sorted(options)) do
    local value = options[name]
    if type(value) == "function" then value = "function" end
    if type(value) == "table" then value = value.name or table.concat(value, "..") end
    parts[#parts + 1] = ("%s = %s"):format(tostring(name),
      type(value) == "string" and ("%q"):format(value) or tostring(value))
  end
  return table.concat(parts, ", ")
end

-- A condition is asked in the middle of a turn, where nothing may come from outside.
local function looking(world, where)
  return function(move)
    local watched = world.tracks_input
    world.tracks_input, world.in_turn = true, true
    local ok, result = pcall(where, move)
    world.tracks_input, world.in_turn = watched, false
    if not ok then error(result, 0) end
    return result
  end
end

local Sim = {}

-- Time stops when this is about to happen, or has happened: its number, for stop_clear.
function Sim:stop_when(options)
  options = aliases.translate(aliases.options.stop_when, options)
  if type(options) == "function" then options = { where = options } end
  options = Options.check("stop_when", options,
    { where = "function", times = "number", ["*"] = "any" })
  if next(options) == nil then
    errors.raise("stop_when: expected a condition, such as { layer = \"nakack\", seqno = 5 }")
  end
  if options.times and (options.times < 1 or options.times ~= options.times) then
    errors.raise("stop_when: option 'times' must be at least 1, got %s", options.times)
  end
  local stop, rows = stop_of(self, options)
  local note = stop.kind == C.NEAP_BREAK_ON_TRACE and trace.place(self.world, options) or nil
  local id, problem = core.stop_add(self.handle, rows, stop,
    options.where and looking(self.world, options.where))
  if not id then errors.raise("stop.when: %s", problem) end
  self.stop_list = self.stop_list or {}
  table.insert(self.stop_list, { id = id, when = described(options) })
  return id, note
end

-- All of them: id, when, and how often time stopped there.
function Sim:stops()
  local list = {}
  for index, stop in ipairs(self.stop_list or {}) do
    list[index] = { id = stop.id, when = stop.when, hits = core.stop_hits(self.handle, stop.id) }
  end
  return list
end

-- One of them, or all.
function Sim:stop_clear(id)
  if id ~= nil and type(id) ~= "number" then errors.raise("stop_clear takes a stop's number") end
  local rest, cleared = {}, false
  for _, stop in ipairs(self.stop_list or {}) do
    if id == nil or stop.id == id then
      cleared = core.stop_clear(self.handle, stop.id) or cleared
    else
      rest[#rest + 1] = stop
    end
  end
  self.stop_list = rest
  return cleared
end

-- ---- where it stands ----------------------------------------------------------------------------

local Where = {}
Where.__index = Where

local function milliseconds(ns) return ("%.6f"):format(ns / 1e6):gsub("%.?0+$", "") .. "ms" end

local WAYS = { timer = "a timer of", sent = "sent on the", arrived = "arrived by the",
  lost = "lost on the" }

-- "stopped at 12.4ms, turn 345: bob, up into nakack: nakack msg #5 from ann; stop 1"
function Where:__tostring()
  local text = ("stopped at %s, turn %s"):format(milliseconds(self.time), tostring(self.turn or 0))
  if self.why and not self.inside then
    text = text .. ": " .. self.why
  elseif self.member then
    local way = self.move:match "up$" and "up into" or self.move:match "down$" and "down into"
      or WAYS[self.move] or self.move
    text = ("%s: %s, %s %s: %s"):format(text, self.member, way, self.layer or "",
      self.what or "")
    if self.seqno then text = text .. " #" .. tostring(self.seqno) end
    if self.last and self.last ~= self.seqno then text = text .. ".." .. tostring(self.last) end
    if self.from then text = text .. " from " .. self.from end
    if self.to then text = text .. " to " .. self.to end
    if self.index then text = ("%s (message %d of %d)"):format(text, self.index, self.count) end
    if self.why then text = text .. "; " .. self.why end
  end
  if self.stop > 0 then text = text .. "; stop " .. self.stop end
  return text
end

-- Where time stands, if something stopped it; nil.
function Sim:stopped()
  local where = core.halted(self.handle)
  return where and setmetatable(where, Where)
end

-- Did the last run halt, at a stop or by a step?  Then it may be in the middle of things.
function Sim:halted() return self.world.halted end

-- What a run gives: true; or nil, "stopped", where.
function Sim:driven(result)
  self.world:raise_errors()
  if result ~= "halt" then return true end
  return nil, "stopped", self:stopped()
end

-- ---- going on -----------------------------------------------------------------------------------

local Happened = {}
Happened.__index = Happened

function Happened:__tostring()
  local lines = {}
  for index, row in ipairs(self) do lines[index] = row.text end
  if #lines == 0 then return self.empty end
  return table.concat(lines, "\n")
end

-- Rows of what moves while f runs.
local function watched(sim, f)
  local rows = setmetatable({ empty = "nothing moved" }, Happened)
  local t = trace.new(sim.world, { count = STEP_ROWS, time = LIMIT,
    print = function(_, row) if row then rows[#rows + 1] = row end end })
  local ok, problem = pcall(f, rows)
  if not t.ended then
    t:take()
    t:stop()
  end
  if not ok then error(problem, 0) end
  return rows
end

-- One thing; `again`: until it says no, or a stop comes.
local function once(sim, goal, again)
  local how = { once = true, again = again and function()
    return not core.halted(sim.handle) and again()
  end }
  local player = sim.world.player
  if player then return player:once(goal or math.huge, how) end
  return sim.world:drive(goal or math.huge, false, nil, how)
end

-- A paused member does one thing: what is left of its turn, a packet, or a timer that is due; all
-- others stand still.  false: there was nothing to do; nil, code: it cannot.
function Sim:step_paused(member)
  local name = name_of(member)
  if type(name) ~= "string" then errors.raise("step_paused takes a member") end
  local code = core.sim_step(self.handle, name)
  if code < 0 then return nil, ffi.string(C.neap_bind_code_text(code)) end
  for _, t in ipairs(self.world.traces) do t:take() end
  self.world:deliver_pending()
  return code == 1
end

local function member_step(sim, name, rows)
  if type(name) ~= "string" then errors.raise("step takes a member") end
  local done, code = sim:step_paused(name)
  if done == false then rows.empty = ("nothing waits for %s"):format(name) end
  if done ~= nil then return end
  local before = core.turns(sim.handle, name)
  if not before then errors.raise("nobody is called '%s' (%s)", name, code) end
  local left = STEPS_MAX -- It is not paused: the others go on as well.
  once(sim, nil, function()
    left = left - 1
    return left > 0 and core.turns(sim.handle, name) == before
  end)
end

-- One turn of the world, or whatever comes next: a packet, a timer, the application's work.  Of one
-- member: one thing that waits for it, if it is paused; else until it has had a turn.  Gives the
-- rows of what moved; printed they are lines.
function Sim:step(member)
  self:outside "step"
  local rows = watched(self, function(rows)
    if member ~= nil then return member_step(self, name_of(member), rows) end
    if once(self) == "idle" then rows.empty = "nothing is left to happen" end
  end)
  self.world:raise_errors()
  return rows
end

-- Until f() is true, asked after each thing that happens: true; or nil, "timeout", or nil,
-- "stopped", where.
function Sim:run_until(f, limit)
  self:outside "run_until"
  if type(f) ~= "function" then
    errors.raise("run_until takes a function: run_until(function() return #got == 5 end)")
  end
  if f() then return true end
  local result = once(self, self.world:now() + quantity.ns(limit or LIMIT), function()
    return not f()
  end)
  if self:stopped() then return self:driven(result) end
  self.world:raise_errors()
  if result == "halt" then return true end
  return nil, "timeout"
end

-- Where this run is: plain numbers that mean the same place in the same run.
function Sim:position()
  local steps, items = core.sim_position(self.handle)
  return { time = self.world:now(), steps = steps, items = items, halted = self.world.halted }
end

local function is_at(sim, place)
  local steps, items = core.sim_position(sim.handle)
  return steps == place.steps and items == (place.items or 0)
end

-- Goes to a place of this run; stops do not stop it.
function Sim:run_to(place)
  self:outside "run_to"
  if type(place) ~= "table" or type(place.steps) ~= "number" or type(place.time) ~= "number" then
    errors.raise("run_to takes what sim:position() gave")
  end
  local how = { steps = place.steps, items = place.items or 0 }
  while place.halted and not is_at(self, place) do
    local result = self.world:drive(place.time, false, nil, how)
    if result ~= "halt" then return nil, "timeout", "this run does not come by that place" end
  end
  while not place.halted and self.world:drive(place.time) == "halt" do end
  self.world:raise_errors()
  return true
end

-- ---- what is held -------------------------------------------------------------------------------

-- Whole headers, as far as the wire's tables know them.
local function completed(message)
  local packet
  for _, header in ipairs(message.headers) do
    if not header.complete then
      packet = packet or dissect.packet(message.bytes).messages[1]
      for _, other in ipairs(packet and packet.headers or {}) do
        if other.protocol == header.protocol then header.fields = other.fields end
      end
    end
    header.complete = nil
    message[header.name] = message[header.name] or header.fields
  end
  message.bytes = nil
  return message
end

local Held = {}
Held.__index = Held

local function field_text(name, value)
  if type(value) == "table" then value = "{...}" end
  return ("%s=%s"):format(name, tostring(value))
end

local function header_text(header)
  local parts = { header.name, header.type_name }
  for _, name in ipairs(header.order) do
    if not (name == "type" and header.type_name) then
      parts[#parts + 1] = field_text(name, header.fields[name])
    end
  end
  return table.concat(parts, " ")
end

function Held:__tostring()
  local lines = {}
  for index, message in ipairs(self) do
    local headers = {}
    for n, header in ipairs(message.headers) do headers[n] = header_text(header) end
    lines[index] = ("%3d  %s -> %s  %s%s"):format(index, message.from, message.to or "all",
      table.concat(headers, ", "), message.body and ("  %q"):format(message.body) or "")
  end
  return table.concat(lines, "\n")
end

-- The messages in the mailbox where time stands: from, to, body, oob, own, headers (a list), and
-- each header by name: held[1].nakack.seqno.  They are copies.  nil: none are held.
function Sim:held()
  local list = core.held(self.handle)
  if not list then return nil end
  for _, message in ipairs(list) do completed(message) end
  return setmetatable(list, Held)
end

local function act(sim, name, place, ...)
  if type(place) ~= "number" then
    errors.raise("held_%s takes the place of a message, from 1: sim:held() shows them", name)
  end
  local ok, problem = core.held_modify(sim.handle, name, place, ...)
  if not ok then errors.raise("%s", problem) end
  return true
end

function Sim:held_drop(place) return act(self, "drop", place) end
function Sim:held_duplicate(place) return act(self, "duplicate", place) end

-- It comes back into the same mailbox later, alone.
function Sim:held_delay(place, time) return act(self, "delay", place, quantity.ns(time)) end

local function edit_header(sim, place, header, fields)
  if type(fields) ~= "table" then
    errors.raise("%s: fields are expected: { %s = { seqno = 7 } }", header, header)
  end
  for _, name in ipairs(keys.sorted(fields)) do
    local value = fields[name]
    if type(value) == "boolean" then value = value and 1 or 0 end
    if type(value) ~= "number" then value = tostring(name_of(value)) end
    act(sim, "edit", place, header, name, value)
  end
end

-- { body = "x", nakack = { seqno = 7, type = "xmit_rsp" } }
function Sim:held_edit(place, changes)
  if type(changes) ~= "table" or next(changes) == nil then
    errors.raise("held_edit takes changes: held_edit(1, { body = \"x\", nakack = { seqno = 7 } })")
  end
  for _, name in ipairs(keys.sorted(changes)) do
    if name == "body" then
      if type(changes.body) ~= "string" then errors.raise("body: a string is expected") end
      act(self, "body", place, changes.body)
    else
      edit_header(self, place, tostring(name), changes[name])
    end
  end
  return true
end

-- A line for each move that fits, as it happens (trace.lua); the life of a message (follow.lua).
function Sim:trace(options) return trace.new(self.world, options) end
function Sim:follow(what) return follow.message(self, what) end

function stopping.add(class)
  for _, name in ipairs(keys.sorted(Sim)) do class[name] = Sim[name] end
end

return stopping
