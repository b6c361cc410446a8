-- The text of a value, with numbers that read back exactly.
--
-- `tostring`, `..`, "%s" and table.concat keep only 14 digits of a number, so every number of the
-- application goes through this function instead. The Wireshark dissector includes this file, so it
-- must not need LuaJIT.

local math, tonumber, tostring, type = math, tonumber, tostring, type

local MAX_EXACT_INTEGER = 2 ^ 53
local FORMATS = { "%.14g", "%.15g", "%.16g", "%.17g" } -- 17 digits suffice for any double.

--- Like `tostring`, but a number gets as many digits as `tonumber` needs to return it, and an
--- integer of up to 2^53 has no exponent. If a `__tostring` returns neither a string nor a number,
--- the text says so.
---@param value any
---@return string text
return function(value)
  if type(value) ~= "number" then value = tostring(value) end
  if type(value) == "string" then return value end
  if type(value) ~= "number" then
    return ("(the %s result of __tostring cannot be converted to a string)"):format(type(value))
  end
  if value % 1 == 0 and math.abs(value) <= MAX_EXACT_INTEGER then return ("%.0f"):format(value) end
  for index = 1, #FORMATS do
    local text = FORMATS[index]:format(value)
    if tonumber(text) == value then return text end
  end
  return tostring(value) -- NaN
end
