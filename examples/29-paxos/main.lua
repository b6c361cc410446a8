-- Searches for faults that break Paxos. paxos.lua lists the mistakes that can be switched on.
--
--     neap run examples/29-paxos/main.lua [MISTAKE [RUNS]]

local scenario = require "neap.scenario"

local definition = dofile(arg[0]:match "^(.-)[^/]*$" .. "test.lua")(arg[1] or "none")
definition.seeds = tonumber(arg[2])
scenario(definition)
print "no failure found"
