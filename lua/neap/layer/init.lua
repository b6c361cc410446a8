-- Layers written in Lua: neap.layer, and the dispatch of the engine's callbacks.
--
-- neap.layer turns a definition into a C class (class.lua). When a stack opens, csrc/bind/layer.c
-- calls the class's factory, which creates an instance (instance.lua) and returns three functions:
-- one each for upward and downward batches, and one for all other callbacks. Their arguments and
-- output are exchanged through the instance's struct neap_bind_layer:
--
--     c.input --> batch:each() --+-- self:pass_up ----> c.out_up
--                                +-- self:pass_down --> c.out_down
--                                +-- self:hold -------> instance.held
--                                +-- otherwise -------> c.discarded
--
-- Invariants:
--   - When a callback has returned, the layer owns only the messages in instance.held, and those
--     that wait for the disk (durable.lua).
--   - No FFI function called from here calls back into Lua, which LuaJIT would not allow.

local C = require "neap.base.cdef"
local Durable = require "neap.layer.durable"
local Options = require "neap.base.options"
local Recorder = require "neap.runtime.recorder"
local Timers = require "neap.layer.timer"
local World = require "neap.runtime.world"
local argument = require "neap.base.argument"
local attribute = require "neap.runtime.attribute"
local build_class = require "neap.layer.class"
local bodies = require "neap.layer.bodies"
local classes = require "neap.stack.classes"
local core = require "neap.core"
local errors = require "neap.base.errors"
local event = require "neap.layer.event"
local ffi = require "ffi"
local handlers = require "neap.layer.handlers"
local host = require "neap.stack.host"
local keys = require "neap.base.keys"
local fs = require "neap.base.fs"
local layer_api = require "neap.layer.instance"
local members = require "neap.layer.members"
local message = require "neap.runtime.message"
local public = require "neap.base.public"
local quantity = require "neap.base.quantity"
local running = require "neap.layer.running"
local store = require "neap.runtime.store"
local stack = require "neap.stack"
local wrap_result = require("neap.runtime.result").wrap

local layer = {}

local VERDICTS = { pass = C.NEAP_PASS, stop = C.NEAP_STOP, answer = C.NEAP_ANSWER }

local layer_pointer, free = ffi.typeof "struct neap_bind_layer *", C.neap_bind_msg_free
local new_box = message.box
local INSTANCE, create_state = layer_api.INSTANCE, layer_api.create_state
local find_peer = layer_api.find_peer
local next_message, IN_BATCH = layer_api.next_message, layer_api.IN_BATCH

-- ---- Attribute declarations ----

local METRIC_OPTIONS = { "string", doc = "any", unit = "string", adds_to = "string" }
local GAUGE_OPTIONS = { "string", doc = "any", unit = "string", adds_to = "string",
  choices = "string" }
local PARAM_OPTIONS = { "string", doc = "any", unit = "string", default = "any", min = "any",
  max = "any", or_zero = "boolean", real = "boolean", choices = "string", words = "string",
  live = "any", visibility = "any", secret = "boolean" }

local function new_attr(kind, t)
  if type(t) ~= "table" or type(t[1]) ~= "string" then
    errors.raise("%s: expected a table whose first element is the attribute's name, for example "
      .. "%s { \"size\", doc = \"...\" }", kind, kind)
  end
  Options.check(("%s '%s'"):format(kind, t[1]), t,
    kind == "param" and PARAM_OPTIONS or kind == "gauge" and GAUGE_OPTIONS or METRIC_OPTIONS)
  local attr = keys.copy(t)
  attr.kind, attr.name = kind, t[1]
  return attr
end

--- A parameter, gauge or counter for the `attrs` of a layer.
---@class neap.Attribute
---@field name string
---@field kind "param"|"gauge"|"counter"

--- The declaration of a parameter.
---@class neap.ParamOptions: NeapStrict
---@field [1] string The parameter's name.
---@field doc string What the parameter controls, what 0 means, and when a change takes effect.
---@field default? number|string|boolean Also determines the parameter's type. Default: 0.
---@field unit? string "ns" for a duration, "bytes" for a size, or a label such as "messages".
---@field min? number|string Inclusive lower bound. Default: 0.
---@field max? number|string Inclusive upper bound. Default: none.
---@field or_zero? boolean Accept 0 even if it is below `min`.
---@field real? boolean Accept fractions even if the default is an integer.
---@field choices? string The allowed values, separated by spaces.
---@field words? string Named values that are exempt from the range, such as "auto=0".
---@field live? string When a run-time change takes effect: "now" (at the next use), "tick" (in the
---  next periodic round) or "timer" (the layer adjusts its timer in `changed`). With "no", the
---  default, the parameter cannot be changed at run time.
---@field visibility? "common"|"advanced"|"hidden" Help lists "common" parameters first, and omits
---  "hidden" ones, which are for tests. Default: "advanced".
---@field secret? boolean Only the layer can read the value. It is shown as `<secret>`, is not sent,
---  saved or recorded, and cannot be changed for the group. An error in a stack file gives the
---  file, line and parameter instead of a word that may be such a value, even after a syntax error
---  or a misspelled name. So does the REPL while a layer with a secret runs, and it saves no input
---  that assigns a secret or starts with a space. To replay a recording, set the variable from
---  `env`, or else `NEAP_SECRET_1`, `NEAP_SECRET_2` and so on, in the order of first use.

--- Declares a parameter in a layer's `attrs`. The layer reads its value as `self.NAME`.
---
---     neap.param { "timeout", unit = "ns", default = "2s", live = "now", doc = "Ack timeout." }
---@api neap.param
---@param declaration neap.ParamOptions
---@return neap.Attribute attribute
function layer.param(declaration) return new_attr("param", declaration) end

--- The declaration of a counter.
---@class neap.CounterOptions: NeapStrict
---@field [1] string The counter's name.
---@field doc string What it counts.
---@field unit? string As for a parameter.
---@field adds_to? string The total in stack:effect, comparisons and reports that includes it, such
---  as "retransmissions" or "acks_sent". The guide "Writing a layer" lists the totals.

--- The declaration of a gauge.
---@class neap.GaugeOptions: NeapStrict
---@field [1] string The gauge's name.
---@field doc string What it measures.
---@field unit? string As for a parameter.
---@field adds_to? string As for a counter, for example "retained_bytes".
---@field choices? string Its possible values, separated by spaces.

--- Declares a metric that can go up and down, such as a queue length, in a layer's `attrs`.
--- The layer maintains it as `self.NAME`, a non-negative integer that starts at 0. With `choices`,
--- such as "follower leader", it is one of these words, and starts as the first.
---@api neap.gauge
---@param declaration neap.GaugeOptions
---@return neap.Attribute attribute
function layer.gauge(declaration) return new_attr("gauge", declaration) end

--- Declares a metric that only increases, in a layer's `attrs`.
--- The layer maintains it as `self.NAME`, an integer that starts at 0.
---@api neap.counter
---@param declaration neap.CounterOptions
---@return neap.Attribute attribute
function layer.counter(declaration) return new_attr("counter", declaration) end

-- ---- Instances ----

local instances_created = 0

layer.instance, layer.instances = running.find, running.of_class

-- Copies a parameter's value from the C struct to `self`.
local function load_param(instance, name)
  local pointer = ffi.cast("struct neap_layer *", instance.c)
  local attr = C.neap_attr_find(pointer.class, name)
  instance.object[name] = attribute.reveal(pointer, attr)
end

-- Copies the gauges and counters from `self` to the C struct, where the rest of Neap reads them.
local function publish_metrics(instance)
  local values, object = instance.c.values, instance.object
  for _, metric in ipairs(instance.class.metrics) do
    local value = object[metric.name]
    if metric.choices then
      value = metric.choices[value] or error(("the gauge self.%s must be one of %s, got %s")
        :format(metric.name, metric.words, argument.describe(value)), 0)
    end
    if type(value) == "number" then value = math.floor(value) end
    if not argument.is_integer(value, 0, 2 ^ 64) then
      -- The callback has returned, so no line is known. The report of the error names the layer.
      error(("the metric self.%s must be a non-negative number, got %s")
        :format(metric.name, argument.describe(value)), 0)
    end
    values[metric.index].number = value
  end
end
layer.publish_metrics = publish_metrics

-- Runs after each layer callback. Copies the metrics to C and frees the messages that the callback
-- did not pass on or retain. If the batch `discarded` is given, those messages are moved to it
-- instead, so that C can record them in the trace as dropped.
local function finish_call(instance, discarded)
  local current = instance.current
  -- `current` wraps the last message that batch:each() returned. If that message is still in the
  -- input batch, the C caller frees it, so only clear the wrapper.
  if current.place == IN_BATCH then current.m, current.place = nil, 0 end
  if instance.pending > 0 or instance.has_new_held then
    local boxes = instance.boxes
    for index = 1, instance.boxes_used do
      local box = boxes[index]
      if box.place > 0 then
        -- The layer called self:hold to keep this message after the callback. The message's Lua
        -- wrapper is thus still in use, so put a new wrapper in the pool.
        boxes[index] = new_box()
      elseif box.m ~= nil then
        if discarded then
          C.neap_bind_batch_push(discarded, box.m)
        else
          free(box.m)
        end
        box.m = nil
      end
    end
    instance.pending, instance.has_new_held = 0, false
  end
  if instance.strict and instance.boxes_used > 0 then instance.boxes = {} end
  instance.boxes_used, instance.callback_count = 0, instance.callback_count + 1
  publish_metrics(instance)
  if instance.watcher then instance.watcher.handling(nil) end
  if instance.durable then instance.durable:commit() end
end

--- The messages that the callbacks `down` and `up` receive. Iterate with batch:each().
---@class neap.Batch
local Batch = {}
Batch.__index = Batch

local function instance_of_batch(batch)
  if getmetatable(batch) ~= Batch then
    argument.reject_self("batch:each", "batch methods")
  elseif not batch[INSTANCE].in_batch then
    errors.raise "this batch is no longer valid: its callback has returned"
  end
  return batch[INSTANCE]
end

--- Iterates over the messages of a batch, in order. A batch can be iterated only once, and only
--- during the call that received it.
---
---     for m in batch:each() do self:pass_up(m) end
---@api batch:each
---@return fun():neap.Message iterator Returns the next message.
function Batch:each()
  local instance = instance_of_batch(self)
  return instance.direction > 0 and instance.next_up or next_message, instance
end

--- Returns the number of messages in the batch. Call it before iterating, because messages that
--- have been handled may no longer be counted.
---@api batch:count
---@return integer count
function Batch:count() return instance_of_batch(self).c.input.count end

public.methods(public.seal(Batch, "batch"), "batch", public.wrap_hot)

local function batch_entry(instance, direction)
  local object, batch = instance.object, instance.batch
  local sign = direction == "up" and 1 or -1
  return function()
    instance.direction, instance.in_batch = sign, true
    instance[direction](object, batch)
    if sign > 0 and instance.next_up then
      repeat until not instance.next_up(instance) -- `up` need not have iterated to the end.
    end
    local current = instance.current
    if instance.kept and current.place == IN_BATCH then bodies.keep(instance, current) end
    instance.in_batch = false
    finish_call(instance, instance.discarded)
  end
end

-- Wraps an `each_up` callback in a batch handler.
local function wrap_each_up(f)
  return function(self, batch)
    for m in batch:each() do f(self, m, self:peer_state(m)) end
  end
end

-- Wraps an `each_down` callback in a batch handler.
local function wrap_each_down(f)
  return function(self, batch)
    local instance = self[INSTANCE]
    for m in batch:each() do
      local to = m.m.to
      f(self, m, to ~= nil and (instance.states[to.slot] or create_state(instance, to)) or nil)
    end
  end
end

-- ---- Callbacks ----

-- The layer callbacks that C invokes, by NEAP_CALLBACK_* constant. C passes their arguments in the
-- fields of the layer's struct neap_bind_layer.
local callbacks = {}

-- Calls a callback that must not send events or application messages. Returns like pcall.
local function call_passive(instance, name, ...)
  local outer = World.passive_callback
  World.passive_callback = name
  local ok, result = errors.pcall(instance.class.definition[name], instance.object, ...)
  World.passive_callback = outer
  return ok, result
end

-- If an inserted layer fails to open, the change is refused with only the first line of the error.
local function call_open(instance, open)
  local ok, text = errors.pcall(open, instance.object)
  if ok then return end
  local c = instance.c.layer
  if c.inserted then
    local member = { name = ffi.string(c.stack.self.name), group = ffi.string(c.stack.cluster) }
    World.of(c.stack.world):log_caught_error("open_failed", text, member)
  end
  error(text, 0)
end

callbacks[C.NEAP_CALLBACK_OPEN] = function(instance)
  local definition = instance.class.definition
  if definition.fixed_members then members.open(instance) end
  handlers.open(instance)
  local world = World.of(instance.c.layer.stack.world)
  if world and world.manual then world.manual:on_open(instance) end
  if instance.class.uses_names then instance.object:require_names() end
  if definition.durable then instance.durable = Durable.open(instance) end
  if definition.open then call_open(instance, definition.open) end
  finish_call(instance)
end

-- Passes on the received messages that the layer has not passed on yet, in the order and direction
-- of their arrival. If it holds only clones of one, a clone takes its place.
local function pass_held(self)
  local boxes, arrivals = {}, {}
  for _, box in ipairs(self[INSTANCE].held) do
    local arrival = tonumber(C.neap_custody_pending_arrival(box.m))
    if arrival ~= 0 and not boxes[arrival] then table.insert(arrivals, arrival) end
    if not boxes[arrival] or box.arrival ~= 0 then boxes[arrival] = box end
  end
  table.sort(arrivals, function(a, b) return math.abs(a) < math.abs(b) end)
  for _, arrival in ipairs(arrivals) do
    if arrival > 0 then self:pass_up(boxes[arrival]) else self:pass_down(boxes[arrival]) end
  end
end

callbacks[C.NEAP_CALLBACK_REMOVING] = function(instance)
  local removing = instance.class.definition.removing or pass_held
  removing(instance.object)
  finish_call(instance)
  if instance.durable then instance.durable:close(true) end
end

-- The metatable of an instance whose C struct has been freed, while `self` is still in use.
local Closed = {}

function Closed.__index(instance, key)
  if key == "c" then errors.raise("layer %s is closed", instance.class.name) end
end

callbacks[C.NEAP_CALLBACK_CLOSE] = function(instance)
  local close = instance.class.definition.close
  local ok, err = true, nil
  running.remove(instance)
  instance.in_batch, instance.watcher = false, nil
  if close and not core.in_finalizer() then ok, err = call_passive(instance, "close") end
  for index = instance.held_count, 1, -1 do
    local box = instance.held[index]
    free(box.m)
    box.m, box.place = nil, 0
  end
  instance.held, instance.held_count = {}, 0
  instance.timers:cancel_all()
  if instance.durable then instance.durable:close() end
  store.close_all(instance.stores)
  for _, tracker in keys.each(instance.trackers) do -- any order: trackers are independent
    tracker:close()
  end
  pcall(finish_call, instance)
  setmetatable(instance, Closed).c = nil
  if not ok then error(err, 0) end
end

callbacks[C.NEAP_CALLBACK_TIMER] = function(instance)
  instance.timers:fire(instance.c.number)
  finish_call(instance)
end

callbacks[C.NEAP_CALLBACK_STORE] = function(instance)
  store.notify(instance)
  finish_call(instance)
end

callbacks[C.NEAP_CALLBACK_CHANGED] = function(instance)
  local name = instance.class.attr_defs[instance.c.number + 1].name
  load_param(instance, name)
  local changed = instance.class.definition.changed
  if changed then changed(instance.object, name) end
  finish_call(instance)
end

callbacks[C.NEAP_CALLBACK_VALIDATE] = function(instance)
  local name, value = instance.class.attr_defs[instance.c.number + 1].name, instance.c.value
  local proposed = value.type == C.NEAP_REAL and value.real
    or value.text ~= nil and ffi.string(value.text) or quantity.exact(value.number)
  local ok, result = call_passive(instance, "validate", name, proposed)
  if not ok then error(result, 0) end
  return result
end

callbacks[C.NEAP_CALLBACK_PEER_GONE] = function(instance)
  local slot = instance.c.peer.slot
  local state, gone = instance.states[slot], instance.class.definition.peer_gone
  instance.states[slot], instance.names[slot], instance.peers[slot] = nil, nil, nil
  local ok, err = true, nil
  if state and gone then ok, err = errors.pcall(gone, instance.object, state) end
  for _, tracker in keys.each(instance.trackers) do -- any order: trackers are independent
    if tracker.slot == slot then tracker:close() end
  end
  if not ok then error(err, 0) end
  finish_call(instance)
end

callbacks[C.NEAP_CALLBACK_END_TURN] = function(instance)
  instance.class.definition.end_turn(instance.object)
  finish_call(instance)
end

callbacks[C.NEAP_CALLBACK_CHECK] = function(instance)
  local ok, problem = call_passive(instance, "check")
  if not ok then error(problem, 0) end
end

local function handle_event(instance, c, e)
  instance.has_passed_event = false
  local verdict = instance.class.definition.event(instance.object, e, instance.c.event_up)
  if verdict == nil and instance.has_passed_event then return "stop" end
  if verdict == "answer" then
    event.answer(c, e, function(member) return find_peer(instance, member) end,
      function(box) return layer_api.unbox(instance, box) end)
  end
  return verdict
end

callbacks[C.NEAP_CALLBACK_EVENT] = function(instance)
  local c = instance.c.event
  local e, handles = event.read(instance, c)
  local verdict
  if handles[1] then -- The event and its messages are freed even if the handler raises an error.
    local ok
    ok, verdict = xpcall(handle_event, errors.traceback, instance, c, e)
    for _, handle in ipairs(handles) do handle.m = nil end
    if not ok then error(errors.caught(verdict), 0) end
  else
    verdict = handle_event(instance, c, e)
  end
  finish_call(instance)
  return VERDICTS[verdict or "pass"] or
    errors.raise("%s: the event handler must return nil, 'pass', 'stop' or 'answer', got %s",
      instance.class.name, tostring(verdict))
end

--- True while a condition of a scenario runs.
layer.is_in_condition = false

--- Does what must follow a call of a layer's code that has not come from the engine.
---@param instance LayerInstance
function layer.finish_call(instance)
  finish_call(instance)
  -- A turn of the stack is a step, after which the condition would be tested again, and so on.
  local c = instance.c
  if layer.is_in_condition and c.out_up.count + c.out_down.count == 0 then return end
  C.neap_bind_pass_output(c)
end

--- Calls one of a Lua layer's `ops` directly from Lua. Messages that the operation passes up or
--- down are queued for the neighbouring layers.
---@param instance LayerInstance
---@param name string the operation's name
---@param ... any its arguments
---@return any ... its results; if the first is a table, it is wrapped as a neap.Result
function layer.run_operation(instance, name, ...)
  if core.in_layer() then
    errors.raise("%s:%s: cannot be called from a layer's callback", instance.class.name, name)
  end
  local function finish(...)
    layer.finish_call(instance)
    if type((...)) ~= "table" then return ... end
    return wrap_result((...)), select(2, ...)
  end
  local operation = public.wrap(instance.class.name .. ":" .. name, instance.class.ops[name])
  return finish(operation(instance.object, ...))
end

local function pass(method)
  return function(self, batch)
    for m in batch:each() do self[method](self, m) end
  end
end

-- Installs the batch handlers. A direction without a handler forwards every message.
local function set_batch_handlers(instance, definition)
  instance.next_up = instance.class.checks_input and handlers.next_unhandled
  instance.up = definition.up or definition.each_up and wrap_each_up(definition.each_up)
    or pass "pass_up"
  instance.down = definition.down or definition.each_down and wrap_each_down(definition.each_down)
    or pass "pass_down"
end

-- Makes a running Lua layer use its reloaded code, `class`. `replacements` maps old functions to
-- their new versions, and is used to update the callbacks of the layer's timers.
local function adopt(instance, class, replacements)
  instance.class = class
  set_batch_handlers(instance, class.definition)
  instance.timers:reload(replacements)
end

-- Creates an instance of a class when a stack opens. Returns the functions that C calls.
local function new_instance(class, userdata)
  local c = ffi.cast(layer_pointer, userdata)
  c.is_builtin = not classes.is_users(class)
  local object = setmetatable({}, layer_api.Layer)
  local strict = c.layer.stack.world.checking
  local instance = {
    c = c, discarded = c.discarded,
    class = class, object = object, header = class.header, strict = strict,
    current = new_box(), boxes = layer_api.preallocate_boxes(strict), boxes_used = 0, pending = 0,
    callback_count = 0,
    held = {}, held_count = 0, has_new_held = false, direction = 1, arrivals = 0,
    in_batch = false,
    states = {}, names = {}, peers = {}, max_slot = -1, trackers = {}, stores = {},
  }
  instances_created = instances_created + 1
  instance.number = instances_created
  instance.timers = Timers.new(instance)
  bodies.open(instance)
  object[INSTANCE] = instance
  instance.batch = setmetatable({ [INSTANCE] = instance }, Batch)
  running.add(instance)
  for _, attr in ipairs(class.attr_defs) do
    if attr.kind == "param" then
      load_param(instance, attr.name)
    else
      object[attr.name] = attr.choices and attr.choices:match "%S+" or 0
    end
  end
  set_batch_handlers(instance, class.definition)
  instance.adopt = adopt
  return batch_entry(instance, "up"), batch_entry(instance, "down"), function(callback)
    return callbacks[callback](instance)
  end
end

-- Returns the text of the chunk that defines a layer. The text typed at a REPL is not available, so
-- the declared headers stand in for it.
local function source_text(source, definition)
  if not source:find "^[@=]" then return source end
  return source:find "^@" and fs.read_text(source:sub(2)) or Recorder.text(definition.headers or {})
end

--- Defines a layer in Lua and registers it under `name`. Raises an error if the definition is
--- invalid. `neap new layer NAME` generates a working layer and its spec.
---
---     return neap.layer "third" {
---       doc = "Drops every third message of each sender.",
---       peer = function() return { count = 0 } end,
---       each_up = function(self, m, sender)
---         sender.count = sender.count + 1
---         if sender.count % 3 ~= 0 then self:pass_up(m) end
---       end,
---     }
---@api neap.layer
---@param name string A letter followed by letters, digits or underscores. It must not be the name
---  of a built-in layer.
---@return (fun(definition: neap.LayerDefinition): neap.LayerConstructor) define Returns the
---  layer's constructor, which is used in a stack like a built-in layer: `third {}`.
function layer.define(name)
  if type(name) ~= "string" or not name:match "^[%a][%w_]*$" then
    errors.raise("neap.layer: the name must be an identifier that starts with a letter, got '%s'",
      tostring(name))
  end
  if classes.is_built_in(name) then
    errors.raise("neap.layer: '%s' is the name of a built-in layer; choose another, such as my_%s",
      name, name)
  end
  local where = errors.where()
  local caller, program = debug.getinfo(2, "Sf"), World.program()
  return function(definition, ...)
    public.check_count("layer " .. name, 1, definition, ...)
    local class = errors.at(where, build_class, name, definition, layer_api.Layer)
    class.source, class.text = caller.source, source_text(caller.source, definition)
    class.factory = new_instance
    if program and getfenv(caller.func) == program.globals then class.process = program.process end
    if not host.is_trial then classes.add(class) end
    return setmetatable({ name = name, class = class }, {
      __call = function(_, ...) return stack.layer(class, ...) end,
      __newindex = stack.reject_assignment,
      __tostring = function() return "layer " .. name end,
    })
  end
end

layer.define = public.wrap("neap.layer", layer.define)
for _, name in ipairs { "param", "gauge", "counter" } do
  layer[name] = public.wrap("neap." .. name, layer[name])
end

return layer
