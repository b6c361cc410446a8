-- json: Lua values as JSON that can stand in a page, whatever bytes they hold.
--
-- Nothing in it can end a script element or begin another: < > & are written as escapes, as is
-- everything that is not ASCII; bytes that are no UTF-8 become U+FFFD.  Objects have their keys in
-- the order of the alphabet.  A table is a list when it has a first item or no keys at all; `false`
-- in a list stands for null.

local keys = require "neap.base.keys"

local ESCAPES = { ['"'] = '\\"', ["\\"] = "\\\\", ["\n"] = "\\n", ["\t"] = "\\t" }

local function escape(c)
  return ESCAPES[c] or ("\\u%04x"):format(c:byte())
end

-- The code point at this place and how many bytes it has; U+FFFD for what is no UTF-8.
local function code_at(text, at)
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
  local least = length == 4 and 0x10000 or length == 3 and 0x800 or 0x80
  if code < least or code > 0x10FFFF or code >= 0xD800 and code < 0xE000 then return 0xFFFD, 1 end
  return code, length
end

local function unicode(text)
  local parts, at = {}, 1
  while at <= #text do
    local stop = text:find("[\128-\255]", at)
    parts[#parts + 1] = text:sub(at, (stop or #text + 1) - 1)
    if not stop then break end
    local code, length = code_at(text, stop)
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

local function quoted(text)
  local plain = text:gsub('[%c"\\<>&\127]', escape)
  if plain:find "[\128-\255]" then plain = unicode(plain) end
  return '"' .. plain .. '"'
end

local function number(value)
  if value ~= value or value == math.huge or value == -math.huge then return "null" end
  if value == math.floor(value) and math.abs(value) < 2 ^ 53 then return ("%d"):format(value) end
  return ("%.6g"):format(value)
end

local write

local function list(value, parts)
  parts[#parts + 1] = "["
  for index = 1, #value do
    if index > 1 then parts[#parts + 1] = "," end
    write(value[index] ~= false and value[index] or nil, parts)
  end
  parts[#parts + 1] = "]"
end

local function object(value, names, parts)
  parts[#parts + 1] = "{"
  for index, name in ipairs(names) do
    parts[#parts + 1] = (index > 1 and "," or "") .. quoted(tostring(name)) .. ":"
    write(value[name], parts)
  end
  parts[#parts + 1] = "}"
end

function write(value, parts)
  local kind = type(value)
  if kind == "table" then
    local names = value[1] == nil and keys.sorted(value) or {}
    if #names > 0 then return object(value, names, parts) end
    return list(value, parts)
  end
  parts[#parts + 1] = kind == "string" and quoted(value) or kind == "number" and number(value)
    or kind == "boolean" and tostring(value) or kind == "nil" and "null" or quoted(tostring(value))
end

return function(value)
  local parts = {}
  write(value, parts)
  return table.concat(parts)
end
