-- Searches for faults that break Paxos, and then checks every state for ten seconds. paxos.lua
-- lists the mistakes that can be switched on.
--
--     neap run examples/protocols/paxos/main.lua [MISTAKE [RUNS]]

local scenario = require "neap.scenario"

local function stack(s) return s.stack "paxos" { "Paxos.", s.paxos {}, s.ping {}, s.udp {} } end
local with = { paxos = { mistake = arg[1] or "none" } }

scenario { "Paxos", stack = stack, with = with, workload = "consensus", model = "asynchronous",
  seeds = tonumber(arg[2]) }

scenario { "Paxos in every state", stack = stack, with = with, workload = "consensus",
  exhaustive = true, search = { time = "10s" } }
