-- Random Lua values for testing the codec, and a description of values that does not use the codec.
-- The last release loads this module too, so a seed must give the same value in any process.

local ffi = require "ffi"
local quantity = require "neap.base.quantity"
local random = require "support.random"

local values = {}

local MAX_DEPTH, MAX_BYTES = 32, 1000000
local NUMBERS = { 0, -1 / math.huge, 0 / 0, math.huge, -math.huge, 2 ^ 53, 2 ^ 63, 2 ^ 64, 1e17,
  1e17 - 16, 1e-4, 1e-5, 5e-324, 1.7976931348623157e308, 0.1, 1 / 3 }
local STRINGS = { "", "\0", "a", "a\0", "ab", "\255", "1", "T1:", "s1:", ";", "\193Lua" }
local BITS = { 0ULL, 1ULL, -1ULL, 2ULL ^ 63, 2ULL ^ 63 - 1, 10ULL ^ 19, 10ULL ^ 19 - 1 }
local UNSUPPORTED = { print, io.stdout, coroutine.create(print), ffi.new "int[1]",
  ffi.typeof "int64_t" }

local function pick(r, list) return list[r:below(#list) + 1] end

local function any_bits(r)
  return (0ULL + r:below(2 ^ 22)) * 2 ^ 42 + r:below(2 ^ 21) * 2 ^ 21 + r:below(2 ^ 21)
end

local function number(r)
  local kind, sign = r:below(6), r:below(2) * 2 - 1
  if kind == 0 then return pick(r, NUMBERS) end
  if kind == 1 then return sign * r:below(1000) end
  if kind == 2 then return sign * r:below(1e9) / 10 ^ r:below(14) end
  if kind == 3 then return sign * tonumber(any_bits(r)) / 2 ^ r:below(80) end
  if kind == 4 then return sign * 10 ^ (r:below(50) - 25) * (1 + (r:below(5) - 2) * 2 ^ -52) end
  return sign * math.ldexp(tonumber(any_bits(r)) / 2 ^ 64, r:below(2100) - 1075)
end
jit.off(number) -- Compiled code rounds 64-bit integers and powers differently.

local function text(r)
  if r:below(3) == 0 then return pick(r, STRINGS) .. pick(r, STRINGS) end
  local bytes = {}
  for i = 1, r:below(12) do bytes[i] = string.char(r:below(256)) end
  return table.concat(bytes):rep(r:below(50) == 0 and r:below(1000) or 1)
end

local function cdata(r)
  local bits = r:below(3) == 0 and pick(r, BITS) or any_bits(r) / 2ULL ^ r:below(64)
  local makers = { ffi.typeof "int64_t", ffi.typeof "uint64_t", quantity.time, quantity.size }
  return pick(r, makers)(bits)
end

local function boolean(r) return r:below(2) == 0 end

local function key(r)
  local value = pick(r, { boolean, number, text, text })(r)
  return value == value and value
end

local function tree(r, depth)
  if depth == 0 or r:below(3) == 0 then
    return pick(r, { boolean, number, number, text, text, cdata })(r)
  end
  local t, size = {}, depth == 1 and 24 or 4
  for i = 1, r:below(2) * r:below(size) do t[i] = tree(r, depth - 1) end
  for _ = 1, r:below(2) * r:below(size) do
    local k = key(r)
    t[k] = tree(r, depth - 1)
  end
  return t
end

local function nested(r, depth, value)
  for _ = 1, depth do
    local t = { tree(r, 0) }
    t[key(r)], value = value, t
  end
  return value
end

--- Returns the value of a seed. About one in twenty cannot be encoded.
---@param seed integer
---@return any
function values.generate(seed)
  local r = random.new(seed)
  local kind = seed % 1000
  if kind == 0 then return nil end
  if kind == 1 then return { ("x"):rep(MAX_BYTES - #"T1:d1;s999986:" - 2 + r:below(5)) } end
  if kind <= 3 then
    local t = {}
    for i = 1, r:below(5000) do
      local k = kind == 2 and i or key(r)
      t[k] = tree(r, 0)
    end
    return t
  end
  kind = r:below(50)
  if kind == 0 then return nested(r, r:below(4), pick(r, UNSUPPORTED)) end
  if kind == 1 then return nested(r, r:below(4), { [pick(r, { {}, 1LL, print })] = 1 }) end
  if kind == 2 then return nested(r, MAX_DEPTH - 3 + r:below(5), {}) end
  return tree(r, r:below(4))
end

--- Returns a text that is equal for two values only if their types and contents are.
---@param value any
---@return string
function values.describe(value)
  if type(value) == "number" then return ("%a"):format(value) end
  if type(value) == "string" then return ("%d'%s"):format(#value, value) end
  if quantity.is(value) then return tostring(value.number) .. quantity.unit(value) end
  if type(value) ~= "table" then return tostring(value) end
  local entries = {}
  for k, v in pairs(value) do
    table.insert(entries, values.describe(k) .. "=" .. values.describe(v))
  end
  table.sort(entries)
  return "{" .. table.concat(entries, ",") .. "}"
end

return values
