-- stack_spec: the description of a stack as C gets it.
--
-- C checks values, so load and set at run time say the same.  It knows lines only as numbers of
-- places: its file is called PLACES, and "\1:7" in what it says is the seventh of them.

local ffi = require "ffi"
local quantity = require "neap.base.quantity"

local stack_spec = {}

local types = {
  layers = ffi.typeof "struct neap_layer_spec[?]",
  settings = ffi.typeof "struct neap_setting[?]",
}

local PLACES = "\1"
stack_spec.PLACES = PLACES

-- Fills a struct neap_setting.  The value, or nil when C need not see it.
local function setting_for(c, setting, layer, problem)
  local value = setting.value
  if type(value) == "string" and value:find "%${" then
    problem(setting.at, "%s.%s: %q is not replaced: write env(\"NAME\", default) instead",
      layer.name, setting.name, value)
    return nil
  elseif type(value) == "string" and value:find "%z" then
    problem(setting.at, "%s.%s: %q has a zero byte", layer.name, setting.name, value)
    return nil
  elseif type(value) == "boolean" then
    value = value and "on" or "off"
  elseif quantity.is(value) then
    value = tostring(value)
  end
  c.attr = setting.name
  if type(value) == "number" then
    c.number, c.is_number = value, true
  elseif type(value) == "string" then
    c.text = value
  else
    problem(setting.at, "%s.%s: a %s is no value", layer.name, setting.name, type(value))
    return nil
  end
  return value
end

-- The C form, the places, and what has to live as long as it.  problem(at, format, ...) is told
-- what cannot be handed on.
function stack_spec.of(description, problem)
  local spec, places, keep = ffi.new "struct neap_stack_spec", {}, {}
  local function number(at)
    places[#places + 1] = at
    return #places
  end
  spec.name, spec.file = description.name, PLACES
  spec.count = #description.layers
  local layers = types.layers(#description.layers)
  for index, layer in ipairs(description.layers) do
    local c = layers[index - 1]
    local settings = types.settings(#layer.settings)
    c.class, c.line = layer.class.class, number(layer.at)
    if layer.as then c.as = layer.as end
    c.settings, c.setting_count = settings, 0
    for _, setting in ipairs(layer.settings) do
      local value = setting_for(settings[c.setting_count], setting, layer, problem)
      if value ~= nil then
        settings[c.setting_count].line = number(setting.at)
        c.setting_count = c.setting_count + 1
        keep[#keep + 1] = value
      end
    end
    keep[#keep + 1] = settings
  end
  spec.layers = layers
  keep[#keep + 1] = layers
  return spec, places, keep
end

return stack_spec
