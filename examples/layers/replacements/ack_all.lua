-- A replacement for nakack: every member acks every multicast, and a sender goes back to the first
-- one that a member lacks. `neap help mcast_reliable` and `neap help digest` list its duties.
local neap = require "neap"

local WINDOW = 4 -- Multicasts on their way to one member. Each can be a fragment of 60 kB.
local MIN_TIMEOUT, MAX_TIMEOUT = 50e6, 4e9 -- In nanoseconds.
local TIME_PER_BYTE = 40e3 -- Added to the timeout, so that a slow link gets no needless copies.
local START, ABORT, EXTEND = 0, 2, 3 -- Actions of the event replay.
local BEGUN, CAUGHT_UP, ENDED = 0, 2, 4 -- Phases of the event replay_status.

-- A multicast is kept until all members have applied it, which can be long after its arrival. The
-- layer therefore reports its progress itself: with note_acked, `sent` and get_send_status.
--
-- self.streams has the incoming stream of each sender, this member included. It is kept after the
-- sender has left, so that a merge never moves it backwards. self.targets has the outgoing state
-- for each other member of the view. Both are indexed by address.

local function members(self) return self:view() and self:view().addresses or {} end

-- Returns how much of a stream its sender may purge: what has been applied here, and is not held.
local function purgeable(self, s)
  local seq = s.receipts:applied()
  for _, hold in pairs(self.holds) do seq = math.min(seq, hold[s.address] or seq) end
  return seq
end

-- ---- Sending ----

local on_timeout

-- Passes on a copy of this member's multicast `seq`: to the member `to`, or else to all.
local function send_copy(self, seq, to)
  local copy = self:clone(self.retained[seq], { to = to })
  self:pass_down(self:put(copy, { seq = seq, time = self:now() }, "data"))
end

local function is_done(self, t) return t.received == self.highest and t.applied == self.highest end

-- Until the member has applied everything, the timer asks for acks, which can be lost.
local function transmit(self, t)
  t.received = math.max(t.received, self.purged)
  t.sent = math.max(t.sent, t.received)
  while t.sent < math.min(self.highest, t.received + WINDOW) do
    t.sent = t.sent + 1
    send_copy(self, t.sent, t.address)
  end
  t.timer = t.timer or self:timer(function() on_timeout(self, t) end)
  if is_done(self, t) then return end
  local oldest = self.retained[t.received + 1]
  t.timer:no_later_than(neap.duration(t.timeout + (oldest and oldest.len or 0) * TIME_PER_BYTE))
end

function on_timeout(self, t)
  if self.targets[t.address] ~= t or is_done(self, t) then return end
  t.resent_at, t.timeout = t.resent_at or self:now(), math.min(1.5 * t.timeout, MAX_TIMEOUT)
  if self.retained[t.received + 1] then send_copy(self, t.received + 1, t.address) end
  local poll = { seq = self.purged, time = self:now() }
  self:pass_down(self:put(self:new { to = t.address }, poll, "poll"))
  transmit(self, t)
end

local function purge(self)
  local low = purgeable(self, self.own)
  for _, t in pairs(self.targets) do low = math.min(low, t.applied) end
  if low <= self.purged then return end
  for seq = self.purged + 1, low do
    self:free(self.retained[seq])
    self.retained[seq] = nil
  end
  self.purged = low
  self:event_up("purged", { seqno = low })
end

local function on_ack(self, t, ack)
  if not t or ack.received > self.highest or ack.applied > ack.received then return end
  if ack.received > t.received and ack.time > 0 and ack.time <= self:now() then
    t.timeout = math.min(MIN_TIMEOUT + self:now() - ack.time, MAX_TIMEOUT)
    -- If the member has needed a retransmission, it has dropped the multicasts after the gap.
    if t.resent_at and ack.time >= t.resent_at then t.sent = ack.received end
    t.resent_at = nil
    t.timer:cancel()
    if ack.received < self.highest then self:note_acked(t.address, true) end
  end
  if ack.applied > t.applied then t.applied, t.applied_at = ack.applied, self:now() end
  t.received = ack.received -- A replay goes back.
  transmit(self, t)
end

local function send(self, m)
  if m.to or not m.reliable then
    if m.needs_loopback then self:pass_up(self:clone(m)) end
    return self:pass_down(m)
  end
  local seq = self.highest + 1
  self.highest, self.own.received = seq, seq
  self.retained[seq] = self:hold(m)
  if m.rsvp then self:event_up("sent", { msg = m, seqno = seq }) end
  if m.needs_loopback then
    local copy = self:clone(m)
    self.own.receipts:attach(copy, seq)
    self:pass_up(copy)
  else
    self.own.receipts:mark(seq)
  end
  local all_are_ready = true -- Otherwise each member gets a unicast, at its own pace.
  for _, t in pairs(self.targets) do
    all_are_ready = all_are_ready and t.sent == seq - 1 and seq <= t.received + WINDOW
  end
  if all_are_ready then send_copy(self, seq) end
  for _, address in ipairs(members(self)) do
    local t = self.targets[address]
    if t and all_are_ready then t.sent = seq end
    if t then transmit(self, t) end
  end
end

-- ---- Receiving ----

-- Opens a sender's stream if necessary, and gives up its multicasts up to `seq`.
local function advance(self, address, seq)
  local s = self.streams[address] or { address = address, received = 0 }
  self.streams[address] = s
  if s.receipts and seq <= s.received then return s end
  if s.receipts then s.receipts:close() end
  s.received, s.is_ack_due = math.max(s.received, seq), true
  s.receipts = self:receipts(address, s.received)
  return s
end

local function skip(self, address, seq)
  self:event_up("skipped", { peer = address, seqno = advance(self, address, seq).received })
end

local function is_replaying(s) return s.replay and s.replay.received < s.replay.last end

-- Delivers `m` if it is next. During a replay, the stream waits until the replay has caught up.
local function on_data(self, s, m, seq)
  local position = is_replaying(s) and s.replay or s
  if seq ~= position.received + 1 then return end
  position.received = seq
  self:mark(m, { to = false, replayed = position ~= s })
  position.receipts:attach(m, seq)
  self:pass_up(m)
end

local function receive(self, m)
  local data, ack, poll = self:get(m, "data"), self:get(m, "ack"), self:get(m, "poll")
  if ack then return on_ack(self, self.targets[m.from_address], ack) end
  if not (data or poll) then return self:pass_up(m) end
  local s = self.streams[m.from_address]
  if not (s and s.receipts) then return end
  s.is_ack_due, s.time = true, (data or poll).time -- The ack returns the time, to measure the RTT.
  if data then return on_data(self, s, m, data.seq) end
  if poll.seq > s.received then skip(self, s.address, poll.seq) end -- The sender had excluded us.
end

-- Sends the acks, and reports a replay that has caught up.
local function end_turn(self)
  local has_caught_up = true
  for _, address in ipairs(members(self)) do
    local s = self.streams[address]
    if s.is_ack_due and s ~= self.own then
      local received = is_replaying(s) and s.replay.received or s.received
      local applied = math.min(purgeable(self, s), received)
      local ack = { received = received, applied = applied, time = s.time }
      self:pass_down(self:put(self:new { to = address }, ack, "ack"))
    end
    s.is_ack_due = false
    if is_replaying(s) or s.received < (s.awaited or 0) then has_caught_up = false end
  end
  if self.must_catch_up and has_caught_up then
    self.must_catch_up = false
    self:event_up("replay_status", { replay_id = self.replay_id, phase = CAUGHT_UP })
  end
  purge(self)
end

-- ---- Events ----

local on = {}

function on.view(self)
  local targets = {}
  for _, address in ipairs(members(self)) do
    if advance(self, address, 0) ~= self.own then
      targets[address] = self.targets[address] or { address = address, timeout = MIN_TIMEOUT,
        sent = self.purged, received = self.purged, applied = self.purged, applied_at = self:now() }
      transmit(self, targets[address])
    end
  end
  for address, s in pairs(self.streams) do
    if s.receipts and s ~= self.own and not targets[address] then
      s.receipts:close()
      s.receipts, s.replay = nil, nil
    end
  end
  self.targets = targets
end

function on.applied(self, e)
  self.streams[e.address].is_ack_due = true
end

function on.get_send_status(self, e)
  if e.peer then return end
  e.highest_sent, e.laggards = self.highest, {}
  for _, address in ipairs(members(self)) do
    local t = self.targets[address]
    if t and t.applied < self.highest then
      table.insert(e.laggards, { address = address, seqno = t.applied, reached = t.received,
        stalled_for = self:now() - t.applied_at })
    end
  end
  return "answer"
end

function on.get_digest(self, e)
  e.digest, e.can_provide_state = {}, not self.replay_id
  for _, address in ipairs(e.address and { e.address } or members(self)) do
    local s = self.streams[address]
    if s.replay and s.replay.receipts:applied() < s.replay.last then e.can_provide_state = false end
    table.insert(e.digest, { address = address, received = s.received,
      delivered = e.within_holds and purgeable(self, s) or s.receipts:applied() })
  end
  return "answer"
end

function on.set_digest(self, e)
  for _, entry in ipairs(e.digest) do
    local s = self.streams[entry.address]
    if not (s and s.receipts) then advance(self, entry.address, entry.delivered) end
  end
end

function on.prepare_merge(self, e)
  self.holds[e.origin .. e.hold_id] = { [self.own.address] = self.highest }
  e.digest = { { address = self.own.address, delivered = self.highest } }
  return "answer"
end

function on.merge_digest(self, e)
  local is_reunited = {}
  for _, name in ipairs(e.view.reunited) do is_reunited[name] = true end
  for _, entry in ipairs(e.digest) do
    if is_reunited[entry.name] or not self:rank(entry.address) then
      skip(self, entry.address, entry.delivered)
    end
  end
end

function on.hold(self, e)
  local id = e.origin .. e.hold_id
  if self.holds[id] and not e.digest then return end
  self.holds[id] = {}
  if not e.digest then on.get_digest(self, e) end
  for _, entry in ipairs(e.digest) do self.holds[id][entry.address] = entry.delivered end
end

-- Acks all streams. During a replay it repeats that, because the senders may not be asking.
local function ack_streams(self)
  for _, s in pairs(self.streams) do s.is_ack_due = true end
  if self.must_catch_up then self.replay_timer:start "200ms" end
end

function on.release(self, e)
  self.holds[e.origin .. e.hold_id] = nil
  ack_streams(self)
end

-- The multicasts after `seq` are delivered again. The next ack makes their sender go back to them.
local function start_replay(self, s, seq)
  if s.replay then s.replay.receipts:close() end
  s.replay = { received = seq, last = s.received, receipts = self:receipts(s.address, seq) }
  for n = seq + 1, s == self.own and s.received or 0 do
    local m = self.retained[n]
    if m.needs_loopback then
      on_data(self, s, self:clone(m), n)
    else
      s.replay.received = n
      s.replay.receipts:mark(n)
    end
  end
end

function on.replay(self, e)
  local has_ended = e.action ~= START and e.action ~= EXTEND
  self.replay_id, self.must_catch_up = not has_ended and e.replay_id, not has_ended
  if e.action ~= EXTEND then
    local phase = has_ended and ENDED or BEGUN
    self:event_up("replay_status", { replay_id = e.replay_id, phase = phase })
  end
  for _, s in pairs(self.streams) do
    s.awaited = nil
    if e.action == ABORT and s.replay then s.replay.last = s.replay.received end
  end
  for _, entry in ipairs(e.digest or {}) do
    local s = self:rank(entry.address) and self.streams[entry.address]
    if s and e.action == START then start_replay(self, s, entry.delivered) end
    if s and e.action == EXTEND then s.awaited = entry.delivered end
  end
  ack_streams(self)
end

return neap.layer "ack_all" {
  doc = "Reliable FIFO multicasts with a window and cumulative acks for each member.",
  requires = "multicast unicast", requires_above = "view", conflicts = "ucast_reliable",
  provides = "mcast_reliable mcast_fifo digest",
  headers = {
    { "data", { "seq", "clong" }, { "time", "clong" } },
    { "poll", { "seq", "clong", "Highest purged." }, { "time", "clong" }, purpose = "control" },
    { "ack", { "received", "clong" }, { "applied", "clong" }, { "time", "clong" },
      purpose = "ack" },
  },
  open = function(self)
    self.streams, self.targets, self.retained, self.holds = {}, {}, {}, {}
    self.highest, self.purged, self.own = 0, 0, advance(self, self:address(), 0)
    self.replay_timer = self:timer(ack_streams)
  end,
  each_down = send, each_up = receive, end_turn = end_turn,
  event = function(self, e) return on[e.kind] and on[e.kind](self, e) end,
}
