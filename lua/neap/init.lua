-- Neap: reliable group communication, with protocol stacks composed in Lua.
--
--     local neap = require "neap"
--     neap.run(function()
--       local ann = neap.join("chat", { stack = "lan", name = "ann" })
--       ann:on("message", function(msg) print(msg.from, msg.body) end)
--       ann:send "hello"
--     end)
--
-- Most functions of the module are defined in api.lua. This file adds those that start and
-- drive the event loop, because they depend on the REPL, which is loaded on demand.

if not package.loaded.jit then
  error("neap needs LuaJIT, but this is " .. _VERSION .. "; use luajit or busted --lua=luajit", 0)
end

local Options = require "neap.base.options"
local World = require "neap.runtime.world"
local errors = require "neap.base.errors"
local keys = require "neap.base.keys"
local loop = require "neap.runtime.loop"
---@class Neap
local neap = require "neap.api"
local public = require "neap.base.public"
local quantity = require "neap.base.quantity"
local real = require "neap.runtime.real"
local timeline = require "neap.channel.timeline"

local RUN_OPTIONS = { repl = "any", signals = "boolean", shutdown_timeout = "any" }
local START_OPTIONS = keys.copy(RUN_OPTIONS)
START_OPTIONS.done = "function"

--- Opens a REPL at the point of the call and returns when the user quits.
--- The REPL can read and assign the caller's local variables. A real group keeps running in the
--- meantime; in a simulation, time advances only on command.
---@api neap.repl
---@param sim? neap.Sim the simulation to control
function neap.repl(sim) return require "neap.repl.here"(sim) end

-- Interprets the `repl` option of neap.run. Returns true or false for whether to accept REPL
-- connections. If the option is a duration, returns it in nanoseconds: connections are accepted,
-- and one REPL input may block the process for that long.
local function repl_setting(options)
  local is_requested = real.is_repl_requested() or loop.repl_by_default
  if is_requested and options.repl == false then
    io.stderr:write "neap: --repl and NEAP_REPL have no effect: the program sets repl = false\n"
  end
  if options.repl ~= nil then
    return type(options.repl) ~= "boolean" and quantity.ns(options.repl) or options.repl
  end
  return is_requested
end

--- Options of neap.run and neap.start. `repl` and `signals` concern the process: once a run has
--- turned one on, it applies to all runs until the last has ended.
---@class neap.RunOptions: NeapStrict
---@field repl? boolean|neap.DurationLike Accept connections from `neap repl --attach`. A duration
---  also sets how long one chunk of input may block the process (default "2s"). Off by default,
---  unless the program was started with `neap run --repl` or NEAP_REPL=1.
---@field signals? boolean On SIGTERM or SIGINT, call the shutdown hooks, leave all groups and exit
---  the process; also if a write to standard output or error finds no reader. Only a second SIGINT
---  exits at once. A write to a closed socket fails instead of raising SIGPIPE, and SIGHUP applies
---  each channel's stack file again at that member.
---  On by default only under `neap run`.
---@field shutdown_timeout? neap.DurationLike Time limit for the shutdown hooks, and then again
---  for leaving the groups; 0 for none. By default the hooks have 5 s, not counting a leave, and
---  each leave has its own limit. If it expires, the remaining hooks are skipped or the channels
---  are closed, and neap.run raises an error. It is not simulated.
---@field done? fun(problem: any) Only for neap.start: called at the end, with the error that
---  neap.run would raise, or nil. Without it, the error is logged; only `neap run` then exits, with
---  status 1.

local NGINX_ADVICE = "in nginx, call require(\"neap.nginx\").start from init_worker_by_lua instead"

-- Checks the arguments of neap.run or neap.start, and returns its LoopOptions.
local function check_arguments(operation, f, options, schema)
  if type(f) ~= "function" then
    errors.raise("%s: expected a function, got %s", operation, type(f))
  end
  options = Options.check(operation, options, schema)
  local repl = repl_setting(options)
  local timeout = options.shutdown_timeout
    and math.min(quantity.limit(options.shutdown_timeout), quantity.LONGEST)
  return { signals = options.signals, shutdown_timeout = timeout, done = options.done,
    reload = function(channel)
      local level, text = require("neap.channel.apply").reload(channel)
      timeline.log(channel, level, "reload", ("SIGHUP: %s: %s"):format(channel.name, text))
    end,
    open_server = repl and function(world) require("neap.repl.server").open(world, repl) end }
end

-- Returns a function that calls `main`, and raises an error if that returns `nil, code, detail`.
local function raising_failures(main)
  return function()
    local result, code, detail = main()
    if result ~= nil or not code then return end
    error(detail and ("%s: %s"):format(code, detail) or code, 0)
  end
end

--- Runs a function in a coroutine, with the real network and clock. Also runs luv's event loop, if
--- the program has loaded luv.
--- Returns when the function has returned, all channels are closed and no luv handle is active, or
--- after neap.stop(). An error in the function ends the run and is raised again. Unhandled errors
--- of callbacks and other coroutines are logged at once, and the first is raised at the end. In
--- every case, the shutdown hooks are called, and then open channels leave as with channel:leave.
--- All of them finish their handlers before any refuses sends. If such a leave fails, that is
--- raised too. Calls cannot be nested.
--- A forked child may exit without affecting its parent's members, but cannot use them.
---@api neap.run
---@param f (fun(): ...) The main function. Returning `nil, code, detail` counts as an error.
---@param options? neap.RunOptions
---@return true ok
function neap.run(f, options)
  options = check_arguments("run", f, options, RUN_OPTIONS)
  if World.program() then return World.program():run(raising_failures(f)) end
  if package.loaded.ngx then errors.raise("run: this would block the worker; %s", NGINX_ADVICE) end
  loop.drop_inherited()
  if World.current() or loop.active then
    errors.raise "run: cannot be called inside neap.run, neap.start or a simulation"
  end
  loop.run(raising_failures(f), options)
  return true
end

--- One call of neap.start. It owns the channels, coroutines and hooks that its code creates.
---@class neap.Run
local RunHandle = {}
RunHandle.__index = RunHandle
local RUN = {} -- The key of its Run.

--- Like neap.spawn, for a coroutine of this run. Use it in a callback of the host.
---@api run:spawn
---@param f fun(...: any)
---@param ... any arguments for `f`
---@return true|nil ok
---@return neap.ErrorCode? code "closed" if the run is leaving its groups or has ended
---@return string? detail
function RunHandle:spawn(f, ...)
  if type(f) ~= "function" then
    errors.raise("spawn: the first argument must be a function, got %s", type(f))
  end
  if self[RUN].cancelled then return nil, "closed", "the run has ended" end
  self[RUN]:spawn(f, nil, ...)
  return true
end

--- Starts the shutdown of this run, unless it has started. Other runs continue. Does not yield; the
--- option `done` of neap.start reports the end.
---@api run:stop
function RunHandle:stop() self[RUN]:stop() end

public.class(RunHandle, "run")

--- Like neap.run, but returns at once, for a program that has its own event loop.
--- If the program loads luv, as Neovim does, luv's loop drives Neap. Any other loop uses neap.fd
--- and neap.step. Several plug-ins may each call this function: they share the event loop, and an
--- error or neap.stop ends only the run in which it occurs. A forked child gets its own loop.
---@api neap.start
---@param f (fun(): ...) The main function. The run fails if it raises or returns `nil, code,
---  detail`.
---@param options? neap.RunOptions
---@return neap.Run run
function neap.start(f, options)
  options = check_arguments("start", f, options, START_OPTIONS)
  if package.loaded.ngx and not loop.has_nginx_timer then
    errors.raise("start: %s", NGINX_ADVICE)
  end
  loop.drop_inherited()
  local world, active = World.current(), loop.active
  if active and active.is_blocking or world and not world.runs[1] then
    errors.raise "start: cannot be called inside neap.run or a simulation"
  end
  return setmetatable({ [RUN] = loop.start(raising_failures(f), options) }, RunHandle)
end

--- Returns a descriptor that is readable whenever neap.step has work, including timers. Watch it
--- level-triggered, and never read or close it. It is the same for all runs of the process, and
--- may be obtained before the first. A forked child must call this function again.
---
---     neap.start(main)
---     while neap.step() do wait_until_readable(neap.fd()) end
---@api neap.fd
---@return integer fd
function neap.fd() return loop.fd() end

--- Does the pending work of the runs of neap.start, and calls their handlers. Never blocks, and
--- leaves the rest for the next call once handlers have taken about 5 ms. A program that does not
--- watch neap.fd, such as a game, can call it in each frame. Raises an error inside Neap's own
--- coroutines and handlers.
---@api neap.step
---@return boolean is_active false if no run is left
function neap.step() return loop.step() end

for _, name in ipairs { "fd", "repl", "run", "start", "step" } do
  neap[name] = public.wrap("neap." .. name, neap[name], neap)
end

return neap
