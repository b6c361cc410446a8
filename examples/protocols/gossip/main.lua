-- Runs gossip.lua among twelve members with 10 % packet loss. In this run a fanout of 3 reaches all
-- members. A fanout of 1 does not, which check_reach.lua reports as a violation.
--
--     neap run examples/protocols/gossip/main.lua [REPORT.html]

local neap = require "neap"

-- s.gossip and s.check_reach are loaded from the directory of this file.
local stack = neap.stack(function(s)
  return s.stack "gossip" {
    "A group stack that spreads application multicasts by gossip.",
    s.check_reach {}, s.gossip {}, s.gms {}, s.stable {}, s.unicast {}, s.nakack {},
    s.verify_suspect {}, s.fd_all {}, s.ping {}, s.udp {},
  }
end)

local sim = neap.sim { seed = 4, latency = "1ms", jitter = "1ms", log = 5000, report = true }
local members, deliveries = {}, {}
for n = 1, 12 do
  local name = ("m%02d"):format(n)
  members[n] = sim:join("group", { stack = stack, name = name,
    on = { message = function(msg) deliveries[msg.body] = (deliveries[msg.body] or 0) + 1 end } })
  sim:run "2s"
end
sim:set { loss = 0.1 }

-- Sets the fanout at all members, sends one multicast and prints how many received it.
local function broadcast(text, fanout)
  for _, member in ipairs(members) do member.gossip.fanout = fanout end
  members[1]:send(text)
  sim:run "1s"
  print(("fanout %d: reached %d of %d members"):format(fanout, deliveries[text], #members))
end

broadcast("first", 3)
print(sim:ladder { layer = "gossip", last = 12 })
members[1].check_reach:check_complete()
print(#sim:violations() .. " violations")
broadcast("second", 1)
members[1].check_reach:check_complete()
print(table.concat(sim:violations(), "\n"))
if arg[1] then sim:report(arg[1]) end
