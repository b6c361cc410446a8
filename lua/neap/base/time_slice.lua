-- Lets long computations share the event loop of a running member.
--
-- Such code calls pause() in its loops. That does nothing except under time_slice.run, so the same
-- code also serves simulations and captures. Each pause is also a point of cancellation.

local time_slice = {}

local SLICE = 5e6 -- Nanoseconds of work between two pauses; short against any protocol timeout.

-- { world, deadline, waiter } by coroutine. A task refers to its coroutine, so only the frame of
-- time_slice.run keeps it alive, in case it is never resumed.
local tasks = setmetatable({}, { __mode = "kv" })
local running = 0 -- The number of tasks. Without any, pause() costs nothing in compiled code.

local cancelled = setmetatable({}, { __mode = "k" }) -- A set of coroutines.

--- Like world:wait, without results, but raises an error if the caller has been cancelled.
---@param world table
---@param waiter table
---@param limit? number timeout in nanoseconds
function time_slice.wait(world, waiter, limit)
  local co = coroutine.running()
  if not cancelled[co] then
    if tasks[co] then tasks[co].waiter = waiter end
    world:wait(waiter, limit)
  end
  if cancelled[co] then error("cancelled", 0) end
end

--- Makes the current and all later pauses and waits of a coroutine raise an error.
---@param co thread
function time_slice.cancel(co)
  cancelled[co] = true
  if tasks[co] and tasks[co].waiter then tasks[co].waiter.wake() end
end

--- Lets the event loop run if the caller is under time_slice.run and has used up its slice.
function time_slice.pause()
  if running == 0 then return end
  local task = tasks[coroutine.running() or tasks]
  if not task or task.world:now() < task.deadline or not task.world:can_wait() then return end
  time_slice.wait(task.world, task.world:waiter(), 1)
  task.deadline = task.world:now() + SLICE
end

local function finish(co, outer, _task, ok, ...)
  tasks[co], running = outer, running - 1
  if not ok then error((...), 0) end
  return ...
end

--- Calls f(...) and returns its results. Must be called in a coroutine of `world`.
---@param world table
---@param f function
function time_slice.run(world, f, ...)
  local co = coroutine.running()
  local outer, task = tasks[co], { world = world, deadline = world:now() + SLICE }
  tasks[co], running = task, running + 1
  return finish(co, outer, task, pcall(f, ...))
end

return time_slice
