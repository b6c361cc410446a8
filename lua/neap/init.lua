-- neap: reliable group communication whose stacks are composed in Lua.
--
--     local neap = require "neap"
--     neap.run(function()
--       local ann = neap.join("chat", { stack = "lan", name = "ann" })
--       ann:on("message", function(msg) print(msg.from, msg.body) end)
--       ann:send "hello"
--     end)

local Options = require "neap.base.options"
local World = require "neap.runtime.world"
local aliases = require "neap.base.aliases"
local input = require "neap.runtime.stdin"
local errors = require "neap.base.errors"
local neap = require "neap.api"
local quantity = require "neap.base.quantity"

-- The prompt, here and now, with the caller's locals (repl/here.lua); returns when it ends.
function neap.repl(sim) return require "neap.repl.here"(sim) end

-- May a prompt be attached to this run (repl/door.lua)?  Only if somebody asks for it: the script
-- with { repl = true }, or who starts it with `neap run --repl` or NEAP_REPL=1.  A time in
-- place of true: so long what is typed there may hold the members up.
local function has_door(options)
  options = aliases.translate(aliases.options.run, options)
  options = Options.check("run", options, { repl = "any" })
  if options.repl ~= nil then
    return type(options.repl) ~= "boolean" and quantity.ns(options.repl) or options.repl
  end
  return (aliases.getenv "NEAP_REPL" or "") ~= "" or require("neap.repl.server").wanted
end

-- Runs f in the real world until it has returned and no channel is open, or until neap.stop().
-- Raises what f raised.  { repl = true }: a prompt can be attached to it.
function neap.run(f, options)
  if type(f) ~= "function" then errors.raise("run takes a function") end
  local with_door = has_door(options)
  if World.current() then errors.raise("neap.run is called inside a world already") end
  local world = require("neap.runtime.real").new()
  local door = with_door and require("neap.repl.server").open(world, with_door)
  local ended, problem, raised = false, nil, false
  world:spawn(function()
    f()
    ended = true
  end, function(value, way)
    ended, raised, problem = true, true, value
    errors.rethrown = { value = value, traceback = way } -- Raised again, it has lost its traceback.
  end)
  local result = world:drive(math.huge, false, function()
    input.poll(world)
    return raised or (ended and world.open == 0)
  end)
  if door then door:close() end
  world:finish()
  if raised then error(problem, 0) end
  if result == "idle" and not ended then
    error("neap.run: its function waits for something that cannot happen any more", 0)
  end
  world:raise_violations()
  return true
end

return neap
