-- Reliable unicast without ordering: the sender retransmits each message until it is acknowledged.
local neap = require "neap"

local function retransmit(self)
  for p in self:peers() do
    while p.acked < p.sent and not p.unacked[p.acked + 1] do p.acked = p.acked + 1 end
    for seq = p.acked + 1, p.sent do
      if p.unacked[seq] then
        self:pass_down(self:clone(p.unacked[seq]))
        self.resent = self.resent + 1
      end
    end
    if p.acked < p.sent then self.resend:start(self.interval) end
  end
end

return neap.layer "acked" {
  doc = "Delivers each unicast exactly once, using acks and retransmission.",
  requires = "unicast", provides = "ucast_reliable",
  headers = { { "ack", "flag", "Set in acks." }, { "seq", "clong", "Message number." },
    purpose = "ack(ack) data" },
  attrs = { neap.param { "interval", unit = "ns", default = "20ms", live = "now",
    doc = "Time between retransmissions." },
    neap.counter { "resent", adds_to = "retransmissions", doc = "Messages sent again." } },
  open = function(self) self.resend = self:timer(retransmit) end,
  peer = function() return { sent = 0, acked = 0, unacked = {}, seen = {} } end,
  each_down = function(self, m, p)
    if not p then return self:pass_down(m) end -- A multicast has no destination peer.
    p.sent = p.sent + 1
    p.unacked[p.sent] = self:hold(self:clone(self:put(m, { seq = p.sent })))
    self:pass_down(m)
    self.resend:no_later_than(self.interval)
  end,
  each_up = function(self, m, p)
    local header = self:get(m)
    if not header then return self:pass_up(m) end
    if header.ack then
      p.unacked[header.seq] = p.unacked[header.seq] and self:free(p.unacked[header.seq])
    else -- Acknowledge duplicates too, because the first ack may have been lost.
      self:pass_down(self:put(self:new { to = m }, { ack = true, seq = header.seq }))
      if not p.seen[header.seq] then self:pass_up(m) end
      p.seen[header.seq] = true -- Grows without bound; a production layer would prune it.
    end
  end,
}
