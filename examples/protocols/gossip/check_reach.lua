-- A checker for probabilistic broadcast. It sits above the layer under test and reports duplicates
-- as they arrive. On request, it reports the multicasts that reached too few members.

local neap = require "neap"

return neap.layer "check_reach" {
  doc = "Checks that multicasts reach enough members, without duplicates.",
  requires = "view",
  headers = { { "n", "clong", "Sequence number, counted per sender." } },
  attrs = { neap.param { "min_fraction", default = 0.9, real = true, max = 1, live = "now",
    doc = "Fraction of the members that each multicast must reach." } },
  open = function(self) self.sent = 0 end,
  peer = function() return { received = {} } end,
  each_down = function(self, m, p)
    if not p then
      self.sent = self.sent + 1
      self:put(m, { n = self.sent })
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
  ops = { check_complete = { doc = "Checks this member's multicasts.", run = function(self)
    for n = 1, self.sent do
      local reached, members = 1, 1 -- The sender counts as reached.
      for other in self:others() do
        local p = other:peer_state(self:address(), false)
        reached, members = reached + (p and p.received[n] and 1 or 0), members + 1
      end
      if reached < members * self.min_fraction then
        self:violation("multicast #%d reached only %d of %d members", n, reached, members)
      end
    end
  end } },
}
