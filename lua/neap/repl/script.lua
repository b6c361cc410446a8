-- script: what was typed at a prompt of simulated members, as a Lua file or as a spec of busted.
--
--     local script = require "neap.repl.script"
--     script.run({ stack = "lan", nodes = "ann,bob", seed = 6 }, function()
--       ann:send "hello"                                         what was typed, in order
--       run "7ms"
--       meanwhile(function() ann:send("x", { rsvp = true }) end) it waited, others went on
--       try(function() ann:nonsense() end)                       it failed
--     end)

local errors = require "neap.base.errors"
local save = require "neap.repl.save"
local simulated = require "neap.repl.simulated"

local script = {}

--- Runs a saved REPL script in a new simulated session. Raises the errors of `f`.
---@param options table the options of the original session: stack, nodes, group, seed, loss
---@param f function runs with the globals of the REPL, plus `try` and `meanwhile`
---@return table session its simulation is still open
function script.run(options, f)
  local session, problem = simulated(options)
  if not session then errors.raise("%s", problem) end
  return save.execute(session, f)
end

return script
