-- Raft with switchable mistakes, as a subject for the fault search (Ongaro and Ousterhout, "In
-- Search of an Understandable Consensus Algorithm", 2014, figure 2).
--
-- A multicast is a proposal, which a follower forwards once and which may be lost. A log entry is
-- the string "TERM:BODY". Every message waits for the writes before it, so an ack also implies that
-- the leader's own copy is durable.
--
-- The layer reports violations of Election Safety, Leader Completeness and State Machine Safety.

local neap = require "neap"
local param, gauge = neap.param, neap.gauge

-- Each instance's bookkeeping. It is not in `self`, so that it stays out of a failure's timeline.
local state = setmetatable({}, { __mode = "k" })

-- The term of each entry, parsed once.
local TERMS = setmetatable({}, { __index = function(terms, entry)
  terms[entry] = tonumber(entry:match "%d+")
  return terms[entry]
end })

local function term_at(self, index)
  return index > 0 and TERMS[self.log[index]] or 0
end

local function send(self, to, kind, fields)
  fields.term = self.term
  self:send(to, kind, fields)
end

local function append(self, entry)
  self.last_index = self.last_index + 1
  self.log[self.last_index] = entry
end

local function truncate(self, last)
  if last >= self.last_index then return end
  for index = last + 1, self.last_index do self.log[index] = nil end
  self.last_index, self.commit_index = last, math.min(self.commit_index, last)
end

local function draw_timeout(self)
  local half = self.election_timeout.ns / 2
  state[self].timeout = neap.duration(half + self:random(half), "ns")
end

local function restart_timer(self) self.election_timer:start(state[self].timeout) end

local function enter_term(self, term)
  self.term, self.role, state[self].leader = term, "follower", nil
  draw_timeout(self)
  self.vote = false
end

local function commit(self, last)
  local committed = self:shared()
  for index = self.commit_index + 1, last do
    local entry = self.log[index]
    committed[index] = committed[index]
      or { entry = entry, by = self.name, term = self.term }
    if committed[index].entry ~= entry then
      self:violation('commits "%s" at index %d, where %s committed "%s"', entry, index,
        committed[index].by, committed[index].entry)
    end
    self.commit_index = index
  end
end

-- ---- The leader ----

local function replicate(self, name)
  local follower, entries = state[self].followers[name], {}
  local previous = follower.next - 1
  for index = follower.next, math.min(self.last_index, previous + self.max_entries) do
    table.insert(entries, self.log[index])
  end
  follower.is_waiting = true
  send(self, name, "append", { previous = previous, previous_term = term_at(self, previous),
    commit = self.commit_index, entries = entries })
end

local function heartbeat(self)
  if self.role ~= "leader" then return end
  for _, name in ipairs(state[self].others) do replicate(self, name) end
  self.heartbeat_timer:start(self.heartbeat_interval)
end

local function propose(self, body)
  append(self, self.term .. ":" .. body)
  for _, name in ipairs(state[self].others) do
    if not state[self].followers[name].is_waiting then replicate(self, name) end
  end
end

local function check_new_leader(self)
  local shared, key = self:shared(), "leader of " .. self.term
  if shared[key] then
    self:violation("is elected in term %d, and so was %s", self.term, shared[key])
  end
  shared[key] = self.name
  for index, committed in ipairs(shared) do
    if committed.term < self.term and self.log[index] ~= committed.entry then
      return self:violation('is elected in term %d without "%s", which %s committed at index %d',
        self.term, committed.entry, committed.by, index)
    end
  end
end

local function become_leader(self)
  self.role, state[self].followers = "leader", {}
  check_new_leader(self)
  for _, name in ipairs(state[self].others) do
    state[self].followers[name] = { next = self.last_index + 1, match = 0 }
  end
  append(self, self.term .. ":noop")
  heartbeat(self)
end

local function start_election(self)
  if self.role ~= "leader" then
    enter_term(self, self.term + 1)
    self.vote = self.name
    self.role, state[self].votes = "candidate", {}
    for _, name in ipairs(state[self].others) do
      send(self, name, "request_vote",
        { last_index = self.last_index, last_term = term_at(self, self.last_index) })
    end
  end
  restart_timer(self)
end

-- ---- Messages ----

local handlers = {}

function handlers.request_vote(self, from, h)
  local last_term = term_at(self, self.last_index)
  local is_current = h.last_index >= self.last_index
  if h.last_term ~= last_term and self.mistake ~= "compare_lengths" then
    is_current = h.last_term > last_term
  end
  if h.term == self.term and is_current and (self.vote or from) == from then
    self.vote = from
    restart_timer(self)
  end
  send(self, from, "vote", { granted = h.term == self.term and self.vote == from })
end

function handlers.vote(self, from, h)
  if self.role ~= "candidate" or h.term ~= self.term or not h.granted then return end
  local votes = state[self].votes
  if votes[from] and self.mistake ~= "vote_counted_twice" then return end
  votes[from], votes[#votes + 1] = true, from
  if #votes + 1 >= self.majority then become_leader(self) end
end

function handlers.append(self, from, h)
  if h.term == self.term then
    self.role, state[self].leader = "follower", from
    restart_timer(self)
  end
  if h.term < self.term or h.previous > self.last_index
    or term_at(self, h.previous) ~= h.previous_term then
    local retry_after = math.max(0, math.min(h.previous - 1, self.last_index))
    return send(self, from, "ack", { index = retry_after })
  end
  if self.mistake == "stale_append_truncates" then truncate(self, h.previous + #h.entries) end
  for offset, entry in ipairs(h.entries) do
    if self.log[h.previous + offset] ~= entry then
      truncate(self, h.previous + offset - 1)
      append(self, entry)
    end
  end
  commit(self, math.min(h.commit, h.previous + #h.entries))
  send(self, from, "ack", { ok = true, index = h.previous + #h.entries })
end

function handlers.ack(self, from, h)
  if self.role ~= "leader" or h.term ~= self.term then return end
  local follower = state[self].followers[from]
  if h.ok then follower.match = math.max(follower.match, h.index) end
  local next_index = h.ok and math.max(follower.next, follower.match + 1)
    or math.max(follower.match + 1, math.min(h.index + 1, follower.next))
  local has_moved = next_index ~= follower.next
  follower.next, follower.is_waiting = next_index, next_index <= self.last_index
  if has_moved and follower.is_waiting then replicate(self, from) end
  local matches = {}
  for index, name in ipairs(state[self].others) do
    matches[index] = state[self].followers[name].match
  end
  table.sort(matches)
  local stored = matches[math.floor(#matches / 2) + 1] -- The highest index at a majority.
  if term_at(self, stored) == self.term or self.mistake == "figure_8" then commit(self, stored) end
end

function handlers.forward(self, _, h)
  if self.role == "leader" then propose(self, h.body) end
end

local on = {}
for kind, handler in pairs(handlers) do
  on[kind] = function(self, from, h)
    if h.term > self.term then enter_term(self, h.term) end
    handler(self, from, h)
  end
end

local function term() return { "term", "clong" } end

return neap.layer "lua_raft" {
  doc = "Replicates a log with Raft.",
  fixed_members = true,
  on = on,
  durable = { term = 0, vote = false, log = {} },
  headers = {
    { "request_vote", term(), { "last_index", "clong" }, { "last_term", "clong" } },
    { "vote", term(), { "granted", "flag" } },
    { "append", term(), { "previous", "clong" }, { "previous_term", "clong" },
      { "commit", "clong" }, { "entries", "list", of = "bytes" } },
    { "ack", term(), { "ok", "flag" }, { "index", "clong" } },
    { "forward", term(), { "body", "bytes" } },
  },
  attrs = {
    param { "election_timeout", unit = "ns", default = "300ms", doc = "Longest silence." },
    param { "heartbeat_interval", unit = "ns", default = "60ms", doc = "Time between appends." },
    param { "max_entries", default = 16, min = 1, doc = "Entries in one append." },
    param { "mistake", default = "none", doc = "The planted mistake.", choices = "none "
      .. "vote_counted_twice stale_append_truncates compare_lengths figure_8 vote_not_stored" },
    gauge { "role", choices = "follower candidate leader", doc = "The member's role." },
    gauge { "term", doc = "The current term." },
    gauge { "last_index", doc = "Length of the log." },
    gauge { "commit_index", doc = "The last entry that is known to be committed." },
  },

  open = function(self)
    state[self] = { others = { unpack(self.members) } }
    table.remove(state[self].others, self:rank())
    if self.mistake == "vote_not_stored" then self.vote = false end
    self.last_index = #self.log
    draw_timeout(self)
    self.election_timer = self:timer(start_election, { background = true })
    self.heartbeat_timer = self:timer(heartbeat, { background = true })
    restart_timer(self)
  end,

  each_down = function(self, m)
    if self.role == "leader" then return propose(self, m.body) end
    if state[self].leader then send(self, state[self].leader, "forward", { body = m.body }) end
  end,
}
