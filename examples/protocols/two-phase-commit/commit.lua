-- Two-phase commit with presumed abort (Mohan, Lindsay and Obermarck, "Transaction Management in
-- the R* Distributed Database Management System", 1986).
--
-- A multicast starts a transaction, which its body names and its sender coordinates. All other
-- members take part, and one in five votes is no. A participant that has voted yes is in doubt, and
-- repeats its vote until it learns the outcome. A coordinator that knows nothing of a transaction
-- answers that it was aborted.
--
-- The parameter `mistake` breaks one of the rules in chapter 7 of Bernstein, Hadzilacos and
-- Goodman, "Concurrency Control and Recovery in Database Systems", 1987:
--
--   abort_in_doubt       A participant in doubt aborts after a timeout.
--   decision_not_stored  The coordinator announces a commit before it is durable.
--   vote_not_stored      A participant forgets its yes in a crash, and so never commits.

local neap = require "neap"

-- Reports a violation if a transaction has had another outcome anywhere.
local function check_atomicity(self, id, outcome)
  local first = self:shared()[id] or { outcome = outcome, name = self.name }
  self:shared()[id] = first
  if first.outcome ~= outcome then
    self:violation('"%s" is %s here, but was %s at %s', id, outcome, first.outcome, first.name)
  end
end

local function record(self, id, outcome)
  self.outcomes[id] = outcome
  self[outcome] = self[outcome] + 1
end

local on = {}

-- ---- The coordinator ----

local function decide(self, id, outcome)
  self.votes[id] = nil
  if self.mistake == "decision_not_stored" then
    self.unrecorded[id] = outcome
    self:after(self.timeout, function() record(self, id, outcome) end)
  else
    record(self, id, outcome)
  end
  self:broadcast("outcome", { id = id, outcome = outcome })
end

local function begin(self, m)
  local id = m.body
  self.votes[id] = { [self.name] = true }
  self:broadcast("prepare", { id = id })
  self:after(self.timeout, function()
    if self.votes[id] then decide(self, id, "aborted") end
  end)
end

function on.vote(self, from, h)
  local votes = self.votes[h.id]
  if not votes then
    local outcome = self.outcomes[h.id] or self.unrecorded[h.id] or "aborted"
    return self:send(from, "outcome", { id = h.id, outcome = outcome })
  end
  if not h.yes then return decide(self, h.id, "aborted") end
  votes[from] = true
  for _, name in ipairs(self.members) do
    if not votes[name] then return end
  end
  decide(self, h.id, "committed")
end

-- ---- A participant ----

local function resolve(self, id, outcome)
  check_atomicity(self, id, outcome)
  if not self.doubts[id] then return end
  self.doubts[id], self.in_doubt = nil, self.in_doubt - 1
  record(self, id, outcome)
end

local function vote_yes(self, id)
  self:send(self.doubts[id], "vote", { id = id, yes = true })
  self:after(self.timeout, function()
    if not self.doubts[id] then return end
    if self.mistake == "abort_in_doubt" then return resolve(self, id, "aborted") end
    vote_yes(self, id)
  end)
end

function on.prepare(self, from, h)
  if from == self.name or self.doubts[h.id] or self.outcomes[h.id] then return end
  if self:random(5) == 0 then
    record(self, h.id, "aborted") -- A duplicate of the request must not get another answer.
    self:send(self.name, "outcome", { id = h.id, outcome = "aborted" }) -- Checked once durable.
    return self:send(from, "vote", { id = h.id, yes = false })
  end
  self.doubts[h.id], self.in_doubt = from, self.in_doubt + 1
  vote_yes(self, h.id)
end

function on.outcome(self, _, h) resolve(self, h.id, h.outcome) end

return neap.layer "commit" {
  doc = "Commits each transaction at all members or at none.",
  fixed_members = true,
  headers = { { "prepare", "id" }, { "vote", "id", "yes" }, { "outcome", "id", "outcome" } },
  on = on,
  -- `doubts` has the coordinator of each transaction that is in doubt.
  durable = { outcomes = {}, doubts = {}, in_doubt = 0, committed = 0, aborted = 0 },
  attrs = {
    neap.param { "timeout", unit = "ns", default = "100ms", doc = "Wait for votes or an outcome." },
    neap.param { "mistake", default = "none", doc = "A deliberate bug.",
      choices = "none abort_in_doubt decision_not_stored vote_not_stored" },
    neap.gauge { "in_doubt", doc = "Transactions that are prepared, with an unknown outcome." },
    neap.gauge { "committed", doc = "Committed transactions in the store." },
    neap.gauge { "aborted", doc = "Aborted transactions in the store." },
  },

  open = function(self)
    self.votes, self.unrecorded = {}, {}
    if self.mistake == "vote_not_stored" then self.doubts, self.in_doubt = {}, 0 end
    for id in pairs(self.doubts) do vote_yes(self, id) end
  end,

  each_down = begin,
}
