-- Converts a stack description to a struct neap_stack_spec.
--
-- Values are parsed and validated in C, so stack files and run-time changes follow the same rules.
-- The struct has a single file name, but an extended stack has settings from several files. The
-- file name is therefore set to the placeholder "\1" (LOCATION_MARK), and each line number to an
-- index into a list of real locations. For example, if an error message from C contains "\1:7", the
-- caller replaces that with the seventh location.

local C = require "neap.base.cdef"
local attribute = require "neap.runtime.attribute"
local ffi = require "ffi"
local origin = require "neap.runtime.origin"
local quantity = require "neap.base.quantity"
local require_lazily = require "neap.base.lazy"

---@module "neap.wire.user_headers"
local user_headers = require_lazily "neap.wire.user_headers"

local native = {}

local types = {
  layers = ffi.typeof "struct neap_layer_spec[?]",
  settings = ffi.typeof "struct neap_setting[?]",
}

local LOCATION_MARK = "\1"
native.LOCATION_MARK = LOCATION_MARK

-- Fills in the struct neap_setting `c`. Returns the value stored, or nil if it is invalid.
local function fill_setting(c, setting, layer, report)
  local value, attr = setting.value, C.neap_attr_find(layer.class.class, setting.name)
  if type(value) == "string" and value:find "%${" then
    report(setting.at, "%s.%s: %s is not expanded; use env(\"NAME\", default)",
      layer.name, setting.name, attribute.quote(attr, value))
    return nil
  elseif type(value) == "string" and value:find "%z" then
    report(setting.at, "%s.%s: %s contains a NUL byte", layer.name, setting.name,
      attribute.quote(attr, value))
    return nil
  elseif type(value) == "boolean" then
    value = attribute.boolean_text(attr, value)
  elseif quantity.is(value) then
    value = tostring(value)
  end
  c.attr = setting.name
  if type(value) == "number" then
    c.number, c.is_number = value, true
  elseif type(value) == "string" then
    c.text = value
  else
    report(setting.at, "%s.%s: the value must be a string, number or boolean, got %s", layer.name,
      setting.name, type(value))
    return nil
  end
  return value
end

--- Returns the variable or the "file:line" that a setting of a description comes from.
---@param setting table
---@return string source
function native.source_of(setting) return setting.source or setting.at:match "[^/]*$" end

--- Converts a stack description to a C struct. If a parameter value cannot be converted, omits it
--- and calls `report` with its source location and an error message.
---@param description neap.StackDescription must outlive the result
---@param report fun(location:string,format:string,...)
---@return ffi.cdata* spec struct neap_stack_spec
---@return string[] locations the "file:line" for each line number used in `spec`
---@return table anchors the memory that `spec` points to; keep it for as long as `spec`
function native.build(description, report)
  local spec, locations, anchors = ffi.new "struct neap_stack_spec", {}, {}
  local lines = {} -- by location, so that equal locations get the same line number
  local function add_location(at)
    lines[at] = lines[at] or #locations + 1
    locations[lines[at]] = at
    return lines[at]
  end
  spec.name, spec.file = description.name, LOCATION_MARK
  spec.count = #description.layers
  local layers = types.layers(#description.layers)
  for index, layer in ipairs(description.layers) do
    local c = layers[index - 1]
    local settings = types.settings(#layer.settings)
    c.class, c.line = layer.class.class, add_location(layer.at)
    c.origin = origin.code(layer.origin)
    if layer.class.file or layer.class.definition then user_headers.declare(layer.class) end
    if layer.as then c.as = layer.as end
    c.settings, c.setting_count = settings, 0
    for _, setting in ipairs(layer.settings) do
      local value = fill_setting(settings[c.setting_count], setting, layer, report)
      if value ~= nil then
        local filled, source = settings[c.setting_count], native.source_of(setting)
        local is_input = setting.origin == "environment"
        filled.line = add_location(is_input and setting.at .. ": " .. source or setting.at)
        filled.origin, filled.source = origin.code(setting.origin), source
        anchors[#anchors + 1] = source
        c.setting_count = c.setting_count + 1
        anchors[#anchors + 1] = value
      end
    end
    anchors[#anchors + 1] = settings
  end
  spec.layers = layers
  anchors[#anchors + 1] = layers
  return spec, locations, anchors
end

return native
