-- Tests template.c in the simulator. Copy it along with the template.
--
--     make && neap run template_test.lua

local neap = require "neap"

local stack = neap.stack(function(s)
  return s.stack "test" { "The layer under test on plain UDP.", s.template {}, s.udp {} }
end)

local sim = neap.sim { latency = "1ms" }
local received = {}
local ann = sim:join("group", { stack = stack, name = "ann" })
local bob = sim:join("group", { stack = stack, name = "bob" })
bob:on("message", function(msg) table.insert(received, msg.body) end)

ann:send "one"
ann:send "two"
sim:run "2500ms"
assert(table.concat(received, " ") == "one two", "the layer must pass messages on")
assert(bob.template.received == 2, "the layer must count multicasts")
assert(bob.template.rounds == 2, "the timer must expire once per second")

bob.template.period = 0
bob.template:run_round()
sim:run "5s"
assert(bob.template.rounds == 3, "with period 0, only run_round may start a round")

-- The layer must keep the guarantees of a stack at every position. Without `stacks`, this tries all
-- the shipped stacks, which takes about a minute.
require("neap.scenario").conformance { stack.layers[1], stacks = { "state" } }
print "template: ok"
