-- Computes the moves of the members, and gives ids to their local states, inputs and events. See
-- csrc/explore/README.md for the terms.
--
-- To compute a move, this module restores a member's Lua state (capture.lua), takes one step of the
-- group (group.lua), and captures the state again.

local C = require "neap.base.cdef"
local Choices = require "neap.scenario.exhaustive.choices"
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
---@field disk string its durable fields
---@field is_stalled boolean its output waits for the disk, until it restarts
---@field is_outside? boolean the user's limit excludes it
---@field fields? table the cache of monitors.lua

--- What the monitor must know of a move. The list has the bodies that the member delivers.
---@class scenario.Event
---@field name string the member
---@field request? string the body that the application sends
---@field is_restart? boolean
---@field stalls? boolean the member's disk stalls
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
---@field may_restart? boolean
---@field tick fun() is called before each step, and may end the check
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
---@param kind any an enum neap_input_kind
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

--- Updates `member.timers`, the list of its running timers, after a step. Their order depends
--- little on their history, so that equal states are mostly recognized. Timers that look alike keep
--- their order, because they may still differ in the tables that they share with other state.
---@param member scenario.Member
function Moves:sort_timers(member)
  local list, earlier = {}, member.timers
  for _, timer in keys.each(member.instance.timers.running) do -- any order: sorted below
    list[#list + 1] = timer
  end
  member.timers = list
  if not list[2] then return end
  local numbers, texts, ranks = self.confinement.numbers, {}, {}
  numbers[member.object] = 0
  for _, timer in ipairs(list) do
    texts[timer] = tostring(Timers.name(timer)) .. capture.take(timer, numbers)
    ranks[timer] = timer.order
  end
  numbers[member.object] = nil
  for position, timer in ipairs(earlier) do ranks[timer] = position - #earlier - 1 end
  table.sort(list, function(a, b)
    return texts[a] < texts[b] or texts[a] == texts[b] and ranks[a] < ranks[b]
  end)
end

local function is_unchanged(state)
  local count = 0
  for _ in keys.each(state.member.instance.timers.running) do count = count + 1 end -- any order
  for _, timer in ipairs(state.timers) do
    if not timer.number then return false end
  end
  return count == #state.timers and not capture.find_change(state.snapshot)
end

-- Returns the local state in which a member is, or nil if the engine would reject it.
local function identify(self, member, received, is_stalled)
  local text, snapshot = capture.take({ member.object, member.timers, received, is_stalled or nil },
    self.confinement.numbers)
  local key = member.rank .. text
  if self.ids[key] then return self.states[self.ids[key]] end
  reject_addresses(self, text)
  local ok, disk = pcall(self.group.disk_of, self.group, member)
  if not ok then return nil end
  local state = { id = #self.states + 1, member = member, snapshot = snapshot, disk = disk,
    timers = member.timers, received = received, is_stalled = is_stalled }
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
  member.loaded, member.timers = state, state.timers
end

-- ---- Moves ----

-- Declines the scenario unless a value is plain data, and shares no table with the latest capture.
local function check_shared(value, is_seen)
  if type(value) ~= "table" and type(value) ~= "function" then return end
  local metatable = getmetatable(value)
  local needs_metatable = metatable and not metatable.has_no_contents
  if type(value) == "function" or is_seen[value] or needs_metatable then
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
  capture.take({ member.object, member.timers }, self.confinement.numbers)
  if capture.has_entered(self.shared) then
    Group.decline "keeping the result of self:shared; call it in each callback"
  end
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
    return "fire", member.timers[self.choices:pick(#member.timers) + 1]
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
  order.set_permutation(self.permute)
  local ok, output = pcall(self.group.perform, self.group, member, action, argument)
  order.set_permutation(nil)
  if not ok and (self.group.declined or core.guard_interrupted()) then error(output, 0) end
  self.problem = not ok and tostring(output) or nil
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

-- Returns the local state after a step, or nil if the engine would reject it.
local function next_state(self, state, action, output, is_stalled)
  local member, received = state.member, received_after(self, state, action, output.delivered)
  if received == state.received and is_stalled == state.is_stalled and is_unchanged(state) then
    member.loaded = state
    return state
  end
  self:sort_timers(member)
  return identify(self, member, received, is_stalled)
end

-- The output of a step waits for its write, so a crash can lose the one and keep the other. The
-- step then *stalls* the member's disk, and nothing leaves the member until it restarts. A network
-- that may lose messages already covers those.
local function may_stall(self, state, after, output)
  local has_output = output.delivered[1] or output.sent[1] and not self.graph.loss
  return self.may_restart and has_output and state.disk and after.disk ~= state.disk
end

-- Returns the id of a move, or 0 if that depends on self:shared.
local function compute_move(self, state, input, shared)
  local member = state.member
  self.tick()
  if input ~= START then Moves.load(state) end
  local action, argument = self:action_of(member, input)
  local output = self:perform(member, action, argument, shared)
  if self.shared and not shared or self.choices.is_abandoned then return 0 end
  local is_stalled = action ~= "restart" and state.is_stalled or false
  local is_valid = output and not output.violation
  if is_stalled then output = { sent = EMPTY, delivered = {} } end
  local after = is_valid and next_state(self, state, action, output, is_stalled)
  if not (after and output) then
    return self:list_id { state.id, event_id(self, { name = member.name, has_failed = true }) }
  end
  local stalls = may_stall(self, state, after, output) and self.choices:pick(2) == 1 or nil
  if stalls then
    output = { sent = EMPTY, delivered = {} }
    after = assert(next_state(self, state, action, output, true))
  end
  local event = output.delivered
  event.request, event.stalls = action == "send" and argument or nil, stalls
  event.is_restart = action == "restart" or action == "start" or nil
  event.shared = self.shared and take_shared(self, member)
  if not (self.has_workload or event.request) then
    event = { shared = event.shared, stalls = stalls }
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
  self.member, self.input = state.member, input
  local moves, scripts = self.choices:explore(function()
    return compute_move(self, state, input, shared)
  end)
  self.member = nil
  return not scripts[0] and moves or nil, scripts
end

--- Describes the step that Moves:list was computing when it raised an error.
---@return string? text
function Moves:describe_step()
  if not self.member then return nil end
  local input = self.inputs[self.input]
  local doing = type(input) == "table" and ("handles '%s'"):format(input.kind)
    or input and "is asked to send" or self.input == FIRE and "handles a timer" or "starts"
  return self.member.name .. " " .. doing
end

--- Returns an element of a move.
---@param move integer
---@param index integer from 0, as in csrc/explore/graph.h
---@return integer id
function Moves:item(move, index) return self.graph.lists.words[move + index] end

--- Lists the ids of the messages that a move sends.
---@param move integer
---@return integer[]
function Moves:sent_by(move)
  local ids = {}
  for index = C.NEAP_MOVE_MESSAGES, self.graph.lists.words[move - 1] - 1 do
    table.insert(ids, self:item(move, index))
  end
  return ids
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
    member.timers = {}
  end
  return self
end

return Moves
