-- Runs the scripts that the REPL command `save` generates. A script looks like this:
--
--     local script = require "neap.repl.script"
--     script.run({ stack = "lan", nodes = "ann,bob", seed = 6 }, function()
--       ann:send "hello"
--       run "7ms"
--       meanwhile(function() ann:send("x", { rsvp = true }) end) -- This input was suspended.
--       try(function() ann:nonsense() end)                       -- This input raised an error.
--     end)

local errors = require "neap.base.errors"
local save = require "neap.repl.save"
local simulated = require "neap.repl.simulated"

local script = {}

--- Runs a saved REPL script in a new simulated session. Raises the errors of `f`.
---@param options table the options of the original session: stack, nodes, group, seed, loss and
---  no_checkers
---@param f function The script. It sees the globals of the REPL and two more: `try(g)` runs an
---  input that raised an error in the original session, and `meanwhile(g)` one that was suspended.
---@return table session its simulation is still open
function script.run(options, f)
  local session, err = simulated(options)
  if not session then errors.raise("%s", err) end
  return save.execute(session, f)
end

return script
