-- attrs: ann.stack, its layers, and their attributes.
--
--     ann.stack.stable.interval            read
--     ann.stack.stable.interval = "5s"     set, with the checks of the stack file
--     ann.stack:set { ... }                several, all or nothing
--     ann.stack.nakack:trigger_xmit()      an operation
--
-- Nothing is kept here: values are read where they are.

local C = require "neap.base.cdef"
local PRIVATE = require "neap.runtime.private"
local aliases = require "neap.base.aliases"
local attribute = require "neap.runtime.attribute"
local changes = require "neap.channel.reconfig"
local core = require "neap.core"
local ffi = require "ffi"
local format = require "neap.base.format"
local keys = require "neap.base.keys"
local errors = require "neap.base.errors"
local quantity = require "neap.base.quantity"
local Record = require "neap.runtime.recorder"
local result = require "neap.runtime.result"
local suggest = require "neap.base.suggest"

local Stack = {}

local GAUGE = C.NEAP_GAUGE

local live_layer, read = attribute.layer, attribute.read

-- What other files of neap call.
Stack.layer, Stack.read = attribute.LAYER, read

-- Attribute rows of a class, one after the other.
local function rows(class)
  local index = -1
  return function()
    if class.attrs == nil then return end
    index = index + 1
    local row = class.attrs[index]
    if row.kind ~= 0 then return row, ffi.string(row.name) end
  end
end

local function names_of(class, kind)
  local names = {}
  for row, name in rows(class) do
    if not kind or row.kind == kind then names[#names + 1] = name end
  end
  return names
end

local function op_of(class, name)
  local index = 0
  while class.ops ~= nil and class.ops[index].name ~= nil do
    if ffi.string(class.ops[index].name) == name then return class.ops[index] end
    index = index + 1
  end
end

local function ops_of(class)
  local names, index = {}, 0
  while class.ops ~= nil and class.ops[index].name ~= nil do
    names[#names + 1] = ffi.string(class.ops[index].name)
    index = index + 1
  end
  return names
end

-- A run that is kept has operations, also those that only look.
local function watch_op(inside, layer, name, ...)
  local recorder, arguments = inside.world.recorder, { ... }
  inside.world:check_not_in_turn()
  if not recorder then return end
  for index = 1, #arguments do arguments[index] = Record.plain(arguments[index]) end
  recorder:add { "op", inside.label, layer, name, arguments }
end

-- ---- layers -------------------------------------------------------------------------------------

local Layer, Object = {}, {}
local who, label = {}, {} -- private keys of a layer: its channel, its name

-- By a colon: otherwise nobody is asked.
local function called_right(value, name)
  if debug.getmetatable(value) == Layer then return end
  errors.raise("%s is called with a colon: ann.nakack:windows()", name)
end

function Layer.__index(self, name)
  local layer = live_layer(self[who], self[label])
  local attr = attribute.find(layer, name)
  if attr ~= nil then return read(layer, attr) end
  local instance = require("neap.layer").instance(layer)
  name = aliases.resolve(aliases.operations[ffi.string(layer.class.name)], name)
  local op = op_of(layer.class, name)
  if op and instance then
    return function(layer_self, ...)
      called_right(layer_self, name)
      local channel = layer_self[who][PRIVATE]
      watch_op(channel, layer_self[label], name, ...)
      if instance.class.definition.prepare_op then -- C asks, and has a turn that brings the answers.
        core.op(channel.world.handle, channel.id, layer_self[label], name, "")
      end
      return require("neap.layer").operate(instance, name, ...)
    end
  elseif op then
    return function(layer_self, argument)
      called_right(layer_self, name)
      return Stack.operate(layer_self[who], layer_self[label], name, argument)
    end
  end
  local known = names_of(layer.class)
  for _, op_name in ipairs(ops_of(layer.class)) do known[#known + 1] = op_name end
  errors.raise("%s has no attribute '%s'%s", self[label], tostring(name),
    suggest.nearest(name, known))
end

function Layer.__newindex(self, name, given)
  changes.assign(self[who], self[label], name, given)
end

local WIDTH = 80 -- of what is printed

-- What there is: attributes with their values, then the operations.
function Layer.__tostring(self)
  local layer, lines = live_layer(self[who], self[label]), {}
  local sentence = ("%s - %s"):format(self[label], ffi.string(layer.class.doc))
  for row, name in rows(layer.class) do
    local shown = read(layer, row)
    shown = quantity.is(shown) and quantity.short(shown) or tostring(shown)
    lines[#lines + 1] = { name, (" "):rep(10 - #shown) .. shown,
      row.doc ~= nil and ffi.string(row.doc) or "" }
  end
  for index, name in ipairs(ops_of(layer.class)) do
    lines[#lines + 1] = { name .. "()", "", ffi.string(layer.class.ops[index - 1].doc) }
  end
  sentence = format.wrap(sentence, WIDTH, "  ")
  return lines[1] and sentence .. "\n" .. format.columns(lines, WIDTH) or sentence
end

-- Is this the stack of a channel?
function Stack.is_stack(value) return debug.getmetatable(value) == Object end

-- The name of the class behind a layer's object; nil for anything else.
function Stack.class_of(value)
  if debug.getmetatable(value) ~= Layer then return nil end
  return ffi.string(live_layer(value[who], value[label]).class.name)
end

--- Runs an operation of a C layer.
---@param argument? any converted to a string; a table becomes `name=value` pairs
---@return any result a scalar or a neap.Result; true if there is no value; nil on failure
---@return string? code
---@return string? detail
function Stack.operate(channel, layer, name, argument)
  local inside = channel[PRIVATE]
  live_layer(channel, layer) -- The function may have been taken while it was open.
  if type(argument) == "table" then argument = require("neap.base.format").arguments(argument) end
  watch_op(inside, layer, name, argument)
  return result.decode(core.op(inside.world.handle, inside.id, layer, name,
    argument ~= nil and tostring(argument) or ""))
end

-- ---- the stack ----------------------------------------------------------------------------------

local methods = {}

-- Several at once, all or nothing: { stable = { interval = "5s" } }.  With { all = true } at every
-- member of the group, or at none.
function methods:set(shape, options)
  if not (self and self[who]) then errors.raise("set is called with a colon: stack:set {...}") end
  return changes.set(self[who], shape, options)
end

-- Takes back the last set of this member that was not taken back.
function methods:undo() return changes.undo(self[who]) end

-- What was set while running, oldest first, also by others for all.
function methods:journal() return changes.journal(self[who]) end

-- How far each member's multicasts are applied here, by name: { ann = 10, bob = 2 }.
function methods:applied()
  return self[who][PRIVATE].state:applied()
end

-- Names of the layers, top first.
function methods:layers()
  local pointer = self[who][PRIVATE].pointer
  local names = {}
  if not pointer then return names end
  while true do
    local layer = C.neap_bind_layer_at(pointer, #names)
    if layer == nil then return names end
    names[#names + 1] = ffi.string(layer.name)
  end
end

-- Gauges and counters: metrics.nakack.missing.
function methods:metrics()
  local all = {}
  for _, name in ipairs(self:layers()) do
    local layer = live_layer(self[who], name)
    all[name] = aliases.install(aliases.attributes[ffi.string(layer.class.name)] or {}, {})
    for row, attr in rows(layer.class) do
      if row.kind ~= C.NEAP_PARAM then all[name][attr] = read(layer, row) end
    end
  end
  return all
end

function Object.__index(self, name)
  if methods[name] then return methods[name] end
  local layer = self[Stack.layer](name)
  if layer then return layer end
  local known = self:layers()
  for _, method in ipairs(keys.sorted(methods)) do known[#known + 1] = method end
  errors.raise("the stack has no layer called '%s'%s", tostring(name), suggest.nearest(name, known))
end

function Object.__newindex(_, name)
  errors.raise("a layer is not assigned to; its attributes are: stack.%s.name = value",
    tostring(name))
end

function Object.__tostring(self)
  return ("stack %s: %s"):format(
    self[who][PRIVATE].description.name, table.concat(self:layers(), " "))
end

-- The stack object of a channel.  Layers are made once and found by name.
function Stack.new(channel)
  channel[PRIVATE].settlers, channel[PRIVATE].asked = {}, {}
  local layers = {}
  for _, layer in ipairs(channel[PRIVATE].description.layers) do
    layers[layer.name] = setmetatable({ [who] = channel, [label] = layer.name }, Layer)
  end
  return setmetatable({
    [who] = channel,
    [Stack.layer] = function(name) return layers[name] end,
  }, Object)
end

-- For help and the prompt: rows of a class as tables.
function Stack.describe(class)
  local list = {}
  for row, name in rows(class) do
    list[#list + 1] = {
      name = name,
      kind = row.kind == C.NEAP_PARAM and "param" or row.kind == GAUGE and "gauge" or "counter",
      unit = row.unit ~= nil and ffi.string(row.unit) or "",
      live = ffi.string(C.neap_bind_live_text(row.live)),
      doc = row.doc ~= nil and ffi.string(row.doc) or "",
      row = row,
    }
  end
  return list
end

return Stack
