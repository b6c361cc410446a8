-- Driver of `make long WHAT=fuzz-tcp`. Usage: tcp_main.lua FIRST_SEED [LAST_SEED]

local root = debug.getinfo(1, "S").source:match "^@(.*)spec/long/fuzz/" or "./"
package.path = ("%slua/?.lua;%slua/?/init.lua;%sspec/?.lua;"):format(root, root, root)
  .. package.path
package.cpath = (os.getenv "NEAP_LIB" or root .. "build/lib") .. "/?.so;" .. package.cpath

local fuzz_tcp = require "long.fuzz.tcp"

require("neap").log.configure { level = "error" }
local first, last = tonumber(arg[1]), tonumber(arg[2] or arg[1])
assert(first <= last, "the range of seeds is empty")
for seed = first, last do
  io.stderr:write(("\rseed %d "):format(seed)) -- A failure may abort the process.
  fuzz_tcp.round(seed, 1000)
end
io.stderr:write "\nfinished without failures\n"
