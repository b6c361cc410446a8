-- Durations and sizes that carry their unit.
--
-- A plain number other than 0 is rejected wherever a duration or size is expected, because its
-- unit would be ambiguous. Parsing and formatting are done in C, as for layer attributes.
--
-- The values are FFI structs. An FFI type and its metatable can be defined only once per Lua
-- state, so both definitions are guarded in case this module is loaded again.

--- A length of time. Durations can be compared, added, subtracted, and multiplied or divided by a
--- number. They are rounded to whole nanoseconds, but never to 0. See neap.duration.
---
---     local interval = channel.stack.stable.interval
---     print(interval, interval * 2, interval + "500ms", interval > "1s")  --> 20s 40s 20.5s true
---@class neap.Duration
---@field ns number the duration in nanoseconds
---@operator add(neap.DurationLike): neap.Duration
---@operator sub(neap.DurationLike): neap.Duration
---@operator mul(number): neap.Duration
---@operator div(number): neap.Duration
---@operator div(neap.Duration): number

--- A duration as an argument: a neap.Duration, a string such as "50ms", or the number 0.
---@alias neap.DurationLike neap.Duration|string|0

--- A number of bytes. Sizes support the same operators as durations.
---@class neap.Size
---@field bytes number the size in bytes

--- A size as an argument: a neap.Size, a string such as "4MB", or the number 0.
---@alias neap.SizeLike neap.Size|string|0

local C = require "neap.base.cdef"
local errors = require "neap.base.errors"
local ffi = require "ffi"
local to_text = require "neap.base.to_text"

if not pcall(ffi.typeof, "struct neap_time") or not pcall(ffi.sizeof, "struct neap_time") then
  ffi.cdef "struct neap_time { uint64_t number; }; struct neap_size { uint64_t number; };"
end

local quantity = {}
local out, message, text = ffi.new "uint64_t[1]", ffi.new "char[256]", ffi.new "char[64]"
local MAX_EXACT = 2 ^ 53

local signed, unsigned = ffi.typeof "int64_t", ffi.typeof "uint64_t"

-- The large integers in use, by their text. The values are weak, so an entry lasts only as long as
-- the program holds the integer, for example as a table key. The table outlives a reload of this
-- module, as do the metatables of FFI types, which use it.
local registry = debug.getregistry()
registry["neap.integers"] = registry["neap.integers"] or setmetatable({}, { __mode = "v" })
local interned = registry["neap.integers"]

--- Returns the one object that stands for a 64-bit integer of this type and value. Tables compare
--- cdata keys by identity, so equal integers are equal keys only if they are the same object.
---@param number ffi.cdata* int64_t or uint64_t
---@return ffi.cdata*
local function intern(number)
  local key = tostring(number)
  local known = interned[key]
  if known then return known end
  interned[key] = number
  return number
end
quantity.intern = intern

--- Converts a 64-bit integer to a Lua number, unless that would lose precision. A larger one
--- becomes a uint64_t, or an int64_t if it is negative. Equal results are equal table keys.
---@param number ffi.cdata*|number
---@return number|ffi.cdata*
local function exact(number)
  if type(number) == "number" then return number end
  if number > MAX_EXACT then return intern(ffi.cast(unsigned, number)) end
  if number < 0 and number < -MAX_EXACT then return intern(ffi.cast(signed, number)) end
  return tonumber(number)
end
quantity.exact = exact

local kinds = {
  ns = {
    type = ffi.typeof "struct neap_time", unit = "ns", name = "duration", example = "50ms",
  },
  bytes = {
    type = ffi.typeof "struct neap_size", unit = "bytes", name = "size", example = "4MB",
  },
}

local function kind_of(value)
  if ffi.istype(kinds.ns.type, value) then return kinds.ns end
  if ffi.istype(kinds.bytes.type, value) then return kinds.bytes end
end

-- Converts a string, a quantity of the given kind or 0 to a uint64_t. Returns nil and a message
-- for any other value.
local function read(kind, value)
  if type(value) == "string" then
    if C.neap_quantity_parse(value, kind.unit, out, message, ffi.sizeof(message)) < 0 then
      return nil, ffi.string(message)
    end
    return out[0]
  end
  local actual = kind_of(value)
  if actual == kind then return value.number end
  if value == 0 then return 0ULL end
  if type(value) == "number" then
    return nil, ("%s %s needs a unit, as in \"%s\"%s"):format(kind.name, to_text(value),
      kind.example, kind == kinds.ns and "; neap.duration converts a number" or "")
  end
  return nil, ("expected a %s such as \"%s\", got %s"):format(kind.name, kind.example,
    actual and actual.name .. " " .. tostring(value) or type(value))
end

local function read_or_raise(kind, value)
  local number, err = read(kind, value)
  if not number then errors.raise("%s", err) end
  return number
end

-- Converts an operand of an arithmetic or comparison operator, or raises a usage error.
local function operand(kind, value)
  if type(value) == "number" and value ~= 0 then
    errors.raise("%s %s needs a unit, as in \"%s\"; use .%s to convert a %s to a number",
      kind.name, value, kind.example, kind.unit, kind.name)
  end
  return read_or_raise(kind, value)
end

local function operands(a, b)
  local kind = kind_of(a) or kind_of(b)
  return kind, operand(kind, a), operand(kind, b)
end

-- A positive number is never rounded to 0, which often means "no limit" or "off".
local function new_rounded(kind, number)
  if not (number >= 0 and number < 2 ^ 63) then
    errors.raise("resulting %s is %s: %s %s", kind.name,
      number < 0 and "negative" or number > 0 and "too large" or "not a number", number, kind.unit)
  end
  if number > 0 and number < 1 then return kind.type(1) end
  return kind.type(math.floor(number) + (number % 1 >= 0.5 and 1 or 0))
end

local function less(a, b)
  local _, x, y = operands(a, b)
  return x < y
end

local methods = {}

function methods.__index(q, key)
  if key == kind_of(q).unit then return exact(q.number) end
  errors.raise("a %s has no field '%s'; use .%s to get its value", kind_of(q).name, tostring(key),
    kind_of(q).unit)
end

function methods.__tostring(q)
  C.neap_quantity_text(q.number, kind_of(q).unit, text, ffi.sizeof(text))
  return ffi.string(text)
end

methods.__concat = errors.concat
function methods.__lt(a, b) return less(a, b) end
function methods.__le(a, b) return not less(b, a) end

function methods.__eq(a, b)
  local kind = kind_of(a) or kind_of(b)
  local x, y = read(kind, a), read(kind, b)
  return x ~= nil and y ~= nil and x == y
end

function methods.__add(a, b)
  local kind, x, y = operands(a, b)
  if x + y < x then errors.raise("resulting %s is too large: %s + %s", kind.name, a, b) end
  return kind.type(x + y)
end

function methods.__sub(a, b)
  local kind, x, y = operands(a, b)
  if x < y then errors.raise("resulting %s is negative: %s - %s", kind.name, a, b) end
  return kind.type(x - y)
end

function methods.__mul(a, b)
  local kind, q, factor = kind_of(a), a, b
  if type(a) == "number" then kind, q, factor = kind_of(b), b, a end
  if type(factor) ~= "number" then
    errors.raise("a %s can only be multiplied by a number, got %s", kind.name, factor)
  end
  return new_rounded(kind, tonumber(q.number) * factor)
end

-- Dividing by a number gives a quantity. Dividing by a quantity gives their ratio.
function methods.__div(a, b)
  local kind = kind_of(a)
  if not kind then errors.raise("cannot divide a %s by a %s", type(a), kind_of(b).name) end
  if type(b) == "number" then return new_rounded(kind, tonumber(a.number) / b) end
  return tonumber(a.number) / tonumber(read_or_raise(kind, b))
end

for _, kind in ipairs { kinds.ns, kinds.bytes } do pcall(ffi.metatype, kind.type, methods) end

local SCALES = {
  ns = { { 1e9, "s" }, { 1e6, "ms" }, { 1e3, "us" } },
  bytes = { { 1e9, "GB" }, { 1e6, "MB" }, { 1e3, "kB" } },
}

--- Formats a quantity for display, rounded: "2.0019ms" instead of "2001895ns".
---@param q neap.Duration|neap.Size
---@param digits? integer at least 3; the default is 6
---@return string
function quantity.short(q, digits)
  digits = digits or 6
  local exactly, rounded = tostring(q), "%." .. digits .. "g"
  if #exactly <= digits + 2 then return exactly end
  local number = tonumber(rounded:format(tonumber(q.number)))
  for _, scale in ipairs(SCALES[kind_of(q).unit]) do
    if number >= scale[1] then return ("%g%s"):format(number / scale[1], scale[2]) end
  end
  return exactly
end

--- Creates a duration.
---@param ns number|ffi.cdata* nanoseconds
---@return neap.Duration
function quantity.time(ns) return kinds.ns.type(ns) end

--- Converts a number to a duration, rounded to whole nanoseconds. Raises an error if it is
--- negative, too large or NaN. Works anywhere, also in a layer callback.
---
---     local time_left = neap.duration(math.max(deadline - neap.now(), 1))
---     local backoff = neap.duration(math.random() * 100, "ms")
---
--- Keep a computed `timeout` at 1 ns or more, as above, because 0 means no limit.
--- `neap run` seeds math.random. A program that is started otherwise must call math.randomseed.
---@api neap.duration
---@param amount number|neap.DurationLike a number of `unit`, or a duration such as "50ms"
---@param unit? "ns"|"us"|"ms"|"s"|"min"|"h" for a number (default "ns", the unit of neap.now)
---@return neap.Duration duration
function quantity.duration(amount, unit)
  if ffi.istype(signed, amount) or ffi.istype(unsigned, amount) then amount = tonumber(amount) end
  if type(amount) ~= "number" then
    if unit ~= nil then errors.raise("duration: a unit needs a number, got %s", type(amount)) end
    return quantity.time(read_or_raise(kinds.ns, amount))
  end
  local one = unit == nil and 1
    or type(unit) == "string" and unit:find "^%a+$" and read(kinds.ns, "1" .. unit)
  if not one then errors.raise("duration: expected a unit such as \"ms\", got '%s'", unit) end
  return new_rounded(kinds.ns, amount * tonumber(one))
end

--- Creates a size.
---@param bytes number|ffi.cdata*
---@return neap.Size
function quantity.size(bytes) return kinds.bytes.type(bytes) end

--- Tests whether a value is a duration or a size.
---@param value any
---@return boolean
function quantity.is(value) return kind_of(value) ~= nil end

--- Returns the base unit of a quantity.
---@param q neap.Duration|neap.Size
---@return "ns"|"bytes"
function quantity.unit(q) return kind_of(q).unit end

--- Converts a duration argument to nanoseconds. Raises a usage error if it is invalid, or so large
--- that adding it to a clock value could overflow.
---@param value neap.DurationLike
---@return number ns exact up to 2^53 (104 days)
function quantity.ns(value)
  local number = tonumber(read_or_raise(kinds.ns, value))
  if number >= 2 ^ 62 then
    errors.raise("duration %s is too large: the limit is 2^62 ns (146 years)", value)
  end
  return number
end

--- Converts a time limit like quantity.ns, except that 0, which means no limit, becomes math.huge.
function quantity.limit(value)
  local ns = quantity.ns(value)
  return ns > 0 and ns or math.huge
end

--- Returns the time limit, as a duration, that ends at `deadline`. It is 0 only for math.huge.
function quantity.time_left(deadline, now)
  return quantity.time(deadline == math.huge and 0 or math.max(deadline - now, 1))
end

--- Stands for "no limit" where a number of nanoseconds must be finite: 73 years.
quantity.LONGEST = 2 ^ 61

--- Converts a size argument to bytes, or raises a usage error.
---@param value neap.SizeLike
---@return number|ffi.cdata* bytes a Lua number, or a uint64_t if the value exceeds 2^53
function quantity.bytes(value) return exact(read_or_raise(kinds.bytes, value)) end

--- Converts a duration or size to its base unit without raising errors.
---@param value any
---@param unit "ns"|"bytes"
---@return number|ffi.cdata*|nil number
---@return string? error
function quantity.read(value, unit)
  local number, err = read(kinds[unit], value)
  if not number then return nil, err end
  return exact(number)
end

return quantity
