-- Java values in the JGroups encoding, where a type byte precedes the value. The codec itself is
-- in csrc/wire/object.h.
--
-- JGroups has two dialects. "buffer" is used when the value fills a whole payload: it compresses
-- integers and omits the length of a byte array. "stream" is used inside other data.

---@class wire.Object
---@field code integer the type byte, which also distinguishes boxed from primitive values
---@field kind string "null", "bool", "int", "string", "object" and so on
---@field value any for the kind "object", its encoded contents
---@field class? integer class id, for the kind "object"
---@field ascii? boolean for the kind "string": whether it is encoded with one byte per character

local C = require "neap.base.cdef"
local Field = require "neap.wire.field"
local ffi = require "ffi"

local value_t = ffi.typeof "struct neap_wire_value"
local byte_t = ffi.typeof "const uint8_t *"

local object = {}

local dialects = { buffer = C.NEAP_DIALECT_BUFFER, stream = C.NEAP_DIALECT_STREAM }
local kinds = { [C.NEAP_VALUE_NULL] = "null", [C.NEAP_VALUE_BOOL] = "bool",
  [C.NEAP_VALUE_BYTE] = "byte", [C.NEAP_VALUE_CHAR] = "char", [C.NEAP_VALUE_DOUBLE] = "double",
  [C.NEAP_VALUE_FLOAT] = "float", [C.NEAP_VALUE_INT] = "int", [C.NEAP_VALUE_LONG] = "long",
  [C.NEAP_VALUE_SHORT] = "short", [C.NEAP_VALUE_STRING] = "string", [C.NEAP_VALUE_BYTES] = "bytes",
  [C.NEAP_VALUE_CLASS] = "class", [C.NEAP_VALUE_OBJECT] = "object" }

local function kind_of(code)
  -- Each Java primitive type has two consecutive type codes, for its boxed and unboxed forms.
  -- `kinds` lists only the lower code, so also try code - 1.
  return kinds[code] or code < C.NEAP_VALUE_STRING and kinds[code - 1] or nil
end

--- Decodes one Java value in the JGroups encoding from the start of a string.
---@param bytes string
---@param dialect "buffer"|"stream" "buffer" if the value is a whole payload, otherwise "stream"
---@return wire.Object? value
---@return integer|string result the number of bytes consumed, or the name of the error
function object.read(bytes, dialect)
  local at = ffi.cast(byte_t, bytes)
  local cursor, value = Field.cursor(at, #bytes), value_t()
  local code, real = ffi.new "int32_t[1]", ffi.new "double[1]"
  C.neap_wire_object_read(cursor, dialects[dialect], code, value, real)
  if cursor.fault ~= 0 then return nil, Field.fault(cursor.fault) end
  local result = { code = code[0], kind = kind_of(code[0]) }
  if result.kind == "bool" then
    result.value = value.number ~= 0
  elseif result.kind == "double" or result.kind == "float" then
    result.value = real[0]
  elseif result.kind == "string" then
    result.ascii = value.second ~= 0
    result.value = ffi.string(value.at, value.len)
    if not result.ascii then result.value = Field.from_java(result.value) end
  elseif result.kind == "bytes" or result.kind == "object" then
    result.class = result.kind == "object" and value.kind or nil
    result.value = value.at ~= nil and ffi.string(value.at, value.len) or ""
  elseif result.kind ~= "null" then
    result.value = Field.exact(value.number)
  end
  return result, tonumber(cursor.at - at)
end

return object
