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

local function start_phase(self, phase, kind, fields)
  self.phase, self.replies = phase, {}
  self:broadcast(kind, fields)
end

-- Counts a reply, and returns true if it completes a majority.
local function completes_majority(self, from)
  self.replies[from] = true
  local count = 0
  for _ in pairs(self.replies) do count = count + 1 end
  return count >= self.majority
end

-- Phase 1a. The proposer's rank, in the last two digits, makes a ballot unique.
local function start_ballot(self)
  local round = math.floor(math.max(self.ballot, self.promised) / 100) + 1
  self.ballot, self.highest_reported = round * 100 + self:rank(), 0
  start_phase(self, "preparing", "prepare", { ballot = self.ballot })
  self.retry:start(self.timeout / 2, { jitter = self.timeout / 2 })
end

local on = {}

-- Phase 1b: promise to ignore lower ballots, and report what was accepted last.
function on.prepare(self, from, h)
  if h.ballot < self.promised then return end
  self.promised = h.ballot
  self:send(from, "promise", { ballot = h.ballot, accepted = self.accepted, value = self.value })
end

-- Phase 2a: propose the value of the highest ballot that a majority reports, or else the own one.
function on.promise(self, from, h)
  if self.phase ~= "preparing" then return end
  if h.ballot ~= self.ballot and self.mistake ~= "stale_promise" then return end
  if h.accepted > self.highest_reported and self.mistake ~= "own_value" then
    self.highest_reported, self.proposal = h.accepted, h.value
    if self.mistake == "any_value" then self.highest_reported = math.huge end
  end
  if not completes_majority(self, from) then return end
  start_phase(self, "proposing", "accept", { ballot = self.ballot, value = self.proposal })
end

-- Phase 2b: accept, unless that breaks a promise.
function on.accept(self, from, h)
  if h.ballot < self.promised and self.mistake ~= "broken_promise" then return end
  self.promised = math.max(h.ballot, self.promised)
  self.accepted, self.value = h.ballot, h.value
  self:send(from, "accepted", { ballot = h.ballot })
end

-- A value is chosen once a majority has accepted it in one ballot.
function on.accepted(self, from, h)
  if self.phase == "proposing" and h.ballot == self.ballot and completes_majority(self, from) then
    self.phase = "decided"
    self.retry:cancel()
    self:pass_up(self:new { body = self.proposal })
  end
end

return neap.layer "paxos" {
  doc = "Agrees on one of the proposed values.",
  fixed_members = true,
  headers = { { "prepare", "ballot" }, { "promise", "ballot", "accepted", "value" },
    { "accept", "ballot", "value" }, { "accepted", "ballot" } },
  on = on,
  durable = { ballot = 0, promised = 0, accepted = 0, value = false },
  attrs = {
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
    if self.mistake == "promise_not_stored" then self.promised = 0 end
    if self.mistake == "accept_not_stored" then self.accepted, self.value = 0, false end
  end,

  each_down = function(self, m)
    if self.phase ~= "idle" then return end
    self.proposal, self.retry = m.body, self:timer(start_ballot)
    start_ballot(self)
  end,
}
