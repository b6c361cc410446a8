-- A broadcast by word of mouth (gossip.lua) among twelve members, over a wire that loses a tenth; a
-- checker (reach.lua) watches.  Whoever tells one other only does not get far.
--
--     neap run main.lua [PAGE.html]        the page shows the run: open it in a browser

local ladder = require "neap.debug.ladder"
local neap = require "neap"

-- Layers are found beside this file.
local stack = neap.stack(function(s)
  return s.stack "gossip" {
    "A group in which news goes from mouth to mouth.",
    s.reach {}, s.gossip {}, s.gms {}, s.stable {}, s.unicast {}, s.nakack {},
    s.verify_suspect {}, s.fd_all {}, s.ping {}, s.udp {},
  }
end)

local sim = neap.sim { seed = 4, latency = "1ms", jitter = "1ms", log = 5000, report = true }
local members, names, heard = {}, {}, {}
for n = 1, 12 do
  local name = ("m%02d"):format(n)
  names[n] = name
  members[n] = sim:join("village", { stack = stack, name = name,
    on = { message = function(msg) heard[msg.body] = (heard[msg.body] or 0) + 1 end } })
  sim:run "2s"
end
sim:set { loss = 0.1 }

-- One member's news, with each telling so many.
local function news(text, fanout)
  for _, member in ipairs(members) do member.gossip.fanout = fanout end
  members[1]:send(text)
  sim:run "1s"
  print(("each tells %d: %d of %d members hear it"):format(fanout, heard[text], #members))
end

news("the mill burns", 3)
print(ladder.text(sim:log(), names, { layer = "gossip", last = 12 }))
members[1].reach:all()
print(#sim:violations() == 0 and "the checker has nothing to complain of" or "a complaint")
news("it was the cat", 1)
members[1].reach:all()
print(table.concat(sim:violations(), "\n"))
if arg[1] then sim:report(arg[1]) end
