-- Gives the REPL access to the locals and upvalues of the function that called neap.repl().
--
-- Variables are read and written in place with the debug library. The function's frame is
-- identified by its distance from the bottom of its coroutine's stack, because the number of frames
-- above it varies between accesses.

local core = require "neap.core"
local keys = require "neap.base.keys"

local scope = {}

-- Returns the depth of a coroutine's call stack, not counting this function's own frame.
local function height(thread)
  local levels = 0
  while debug.getinfo(thread, levels, "l") do levels = levels + 1 end
  return core.current_thread() == thread and levels - 1 or levels
end

--- Reads the locals and upvalues of a frame, except those that are hidden by another.
---@param thread thread
---@param level integer as the caller would pass it to debug.getlocal
---@return table<string, table> variables each `{ value, index }`, and for an upvalue its `func`
---@return string[] names the locals first
function scope.read(thread, level)
  if core.current_thread() == thread then level = level + 1 end
  local variables, names, frame = {}, {}, debug.getinfo(thread, level, "fu")
  local function add(name, variable)
    if not keys.is_name(name) then return end -- The compiler's own, such as "(for index)".
    if not variables[name] then table.insert(names, name) end
    variables[name] = variable
  end
  for index = 1, math.huge do
    local name, value = debug.getlocal(thread, level, index)
    if not name then break end
    add(name, { value = value, index = index })
  end
  for index = 1, frame.nups do
    local name, value = debug.getupvalue(frame.func, index)
    if not variables[name] then add(name, { value = value, index = index, func = frame.func }) end
  end
  return variables, names
end

--- Returns an object that reads and writes the locals and upvalues of a function on the call stack.
--- It is valid until that function returns.
---@param level integer 1 for the caller, 2 for the caller's caller
---@return table
function scope.new(level)
  local thread = core.current_thread()
  local from_bottom = height(thread) - level - 1
  local self = { thread = thread }

  -- Returns whether the variable exists, and its value.
  function self.get(name)
    local variable = scope.read(thread, height(thread) - from_bottom)[name]
    return variable ~= nil, variable and variable.value
  end

  -- Assigns to the variable if it exists, and returns whether it does.
  function self.set(name, value)
    local at = height(thread) - from_bottom
    local variable = scope.read(thread, at)[name]
    if not variable then return false end
    if variable.func then
      debug.setupvalue(variable.func, variable.index, value)
    else
      debug.setlocal(thread, at, variable.index, value)
    end
    return true
  end

  -- Appends the names of all variables to `list`.
  function self.append_names(list)
    local _, names = scope.read(thread, height(thread) - from_bottom)
    for _, name in ipairs(names) do table.insert(list, name) end
  end

  return self
end

return scope
