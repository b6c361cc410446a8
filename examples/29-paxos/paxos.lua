-- Single-decree Paxos (Lamport, "Paxos Made Simple", 2001): fixed members agree on one value.
--
-- Every member is a proposer and an acceptor. A multicast proposes its body, and the member
-- delivers the chosen value once its own proposal has succeeded. Until then it retries with higher
-- ballots.
--
-- The parameter `mistake` switches on a known way to get Paxos wrong:
--
--   own_value           The proposer ignores the values that acceptors report (the paper's P2c).
--   any_value           It takes the first value that is reported, not that of the highest ballot.
--   stale_promise       It counts promises for its earlier ballots (phase 2a).
--   broken_promise      An acceptor accepts a lower ballot than it has promised (P1a).
--   promise_not_stored  It forgets its promise in a crash (section 2.5).
--   accept_not_stored   It forgets the accepted value in a crash (section 2.5, and Chandra et al.,
--                       "Paxos Made Live", 2007, section 5.1).

local neap = require "neap"

-- Sends a message once everything that this member has written is durable.
local function send(self, to, kind, fields)
  self.store:sync(function()
    self:pass_down(self:put(self:new { to = to, loopback = true }, fields, kind))
  end)
end

local function start_phase(self, phase, kind, fields)
  self.phase, self.replies = phase, {}
  for name in self.members:gmatch "%S+" do send(self, name, kind, fields) end
end

-- Counts a reply, and returns true if it completes a majority.
local function completes_majority(self, from)
  local count, size = 0, 0
  self.replies[from] = true
  for name in self.members:gmatch "%S+" do
    count, size = count + (self.replies[name] and 1 or 0), size + 1
  end
  return count > size / 2
end

local function start_ballot(self)
  -- The last two digits, the position of the name in the list, make a ballot unique.
  local position = (" " .. self.members .. " "):find(" " .. self.name .. " ", 1, true)
  self.ballot = (math.floor(math.max(self.ballot, self.promised) / 100) + 1) * 100 + position
  self.store:put("ballot", tostring(self.ballot))
  self.highest_reported = 0
  start_phase(self, "preparing", "prepare", { ballot = self.ballot })
  self.retry:start(self.timeout * (0.5 + self:random(1000) / 2000))
end

local function promise(self, ballot)
  self.promised = ballot
  if self.mistake ~= "promise_not_stored" then self.store:put("promised", tostring(ballot)) end
end

local on = {}

function on.prepare(self, from, h)
  if h.ballot < self.promised then return end
  promise(self, h.ballot)
  send(self, from, "promise", { ballot = h.ballot, accepted = self.accepted, value = self.value })
end

function on.promise(self, from, h)
  if self.phase ~= "preparing" then return end
  if h.ballot ~= self.ballot and self.mistake ~= "stale_promise" then return end
  if h.accepted > self.highest_reported and self.mistake ~= "own_value" then
    self.highest_reported = self.mistake == "any_value" and math.huge or h.accepted
    self.proposal = h.value
  end
  if completes_majority(self, from) then
    start_phase(self, "proposing", "accept", { ballot = self.ballot, value = self.proposal })
  end
end

function on.accept(self, from, h)
  if h.ballot < self.promised and self.mistake ~= "broken_promise" then return end
  promise(self, math.max(h.ballot, self.promised))
  self.accepted, self.value = h.ballot, h.value
  if self.mistake ~= "accept_not_stored" then
    self.store:put("accepted", tostring(h.ballot))
    self.store:put("value", h.value)
  end
  send(self, from, "accepted", { ballot = h.ballot })
end

function on.accepted(self, from, h)
  if self.phase == "proposing" and h.ballot == self.ballot and completes_majority(self, from) then
    self.phase = "decided"
    self.retry:cancel()
    self:pass_up(self:new { body = self.proposal })
  end
end

return neap.layer "paxos" {
  doc = "Agrees on one of the proposed values.",
  requires = "unicast",
  headers = {
    { "prepare", id = 3210, { "ballot", "clong" } },
    { "promise", id = 3211, { "ballot", "clong" }, { "accepted", "clong" }, { "value", "bytes" } },
    { "accept", id = 3212, { "ballot", "clong" }, { "value", "bytes" } },
    { "accepted", id = 3213, { "ballot", "clong" } },
  },
  attrs = {
    neap.param { "members", default = "", doc = "All names, separated by spaces; under 100 B." },
    neap.param { "timeout", unit = "ns", default = "100ms", doc = "Longest time for a ballot." },
    neap.param { "mistake", default = "none", doc = "A deliberate bug.",
      choices = "none own_value any_value stale_promise broken_promise promise_not_stored "
        .. "accept_not_stored" },
    neap.gauge { "phase", choices = "idle preparing proposing decided", doc = "As a proposer." },
    neap.gauge { "ballot", doc = "The latest ballot of this proposer." },
    neap.gauge { "promised", doc = "This acceptor ignores lower ballots." },
    neap.gauge { "accepted", doc = "The ballot in which it accepted `value`, or 0." },
  },

  open = function(self)
    self:require_names()
    self.name, self.retry = self:name_of(self:address()), self:timer(start_ballot)
    self.store = self:open_store "paxos"
    for _, key in ipairs { "ballot", "promised", "accepted" } do
      self[key] = tonumber(self.store:get(key) or 0)
    end
    self.value = self.store:get "value"
  end,

  each_down = function(self, m)
    if self.phase ~= "idle" then return end
    self.proposal = m.body
    start_ballot(self)
  end,

  each_up = function(self, m)
    for _, kind in ipairs { "prepare", "promise", "accept", "accepted" } do
      local header = self:get(m, kind)
      if header then return on[kind](self, self:name_of(m), header) end
    end
  end,
}
