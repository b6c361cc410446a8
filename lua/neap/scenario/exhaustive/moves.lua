-- Computes the moves of the members, and gives ids to their local states, inputs and events. See
-- csrc/explore/README.md for the terms.
--
-- To compute a move, this module restores a member's Lua state (capture.lua), takes one step of the
-- group (group.lua), and captures the state again.

local C = require "neap.base.cdef"
local Choices = require "neap.scenario.exhaustive.choices"
local Durable = require "neap.layer.durable"
local Group = require "neap.scenario.group"
local Timers = require "neap.layer.timer"
local capture = require "neap.scenario.exhaustive.capture"
local core = require "neap.core"
local ffi = require "ffi"
local keys = require "neap.base.keys"
local order = require "neap.sim.order"

---@class scenario.LocalState
---@field id integer
---@field member scenario.Member
---@field snapshot scenario.Snapshot
---@field timers neap.LayerTimer[] those that are running
---@field received string[] the bodies that it has delivered since its start, if a condition asks
---@field is_outside? boolean the user's limit excludes it
---@field fields? table the cache of monitors.lua

--- What the monitor must know of a move. The list has the bodies that the member delivers.
---@class scenario.Event
---@field name string the member
---@field request? string the body that the application sends
---@field is_restart? boolean
---@field shared? table the new contents of self:shared
---@field has_failed? boolean the layer has raised an error or reported a violation

---@class scenario.Moves
---@field group scenario.Group
---@field graph ffi.cdata* struct neap_graph
---@field confinement scenario.Confinement
---@field choices scenario.Choices
---@field states scenario.LocalState[]
---@field inputs table<integer, scenario.Message|string> by id, a message or the body of a request
---@field events scenario.Event[]
---@field ids table<string, integer> of the states, inputs and events, by their texts
---@field limit? fun(layer: neap.Layer): any
---@field tracks_received? boolean
---@field [string] any
local Moves = {}
Moves.__index = Moves

local FIRE = C.NEAP_INPUT_FIRE * C.NEAP_INPUT_KIND
local RESTART = C.NEAP_INPUT_RESTART * C.NEAP_INPUT_KIND
local START = -1 -- Like an input, but the search never asks for it.
local EMPTY = {}

Moves.START, Moves.RESTART = START, RESTART

-- ---- Ids ----

--- Interns a list of ids in the graph.
---@param list integer[]
---@return integer id
function Moves:list_id(list)
  return C.neap_graph_list(self.graph, ffi.new("uint32_t[?]", #list + 1, list), #list)
end

-- A restart changes a member's address in the engine, but not here.
local function reject_addresses(self, text)
  for _, member in ipairs(self.group.members) do
    if text:find(member.address, 1, true) then Group.decline "addresses; use the members' names" end
  end
end

local function input_id(self, key, kind, to, from, value)
  if not self.ids[key] then
    reject_addresses(self, key)
    self.input_count = self.input_count + 1
    self.ids[key] = self.input_count * C.NEAP_INPUT_NUMBER + kind * C.NEAP_INPUT_KIND
      + (to.rank - 1) * C.NEAP_INPUT_TO + from.rank - 1
    self.inputs[self.ids[key]] = value
  end
  return self.ids[key]
end

--- Returns the id of a message.
---@param sent scenario.Message
---@return integer
function Moves:message_id(sent)
  return input_id(self, "m" .. sent.from.rank .. sent.to.rank .. sent.bytes, C.NEAP_INPUT_MESSAGE,
    sent.to, sent.from, sent)
end

--- Returns the id of a request.
---@param kind integer an enum neap_input_kind
---@param member scenario.Member
---@param body string
---@return integer
function Moves:request_id(kind, member, body)
  return input_id(self, "r" .. kind .. member.rank .. body, kind, member, member, body)
end

local function event_id(self, event)
  local key = "e" .. capture.take(event)
  if not self.ids[key] then
    table.insert(self.events, event)
    self.ids[key] = #self.events
  end
  return self.ids[key]
end

-- ---- Local states ----

-- Lists a member's running timers in an order that does not depend on their history.
local function sorted_timers(self, member)
  local list, texts = {}, {}
  for _, timer in keys.each(member.instance.timers.running) do -- any order: sorted below
    list[#list + 1] = timer
  end
  if not list[2] then return list end
  local numbers = self.confinement.numbers
  numbers[member.object] = 0
  for _, timer in ipairs(list) do
    texts[timer] = tostring(Timers.name(timer)) .. capture.take(timer, numbers)
  end
  numbers[member.object] = nil
  table.sort(list, function(a, b) return texts[a] < texts[b] end)
  return list
end

local function is_unchanged(state)
  local count = 0
  for _ in keys.each(state.member.instance.timers.running) do count = count + 1 end -- any order
  for _, timer in ipairs(state.timers) do
    if not timer.number then return false end
  end
  return count == #state.timers and not capture.find_change(state.snapshot)
end

-- Raises an error unless the disk could store the member's durable fields.
local function check_durable(self, member)
  local fields = {}
  for name in keys.each(self.group.class.definition.durable or EMPTY) do -- any order: a copy
    fields[name] = rawget(member.object, name)
  end
  Durable.check(self.group.class, fields)
end

-- Returns the local state in which a member is, or nil if the engine would reject it.
local function identify(self, member, received)
  local timers = sorted_timers(self, member)
  local text, snapshot = capture.take({ member.object, timers, received }, self.confinement.numbers)
  local key = member.rank .. text
  if self.ids[key] then return self.states[self.ids[key]] end
  reject_addresses(self, text)
  if not pcall(check_durable, self, member) then return nil end
  local state = { id = #self.states + 1, member = member, snapshot = snapshot, timers = timers,
    received = received }
  if self.limit then
    state.is_outside = not self.limit(member.object)
    if capture.find_change(snapshot) then Group.decline "a 'limit' that changes the layer" end
  end
  self.states[state.id], self.ids[key], member.loaded = state, state.id, state
  return state
end

--- Puts a member into a local state.
---@param state scenario.LocalState
function Moves.load(state)
  local member = state.member
  if member.loaded == state then return end
  member.instance.timers:cancel_all()
  capture.restore(state.snapshot)
  for _, timer in ipairs(state.timers) do timer:start(0) end
  member.loaded = state
end

-- ---- Moves ----

-- Declines the scenario unless a value is plain data, and shares no table with the latest capture.
local function check_shared(value, is_seen)
  if type(value) ~= "table" and type(value) ~= "function" then return end
  local metatable = getmetatable(value)
  if type(value) == "function" or is_seen[value] or metatable and not metatable.is_header then
    Group.decline "self:shared with anything but a tree of plain tables"
  elseif capture.has_entered(value) then
    Group.decline "a table that is both in self:shared and in the layer; store a copy"
  end
  is_seen[value] = true
  for _, item in keys.each(value) do check_shared(item, is_seen) end -- any order: all are checked
end

-- Returns the contents of self:shared after a step. They are copied with the monitor, which would
-- separate a table from another place that has it too.
local function take_shared(self, member)
  capture.take({ member.object, sorted_timers(self, member) }, self.confinement.numbers)
  check_shared(self.shared, {})
  return keys.deep_copy(self.shared)
end

--- Returns the action and the argument of an input, as for Group:perform. For a timer, this makes a
--- choice.
---@param member scenario.Member
---@param input integer
---@return string action
---@return any argument
function Moves:action_of(member, input)
  if input == FIRE then
    local timers = sorted_timers(self, member)
    return "fire", timers[self.choices:pick(#timers) + 1]
  elseif input == RESTART or input == START then
    return input == START and "start" or "restart"
  end
  local argument = self.inputs[input]
  return type(argument) == "string" and "send" or "deliver", argument
end

--- Takes a step of the group as it is, with the current script of choices.
---@param member scenario.Member
---@param action string
---@param argument any
---@param shared? table the contents of self:shared; if the layer asks for nil, the step is void
---@return scenario.Output? output nil after an error of the layer
function Moves:perform(member, action, argument, shared)
  self.given_shared, self.shared, member.loaded = shared, nil, nil
  order.permute = self.permute
  local ok, output = pcall(self.group.perform, self.group, member, action, argument)
  order.permute = nil
  if not ok and (self.group.declined or core.guard_interrupted()) then error(output, 0) end
  if not ok then self.confinement:forget_reads() end
  self.confinement:verify()
  return ok and output or nil
end

-- Lists the ids of messages. Only those on one link have an order, unless it may reorder them.
local function append_messages(self, list, sent)
  local first, ranks = #list + 1, {}
  for _, m in ipairs(sent) do
    local id, at = self:message_id(m), #list
    ranks[id] = self.graph.reorder and m.to ~= m.from and id or m.to.rank
    while at >= first and ranks[list[at]] > ranks[id] do list[at + 1], at = list[at], at - 1 end
    list[at + 1] = id
  end
  return list
end

local function received_after(self, state, action, delivered)
  local is_start = action == "start" or action == "restart"
  if not self.tracks_received then return EMPTY end
  if not (is_start or delivered[1]) then return state.received end
  local received = is_start and {} or keys.copy(state.received)
  return table.move(delivered, 1, #delivered, #received + 1, received)
end

-- Returns the id of a move, or 0 if that depends on self:shared.
local function compute_move(self, state, input, shared)
  local member = state.member
  if input ~= START then Moves.load(state) end
  local action, argument = self:action_of(member, input)
  local output = self:perform(member, action, argument, shared)
  if self.shared and not shared or self.choices.is_cut then return 0 end
  local after
  if output and not output.violation then
    local received = received_after(self, state, action, output.delivered)
    if received == state.received and input ~= START and is_unchanged(state) then
      after, member.loaded = state, state
    else
      after = identify(self, member, received)
    end
  end
  if not after then
    return self:list_id { state.id, event_id(self, { name = member.name, has_failed = true }) }
  end
  local event = output.delivered
  event.request = action == "send" and argument or nil
  event.is_restart = action == "restart" or action == "start" or nil
  event.shared = self.shared and take_shared(self, member)
  if not (self.has_workload or event.request) then
    event = { shared = event.shared }
  end
  local is_observed = keys.next(event) ~= nil
  event.name = member.name
  local move = { after.is_outside and 0 or after.id, is_observed and event_id(self, event) or 0 }
  return self:list_id(append_messages(self, move, output.sent))
end

--- Lists the possible moves for an input.
---@param state scenario.LocalState for Moves.START, only `member` and `id` are needed
---@param input integer
---@param shared? table the contents of self:shared
---@return integer[]? moves nil if they depend on `shared`, and that is nil
---@return table<integer, integer[]> scripts the choices that lead to each move
function Moves:list(state, input, shared)
  if input == FIRE and not state.timers[1] then return EMPTY, EMPTY end
  local moves, scripts = self.choices:explore(function()
    return compute_move(self, state, input, shared)
  end)
  return not scripts[0] and moves or nil, scripts
end

--- Returns an element of a move.
---@param move integer
---@param index integer from 0, as in csrc/explore/graph.h
---@return integer? id nil beyond the end
function Moves:item(move, index)
  local words = self.graph.lists.words
  return index < words[move - 1] and words[move + index] or nil
end

--- Prepares to compute the moves of a group.
---@param group scenario.Group
---@param graph ffi.cdata*
---@param confinement scenario.Confinement
---@param assumptions table<string, true> gets those that the moves depend on
---@return scenario.Moves
function Moves.new(group, graph, confinement, assumptions)
  local choices = Choices.new(assumptions)
  local self = setmetatable({ group = group, graph = graph, confinement = confinement,
    choices = choices, states = {}, inputs = {}, input_count = 0, events = {}, ids = {} }, Moves)
  function self.permute(list) choices:permute(list) end
  function group.methods.shared()
    self.shared = self.shared or keys.deep_copy(self.given_shared or {})
    return self.shared
  end
  function group.methods.others() group:decline_step "self:others; use a condition" end
  for _, member in ipairs(group.members) do
    function member.instance.random(bound) return choices:draw(bound) end
    member.loaded = nil
  end
  return self
end

return Moves
