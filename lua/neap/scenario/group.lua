-- Takes single steps of the members of a group, for walks and the exhaustive check.
--
-- Each member is the real instance of one Lua layer with `fixed_members`, in a simulation that
-- stands still once the members know each other. A *step* gives the layer one input: a message, a
-- timer, a request of the application, or a restart. Its output is returned, and goes no further.
-- The layer's methods, timers and header codecs are thus the engine's own, and only the network
-- and the disk are left out. Manual mode (sim/manual.lua) has the same steps with both.
--
-- If a scenario uses a feature that needs more of the engine, the group *declines* it.

local C = require "neap.base.cdef"
local Durable = require "neap.layer.durable"
local Logger = require "neap.runtime.logger"
local Sim = require "neap.sim"
local attribute = require "neap.runtime.attribute"
local classes = require "neap.stack.classes"
local core = require "neap.core"
local ffi = require "ffi"
local handlers = require "neap.layer.handlers"
local header = require "neap.layer.header"
local input = require "neap.base.input"
local keys = require "neap.base.keys"
local layer_api = require "neap.layer.instance"
local layer_state = require "neap.layer.state"
local lua_layer = require "neap.layer"
local message = require "neap.runtime.message"
local runner = require "neap.scenario.runner"
local serialize = require "neap.base.serialize"
local stacks = require "neap.stack"

--- A message of the layer. It is never changed, so it can be delivered any number of times.
---@class scenario.Message
---@field from scenario.Member
---@field to scenario.Member
---@field kind string
---@field bytes string
---@field [string] any for the users of the group

---@class scenario.Member
---@field name string
---@field rank integer
---@field instance LayerInstance
---@field object neap.Layer
---@field address string
---@field blank table the fields of `object` before `open`, apart from the durable ones
---@field below ffi.cdata* the layer below, for which the members' messages are serialized
---@field peers ffi.cdata*[] by rank, the struct neap_peer of each member in this one's stack
---@field [string] any for the users of the group

--- What a step has done.
---@class scenario.Output
---@field sent scenario.Message[]
---@field delivered string[] the bodies that the layer has passed up
---@field violation? string the format of its first call of self:violation

---@class scenario.Group
---@field members table<integer|string, scenario.Member> by rank and by name
---@field layer string the layer's name in the stack
---@field class table the LayerClass
---@field methods table<string, function> those of each member's `self`, which a user may replace
---@field metatable table that of each member's `self`
---@field sim neap.Sim
---@field fields table<string, neap.Fields> a cache, by the bytes of a message
---@field output scenario.Output of the current step
---@field declined? string
local Group = {}
Group.__index = Group

local Layer, INSTANCE = layer_api.Layer, layer_api.INSTANCE
local SUPPORTED = keys.set { "send", "broadcast", "new", "clone", "mark", "set_body", "put", "get",
  "remove_header", "free", "pass_up", "pass_down", "timer", "after", "rank", "name_of", "random",
  "require_names", "others" }
local DISCOVERY_TIME = "5s" -- Enough for several attempts.

--- Raises the error that says that a scenario needs more than single steps.
---@param what string for example "self:now"
function Group.decline(what) error({ declined = what }, 0) end

--- Like Group.decline, but also ends the step if the layer's code catches the error.
---@param what string
function Group:decline_step(what)
  self.declined = self.declined or what
  Group.decline(what)
end

--- Returns the layer of a scenario, as in the description of its stack, or declines the scenario.
---@param spec table result of runner.prepare
---@return table layer
function Group.find_layer(spec)
  for _, option in ipairs { "schedule", "program", "on" } do
    if spec[option] then Group.decline(("the option '%s'"):format(option)) end
  end
  if next(spec.stacks) then Group.decline "the option 'stacks'" end
  if spec.workload == "convergence" then Group.decline "the workload 'convergence'" end
  ---@type table[]
  local layers = stacks.describe(spec.stack).layers
  local names = keys.pluck(layers, "name")
  local definition = layers[1].class.definition or {}
  local is_plain = #layers == 3 and not classes.is_users(layers[2].class)
    and layers[3].class.name == "udp"
  if not (is_plain and definition.fixed_members and definition.on) then
    local checkers_hint = layers[1].name:find "^check_" and "; try checkers = false" or ""
    Group.decline(("this stack; it needs one layer with 'fixed_members' and 'on', directly above "
      .. "discovery and udp, but has %s%s"):format(table.concat(names, ", "),
      checkers_hint))
  end
  for _, callback in ipairs { "up", "down", "event", "end_turn", "peer" } do
    if definition[callback] then Group.decline(("the callback '%s'"):format(callback)) end
  end
  return layers[1]
end

-- ---- Output ----

-- Takes ownership of a message that the layer passes on.
local function add_output(self, member, m, up)
  local instance, to = member.instance, nil
  local hdr = header.find(instance.header, instance.c.layer, m)
  for rank, peer in ipairs(member.peers) do
    if hdr and m.to == peer and m.from == member.peers[member.rank] then to = self.members[rank] end
  end
  if up then
    local box = message.box(m, 0) --[[@as neap.Message]]
    table.insert(self.output.delivered, box.body or "")
  elseif hdr and to then
    C.neap_nested_wrap(member.below, m)
    table.insert(self.output.sent,
      { from = member, to = to, kind = hdr.name, bytes = ffi.string(m.body, m.len) })
  end
  C.neap_bind_msg_free(m)
  if up or to then return end
  self:decline_step "messages other than those of self:send and self:broadcast"
end

-- ---- Steps ----

-- Returns a message that the member's layer owns, and its header and fields.
local function unpack_message(member, sent)
  local instance = member.instance
  local m = C.neap_bind_msg_unpack(member.below, sent.bytes, #sent.bytes)
  C.neap_msg_set_from(m, member.peers[sent.from.rank])
  C.neap_msg_set_to(m, member.peers[member.rank])
  local hdr = instance.header[sent.kind]
  return layer_api.wrap_message(instance, m), hdr, handlers.read_fields(hdr, instance.c.layer, m)
end

local actions = {}

function actions.deliver(member, definition, sent)
  local m, hdr, fields = unpack_message(member, sent)
  definition.on[hdr.name](member.object, sent.from.name, fields, m)
end

function actions.send(member, definition, body)
  local each_down = definition.each_down or Layer.pass_down
  each_down(member.object, Layer.new(member.object, { body = body, loopback = true }))
end

function actions.fire(member, _, timer)
  local manual = member.instance.manual
  manual.clock = math.max(manual.clock, timer.at)
  member.instance.timers:fire(timer.number)
end

-- `disk` has the durable fields.
function actions.restart(member, definition, disk)
  local object, fields = member.object, keys.deep_copy(member.blank)
  for name in keys.each(definition.durable or {}) do -- any order: a copy
    fields[name] = keys.deep_copy(rawget(disk or object, name))
  end
  member.instance.timers:cancel_all()
  for key in keys.each(object) do -- any order: all are removed
    if key ~= INSTANCE then rawset(object, key, nil) end
  end
  for name, value in keys.each(fields) do rawset(object, name, value) end -- any order: a copy
  if definition.open then definition.open(object) end
end

function actions.start(member, definition)
  member.instance.manual.clock = 0
  actions.restart(member, definition, definition.durable)
end

local function take_step(member, action, argument)
  local definition = member.instance.class.definition
  actions[action](member, definition, argument)
  lua_layer.finish_call(member.instance)
  if definition.check then definition.check(member.object) end
end

--- Takes a step. Passes on an error of the layer, after which the member's state is undefined.
---@param member scenario.Member
---@param action "deliver"|"send"|"fire"|"restart"|"start" the last one also wipes the disk
---@param argument? scenario.Message|string|neap.LayerTimer what is delivered, sent or fired
---@return scenario.Output output
function Group:perform(member, action, argument)
  self.output, self.declined = { sent = {}, delivered = {} }, nil
  local ok, problem = pcall(take_step, member, action, argument)
  if not ok then pcall(lua_layer.finish_call, member.instance) end -- Frees the layer's messages.
  if type(problem) == "table" then self.declined = self.declined or problem.declined end
  if self.declined then Group.decline(self.declined) end
  if not ok then error(problem, 0) end
  return self.output
end

--- Returns a text for a member's durable fields. Raises an error unless a disk could store them.
---@param member scenario.Member
---@return string
function Group:disk_of(member)
  local fields = {}
  for name in keys.each(self.class.definition.durable or {}) do -- any order: a copy
    fields[name] = rawget(member.object, name)
  end
  Durable.check(self.class, fields)
  return assert(serialize.write(fields))
end

--- Returns the fields of a message, as the step "deliver" of manual mode names them. The caller
--- must not change them.
---@param sent scenario.Message
---@return neap.Fields
function Group:fields_of(sent)
  local fields = self.fields[sent.bytes]
  if fields then return fields end
  local m, hdr, decoded = unpack_message(sent.to, sent)
  fields = {}
  for _, name in ipairs(hdr.names) do fields[name] = decoded[name] end
  if fields.body == nil and (m.body or "") ~= "" then fields.body = m.body end
  Layer.free(sent.to.object, m)
  sent.to.instance.boxes_used, self.fields[sent.bytes] = 0, fields
  return fields
end

--- Returns the step of a manual schedule that does the same as Group:perform.
---@param member scenario.Member
---@param action string
---@param argument? any as for Group:perform, but for a timer the result of Timers:label
---@return table step
function Group:manual_step(member, action, argument)
  local step = { action, member.name, argument, is_generated = true }
  if action == "deliver" then
    local fields = self:fields_of(argument)
    step[3], step[4], step[5] = argument.kind, argument.from.name, keys.next(fields) and fields
  elseif action == "send" then
    step[3] = serialize.from_body(argument)
  end
  return step
end

--- Returns the member and the body of a step from `search.workload`, or declines the scenario.
---@param step any
---@return scenario.Member
---@return string body
function Group:read_request(step)
  local is_multicast = type(step) == "table" and step[1] == "send" and #step == 3
  local has_body = is_multicast and (type(step[3]) == "string" or type(step[3]) == "table")
  if not (has_body and self.members[step[2]]) then
    Group.decline "workload steps other than a multicast"
  end
  if type(step[3]) == "string" and step[3]:find("^" .. core.table_prefix) then
    Group.decline "a string that starts like a table"
  end
  return self.members[step[2]], serialize.to_body(step[3], "send")
end

-- ---- What conditions see ----

--- Returns a table that declines the scenario when an absent field is read.
---@param prefix string
---@param fields table
---@return table fields
function Group:declining(prefix, fields)
  return setmetatable(fields,
    { __index = function(_, key) self:decline_step(prefix .. tostring(key)) end })
end

--- Returns what a condition gets as `channel.LAYER.NAME`: an operation, or a copy of a field.
---@param member scenario.Member
---@param name string
---@return any
function Group:read_field(member, name)
  local operation, value = self.class.ops[name], rawget(member.object, name)
  if operation then return function(_, ...) return operation(member.object, ...) end end
  if name == "members" then return member.listed end -- The parameter's text, and not the list.
  if type(value) ~= "table" then return value end
  return layer_state.copy(member.instance, name)
end

-- ---- Starting and closing ----

local function ignore() end

local function new_methods(self)
  local methods = {}
  function methods.log(_, ...) Logger.check_for_layer(...) end
  function methods.warn(_, text) Logger.check_record("warn", text) end
  for name, method in keys.each(Layer) do -- any order: builds a map
    methods[name] = methods[name] or SUPPORTED[name] and method
      or type(method) == "function" and function() self:decline_step("self:" .. name) end or nil
  end
  function methods.violation(_, format) self.output.violation = self.output.violation or format end
  return methods
end

-- Joins all members, without running any of the layer's code.
local function join_members(self, spec, names, varied)
  local with = stacks.with_members(spec.stack, runner.overrides(spec, names, varied), names)
  for rank, name in ipairs(keys.sorted(keys.set(names))) do
    local options = { stack = spec.stack, with = with, name = name }
    local channel = assert(self.sim:join("scenario", options))
    local layer = attribute.layer(channel, self.layer) --[[@as any]]
    local instance = assert(lua_layer.instance(layer))
    local listed = attribute.reveal(layer, assert(attribute.find(layer, "members")))
    self.members[rank] = { name = name, rank = rank, instance = instance, object = instance.object,
      address = channel.address, below = layer.stack.layers[1], listed = listed, peers = {} }
    self.members[name] = self.members[rank]
    if not keys.deep_equal(keys.set(input.list(listed)), keys.set(names)) then
      Group.decline "members that never join"
    end
  end
  self.sim:run(DISCOVERY_TIME)
end

local function take_over(self, member)
  local instance = member.instance
  for rank, other in ipairs(self.members) do
    member.peers[rank] = C.neap_bind_peer_find(instance.c.layer, other.address)
    if member.peers[rank] == nil then Group.decline "members that do not find each other" end
  end
  function instance.manual.address_of(name) return self.members[name].address end
  if instance.durable then instance.durable:close() end
  -- The engine gives a layer's output to its disk, which passes it on when it is safe.
  instance.durable = { commit = ignore, close = ignore,
    add_output = function(_, m, up) add_output(self, member, m, up) end }
  member.blank = keys.copy(member.object)
  member.blank[INSTANCE] = nil
  debug.setmetatable(member.object, self.metatable)
end

--- Creates a group, whose members then need the step "start". The caller must close it.
---@param spec table result of runner.prepare
---@param names string[] the members
---@param varied? table as for runner.overrides
---@return scenario.Group
function Group.new(spec, names, varied)
  local layer = Group.find_layer(spec)
  local self = setmetatable({ layer = layer.name, class = layer.class, members = {},
    fields = setmetatable({}, { __mode = "v" }) }, Group)
  self.sim = Sim.new { seed = 1, checking = false }
  self.methods = new_methods(self)
  self.metatable = { __index = self.methods, __metatable = Layer }
  self.sim:manual(layer.class.name)
  local definition = layer.class.definition
  local open = definition.open
  definition.open = nil
  local ok, problem = pcall(join_members, self, spec, names, varied)
  definition.open = open
  for _, member in ipairs(self.members) do
    if ok then ok, problem = pcall(take_over, self, member) end
  end
  if ok then return self end
  self:close()
  error(problem, 0)
end

--- Closes the simulation, without running any of the layer's code.
function Group:close()
  local definition = self.class.definition
  local close = definition.close
  definition.close = nil
  self.sim:close()
  definition.close = close
end

return Group
