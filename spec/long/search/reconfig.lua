-- Raft with single-server membership changes, as a subject for the fault search (Ongaro,
-- "Consensus: Bridging Theory and Practice", 2014, figures 3.1 and 4.1).
--
-- The request "toggle NAME ..." adds or removes a server. All members start as servers.
--
--   early_change  A new leader changes the configuration before it has committed an entry of its
--                 own term, as the dissertation allows. Ongaro reported this bug in July 2015.

local neap = require "neap"

local function term_at(self, index) return self.log[index] and self.log[index].term or 0 end

-- Returns the set of servers in the latest configuration, committed or not, and its index.
local function configuration(self)
  for index = #self.log, 1, -1 do
    if self.log[index].servers then return self.log[index].servers, index end
  end
  return self.first_servers, 0
end

local function is_quorum(self, agrees)
  local servers, agreeing, count = configuration(self), 0, 0
  for _, name in ipairs(self.members) do
    if servers[name] then count = count + 1 end
    if servers[name] and agrees(name) then agreeing = agreeing + 1 end
  end
  return agreeing > count / 2
end

local function restart_timer(self)
  self.election_timer:start(neap.duration(self.timeout.ns + self:random(self.timeout.ns), "ns"))
end

local function commit(self, last)
  while self.commit_index < last do
    self.commit_index = self.commit_index + 1
    self:pass_up(self:new { body = self.log[self.commit_index].body })
  end
end

local function replicate(self)
  if self.role ~= "leader" then return end
  for _, name in ipairs(self.members) do
    if name ~= self.name and configuration(self)[name] then
      local previous = self.next[name] - 1
      self:send(name, "append", { term = self.term, previous = previous,
        previous_term = term_at(self, previous), entries = { unpack(self.log, previous + 1) },
        commit = self.commit_index })
    end
  end
  self.heartbeat_timer:start(self.heartbeat_interval)
end

local function start_election(self)
  restart_timer(self)
  if self.role == "leader" then return end
  self.term, self.role, self.vote, self.votes = self.term + 1, "candidate", false, {}
  self:broadcast("request_vote",
    { term = self.term, last_index = #self.log, last_term = term_at(self, #self.log) })
end

-- Enters the term of a message if it is newer. Returns false if it is older.
local function follow_term(self, h)
  if h.term > self.term then self.term, self.role, self.vote = h.term, "follower", false end
  return h.term == self.term
end

local on = {}

function on.propose(self, _, h)
  if self.role ~= "leader" then return end
  local entry, toggled = { term = self.term, body = h.body }, h.body:match "^toggle (%a+)"
  if toggled then
    local servers, index = configuration(self)
    if index > self.commit_index or toggled == self.name then return end
    local has_committed = term_at(self, self.commit_index) == self.term
    if not has_committed and self.mistake ~= "early_change" then return end
    entry.servers = {}
    for _, name in ipairs(self.members) do entry.servers[name] = servers[name] end
    entry.servers[toggled] = not servers[toggled] or nil
  end
  table.insert(self.log, entry)
  replicate(self)
end

function on.request_vote(self, from, h)
  if not follow_term(self, h) or (self.vote or from) ~= from then return end
  local last_term = term_at(self, #self.log)
  if h.last_term < last_term then return end
  if h.last_term == last_term and h.last_index < #self.log then return end
  self.vote = from
  restart_timer(self)
  self:send(from, "vote", { term = self.term })
end

function on.vote(self, from, h)
  if not follow_term(self, h) or self.role ~= "candidate" then return end
  self.votes[from] = true
  if not is_quorum(self, function(name) return self.votes[name] end) then return end
  self.role, self.next, self.match = "leader", {}, {}
  for _, name in ipairs(self.members) do self.next[name], self.match[name] = #self.log + 1, 0 end
  replicate(self)
end

function on.append(self, from, h)
  if not follow_term(self, h) then return self:send(from, "ack", { term = self.term }) end
  self.role = "follower"
  restart_timer(self)
  if h.previous > #self.log or term_at(self, h.previous) ~= h.previous_term then
    return self:send(from, "ack", { term = self.term, index = math.min(#self.log, h.previous - 1) })
  end
  for offset, entry in ipairs(h.entries) do
    if term_at(self, h.previous + offset) ~= entry.term then
      for index = #self.log, h.previous + offset, -1 do self.log[index] = nil end
      self.log[h.previous + offset] = entry
    end
  end
  commit(self, math.min(h.commit, h.previous + #h.entries))
  self:send(from, "ack", { term = self.term, ok = true, index = h.previous + #h.entries })
end

function on.ack(self, from, h)
  if not follow_term(self, h) or self.role ~= "leader" or not h.index then return end
  if h.ok then self.match[from] = math.max(self.match[from], h.index) end
  self.next[from] = math.max(self.match[from], h.index) + 1
  for index = #self.log, self.commit_index + 1, -1 do
    local function has_entry(name) return name == self.name or self.match[name] >= index end
    if term_at(self, index) == self.term and is_quorum(self, has_entry) then
      return commit(self, index)
    end
  end
end

return neap.layer "reconfig" {
  doc = "Replicates a log with Raft, and changes its servers one at a time.",
  fixed_members = true,
  on = on,
  durable = { term = 0, vote = false, log = {} },
  headers = {
    { "propose", "body" },
    { "request_vote", "term", "last_index", "last_term" },
    { "vote", "term" },
    { "append", "term", "previous", "previous_term", "entries", "commit" },
    { "ack", "term", "ok", "index" },
  },
  attrs = {
    neap.param { "timeout", unit = "ns", default = "150ms", doc = "Shortest election timeout." },
    neap.param { "heartbeat_interval", unit = "ns", default = "50ms", doc = "Between appends." },
    neap.param { "mistake", default = "none", choices = "none early_change",
      doc = "The planted mistake." },
    neap.gauge { "role", choices = "follower candidate leader", doc = "The member's role." },
    neap.gauge { "term", doc = "The current term." },
    neap.gauge { "commit_index", doc = "The last entry that is known to be committed." },
  },

  open = function(self)
    self.first_servers = {}
    for _, name in ipairs(self.members) do self.first_servers[name] = true end
    self.election_timer, self.heartbeat_timer = self:timer(start_election), self:timer(replicate)
    restart_timer(self)
  end,

  each_down = function(self, m) self:broadcast("propose", { body = m.body }) end,
}
