-- Runs paxos.lua on a real network. Start it in three terminals, as ann, bob and cho:
--
--     NEAP_DATA_DIR=data/ann neap run examples/protocols/paxos/member.lua ann VALUE
--
-- Each prints the same value once two are running. Kill them and start them with other values, and
-- they still print that one, until their directories are deleted.

local neap = require "neap"

local name, value = arg[1], arg[2]
if not value then error("usage: member.lua ann|bob|cho VALUE", 0) end
io.stdout:setvbuf "line"

-- s.paxos is loaded from the directory of this file.
local stack = neap.stack(function(s)
  return s.stack "paxos" { "Paxos.",
    s.paxos { members = { "ann", "bob", "cho" } }, s.ping {}, s.udp {} }
end)

neap.run(function()
  local channel = neap.assert(neap.join("paxos", { stack = stack, name = name,
    on = { message = function(msg) print("chosen: " .. msg.body) end } }))
  neap.assert(channel:send(value))
  while true do neap.sleep "60s" end -- The others still need this acceptor.
end)
