-- Runs one exhaustive check for ../exhaustive.lua, and prints its states and bytes.
--
--     neap run spec/bench/checked/main.lua register CLIENTS all|none [PARAMETER]
--     neap run spec/bench/checked/main.lua paxos PROPOSERS,TIMEOUTS all|none
--
-- The third argument selects the reductions. PARAMETER is a boolean of the layer to switch on.

local exhaustive = require "neap.scenario.exhaustive"
local scenario = require "neap.scenario"

local NAMES = { "ann", "bob", "cho", "dee", "eve", "fay", "gus", "hal" }
local SERVERS = 3
local TIME = "300s" -- The bounds are fixed, so a check ends as soon as it has its verdict.

local function stack_of(path)
  local name = path:match "(%w+)%.lua$"
  dofile(path)
  return function(s) return s.stack(name) { "One layer.", s[name] {}, s.ping {}, s.udp {} } end
end

local scenarios = {}

function scenarios.register(size, parameter)
  return { "Register", stack = stack_of "spec/bench/checked/register.lua",
    members = { unpack(NAMES, 1, SERVERS + tonumber(size)) },
    with = parameter and { register = { [parameter] = true } },
    search = { faults = "loss reorder", workload = false, time = TIME },
    exhaustive = { timeouts = 0 } }
end

function scenarios.paxos(size)
  local proposers, timeouts = size:match "^(%d),(%d)$"
  -- The members propose their own names, in the order of their ranks.
  local function propose(_, _, count)
    return count <= SERVERS and { "send", NAMES[count], NAMES[count] } or nil
  end
  return { "Paxos", stack = stack_of "examples/protocols/paxos/paxos.lua", workload = "consensus",
    members = { unpack(NAMES, 1, SERVERS) },
    search = { faults = "loss duplicate reorder", workload = propose, time = TIME },
    exhaustive = { requests = tonumber(proposers), timeouts = tonumber(timeouts) } }
end

local protocol, size, reductions, parameter = ...
if reductions == "none" then exhaustive.reductions = { spent = false, eager = false } end
local failure, summary = scenario.try(scenarios[protocol](size, parameter))
if failure then error(tostring(failure.summary or failure), 0) end
assert(summary.ended_by == "bounds", tostring(summary))
print(("states %d bytes %d"):format(summary.bounds[1].states, summary.bounds[1].bytes))
