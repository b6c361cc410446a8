-- Runs the plug-in transit.c in a simulated group. The ladder diagram decodes its header and Lua
-- reads its metrics, both from the declarations in the C file.
--
--     make && neap run main.lua

local neap = require "neap"

local directory = arg[0]:match "^.*/" or ""
local sim = neap.sim { latency = "3ms", log = 1000 }
local ann = sim:join("group", { stack = directory .. "timed.lua", name = "ann" })
local bob = sim:join("group", { stack = directory .. "timed.lua", name = "bob" })
sim:run "3s"

sim:set { from = "ann", to = "bob", latency = "40ms" }
ann:send "sample"
sim:run "41ms"
print(sim:ladder { last = 5, layer = "transit" })
print(bob.transit)
