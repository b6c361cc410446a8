-- Causal broadcast with vector clocks: the CBCAST protocol of Birman, Schiper and Stephenson,
-- "Lightweight Causal and Atomic Group Multicast", ACM TOCS 9(3), 1991.
--
-- A multicast carries its sender's clock, which says how many multicasts of each member precede it.
-- A receiver holds it until it has delivered those.
--
-- The paper flushes all multicasts at each view change. This layer works without a flush, so it
-- must also know which predecessors will never arrive:
--
--   - A member misses the multicasts from before it joined or merged. The layers below are reliable
--     and FIFO, so any later number from the same sender shows that. Every member multicasts a
--     marker in each new view, so that there is one.
--   - Nothing more arrives from a member that has left. A receiver first waits for the sender's
--     view, so that it does not take a member that has just joined for one that has left.

local neap = require "neap"

-- "causal" is a built-in name, so this only adds a checker. A new name is defined in the same way.
neap.guarantee "causal" { checker = "check_causal",
  doc = "a multicast is delivered after those that its sender had sent or delivered before" }

local function is_member(self, address) return self:rank(address) ~= nil end

local function stamp(self, m, is_marker)
  self.clock[self:address()] = (self.clock[self:address()] or 0) + 1
  local clock = {}
  for _, address in ipairs(self:view().addresses) do clock[address] = self.clock[address] end
  self:put(m, { clock = clock, view = self:view().number, is_marker = is_marker })
  return m
end

-- Tests whether the held multicast `entry` follows one that is held too, or has yet to arrive.
local function must_wait(self, entry)
  local clock, view = entry.header.clock, entry.header.view
  if view > self:view().number and is_member(self, entry.from) then return true end
  for _, other in ipairs(self.queue) do
    if other ~= entry and other.number <= (clock[other.from] or 0) then return true end
    -- Clocks omit former members, so their multicasts go first.
    if other.header.view < view and not is_member(self, other.from) then return true end
  end
  for _, address in ipairs(self:view().addresses) do
    if address ~= self:address() and (self.arrived[address] or 0) < (clock[address] or 0) then
      return true
    end
  end
  return false
end

local function deliver_ready(self)
  local index = 1
  while self.queue[index] do
    local entry = self.queue[index]
    if must_wait(self, entry) then
      index = index + 1
    else
      table.remove(self.queue, index)
      for address, count in pairs(entry.header.clock) do -- The order does not matter.
        self.clock[address] = math.max(self.clock[address] or 0, count)
      end
      if entry.header.is_marker then self:free(entry.m) else self:pass_up(entry.m) end
      index = 1
    end
  end
  self.held = #self.queue
end

return neap.layer "causal" {
  doc = "Delivers each multicast after those that its sender had sent or delivered before.",
  requires = "mcast_reliable mcast_fifo view",
  provides = "causal ordered", -- `ordered` keeps the order when callbacks yield.
  headers = {
    purpose = "announcement(is_marker)",
    { "is_marker", "flag", "The message only announces its number." },
    { "view", "clong", "Number of the view in which it was sent." },
    { "clock", "map", "Preceding multicasts of each member, including this one.",
      key = "addr", value = "clong" } },
  attrs = { neap.gauge { "held", unit = "messages", doc = "Multicasts being held." } },

  open = function(self) self.clock, self.arrived, self.queue = {}, {}, {} end,

  each_down = function(self, m)
    self:pass_down(not m.to and m.reliable and not m.oob and stamp(self, m, false) or m)
  end,

  each_up = function(self, m)
    local header, from = self:get(m), m.from_address
    if not header then return self:pass_up(m) end
    self.arrived[from] = header.clock[from] or 0
    table.insert(self.queue,
      { m = self:hold(m), header = header, from = from, number = self.arrived[from] })
    deliver_ready(self)
  end,

  event = function(self, event)
    if event.kind ~= "view" then return end
    self:pass_event()
    self:pass_down(stamp(self, self:new {}, true))
    deliver_ready(self)
  end,
}
