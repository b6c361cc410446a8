-- Runs the work of a REPL command in a coroutine of its own. A simulation advances meanwhile.
--
-- That coroutine runs no user code, so it is exempt from the session's time limit and may use the
-- JIT compiler. It must yield often enough; see base/time_slice.lua. It is cancelled if the user
-- interrupts the command, the client disconnects or the simulation stops.

local errors = require "neap.base.errors"
local time_slice = require "neap.base.time_slice"

local task = {}

-- Runs a simulation until `is_done` holds, or until it stops at a breakpoint or an error.
-- sim:run_until would be much slower, because it tests the condition after every step.
local function advance(session, is_done)
  repeat
    local _, code, hit = session.sim:run "1s"
    session.breakpoint_hit = code == "stopped" and hit or nil
  until is_done() or code or session.world.stopping
end

--- Calls f(...) and returns its first result, or raises its error. Yields or runs the simulation.
---@param session ReplSession
---@param what string the command's name
---@param f function
---@return any result
function task.run(session, what, f, ...)
  local world, outcome, is_advancing = session.world, nil, false
  local must_advance = session.sim and not world.driving
  if not must_advance then world:check_can_wait(what) end
  -- At the prompt, the REPL waits for the result. Elsewhere only the caller does.
  local is_foreground = session.enter_foreground()
  local done = world:waiter()
  local co = world:spawn(function(...)
    outcome = { pcall(f, ...) }
    done.wake()
    if is_advancing then world:stop() end
  end, nil, ...)
  if is_foreground then session.on_interrupt = function() time_slice.cancel(co) end end
  if not must_advance then
    world:wait(done)
  else
    is_advancing = true
    local ok, problem = pcall(session.drive, function()
      advance(session, function() return outcome ~= nil end)
    end)
    is_advancing = false
    if not outcome then time_slice.cancel(co) end
    if not ok then error(problem, 0) end
    if not outcome then errors.raise("%s is cancelled, because the run has stopped", what) end
  end
  if not outcome[1] then error(outcome[2], 0) end
  return outcome[2]
end

return task
