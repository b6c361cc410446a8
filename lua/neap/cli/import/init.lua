-- neap import: prints a JGroups XML configuration as a Lua stack.

local escape = require "neap.base.escape"

local import = {}

--- Runs `neap import`. Prints the stack only if the whole file can be converted.
---@param args { file: string, jgroups: string? }
---@return integer status
---@return string? error
function import.main(args)
  if not pcall(require, "lxp") then
    return 1, "cannot load the Lua module lxp; install lua-expat (LuaRocks: luaexpat)"
  end
  local source, messages = require("neap.cli.import.convert").convert(args.file, args.jgroups)
  for _, message in ipairs(messages) do io.stderr:write(escape.lines(message), "\n") end
  io.write(source or "")
  return source and 0 or 1
end

return import
