-- A layer in C from outside the tree, in a simulated group: its header is decoded, its counters can
-- be read, rules go by its fields.
--
--     make && neap run main.lua

local ladder = require "neap.debug.ladder"
local neap = require "neap"

local here = arg[0]:match "^.*/" or ""
local sim = neap.sim { latency = "3ms", log = 1000 }
local ann = sim:join("group", { stack = here .. "timed.lua", name = "ann" })
local bob = sim:join("group", { stack = here .. "timed.lua", name = "bob" })
sim:run "3s"

sim:set { from = "ann", to = "bob", latency = "40ms" }
ann:send "slowly"
sim:run "41ms"
print(ladder.text(sim:log(), { "ann", "bob" }, { last = 5, layer = "transit" }))
print(bob.transit)
