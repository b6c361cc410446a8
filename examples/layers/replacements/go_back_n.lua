-- go_back_n.lua
local neap = require "neap"

local WINDOW = 4 -- Unacknowledged messages to one member. Each can be a fragment of 60 kB.
local MIN_TIMEOUT, MAX_TIMEOUT = 50e6, 4e9 -- In nanoseconds.
local TIME_PER_BYTE = 40e3 -- Added to the timeout, so that a slow link gets no needless copies.

-- The seqnos must continue if a member leaves and returns, so this state outlives `peer_gone`.
local function stream_of(self, address)
  self.streams[address] = self.streams[address] or { address = address, unacked = {},
    highest = 0, sent = 0, acked = 0, received = 0, timeout = MIN_TIMEOUT }
  return self.streams[address]
end

local function purge(self, s, seq)
  for n = s.acked + 1, seq do
    self:free(s.unacked[n]) -- Tells the engine that the message is acknowledged.
    s.unacked[n] = nil
  end
  s.acked, s.sent = seq, math.max(s.sent, seq)
end

local function give_up(self, s)
  s.timer:cancel()
  s.timeout, s.resent_at, s.is_for_member = MIN_TIMEOUT, nil, false
  purge(self, s, s.highest)
end

local function send_copy(self, s, seq)
  local data = { seq = seq, low = s.acked, time = self:now() }
  self:pass_down(self:put(self:clone(s.unacked[seq]), data, "data"))
end

local on_timeout

local function transmit(self, s)
  while s.sent < math.min(s.highest, s.acked + WINDOW) do
    s.sent = s.sent + 1
    send_copy(self, s, s.sent)
  end
  s.timer = s.timer or self:timer(function() on_timeout(self, s) end)
  local oldest = s.unacked[s.acked + 1]
  if oldest then s.timer:no_later_than(neap.duration(s.timeout + oldest.len * TIME_PER_BYTE)) end
end

function on_timeout(self, s)
  if s.timeout == MAX_TIMEOUT and not self:rank(s.address) then
    self:event_up("connection_reset", { peer = s.address })
    return give_up(self, s)
  end
  send_copy(self, s, s.acked + 1)
  s.resent_at, s.timeout = s.resent_at or self:now(), math.min(1.5 * s.timeout, MAX_TIMEOUT)
  transmit(self, s)
end

local function on_ack(self, s, ack)
  if not s.unacked[ack.seq] or ack.time > self:now() then return end
  s.timeout = math.min(MIN_TIMEOUT + self:now() - ack.time, MAX_TIMEOUT)
  s.timer:cancel()
  purge(self, s, ack.seq)
  -- If the receiver has needed a retransmission, it has dropped the messages after the gap.
  if s.resent_at and ack.time >= s.resent_at then s.sent = ack.seq end
  s.resent_at = nil
  transmit(self, s)
end

local function on_data(self, s, m, data)
  if data.low > s.received then -- The sender has given up the messages up to `low`.
    s.received = data.low
    self:event_up("connection_changed", { peer = s.address })
  end
  local is_next = data.seq == s.received + 1
  if is_next then s.received = data.seq end
  self:pass_down(self:put(self:new { to = m }, { seq = s.received, time = data.time }, "ack"))
  if is_next then self:pass_up(m) end
end

return neap.layer "go_back_n" {
  doc = "Reliable FIFO unicasts with a window and cumulative acks.",
  requires = "unicast", requires_above = "view", provides = "ucast_reliable ucast_fifo",
  headers = { { "data", { "seq", "clong" }, { "low", "clong" }, { "time", "clong" } },
    { "ack", { "seq", "clong" }, { "time", "clong" }, purpose = "ack" } },
  open = function(self) self.streams = {} end,

  each_down = function(self, m)
    if not (m.to and m.reliable) then return self:pass_down(m) end
    local s = stream_of(self, m.to_address)
    s.highest, s.is_for_member = s.highest + 1, self:rank(s.address) ~= nil
    s.unacked[s.highest] = self:hold(m)
    transmit(self, s)
  end,

  each_up = function(self, m)
    local data, ack = self:get(m, "data"), self:get(m, "ack")
    if data then return on_data(self, stream_of(self, m.from_address), m, data) end
    if ack then return on_ack(self, stream_of(self, m.from_address), ack) end
    self:pass_up(m)
  end,

  event = function(self, e)
    if e.kind ~= "view" then return end
    for _, s in pairs(self.streams) do
      if s.is_for_member and not self:rank(s.address) then give_up(self, s) end
    end
  end,
}
