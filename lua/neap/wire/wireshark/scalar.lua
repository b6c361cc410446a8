-- Pure-Lua decoders for integers, addresses and Java values, for the Wireshark dissector. They
-- mirror csrc/base/bytes.h, csrc/base/addr.c and csrc/wire/object.c.
--
-- Every decoder takes a cursor `c` as its first argument and advances it. None raises an error:
-- the first failure is stored in c.fault, and later reads return zero, "" or nil.
--
-- Lua numbers are exact only below 2^53. The host must supply two functions for larger integers:
-- scalar.wide(low, high) builds one from 32-bit halves, and scalar.add(n, offset) adds to one.

local C = require "neap.base.cdef"
local hex = require("neap.wire.format").hex

local scalar = {}

local EXACT = 2 ^ 53

--- Creates a cursor over a range of a string.
---@param bytes string
---@param at? integer first position (default 1)
---@param last? integer last position (default: the end)
---@return table cursor
function scalar.cursor(bytes, at, last)
  return { bytes = bytes, at = at or 1, last = last or #bytes }
end

--- Records a decoding error, unless one is already recorded, and discards the remaining input.
---@param reason string
function scalar.fault(c, reason)
  c.fault = c.fault or reason
  c.at = c.last + 1
end

--- Returns the number of unread bytes.
function scalar.left(c) return c.last - c.at + 1 end

local fault, left = scalar.fault, scalar.left

--- Reads `len` bytes as a string.
function scalar.bytes(c, len)
  if left(c) < len then
    fault(c, "short")
    return ""
  end
  c.at = c.at + len
  return c.bytes:sub(c.at - len, c.at - 1)
end

--- Reads a big-endian unsigned integer of `width` bytes, at most 4.
function scalar.big(c, width)
  if left(c) < width then
    fault(c, "short")
    return 0
  end
  local value = 0
  for n = c.at, c.at + width - 1 do value = value * 256 + c.bytes:byte(n) end
  c.at = c.at + width
  return value
end

--- Read big-endian unsigned integers.
function scalar.u8(c) return scalar.big(c, 1) end
function scalar.u16(c) return scalar.big(c, 2) end

local function signed(value, width)
  local half = 0x80
  for _ = 2, width do half = half * 256 end
  return value >= half and value - 2 * half or value
end

--- Read big-endian signed integers.
function scalar.i8(c) return signed(scalar.big(c, 1), 1) end
function scalar.i16(c) return signed(scalar.big(c, 2), 2) end
function scalar.i32(c) return signed(scalar.big(c, 4), 4) end

-- Builds a signed 64-bit integer from its unsigned 32-bit halves.
local function int64(low, high)
  local number = signed(high, 4) * 0x100000000 + low
  if number < EXACT and number > -EXACT then return number end
  return scalar.wide(low, high)
end

--- Reads a big-endian signed 64-bit integer.
function scalar.i64(c)
  local high = scalar.big(c, 4)
  return int64(scalar.big(c, 4), high)
end

--- Reads a boolean byte, which must be 0 or 1.
function scalar.flag(c)
  local value = scalar.u8(c)
  if value > 1 then fault(c, "value") end
  return value == 1
end

local function little_endian(c, width)
  local low, high, bytes = 0, 0, scalar.bytes(c, width)
  for n = #bytes, 5, -1 do high = high * 256 + bytes:byte(n) end
  for n = math.min(#bytes, 4), 1, -1 do low = low * 256 + bytes:byte(n) end
  return low, high
end

--- Reads a compressed integer: a length of at most `max`, then that many little-endian bytes.
function scalar.compressed(c, max)
  local width = scalar.u8(c)
  if width > max then
    fault(c, "value")
    return 0
  end
  return int64(little_endian(c, width))
end

--- Reads a pair of seqnos: a byte with two 4-bit lengths, the first seqno, and the difference.
---@return table pair
function scalar.seq2(c)
  local widths = scalar.u8(c)
  local first_width, delta_width = math.floor(widths / 16), widths % 16
  if first_width > 8 or delta_width > 8 then fault(c, "value") end
  if c.fault or widths == 0 then return { 0, 0 } end
  local low, high = little_endian(c, first_width)
  local delta_low, delta_high = little_endian(c, delta_width)
  local sum_low, sum_high = low + delta_low, high + delta_high
  if sum_low >= 0x100000000 then sum_low, sum_high = sum_low - 0x100000000, sum_high + 1 end
  if sum_high >= 0x100000000 then fault(c, "value") end
  return { int64(low, high), int64(sum_low, sum_high % 0x100000000) }
end

-- Addresses.

local function ip6_text(bytes)
  local groups = {}
  for n = 1, 16, 2 do
    groups[#groups + 1] = ("%x"):format(bytes:byte(n) * 256 + bytes:byte(n + 1))
  end
  local best, from = 1, nil -- The longest run of two or more zero groups becomes "::".
  for n = 1, 8 do
    local run = 0
    while groups[n + run] == "0" do run = run + 1 end
    if run > best then best, from = run, n end
  end
  if not from then return table.concat(groups, ":") end
  return table.concat(groups, ":", 1, from - 1) .. "::" .. table.concat(groups, ":", from + best)
end

--- Reads an IP address and port.
---@return string? address
function scalar.ip(c)
  local size = scalar.u8(c)
  if size ~= 0 and size ~= 4 and size ~= 16 then return fault(c, "address") end
  local bytes = scalar.bytes(c, size)
  local scope = size == 16 and scalar.big(c, 4) or 0
  local port = scalar.u16(c)
  if c.fault then return nil end
  if size == 16 then
    local zone = scope > 0 and ("%%%d"):format(scope) or ""
    return ("[%s%s]:%d"):format(ip6_text(bytes), zone, port)
  end
  if size == 0 then return ("*:%d"):format(port) end
  return ("%d.%d.%d.%d:%d"):format(bytes:byte(1), bytes:byte(2), bytes:byte(3), bytes:byte(4),
    port)
end

local function skip_extension(c)
  scalar.compressed(c, 4)
  local count = scalar.u8(c)
  while count > 0 and not c.fault do
    scalar.bytes(c, scalar.u8(c))
    scalar.bytes(c, scalar.u8(c))
    count = count - 1
  end
end

local function skip_site(c)
  skip_extension(c)
  for _ = 1, 2 do
    if scalar.flag(c) then scalar.bytes(c, scalar.u16(c)) end
  end
end

local UUID, EXTENDED = C.NEAP_CLASS_UUID, C.NEAP_CLASS_EXTENDED_UUID
local SITE, SITE_MASTER = C.NEAP_CLASS_SITE_UUID, C.NEAP_CLASS_SITE_MASTER
local FLAGS, NUMBER = C.NEAP_CLASS_FLAGS_UUID, C.NEAP_CLASS_NUMBER
--- Maps the class id of a JGroups address to a function that skips the bytes following its UUID.
--- The value is false for the address class that is a plain number and has no UUID.
scalar.addr_classes = { [UUID] = function() end, [EXTENDED] = skip_extension, [SITE] = skip_site,
  [SITE_MASTER] = skip_site, [FLAGS] = function(c) scalar.compressed(c, 4) end, [NUMBER] = false }

--- Skips the contents of an address with the given class id.
function scalar.addr_class(c, class)
  scalar.bytes(c, class == NUMBER and 8 or 16)
  if scalar.addr_classes[class] then scalar.addr_classes[class](c) end
end

local function raw_address(c, kind)
  local at, class = c.at, SITE
  if kind == C.NEAP_ADDR_OTHER then
    class = scalar.u16(c)
    if class == UUID or class == SITE or class == SITE_MASTER then fault(c, "address") end
  end
  if scalar.addr_classes[class] == nil then fault(c, "address") end
  if c.fault then return nil end
  scalar.addr_class(c, class)
  if c.fault then return nil end
  return ("raw:%02x%s"):format(kind, hex(c.bytes:sub(at, c.at - 1)))
end

--- Reads an address of any kind, formatted as in neap.wire.field.
---@return string? address nil for the null address
function scalar.addr(c)
  local kind = scalar.u8(c)
  if kind == C.NEAP_ADDR_IP then return scalar.ip(c) end
  if kind == C.NEAP_ADDR_OTHER or kind == C.NEAP_ADDR_SITE or kind == C.NEAP_ADDR_SITE_MASTER then
    if not c.fault then return raw_address(c, kind) end
  elseif kind == C.NEAP_ADDR_UUID then
    local bytes = scalar.bytes(c, 16)
    if c.fault then return nil end
    local text = hex(bytes:sub(9, 16) .. bytes:sub(1, 8)) -- The low 64 bits are sent first.
    return ("%s-%s-%s-%s-%s"):format(text:sub(1, 8), text:sub(9, 12), text:sub(13, 16),
      text:sub(17, 20), text:sub(21))
  elseif kind ~= C.NEAP_ADDR_NONE then
    fault(c, "address")
  end
end

-- Java values, each preceded by a type byte. wire/object.lua describes the two encodings.

local kinds = { [C.NEAP_VALUE_NULL] = "null", [C.NEAP_VALUE_BOOL] = "bool",
  [C.NEAP_VALUE_BYTE] = "byte", [C.NEAP_VALUE_CHAR] = "char", [C.NEAP_VALUE_DOUBLE] = "double",
  [C.NEAP_VALUE_FLOAT] = "float", [C.NEAP_VALUE_INT] = "int", [C.NEAP_VALUE_LONG] = "long",
  [C.NEAP_VALUE_SHORT] = "short", [C.NEAP_VALUE_STRING] = "string", [C.NEAP_VALUE_BYTES] = "bytes",
  [C.NEAP_VALUE_CLASS] = "class", [C.NEAP_VALUE_OBJECT] = "object" }

-- Decodes an IEEE 754 number from its upper and lower 32 bits. For a float, `low` is 0.
local function ieee754(top, low, exponent_bits)
  local unit, max = 2 ^ (31 - exponent_bits), 2 ^ exponent_bits - 1
  local sign, exponent = top >= 0x80000000 and -1 or 1, math.floor(top / unit) % (max + 1)
  local fraction, bias = (top % unit + low / 2 ^ 32) / unit, (max - 1) / 2
  if exponent == max then return fraction == 0 and sign * math.huge or 0 / 0 end
  if exponent == 0 then return sign * fraction * 2 ^ (1 - bias) end
  return sign * (1 + fraction) * 2 ^ (exponent - bias)
end

local function length_prefixed(c)
  local len = scalar.i32(c)
  if len < 0 or len > left(c) then
    fault(c, "length")
    return ""
  end
  return scalar.bytes(c, len)
end

local values = { null = function() end, bool = scalar.flag, byte = scalar.i8, class = scalar.i8,
  char = scalar.u16, short = scalar.i16 }

function values.float(c) return ieee754(scalar.big(c, 4), 0, 8) end

function values.double(c)
  local high = scalar.big(c, 4)
  return ieee754(high, scalar.big(c, 4), 11)
end

function values.int(c, buffer)
  if not buffer then return scalar.i32(c) end
  local value = scalar.compressed(c, 4)
  return value >= 0x80000000 and value - 0x100000000 or value
end

function values.long(c, buffer)
  if buffer then return scalar.compressed(c, 8) end
  return scalar.i64(c)
end

function values.bytes(c, buffer)
  return buffer and scalar.bytes(c, left(c)) or length_prefixed(c)
end

local function join_surrogates(pair)
  local _, a, b, _, c, d = pair:byte(1, 6)
  local code = 0x10000 + a % 16 * 0x10000 + b % 64 * 0x400 + c % 16 * 64 + d % 64
  return string.char(0xf0 + math.floor(code / 0x40000), 0x80 + math.floor(code / 0x1000) % 64,
    0x80 + math.floor(code / 64) % 64, 0x80 + code % 64)
end

--- Reads `len` bytes of modified UTF-8 as UTF-8, like neap_mutf8_decode().
---@return string
function scalar.java_text(c, len)
  return (scalar.bytes(c, len):gsub("\192\128", "\0")
    :gsub("\237[\160-\175][\128-\191]\237[\176-\191][\128-\191]", join_surrogates)
    :gsub("\237[\160-\191][\128-\191]", "\239\191\189"))
end

function values.string(c, _, result)
  result.ascii = scalar.flag(c)
  if result.ascii then return length_prefixed(c) end
  return scalar.java_text(c, scalar.u16(c))
end

--- Reads a serialized Java value (a type byte and its data) from the cursor `c`.
---@param dialect "buffer"|"stream" encoding of ints, longs and byte arrays; see csrc/wire/object.h
---@param skip fun(c: table, class: integer, depth: integer) skips the contents of an object
---@param depth integer current nesting depth
---@return wire.Object?
function scalar.object(c, dialect, skip, depth)
  local code = scalar.u8(c)
  -- Each Java primitive type has two consecutive type codes, for its boxed and unboxed forms.
  -- `kinds` lists only the lower code, so also try code - 1.
  local kind = kinds[code] or code < C.NEAP_VALUE_STRING and kinds[code - 1] or nil
  if not kind then return fault(c, "java") end
  local result = { code = code, kind = kind }
  if kind == "object" then
    if scalar.u8(c) ~= 1 then fault(c, "value") end
    result.class = scalar.u16(c)
    local at = c.at
    skip(c, result.class, depth + 1)
    result.value = c.bytes:sub(at, c.at - 1)
  else
    result.value = values[kind](c, dialect == "buffer", result)
  end
  return result
end

return scalar
