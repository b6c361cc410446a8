-- Drops two multicasts in the simulator and draws their retransmission as a ladder diagram.
--
-- bob detects his loss from the gap in the sequence numbers. cho loses the last message, which
-- leaves no gap, and only detects that when the sender announces its highest sequence number.
--
--     neap run examples/basics/retransmission.lua

local neap = require "neap"

local sim = neap.sim { seed = 3, latency = "1ms", log = 1000 }
local received = {}
local members = {}
for _, name in ipairs { "ann", "bob", "cho" } do
  received[name] = {}
  members[name] = sim:join("group", {
    stack = "lan", name = name,
    on = { message = function(msg) table.insert(received[name], msg.body) end },
  })
end
sim:run "5s"

-- Drop the second message on its way to bob, and the fourth on its way to cho.
local first = tonumber(members.ann.nakack.current_seqno) + 1
sim:drop { from = "ann", to = "bob", layer = "nakack", type = "msg", seqno = first + 1, times = 1 }
sim:drop { from = "ann", to = "cho", layer = "nakack", type = "msg", seqno = first + 3, times = 1 }
for n = 1, 4 do
  members.ann:send("message " .. n)
  sim:run "1ms" -- Without this, all four messages would be bundled into one packet.
end
sim:run "100ms"

print(sim:ladder { layer = "nakack", last = 14 })
for _, name in ipairs { "ann", "bob", "cho" } do
  print(("%s received: %s"):format(name, table.concat(received[name], ", ")))
end
