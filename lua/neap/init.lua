-- Neap: reliable group communication, with protocol stacks composed in Lua.
--
--     local neap = require "neap"
--     neap.run(function()
--       local ann = neap.join("chat", { stack = "lan", name = "ann" })
--       ann:on("message", function(msg) print(msg.from, msg.body) end)
--       ann:send "hello"
--     end)
--
-- Most functions of the module are defined in api.lua. This file adds those that depend on the
-- REPL, which is loaded on demand.

if not package.loaded.jit then
  error("neap needs LuaJIT, but this is " .. _VERSION .. "; use luajit or busted --lua=luajit", 0)
end

local Options = require "neap.base.options"
local Run = require "neap.runtime.run"
local World = require "neap.runtime.world"
local errors = require "neap.base.errors"
local keys = require "neap.base.keys"
---@class Neap
local neap = require "neap.api"
local public = require "neap.base.public"
local quantity = require "neap.base.quantity"
local real = require "neap.runtime.real"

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
  local is_requested = real.is_repl_requested() or Run.repl_by_default
  if is_requested and options.repl == false then
    io.stderr:write "neap: --repl and NEAP_REPL have no effect: the program sets repl = false\n"
  end
  if options.repl ~= nil then
    return type(options.repl) ~= "boolean" and quantity.ns(options.repl) or options.repl
  end
  return is_requested
end

--- Options of neap.run and neap.start.
---@class neap.RunOptions: NeapStrict
---@field repl? boolean|neap.DurationLike Accept connections from `neap repl --attach`. A duration
---  also sets how long one chunk of input may block the process (default "2s"). Off by default,
---  unless the program was started with `neap run --repl` or NEAP_REPL=1.
---@field signals? boolean On SIGTERM or SIGINT, call the shutdown hooks, leave all groups and exit
---  the process. A second signal exits at once. A write to a closed socket fails instead of raising
---  SIGPIPE, and SIGHUP applies each channel's stack file again at that member.
---  On by default only under `neap run`.
---@field shutdown_timeout? neap.DurationLike Time limit for the shutdown hooks, and then again
---  for leaving the groups (default "5s"; 0 for none). If it expires, the remaining hooks are
---  skipped or the channels are closed, and neap.run raises an error.
---@field done? function Only for neap.start: called at the end, with the error that neap.run would
---  raise, or nil. Without it, an error is printed and the process exits with status 1.

local function new_run(operation, f, options, schema)
  if type(f) ~= "function" then
    errors.raise("%s: expected a function, got %s", operation, type(f))
  end
  options = Options.check(operation, options, schema)
  local repl = repl_setting(options)
  local timeout = math.min(quantity.limit(options.shutdown_timeout or "5s"), quantity.LONGEST)
  if World.current() or Run.active then
    errors.raise("%s: cannot be called inside neap.run, neap.start or a simulation", operation)
  end
  return Run.new(f, { signals = options.signals, shutdown_timeout = timeout,
    reload = function(channel) return require("neap.channel.apply").reload(channel) end,
    open_server = repl and function(world) require("neap.repl.server").open(world, repl) end })
end

--- Runs a function in a coroutine, with the real network and clock. Also runs luv's event loop, if
--- the program has loaded luv.
--- Returns when the function has returned, all channels are closed and no luv handle is active, or
--- after neap.stop(). An error in the function ends the run and is raised again. Unhandled errors
--- of callbacks and other coroutines are logged at once, and the first is raised at the end. In
--- every case, the shutdown hooks are called and open channels leave. Calls cannot be nested.
--- A forked child may exit without affecting its parent's members, but cannot use them.
---@api neap.run
---@param f function
---@param options? neap.RunOptions
---@return true ok
function neap.run(f, options)
  new_run("run", f, options, RUN_OPTIONS):wait()
  return true
end

--- Like neap.run, but returns at once. Neap then runs inside luv's event loop, when the program
--- calls `uv.run()`. Raises an error if luv is not installed.
---@api neap.start
---@param f function
---@param options? neap.RunOptions
---@return true ok
function neap.start(f, options)
  local found, problem = require("neap.runtime.luv").load()
  if not found then
    errors.raise("start: cannot load luv (Debian: lua-luv): %s", problem:match "[^\n]*")
  end
  new_run("start", f, options, START_OPTIONS):start(options and options.done)
  return true
end

for _, name in ipairs { "repl", "run", "start" } do
  neap[name] = public.wrap("neap." .. name, neap[name], neap)
end

return neap
