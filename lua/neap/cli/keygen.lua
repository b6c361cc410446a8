-- neap keygen: adds a new key to a key file of the encrypt layer.

local core = require "neap.core"

local keygen = {}

--- Runs `neap keygen`, which prints the id of the new key. The key itself never enters Lua.
---@param args { file: string }
---@return integer status
---@return string? message
function keygen.main(args)
  local id, message = core.keygen(args.file)
  if not id then return 1, message end
  io.write(id, "\n")
  return 0
end

return keygen
