-- Validation of single arguments. Option tables are checked by options.lua.
--
-- The FFI converts numbers silently: 300 becomes 44 in a uint8_t, and NaN becomes anything. Every
-- number that an application passes to C must therefore be checked first.

local core = require "neap.core"
local errors = require "neap.base.errors"
local escape = require "neap.base.escape"
local ffi = require "ffi"
local input = require "neap.base.input"
local keys = require "neap.base.keys"
local to_text = require "neap.base.to_text"

local argument = {}

local MAX_QUOTED = 40 -- Bytes of a string that an error message shows.
local signed, unsigned = ffi.typeof "int64_t", ffi.typeof "uint64_t"

--- Describes a value briefly, for the "got ..." part of an error message.
---@param value any
---@return string
function argument.describe(value)
  if type(value) == "string" then
    local start = escape.line(value:sub(1, MAX_QUOTED))
    return ("'%s'%s"):format(start, #value > MAX_QUOTED and ("... (%d bytes)"):format(#value) or "")
  end
  local is_printable = type(value) == "number" or type(value) == "boolean"
    or ffi.istype(signed, value) or ffi.istype(unsigned, value)
  return is_printable and to_text(value) or type(value)
end

--- Tests whether a value is an integer in a range. It may be a Lua number or a 64-bit integer.
---@param value any
---@param min number inclusive
---@param limit number exclusive, because a Lua number cannot represent 2^63 - 1 or 2^64 - 1
---@return boolean
function argument.is_integer(value, min, limit)
  if type(value) == "number" then return value >= min and value < limit and value % 1 == 0 end
  if ffi.istype(unsigned, value) then
    return (min <= 0 or value >= min) and (limit >= 2 ^ 64 or value < limit)
  end
  return ffi.istype(signed, value) and value >= min and (limit >= 2 ^ 63 or value < limit)
end

--- Tests whether a value is a table whose items from 1 to its highest index all pass a test.
---@param value any
---@param is_item fun(item: any): any
---@return boolean
function argument.is_list(value, is_item)
  if type(value) ~= "table" then return false end
  for index = 1, table.maxn(value) do
    if not is_item(value[index]) then return false end
  end
  return true
end

local function bound_text(bound, offset)
  if math.abs(bound) <= 2 ^ 32 then return ("%.0f"):format(bound + offset) end
  return ("%s2^%.0f%s"):format(bound < 0 and "-" or "", math.log(math.abs(bound), 2),
    offset < 0 and " - 1" or "")
end

--- Describes a range of argument.is_integer. Bounds beyond 2^32 must be powers of two.
---@param min number
---@param limit number
---@return string text such as "an integer from 0 to 255"
function argument.range(min, limit)
  return ("an integer from %s to %s"):format(bound_text(min, 0), bound_text(limit, -1))
end

--- Raises a usage error such as "random: the bound must be a number, got 'x'".
---@param operation string
---@param name string names the argument
---@param expected string
---@param value any
function argument.reject(operation, name, expected, value)
  errors.raise("%s: %s must be %s, got %s", operation, name, expected, argument.describe(value))
end

--- Returns `value` if argument.is_integer accepts it, and raises a usage error otherwise.
---@param operation string
---@param name string
---@param value any
---@param min? number default 0
---@param limit? number default 2^64
---@return number|ffi.cdata* value
function argument.integer(operation, name, value, min, limit)
  min, limit = min or 0, limit or 2 ^ 64
  if argument.is_integer(value, min, limit) then return value end
  argument.reject(operation, name, argument.range(min, limit), value)
end

--- Returns `value` if it has the Lua type `expected`, and raises a usage error otherwise.
---@param operation string
---@param name string
---@param value any
---@param expected string
---@return any value
function argument.typed(operation, name, value, expected)
  if type(value) == expected then return value end
  argument.reject(operation, name, "a " .. expected, value)
end

--- Raises the usage error for a method that was called with a dot, and so has a wrong `self`.
---@param call string the right form, such as "channel:send"
---@param what? string names the method; by default as in `call`, which otherwise is an example
function argument.reject_self(call, what)
  errors.raise("%s must be called with a colon, as in %s(...)", what or call:match "[^:]*$", call)
end

--- Returns `value` if it is a table with the keys 1 to n and no others, and raises a usage error
--- otherwise.
---@param operation string
---@param name string
---@param value any
---@return table value
function argument.list(operation, name, value)
  if type(value) ~= "table" then argument.reject(operation, name, "a list", value) end
  if debug.getmetatable(value) and core.is_proxy(value) then
    errors.raise("%s: the contents of %s are behind a metatable; use a plain copy", operation, name)
  end
  local count, length = 0, 0
  for _ in keys.each(value) do count = count + 1 end -- any order: only counts
  for index in ipairs(value) do length = index end
  if count == length then return value end
  if table.maxn(value) > length then
    errors.raise("%s: item %d of %s is nil; remove it, or check its spelling", operation,
      length + 1, name)
  end
  local indices = {}
  for index = 1, length do indices[index] = true end
  errors.raise("%s: %s must be a list, got a table with the key %s", operation, name,
    argument.describe(keys.unknown(value, indices)))
end

--- Returns the environment variable NEAP_SEED, or 1.
function argument.default_seed(operation)
  local text = input.variable "NEAP_SEED" or "1"
  return tonumber(text:match "^%d+$")
    or errors.raise("%s: NEAP_SEED must be a non-negative integer, got '%s'", operation, text)
end

return argument
