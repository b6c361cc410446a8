-- Serialization of Lua values for transmission between members.
--
-- csrc/schema/value.h describes the encoding. csrc/bind/serialize.c and deserialize.c convert all
-- but the cdata values, which only Lua code can handle. The decoder accepts untrusted input.

local C = require "neap.base.cdef"
local core = require "neap.core"
local errors = require "neap.base.errors"
local ffi = require "ffi"
local keys = require "neap.base.keys"
local quantity = require "neap.base.quantity"
local to_text = require "neap.base.to_text"

local serialize = {}

local MAX_BYTES = C.NEAP_VALUE_SIZE_MAX

local TABLE_PREFIX = core.table_prefix -- NEAP_TABLE_PREFIX
local P1, P2, P3, P4 = TABLE_PREFIX:byte(1, 4)

local signed, unsigned = ffi.typeof "int64_t", ffi.typeof "uint64_t"
local IS_KEY_TYPE = { boolean = true, number = true, string = true }
local BYTES = ffi.typeof "const uint8_t *"

-- A conversion takes `spare`, so one in a finalizer that interrupts it gets another array.
local SCRATCH_BYTES = C.NEAP_BIND_SCRATCH
local Scratch, spare = ffi.typeof("uint8_t[$]", SCRATCH_BYTES), false

local function take_scratch()
  local scratch = spare or Scratch()
  spare = false
  return scratch
end

-- ---- Encoding -----------------------------------------------------------------------------------

-- Returns the tag and the bits of a 64-bit integer, a duration or a size; otherwise nil.
local function read_cdata(value)
  -- ffi.istype accepts a type itself too.
  if type(value) ~= "cdata" or to_text(value):find "^ctype<" then return nil end
  if ffi.istype(signed, value) then return "i", unsigned(value) end
  if ffi.istype(unsigned, value) then return "u", unsigned(value) end
  if not quantity.is(value) then return nil end
  return quantity.unit(value) == "ns" and "m" or "z", value.number
end

--- Serializes a value after a prefix, if possible without creating a string.
---@param value any
---@param prefix string
---@param path string see serialize.write, also for `limit` and `make_suffix`
---@return ffi.cdata*|string|nil bytes for serialize.give_back or serialize.keep
---@return integer|string len or the error
function serialize.lend(value, prefix, path, limit, make_suffix)
  local scratch = take_scratch()
  local result, problem =
    core.serialize(value, path, limit or MAX_BYTES, prefix, make_suffix, read_cdata, scratch)
  if type(result) == "number" then return scratch, result end
  spare = scratch
  return result, problem or #result
end

--- Ends the use of a result of serialize.lend. Omitting this costs only time.
function serialize.give_back(bytes)
  if type(bytes) == "cdata" then spare = bytes end
end

--- Like serialize.give_back, but returns the bytes as a string.
function serialize.keep(bytes, len)
  if type(bytes) ~= "cdata" then return bytes end
  local text = ffi.string(bytes, len)
  spare = bytes
  return text
end

--- Serializes a value. Table keys must be booleans, numbers or strings. A table loses its
--- metatable, and is refused if that supplies contents.
---@param value any
---@param path? string name of the value in error messages (default "value")
---@param limit? number maximum size in bytes (default 1 MB)
---@param make_suffix? fun(bytes: lightuserdata, len: integer): string Returns bytes to append to
---  the encoding. This avoids an intermediate Lua string.
---@return string? bytes
---@return string? error names the offending element, as in "args.f: cannot serialize a function"
function serialize.write(value, path, limit, make_suffix)
  local bytes, len = serialize.lend(value, "", path or "value", limit, make_suffix)
  if not bytes then return nil, len end
  return (serialize.keep(bytes, len))
end

-- ---- Decoding -----------------------------------------------------------------------------------

local function make_cdata(tag, text)
  local is_negative, number = text:sub(1, 1) == "-", 0ULL
  for index = is_negative and 2 or 1, #text do number = number * 10 + (text:byte(index) - 48) end
  if tag == "m" then return quantity.time(number) end
  if tag == "z" then return quantity.size(number) end
  if tag == "i" then number = ffi.cast(signed, is_negative and -number or number) end
  return quantity.intern(number)
end

--- Deserializes the value at an offset of `len` bytes, which the caller must keep alive.
---@param bytes ffi.cdata* const uint8_t *
---@return any value
---@return integer? offset after the value; nil if the input is malformed
function serialize.read_at(bytes, offset, len)
  local value, after = core.deserialize(bytes, offset + 1, len, make_cdata)
  return value, after and after - 1
end

--- Deserializes one value. Malformed input raises no error.
---@param text string
---@param at? integer start position (default 1)
---@return any value
---@return integer? next position after the value; nil if the input is malformed
function serialize.read(text, at)
  assert(type(text) == "string", "expected a string")
  local value, offset = serialize.read_at(ffi.cast(BYTES, text), (at or 1) - 1, #text)
  if not offset or offset > #text then return nil end -- The second test keeps `text` alive.
  return value, offset + 1
end

-- ---- Tables as the bodies of messages -----------------------------------------------------------

--- Returns the body that carries a table, and any other value as it is.
---@param value any
---@param operation? string Names the caller in the error for a table that cannot be serialized.
---  Without it, such a table is returned as it is.
---@param path? string name of the table in that error (default "body")
---@return any body
function serialize.to_body(value, operation, path)
  if type(value) ~= "table" then return value end
  local bytes, len = serialize.lend(value, TABLE_PREFIX, path or "body")
  if not bytes and operation then errors.raise("%s: %s", operation, len) end
  return serialize.keep(bytes, len) or value
end

--- Returns options whose field `body` is bytes instead of a table, and any other value as it is.
---@param options any is not changed
---@param operation string names the caller in the error for an invalid body
---@return any options
function serialize.with_body(options, operation)
  if type(options) ~= "table" then return options end
  local kind = type(rawget(options, "body"))
  if kind == "nil" or kind == "string" then return options end
  if kind ~= "table" then
    errors.raise("%s: option 'body' must be a string or a table, got %s", operation, kind)
  end
  local copy = keys.copy(options)
  copy.body = serialize.to_body(copy.body, operation)
  return copy
end

--- Tests whether the body of a message starts like a table.
---@param bytes ffi.cdata* const uint8_t *
---@param len integer
---@return boolean
function serialize.has_table_prefix(bytes, len)
  return len >= #TABLE_PREFIX and bytes[0] == P1 and bytes[1] == P2 and bytes[2] == P3
    and bytes[3] == P4
end

--- Returns the table that the body of a message carries. Otherwise returns nil.
---@param body string|ffi.cdata* a string or a pointer
---@param len integer its size
---@return table? value
function serialize.read_body(body, len)
  local bytes = ffi.cast(BYTES, body)
  if not serialize.has_table_prefix(bytes, len) then return nil end
  local value, after = serialize.read_at(bytes, #TABLE_PREFIX, len)
  return body and type(value) == "table" and after == len and value or nil -- Keeps `body` alive.
end

--- Decodes the bodies that neap_bind_read_ahead_copy has copied.
---@param ahead ffi.cdata* struct neap_read_ahead
---@return table values by position; without those that are malformed
function serialize.read_ahead(ahead) return core.deserialize_ahead(ahead, nil, nil, make_cdata) end

--- Returns the table that a body carries, and any other value as it is, even a malformed body.
---@param body any
---@param is_literal? boolean the field `literal` of the body's message
---@return any value
function serialize.from_body(body, is_literal)
  return type(body) == "string" and not is_literal and serialize.read_body(body, #body) or body
end

--- Like serialize.from_body, but allows for a body from a packet buffer, which has zeros in place
--- of all but its first bytes. The table then has only the entries that are whole.
---@param body any
---@return any value
---@return boolean? is_partial
function serialize.preview_body(body)
  local kept = C.NEAP_BUFFER_BODY_BYTES
  local at = type(body) == "string" and body:match("^" .. TABLE_PREFIX .. "T%d+:()")
  if not at or not body:find("^%z+$", kept + 1) then return serialize.from_body(body) end
  local start, entries = body:sub(1, kept), {}
  while at do
    local key, value_at = serialize.read(start, at)
    if not IS_KEY_TYPE[type(key)] or key ~= key then break end
    entries[key], at = serialize.read(start, value_at)
  end
  return entries, true
end

return serialize
