-- Proxy objects for a running stack (channel.stack) and its layers.
--
--     ann.stack.stable.interval            -- read an attribute
--     ann.stack.stable.interval = "5s"     -- set a parameter, validated as in a stack file
--     ann.stack:set { ... }                -- set several parameters atomically
--     ann.stack:remove "discard"           -- change the layers
--     ann.stack.nakack:windows()           -- run an operation
--     ann.stack.causal.queue               -- read a copy of a Lua layer's state
--
-- A proxy looks up its C layer on every access, so it stays valid when a rejoin rebuilds the stack.

local C = require "neap.base.cdef"
local PRIVATE = require "neap.runtime.private"
local attribute = require "neap.runtime.attribute"
local classes = require "neap.stack.classes"
local core = require "neap.core"
local errors = require "neap.base.errors"
local ffi = require "ffi"
local introspect = require "neap.runtime.introspect"
local keys = require "neap.base.keys"
local public = require "neap.base.public"
local quantity = require "neap.base.quantity"
local to_text = require "neap.base.to_text"
local reject_self = require("neap.base.argument").reject_self
local require_lazily = require "neap.base.lazy"
local suggest = require "neap.base.suggest"

---@module "neap.runtime.recorder"
local Recorder = require_lazily "neap.runtime.recorder"
---@module "neap.channel.apply"
local apply = require_lazily "neap.channel.apply"
---@module "neap.stack.config"
local config = require_lazily "neap.stack.config"
---@module "neap.channel.credit"
local credit = require_lazily "neap.channel.credit"
---@module "neap.channel.effect"
local effect = require_lazily "neap.channel.effect"
---@module "neap.base.format"
local format = require_lazily "neap.base.format"
---@module "neap.channel.layer_edit"
local layer_edit = require_lazily "neap.channel.layer_edit"
---@module "neap.layer.state"
local layer_state = require_lazily "neap.layer.state"
---@module "neap.layer"
local lua_layer = require_lazily "neap.layer"
---@module "neap.channel.reconfig"
local reconfig = require_lazily "neap.channel.reconfig"
---@module "neap.stack.reference"
local reference = require_lazily "neap.stack.reference"
---@module "neap.runtime.result"
local result = require_lazily "neap.runtime.result"
---@module "neap.channel.save"
local save = require_lazily "neap.channel.save"
---@module "neap.base.serialize"
local serialize = require_lazily "neap.base.serialize"
---@module "neap.channel.undo"
local undo = require_lazily "neap.channel.undo"

local Stack = {}

local live_layer, read = attribute.layer, attribute.read

-- Iterates over the attribute definitions of a class and their names.
local function each_attribute(class)
  local index = -1
  return function()
    if class.attrs == nil then return end
    index = index + 1
    local attr = class.attrs[index]
    if attr.kind ~= 0 then return attr, ffi.string(attr.name) end
  end
end

local function attribute_names(class)
  local names = {}
  for _, name in each_attribute(class) do names[#names + 1] = name end
  return names
end

local function find_operation(class, name)
  local index = 0
  while class.ops ~= nil and class.ops[index].name ~= nil do
    if ffi.string(class.ops[index].name) == name then return class.ops[index] end
    index = index + 1
  end
end

-- Adds a call of a layer operation to the simulation's recording, even if it is read-only.
local function record_operation(private, layer, name, ...)
  local recorder, arguments = private.world.recorder, { ... }
  private.world:check_not_in_turn()
  if not recorder then return end
  for index = 1, #arguments do arguments[index] = Recorder.plain(arguments[index]) end
  recorder:add { "op", private.label, layer, name, arguments }
end

-- ---- Layer proxies ------------------------------------------------------------------------------

local LayerProxy, StackProxy = {}, {}
-- Unique table keys, which cannot clash with a layer's attribute names.
local CHANNEL, LAYER_NAME = {}, {}
local OUTCOME_INTERVAL_NS = 1e6 -- About a round trip in a LAN.

-- Raises a usage error if an operation was called with a dot instead of a colon.
local function check_self(value, name)
  if debug.getmetatable(value) ~= LayerProxy then reject_self("layer:" .. name) end
end

-- Separate from __index, which LuaJIT would not compile if it contained a closure.
local function operation_method(instance, name)
  return function(self, ...)
    check_self(self, name)
    if instance then
      record_operation(self[CHANNEL][PRIVATE], self[LAYER_NAME], name, ...)
      return lua_layer.run_operation(instance, name, ...)
    end
    public.check_count(self[LAYER_NAME] .. ":" .. name, 2, self, ...)
    return Stack.run_operation(self[CHANNEL], self[LAYER_NAME], name, (...))
  end
end

local copies -- By layer proxy and field name, while copies are reused.

--- Starts or ends a period in which reads of a field of a Lua layer return the same copy, until
--- the layer next runs. A reader may change its copy, so the period should be one call of its code.
---@param is_on boolean
function Stack.reuse_copies(is_on) copies = is_on and {} or nil end

local function copy_field(proxy, instance, name)
  local value = layer_state.copy(instance, name)
  if copies and value then
    copies[proxy] = copies[proxy] or {}
    copies[proxy][name] = { value = value, instance = instance, count = instance.callback_count }
  end
  return value
end

function LayerProxy.__index(self, name)
  local copy = copies and copies[self] and copies[self][name]
  if copy and copy.count == copy.instance.callback_count then return copy.value end
  local layer = live_layer(self[CHANNEL], self[LAYER_NAME])
  local attr = attribute.find(layer, name)
  if attr ~= nil then return read(layer, attr) end
  local instance = lua_layer.instance(layer)
  if find_operation(layer.class, name) then return operation_method(instance, name) end
  -- The state of a Lua layer is not declared, so any other name may be a field that is now nil.
  if instance then return copy_field(self, instance, name) end
  local known = attribute_names(layer.class)
  for _, other in ipairs(reference.operations(layer.class)) do known[#known + 1] = other.name end
  errors.raise("%s has no attribute '%s'%s", self[LAYER_NAME], tostring(name),
    tostring(name):find "^set" and ("; to change a parameter, write %s.NAME = VALUE")
      :format(self[LAYER_NAME]) or suggest.nearest(name, known))
end

function LayerProxy.__newindex(self, name, given)
  reconfig.assign(self[CHANNEL], reconfig.values_of(self[LAYER_NAME], name, given))
end

function LayerProxy.__call(self)
  errors.raise("%s is a layer, not a method; to change a parameter, write %s.%s.NAME = VALUE",
    self[LAYER_NAME], self[CHANNEL].name, self[LAYER_NAME])
end

local WIDTH = 78 -- Line width of a printed layer, which the command `all` indents by two.

-- Lists the layer's attributes with their values, followed by its state and its operations.
function LayerProxy.__tostring(self)
  local layer, lines = live_layer(self[CHANNEL], self[LAYER_NAME]), {}
  local title = ("%s - %s"):format(self[LAYER_NAME], ffi.string(layer.class.doc))
  local variant = (classes.of_layer(layer) or {}).variant
  if variant then title = ("%s\n(%s)"):format(title, classes.describe_code(variant)) end
  for attr, name in each_attribute(layer.class) do
    local value = read(layer, attr)
    value = quantity.is(value) and quantity.short(value) or to_text(value)
    lines[#lines + 1] = { name, (" "):rep(10 - #value) .. value,
      attr.doc ~= nil and ffi.string(attr.doc) or "" }
  end
  local instance = lua_layer.instance(layer)
  for _, name in ipairs(layer_state.names(instance)) do
    local value = layer_state.summary(instance, name)
    lines[#lines + 1] = { name, (" "):rep(10 - #value) .. value, "(state)" }
  end
  for _, op in ipairs(reference.operations(layer.class)) do
    lines[#lines + 1] = { op.name .. "()", "", op.doc }
  end
  title = format.wrap(title, WIDTH, "  ")
  return lines[1] and title .. "\n" .. format.columns(lines, WIDTH) or title
end

--- Tests whether a value is the `stack` field of a channel.
---@param value any
---@return boolean
function Stack.is_stack(value) return debug.getmetatable(value) == StackProxy end

--- Returns the class name of a layer, given its proxy object such as `channel.nakack`.
---@param value any
---@return string|nil name nil if the value is not a layer proxy
---@return LayerClass|nil class unlike the name, it tells a variant from its original
function Stack.class_of(value)
  if debug.getmetatable(value) ~= LayerProxy then return nil end
  local layer = live_layer(value[CHANNEL], value[LAYER_NAME])
  return ffi.string(layer.class.name), classes.of_layer(layer)
end

--- Lists the parts of a Lua layer's state, given its proxy object.
---@param proxy table
---@return string[] names empty for a C layer
function Stack.state_names(proxy)
  return layer_state.names(lua_layer.instance(live_layer(proxy[CHANNEL], proxy[LAYER_NAME])))
end

-- Waits until the operation `name` no longer fails with "would block", and returns its results.
local function await_outcome(private, layer, name, argument)
  local world = private.world
  while not private.closed do
    local code, items = core.op(world.handle, private.id, layer, name, argument)
    if code ~= C.NEAP_WOULD_BLOCK then return result.decode(code, items) end
    world:wait(world:waiter(), OUTCOME_INTERVAL_NS)
  end
  return errors.failure(C.NEAP_CLOSED)
end

--- Runs an operation of a C layer. A caller that can yield waits for its outcome, if the layer has
--- an operation NAME_outcome; see struct neap_op.
---@param argument? any converted to a string; a table becomes `name=value` pairs
---@return any result a scalar or a neap.Result; true if there is no value; nil on failure
---@return neap.ErrorCode? code
---@return string? detail
function Stack.run_operation(channel, layer, name, argument)
  local private = channel[PRIVATE]
  -- Raises if the channel has closed since the operation was looked up.
  local class = live_layer(channel, layer).class
  local has_table_body = type(argument) == "table" and type(argument.body) == "table"
  if has_table_body then argument = serialize.with_body(argument, name) end
  if type(argument) == "table" then argument = format.arguments(argument) end
  record_operation(private, layer, name, argument)
  argument = argument ~= nil and to_text(argument) or ""
  local code, items = core.op(private.world.handle, private.id, layer, name, argument)
  local outcome = name .. "_outcome"
  if code < 0 or not (private.world:can_wait() and find_operation(class, outcome)) then
    return result.decode(code, items)
  end
  return await_outcome(private, layer, outcome, argument)
end

-- ---- Stack proxy --------------------------------------------------------------------------------

-- Any name can be a layer, so the language server cannot call a field of a stack undefined.
-- Instead, it rejects the `self` of a call such as `ann.stack:sett()`.

---@alias NeapLayerOrUnknownMethod table<string, any>|fun(self: "unknown method", ...)

--- The running stack of a channel. Its layers are fields, as in `ann.stack.nakack`.
---@class neap.Stack
---@field [string] NeapLayerOrUnknownMethod
local methods = {}

-- Returns the channel of a method's `self`. Raises if the method was called with a dot.
local function channel_of(self, name)
  if debug.getmetatable(self) == StackProxy then return self[CHANNEL] end
  reject_self("stack:" .. name)
end

--- Options of stack:set, stack:apply and stack:diff.
---@class neap.SetOptions: NeapStrict
---@field all? boolean Apply the change at every member that stays in the view, or at none.
---@field members? string[] Like `all`, but change only the members of these names. Their values are
---  group settings until the parameter is next set for all, and those of stack:set outlast a
---  restart. When the group settings are full, the oldest values of departed members make room.
---@field timeout? neap.DurationLike With `all`: time limit from the call; 0 for none. By default,
---  each of the two phases may take settings.timeout, and longer while a flush makes progress.
---@field wait? boolean With `all`: if false, return a neap.Handle at once instead of yielding.
---  Outside a coroutine, `all` requires this.

--- Changes several parameters of a running stack atomically.
--- Values are validated as in a stack file. If any is invalid, all problems are raised together and
--- nothing changes. A single parameter can also be assigned: `ann.stable.interval = "5s"`.
---
--- To toggle between NAK-based and ACK-based retransmission of this member's messages, set
--- `retransmission` of nakack or unicast to "nak" or "ack". In a coroutine other than a message
--- callback, the call then yields until all receivers have switched.
---
---     ann.stack:set({ nakack = { retransmission = "ack" } }, { all = true, timeout = "5s" })
---
--- A group-wide change needs the settings layer. The coordinator has every member validate the
--- change and commits it if all agree. Members that join later adopt the group's settings. Other
--- parameters are not touched, and at each member the latest change of a parameter is in force.
--- A secret parameter can be changed only by the member itself.
---
--- A join waits one round trip for the group's settings, which hold 4 kB. If the coordinator
--- crashes meanwhile, its successor supplies them, and a joiner that is left alone starts a new
--- group with its own file. After settings.timeout plus three times fd_all.timeout, the join fails
--- with "timeout" and names the member that it waited for.
---@api stack:set
---@param values neap.Parameters|table<integer, neap.StackLayer> New values, by layer name and
---  parameter name. At the REPL, also a list of layers as in a stack file: `{ stable { interval =
---  "5s" } }`.
---@param options? neap.SetOptions
---@return true|neap.Handle|nil ok a handle if `wait` is false
---@return neap.JournalEntry|neap.ErrorCode entry Or an error code: "refused" (also if a member is
---  not Neap, or without a settings layer), "timeout", "reset" (the view changed and nothing was
---  applied here; try again), "too big", "would block", "not joined" or "closed".
---@return any detail For "refused", one line per refusing member. For "timeout", `missing` lists
---  the members that did not answer, and `committed` is true if the change took effect anyway.
---  `unknown` is true if it may still do so, because the coordinator did not answer.
function methods:set(values, options)
  return reconfig.set(channel_of(self, "set"), values, options)
end

--- Options of stack:insert, stack:remove and stack:replace.
---@class neap.EditOptions: NeapStrict
---@field above? string For stack:insert: the layer directly above which the new one goes.
---@field below? string For stack:insert, instead of `above`: the layer below which it goes.
---@field all? boolean Make the change at every member of the view, or at none.
---@field timeout? neap.DurationLike With `all`: as for stack:set.
---@field wait? boolean With `all`: as for stack:set.

--- Inserts a layer into the running stack. No queued message is lost, and the change survives a
--- rejoin. Raises an error if the layer is unknown or one of its parameters is invalid.
---
---     ann.stack:insert({ "discard", up = 0.1 }, { above = "udp" })
---
--- A layer without a wire header can be inserted at one member, on any stack; the call then does
--- not yield. A layer with a header needs `all = true` and a stack with `flush`. It must go above
--- `flush`, unless it is a failure detector.
---
--- With `all`:
---
--- - Layers above `flush`, failure detectors and layers without a header can be changed, but
---   fragmentation and flow control cannot. A layer with a header must be below `state_transfer`.
--- - A member that cannot run the group's layers logs `layers_refused` and leaves, fails to join,
---   or keeps its subgroup from merging. After you edit and reload a layer that the group has
---   added, replace it by itself so that new processes can join.
--- - A member whose earlier unicasts need more than four times flush.timeout is excluded and merges
---   back.
--- - After a merge, all members have the layers of the first part: by default the older group or,
---   if one group has split, its largest part. The other parts' changes are reverted, however
---   recent.
---@api stack:insert
---@param layer string|neap.StackLayer|{ [1]: string, [string]: any } A name, a table with a name
---  and parameters, or a layer defined with neap.layer, as in `my_layer { limit = 3 }`. The
---  parameter `as` gives it another name.
---@param options neap.EditOptions
---@return true|neap.Handle|nil ok a handle if `wait` is false
---@return neap.JournalEntry|neap.ErrorCode entry Or an error code: "refused" if the resulting stack
---  would be invalid or the change needs `all`, "closed", the code of a layer that cannot open or,
---  with `all`, a code of stack:set. The layers are then unchanged.
---@return any detail The reason.
function methods:insert(layer, options)
  return layer_edit.insert(channel_of(self, "insert"), layer, options)
end

--- Removes a layer from the running stack. The layer first passes on the messages that it holds.
--- The rules and results are those of stack:insert.
---@api stack:remove
---@param name string
---@param options? neap.EditOptions
---@return true|neap.Handle|nil ok a handle if `wait` is false
---@return neap.JournalEntry|neap.ErrorCode entry
---@return any detail
function methods:remove(name, options)
  return layer_edit.remove(channel_of(self, "remove"), name, options)
end

--- Replaces a layer of the running stack by a new one, which starts without the old one's state or
--- parameters. The rules and results are those of stack:insert.
---@api stack:replace
---@param name string The existing layer.
---@param layer string|neap.StackLayer|{ [1]: string, [string]: any } The new layer, as for
---  stack:insert.
---@param options? neap.EditOptions
---@return true|neap.Handle|nil ok a handle if `wait` is false
---@return neap.JournalEntry|neap.ErrorCode entry
---@return any detail
function methods:replace(name, layer, options)
  return layer_edit.replace(channel_of(self, "replace"), name, layer, options)
end

--- The value of a parameter, and where it comes from.
---@class neap.Setting
---@field value any
---@field origin string "default", "file", "environment", "join option", "group change",
---  "member change", or "debugging" for a run-time change of a layer that injects faults.
---@field source? string The "file:line", or the name of the environment variable. It is only the
---  file's name if that line of the member's file now says something else.

--- Returns every parameter with its origin. `tostring` lists those that are not defaults.
---
---     print(ann.stack:show())
---     print(ann.stack:show().stable.interval.origin)
---@api stack:show
---@return table<string,table<string,neap.Setting>> settings by layer name and parameter name
function methods:show()
  local channel, all, rows = channel_of(self, "show"), {}, {}
  for _, layer in ipairs(config.of_channel(channel)) do
    all[layer.name] = {}
    if layer.origin ~= "file" then
      table.insert(rows, { layer.name, "(inserted)", layer.origin })
    elseif layer.variant then
      table.insert(rows, { layer.name, "", classes.describe_code(layer.variant) })
    end
    for _, parameter in ipairs(config.parameters(live_layer(channel, layer.name).class)) do
      local name, value = parameter.name, config.value(layer, parameter)
      local credited, source = credit.describe(channel, layer, parameter)
      all[layer.name][name] =
        { value = self[layer.name][name], origin = value.origin, source = source }
      if value.origin ~= "default" then
        table.insert(rows, { layer.name .. "." .. name, value.text == "" and '""' or value.text,
          credited })
      end
    end
  end
  local text = rows[1] and format.columns(rows) or "all parameters have their defaults"
  if introspect.is_on_trial(channel) then
    text = text .. "\nthese are the lasting values; a trial is trying others, see journal()"
  end
  return setmetatable(all, { __tostring = function() return text end })
end

--- Lists what stack:apply would change, and when each change would take effect. Raises an error
--- that lists all problems if the stack is invalid. Yields if `options` names other members, who
--- vote as they would on the change. The result also says whether restarts could make the change.
---
---     print(ann.stack:diff "tuned.lua")
---@api stack:diff
---@param source neap.StackSource As for neap.stack.
---@param options? neap.SetOptions Without `wait`.
---@return neap.StackDiff|nil diff
---@return neap.ErrorCode? code An error code of stack:apply.
---@return any detail
function methods:diff(source, options)
  return apply.diff(channel_of(self, "diff"), source, options)
end

--- Makes the running stack match a stack file. All changes of parameters and layers form one step,
--- which has one journal entry and is reverted by one stack:undo. If any of them needs a restart or
--- a member rejects it, nothing changes anywhere. Raises an error if the file is invalid.
---
---     neap.assert(ann.stack:apply("tuned.lua", { all = true }))
---
--- Each member gets the settings that a restart with the file would give it: run-time changes are
--- reset, and its environment and join option `with` still count. Only `encrypt.key_id` stays.
--- Layers change at this member or at all, by the rules of stack:insert. New code of a running
--- layer is named and left alone; restart, or reload it at the REPL.
---
--- Files are read again, by the paths that they had at the join. A module runs again for the stack
--- file, and the program keeps its copy; one that the program had loaded first does so only if its
--- source has changed. A copy beside the applied file that differs from the member's module is
--- refused. Without `all`, the key file is reloaded too, which stack:undo does not revert.
---
--- The values are for the members that are running: those that have joined by now. One that is cut
--- off gets what has changed at the others when it merges or rejoins. A member that starts later
--- runs its own file, and warns if that is another one. It does get the changes of layers.
---
--- With `all` or `members`, the file runs with this process's variables only. The change leaves
--- alone secrets, parameters that the file takes from `env` or `find_address`, and those that a
--- member has from its environment; these need an apply at each member. It is refused if the file
--- calls `env` and its layers differ from a member's. A value that depends on comparing an unset
--- variable, as in `env("NAME", "") == "fast"`, is applied like a literal one.
---@api stack:apply
---@param source neap.StackSource As for neap.stack.
---@param options? neap.SetOptions
---@return true|neap.Handle|nil ok a handle if `wait` is false
---@return neap.JournalEntry|neap.ErrorCode|nil entry nil if all members already run the file.
---  Or an error code of stack:set.
---@return any detail For "refused", the members and settings that prevent the change. On success,
---  the `left_alone` of the neap.StackDiff, unless that is empty.
function methods:apply(source, options)
  return apply.apply(channel_of(self, "apply"), source, options)
end

--- Options of stack:save.
---@class neap.SaveOptions: NeapStrict
---@field overwrite? boolean Replace the file if it exists.

--- Writes the running configuration as a stack file that extends the one that the member joined
--- with. It leaves out injected faults, values from the environment or the join option `with`, this
--- host's addresses, ports and paths, the key in use, and secret parameters. The file appears
--- atomically. Saving over a file that the member has loaded changes its literal values in place,
--- and appends the rest.
---@api stack:save
---@param path string
---@param options? neap.SaveOptions
---@return true|nil ok
---@return string[]|neap.ErrorCode|nil notes What was left out, if anything; `tostring` joins the
---  lines. Or an error code: "refused" if the file exists, has been edited since this member loaded
---  or saved it, or would not be valid; "system" or "closed".
---@return string? detail
function methods:save(path, options) return save.write(channel_of(self, "save"), path, options) end

--- Reverts this member's most recent change of parameters or layers that has not been reverted yet.
--- A removed layer returns with the parameters that it had, but without its state.
--- A group-wide change is reverted at all members. Each returns to the value and origin that it
--- had, unless it has changed the parameter since. That needs a coroutine, and yields.
---@api stack:undo
---@return true|nil ok
---@return neap.JournalEntry|neap.ErrorCode entry Or an error code of stack:set; "refused" if there
---  is nothing to undo or one of the parameters or layers has been changed again since.
---@return any detail
function methods:undo() return undo.last(channel_of(self, "undo")) end

--- Returns the last 256 changes of parameters and layers, including those that other members made
--- for this one or the whole group. It keeps fewer if they average more than 16 parameters.
---
--- A change for named members appears only at those and at its requester. In the log, the records
--- `setting`, `layer_change` and `trial` have these fields:
---
--- - `scope`: "local", "group", "members" for named members, or "inherited" for an adopted change
--- - `by`: the requester; absent if inherited
--- - `change`: a number that, with `by`, identifies the change at all members; absent if it is
---   local, inherited or a trial
---@api stack:journal
---@return neap.JournalEntry[] entries oldest first
function methods:journal() return reconfig.journal(channel_of(self, "journal")) end

--- Compares this member's traffic, memory and latencies before and after a change in its journal.
--- Each period ends at the neighbouring change, trial or view, and lasts at most 30 s. Every member
--- keeps the necessary samples for about 8 minutes. To choose between settings, use stack:tune.
---
---     print(ann.stack:effect())
---     print(ann.stack:effect().retained.after)
---@api stack:effect
---@param n? integer|neap.JournalEntry An entry of stack:journal, or its position there: 1 is the
---  oldest. The default is the latest that is not a trial.
---@param options? { all?: boolean, [string]: "unknown option" } With `all`, the figures cover all
---  members of the view. The call then yields for up to 2 s, and notes those that are left out.
---@return neap.Effect|nil effect
---@return neap.ErrorCode? code "closed", or "refused" if there is no such change or it is too old
---@return string? detail
function methods:effect(n, options) return effect.of(channel_of(self, "effect"), n, options) end

--- Returns the seqno up to which the application has processed each member's multicasts.
---@api stack:applied
---@return table<string, integer>|nil seqnos by member name, such as `{ ann = 10, bob = 2 }`; by
---  address if a name is unknown or means a newer incarnation
---@return neap.ErrorCode? code "closed", or "refused" if no layer provides digests
---@return string? detail
function methods:applied()
  return channel_of(self, "applied"):state_transfers():applied()
end

--- Returns the names of the layers, from top to bottom. The checkers that the simulated REPL adds
--- are not listed.
---@api stack:layers
---@return string[] names empty if the channel is closed
function methods:layers()
  local channel, names = channel_of(self, "layers"), {}
  local hidden = introspect.description(channel).hidden or {}
  for _, layer in ipairs(introspect.layers(channel)) do
    local name = ffi.string(layer.name)
    if not hidden[name] then names[#names + 1] = name end
  end
  return names
end

--- Returns a snapshot of all gauges and counters.
---@api stack:metrics
---@return table<string, table<string, any>> metrics by layer name and attribute name, as in
---  `metrics.nakack.sent`
function methods:metrics()
  local all, channel = {}, channel_of(self, "metrics")
  for _, name in ipairs(self:layers()) do
    local layer = live_layer(channel, name)
    all[name] = {}
    for attr, attr_name in each_attribute(layer.class) do
      if attr.kind ~= C.NEAP_PARAM then all[name][attr_name] = read(layer, attr) end
    end
  end
  return all
end

public.methods(methods, "stack")
Stack.METHODS = keys.sorted(methods)

--- Adds a method that a higher module implements as f(channel, options).
---@param name string
---@param f function
function Stack.add_method(name, f)
  methods[name] = public.wrap("stack:" .. name, function(self, options)
    return f(channel_of(self, name), options)
  end)
  table.insert(Stack.METHODS, name)
  table.sort(Stack.METHODS)
end

---@param name string
---@return boolean
function Stack.has_method(name) return methods[name] ~= nil end

function StackProxy.__index(self, name)
  if methods[name] then return methods[name] end
  local layer = self[attribute.LAYER](name)
  if layer then return layer end
  local known = self:layers()
  for _, method in ipairs(Stack.METHODS) do known[#known + 1] = method end
  errors.raise("the stack has no layer called '%s'%s", tostring(name), suggest.nearest(name, known))
end

--- Returns the argument of stack:set for the assignment `name = given` to a member or its stack.
--- Raises an error with the remedy unless that assigns a table of parameters to a layer.
---@param channel neap.Channel
---@param prefix string what precedes a layer's name in the remedy, such as "ann."
---@return table values
function Stack.assigned_values(channel, prefix, name, given)
  local is_layer = channel.stack[attribute.LAYER](name)
  if is_layer and type(given) == "table" then return { [name] = given } end
  local path = is_layer and name .. ".NAME" or Stack.find_parameter(channel, name)
  errors.raise("cannot assign to %s%s%s; to change a parameter, write %s%s = VALUE%s", prefix,
    tostring(name), path and "" or suggest.nearest(tostring(name), channel.stack:layers()), prefix,
    path or "LAYER.NAME", (is_layer or not path)
      and "; to change layers, call MEMBER.stack:insert, :remove or :apply" or "")
end

--- Returns "layer.name" if a layer has a parameter called `name`, or "LAYER.name" if several have.
---@param channel neap.Channel
---@param name any
---@return string|nil path
function Stack.find_parameter(channel, name)
  local path
  for _, layer in ipairs(channel.stack:layers()) do
    local suffix = tostring(name):match("^" .. layer .. "_(.*)")
    if attribute.find(live_layer(channel, layer), suffix) then return layer .. "." .. suffix end
    local attr = attribute.find(live_layer(channel, layer), name)
    if attr and attr.kind == C.NEAP_PARAM then path = (path and "LAYER" or layer) .. "." .. name end
  end
  return path
end

function StackProxy.__newindex(self, name, given)
  local channel = self[CHANNEL]
  reconfig.assign(channel, Stack.assigned_values(channel, channel.name .. ".", name, given))
end

function StackProxy.__tostring(self)
  return ("stack %s: %s"):format(
    self[CHANNEL][PRIVATE].description.name, table.concat(self:layers(), " "))
end

--- Creates the stack proxy of a channel, with one proxy per layer.
---@param channel neap.Channel
---@return table stack
function Stack.new(channel)
  local private, layers = channel[PRIVATE], {}
  local function proxy(name)
    layers[name] = layers[name]
      or setmetatable({ [CHANNEL] = channel, [LAYER_NAME] = name }, LayerProxy)
    return layers[name]
  end
  for _, layer in ipairs(private.description.layers) do proxy(layer.name) end
  -- Without a stack, the known proxies remain, so that using one says why there is no stack.
  local function find(name)
    if not introspect.has_stack(channel) then return layers[name] end
    return type(name) == "string" and introspect.layer(channel, name) and proxy(name) or nil
  end
  return setmetatable({ [CHANNEL] = channel, [attribute.LAYER] = find }, StackProxy)
end

return Stack
