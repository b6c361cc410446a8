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

local function send(self, to, kind, fields)
  self:pass_down(self:put(self:new { to = to }, fields, kind))
end

-- Reports a violation if a transaction has had another outcome anywhere.
local function check_atomicity(self, id, outcome)
  local first = self:shared()[id] or { outcome = outcome, name = self.name }
  self:shared()[id] = first
  if first.outcome ~= outcome then
    self:violation('"%s" is %s here, but was %s at %s', id, outcome, first.outcome, first.name)
  end
end

local function finish(self, id, outcome)
  check_atomicity(self, id, outcome)
  self.store:put("outcome/" .. id, outcome)
  self[outcome] = self[outcome] + 1
end

-- ---- The coordinator ----

local function decide(self, id, outcome)
  local function announce()
    self.votes[id] = nil
    finish(self, id, outcome)
    for _, name in ipairs(self.participants) do
      send(self, name, "outcome", { id = id, commit = outcome == "committed" })
    end
  end
  self.votes[id] = "deciding"
  if outcome == "aborted" or self.mistake == "decision_not_stored" then return announce() end
  self.store:put("outcome/" .. id, outcome)
  self.store:sync(announce)
end

local function begin(self, m)
  local id, votes = m.body, {}
  self.votes[id] = votes
  for _, name in ipairs(self.participants) do send(self, name, "prepare", { id = id }) end
  self:after(self.timeout, function()
    if self.votes[id] == votes then decide(self, id, "aborted") end
  end)
end

local on = {}

function on.vote(self, from, h)
  local votes = self.votes[h.id]
  if not votes then
    local commit = self.store:get("outcome/" .. h.id) == "committed"
    return send(self, from, "outcome", { id = h.id, commit = commit })
  end
  if votes == "deciding" then return end
  if not h.yes then return decide(self, h.id, "aborted") end
  votes[from] = true
  for _, name in ipairs(self.participants) do
    if not votes[name] then return end
  end
  decide(self, h.id, "committed")
end

-- ---- A participant ----

local function resolve(self, id, outcome)
  if not self.doubts[id] then return end
  self.doubts[id], self.in_doubt = nil, self.in_doubt - 1
  self.store:remove("prepared/" .. id)
  finish(self, id, outcome)
end

local function vote_yes(self, id)
  if not self.doubts[id] then return end
  send(self, self.doubts[id], "vote", { id = id, yes = true })
  self:after(self.timeout, function()
    if self.mistake == "abort_in_doubt" then resolve(self, id, "aborted") end
    vote_yes(self, id)
  end)
end

function on.prepare(self, from, h)
  if self.doubts[h.id] or self.store:get("outcome/" .. h.id) then return end
  if self:random(5) == 0 then
    -- After a crash, a duplicate of the request must not get another answer.
    self.store:put("outcome/" .. h.id, "aborted")
    return self.store:sync(function()
      finish(self, h.id, "aborted")
      send(self, from, "vote", { id = h.id, yes = false })
    end)
  end
  self.doubts[h.id], self.in_doubt = from, self.in_doubt + 1
  if self.mistake ~= "vote_not_stored" then self.store:put("prepared/" .. h.id, from) end
  self.store:sync(function() vote_yes(self, h.id) end)
end

function on.outcome(self, _, h)
  resolve(self, h.id, h.commit and "committed" or "aborted")
end

return neap.layer "commit" {
  doc = "Commits each transaction at all members or at none.",
  requires = "unicast",
  headers = {
    { "prepare", id = 3220, { "id", "bytes" } },
    { "vote", id = 3221, { "id", "bytes" }, { "yes", "flag" } },
    { "outcome", id = 3222, { "id", "bytes" }, { "commit", "flag" } },
  },
  attrs = {
    neap.param { "members", default = "", doc = "All names, separated by spaces." },
    neap.param { "timeout", unit = "ns", default = "100ms", doc = "Wait for votes or an outcome." },
    neap.param { "mistake", default = "none", doc = "A deliberate bug.",
      choices = "none abort_in_doubt decision_not_stored vote_not_stored" },
    neap.gauge { "in_doubt", doc = "Transactions that are prepared, with an unknown outcome." },
    neap.gauge { "committed", doc = "Committed transactions in the store." },
    neap.gauge { "aborted", doc = "Aborted transactions in the store." },
  },

  open = function(self)
    self:require_names()
    self.name, self.store = self:name_of(self:address()), self:open_store "commit"
    self.participants, self.votes, self.doubts = {}, {}, {}
    for name in self.members:gmatch "%S+" do
      if name ~= self.name then table.insert(self.participants, name) end
    end
    for _, outcome in self.store:each("outcome/", "outcome0") do
      self[outcome] = self[outcome] + 1
    end
    for key, coordinator in self.store:each("prepared/", "prepared0") do
      self.doubts[key:match "/(.*)"], self.in_doubt = coordinator, self.in_doubt + 1
      vote_yes(self, key:match "/(.*)")
    end
  end,

  each_down = begin,

  each_up = function(self, m)
    for _, kind in ipairs { "prepare", "vote", "outcome" } do
      local header = self:get(m, kind)
      if header then return on[kind](self, self:name_of(m), header) end
    end
  end,
}
