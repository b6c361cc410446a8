-- A small Lua layer that drops every third message. On its own it causes gaps; placed below nakack,
-- it causes retransmissions and the application receives everything.
--
--     neap run examples/layers/lua-layer.lua

local neap = require "neap"
local param, counter = neap.param, neap.counter

local drop_nth = neap.layer "drop_nth" {
  doc = "Drops every nth message from each sender.",
  breaks = "mcast_reliable ucast_reliable mcast_fifo ucast_fifo",
  attrs = {
    param { "n", default = 3, min = 2, live = "now", doc = "One in n messages is dropped." },
    counter { "dropped", unit = "messages", doc = "Incoming messages dropped." },
  },
  peer = function() return { seen = 0 } end, -- Creates the state for one sender.
  each_up = function(self, m, peer)
    peer.seen = peer.seen + 1
    if peer.seen % self.n ~= 0 then return self:pass_up(m) end
    self.dropped = self.dropped + 1 -- A message that is not passed on is freed.
  end,
}

local function simulate(title, stack)
  local sim, received = neap.sim { seed = 4, latency = "1ms" }, {}
  local ann = sim:join("group", { stack = stack, name = "ann" })
  local bob = sim:join("group", { stack = stack, name = "bob",
    on = { message = function(msg) table.insert(received, msg.body) end } })
  sim:run "5s"
  for n = 1, 9 do ann:send(tostring(n)) end
  sim:run "5s"
  print(("%-14s bob received %s   (%d dropped)"):format(title, table.concat(received, " "),
    bob.stack.drop_nth.dropped))
end

simulate("bare:", neap.stack(function(s)
  return s.stack "bare" { "No retransmission.", drop_nth {}, s.udp {} }
end))
simulate("below nakack:", neap.stack(function(s)
  return s.extend("lan", { "The lan stack with message loss.", s.before("udp", drop_nth {}) })
end))
