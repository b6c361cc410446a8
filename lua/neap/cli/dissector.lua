-- neap dissector: prints a dissector for Wireshark.

local declarations = require "neap.cli.declarations"
local generate = require "neap.wire.wireshark.generate"

local dissector = {}

--- Runs `neap dissector`, which prints a Wireshark dissector to standard output.
---@param args { stacks: string[]?, layers: string[]? }
---@return integer status 2 if a layer could not be loaded
---@return string? error
function dissector.main(args)
  local loaded, load_error = declarations.load(args)
  if not loaded then return 2, load_error end
  io.write(generate.dissector())
  return 0
end

return dissector
