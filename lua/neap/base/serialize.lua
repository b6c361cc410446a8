-- value: values of Lua as bytes and back: nil, booleans, numbers, strings, 64-bit numbers, times
-- and sizes, and tables of these.  Equal values give equal bytes.
--
--     n   t   f         nil, true, false
--     d1.5;             a number, also dinf; d-inf; dnan;
--     i-7;  u7;         64 bits, with and without sign
--     m20; z4000;       a time in nanoseconds, a size in bytes
--     s5:hello          a string
--     T2:<key><value>.. a table with so many pairs: booleans, numbers, strings
--
-- Both sides are bounded: DEPTH tables in one another, BYTES in all.  Neither raises: the caller
-- knows whose mistake it is.

local ffi = require "ffi"
local keys = require "neap.base.keys"
local quantity = require "neap.base.quantity"

local value = {}

local DEPTH, BYTES = 32, 1000000 -- 1 MB: beyond that a state or pieces are better
value.DEPTH, value.BYTES = DEPTH, BYTES

local signed, unsigned = ffi.typeof "int64_t", ffi.typeof "uint64_t"

-- ---- writing ------------------------------------------------------------------------------------

local writers = {}

local function refuse(...) error({ problem = string.format(...) }) end

local function write(out, what, given, depth)
  local writer = writers[type(given)]
  local text = writer and writer(out, what, given, depth)
  if not text then refuse("%s: a %s cannot be sent", what, type(given)) end
  out[#out + 1] = text
  out.bytes = out.bytes + #text
  if out.bytes > BYTES then refuse("%s: more than %d bytes in all", what, BYTES) end
end

writers["nil"] = function() return "n" end
function writers.boolean(_, _, given) return given and "t" or "f" end
function writers.string(_, _, given) return ("s%d:%s"):format(#given, given) end

function writers.number(_, _, given)
  if given ~= given then return "dnan;" end
  if given == math.huge then return "dinf;" elseif given == -math.huge then return "d-inf;" end
  return ("d%.17g;"):format(given)
end

function writers.cdata(_, _, given)
  if ffi.istype(signed, given) then return "i" .. tostring(given):match "^-?%d+" .. ";" end
  if ffi.istype(unsigned, given) then return "u" .. tostring(given):match "^%d+" .. ";" end
  if not quantity.is(given) then return nil end
  local kind = quantity.unit(given) == "ns" and "m" or "z"
  return kind .. tostring(given.number):match "^%d+" .. ";"
end

function writers.table(out, what, given, depth)
  if depth >= DEPTH then refuse("%s: tables lie more than %d deep", what, DEPTH) end
  local names = keys.sorted(given)
  out[#out + 1] = ("T%d:"):format(#names)
  out.bytes = out.bytes + #out[#out]
  for _, name in ipairs(names) do
    if type(name) == "table" or type(name) == "cdata" then
      refuse("%s: a %s as a key cannot be sent", what, type(name))
    end
    write(out, what, name, depth + 1)
    write(out, ("%s.%s"):format(what, tostring(name)), given[name], depth + 1)
  end
  return ""
end

-- The bytes of a value, or nil and what cannot be sent, which begins with `what`.
function value.write(given, what)
  local out = { bytes = 0 }
  local ok, why = pcall(write, out, what or "the value", given, 0)
  if ok then return table.concat(out) end
  if type(why) ~= "table" then error(why, 0) end
  return nil, why.problem
end

-- ---- reading ------------------------------------------------------------------------------------

-- A reader gives the value and where the next one begins; no second result: it cannot be read.
local readers = {}

local function read(text, at, depth)
  local reader = readers[text:byte(at)]
  if not reader then return nil end
  return reader(text, at + 1, depth)
end

local function reader(letter, f) readers[letter:byte()] = f end

reader("n", function(_, at) return nil, at end)
reader("t", function(_, at) return true, at end)
reader("f", function(_, at) return false, at end)

reader("d", function(text, at)
  local digits, last = text:match("^([-+%.%dainfe]+);()", at)
  if not digits or #digits > 32 then return nil end
  if digits == "nan" then return 0 / 0, last end
  if digits == "inf" then return math.huge, last elseif digits == "-inf" then
    return -math.huge, last
  end
  local number = tonumber(digits)
  if number then return number, last end
end)

-- Up to 20 digits as 64 bits, and where it ends.
local function digits_at(text, at)
  local digits, last = text:match("^(%d+);()", at)
  if not digits or #digits > 20 then return nil end
  local number = 0ULL
  for index = 1, #digits do number = number * 10 + (digits:byte(index) - 48) end
  return number, last
end

reader("u", digits_at)
reader("i", function(text, at)
  local minus = text:sub(at, at) == "-"
  local number, last = digits_at(text, minus and at + 1 or at)
  if not number then return nil end
  number = ffi.cast(signed, number)
  return minus and -number or number, last
end)

local function quantity_of(make)
  return function(text, at)
    local number, last = digits_at(text, at)
    if number then return make(number), last end
  end
end

reader("m", quantity_of(quantity.time))
reader("z", quantity_of(quantity.size))

reader("s", function(text, at)
  local digits, from = text:match("^(%d+):()", at)
  local size = digits and #digits <= 8 and tonumber(digits)
  if not size or from + size - 1 > #text then return nil end
  return text:sub(from, from + size - 1), from + size
end)

reader("T", function(text, at, depth)
  local digits, from = text:match("^(%d+):()", at)
  local count = digits and #digits <= 8 and tonumber(digits)
  if not count or depth >= DEPTH or count * 2 > #text - from + 1 then return nil end
  local result = {}
  for _ = 1, count do
    local name, given
    name, from = read(text, from, depth + 1)
    if not from or name == nil or name ~= name or type(name) == "table" then return nil end
    given, from = read(text, from, depth + 1)
    if not from then return nil end
    result[name] = given
  end
  return result, from
end)

-- The value that begins at `at`, and where the next one begins; nil when there is none.
function value.read(text, at)
  return read(text, at or 1, 0)
end

return value
