-- once: watches from above that each unicast of each member comes once.

local neap = require "neap"

return neap.layer "once" {
  doc = "Watches that unicasts come once.",
  requires = "ucast_reliable",
  headers = { id = 2213, { "n", "clong", "how many its sender has sent" } },
  peer = function() return { sent = 0, got = {} } end,
  each_down = function(self, m, p)
    if p then
      p.sent = p.sent + 1
      self:put(m, { n = p.sent })
    end
    self:pass_down(m)
  end,
  each_up = function(self, m, p)
    local head = self:get(m)
    if head and p.got[head.n] then self:violation("%s's #%d came twice", m.from, head.n) end
    if head then p.got[head.n] = true end
    self:pass_up(m)
  end,
  ops = { all = { doc = "Has everything come?", run = function(self)
    for other, name in self:others() do
      local there, here = other:state_of(self:address()), self:state_of(name)
      for n = 1, there and there.sent or 0 do
        if not (here and here.got[n]) then self:violation("%s's #%d is missing", name, n) end
      end
    end
  end } },
}
