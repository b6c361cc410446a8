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
local coroutine = require "neap.base.coroutine"

local luv = {}

local function ignore() end

--- Makes it safe to load luv in one of Neap's coroutines. Under LuaJIT, luv runs its callbacks on
--- the thread that loaded it, even when that is suspended or has been freed. Until the returned
--- function is called, `require "luv"` makes luv use the caller's thread instead.
---@param on_load? function Called once luv is loaded. The caller's thread may have been suspended
---  by then, so if it is a coroutine, luv gets a thread of its own.
---@return function restore
function luv.intercept_require(on_load)
  local thread, previous = core.current_thread(), package.preload.luv
  if on_load and coroutine.running() then thread = coroutine.create(pcall) end
  local function restore() package.preload.luv = previous end
  function package.preload.luv()
    restore()
    package.loaded.luv = nil -- Otherwise `require` reports a cycle.
    local uv = require "luv"
    luv.thread = thread -- Keeps it alive.
    core.luv_set_thread(uv.run, thread)
    if on_load then on_load() end
    return uv
  end
  return restore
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
---@return function detach removes the world from luv's loop, unless that has been done
---@return function is_closed tests whether that has been done, or the program has closed a handle
function luv.attach(world, is_finished)
  local uv = package.loaded.luv
  world.wait_advice = "cannot be called directly in a luv callback or the main chunk; "
    .. "call it inside neap.spawn(function() ... end), or run:spawn after neap.start"
  local poll = hide(uv, assert(uv.new_poll(core.loop_fd(world.handle))))
  local prepare, idle = hide(uv, uv.new_prepare()), hide(uv, uv.new_idle())
  local is_checking, is_detached = false, false

  local function is_closed() return is_detached or poll:is_closing() end

  local function is_luv_idle()
    poll:unref()
    local alive = uv.loop_alive()
    poll:ref()
    return not alive
  end

  -- Outside `check`, this only stops the handles. The loop may never run again, and luv crashes at
  -- exit if a close is still pending. A forked child shares luv's epoll set with its parent, so it
  -- must not stop the poll handle.
  local function detach()
    if is_closed() then return end
    is_detached = true
    poll:unref()
    for _, handle in ipairs { prepare, idle, not world:is_inherited() and poll or nil } do
      if is_checking then handle:close() else handle:stop() end
    end
  end

  local function check(is_idle)
    if is_closed() then return true end
    is_checking = true
    local finished = is_finished(is_luv_idle, is_idle)
    if finished then detach() end
    is_checking = false
    return finished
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
