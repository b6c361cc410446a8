-- acked: a unicast is sent again until the other side says that it has it.
local neap = require "neap"
local function resend(self)
  local waiting
  for p in self:peers() do
    for seq = p.acked + 1, p.sent do
      if p.kept[seq] then self:pass_down(self:clone(p.kept[seq])) end
      waiting = waiting or p.kept[seq] ~= nil
    end
    while p.acked < p.sent and not p.kept[p.acked + 1] do p.acked = p.acked + 1 end
  end
  if waiting then self:after(self.pause, resend) end
end

return neap.layer "acked" {
  doc = "Unicasts arrive once, however often they are lost.",
  requires = "unicast", provides = "ucast_reliable",
  headers = { id = 2212, { "ack", "flag", "or the message" }, { "seq", "clong", "its number" } },
  attrs = { neap.param { "pause", unit = "ns", default = "20ms", live = "now", doc = "Resends." } },
  peer = function() return { sent = 0, acked = 0, kept = {}, seen = {} } end,
  each_down = function(self, m, p)
    if not p then return self:pass_down(m) end
    p.sent = p.sent + 1
    self:put(m, { seq = p.sent })
    p.kept[p.sent] = self:hold(self:clone(m))
    self:pass_down(m)
    self:no_later_than(self.pause, resend)
  end,
  each_up = function(self, m, p)
    local head = self:get(m)
    if not head then return self:pass_up(m) end
    if head.ack then
      p.kept[head.seq] = p.kept[head.seq] and self:free(p.kept[head.seq])
    else
      self:pass_down(self:put(self:new { to = m }, { ack = true, seq = head.seq }))
      if not p.seen[head.seq] then self:pass_up(m) end
      p.seen[head.seq] = true
    end
  end,
}
