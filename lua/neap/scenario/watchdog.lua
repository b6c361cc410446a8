-- Turns an endless loop in a run into a failure. csrc/bind/watchdog.c describes the mechanism.

local core = require "neap.core"
local errors = require "neap.base.errors"
local profile = require "jit.profile"

local watchdog = {}

--- The CPU seconds for which virtual time may stand still. An instant normally takes microseconds.
watchdog.seconds = 3

local YIELDS_PER_CHECK = 1000 -- Reading the CPU clock is a system call.
local CAUSES = { time = "virtual time stood still for %g s of CPU time",
  memory = "virtual time stood still while the memory kept growing",
  request = "a coroutine keeps calling neap.sleep(0); to poll for this long, give it a duration" }

local is_running = false

--- Calls `f`, which may use the other functions. Discards all compiled code before and after.
---@return any ... two results of `f`
function watchdog.enable(f, ...)
  if core.is_profiling() then return f(...) end
  -- Only the line mode puts a check into every loop. The interval is 23 days.
  profile.start("li2000000000", function() end)
  local ok, first, second = pcall(f, ...)
  profile.stop()
  if not ok then error(first, 0) end
  return first, second
end

local function call(seed, f)
  if is_running then errors.raise "scenario: cannot start inside a run of another scenario" end
  local was_compiling = jit.status()
  is_running = true
  local problem, cause, place, traceback = core.watchdog_call(watchdog.seconds,
    errors.source_prefix, ("neap: seed %d: endless loop in C code\n"):format(seed), f)
  is_running = false
  if was_compiling then jit.on() end
  if cause == "interrupted" then error(("interrupted! (at seed %d)"):format(seed), 0) end
  if problem and not cause then error(problem, 0) end
  return cause, place, traceback
end

--- Calls `f`, which performs or awaits a run. After Ctrl-C, raises an error that names the seed.
---@param seed integer
---@param f function
---@return any ... two results of `f`, or a failure of the kind "loop"
function watchdog.run(seed, f)
  local first, second
  local cause, place, traceback = call(seed, function() first, second = f() end)
  if not cause then return first, second end
  collectgarbage() -- The loop may have allocated a lot.
  place = place or "an unknown place outside your Lua code"
  return { kind = "loop", subject = place, summary = "endless loop at " .. place,
    detail = errors.trimmed(CAUSES[cause]:format(watchdog.seconds) .. (traceback or "")) }
end

--- Names the simulation of the current run.
---@param sim neap.Sim
function watchdog.watch(sim)
  local world, streaks = sim.world, {}
  core.watchdog_watch(sim.handle)
  -- Each neap.sleep(0) advances the time a little, so the timer takes such a loop for progress.
  function world.on_yield(ns)
    local now, streak = world:now(), streaks[coroutine.running()]
    if not streak or now > streak.last + 2 * ns then -- The factor allows for a drifting clock.
      streak = { count = 0 }
      streaks[coroutine.running()] = streak
    end
    streak.last, streak.count = now, streak.count + 1
    if streak.count % YIELDS_PER_CHECK > 0 then return false end
    streak.deadline = streak.deadline or os.clock() + watchdog.seconds
    return os.clock() > streak.deadline and core.watchdog_stop()
  end
end

--- Finds the user code that keeps a simulation busy. The simulation can then only be closed.
---@param sim neap.Sim
---@return string|nil place "file:line", if any runs at the current instant
function watchdog.locate(sim)
  local _, place = call(sim.seed, function()
    core.watchdog_watch(sim.handle)
    core.watchdog_stop()
    sim.world:drive(sim:now() + 1)
  end)
  return place
end

return watchdog
