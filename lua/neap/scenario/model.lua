-- A fast stand-in for the engine, in Lua, on which walk.lua tries random orders of events. It runs
-- a single Lua layer that has `fixed_members`, without packets, other layers or a common clock.
--
-- The model calls the layer's real callbacks, but gives them its own version of `self`. A sent
-- message waits in an *inbox* of its receiver until a step delivers it. The steps are those of
-- manual mode (sim/manual.lua), so that the engine can repeat a run of the model. The two must
-- therefore behave alike in every detail, which walk_spec.lua tests. In particular:
--
--   * A member's messages to itself arrive right after the callback.
--   * A restart discards the messages to the member, but not those from it.
--   * Each member has a clock that only its timers advance, and a generator for self:random.
--
-- If a scenario uses a feature that the model lacks, the model *declines* it: the walks end, and
-- only the search on the engine (search.lua) continues. The model hardly validates the layer's
-- calls, because that search reports invalid ones.

local Layer = require("neap.layer.instance").Layer
local Sim = require "neap.sim"
local Timers = require "neap.layer.timer"
local attribute = require "neap.runtime.attribute"
local ffi = require "ffi"
local history = require "neap.history"
local input = require "neap.base.input"
local keys = require "neap.base.keys"
local layer_state = require "neap.layer.state"
local manual = require "neap.sim.manual"
local runner = require "neap.scenario.runner"
local same_failure = require "neap.scenario.same_failure"
local serialize = require "neap.base.serialize"
local stacks = require "neap.stack"
local watchdog = require "neap.scenario.watchdog"
local workloads = require "neap.scenario.workloads"

--- One run of the model. It has the fields of a run of runner.lua that workloads use.
---@class scenario.Model
---@field members table by rank and by name; a member's `inboxes` are by the sender's rank
---@field trace neap.Step[] the steps so far
---@field failure? table as from runner.new_failure; two runs fail alike if its `signature` is equal
local Model = {}
Model.__index = Model

-- A member that sends itself more messages than this in one step is taken to loop forever.
local MAX_SELF_MESSAGES = 10000
-- self[MEMBER] is the model's record of the member. This key cannot collide with a layer's fields.
local MEMBER = {}

--- Ends the walk, because the scenario uses something that the model lacks.
---@param what string for example "self:now"
function Model.decline(what) error({ declined = what }) end

-- Returns a metatable that declines the scenario when an absent field is read.
local function declining(prefix)
  return { __index = function(_, key) Model.decline(prefix .. tostring(key)) end }
end

local Message, Channel = {}, declining "channel."
local SIM = setmetatable({}, declining "sim:")

function Message.__index(m, key)
  if key == "value" then return serialize.from_body(m.body) end
  if key ~= "to" and key ~= "body" and key ~= "literal" then
    Model.decline("m." .. tostring(key))
  end
end

-- ---- The methods of `self` ----

-- Each method of a real layer declines the scenario, unless it is redefined below.
local Self = {}
for _, name in ipairs(keys.sorted(Layer)) do
  Self[name] = function() Model.decline("self:" .. name) end
end
Self.__index = Self

function Self:timer(f, options) return self[MEMBER].timers:create("timer", f, options) end
function Self:after(delay, f, options) return Self.timer(self, f, options):start(delay) end
function Self:random(bound) return self[MEMBER].random:below(bound) end
function Self:shared() return self[MEMBER].run.shared end
function Self:violation(format) self[MEMBER].run.fail("checker", format) end
function Self.log() end
function Self.warn() end

function Self:rank(name)
  if type(name) == "table" then name = name.from end
  local member = self[MEMBER].run.members[name or self[MEMBER].name]
  return member and member.rank
end

function Self:others()
  return coroutine.wrap(function()
    for _, other in ipairs(self[MEMBER].run.members) do
      if other.object and other.object ~= self then coroutine.yield(other.object, other.name) end
    end
  end)
end

local function new_message(from, to, body)
  return setmetatable({ from = from, to = to, body = body }, Message)
end

function Self:new(options)
  options = options or {}
  return new_message(options.from or self[MEMBER].name, options.to, options.body)
end

function Self:pass_up(m)
  local run, channel = self[MEMBER].run, self[MEMBER].channel
  table.insert(channel.received, serialize.from_body(m.body))
  if run.workload then run.workload:on_delivery(channel, m.body) end
end

-- Returns a copy of a header's fields in which the omitted ones have their defaults.
local function complete_fields(kind, given)
  local fields = {}
  for _, name in ipairs(kind.names) do
    local value = given[name]
    if value == nil then value = kind.defaults[name] end
    fields[name] = keys.deep_copy(value)
  end
  return fields
end

function Self:send(to, kind, fields, options)
  local member = self[MEMBER]
  local run = member.run
  local header = complete_fields(run.setup.kinds[kind], fields or {})
  -- Handlers get `header`. `fields` and `is_in_flight` let manual.select find this message.
  local sent = { from = member.name, kind = kind, body = options and options.body, header = header,
    fields = header, is_in_flight = true }
  if header.body == nil and (sent.body or "") ~= "" then
    sent.fields = keys.copy(header)
    sent.fields.body = sent.body
  end
  local inbox = to == member.name and member.self_messages or run.members[to].inboxes[member.rank]
  table.insert(inbox, sent)
end

function Self:broadcast(kind, fields, options)
  for _, other in ipairs(self[MEMBER].run.members) do
    Self.send(self, other.name, kind, fields, options)
  end
end

-- ---- Steps ----

-- An action returns false if it cannot be performed, as when no timer is running.
local actions = {}

-- Returns a stand-in for the member's channel, for the scenario's conditions and workload. As on
-- the engine, reading a table of the layer gives a copy. run.copies caches these copies.
local function new_channel(member, instance)
  local run, object = member.run, instance.object
  local layer = setmetatable({}, { __index = function(_, name)
    local operation, value = instance.class.ops[name], rawget(object, name)
    if operation then return function(_, ...) return operation(object, ...) end end
    -- As on the engine, channel.LAYER.members is the parameter's text, not the list self.members.
    if name == "members" then return run.setup.attributes.members end
    if type(value) ~= "table" then return value end
    local key = member.name .. " " .. name
    run.copies[key] = run.copies[key] or layer_state.copy(instance, name)
    return run.copies[key]
  end })
  return setmetatable({ name = member.name, received = {}, [run.setup.layer] = layer,
    is_open = function() return member.object == object end }, Channel)
end

local function empty_inboxes(member)
  for rank = 1, #member.run.setup.names do member.inboxes[rank] = {} end
end

function actions.restart(member)
  if member.object then empty_inboxes(member) end
  local run, setup = member.run, member.run.setup
  local definition, object = setup.class.definition, keys.copy(setup.attributes)
  for name in keys.each(definition.durable or {}) do -- any order: a copy
    object[name] = keys.deep_copy(rawget(member.object or definition.durable, name))
  end
  object[MEMBER], object.name, object.members = member, member.name, keys.copy(setup.sorted_names)
  object.majority = math.floor(#run.members / 2) + 1
  local instance = { object = setmetatable(object, Self), class = setup.class, manual = member }
  member.object, member.timers = object, Timers.new(instance)
  member.channel = new_channel(member, instance)
  run.channels[member.name] = member.channel
  if run.workload then run.workload:on_join(member.channel) end
  if definition.open then definition.open(object) end
end

function actions.send(member, value)
  local run, body = member.run, serialize.to_body(value, "send")
  if serialize.from_body(value) ~= value then Model.decline "a string that starts like a table" end
  if run.workload and not run.workload:on_send(member.channel, body) then return false end
  local each_down = run.setup.class.definition.each_down or Self.pass_down
  each_down(member.object, new_message(member.name, nil, body))
end

function actions.deliver(member, sent)
  local setup = member.run.setup
  local fields = complete_fields(setup.kinds[sent.kind], sent.header) -- The handler may change it.
  local m = new_message(sent.from, member.name, sent.body)
  setup.class.definition.on[sent.kind](member.object, sent.from, fields, m)
end

function actions.fire(member)
  local first = member.timers:sorted()[1]
  if not first then return false end
  member.clock = first.at
  member.timers:fire(first.number)
end

local function check_conditions(run, kind)
  for _, condition in ipairs(run.setup[kind]) do
    local is_true = not not condition.test(run.channels, SIM)
    run.copies = {}
    if is_true == (kind == "never") then run.fail(kind, condition.name) end
  end
end

-- Delivers a member's messages to itself. Tests the scenario's conditions before and after each
-- message, and calls the layer's `check` at the end.
local function deliver_self_messages(member)
  local run = member.run
  local check = run.setup.class.definition.check
  for _ = 1, MAX_SELF_MESSAGES do
    check_conditions(run, "always")
    check_conditions(run, "never")
    if not member.self_messages[1] then return check and check(member.object) end
    actions.deliver(member, table.remove(member.self_messages, 1))
  end
  run.fail("storm", "a member keeps sending to itself")
end

--- Performs a step, and adds it to the trace unless it is refused.
---@param action "send"|"deliver"|"fire"|"restart"
---@param member table
---@param argument? string|table the body of a send, or a message from one of the member's inboxes
function Model:perform(action, member, argument)
  -- Copies that the workload has read since the last step are about to become stale.
  self.copies = {}
  local step = { action, member.name, argument, is_generated = true }
  if action == "deliver" then
    step[3], step[4] = argument.kind, argument.from
    step[5] = next(argument.fields) and argument.fields
  end
  table.insert(self.trace, step)
  if actions[action](member, argument) == false then return table.remove(self.trace) end
  deliver_self_messages(member)
end

-- ---- Runs ----

-- Returns the initial values of the layer's attributes. To get the parameters as the engine parses
-- them, it opens one channel in a temporary simulation.
local function read_attributes(spec, layer, names, varied)
  local sim, attributes = Sim.new { seed = 1 }, {}
  local with = stacks.with_members(spec.stack, runner.overrides(spec, names, varied), names)
  local ok = pcall(function()
    local channel = sim:join("scenario", { stack = spec.stack, with = with, name = names[1] })
    local opened = attribute.layer(channel, layer.name)
    for _, attr in ipairs(layer.class.attr_defs) do
      if attr.kind == "param" then
        attributes[attr.name] = attribute.reveal(opened, attribute.find(opened, attr.name))
      else
        attributes[attr.name] = attr.choices and attr.choices:match "%S+" or 0
      end
    end
  end)
  sim:close()
  return ok and attributes or Model.decline "a layer that fails to open"
end

-- Returns the `names` of a header's fields, and the `defaults` that a receiver sees if one is nil.
local function read_kind(hdr)
  local decoded, defaults = hdr.get(ffi.new("char[?]", hdr.declaration.size), 0), {}
  for _, field in ipairs(hdr.fields) do
    if field.when then Model.decline "header fields with 'when'" end
    defaults[field[1]] = decoded[field[1]]
  end
  return { names = hdr.names, defaults = defaults }
end

--- Reads what all runs with the same members and parameters have in common.
---@param spec table result of runner.prepare
---@param layer table from the description of the stack
---@param names string[] the members
---@param varied table as for runner.overrides
---@return table setup
function Model.setup(spec, layer, names, varied)
  local setup = { spec = spec, layer = layer.name, class = layer.class, names = names, kinds = {},
    varied = varied, attributes = read_attributes(spec, layer, names, varied),
    always = runner.conditions(spec.always), never = runner.conditions(spec.never) }
  local listed = {}
  for _, name in ipairs(input.list(setup.attributes.members)) do listed[name] = true end
  if not keys.deep_equal(listed, keys.set(names)) then Model.decline "members that never join" end
  setup.sorted_names = keys.sorted(listed)
  for _, hdr in ipairs(layer.class.header) do setup.kinds[hdr.name] = read_kind(hdr) end
  return setup
end

local function start(run, take_steps)
  for _, name in ipairs(run.setup.names) do actions.restart(run.members[name]) end
  for _, name in ipairs(run.setup.names) do deliver_self_messages(run.members[name]) end
  take_steps(run)
  if run.failure or not run.history.operations[1] then return end
  local is_valid, code = run.history:check(run.spec.history)
  if not is_valid then run.fail("history", code) end
end

--- Opens the members, and calls `take_steps(run)`. An error in the user's code is a failure.
---@param setup table
---@param seed integer
---@param take_steps fun(run: scenario.Model)
---@return scenario.Model run
function Model.run(setup, seed, take_steps)
  local run = setmetatable({ setup = setup, spec = setup.spec, members = {}, channels = {},
    shared = {}, copies = {}, trace = {}, history = history.new() }, Model)
  function run.fail(kind, subject)
    if run.failure then return end
    run.failure = runner.new_failure(kind, subject)
    run.failure.signature = kind .. " " .. same_failure.mask(subject)
  end
  run.workload = run.spec.workload and workloads.new(run)
  for rank, name in ipairs(setup.sorted_names) do
    run.members[rank] = { run = run, name = name, rank = rank, inboxes = {}, self_messages = {},
      clock = 0, random = manual.new_random(seed, name) }
    empty_inboxes(run.members[rank])
    run.members[name] = run.members[rank]
  end
  math.randomseed(seed)
  watchdog.watch()
  local ok, problem = pcall(start, run, take_steps)
  if ok then return run end
  if type(problem) == "table" and problem.declined then error(problem) end
  run.fail("error", tostring(problem))
  return run
end

return Model
