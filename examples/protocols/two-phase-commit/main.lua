-- Searches for faults that break two-phase commit. commit.lua lists the available mistakes.
--
--     neap run examples/protocols/two-phase-commit/main.lua [MISTAKE [RUNS]]

local scenario = require "neap.scenario"

local definition = dofile(arg[0]:match "^(.-)[^/]*$" .. "test.lua")(arg[1] or "none")
definition.seeds = tonumber(arg[2])
scenario(definition)
