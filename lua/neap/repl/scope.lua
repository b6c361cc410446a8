-- scope: the locals of a function that is under way, by name: those that it had when it called, and
-- what its function closes over.
--
--     scope.get(name) -> found, value      scope.set(name, value) -> found      scope.learn(list)
--
-- They are read and written where they are.  A frame is found from the bottom of its coroutine's
-- stack, which stays while it waits; what is above it does not count.

local core = require "neap.core"

-- Levels of a coroutine, counted as whoever calls this has to: in the one that runs its own callee
-- is level 0.
local function height(thread)
  local levels = 0
  while debug.getinfo(thread, levels, "l") do levels = levels + 1 end
  return core.current_thread() == thread and levels - 1 or levels
end

-- The place of a local by this name, the innermost, as seen from who asks; or of an upvalue.
local function place_of(thread, from_bottom, name)
  local level = height(thread) - from_bottom
  local found, index = nil, 1
  while true do
    local local_name = debug.getlocal(thread, level, index)
    if not local_name then break end
    if local_name == name then found = index end
    index = index + 1
  end
  if found then return core.current_thread() == thread and level - 1 or level, found end
  local f = debug.getinfo(thread, level, "f").func
  for upvalue = 1, 255 do
    local upvalue_name = debug.getupvalue(f, upvalue)
    if not upvalue_name then return nil end
    if upvalue_name == name then return nil, upvalue, f end
  end
end

-- The scope of the function `level` above the caller of this (1: the caller itself).
return function(level)
  local thread = core.current_thread()
  local from_bottom = height(thread) - level - 1
  local scope = {}

  function scope.get(name)
    local at, index, f = place_of(thread, from_bottom, name)
    if f then return true, select(2, debug.getupvalue(f, index)) end
    if index then return true, select(2, debug.getlocal(thread, at, index)) end
    return false
  end

  function scope.set(name, value)
    local at, index, f = place_of(thread, from_bottom, name)
    if f then debug.setupvalue(f, index, value) end
    if index and not f then debug.setlocal(thread, at, index, value) end
    return index ~= nil
  end

  function scope.learn(list)
    local at = height(thread) - from_bottom
    for index = 1, 250 do
      local name = debug.getlocal(thread, at, index)
      if not name then break end
      if name:match "^[%a_]" then list[#list + 1] = name end
    end
    local f = debug.getinfo(thread, at, "f").func
    for index = 1, 255 do
      local name = debug.getupvalue(f, index)
      if not name then break end
      if name ~= "" then list[#list + 1] = name end
    end
  end

  return scope
end
