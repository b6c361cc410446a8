-- Equality of the values in a history.
--
-- Integers are equal if their mathematical values are, whether they are Lua numbers, int64_t or
-- uint64_t. LuaJIT's == does not do that: it takes -1 for 2^64 - 1, and 1.5 for 1LL.

local ffi = require "ffi"
local keys = require "neap.base.keys"
local quantity = require "neap.base.quantity"
local serialize = require "neap.base.serialize"

local values = {}

local signed, unsigned = ffi.typeof "int64_t", ffi.typeof "uint64_t"

--- Tests whether a value is a Lua number or a 64-bit integer.
---@return boolean
function values.is_number(value)
  return type(value) == "number" or ffi.istype(signed, value) or ffi.istype(unsigned, value)
end

--- Returns a copy in which each integer has the type that quantity.exact gives it.
---@param value any must not contain cycles
---@return any
function values.normalize(value)
  if type(value) == "table" then
    local copy = {}
    for key, item in keys.each(value) do copy[key] = values.normalize(item) end -- any order: a copy
    return copy
  end
  if type(value) == "number" and value % 1 == 0 and value >= -2 ^ 63 and value < 2 ^ 64 then
    value = value < 0 and signed(value) or unsigned(value)
  end
  return values.is_number(value) and quantity.exact(value) or value
end

--- Returns a string that is the same for equal values. Raises an error unless it is plain data.
---@param value any
---@return string
function values.encode(value) return assert(serialize.write(values.normalize(value))) end

--- Compares two values, and tables by their contents.
---@return boolean
function values.is_equal(a, b)
  local are_tables = type(a) == "table" and type(b) == "table"
  if not are_tables and type(a) ~= "cdata" and type(b) ~= "cdata" then return a == b end
  return values.encode(a) == values.encode(b)
end

--- Tests whether a < b, for numbers and 64-bit integers of either sign.
---@return boolean
function values.is_less(a, b)
  if tonumber(a) ~= tonumber(b) then return tonumber(a) < tonumber(b) end
  return a < b
end

return values
