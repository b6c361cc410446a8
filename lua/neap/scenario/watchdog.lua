-- Turns an endless loop in a run into a failure. csrc/bind/watchdog.c describes the mechanism.

local core = require "neap.core"
local errors = require "neap.base.errors"
local profile = require "jit.profile"

local watchdog = {}

--- The CPU seconds for which virtual time may stand still. The work of one instant of virtual time
--- normally takes microseconds.
watchdog.seconds = 3

-- See watchdog.on_send.
local BURST_SENDS, MAX_BURST_SENDS, BURST_SECONDS = 1000, 1e6, 30
local CAUSES = { memory = "virtual time hardly advanced while the memory kept growing",
  time = "virtual time hardly advanced in %g s of CPU time; look for a loop, a message storm, or a "
    .. "timer or sleep that needs a longer duration" }

local is_enabled, is_running = false, false

--- Calls `f` in a state in which compiled loops can be stopped, as watchdog.run requires. Discards
--- all compiled code before and after.
---@return any ... two results of `f`
function watchdog.enable(f, ...)
  if is_enabled then return f(...) end
  local restore = profile.stop
  if core.is_profiling() then
    -- The user's profiler is running, perhaps in a mode in which compiled loops ignore SIGPROF.
    -- Only interpreted code can then be stopped.
    restore = jit.status() and jit.on or jit.off
    jit.off()
    jit.flush()
  else
    -- Only in the profiler's line mode ("l") does every compiled loop check for SIGPROF. The
    -- interval ("i") is 23 days, so that the signal comes from the watchdog alone.
    profile.start("li2000000000", function() end)
  end
  is_enabled = true
  local ok, first, second = pcall(f, ...)
  is_enabled = false
  restore()
  if not ok then error(first, 0) end
  if second == nil then return first end
  return first, second
end

--- Calls `f` under the watchdog. `f` performs a run, or waits for a worker process that does. After
--- Ctrl-C, raises an error that names the seed.
---@param seed integer
---@param f function
---@return any ... two results of `f`, or a failure of the kind "loop"
function watchdog.run(seed, f)
  if is_running then errors.raise "scenario: cannot start inside a run of another scenario" end
  local was_compiling = jit.status()
  local first, second
  is_running = true
  local problem, cause, place, traceback = core.watchdog_call(watchdog.seconds,
    ("neap: seed %d: endless loop in C code\n"):format(seed),
    function() first, second = f() end)
  is_running = false
  if was_compiling then jit.on() end
  if cause == "interrupted" then error(("interrupted! (at seed %d)"):format(seed), 0) end
  if problem and not cause then error(problem, 0) end
  if not cause then return first, second end
  collectgarbage() -- The loop may have allocated a lot.
  local subject = place or "an unknown place outside your Lua code"
  return { kind = "loop", place = place, subject = subject, summary = "endless loop at " .. subject,
    detail = CAUSES[cause]:format(watchdog.seconds) .. (traceback or "") }
end

--- Names the simulation of the current run, and restarts the limit.
---@param sim? neap.Sim nil for the steps of a group (group.lua), which have no virtual time
---@param extra_seconds? number math.huge pauses the watchdog, and a negative number ends the run
function watchdog.watch(sim, extra_seconds)
  core.watchdog_watch(sim and sim.handle, extra_seconds or 0)
end

--- A scenario may send so many messages at one instant that it looks like an endless loop. Every
--- BURST_SENDS sends therefore extend the limit. A real loop may send too, so the extensions end
--- at MAX_BURST_SENDS.
---@param sim neap.Sim
---@param count integer the number of sends in this run so far
function watchdog.on_send(sim, count)
  if count % BURST_SENDS == 0 and count <= MAX_BURST_SENDS then
    watchdog.watch(sim, BURST_SECONDS)
  end
end

return watchdog
