-- Gives specs raw access to the sockets of a world, through fixtures/sockets_plugin.c.
--
--     local raw = sim:join("raw", { name = "eve", stack = sockets.stack() }).stack.sockets
--     local id = raw:connect "10.0.0.1:7000"

local build = require "support.build"

local sockets = {}

local path

--- Builds the plug-in on first use, and returns the path of a stack file that contains it.
function sockets.stack()
  if path then return path end
  path = build.write("sockets/raw.lua", 'return stack "raw" { "Raw sockets.", sockets {}, udp {} }')
  local output, status = build.run(("LD_PRELOAD= cc -fPIC -shared -Icsrc -o %s/sockets.so %s")
    :format(path:match "^(.*)/", "spec/support/fixtures/sockets_plugin.c"))
  assert(status == 0, output)
  return path
end

return sockets
