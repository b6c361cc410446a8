-- gossip: a multicast goes to a few members, each of which tells a few more.  Nobody repairs
-- anything, nobody has to reach everybody; that all hear it is chance, and `fanout` sets the odds.
local neap = require "neap"
local param, counter = neap.param, neap.counter

-- To so many members of the view, drawn by the world's seed.
local function spread(self, m, hops)
  local others = {}
  for _, address in ipairs(self:view().addresses) do
    if address ~= self:address() then others[#others + 1] = address end
  end
  for _ = 1, math.min(self.fanout, #others) do
    local to = table.remove(others, 1 + self:random(#others))
    local head = self:get(m)
    local copy = self:clone(m, { to = to, reliable = false })
    self:pass_down(self:put(copy, { origin = head.origin, seq = head.seq, hops = hops }))
    self.told = self.told + 1
  end
end

return neap.layer "gossip" {
  doc = "Multicasts reach nearly everybody by word of mouth.",
  requires = "unicast view",
  headers = { id = 2214, { "origin", "addr" }, { "seq", "clong" }, { "hops", "u8", "so far" } },
  attrs = {
    param { "fanout", default = 3, min = 1, max = 100, live = "now", doc = "Each tells so many." },
    param { "hops", default = 6, min = 1, max = 100, live = "now", doc = "Then it is old news." },
    counter { "told", unit = "messages", doc = "Sent on, or begun." },
    counter { "old", unit = "messages", doc = "Heard before." },
  },
  open = function(self) self.sent, self.known = 0, {} end,
  each_down = function(self, m, p)
    if p then return self:pass_down(m) end
    self.sent = self.sent + 1
    self:put(m, { origin = self:address(), seq = self.sent })
    spread(self, m, 1)
    if m.loopback then self:pass_up(self:clone(m, { to = false })) end
  end,
  each_up = function(self, m)
    local head = self:get(m)
    if not head then return self:pass_up(m) end
    local key = head.origin .. head.seq
    if self.known[key] or head.origin == self:address() then
      self.old = self.old + 1
      return
    end
    self.known[key] = true
    if head.hops < self.hops then spread(self, m, head.hops + 1) end
    self:pass_up(self:clone(m, { to = false, from = head.origin }))
  end,
}
