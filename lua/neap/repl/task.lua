-- Runs the work of a REPL command in a coroutine of its own, on a real network.
--
-- That coroutine runs no user code, so it is exempt from the session's time limit and may use the
-- JIT compiler. It must yield often enough; see base/time_slice.lua. It is cancelled if the user
-- interrupts the command or the client disconnects.

local time_slice = require "neap.base.time_slice"

local task = {}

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
