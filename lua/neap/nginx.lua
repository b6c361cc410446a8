-- Runs Neap in a worker of nginx, with its module for Lua.
--
-- nginx cannot watch a foreign descriptor for Lua code. A timer therefore alternates between
-- neap.step and a wait for neap.fd in a thread pool. A request hands its work to a coroutine of
-- Neap and waits on a semaphore, so a request that is aborted leaves nothing half done.
--
-- With its thread cache, nginx reuses the Lua thread of a request that has ended, without closing
-- its upvalues. A closure that has outlived the request, such as the function of member:await or a
-- handler that it has registered, then uses the locals of the next request. Lua code can neither
-- close upvalues nor keep a thread from the cache, so no member starts while the cache does that.
--
-- A worker that was told to quit exits once it has no timer left. A light thread keeps one running,
-- and stops the runs when it is the only one: the worker stays a member while it serves requests.

local Options = require "neap.base.options"
local World = require "neap.runtime.world"
local errors = require "neap.base.errors"
local ffi = require "ffi"
local introspect = require "neap.runtime.introspect"
local keys = require "neap.base.keys"
local loop = require "neap.runtime.loop"
local neap = require "neap"
local public = require "neap.base.public"

-- nginx exports these for its dynamic modules. The aliases avoid conflicts with other libraries.
ffi.cdef [[
intptr_t neap_ngx_no_timers_left(void) asm("ngx_event_no_timers_left");
extern int neap_ngx_argc asm("ngx_argc");
extern char **neap_ngx_os_argv asm("ngx_os_argv");
]]

local ngx = package.loaded.ngx
local has_exdata, exdata = pcall(require, "thread.exdata") -- The request of a Lua thread.
local NO_REQUEST = ffi.cast("void *", 0)

local STATE = {} -- The key of the fields of a member.
local OPTIONS = { repl = "any", shutdown_timeout = "any", done = "function" }
local THREAD_POOL = "neap"
-- How often the timer and the waiting thread look up. It bounds the delay of a worker's exit.
local TICK_MS = 200
-- How long a request waits for the start function, in seconds. A guess: several times the time that
-- the first member needs to found a group.
local START_TIMEOUT = 5
local LONG_WAIT = 60 -- A semaphore needs a time limit, in seconds.

local WAIT_ADVICE = "cannot be called directly in a request; "
  .. "use the methods of the result of neap.nginx.start"
local THREAD_CACHE_REFUSAL = "nginx.start: nginx.conf needs `lua_thread_cache_max_entries 0;` in "
  .. "its http block; with the thread cache, a function that outlives its request uses the local "
  .. "variables of another request"

---@class NeapNginx
local nginx = {}

local has_checked_environment = false
local keeps_upvalues = false -- A closure keeps its variables when its request ends.

-- Unlike the other functions of ngx, these two crash the worker if the caller has no request.
local function require_request(functions, name)
  local f = functions[name]
  functions[name] = f and function(...)
    if exdata() == nil then error("no request found", 2) end
    return f(...)
  end
end

if ngx and has_exdata then
  require_request(ngx, "flush")
  require_request(ngx.req, "socket")
end

-- ---- The event loop -----------------------------------------------------------------------------

-- Lua layers and log sinks run on the calling thread; see base/coroutine.lua.
local function step_without_request()
  local request = exdata()
  exdata(NO_REQUEST)
  local ok, problem = errors.pcall(neap.step)
  exdata(request)
  if not ok then neap.log.error(problem) end
  return loop.active ~= nil
end

local function list_runs() return loop.active and loop.active.world.runs or {} end

local function stop_at_exit()
  while true do
    ngx.sleep(TICK_MS / 1000)
    if ngx.worker.exiting() and ffi.C.neap_ngx_no_timers_left() == ngx.OK then
      for _, run in ipairs(list_runs()) do run:stop "exit" end
    end
  end
end

-- Returns the reason if the thread pool cannot be used. The caller then polls.
local function wait_for_work(timeout_ms)
  local ok, problem = ngx.run_worker_thread(THREAD_POOL, "neap.runtime.nginx_poll", "wait",
    neap.fd(), timeout_ms)
  if ok then return nil end
  ngx.sleep(0.001)
  return problem
end

local function drive(_, is_intact)
  keeps_upvalues = is_intact()
  local exit_watcher = ngx.thread.spawn(stop_at_exit)
  local problem = wait_for_work(0)
  for _, run in ipairs(problem and list_runs() or {}) do
    run:fail(("nginx.start: %s; nginx.conf needs `thread_pool %s threads=1;`")
      :format(problem, THREAD_POOL))
  end
  while step_without_request() do wait_for_work(TICK_MS) end
  loop.has_nginx_timer = false
  ngx.thread.kill(exit_watcher)
end

-- Ends its timer as ngx.exit ends a request, so that `drive` can see what becomes of an upvalue.
-- The new timer takes a thread from the cache, which therefore has room for this one.
local function probe_and_drive()
  local marker = STATE
  neap.assert(ngx.timer.at(0, drive, function() return marker == STATE end))
  ngx.exit(ngx.OK) -- Not a tail call, which would close the upvalue.
end

-- nginx empties the environment of its workers, except for the variables of `env` directives. The
-- original one still follows the arguments of the process (System V ABI).
local function warn_of_removed_variables()
  local entry = ffi.C.neap_ngx_os_argv + ffi.C.neap_ngx_argc + 1
  while entry[0] ~= nil do
    local name = ffi.string(entry[0]):match "^(NEAP_[%w_]+)=."
    if name and not os.getenv(name) then
      neap.log.warning(("%s has no effect, because nginx has removed it; add `env %s;` to "
        .. "nginx.conf"):format(name, name), { event = "environment" })
    end
    entry = entry + 1
  end
end

-- ---- Requests -----------------------------------------------------------------------------------

--- The result of nginx.start, through which requests use Neap. `send`, `call` and `await` suspend
--- the request, but not the worker, so they raise an error in a phase that cannot wait, such as
--- log_by_lua. If the start function has not returned, they first wait for it, and fail with
--- "not joined" after 5 s. An option `timeout` counts from the end of that wait.
--- Once the run has ended, they fail with "closed".
---@class neap.NginxMember
local Member = {}
Member.__index = Member

local function pack(...) return { n = select("#", ...), ... } end

local function new_semaphore() return require("ngx.semaphore").new() end

local function check_can_wait(semaphore)
  local ok, _, problem = pcall(semaphore.wait, semaphore, 0)
  if ok and problem == "timeout" then return end
  errors.raise("cannot wait for Neap in the phase '%s' of nginx; a request can, and so can a "
    .. "function of ngx.timer.at", ngx.get_phase())
end

local function release_starters(state)
  local waiting = -state.started:count()
  if waiting > 0 then state.started:post(waiting) end
end

local function run_job(job, ...)
  job.results = pack(pcall(job.f, job.state.value, ...))
  job.state.pending[job.finished] = nil
  job.finished:post()
end

-- Calls f(result of the start function, ...) in a coroutine of Neap, and suspends the request.
local function await(state, f, ...)
  if World.current() then
    errors.raise "await: this is a coroutine of Neap already; use the channel directly"
  end
  local finished = new_semaphore()
  check_can_wait(finished)
  if not (state.is_started or state.end_reason or state.started:wait(START_TIMEOUT)) then
    return nil, "not joined", "the function of nginx.start has not returned yet"
  end
  local job = { state = state, f = f, finished = finished }
  local is_running = state.run:spawn(run_job, job, ...)
  if is_running then
    state.pending[finished] = true
    step_without_request() -- Saves a round through the thread pool.
    repeat until finished:wait(LONG_WAIT)
  end
  local results = job.results
  if not results then return nil, "closed", state.end_reason or "the member is leaving" end
  if results[1] then return unpack(results, 2, results.n) end
  local unlocated = type(results[2]) == "string" and results[2]:match "^%?: (.*)"
  if unlocated then errors.raise("%s", unlocated) end -- Only the request has the caller's frame.
  error(results[2], 0)
end

--- Calls a function in a coroutine of Neap, where it may wait, and returns its results. An error is
--- raised again in the request. The function has no access to the request.
--- It keeps running if the request ends.
---
---     local value = member:await(function(map) return map:get "tea" end)
---@api member:await
---@param f (fun(started: any): ...) called with the result of the start function
---@return any ... the results of `f`, or `nil, code, detail`
function Member:await(f)
  if type(f) ~= "function" then errors.raise("await: expected a function, got %s", type(f)) end
  return await(self[STATE], f)
end

local function method_of(channel, name)
  if introspect.is_channel(channel) then return channel[name] end
  errors.raise("%s: the function of nginx.start has returned no channel; use member:await", name)
end

local function call_method(channel, name, ...) return method_of(channel, name)(channel, ...) end

--- Like channel:send, for the channel that the start function has returned.
---@api member:send
---@param body string|table<any, any>|number|nil
---@param options? neap.SendOptions
---@return any ... the results of channel:send
function Member:send(body, options)
  return await(self[STATE], call_method, "send", body, options)
end

--- Like channel:call, for the channel that the start function has returned.
---@api member:call
---@param to string|string[]|nil
---@param name string|nil
---@param args any
---@param options? neap.CallOptions
---@return any ... the results of channel:call
function Member:call(to, name, args, options)
  return await(self[STATE], call_method, "call", to, name, args, options)
end

--- Like channel:view, for the channel that the start function has returned. Unlike the other
--- methods it never waits, so any phase may call it.
---@api member:view
---@return neap.View|nil view nil until the start function has returned, and once the run has ended
function Member:view()
  local state = self[STATE]
  if not state.is_started or state.end_reason then return nil end
  return method_of(state.value, "view")(state.value)
end

public.class(Member, "member")

-- ---- Starting -----------------------------------------------------------------------------------

local function check_worker()
  if not ngx then errors.raise "nginx.start: this is not nginx; use neap.run or neap.start" end
  if not (has_exdata and ngx.run_worker_thread) then
    errors.raise("nginx.start: needs OpenResty's LuaJIT, lua-nginx-module 0.10.21 or later, and "
      .. "an nginx that was built with threads")
  end
  local phase = ngx.get_phase()
  if loop.has_nginx_timer or phase == "init_worker" or phase == "timer" then return end
  errors.raise("nginx.start: must be called in a worker, from init_worker_by_lua, and needs "
    .. "lua_code_cache on; this is the phase '%s'", phase)
end

local function on_end(state, problem)
  state.end_reason = problem and errors.text(problem):match "[^\n]*" or "the run has ended"
  release_starters(state)
  for finished in keys.each(state.pending) do finished:post() end -- any order: independent
end

local function log_failure(problem)
  if problem then neap.log.error(errors.text(problem), { event = "run_failed" }) end
end

--- Like neap.start, in a worker of nginx. Call it from init_worker_by_lua; nginx.conf needs
--- `thread_pool neap threads=1;` and `lua_thread_cache_max_entries 0;`, or else the run fails
--- before it calls `f`, and the error log and each request get the reason. With its thread cache,
--- nginx would give the local variables of the next request to a function of member:await whose
--- request has ended. The module is `neap.nginx`.
--- When nginx reloads or quits, the run stops with the reason "exit" after the worker's last
--- request. In `f` and in handlers, a function of `ngx` that needs a request raises an error.
---@api nginx.start
---@param f (fun(): ...) The main function. It joins, and returns what requests need, such as a
---  channel.
---@param options? neap.RunOptions except `signals`
---@return neap.NginxMember member
function nginx.start(f, options)
  if type(f) ~= "function" then
    errors.raise("nginx.start: expected a function, got %s", type(f))
  end
  options = keys.copy(Options.check("nginx.start", options, OPTIONS))
  check_worker()
  local state, done = { started = new_semaphore(), pending = {} }, options.done or log_failure
  function options.done(problem)
    on_end(state, problem)
    done(problem)
  end
  if not has_checked_environment then warn_of_removed_variables() end
  has_checked_environment = true
  if not loop.has_nginx_timer then neap.assert(ngx.timer.at(0, probe_and_drive)) end
  loop.has_nginx_timer = true
  state.run = neap.start(function()
    if not keeps_upvalues then return nil, "config", THREAD_CACHE_REFUSAL end
    local value, code, detail = f()
    if value == nil and code then return nil, code, detail end
    state.value, state.is_started = value, true
    release_starters(state)
  end, options)
  loop.active.world.wait_advice = WAIT_ADVICE
  return setmetatable({ [STATE] = state }, Member)
end

return public.module(nginx, "nginx")
