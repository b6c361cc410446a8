-- neap timeline: attaches to a running process, and prints the result of the REPL command.

local client = require "neap.repl.client"

local timeline = {}

local function quote(text) return text and ("%q"):format(text) or "nil" end

--- Runs `neap timeline`.
---@param args table the arguments declared in syntax.lua
---@return integer status
---@return string? error
function timeline.main(args)
  local kinds = {}
  for index, kind in ipairs(args.kinds) do kinds[index] = quote(kind) end
  local options = ("{ member = %s, since = %s, kind = %s }"):format(quote(args.member),
    quote(args.since), kinds[1] and ("{ %s }"):format(table.concat(kinds, ", ")) or "nil")
  return client.execute({ name = args.target, group = args.group }, false, function()
    return (args.json and "print(timeline(%s):json())" or "print(tostring(timeline %s))")
      :format(options)
  end)
end

return timeline
