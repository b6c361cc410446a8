-- neap status: attaches to a running process, and prints the result of the REPL command `status`.

local client = require "neap.repl.client"

local status = {}

--- Runs `neap status`.
---@param args { target: string?, group: string?, json: boolean? }
---@return integer status
---@return string? error
function status.main(args)
  return client.execute({ name = args.target, group = args.group }, false, function()
    return args.json and "print(status():json())" or "print(tostring(status()))"
  end)
end

return status
