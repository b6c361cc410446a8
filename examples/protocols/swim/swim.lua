-- The SWIM failure detector: A. Das, I. Gupta and A. Motivala, "SWIM: Scalable Weakly-consistent
-- Infection-style Process Group Membership Protocol", DSN 2002.
--
-- In each period a member pings one other, in shuffled round-robin order (section 4.3). Without an
-- ack, it asks some helpers to ping that member too (3.1), and suspects it if those fail as well.
-- Suspicions spread on the probes (4.1). verify_suspect and gms replace the paper's suspicion
-- subprotocol and membership lists.
local neap = require "neap"

-- Returns the other members in random order.
local function shuffled_others(self, except)
  local list = {}
  for _, address in ipairs(self:view() and self:view().addresses or {}) do
    if address ~= self:address() and address ~= except then
      local position = 1 + self:random(#list + 1)
      table.insert(list, position, address)
    end
  end
  return list
end

-- `probe` has the fields `origin`, `target` and `seq`, which every message of a probe repeats.
local function send(self, to, kind, probe)
  if not self:rank(to) then return end
  self:send(to, kind, { origin = probe.origin, target = probe.target, seq = probe.seq,
    suspects = self.suspects }, { oob = true, background = true })
end

local function suspect(self, address, periods, reason)
  if periods < 1 or address == self:address() or not self:rank(address) then return end
  local known = self.suspects[address]
  self.suspects[address] = math.max(periods, known or 0)
  if not known then self:event_up("suspect", { peer = address, reason = reason }) end
end

local function start_probe(self, target)
  self.probes = self.probes + 1
  local probe = { origin = self:address(), target = target, seq = self.probes }
  send(self, target, "ping", probe)
  self.pending[probe.seq] = self:after(self.ack_timeout, function()
    self.indirect = self.indirect + 1
    for n, helper in ipairs(shuffled_others(self, target)) do
      if n <= self.helpers then send(self, helper, "ping_req", probe) end
    end
    self.pending[probe.seq] = self:after(self.indirect_timeout, function()
      self.pending[probe.seq], self.failed = nil, self.failed + 1
      -- An infection reaches all n members within a small multiple of log(n) periods.
      suspect(self, target, math.ceil(3 * math.log(#self:view().members + 1)), "no ack to a probe")
    end)
  end)
end

local function tick(self)
  self:after(self.period, tick, { background = true })
  local suspects = {}
  for _, address in ipairs(self:view() and self:view().addresses or {}) do
    if (self.suspects[address] or 0) > 1 then suspects[address] = self.suspects[address] - 1 end
  end
  self.suspects = suspects
  if #self.targets == 0 then self.targets = shuffled_others(self) end
  local target = table.remove(self.targets)
  if self:rank(target) then start_probe(self, target) end
end

local function header(kind)
  return { kind, { "origin", "addr", "The member that probes." },
    { "target", "addr", "The probed member." }, { "seq", "clong", "Counted per origin." },
    { "suspects", "map", "Periods left to spread each suspicion.", key = "addr", value = "u8" } }
end

-- Returns a handler that adopts the sender's suspicions, and then calls `f`.
local function with_suspicions(f)
  return function(self, from, h, m)
    if not self:rank(m) then return end
    for _, address in ipairs(self:view().addresses) do
      suspect(self, address, (h.suspects[address] or 0) - 1, "reported by " .. from)
    end
    f(self, h, m.from_address)
  end
end

return neap.layer "swim" {
  doc = "Failure detection by direct and indirect probes.",
  requires = "unicast", requires_above = "view", provides = "suspicion",
  headers = { header "ping", header "ping_req", header "ack" },
  attrs = {
    neap.param { "period", unit = "ns", default = "1s", min = "1ms", doc = "Time between probes." },
    neap.param { "ack_timeout", unit = "ns", default = "200ms", doc = "Wait for a direct ack." },
    neap.param { "indirect_timeout", unit = "ns", default = "600ms", doc = "Wait for helpers." },
    neap.param { "helpers", default = 3, live = "now", doc = "Members asked to probe indirectly." },
    neap.counter { "probes", doc = "Probes started." },
    neap.counter { "indirect", doc = "Probes that needed helpers." },
    neap.counter { "failed", doc = "Probes that got no ack." } },
  open = function(self)
    self.pending, self.targets, self.suspects = {}, {}, {} -- `pending` has each probe's timer.
    tick(self)
  end,
  on = {
    ping = with_suspicions(function(self, h, sender) send(self, sender, "ack", h) end),
    ping_req = with_suspicions(function(self, h) send(self, h.target, "ping", h) end),
    ack = with_suspicions(function(self, h)
      if h.origin ~= self:address() then return send(self, h.origin, "ack", h) end
      if self.pending[h.seq] then self.pending[h.seq]:cancel() end
      self.pending[h.seq] = nil
    end),
  },
}
