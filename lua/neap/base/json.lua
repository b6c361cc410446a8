-- JSON encoder for reports, `neap decode --json` and the benchmarks.
--
-- Unlike cjson and dkjson, it writes integers up to 2^53 exactly and produces valid JSON for
-- arbitrary bytes: invalid UTF-8 becomes U+FFFD. The output is ASCII with <, > and & escaped, so
-- it is safe inside an HTML script element. Object keys are sorted.

local keys = require "neap.base.keys"
local time_slice = require "neap.base.time_slice"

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
  if value == math.floor(value) and math.abs(value) < 2 ^ 53 then return ("%d"):format(value) end
  return float_format:format(value)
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
    out[#out + 1] = (index > 1 and "," or "") .. quote(tostring(name)) .. ":"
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
    out[#out + 1] = quote(tostring(value))
  end
end

--- Encodes a value on one line. A table is an array if it is empty or has an element 1. Because a
--- Lua array cannot hold nil, `false` in an array is written as null, as are NaN and infinities.
--- Values without a JSON type are converted with tostring().
---@param value any must not contain cycles
---@param digits? integer significant digits of non-integers (default 6)
---@return string
function json.encode(value, digits)
  local out = { float_format = ("%%.%dg"):format(digits or 6) }
  write(out, value)
  return table.concat(out)
end

return json
