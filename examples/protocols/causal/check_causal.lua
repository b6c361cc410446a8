-- A checker for causal order. It does not use the clocks of the layer under test: it numbers the
-- multicasts itself, and records the causal past of each in a table that all members share.

local neap = require "neap"

local function check_complete(self)
  for other, name in self:others() do
    -- Only members that have stayed together since a multicast was sent must all deliver it.
    local last = other.last_sent
    if last and last.view == self:view().id and (self.past[other:address()] or 0) < last.n then
      self:violation("%s's multicast #%d was not delivered", name, last.n)
    end
  end
end

return neap.layer "check_causal" {
  doc = "Checks that no multicast is delivered after one that it causally precedes.",
  headers = { { "n", "clong", "Sequence number, counted per sender." } },
  ops = { check_complete = { doc = "Reports undelivered multicasts.", run = check_complete } },

  -- `past` has, for each sender, the highest number that is or precedes a delivered multicast.
  open = function(self) self.past = {} end,

  each_down = function(self, m)
    if not m.to and m.reliable and not m.oob then
      local n, past = self.last_sent and self.last_sent.n + 1 or 1, {}
      for address, count in pairs(self.past) do past[address] = count end
      past[self:address()] = n
      self:shared()[self:address() .. " " .. n] = past
      self.last_sent = { n = n, view = self:view().id }
      self:put(m, { n = n })
    end
    self:pass_down(m)
  end,

  each_up = function(self, m)
    local header = self:get(m)
    if header then
      if header.n <= (self.past[m.from_address] or 0) then
        self:violation("%s's multicast #%d was delivered after one that it precedes", m.from,
          header.n)
      end
      for address, count in pairs(self:shared()[m.from_address .. " " .. header.n]) do
        self.past[address] = math.max(self.past[address] or 0, count)
      end
    end
    self:pass_up(m)
  end,
}
