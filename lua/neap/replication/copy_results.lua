-- Copies the results of a command. They may be tables of the state, which later commands can change
-- before the caller of replica:submit resumes.

local keys = require "neap.base.keys"

--- Copies a list and all tables in it. Keeps metatables, shared references and cycles.
---@param results any[]
---@return any[] copy
return function(results)
  local copies, unfilled = {}, {} -- A list instead of recursion, which a long chain would overflow.
  local function copy_of(value)
    if type(value) ~= "table" then return value end
    if not copies[value] then copies[value], unfilled[#unfilled + 1] = {}, value end
    return copies[value]
  end
  copy_of(results)
  while #unfilled > 0 do
    local original = table.remove(unfilled)
    local copy = copies[original]
    for key, value in keys.each(original) do -- any order: a copy
      copy[copy_of(key)] = copy_of(value)
    end
    debug.setmetatable(copy, debug.getmetatable(original))
  end
  return copies[results]
end
