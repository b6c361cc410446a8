-- The names of simulated members, for a user who gives only their number.

local names = {}

-- The largest number of members. A larger group takes minutes to form, so it is probably a typo.
names.MAX_COUNT = 256

local FIRST = { "ann", "bob", "cho", "dee", "eve", "fay", "gus", "hal", "ida", "jon" }

--- Returns the first names of the series ann, bob, cho, ..., jon, m11, m12, ...
---@param count number
---@return string[]|nil list nil unless `count` is an integer from 1 to names.MAX_COUNT
function names.first(count)
  if not (count >= 1 and count <= names.MAX_COUNT and count % 1 == 0) then return nil end
  local list = {}
  for index = 1, count do list[index] = FIRST[index] or "m" .. index end
  return list
end

return names
