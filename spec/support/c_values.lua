-- Writes and reads Lua values through the builder and the reader of neap.h, in libneap.

local build = require "support.build"
local ffi = require "ffi"
local quantity = require "neap.base.quantity"
local values = require "support.values"

local c_values = {}

require "neap.base.cdef" -- Its declarations include those of neap.h.

local lib = ffi.load(build.lib .. "/libneap.so")
local Value = ffi.typeof "struct neap_value_ref"
local builder = ffi.gc(lib.neap_builder_new(), lib.neap_builder_free)

local function fields_of(value)
  if type(value) == "nil" then return {} end
  if type(value) == "string" then
    return { type = "NEAP_TYPE_STRING", string = value, len = #value }
  end
  if tostring(value):find "ULL$" then return { type = "NEAP_TYPE_UINT64", uint64 = value } end
  if tostring(value):find "LL$" then return { type = "NEAP_TYPE_INT64", int64 = value } end
  if tostring(value):find "^ctype" or not quantity.is(value) then return { type = 99 } end
  local is_time = quantity.unit(value) == "ns"
  return { type = is_time and "NEAP_TYPE_DURATION" or "NEAP_TYPE_SIZE", uint64 = value.number }
end

local function is_list(t)
  local count = 0
  for _ in pairs(t) do count = count + 1 end
  for i = 1, count do
    if type(t[i]) == "nil" then return false end
  end
  return true
end

local function put(value)
  if type(value) == "number" then return lib.neap_put_number(builder, value) end
  if type(value) == "boolean" then return lib.neap_put_boolean(builder, value) end
  if type(value) ~= "table" then return lib.neap_put(builder, Value(fields_of(value))) end
  if is_list(value) then
    lib.neap_put_list(builder)
    for _, element in ipairs(value) do put(element) end
  else
    lib.neap_put_table(builder)
    for key, element in pairs(value) do -- The order of a hash table is as good as random.
      put(key)
      put(element)
    end
  end
  return lib.neap_put_end(builder)
end

local function finish()
  if lib.neap_builder_finish(builder) == nil then return nil, ffi.string(lib.neap_last_error()) end
  local len = ffi.new "size_t[1]"
  local bytes = lib.neap_builder_bytes(builder, len)
  return ffi.string(bytes, len[0])
end

local function to_lua(value)
  if value.type == "NEAP_TYPE_NIL" then return nil end
  if value.type == "NEAP_TYPE_BOOLEAN" then return value.boolean ~= 0 end
  if value.type == "NEAP_TYPE_NUMBER" then return value.number end
  if value.type == "NEAP_TYPE_STRING" then return ffi.string(value.string, value.len) end
  if value.type == "NEAP_TYPE_INT64" then return value.int64 end
  if value.type == "NEAP_TYPE_UINT64" then return value.uint64 end
  if value.type == "NEAP_TYPE_DURATION" then return quantity.time(value.uint64) end
  if value.type == "NEAP_TYPE_SIZE" then return quantity.size(value.uint64) end
  local t, position, key, element = {}, 0, Value(), Value()
  while lib.neap_table_entry(value, position, key, element) == 1 do
    local k = to_lua(key)
    if type(k) == "string" and not k:find "%z" then element = lib.neap_table_get(value, k) end
    if type(k) == "number" and k % 1 == 0 and math.abs(k) < 2 ^ 63 then
      element = lib.neap_table_at(value, k)
    end
    t[k], position = to_lua(element), position + 1
  end
  assert(position == value.count)
  return t
end

--- Asserts that C builds `bytes` from a value and reads that value from them.
---@param value any
---@param bytes? string nil if the value cannot be encoded
function c_values.check(value, bytes)
  put(value)
  local built, problem = finish()
  assert(built == bytes, problem or "the builder gives other bytes")
  if not bytes then return end
  local decoded = Value()
  assert(lib.neap_value_decode(bytes, #bytes, decoded) == 0, "the reader rejects the bytes")
  assert(values.describe(to_lua(decoded)) == values.describe(value), "C reads another value")
  lib.neap_put(builder, decoded)
  assert(finish() == bytes, "a copy has other bytes")
end

return c_values
