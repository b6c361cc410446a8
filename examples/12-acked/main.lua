-- A protocol of one's own (acked.lua, 40 lines) under a whole group: views, multicasts and unicasts
-- stand on it, over a wire that loses a fifth.  A checker (once.lua) watches.
--
--     neap run main.lua [PAGE.html]        the page shows the run: open it in a browser

local ladder = require "neap.debug.ladder"
local neap = require "neap"

-- Layers are found beside this file.
local stack = neap.stack(function(s)
  return s.stack "acked" {
    "A group whose unicasts are acknowledged by a layer written for it.",
    s.gms {}, s.stable {}, s.once {}, s.acked {}, s.nakack {},
    s.verify_suspect {}, s.fd_all {}, s.ping {}, s.udp {},
  }
end)

local sim = neap.sim { seed = 5, latency = "1ms", loss = 0.2, log = 1000, report = true }
local members, got = {}, 0
for _, name in ipairs { "ann", "bob", "cho" } do
  members[name] = sim:join("group", { stack = stack, name = name,
    on = { message = function() got = got + 1 end } })
  sim:run "5s"
end
for n = 1, 4 do members.ann:send("to bob " .. n, { to = "bob" }) end
sim:run "1s"

print(ladder.text(sim:log(), { "ann", "bob" }, { layer = "acked", member = "bob", last = 14 }))
print(("%d of 4 came, in a view of %d"):format(got, #members.ann:view().members))
for _, name in ipairs { "ann", "bob", "cho" } do members[name].once:all() end
print(#sim:violations() == 0 and "the checker has nothing to complain of"
  or table.concat(sim:violations(), "\n"))
if arg[1] then sim:report(arg[1]) end
