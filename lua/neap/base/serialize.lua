-- Serialization of Lua values for transmission between members.
--
-- The encoding is canonical: table keys are sorted, so equal values give equal bytes.
--
--     n  t  f              nil, true, false
--     d1.5;                number, including dinf; d-inf; and dnan;
--     i-7;  u7;            signed and unsigned 64-bit integer
--     m20;  z4000;         duration in nanoseconds, size in bytes
--     s5:hello             string, prefixed with its length
--     T2:<key><value>...   table, prefixed with its number of entries
--
-- The decoder handles untrusted input: it limits the nesting depth and checks every length
-- against the remaining bytes. csrc/schema/value.c reads the same encoding in headers.

local C = require "neap.base.cdef"
local ffi = require "ffi"
local keys = require "neap.base.keys"
local quantity = require "neap.base.quantity"

local serialize = {}

local MAX_DEPTH = C.NEAP_FIELD_DEPTH_MAX -- It also stops the encoder on a cyclic table.
local MAX_BYTES = 1000000 -- Larger data should use state transfer or several messages.

local signed, unsigned = ffi.typeof "int64_t", ffi.typeof "uint64_t"

-- Encoding. Each writer returns the text to append, or nil if the value is not supported.

local writers = {}

-- Reports a problem with the value at out.path[0] to out.path[depth].
local function fail(out, depth, ...)
  local path = out.path[0]
  for index = 1, depth do path = path .. "." .. tostring(out.path[index]) end
  error({ message = path .. ": " .. string.format(...) })
end

local function write(out, value, depth)
  local writer = writers[type(value)]
  local text = writer and writer(value, out, depth)
  if not text then fail(out, depth, "cannot serialize a %s", type(value)) end
  out[#out + 1] = text
  out.bytes = out.bytes + #text
  if out.bytes > out.limit then fail(out, depth, "serialized size exceeds %d bytes", out.limit) end
end

writers["nil"] = function() return "n" end
function writers.boolean(value) return value and "t" or "f" end

function writers.string(value, out)
  out[#out + 1] = ("s%d:"):format(#value)
  out.bytes = out.bytes + #out[#out]
  return value
end

function writers.number(value)
  if value ~= value then return "dnan;" end
  if value == math.huge then return "dinf;" elseif value == -math.huge then return "d-inf;" end
  return ("d%.17g;"):format(value)
end

function writers.cdata(value)
  if tostring(value):find "^ctype<" then return nil end -- ffi.istype accepts a type itself too.
  if ffi.istype(signed, value) then return "i" .. tostring(value):match "^-?%d+" .. ";" end
  if ffi.istype(unsigned, value) then return "u" .. tostring(value):match "^%d+" .. ";" end
  if not quantity.is(value) then return nil end
  local kind = quantity.unit(value) == "ns" and "m" or "z"
  return kind .. tostring(value.number):match "^%d+" .. ";"
end

-- Like keys.sorted, but saves the sorting if the table is a list.
local function sorted_keys(value)
  local list = {}
  for key in keys.each(value) do -- any order: only the sorted one is accepted
    if key ~= #list + 1 then return keys.sorted(value) end
    list[key] = key
  end
  return list
end

function writers.table(value, out, depth)
  if depth >= MAX_DEPTH then fail(out, depth, "table nesting exceeds %d levels", MAX_DEPTH) end
  local names = sorted_keys(value)
  out[#out + 1] = ("T%d:"):format(#names)
  out.bytes = out.bytes + #out[#out]
  for _, name in ipairs(names) do
    if type(name) == "table" or type(name) == "cdata" then
      fail(out, depth, "cannot serialize a %s as a table key", type(name))
    end
    write(out, name, depth)
    out.path[depth + 1] = name
    write(out, value[name], depth + 1)
  end
  return ""
end

--- Serializes a value. Table keys must be booleans, numbers or strings.
---@param value any
---@param path? string name of the value in error messages (default "value")
---@param limit? number maximum size in bytes (default 1 MB)
---@param concat? fun(parts: string[]): string replaces table.concat, if there is a `limit`
---@return string? bytes
---@return string? error names the offending element, as in "args.f: cannot serialize a function"
function serialize.write(value, path, limit, concat)
  if type(value) == "number" and not limit then return writers.number(value) end
  local out = { bytes = 0, limit = limit or MAX_BYTES, path = { [0] = path or "value" } }
  local ok, err = pcall(write, out, value, 0)
  if ok then return (concat or table.concat)(out) end
  if type(err) ~= "table" then error(err, 0) end
  return nil, err.message
end

-- Decoding. Each reader returns the value and the position after it. Because nil is a valid
-- value, malformed input is indicated by a missing position.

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

local COLON, SEMICOLON, ZERO = (":;0"):byte(1, 3)

-- Reads up to 10 decimal digits and the byte `terminator`. LuaJIT does not compile patterns.
local function read_count(text, at, terminator)
  local count = 0
  for index = at, math.min(at + 10, #text) do
    local byte = text:byte(index)
    if byte == terminator and index > at then return count, index + 1 end
    if byte < ZERO or byte > ZERO + 9 then return nil end
    count = count * 10 + (byte - ZERO)
  end
end

reader("d", function(text, at)
  local count, after = read_count(text, at, SEMICOLON)
  if count then return count, after end
  local digits, last = text:match("^([-+%.%dainfe]+);()", at)
  if not digits or #digits > 32 then return nil end
  if digits == "nan" then return 0 / 0, last end
  if digits == "inf" then return math.huge, last end
  if digits == "-inf" then return -math.huge, last end
  local number = tonumber(digits)
  if number then return number, last end
end)

-- Reads up to 20 decimal digits and a semicolon as a uint64_t.
local function read_uint64(text, at)
  local digits, last = text:match("^(%d+);()", at)
  if not digits or #digits > 20 then return nil end
  local number = 0ULL
  for index = 1, #digits do number = number * 10 + (digits:byte(index) - 48) end
  return number, last
end

reader("u", function(text, at)
  local number, last = read_uint64(text, at)
  if number then return quantity.intern(number), last end
end)
reader("i", function(text, at)
  local minus = text:sub(at, at) == "-"
  local number, last = read_uint64(text, minus and at + 1 or at)
  if not number then return nil end
  number = ffi.cast(signed, number)
  return quantity.intern(minus and -number or number), last
end)

local function quantity_reader(make)
  return function(text, at)
    local number, last = read_uint64(text, at)
    if number then return make(number), last end
  end
end

reader("m", quantity_reader(quantity.time))
reader("z", quantity_reader(quantity.size))

reader("s", function(text, at)
  local size, from = read_count(text, at, COLON)
  if not size or from + size - 1 > #text then return nil end
  return text:sub(from, from + size - 1), from + size
end)

reader("T", function(text, at, depth)
  local count, from = read_count(text, at, COLON)
  if not count or depth >= MAX_DEPTH or count * 2 > #text - from + 1 then return nil end
  local result = {}
  for _ = 1, count do
    local name, value
    name, from = read(text, from, depth + 1)
    if not from or name == nil or name ~= name or type(name) == "table" then return nil end
    value, from = read(text, from, depth + 1)
    if not from then return nil end
    result[name] = value
  end
  return result, from
end)

--- Deserializes one value. Never raises an error.
---@param text string
---@param at? integer start position (default 1)
---@return any value
---@return integer? next position after the value; nil if the input is malformed
function serialize.read(text, at)
  return read(text, at or 1, 0)
end

return serialize
