-- neap apply: has a running process run the REPL command apply or diff.

local client = require "neap.repl.client"
local fs = require "neap.base.fs"
local input = require "neap.base.input"
local loader = require "neap.stack.loader"

local apply = {}

-- The code that runs in the process. It fails if the file cannot be applied.
local CODE = "local result, code, detail = %s(%s%q, { %s }); "
  .. "if not result then error(code .. (detail and ': ' .. tostring(detail) or ''), 0) end; "
  .. "print(tostring(result)); if result.refusal then error('refused: ' .. result.refusal, 0) end"

--- Runs `neap apply`.
---@param args table the arguments declared in syntax.lua
---@return integer status
---@return string? error
function apply.main(args)
  -- The process may have another working directory.
  local path = fs.real_path(loader.path(args.file) or args.file)
  if not path then return 1, "cannot read stack file " .. args.file end
  local options = "all = " .. tostring(args.all or false)
  if args.members then
    local names = {}
    for index, name in ipairs(input.list(args.members)) do names[index] = ("%q"):format(name) end
    options = ("members = { %s }"):format(table.concat(names, ", "))
  end
  local target = { name = args.member, group = args.group }
  return client.execute(target, not args.dry_run, function(member)
    return CODE:format(args.dry_run and "diff" or "apply",
      member and ("%q, "):format(member) or "", path, options)
  end)
end

return apply
