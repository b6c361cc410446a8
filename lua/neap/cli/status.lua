-- neap status: attaches to a running process, and prints the result of the REPL command `status`.

local client = require "neap.repl.client"

local status = {}

--- Runs `neap status`.
---@param args { target: string?, json: boolean? }
---@return integer status
---@return string? error
function status.main(args)
  -- A target that is neither a pid nor the path of a socket is a name, which selects the group.
  local is_name = args.target and not (tonumber(args.target) or args.target:find "/")
  local rows = is_name and ("status(%q)"):format(args.target) or "status()"
  return client.execute(args.target, false, function()
    return (args.json and "print(%s:json())" or "print(tostring(%s))"):format(rows)
  end)
end

return status
