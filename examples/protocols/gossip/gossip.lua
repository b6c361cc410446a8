-- Epidemic broadcast. The sender unicasts a message to `fanout` random members, and each member
-- forwards it in the same way when it first receives it. Nothing is retransmitted, so delivery is
-- only probable. For brevity, the set of known messages is never pruned.

local neap = require "neap"
local param, counter = neap.param, neap.counter

-- Sends copies of m to `fanout` other members. self:random makes the choice reproducible by seed.
local function spread(self, m, hops)
  local others = {}
  for _, address in ipairs(self:view().addresses) do
    if address ~= self:address() then others[#others + 1] = address end
  end
  for _ = 1, math.min(self.fanout, #others) do
    local to = table.remove(others, 1 + self:random(#others))
    local header = self:get(m)
    local copy = self:clone(m, { to = to, reliable = false })
    self:pass_down(self:put(copy, { origin = header.origin, seq = header.seq, hops = hops }))
    self.copies_sent = self.copies_sent + 1
  end
end

return neap.layer "gossip" {
  doc = "Spreads multicasts by forwarding them to random members.",
  requires = "unicast view",
  headers = {
    { "origin", "addr", "Address of the original sender." },
    { "seq", "clong", "Sequence number, counted per original sender." },
    { "hops", "u8", "Number of links that this copy has crossed." },
  },
  attrs = {
    param { "fanout", default = 3, min = 1, max = 100, live = "now",
      doc = "Number of members that each message is forwarded to." },
    param { "max_hops", default = 6, min = 1, max = 100, live = "now",
      doc = "Number of hops after which a message is no longer forwarded." },
    counter { "sent", unit = "messages", adds_to = "data_replaced", doc = "Own multicasts." },
    counter { "copies_sent", unit = "messages", adds_to = "data_sent",
      doc = "Copies sent or forwarded." },
    counter { "duplicates", unit = "messages", doc = "Copies of known messages received." },
  },
  open = function(self) self.known = {} end,
  each_down = function(self, m, p)
    if p then return self:pass_down(m) end -- Unicasts pass through unchanged.
    self.sent = self.sent + 1
    self:put(m, { origin = self:address(), seq = self.sent })
    spread(self, m, 1)
    if m.loopback then self:pass_up(self:clone(m, { to = false })) end
  end,
  each_up = function(self, m)
    local header = self:get(m)
    if not header then return self:pass_up(m) end
    local key = header.origin .. header.seq
    if self.known[key] or header.origin == self:address() then
      self.duplicates = self.duplicates + 1
      return
    end
    self.known[key] = true
    if header.hops < self.max_hops then spread(self, m, header.hops + 1) end
    -- Deliver the copy as a multicast from the original sender.
    self:pass_up(self:clone(m, { to = false, from = header.origin }))
  end,
}
