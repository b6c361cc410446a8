-- The keys, values and watchers of eventual maps and linearizable maps.
--
-- A map keeps each value serialized, so every reader gets a copy of its own. The serialization is
-- canonical: equal values have equal bytes. A short tag follows those bytes, to keep LuaJIT's
-- hashes of similar long strings apart (byte_map.lua).

local ByteMap = require "neap.replication.byte_map"
local C = require "neap.base.cdef"
local argument = require "neap.base.argument"
local errors = require "neap.base.errors"
local ffi = require "ffi"
local serialize = require "neap.base.serialize"

local map_value = {}

local BYTES = ffi.typeof "const uint8_t *"
local NIL = serialize.write(nil):byte()

--- A function that watches a map. `value` is nil for a removal, and `previous` is nil for a new
--- key. Both are copies.
---@alias neap.MapWatcher fun(key: string, value: any, previous: any)

--- Raises a usage error unless `key` is a string.
function map_value.check_key(operation, key) argument.typed(operation, "the key", key, "string") end

--- Raises a usage error if the value of a put is missing.
function map_value.check_present(value)
  if type(value) == "nil" then errors.raise "put: the value must not be nil; use remove" end
end

--- Serializes a value, or raises a usage error. The size is checked only when the value is sent.
---@param name string names the value in the error
---@param make_tag? fun(bytes: lightuserdata, len: integer): string see serialize.write
---@return string|false bytes false for nil
function map_value.encode(operation, name, value, make_tag)
  if type(value) == "nil" then return false end
  local bytes, problem = serialize.write(value, name, math.huge, make_tag)
  return bytes or errors.raise("%s: %s", operation, problem)
end

--- Returns a copy of a stored value, or nil if `bytes` is nil or false.
function map_value.decode(bytes)
  ByteMap.advance_collector(bytes)
  if bytes then return (serialize.read(bytes)) end
  return nil
end

--- Like map_value.decode, for `len` bytes at an offset of a pointer. No bytes stand for nil.
function map_value.decode_at(bytes, offset, len)
  if len == 0 then return nil end
  ByteMap.advance_collector(len)
  return (serialize.read_at(bytes, offset, offset + len))
end

--- Tests whether input from the network is one serialized value other than nil, and a tag.
---@param bytes string|ffi.cdata*
---@param len integer
function map_value.is_valid(bytes, len)
  len = len - ByteMap.TAG_BYTES
  return len > 0 and ffi.cast(BYTES, bytes)[0] ~= NIL and C.neap_value_is_valid(bytes, len)
end

--- Returns a function that counts a write with an invalid value. Its warnings are rate-limited.
---@param warn fun(text: string)
---@return fun(key: string)
function map_value.drop_counter(world, warn)
  local count, next_warning = 0, 0
  return function(key)
    count = count + 1
    if world:now() < next_warning then return end
    next_warning = world:now() + C.NEAP_WARNING_INTERVAL_SECONDS * 1e9
    warn(("map: dropped a write to %s with a malformed value (%d so far)")
      :format(argument.describe(key), count))
  end
end

return map_value
