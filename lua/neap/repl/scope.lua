-- Gives the REPL access to the locals and upvalues of the function that called neap.repl().
--
-- Variables are read and written in place with the debug library. The function's frame is
-- identified by its distance from the bottom of its coroutine's stack, because the number of frames
-- above it varies between accesses.

local core = require "neap.core"

-- Returns the depth of a coroutine's call stack, not counting this function's own frame.
local function height(thread)
  local levels = 0
  while debug.getinfo(thread, levels, "l") do levels = levels + 1 end
  return core.current_thread() == thread and levels - 1 or levels
end

-- Finds the variable `name` of the function that is `from_bottom` frames from the bottom of the
-- call stack. For a local, returns the level and index that the caller can pass to debug.getlocal.
-- For an upvalue, returns nil, its index and the function.
local function locate(thread, from_bottom, name)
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

--- Returns an object that reads and writes the locals and upvalues of a function on the call stack.
--- It is valid until that function returns.
---@param level integer 1 for the caller, 2 for the caller's caller
---@return table scope
return function(level)
  local thread = core.current_thread()
  local from_bottom = height(thread) - level - 1
  local scope = { thread = thread }

  -- Returns whether the variable exists, and its value.
  function scope.get(name)
    local at, index, f = locate(thread, from_bottom, name)
    if f then return true, select(2, debug.getupvalue(f, index)) end
    if index then return true, select(2, debug.getlocal(thread, at, index)) end
    return false
  end

  -- Assigns to the variable if it exists, and returns whether it does.
  function scope.set(name, value)
    local at, index, f = locate(thread, from_bottom, name)
    if f then debug.setupvalue(f, index, value) end
    if index and not f then debug.setlocal(thread, at, index, value) end
    return index ~= nil
  end

  -- Appends the names of all variables to `list`.
  function scope.append_names(list)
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
