-- Checks the `list` and `map` header fields that a Lua layer declares, and converts their item
-- types to the text that the C codec parses; see csrc/schema/items.h.

local C = require "neap.base.cdef"
local errors = require "neap.base.errors"
local ffi = require "ffi"
local keys = require "neap.base.keys"
local suggest = require "neap.base.suggest"

local items = {}

--- Ends an error message about a field's type.
items.VALUE_HINT = 'a field of type "value" holds any number, string, boolean, list or table'

local TYPE_NAMES = {}
for code = 0, C.NEAP_FIELD_bytes do
  TYPE_NAMES[code + 1] = ffi.string(C.neap_bind_field_type_name(code))
end
local IS_TYPE = keys.set(TYPE_NAMES)
local MAX_RECORD_FIELDS = C.NEAP_ITEM_VALUES_MAX - 1

local texts = {} -- Keeps alive the strings that C field tables point to.

local function check_type(what, name)
  if IS_TYPE[name] then return name end
  errors.raise("%s must be one of %s, got %s%s; %s", what, table.concat(TYPE_NAMES, ", "),
    tostring(name), suggest.nearest(tostring(name), TYPE_NAMES), items.VALUE_HINT)
end

-- Returns the text for a type name, or for a record (a list of fields), such as "member:addr,n:u8".
local function value_text(what, value)
  if type(value) ~= "table" then return check_type(what, value) end
  if #value == 0 or #value > MAX_RECORD_FIELDS then
    errors.raise("%s must have 1 to %d fields, got %d", what, MAX_RECORD_FIELDS, #value)
  end
  local parts, seen = {}, {}
  for index, field in ipairs(value) do
    local name = type(field) == "table" and field[1]
    if type(name) ~= "string" or not name:find "^[%a_][%w_]*$" or seen[name] then
      errors.raise('%s: field %d must be a table that starts with a unique identifier, for example '
        .. '{ "member", "addr" }', what, index)
    end
    seen[name] = true
    parts[index] = name .. ":" .. check_type(("%s: the type of '%s'"):format(what, name), field[2])
  end
  return table.concat(parts, ",")
end

--- Returns the item type of a field as neap_field.of expects it. Raises a usage error if the
--- options `of`, `key` and `value` do not suit the field.
---@param layer string the layer's name
---@param field table the field's declaration
---@return string? of such as "addr=clong"; nil unless the field is a list or a map
function items.type_text(layer, field)
  local what, kind = ("%s: header field '%s'"):format(layer, field[1]), field[2]
  if field.of ~= nil and kind ~= "list" then
    errors.raise("%s: 'of' is only for a list; a map has 'key' and 'value'", what)
  elseif (field.key ~= nil or field.value ~= nil) and kind ~= "map" then
    errors.raise("%s: 'key' and 'value' are only for a map; a list has 'of'", what)
  end
  local text
  if kind == "list" then
    text = value_text(what .. ": 'of'", field.of)
  elseif kind == "map" then
    if field.key == "seq2" then errors.raise("%s: 'key' cannot be seq2", what) end
    text = check_type(what .. ": 'key'", field.key) .. "="
      .. value_text(what .. ": 'value'", field.value)
  else
    return nil
  end
  texts[text] = text
  return texts[text]
end

return items
