-- Neap: reliable group communication, with protocol stacks composed in Lua.
--
--     local neap = require "neap"
--     neap.run(function()
--       local ann = neap.join("chat", { stack = "lan", name = "ann" })
--       ann:on("message", function(msg) print(msg.from, msg.body) end)
--       ann:send "hello"
--     end)
--
-- Most functions of the module are defined in api.lua. This file adds the two that depend on the
-- REPL, which is loaded on demand.

local Options = require "neap.base.options"
local World = require "neap.runtime.world"
local aliases = require "neap.base.aliases"
local errors = require "neap.base.errors"
local metrics = require "neap.runtime.metrics"
local neap = require "neap.api"
local quantity = require "neap.base.quantity"
local real = require "neap.runtime.real"
local stdin = require "neap.runtime.stdin"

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
  options = Options.check("run", aliases.translate(aliases.options.run, options), { repl = "any" })
  if options.repl ~= nil then
    return type(options.repl) ~= "boolean" and quantity.ns(options.repl) or options.repl
  end
  return (aliases.getenv "NEAP_REPL" or "") ~= "" or require("neap.repl.server").enabled_by_flag
end

--- Options of neap.run.
---@class neap.RunOptions
---@field repl? boolean|string Accept connections from `neap repl --attach`. A duration also sets
---  how long one chunk of input may block the process (default "2s"). Off by default, unless the
---  program was started with `neap run --repl` or NEAP_REPL=1.

--- Runs a function in a coroutine, with the real network and clock.
--- Returns when the function has returned and all channels are closed, or after neap.stop(). An
--- error in the function ends the run and is raised again. Unhandled errors of callbacks and other
--- coroutines are printed at once, and the first is raised at the end. Calls cannot be nested.
---@api neap.run
---@param f function
---@param options? neap.RunOptions
---@return true ok
function neap.run(f, options)
  if type(f) ~= "function" then errors.raise("run: expected a function, got %s", type(f)) end
  local repl = repl_setting(options)
  if World.current() then errors.raise "run: cannot be called inside neap.run or a simulation" end
  local world = real.new()
  metrics.serve_if_requested(world)
  local server = repl and require("neap.repl.server").open(world, repl)
  local ended, problem, raised = false, nil, false
  world:spawn(function()
    f()
    ended = true
  end, function(value, traceback)
    ended, raised, problem = true, true, value
    -- Raising the value again below loses the original traceback, so save it for the CLI.
    errors.rethrown = { value = value, traceback = traceback }
  end)
  local result = world:drive(math.huge, false, function()
    stdin.poll(world)
    return raised or (ended and world.open_channels == 0)
  end)
  if server then server:close() end
  world:finish()
  if raised then error(problem, 0) end
  if result == "idle" and not ended then
    error("neap.run: deadlock: the main function is waiting, but no timer or I/O is pending", 0)
  end
  world:raise_errors()
  return true
end

return neap
