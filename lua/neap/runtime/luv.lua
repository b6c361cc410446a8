-- Runs a real world inside luv's event loop, for both neap.run and neap.start.
--
-- luv's loop is the one that blocks. It watches the world's epoll descriptor, which covers all of
-- Neap's sockets and its timerfd. Three handles connect the two:
--
--   poll     Runs one iteration of the world when the descriptor is readable.
--   prepare  Just before luv blocks, runs one iteration if callbacks have created work, and sets
--            the timerfd to the next deadline.
--   idle     Keeps luv from blocking while the world has more work.
--
-- Every iteration of either loop is bounded, so neither starves the other.

local core = require "neap.core"

local luv = {}

local function ignore() end

--- Makes it safe to load luv in one of Neap's coroutines. Under LuaJIT, luv runs its callbacks on
--- the thread that loaded it, even when that is suspended or has been freed. Until the returned
--- function is called, `require "luv"` makes luv use the caller's thread instead.
---@return function restore
function luv.intercept_require()
  local thread, previous = core.current_thread(), package.preload.luv
  local function restore() package.preload.luv = previous end
  function package.preload.luv()
    restore()
    package.loaded.luv = nil -- Otherwise `require` reports a cycle.
    local uv = require "luv"
    luv.thread = thread -- Keeps it alive.
    core.luv_set_thread(uv.run, thread)
    return uv
  end
  return restore
end

--- Like pcall(require, "luv"). In a coroutine, which may be suspended or freed later, this gives
--- luv a thread of its own for its callbacks.
---@return boolean found
---@return any module or the error
function luv.load()
  if package.loaded.luv or not coroutine.running() then return pcall(require, "luv") end
  luv.thread = coroutine.create(pcall)
  return select(2, coroutine.resume(luv.thread, require, "luv"))
end

local own_handles = setmetatable({}, { __mode = "k" }) -- A set.
local filtered_walk

-- Makes uv.walk skip a handle, as it skips libuv's internal ones. Programs commonly shut down by
-- closing every handle that it finds, which would disconnect the world before it can leave.
local function hide(uv, handle)
  own_handles[handle] = true
  if uv.walk == filtered_walk then return handle end
  local walk = uv.walk
  function filtered_walk(f)
    return walk(function(found) if not own_handles[found] then f(found) end end)
  end
  uv.walk = filtered_walk
  return handle
end

--- Adds a world to luv's event loop. The program must have loaded luv.
---@param world table
---@param is_finished function Called after each iteration as `is_finished(is_luv_idle, is_idle)`.
---  `is_luv_idle()` tests whether the program has no active luv handle or request, and `is_idle` is
---  true if the world has nothing to wait for. A true result removes the world from luv's loop.
---@param on_finished function called after that
---@return function detach removes the world from luv's loop, unless that has been done
---@return function is_closed tests whether the handles have been closed, here or by the program
function luv.attach(world, is_finished, on_finished)
  local uv = package.loaded.luv
  world.uses_luv = true
  local poll = hide(uv, assert(uv.new_poll(core.loop_fd(world.handle))))
  local prepare, idle = hide(uv, uv.new_prepare()), hide(uv, uv.new_idle())

  local function is_closed() return poll:is_closing() end

  local function is_luv_idle()
    poll:unref()
    local alive = uv.loop_alive()
    poll:ref()
    return not alive
  end

  -- This only stops the handles. The loop may never run again, and luv crashes at exit if a close
  -- is still pending.
  local function detach()
    if is_closed() then return end
    poll:stop()
    prepare:stop()
    idle:stop()
  end

  local function check(is_idle)
    if is_closed() then return true end
    if not is_finished(is_luv_idle, is_idle) then return false end
    poll:close()
    prepare:close()
    idle:close()
    on_finished()
    return true
  end

  -- world.driving is set if one of the world's own coroutines has called uv.run.
  poll:start("r", function()
    if world.driving then return end
    world:poll()
    check(false)
  end)
  prepare:start(function()
    if world.driving then return end
    if world:arm() == "work" then world:poll() end
    if check(world:arm() == "idle") then return end
    if world:arm() == "work" then idle:start(ignore) else idle:stop() end
  end)
  prepare:unref()
  idle:unref()
  return detach, is_closed
end

return luv
