-- Dispatch of the neap command.
--
-- The subcommand NAME is declared in syntax.lua and implemented by main(args) in the module
-- neap.cli.NAME, which is loaded on demand. main() returns the exit status and optionally an
-- error message. The status is 0 for success, 1 for failure and 2 for invalid usage.

local syntax = require "neap.cli.syntax"

local cli = {}

--- Runs a command line and prints its error message, if any, to standard error.
---@param argv string[] the arguments, without the program name
---@return integer status
function cli.main(argv)
  if #argv == 0 then
    io.write(syntax.help(), "\n")
    return 2
  end
  local args, usage_error = syntax.parse(argv)
  if not args then
    io.stderr:write(usage_error, "\n")
    return 2
  end
  local status, message = require("neap.cli." .. args.command).main(args)
  if message then io.stderr:write(("neap %s: %s\n"):format(args.command, message)) end
  return status
end

return cli
