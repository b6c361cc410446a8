-- reach: watches a broadcast from above: nobody hears anything twice, and when it is over enough
-- members have heard each message.

local neap = require "neap"

return neap.layer "reach" {
  doc = "Watches how many hear of a multicast, each once.",
  requires = "view",
  headers = { id = 2215, { "n", "clong", "how many its sender has sent" } },
  attrs = { neap.param { "share", default = 0.9, real = true, max = 1, live = "now",
    doc = "Of the members, so many at least." } },
  open = function(self) self.sent = 0 end,
  peer = function() return { got = {} } end,
  each_down = function(self, m, p)
    if not p then
      self.sent = self.sent + 1
      self:put(m, { n = self.sent })
    end
    self:pass_down(m)
  end,
  each_up = function(self, m, p)
    local head = self:get(m)
    if head and p.got[head.n] then self:violation("%s's #%d came twice", m.from, head.n) end
    if head then p.got[head.n] = true end
    self:pass_up(m)
  end,
  ops = { all = { doc = "Have enough members what this one sent?", run = function(self)
    for n = 1, self.sent do
      local heard, members = 1, 1
      for other in self:others() do
        local p = other:state_of(self:address())
        heard, members = heard + (p and p.got[n] and 1 or 0), members + 1
      end
      if heard < members * self.share then
        self:violation("#%d reached %d of %d", n, heard, members)
      end
    end
  end } },
}
