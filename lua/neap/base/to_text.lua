-- The text of a value, with numbers that read back exactly.
--
-- `tostring`, `..`, "%s" and table.concat keep only 14 digits of a number, so every number of the
-- application goes through this function instead. The Wireshark dissector includes this file, so it
-- must not need LuaJIT.

local math, tonumber, tostring, type = math, tonumber, tostring, type

local MAX_EXACT_INTEGER = 2 ^ 53
local FORMATS = { "%.14g", "%.15g", "%.16g", "%.17g" } -- 17 digits suffice for any double.

--- Like `tostring`, but a number gets as many digits as `tonumber` needs to return it, and an
--- integer of up to 2^53 has no exponent.
---@param value any
---@return string text
return function(value)
  if type(value) ~= "number" then return tostring(value) end
  if value % 1 == 0 and math.abs(value) <= MAX_EXACT_INTEGER then return ("%.0f"):format(value) end
  for index = 1, #FORMATS do
    local text = FORMATS[index]:format(value)
    if tonumber(text) == value then return text end
  end
  return tostring(value) -- NaN
end
