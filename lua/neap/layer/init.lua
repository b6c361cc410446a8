-- layer: layers written in Lua have the fields of a C layer, in the same order and with the same
-- names.
--
--     neap.layer "third" { doc, needs, gives, headers, attrs, ops, open, peer, peer_gone,
--                          down, up (or each_down, each_up), event, may, changed, close, check }
--
-- From the table a class for C is made (class.lua); each instance has one Lua object, `self`
-- (self.lua).  Messages are boxes: what the layer does not pass, hold or free is freed when `up` or
-- `down` returns, and then the box is empty.
--
--     C: batch -> in     Lua: for m in batch:each()   pass_up -> out_up, pass_down -> out_down
--
-- What is passed on in the order in which it came is only counted, and moved in one go afterwards.
--
-- Nothing here calls C that could call Lua again.

local C = require "neap.base.cdef"
local attribute = require "neap.runtime.attribute"
local class_of = require "neap.layer.class"
local classes = require "neap.stack.classes"
local event = require "neap.layer.event"
local ffi = require "ffi"
local message = require "neap.runtime.message"
local errors = require "neap.base.errors"
local quantity = require "neap.base.quantity"
local running = require "neap.layer.running"
local self_of = require "neap.layer.instance"
local stack = require "neap.stack"
local wrap_result = require("neap.runtime.result").wrap

local layer = {}

local ANSWER = C.NEAP_ANSWER
local VERDICTS = { [0] = C.NEAP_PASS, pass = C.NEAP_PASS, stop = C.NEAP_STOP, answer = ANSWER }

local layer_pointer, free = ffi.typeof "struct neap_bind_layer *", C.neap_bind_msg_free
local new_box = message.box
local inside, state_make, peer_named = self_of.inside, self_of.state_make, self_of.peer_named
local next_message, IN_HAND = self_of.next_message, self_of.IN_HAND

-- ---- rows of a class's attrs --------------------------------------------------------------------

local function row(kind)
  return function(t)
    if type(t) ~= "table" or type(t[1]) ~= "string" then
      errors.raise("%s is written %s { \"name\", doc = \"...\" }", kind, kind)
    end
    t.kind, t.name = kind, t[1]
    return t
  end
end

layer.param, layer.gauge, layer.counter = row "param", row "gauge", row "counter"

-- ---- instances ----------------------------------------------------------------------------------

local made = 0

layer.instance, layer.instances = running.find, running.of_class

-- Gauges and counters go to C, where everybody reads them.
local function mirror(instance)
  local values, object = instance.c.values, instance.object
  for _, metric in ipairs(instance.class.metrics) do
    values[metric.index].number = object[metric.name]
  end
end

-- End of a call: what was neither passed nor held nor freed is freed; after a call with a batch
-- by way of `discarded`, so that C can say who dropped it.
local function settle(instance, discarded)
  local hand = instance.hand
  if hand.index == IN_HAND then hand.m, hand.index = nil, 0 end -- C has it still.
  if instance.open > 0 or instance.lent then
    local boxes = instance.boxes
    for index = 1, instance.count do
      local box = boxes[index]
      if box.index > 0 then
        boxes[index] = new_box() -- That one is the layer's now.
      elseif box.m ~= nil then
        if discarded then C.neap_bind_batch_push(discarded, box.m) else free(box.m) end
        box.m = nil
      end
    end
    instance.open, instance.lent = 0, false
  end
  if instance.strict and instance.count > 0 then instance.boxes = {} end
  instance.count = 0
  mirror(instance)
end

local Batch = {}
Batch.__index = Batch

-- for m in batch:each() do ... end
function Batch:each() return next_message, self[inside] end
function Batch:count() return self[inside].c.batch.count end

local function batch_call(instance, way)
  local object, batch = instance.object, instance.batch
  return function()
    instance[way](object, batch)
    settle(instance, instance.discarded)
  end
end

-- The short form: a call per message, with the state of the member at the other end.
local function each_of(f)
  return function(self, batch)
    for m in batch:each() do f(self, m, self:peer_of(m)) end
  end
end

local function each_down_of(f)
  return function(self, batch)
    local instance = self[inside]
    for m in batch:each() do
      local to = m.m.to
      f(self, m, to ~= nil and (instance.states[to.slot] or state_make(instance, to)) or nil)
    end
  end
end

-- ---- errands ------------------------------------------------------------------------------------

local errands = {}

errands[C.NEAP_CALLBACK_OPEN] = function(instance)
  local open = instance.class.definition.open
  if open then open(instance.object) end
  settle(instance)
end

errands[C.NEAP_CALLBACK_CLOSE] = function(instance)
  local close = instance.class.definition.close
  local ok, problem = true, nil
  running.remove(instance)
  if close then ok, problem = xpcall(close, errors.traceback, instance.object) end
  for index = #instance.held, 1, -1 do
    local box = instance.held[index]
    free(box.m)
    box.m, box.index = nil, 0
  end
  instance.held = {}
  for _, run in next, instance.runs do run:close() end -- any order: each for itself
  pcall(settle, instance)
  if not ok then error(problem, 0) end
end

errands[C.NEAP_CALLBACK_TIMER] = function(instance)
  instance.timers[instance.c.number](instance.object)
  settle(instance)
end

errands[C.NEAP_CALLBACK_CHANGED] = function(instance)
  local name = instance.class.rows[instance.c.number + 1].name
  layer.read_param(instance, name)
  local changed = instance.class.definition.changed
  if changed then changed(instance.object, name) end
  settle(instance)
end

errands[C.NEAP_CALLBACK_VALIDATE] = function(instance)
  local rows, value = instance.class.rows, instance.c.value
  local given = value.text ~= nil and ffi.string(value.text) or quantity.exact(value.number)
  return instance.class.definition.validate(instance.object, rows[instance.c.number + 1].name, given)
end

errands[C.NEAP_CALLBACK_PEER_GONE] = function(instance)
  local slot = instance.c.peer.slot
  local state, gone = instance.states[slot], instance.class.definition.peer_gone
  instance.states[slot], instance.names[slot], instance.peers[slot] = nil, nil, nil
  if state and gone then gone(instance.object, state) end
  settle(instance)
end

errands[C.NEAP_CALLBACK_END_TURN] = function(instance)
  instance.class.definition.end_turn(instance.object)
  settle(instance)
end

errands[C.NEAP_CALLBACK_CHECK] = function(instance)
  instance.class.definition.check(instance.object)
end

errands[C.NEAP_CALLBACK_EVENT] = function(instance)
  local c = instance.c.event
  local e, handles = event.read(instance, c)
  local verdict = instance.class.definition.event(instance.object, e, instance.c.event_up)
  if verdict == "answer" then
    event.answer(c, e, function(who) return peer_named(instance, who) end)
  end
  for _, handle in ipairs(handles) do handle.m = nil end
  settle(instance)
  return VERDICTS[verdict or 0] or
    errors.raise("an event handler says \"stop\", \"answer\" or nothing, not %s",
      tostring(verdict))
end

errands[C.NEAP_CALLBACK_PREPARE_OP] = function(instance)
  instance.class.definition.prepare_op(instance.object, instance.class.op_names[instance.c.number + 1])
  settle(instance)
end

-- Runs an operation, outside of any turn: what it passes goes on its way afterwards.
function layer.operate(instance, name, ...)
  local function finish(...)
    settle(instance)
    C.neap_bind_flush(instance.c)
    if type((...)) ~= "table" then return ... end
    return wrap_result((...)), select(2, ...)
  end
  return finish(instance.class.ops[name](instance.object, ...))
end

-- A param's value, as everybody reads it.
function layer.read_param(instance, name)
  local pointer = ffi.cast("struct neap_layer *", instance.c)
  local attr = C.neap_bind_attr_find(pointer.class, name)
  instance.object[name] = attribute.read(pointer, attr)
end

local function pass(way)
  return function(self, batch)
    for m in batch:each() do self[way](self, m) end
  end
end

-- The functions for batches, from a definition; what it has not passes on.
local function learn_ways(instance, definition)
  instance.up = definition.up or definition.each_up and each_of(definition.each_up)
    or pass "pass_up"
  instance.down = definition.down or definition.each_down and each_down_of(definition.each_down)
    or pass "pass_down"
end

-- New code for a running instance (reload.lua): `by_old` gives new functions for old ones.
local function adopt(instance, class, by_old)
  local running = instance.class.class -- What C points to stays, with the functions it has now.
  for _, field in ipairs { "up", "down", "event", "end_turn", "validate", "check", "prepare_op" } do
    running[field] = class.class[field]
  end
  instance.before = instance.class
  instance.class = setmetatable({ class = running }, { __index = class })
  learn_ways(instance, class.definition)
  for number = 0, self_of.TIMERS - 1 do
    local f = instance.timers[number]
    instance.timers[number] = f and by_old[f] or f
  end
end

-- What C calls when a stack opens: makes an instance; gives up, down and the function for all else.
local function maker(class)
  return function(userdata)
    local c = ffi.cast(layer_pointer, userdata)
    local object = setmetatable({}, self_of.Object)
    local instance = {
      c = c, out_up = c.out_up, out_down = c.out_down, discarded = c.discarded, hand = new_box(),
      class = class, object = object, header = class.header,
      boxes = self_of.boxes_for(c.layer.stack.world.checking), count = 0, open = 0, lent = false,
      held = {}, states = {}, names = {}, peers = {}, top = -1, timers = {}, runs = {},
      strict = c.layer.stack.world.checking,
    }
    made = made + 1
    instance.number = made
    object[inside] = instance
    instance.batch = setmetatable({ [inside] = instance }, Batch)
    running.add(instance)
    for _, attr in ipairs(class.rows) do
      if attr.kind == "param" then
        layer.read_param(instance, attr.name)
      else
        object[attr.name] = 0
      end
    end
    learn_ways(instance, class.definition)
    instance.adopt = adopt
    return batch_call(instance, "up"), batch_call(instance, "down"), function(errand)
      return errands[errand](instance)
    end
  end
end

-- neap.layer "name" { ... }: registers the layer and returns its constructor.
function layer.make(name)
  if type(name) ~= "string" or not name:match "^[%a][%w_]*$" then
    errors.raise("a layer's name is one word: neap.layer \"third\" { ... }")
  end
  local where = errors.where()
  local source = debug.getinfo(2, "S").source
  return function(definition)
    local class = errors.at(where, class_of, name, definition, self_of.Object)
    class.source = source
    class.maker = maker(class)
    classes.add(class)
    return setmetatable({ name = name, class = class }, {
      __call = function(_, given) return stack.layer(class, given) end,
      __tostring = function() return "layer " .. name end,
    })
  end
end

return layer
