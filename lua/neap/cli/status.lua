-- neap status: has a running process run the REPL command status.

local client = require "neap.repl.client"

local status = {}

--- Runs `neap status`.
---@param args { target: string?, json: boolean? }
---@return integer status
---@return string? error
function status.main(args)
  return client.execute(args.target, false, function()
    return args.json and "print(status():json())" or "print(tostring(status()))"
  end)
end

return status
