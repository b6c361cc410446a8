-- Searches for faults that break Paxos. paxos.lua lists the mistakes that can be switched on.
--
--     neap run examples/protocols/paxos/main.lua [MISTAKE [RUNS]]

local scenario = require "neap.scenario"

scenario {
  "Paxos", workload = "consensus", model = "asynchronous", seeds = tonumber(arg[2]),
  stack = function(s) return s.stack "paxos" { "Paxos.", s.paxos {}, s.ping {}, s.udp {} } end,
  with = { paxos = { mistake = arg[1] or "none" } },
}
