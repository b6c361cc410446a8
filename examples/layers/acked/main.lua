-- Replaces the built-in unicast layer with acked.lua and forms a group with 20 % packet loss. The
-- membership protocol depends on the new layer too. check_once.lua verifies the deliveries.
--
--     neap run examples/layers/acked/main.lua [REPORT.html]

local neap = require "neap"

-- s.acked and s.check_once are loaded from the directory of this file.
local stack = neap.stack(function(s)
  return s.stack "acked" {
    "A group stack with reliable unicast written in Lua.",
    s.gms {}, s.stable {}, s.check_once {}, s.acked {}, s.nakack {},
    s.verify_suspect {}, s.fd_all {}, s.ping {}, s.udp {},
  }
end)

local sim = neap.sim { seed = 5, latency = "1ms", loss = 0.2, log = 1000, report = true }
local members, received = {}, 0
for _, name in ipairs { "ann", "bob", "cho" } do
  members[name] = sim:join("group", { stack = stack, name = name,
    on = { message = function() received = received + 1 end } })
  sim:run "5s"
end
-- From here on, lose only bob's next four acks, so that he receives duplicates.
sim:set { loss = 0 }
sim:drop { from = "bob", to = "ann", layer = "acked", times = 4 }
for n = 1, 4 do members.ann:send("to bob " .. n, { to = "bob" }) end
sim:run "1s"

print(sim:ladder { layer = "acked", member = "bob", last = 14 })
print(("%d of 4 delivered, in a view of %d"):format(received, #members.ann:view().members))
for _, name in ipairs { "ann", "bob", "cho" } do members[name].check_once:check_complete() end
print(#sim:violations() == 0 and "no violations"
  or table.concat(sim:violations(), "\n"))
if arg[1] then sim:report(arg[1]) end
