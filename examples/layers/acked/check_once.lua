-- A checker for reliable unicast. It sits above the layer under test, numbers the unicasts itself,
-- and reports duplicates as they arrive and missing messages on request.

local neap = require "neap"

return neap.layer "check_once" {
  doc = "Checks that each unicast is delivered exactly once.",
  requires = "ucast_reliable",
  headers = { { "n", "clong", "Sequence number, counted per destination." } },
  peer = function() return { sent = 0, received = {} } end,
  each_down = function(self, m, p)
    if p then
      p.sent = p.sent + 1
      self:put(m, { n = p.sent })
    end
    self:pass_down(m)
  end,
  each_up = function(self, m, p)
    local header = self:get(m)
    if header then
      if p.received[header.n] then self:violation("%s#%d was delivered twice", m.from, header.n) end
      p.received[header.n] = true
    end
    self:pass_up(m)
  end,
  ops = { check_complete = { doc = "Reports the unicasts that are missing.", run = function(self)
    for other, name in self:others() do -- This layer at each of the other simulated members.
      local sender = other:peer_state(self:address(), false)
      local receiver = self:peer_state(name, false)
      for n = 1, sender and sender.sent or 0 do
        if not (receiver and receiver.received[n]) then
          self:violation("%s#%d was not delivered", name, n)
        end
      end
    end
  end } },
}
