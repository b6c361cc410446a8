-- Runs the work of a REPL command in a coroutine of its own, on a real network.
--
-- That coroutine runs no user code, so it is exempt from the session's time limit and may use the
-- JIT compiler. It must yield often enough; see base/time_slice.lua. It is cancelled if the user
-- interrupts the command or the client disconnects.

local errors = require "neap.base.errors"
local keys = require "neap.base.keys"
local time_slice = require "neap.base.time_slice"

local task = {}

--- Copies the user's options for a task. Raises an error for a table or function among them, which
--- could make the task run user code.
---@param what string the command's name
---@param options? table
---@return table copy
function task.plain_options(what, options)
  if options ~= nil and type(options) ~= "table" then
    errors.raise("%s: expected a table of options, got %s", what, type(options))
  end
  local copy = {}
  for key, value in keys.each(options or {}) do -- any order: only copies the table
    if type(key) ~= "string" or type(value) == "table" or type(value) == "function" then
      errors.raise("%s: invalid option '%s': a %s", what, tostring(key), type(value))
    end
    copy[key] = value
  end
  return copy
end

--- Calls f(...) and returns its first result, or raises its error. Yields or runs the event loop.
---@param session ReplSession
---@param what string the command's name
---@param f function
---@return any result
function task.run(session, what, f, ...)
  local world, outcome = session.world, nil
  if world.driving then world:check_can_wait(what) end
  -- At the prompt, the REPL waits for the result. Elsewhere only the caller does.
  local is_foreground = session.enter_foreground()
  local done = world:waiter()
  local co = world:spawn(function(...)
    outcome = { pcall(f, ...) }
    done.wake()
  end, nil, ...)
  if is_foreground then session.on_interrupt = function() time_slice.cancel(co) end end
  if world.driving then
    world:wait(done)
  else
    session.drive(function() world:drive(math.huge, false, function() return outcome end) end)
  end
  if not outcome[1] then error(outcome[2], 0) end
  return outcome[2]
end

return task
