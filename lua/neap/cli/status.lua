-- neap status: has a running process run the REPL command status.

local client = require "neap.repl.client"

local status = {}

--- Runs `neap status`.
---@param args { target: string?, json: boolean? }
---@return integer status
---@return string? error
function status.main(args)
  local is_name = args.target and not (tonumber(args.target) or args.target:find "/")
  local rows = is_name and ("status(%q)"):format(args.target) or "status()"
  return client.execute(args.target, false, function()
    return (args.json and "print(%s:json())" or "print(tostring(%s))"):format(rows)
  end)
end

return status
