-- neap timeline: attaches to a running process, and prints the result of the REPL command.

local client = require "neap.repl.client"

local timeline = {}

local function quote(text) return text and ("%q"):format(text) or "nil" end

--- Runs `neap timeline`.
---@param args { target: string?, member: string?, since: string?, kinds: string[], json: boolean? }
---@return integer status
---@return string? error
function timeline.main(args)
  local kinds = {}
  for index, kind in ipairs(args.kinds) do kinds[index] = quote(kind) end
  local options = ("{ member = %s, since = %s, kind = %s }"):format(quote(args.member),
    quote(args.since), kinds[1] and ("{ %s }"):format(table.concat(kinds, ", ")) or "nil")
  return client.execute(args.target, false, function(member)
    local call = ("timeline(%s, %s)"):format(quote(member), options)
    return (args.json and "print(%s:json())" or "print(tostring(%s))"):format(call)
  end)
end

return timeline
