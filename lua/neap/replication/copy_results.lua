-- Copies the results of a command. They may be tables of the state, which later commands can change
-- before the caller of replica:submit resumes.

local core = require "neap.core"
local keys = require "neap.base.keys"
local results = require "neap.base.results"

-- Keeps metatables, shared references and cycles. A proxy without fields stays itself, because its
-- metatable may find the contents by its identity.
local function copy_tables(list)
  local copies, unfilled = {}, {} -- A list instead of recursion, which a long chain would overflow.
  local function copy_of(value)
    if type(value) ~= "table" then return value end
    if keys.next(value) == nil and core.is_proxy(value) then return value end
    if not copies[value] then copies[value], unfilled[#unfilled + 1] = {}, value end
    return copies[value]
  end
  copy_of(list)
  while #unfilled > 0 do
    local original = table.remove(unfilled)
    local copy = copies[original]
    for key, value in keys.each(original) do -- any order: a copy
      copy[copy_of(key)] = copy_of(value)
    end
    local metatable = debug.getmetatable(original)
    local is_weak = metatable and rawget(metatable, "__mode") -- Its copies have no other owner.
    if not is_weak then debug.setmetatable(copy, metatable) end
  end
  return copies[list]
end

--- Returns copies of its arguments, or a failure if there are too many.
---@param ... any
---@return { n: integer, [integer]: any }
return function(...)
  local list = results.pack(...)
  local problem = results.check_count(list.n)
  if problem then return results.pack(nil, "error", "applied, but " .. problem) end
  for index = 1, list.n do
    if type(list[index]) == "table" then return copy_tables(list) end
  end
  return list
end
