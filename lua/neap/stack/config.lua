-- Configurations: the layers and parameter values of a stack as plain data, for comparing a stack
-- file with a running stack. A configuration is a list of layers from top to bottom, each
-- `{ name, class, variant, origin, values }`. `class` is a name, and `variant` is a Variant
-- (classes.lua) or nil. `values` has an Assignment (runtime/origin.lua) for each parameter that has
-- ever been set.

local C = require "neap.base.cdef"
local attribute = require "neap.runtime.attribute"
local classes = require "neap.stack.classes"
local ffi = require "ffi"
local keys = require "neap.base.keys"
local native = require "neap.stack.native"
local origin = require "neap.runtime.origin"
local to_text = require "neap.base.to_text"

local config = {}

-- The transports' parameters that tell one host from another.
local ADDRESSES = keys.set { "bind_addr", "bind_port", "external_addr", "external_port",
  "interface" }

local value = ffi.new "struct neap_value"

local function new_assignment(kind, attr, c)
  return { origin = kind, text = attribute.text(attr, c),
    secret_text = attribute.secret_text(attr, c) }
end

--- Tests whether two assignments have the same value.
---@param a Assignment
---@param b Assignment
---@return boolean
function config.is_equal(a, b) return a.text == b.text and a.secret_text == b.secret_text end

--- Lists the parameters of a layer class.
---@param class ffi.cdata* struct neap_class
---@return table[] parameters each with `name`, `attr` (the declaration), `default` (an
---  Assignment), `live` (a key of attribute.TAKES_EFFECT), `is_host`: it is an address or path on
---  one host, and `is_key`: it selects the key in use, which a rotation changes and a stack file
---  should not pin
function config.parameters(class)
  local list, index = {}, 0
  while class.attrs ~= nil and class.attrs[index].kind ~= 0 do
    local attr = class.attrs[index]
    if attr.kind == C.NEAP_PARAM then
      local name = ffi.string(attr.name)
      value.number, value.real, value.text = attr.value, tonumber(attr.value) / 1e6, attr.text
      list[#list + 1] = { name = name, attr = attr,
        default = new_assignment("default", attr, value),
        live = ffi.string(C.neap_live_text(attr.live)), is_host = attr.is_path or ADDRESSES[name],
        is_key = name == "key_id" and ffi.string(class.name) == "encrypt" }
    end
    index = index + 1
  end
  return list
end

--- Returns the assignment that is in force for a parameter in a layer of a configuration.
---@param layer table
---@param parameter table from config.parameters
---@return Assignment
function config.value(layer, parameter) return layer.values[parameter.name] or parameter.default end

--- Returns the element of a configuration for a running layer. An assignment that was made after
--- the layer opened also has `initial`, the one from then, and `is_local` unless the group made it.
---@param layer ffi.cdata* struct neap_layer
---@return table layer
function config.of_layer(layer)
  local injects_faults = bit.band(layer.class.traits, C.NEAP_INJECTS_FAULTS) ~= 0
  local function classify(name)
    return injects_faults and origin.is_change(name) and "debugging" or name
  end
  local values = {}
  for _, parameter in ipairs(config.parameters(layer.class)) do
    local attr = parameter.attr
    local c = C.neap_assignment_resolve(layer, attr, nil)
    local assignment = origin.assignment(c, attr)
    local actual = new_assignment("member change", attr, C.neap_lasting_value(layer, attr))
    -- A layer can change its own parameter, for example in an operation.
    if not config.is_equal(actual, assignment) then assignment = actual end
    assignment.origin = classify(assignment.origin)
    if c.scope ~= C.NEAP_SCOPE_INITIAL or not assignment.epoch then
      assignment.initial =
        origin.assignment(C.neap_assignment_get(layer, attr, C.NEAP_SCOPE_INITIAL), attr)
      assignment.is_local = c.scope ~= C.NEAP_SCOPE_GROUP
    end
    if assignment.initial or assignment.origin ~= "default" then
      values[parameter.name] = assignment
    end
  end
  return { name = ffi.string(layer.name), class = ffi.string(layer.class.name),
    variant = (classes.of_layer(layer) or {}).variant,
    origin = classify(origin.name(C.neap_layer_origin(layer))), values = values }
end

--- Returns the configuration of a channel's running stack.
---@param channel neap.Channel
---@return table[] configuration
function config.of_channel(channel)
  local layers = {}
  for index, name in ipairs(channel.stack:layers()) do
    layers[index] = config.of_layer(attribute.layer(channel, name))
  end
  return layers
end

--- Returns the configuration of a valid description. Each layer also has `described`, its element
--- of the description, and an assignment has the `code` of its setting (host.lua). The checkers
--- that the simulated REPL adds are left out.
---@param description neap.StackDescription
---@return table[] configuration
function config.of_description(description)
  local layers = {}
  for _, layer in ipairs(description.layers) do
    local values = {}
    for _, setting in ipairs(layer.settings) do
      local attr, given = C.neap_attr_find(layer.class.class, setting.name), setting.value
      if attr ~= nil and not attribute.parse(attr, given, value) then
        local text = to_text(given) -- The string that was parsed may have been a temporary one.
        value.text = text
        local assignment = new_assignment(setting.origin or "file", attr, value)
        assignment.code, assignment.source = setting.code, native.source_of(setting)
        values[setting.name] = assignment
      end
    end
    if not (description.hidden or {})[layer.name] then
      table.insert(layers, { name = layer.name, class = layer.class.name, values = values,
        variant = layer.class.variant, origin = "file", described = layer })
    end
  end
  return layers
end

--- Finds a layer of a configuration by its name.
---@return table|nil layer
function config.find(layers, name) return (keys.find_named(layers, name)) end

--- Returns the code for a value in a stack file.
---@param text string
---@param attr? ffi.cdata* its struct neap_attr
---@return string code
function config.literal(text, attr)
  local is_bare = text == "true" or text == "false" or text:find "^[%d.]+$" and #text < 16
  if is_bare and not (attr and attr.type == C.NEAP_TEXT) then return text end
  return (("%q"):format(text):gsub("\\\n", "\\n"))
end

--- Formats a layer of a configuration as in a stack file.
---@param layer table
---@param codes? table the code for each parameter to include, by name; default: its `values`
---@return string code
function config.format_layer(layer, codes)
  local fields = { layer.name ~= layer.class and ("as = %q"):format(layer.name) or nil }
  for _, name in ipairs(keys.sorted(codes or layer.values)) do
    table.insert(fields, ("%s = %s"):format(name,
      codes and codes[name] or config.literal(layer.values[name].text)))
  end
  local list = table.concat(fields, ", ")
  return ("%s {%s}"):format(layer.class, list == "" and "" or " " .. list .. " ")
end

-- ---- Changes of layers --------------------------------------------------------------------------

local function is_same(a, b) return a.name == b.name and a.class == b.class end

local function weight(layer)
  local class = classes.find(layer.class)
  return class and class.class.headers ~= nil and C.NEAP_LAYERS_MAX or 1
end

-- Returns the layers of `from` and `to` that stay, as a set: their longest common subsequence.
-- Of two layers that swap places, one with a header stays, because it may be impossible to move.
local function kept_layers(from, to)
  local length, kept = { [#from + 1] = {} }, {}
  local function at(i, j) return length[i][j] or 0 end
  for i = #from, 1, -1 do
    length[i] = {}
    for j = #to, 1, -1 do
      length[i][j] = is_same(from[i], to[j]) and at(i + 1, j + 1) + weight(to[j])
        or math.max(at(i + 1, j), at(i, j + 1))
    end
  end
  local i, j = 1, 1
  while from[i] and to[j] do
    if is_same(from[i], to[j]) then
      kept[from[i]], kept[to[j]], i, j = to[j], from[i], i + 1, j + 1
    elseif at(i + 1, j) >= at(i, j + 1) then
      i = i + 1
    else
      j = j + 1
    end
  end
  return kept
end

--- Returns the edits that turn the layers of one configuration into those of another.
---@param from table[]
---@param to table[]
---@return table[] edits in order, each `{ op, target, layer }` as in a LayerEdit, where `layer` is
---  an element of `to`, and an insertion goes above `target`
---@return table kept maps each layer that stays, of either configuration, to its counterpart
function config.edits(from, to)
  local kept, edits, replaced = kept_layers(from, to), {}, {}
  local i = #from
  for j = #to, 1, -1 do -- Bottom up, so that the layer below a new one is in place.
    local new, old = to[j], from[i]
    if kept[new] then
      while from[i] ~= kept[new] do i = i - 1 end
      i = i - 1
    elseif old and not kept[old] and (j == #to or old.name == new.name
      or not config.find(to, old.name) and not config.find(from, new.name)) then
      replaced[old], i = true, i - 1
      table.insert(edits, { op = "replace", target = old.name, layer = new })
    else
      table.insert(edits, { op = "insert", target = (to[j + 1] or old).name, layer = new })
    end
  end
  for _, old in ipairs(from) do
    if not kept[old] and not replaced[old] then
      table.insert(edits, 1, { op = "remove", target = old.name })
    end
  end
  return edits, kept
end

return config
