-- Entry point of the neap command. The launcher (neap.sh.in) runs this script with LuaJIT.

local lua_dir = arg[0]:match "^(.*)/neap/cli/main%.lua$" or "."
if not package.loaded["neap.cli.module_path"] then
  dofile(lua_dir .. "/neap/cli/module_path.lua")
end

-- The command uses the modules that surround this file, even if another Neap is on the path.
package.path = ("%s/?.lua;%s/?/init.lua;%s"):format(lua_dir, lua_dir, package.path)
package.cpath = ("%s/?.so;%s"):format(os.getenv "NEAP_LIB" or lua_dir .. "/../build/lib",
  package.cpath)

require "neap.base.luajit" -- Protects the loops of argparse too.
if not pcall(require, "argparse") then
  io.stderr:write "neap: cannot load the Lua module argparse; install lua-argparse\n"
  os.exit(1)
end

local cli = require "neap.cli"

-- Formats an uncaught error. One located in Neap's own source is a bug and gets a traceback. Any
-- other is caused by the user's input and is printed as is, minus an unknown-location prefix "?: ".
local function describe_error(err)
  local text = tostring(err)
  if text:find "^[^%s:]+%.lua:%d+: " and text:find(lua_dir .. "/neap/", 1, true) then
    return debug.traceback(text, 2)
  end
  return (text:gsub("^%?: ", ""))
end

local ok, result = xpcall(cli.main, describe_error, { ... })
if not ok then io.stderr:write(require("neap.base.escape").format("neap: %s\n", result)) end
io.stdout:flush()
os.exit(ok and result or 1, true)
