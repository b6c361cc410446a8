-- JSON for reports, histories, `neap decode --json` and the benchmarks.
--
-- Unlike cjson and dkjson, this keeps 64-bit integers exact and produces valid JSON for
-- arbitrary bytes: invalid UTF-8 becomes U+FFFD. The output is ASCII with <, > and & escaped, so
-- it is safe inside an HTML script element. Object keys are sorted.

local keys = require "neap.base.keys"
local quantity = require "neap.base.quantity"
local time_slice = require "neap.base.time_slice"
local to_text = require "neap.base.to_text"

local json = {}

local ESCAPES = { ['"'] = '\\"', ["\\"] = "\\\\", ["\n"] = "\\n", ["\t"] = "\\t" }

local function escape(c)
  return ESCAPES[c] or ("\\u%04x"):format(c:byte())
end

-- Decodes the multi-byte sequence at `at`. Returns the code point and its length in bytes, or
-- U+FFFD and 1 if the sequence is invalid.
local function decode_utf8(text, at)
  local first = text:byte(at)
  local length = first >= 0xF0 and first < 0xF5 and 4 or first >= 0xE0 and first < 0xF0 and 3
    or first >= 0xC2 and first < 0xE0 and 2 or 1
  local code = first % (length == 4 and 8 or length == 3 and 16 or 32)
  if length == 1 then return 0xFFFD, 1 end
  for index = 1, length - 1 do
    local byte = text:byte(at + index)
    if not byte or byte < 0x80 or byte > 0xBF then return 0xFFFD, 1 end
    code = code * 64 + byte - 0x80
  end
  local min = length == 4 and 0x10000 or length == 3 and 0x800 or 0x80
  if code < min or code > 0x10FFFF or code >= 0xD800 and code < 0xE000 then return 0xFFFD, 1 end
  return code, length
end

local function escape_non_ascii(text)
  local parts, at = {}, 1
  while at <= #text do
    local stop = text:find("[\128-\255]", at)
    parts[#parts + 1] = text:sub(at, (stop or #text + 1) - 1)
    if not stop then break end
    local code, length = decode_utf8(text, stop)
    if code > 0xFFFF then
      code = code - 0x10000
      parts[#parts + 1] = ("\\u%04x\\u%04x"):format(0xD800 + math.floor(code / 1024),
        0xDC00 + code % 1024)
    else
      parts[#parts + 1] = ("\\u%04x"):format(code)
    end
    at = stop + length
  end
  return table.concat(parts)
end

local function quote(text)
  local plain = text:gsub('[%c"\\<>&\127]', escape)
  if plain:find "[\128-\255]" then plain = escape_non_ascii(plain) end
  return '"' .. plain .. '"'
end

local function format_number(value, float_format)
  if value ~= value or value == math.huge or value == -math.huge then return "null" end
  return float_format and value % 1 ~= 0 and float_format:format(value) or to_text(value)
end

local write

local function write_array(out, array)
  time_slice.pause()
  out[#out + 1] = "["
  for index = 1, #array do
    if index > 1 then out[#out + 1] = "," end
    write(out, array[index] or nil)
  end
  out[#out + 1] = "]"
end

local function write_object(out, object)
  out[#out + 1] = "{"
  for index, name in ipairs(keys.sorted(object)) do
    out.names[name] = out.names[name] or quote(to_text(name)) .. ":" -- Records repeat them.
    if index > 1 then out[#out + 1] = "," end
    out[#out + 1] = out.names[name]
    write(out, object[name])
  end
  out[#out + 1] = "}"
end

function write(out, value)
  local kind = type(value)
  if kind == "table" then
    if value[1] == nil and next(value) ~= nil then return write_object(out, value) end
    write_array(out, value)
  elseif kind == "number" then
    out[#out + 1] = format_number(value, out.float_format)
  elseif kind == "boolean" then
    out[#out + 1] = tostring(value)
  elseif kind == "nil" then
    out[#out + 1] = "null"
  else
    local digits = kind == "cdata" and tostring(value):match "^(%-?%d+)U?LL$"
    out[#out + 1] = digits or quote(tostring(value))
  end
end

--- Encodes a value on one line. A table is an array if it is empty or has an element 1. Because a
--- Lua array cannot hold nil, `false` in an array is written as null, as are NaN and infinities.
--- Values without a JSON type are converted with tostring().
---@param value any must not contain cycles
---@param digits? integer round non-integers to this many significant digits (default: exact)
---@return string
function json.encode(value, digits)
  local out = { float_format = digits and ("%%.%dg"):format(digits), names = {} }
  write(out, value)
  return table.concat(out)
end

-- ---- Decoding -----------------------------------------------------------------------------------

local MAX_DEPTH = 30
local UNESCAPED = { b = "\b", f = "\f", n = "\n", r = "\r", t = "\t",
  ["/"] = "/", ["\\"] = "\\", ['"'] = '"' }
local LITERALS = { ["true"] = { true }, ["false"] = { false }, null = {} }

-- A position beyond the text means that the text is valid as far as it goes.
local function fail(at, problem) error { at = at, problem = problem or "invalid JSON" } end

local function encode_utf8(code)
  if code < 0x80 then return string.char(code) end
  local tail, limit = "", 0x40
  while code >= limit do
    tail, code, limit = string.char(0x80 + code % 64) .. tail, math.floor(code / 64), limit / 2
  end
  return string.char(0x100 - 2 * limit + code) .. tail
end

-- Each reader returns a value and the position after it.
local function read_string(text, at)
  local parts = {}
  while true do
    local plain, stop, after = text:match('^([^"\\]*)(["\\])()', at)
    if not plain then fail(#text + 1) end
    parts[#parts + 1] = plain
    if stop == '"' then return table.concat(parts), after end
    local high, low = text:match("^u([dD][89abAB]%x%x)\\u([dD][c-fC-F]%x%x)", after)
    local code, char = text:match("^u(%x%x%x%x)", after), text:sub(after, after)
    if high then
      code = 0x10000 + (tonumber(high, 16) - 0xD800) * 1024 + tonumber(low, 16) - 0xDC00
      parts[#parts + 1], at = encode_utf8(code), after + 11
    elseif code then
      parts[#parts + 1], at = encode_utf8(tonumber(code, 16)), after + 5
    elseif UNESCAPED[char] then
      parts[#parts + 1], at = UNESCAPED[char], after + 1
    else
      fail(text:match("^u%x*()", after) or after)
    end
  end
end

-- Converts a number of 2^53 or more. Returns nil if that would change one of its digits.
local function large_number(word)
  local sign, digits = word:match "^(%-?)(%d+)$"
  if not digits then
    digits = word:match "[%d.]+":gsub("%.", ""):match "^0*(.-)0*$"
    local rounded = ("%%.%de"):format(math.min(#digits - 1, 99)):format(tonumber(word))
    return rounded:gsub("%.", ""):match "%d+" == digits and tonumber(word) or nil
  end
  local number = sign == "-" and 0LL or 0ULL
  for digit in digits:gmatch "." do number = number * 10 + tonumber(sign .. digit) end
  return tostring(number):match "^%-?%d+" == word and quantity.exact(number) or nil
end

local function read_word(text, at)
  local word, after = text:match("^([%w.+-]*)()", at)
  if LITERALS[word] then return LITERALS[word][1], after end
  local number = word:find "^%-?%d[%d.eE+-]*$" and tonumber(word)
  if not number then
    local is_prefix = tonumber(word .. "0") or (" true false null"):find(" " .. word, 1, true)
    fail(is_prefix and after or at)
  end
  if math.abs(number) < 2 ^ 53 then return number, after end
  return large_number(word) or fail(at, word .. " does not fit in 64 bits; use a string"), after
end

local function skip(text, at, char)
  at = text:match("^%s*()", at)
  if text:sub(at, at) ~= char then fail(at) end
  return at + 1
end

-- An array or object is read into `result`, if that is given.
local function read_value(text, from, depth, result)
  local start, first, at = text:match("^%s*()(.?)()", from)
  if first == '"' then return read_string(text, at) end
  if first ~= "{" and first ~= "[" then return read_word(text, start) end
  if depth > MAX_DEPTH then fail(start, "too deeply nested JSON") end
  result = result or {}
  local count, close = 0, first == "{" and "}" or "]"
  local separator, after = text:match("^%s*(.?)()", at)
  if separator == close then return result, after end
  repeat
    count = count + 1
    local key = count
    if first == "{" then
      key, at = read_string(text, skip(text, at, '"'))
      if result[key] ~= nil then fail(at - 1, ("repeated field '%s'"):format(key)) end
      at = skip(text, at, ":")
    end
    local value
    value, after = read_value(text, at, depth + 1)
    if after > #text and type(value) ~= "string" then fail(after) end -- Digits may be missing.
    result[key] = value
    at = text:match("^%s*,()", after)
  until not at
  at = skip(text, after, close)
  if first == "[" and result[count] == nil then -- Lua could not tell it from a shorter array.
    fail(start, "null cannot end an array; use another value in the array")
  end
  return result, at
end

--- Decodes one value. null becomes nil, and an integer beyond 2^53 an int64_t or uint64_t.
---@param text string
---@return any value
---@return string? error
---@return table? partial if the text only ends too early, the complete items of its outermost value
function json.decode(text)
  local partial = {}
  local ok, value, after = pcall(read_value, text, 1, 1, partial)
  if not ok then
    return nil, ("%s at column %d"):format(value.problem, value.at),
      value.at > #text and partial or nil
  end
  if text:find("%S", after) then return nil, ("invalid JSON at column %d"):format(after) end
  return value
end

return json
