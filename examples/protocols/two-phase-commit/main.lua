-- Searches for faults that break two-phase commit, and then checks every state for ten seconds.
-- commit.lua lists the available mistakes.
--
--     neap run examples/protocols/two-phase-commit/main.lua [MISTAKE [RUNS]]

local scenario = require "neap.scenario"

local definition = dofile(arg[0]:match "^(.-)[^/]*$" .. "test.lua")(arg[1] or "none")
definition.seeds = tonumber(arg[2])
scenario(definition)

definition[1], definition.exhaustive = "Two-phase commit in every state", true
definition.search.time = "10s"
scenario(definition)
