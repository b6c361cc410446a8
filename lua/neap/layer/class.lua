-- Validates the definition of a Lua layer and builds its struct neap_class.
--
-- The struct's callbacks are the trampolines in csrc/bind/layer.c, so the engine treats Lua and C
-- layers alike. The garbage collector does not follow C pointers: every string and array that the
-- struct points to must also be referenced by the Lua class table.

local C = require "neap.base.cdef"
local Durable = require "neap.layer.durable"
local Options = require "neap.base.options"
local argument = require "neap.base.argument"
local errors = require "neap.base.errors"
local event = require "neap.layer.event"
local ffi = require "ffi"
local handlers = require "neap.layer.handlers"
local header = require "neap.layer.header"
local keys = require "neap.base.keys"
local meaning = require "neap.runtime.meaning"
local members = require "neap.layer.members"
local quantity = require "neap.base.quantity"

--- The values of the fields of a header or an event, by name.
---@alias neap.Fields table<string, any>

--- What a layer keeps for one member: the result of its `peer` callback.
---@alias neap.PeerState table<any, any>

--- Handles a message with one of a layer's headers. `from` is the sender's name.
---@alias neap.HeaderHandler fun(self:neap.Layer, from:string, fields:neap.Fields, m:neap.Message)

--- The argument of neap.layer. Only `doc` is required.
---
--- A definition may also contain the callbacks `open`, `close`, `down`, `up`, `each_down`,
--- `each_up`, `event`, `peer`, `peer_gone`, `end_turn`, `validate`, `changed`,
--- `removing` and `check`, which are documented as layer.open and so on. Callbacks must not yield.
--- An error in one stops that member's stack and is passed to the channel's "error" handler.
---
--- Guarantees are separated by spaces; `neap help guarantees` lists them. One can depend on the
--- layer's parameters: `stable(mode=nak,limit!=0)` applies only while both conditions hold. A
--- run-time change that would leave a requirement unmet is refused.
---@class neap.LayerDefinition: NeapLayerCallbacks
---@field doc string One sentence that says what the layer does.
---@field requires? string Guarantees that the layers below must provide.
---@field requires_above? string Guarantees that this layer or a layer above must provide.
---@field conflicts? string Guarantees that must not hold below this layer.
---@field provides? string Guarantees that hold above this layer.
---@field breaks? string Guarantees that no longer hold above this layer.
---@field max_body? neap.SizeLike For a provider of `frag` or `consensus`: the largest body that it
---  accepts from above, up to 64 MiB, or the name of the size parameter that has it. The highest
---  such layer sets the limit of `send`. Default: the limit of the layers below.
---@field headers? neap.HeaderDeclaration|neap.HeaderDeclaration[] One header, or a list of up to
---  255.
---@field optional? boolean Lets members that lack this layer share a group with those that have it,
---  which its headers would otherwise prevent. Such members skip the headers, and discard the
---  messages that the layer creates. The layer must therefore leave bodies unchanged. Its own
---  messages are exempt from flow control and total order, keep FIFO order, and unlike clones never
---  reach an application. Its headers can change in a rolling restart: a message whose sender
---  declares other fields arrives without the header. If that has an explicit `id`, the transport
---  counts this in `changed_headers`, and warns.
---@field attrs? neap.Attribute[] Up to 32 results of neap.param, neap.gauge and neap.counter.
---@field on? table<string, neap.HeaderHandler> A handler for each header, by its name. Only
---  messages without any of the layer's headers go to `up` or `each_up`. Needs a discovery layer
---  below.
---@field fixed_members? boolean Adds the parameter `members`, a list of names, and sets
---  `self.members` (sorted), `self.name` and `self.majority`. The layer's messages from other
---  senders are dropped with a warning. Needs a discovery layer below.
---@field durable? table<string,any> The initial values of fields of `self` that survive restarts.
---  They are restored before `open`. The changes that a callback makes, at any depth, are synced
---  atomically before any message of that callback or a later one leaves the layer. Timers and
---  most events do not wait for that. The fields hold booleans, numbers, strings and tables of
---  those, without metatables. A table that two fields share is two tables after a restart.
---@field constraints? neap.Constraint[] Pairs of parameters that must not contradict each other.
---@field ops? table<string,neap.OperationDeclaration> Operations, by name.
---@field events? table<string,neap.EventDeclaration> New kinds of event, by name.
---@field bypass? string Kinds of batch that may skip the layer, separated by spaces: `up_mcast`,
---  `up_ucast`, `down_mcast`, `down_ucast`. An upward batch that carries one of the layer's headers
---  never skips it. This is only an optimization; the handlers must still accept all batches.

---@class NeapLayerCallbacks: NeapStrict
---@field open? fun(self: neap.Layer)
---@field removing? fun(self: neap.Layer)
---@field close? fun(self: neap.Layer)
---@field down? fun(self: neap.Layer, batch: neap.Batch)
---@field up? fun(self: neap.Layer, batch: neap.Batch)
---@field each_down? fun(self: neap.Layer, m: neap.Message, state: neap.PeerState)
---@field each_up? fun(self: neap.Layer, m: neap.Message, state: neap.PeerState)
---@field event? fun(self: neap.Layer, e: neap.LayerEvent, up: boolean): string?
---@field peer? fun(self: neap.Layer, name: string): neap.PeerState
---@field peer_gone? fun(self: neap.Layer, state: neap.PeerState)
---@field end_turn? fun(self: neap.Layer)
---@field validate? fun(self: neap.Layer, name: string, value: number|string): string?
---@field changed? fun(self: neap.Layer, name: string)
---@field check? fun(self: neap.Layer)

--- Requires that one integer parameter does not exceed another, at load and on every change. It
--- does not apply if either value is 0 or a keyword, or belongs to a layer that the stack lacks.
---@class neap.Constraint: NeapStrict
---@field lower string A parameter of this layer, or "LAYER.NAME" for one of another layer.
---@field upper string The parameter that `lower` must not exceed, in the same format.
---@field reason string What would go wrong otherwise; it ends the error message.

--- An operation that scripts and the REPL can call as `channel.LAYER:NAME(...)`.
---@class neap.OperationDeclaration: NeapStrict
---@field doc string What the operation does.
---@field run (fun(self: neap.Layer, ...: any): ...) Its results are returned to the caller.
---@field readonly? boolean True if it has no side effects, so that a read-only REPL may call it.

--- Called when the stack opens or the layer is inserted. The parameters are set and the layers
--- below are open. Raising an error makes the join or the insertion fail. An inserted layer gets no
--- event for the current view, which self:view already returns.
---@api layer.open
---@param self neap.Layer

--- Called before `close` if the layer is removed from a stack that keeps running. It passes on the
--- held messages that must not be lost. Without this callback, each message that the layer received
--- and still holds continues in its direction, in order of arrival.
---@api layer.removing
---@param self neap.Layer

--- Called when the stack closes or the layer is removed. Afterwards, Neap frees the messages
--- retained with self:hold, stops the timers, and closes the objects from self:receipts and
--- self:byte_counter. It is not called if the garbage collector frees an unclosed simulation.
---@api layer.close
---@param self neap.Layer

--- Handles a batch from the layer above. Messages not passed on or retained with self:hold are
--- freed when the handler returns. Without `down` or `each_down`, all messages are passed down.
---@api layer.down
---@param self neap.Layer
---@param batch neap.Batch

--- Handles a batch from the layer below. Messages not passed on or retained with self:hold are
--- freed when the handler returns. Without `up` or `each_up`, all messages are passed up.
---@api layer.up
---@param self neap.Layer
---@param batch neap.Batch

--- An alternative to `down` that is called once per message.
---@api layer.each_down
---@param self neap.Layer
---@param m neap.Message
---@param state? neap.PeerState The layer's state for the destination; nil for a multicast.

--- An alternative to `up` that is called once per message.
---@api layer.each_up
---@param self neap.Layer
---@param m neap.Message
---@param state neap.PeerState The layer's state for the sender.

--- Handles an event that reaches the layer.
---@api layer.event
---@param self neap.Layer
---@param e neap.LayerEvent
---@param up boolean True if the event is travelling up the stack.
---@return string? verdict nil or "pass" forwards the event, and "stop" consumes it. "answer"
---  returns a query to its origin, with the results that the handler stored in `e`.

--- Creates the layer's state for a member when it is first needed. The default is an empty table.
---@api layer.peer
---@param self neap.Layer
---@param name string The member's name.
---@return neap.PeerState state

--- Called when the state of a member that has left is discarded.
---@api layer.peer_gone
---@param self neap.Layer
---@param state neap.PeerState

--- Called when no layer has messages or events left to process. Send buffered output here.
---@api layer.end_turn
---@param self neap.Layer

--- Checks a run-time parameter change before it is applied. Must have no side effects.
---@api layer.validate
---@param self neap.Layer
---@param name string The parameter's name.
---@param value number|string The new value: durations in nanoseconds, sizes in bytes, booleans as
---  0 or 1, and choices as a 0-based index.
---@return string? reason A string refuses the change.

--- Called after a parameter has changed at run time. The new value is in `self[name]`.
---@api layer.changed
---@param self neap.Layer
---@param name string

--- Asserts the layer's invariants, without side effects. If checking is enabled, as it is by
--- default in a simulation, it runs whenever the stack has processed its pending input.
---@api layer.check
---@param self neap.Layer

local KINDS = { param = C.NEAP_PARAM, gauge = C.NEAP_GAUGE, counter = C.NEAP_COUNTER }
local LIVE = { no = C.NEAP_NEVER, now = C.NEAP_NOW, tick = C.NEAP_TICK, timer = C.NEAP_TIMER }
local VISIBILITY = { common = C.NEAP_COMMON, advanced = C.NEAP_ADVANCED, hidden = C.NEAP_HIDDEN }
local MAX_ATTRS = C.NEAP_BIND_ATTRS
local VALUE_SIZE = ffi.sizeof "uint64_t" -- Size of an element of neap_bind_layer.values.
local REAL_SCALE = 1e6 -- C stores the default, min and max of a fractional parameter in millionths.

local DEFINITION = { doc = "string", requires = "string", requires_above = "string",
  provides = "string", conflicts = "string", breaks = "string", bypass = "string",
  headers = "table", attrs = "table", ops = "table", events = "table", constraints = "table",
  on = "table", durable = "table", fixed_members = "boolean", optional = "boolean",
  max_body = "any",
  open = "function", removing = "function", close = "function", down = "function", up = "function",
  each_down = "function", each_up = "function", event = "function", peer = "function",
  peer_gone = "function", end_turn = "function", validate = "function", changed = "function",
  check = "function" }
local BYPASS = { up_mcast = C.NEAP_BYPASS_UP_MCAST, up_ucast = C.NEAP_BYPASS_UP_UCAST,
  down_mcast = C.NEAP_BYPASS_DOWN_MCAST, down_ucast = C.NEAP_BYPASS_DOWN_UCAST }

-- ---- Attributes ----

-- Converts an attribute's default, min or max to a number. `label` names it in error messages.
local function to_number(layer, def, value, label)
  if value == nil then return 0 end
  if def.unit == "ns" or def.unit == "bytes" then
    local number, err = quantity.read(value, def.unit)
    if def.secret and not number then err = "the secret value is invalid" end
    if not number then errors.raise("%s.%s: %s: %s", layer, def.name, label, err) end
    return number
  end
  if type(value) ~= "number" then
    errors.raise("%s.%s: %s must be a number, got %s", layer, def.name, label, type(value))
  end
  return value
end

local function infer_type(def)
  if def.choices then return C.NEAP_CHOICE end
  if def.real then return C.NEAP_REAL end
  local kind = type(def.default)
  if kind == "boolean" then return C.NEAP_BOOL end
  if kind == "string" and def.unit ~= "ns" and def.unit ~= "bytes" then return C.NEAP_TEXT end
  if kind == "number" and def.default ~= math.floor(def.default) then return C.NEAP_REAL end
  return C.NEAP_NUMBER
end

local function default_choice_index(layer, def)
  local index = 0
  for name in def.choices:gmatch "%S+" do
    if name == def.default then return index end
    index = index + 1
  end
  errors.raise("%s.%s: default '%s' is not one of: %s", layer, def.name,
    def.secret and ffi.string(C.neap_attr_mask()) or tostring(def.default), def.choices)
end

-- Validates the attribute with the given 0-based index and fills in its struct neap_attr, `c`.
local function fill_attr(layer, def, index, c, methods)
  if rawget(methods, def.name) then
    errors.raise("%s: attribute name '%s' is reserved for a method of the layer API",
      layer, def.name)
  end
  if type(def.doc) ~= "string" then
    errors.raise("%s.%s: 'doc' must be a string that describes the attribute, got %s", layer,
      def.name, type(def.doc))
  end
  if def.live and not LIVE[def.live] then
    errors.raise("%s.%s: 'live' must be no, now, tick or timer, got %s", layer, def.name,
      tostring(def.live))
  end
  if def.visibility and not VISIBILITY[def.visibility] then
    errors.raise("%s.%s: 'visibility' must be common, advanced or hidden, got %s", layer, def.name,
      tostring(def.visibility))
  end
  def.type = (def.kind == "param" or def.choices) and infer_type(def) or C.NEAP_NUMBER
  local scale = def.type == C.NEAP_REAL and REAL_SCALE or 1
  c.kind, c.name, c.doc, c.unit = KINDS[def.kind], def.name, def.doc, def.unit or ""
  c.type, c.live = def.type, LIVE[def.live or "no"]
  c.visibility = VISIBILITY[def.visibility or "advanced"]
  c.at = ffi.offsetof("struct neap_bind_layer", "values") + VALUE_SIZE * index
  for _, list in ipairs { "choices", "words" } do
    def[list] = def[list] and def[list]:gsub("%s", " ") -- C splits a list only at spaces.
    c[list] = def[list]
  end
  c.or_zero, c.is_list = def.or_zero == true, def.is_list == true
  c.secret, c.adds_to = def.secret == true, def.adds_to
  if def.type == C.NEAP_CHOICE then
    c.value = def.kind == "param" and default_choice_index(layer, def) or 0
  elseif def.type == C.NEAP_TEXT then
    c.text = def.default
  elseif def.type == C.NEAP_BOOL then
    c.value = def.default and 1 or 0
  else
    c.value = to_number(layer, def, def.default, "default") * scale
    c.min = to_number(layer, def, def.min, "min") * scale
    c.max = def.max ~= nil and to_number(layer, def, def.max, "max") * scale or 0
  end
end

local function new_metric(def, index)
  local metric, count = { name = def.name, index = index, words = def.choices }, 0
  for word in (def.choices or ""):gmatch "%S+" do
    metric.choices = metric.choices or {}
    metric.choices[word], count = count, count + 1
  end
  return metric
end

-- Returns the C attribute table, and the name, index and choices of each gauge and counter.
local function build_attrs(layer, defs, methods)
  if #defs > MAX_ATTRS then
    errors.raise("%s: %d attributes declared; the maximum is %d", layer, #defs, MAX_ATTRS)
  end
  local list, metrics = ffi.new("struct neap_attr[?]", #defs + 1), {}
  for index, def in ipairs(defs) do
    if type(def) ~= "table" or not KINDS[def.kind] or type(def.name) ~= "string" then
      errors.raise("%s: attrs[%d] must be created by neap.param, neap.gauge or neap.counter, "
        .. "got a plain %s", layer, index, type(def))
    end
    fill_attr(layer, def, index - 1, list[index - 1], methods)
    if def.kind ~= "param" then metrics[#metrics + 1] = new_metric(def, index - 1) end
  end
  return list, metrics
end

-- Returns the C table of constraints. Its strings belong to `defs`.
local function build_constraints(layer, defs)
  argument.list(layer, "'constraints'", defs)
  local list = ffi.new("struct neap_constraint[?]", #defs + 1)
  for index, def in ipairs(defs) do
    for _, field in ipairs { "lower", "upper", "reason" } do
      if type(def) ~= "table" or type(def[field]) ~= "string" then
        errors.raise("%s: constraints[%d] must be a table with the strings 'lower', 'upper' and "
          .. "'reason'", layer, index)
      end
      list[index - 1][field] = def[field]
    end
    Options.check(("%s: constraints[%d]"):format(layer, index), def,
      { lower = "string", upper = "string", reason = "string" })
  end
  return list
end

-- ---- Class ----

local function check_fields(layer, definition)
  if type(definition) ~= "table" then
    errors.raise("%s: the layer definition must be a table, got %s", layer, type(definition))
  end
  Options.check(layer, definition, DEFINITION)
  if not definition.doc then errors.raise("%s: the layer definition must have a 'doc'", layer) end
  if definition.up and definition.each_up or definition.down and definition.each_down then
    errors.raise("%s: cannot define both 'up' and 'each_up', or both 'down' and 'each_down'", layer)
  end
end

local function pointer(f) return ffi.cast("void *", f) end

-- Sets the C callbacks of the class. open, close, changed and peer_gone are always needed for
-- bookkeeping. The others stay NULL unless the layer defines them, which saves a call into Lua.
local function set_callbacks(c, definition, checks_input)
  c.open, c.close = pointer(C.neap_bind_layer_open), pointer(C.neap_bind_layer_close)
  c.removing = pointer(C.neap_bind_layer_removing)
  c.changed, c.peer_gone = pointer(C.neap_bind_layer_changed), pointer(C.neap_bind_layer_peer_gone)
  if definition.up or definition.each_up or definition.durable or checks_input then
    c.up = pointer(C.neap_bind_layer_up)
  end
  if definition.down or definition.each_down or definition.durable then
    c.down = pointer(C.neap_bind_layer_down)
  end
  if definition.event then c.event = pointer(C.neap_bind_layer_event) end
  if definition.end_turn then c.end_turn = pointer(C.neap_bind_layer_end_turn) end
  if definition.validate then c.validate = pointer(C.neap_bind_layer_validate) end
  if definition.check then c.check = pointer(C.neap_bind_layer_check) end
end

local function build_ops(layer, ops)
  local names = keys.sorted(ops)
  local list = ffi.new("struct neap_op[?]", #names + 1)
  for index, name in ipairs(names) do
    local op = ops[name]
    if type(op) ~= "table" or type(op.doc) ~= "string" or type(op.run) ~= "function" then
      errors.raise("%s: operation '%s' must be a table with the fields 'doc' (a string) and "
        .. "'run' (a function)", layer, tostring(name))
    end
    Options.check(("%s: operation '%s'"):format(layer, name), op,
      { doc = "string", run = "function", readonly = "boolean" })
    list[index - 1].name, list[index - 1].doc = name, op.doc
    list[index - 1].run = pointer(C.neap_bind_layer_op)
  end
  return list
end

-- Returns the class's `breaks` list: the guarantees that do not hold above the layer. A custom
-- header adds "jgroups5" (wire compatibility) to the list, because JGroups cannot parse it.
local function broken_guarantees(definition, headers)
  local breaks, has_custom = definition.breaks or "", false
  for _, hdr in ipairs(headers) do has_custom = has_custom or hdr.custom_fields ~= nil end
  if not has_custom or breaks:find("jgroups5", 1, true) then return breaks end
  return breaks .. " jgroups5"
end

-- Converts a list such as "up_mcast down_ucast" to a mask of enum neap_bypass.
local function parse_bypass(layer, list)
  local bits = 0
  for name in (list or ""):gmatch "%S+" do
    if not BYPASS[name] then
      errors.raise("%s: 'bypass' must list up_mcast, up_ucast, down_mcast or down_ucast, got '%s'",
        layer, name)
    end
    bits = bit.bor(bits, BYPASS[name])
  end
  return bits
end

-- A limit replaces that of the lower layers, so only a layer that splits bodies may have one.
local function set_max_body(class, value)
  local provides = " " .. class.provides .. " "
  if not (provides:find "%sfrag%s" or provides:find "%sconsensus%s") then
    errors.raise("%s: only a provider of frag or consensus has a 'max_body'", class.name)
  end
  local param = type(value) == "string" and C.neap_attr_find(class.class, value) or nil
  if param ~= nil and param.kind == C.NEAP_PARAM and ffi.string(param.unit) == "bytes" then
    class.class.max_body_param = param.name
    return
  end
  local bytes = quantity.read(value, "bytes")
  if not bytes or bytes < 1 or bytes > C.NEAP_BODY_MAX then
    argument.reject(class.name, "'max_body'", "a size from 1B to 64MiB, or the name of a "
      .. "parameter with the unit bytes", value)
  end
  class.class.max_body = bytes
end

--- Builds a layer class and registers its events. Raises a usage error for an invalid definition.
---@param name string
---@param definition neap.LayerDefinition
---@param methods table the methods of `self`, whose names attributes must not shadow
---@return LayerClass class also has `attr_defs`, `metrics`, `header` (see header.build) and `ops`
return function(name, definition, methods)
  check_fields(name, definition)
  local c = ffi.new "struct neap_class"
  local class = { name = name, class = c, definition = definition }
  class.attr_defs = argument.list(name, "'attrs'", definition.attrs or {})
  if definition.fixed_members then class.attr_defs = members.declare(name, class.attr_defs) end
  class.uses_names = definition.on ~= nil or definition.fixed_members
  class.requires = definition.requires or "" -- Keeps the string alive for C.
  if class.uses_names and not class.requires:find "%f[%S]discovery%f[%s%z]" then
    class.requires = ("discovery " .. class.requires):gsub(" $", "")
  end
  c.name, c.doc, c.abi, c.refs = name, definition.doc, C.NEAP_ABI, 1
  c.requires, c.requires_above = class.requires, definition.requires_above or ""
  c.conflicts = definition.conflicts or ""
  class.provides = definition.provides or "" -- Keeps the string alive for C.
  if definition.fixed_members then class.provides = (class.provides .. " members"):match "%S.*" end
  c.provides, c.bypass = class.provides, parse_bypass(name, definition.bypass)
  c.traits = definition.optional and C.NEAP_OPTIONAL or 0
  c.size = ffi.sizeof "struct neap_bind_layer"
  -- Per-member state is kept in Lua, but C calls peer_gone only if it allocated some state too.
  c.peer_size = 8
  class.attrs, class.metrics = build_attrs(name, class.attr_defs, methods)
  c.attrs = class.attrs
  if definition.max_body then set_max_body(class, definition.max_body) end
  class.constraints = build_constraints(name, definition.constraints or {})
  c.constraints = class.constraints
  class.header = {}
  if definition.headers then
    class.header, class.headers, class.headers_signature, class.has_derived_ids =
      header.build(name, definition)
    c.headers = class.headers
  end
  local problem = meaning.problem(c)
  if problem then errors.raise("%s", problem) end
  class.breaks = broken_guarantees(definition, class.header) -- Keeps the string alive for C.
  c.breaks = class.breaks
  class.ops = {}
  if definition.ops then
    class.op_table = build_ops(name, definition.ops)
    c.ops = class.op_table
    local readonly = {}
    for _, op in ipairs(keys.sorted(definition.ops)) do
      class.ops[op] = definition.ops[op].run
      if definition.ops[op].readonly then readonly[#readonly + 1] = op end
    end
    class.readonly = table.concat(readonly, " ") -- Keeps the string alive for C.
    c.readonly = class.readonly
  end
  class.kinds = {}
  for index, hdr in ipairs(class.header) do class.kinds[index] = hdr.name end
  if definition.on then handlers.check(class, definition.on) end
  if definition.durable then Durable.check(class, definition.durable) end
  class.checks_input = class.uses_names or class.has_derived_ids
  set_callbacks(c, definition, class.checks_input)
  event.register(name, definition.events or {})
  return class
end
