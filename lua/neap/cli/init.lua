-- Dispatch of the neap command.
--
-- The subcommand NAME is declared in syntax.lua and implemented by main(args) in the module
-- neap.cli.NAME, which is loaded on demand. main() returns the exit status and optionally an
-- error message. The status is 0 for success, 1 for failure and 2 for invalid usage.

local escape = require "neap.base.escape"

local cli = {}

-- Returns the parsed arguments, or nil and the usage error. The parser is then unloaded, so that
-- the garbage collector does not visit it for as long as a service runs.
local function parse(argv)
  local args, usage_error = require("neap.cli.syntax").parse(argv)
  package.loaded["neap.cli.syntax"], package.loaded.argparse = nil, nil
  package.loaded["neap.sim.names"] = nil
  return args, usage_error
end

--- Runs a command line and prints its error message, if any, to standard error.
---@param argv string[] the arguments, without the program name
---@return integer status
function cli.main(argv)
  if #argv == 0 then
    io.write(require("neap.cli.syntax").help(), "\n")
    return 2
  end
  local args, usage_error = parse(argv)
  if not args then
    io.stderr:write(escape.lines(usage_error), "\n")
    return 2
  end
  local status, message = require("neap.cli." .. args.command).main(args)
  if message then io.stderr:write(escape.format("neap %s: %s\n", args.command, message)) end
  return status
end

return cli
