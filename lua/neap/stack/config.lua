-- Configurations: the layers and parameter values of a stack as plain data, for comparing a stack
-- file with a running stack. A configuration is a list of layers from top to bottom, each
-- `{ name, class, values }`. `class` is a name. `values` has the parameters that differ from their
-- defaults, as text in the form in which C prints them, so equal values have equal texts.

local C = require "neap.base.cdef"
local attribute = require "neap.runtime.attribute"
local classes = require "neap.stack.classes"
local ffi = require "ffi"
local keys = require "neap.base.keys"
local stacks = require "neap.stack"

local config = {}

-- The transports' parameters that tell one host from another.
local ADDRESSES = keys.set { "bind_addr", "bind_port", "external_addr", "external_port",
  "interface" }

local value, buffer = ffi.new "struct neap_value", ffi.new "char[256]"

local function text_of(attr, given)
  if attr.type == C.NEAP_TEXT then return given.text ~= nil and ffi.string(given.text) or "" end
  return ffi.string(C.neap_attr_text(attr, given, buffer, ffi.sizeof(buffer)))
end

--- Lists the parameters of a layer class.
---@param class ffi.cdata* struct neap_class
---@return table[] parameters each with `name`, `attr` (the declaration), `default` (as text),
---  `live` (a key of attribute.TAKES_EFFECT), `is_host`: it is an address or path on one host, and
---  `is_key`: it selects the key in use, which a rotation changes and a stack file should not pin
function config.parameters(class)
  local list, index = {}, 0
  while class.attrs ~= nil and class.attrs[index].kind ~= 0 do
    local attr = class.attrs[index]
    if attr.kind == C.NEAP_PARAM then
      local name = ffi.string(attr.name)
      value.number, value.real, value.text = attr.value, tonumber(attr.value) / 1e6, attr.text
      list[#list + 1] = { name = name, attr = attr, default = text_of(attr, value),
        live = ffi.string(C.neap_live_text(attr.live)), is_host = attr.is_path or ADDRESSES[name],
        is_key = name == "key_id" and ffi.string(class.name) == "encrypt" }
    end
    index = index + 1
  end
  return list
end

--- Returns the element of a configuration for a running layer.
---@param layer ffi.cdata* struct neap_layer
---@return table layer
function config.of_layer(layer)
  local values = {}
  for _, parameter in ipairs(config.parameters(layer.class)) do
    local text = text_of(parameter.attr, C.neap_attr_get(layer, parameter.attr))
    if text ~= parameter.default then values[parameter.name] = text end
  end
  return { name = ffi.string(layer.name), class = ffi.string(layer.class.name), values = values }
end

--- Returns the configuration of a valid description. Each layer also has `described`, its element
--- of the description. The checkers that the simulated REPL adds are left out.
---@param description neap.StackDescription
---@return table[] configuration
function config.of_description(description)
  local layers = {}
  for _, layer in ipairs(description.layers) do
    local given, values = {}, {}
    for _, setting in ipairs(layer.settings) do given[setting.name] = setting.value end
    for _, parameter in ipairs(config.parameters(layer.class.class)) do
      local name, attr = parameter.name, parameter.attr
      if given[name] ~= nil and not attribute.parse(attr, given[name], value) then
        local text = attr.type == C.NEAP_TEXT and tostring(given[name]) or text_of(attr, value)
        if text ~= parameter.default then values[name] = text end
      end
    end
    if not (description.hidden or {})[layer.name] then
      table.insert(layers, { name = layer.name, class = layer.class.name, values = values,
        described = layer })
    end
  end
  return layers
end

--- Finds a layer of a configuration by its name.
---@return table|nil layer
function config.find(layers, name)
  for _, layer in ipairs(layers) do
    if layer.name == name then return layer end
  end
end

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
      codes and codes[name] or config.literal(layer.values[name])))
  end
  local list = table.concat(fields, ", ")
  return ("%s {%s}"):format(layer.class, list == "" and "" or " " .. list .. " ")
end

-- ---- Values from the environment ----------------------------------------------------------------

-- Returns the values that a description sets, by "layer.parameter".
local function settings_of(description)
  local values = {}
  for _, layer in ipairs(description and description.layers or {}) do
    for _, setting in ipairs(layer.settings) do
      values[layer.name .. "." .. setting.name] = tostring(setting.value)
    end
  end
  return values
end

-- Returns another value of the same kind: a text that starts with a number still does.
local function vary(given)
  if type(given) == "boolean" then return not given end
  if type(given) == "number" then return given + 1 end
  return type(given) == "string" and "1" .. given or given
end

--- Finds the parameters whose values a stack gets from `env` or `find_address`.
---
--- Those functions return plain strings, with which a file can compute. The stack is therefore
--- evaluated again for each of their results, with that result altered, to see which values follow.
--- If the file rejects the altered result, the values that contain the real one are taken.
---@param source string|function|neap.StackDescription
---@return table own by "layer.parameter": the code that yields the value, or true if it is computed
function config.host_values(source)
  local inputs, own = {}, {}
  local values = settings_of(stacks.load_filtered(source, function(expression, given)
    inputs[expression] = tostring(given)
    return given
  end))
  for _, input in ipairs(keys.sorted(inputs)) do
    local varied = stacks.load_filtered(source, function(expression, given)
      if expression == input then return vary(given) end
      return given
    end)
    local others, text = settings_of(varied), inputs[input]
    for key, original in keys.each(values) do -- any order: independent
      if varied and others[key] ~= original or not varied and text ~= ""
        and original:find(text, 1, true) then
        own[key] = original == text and input or own[key] or true
      end
    end
    for key in keys.each(others) do own[key] = own[key] or not values[key] or nil end -- any order
  end
  return own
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
