-- FIFO ordering of multicasts, without retransmission: the Lua version of csrc/layers/fifo.c.
--
-- The sender assigns consecutive seqnos. The receiver buffers out-of-order messages per sender and
-- delivers them when the gap is filled. A gap is skipped when the gap timer expires, or when a
-- message arrives that is `window` or more ahead of it.
--
-- Both versions have the same attributes and helper functions, and spec/layers/fifo_spec.lua checks
-- that they behave identically.
--
-- Invariants: the next expected message is never left in the buffer, and the gap timer is running
-- whenever a message is buffered.

local neap = require "neap"
local param, gauge, counter = neap.param, neap.gauge, neap.counter

-- Upper limit of the `window` parameter.
local MAX_WINDOW = 256

-- Passes up the sender's next message. Returns false if it is missing.
local function deliver_next(self, p)
  if not p.slots[p.next_seqno] then return false end
  self:pass_up(p.slots[p.next_seqno])
  p.slots[p.next_seqno] = nil
  p.next_seqno = p.next_seqno + 1
  p.buffered, self.buffered = p.buffered - 1, self.buffered - 1
  return true
end

-- Passes up the sender's buffered messages, in order, up to the next gap.
local function deliver_in_order(self, p)
  repeat until not deliver_next(self, p)
end

-- Buffers a message, or drops it if it is a duplicate. Unlike in C, a message that a handler
-- neither passes on nor retains with self:hold is freed automatically.
local function buffer_message(self, p, m, seqno)
  if p.slots[seqno] then
    self.stale = self.stale + 1
    return
  end
  p.slots[seqno] = self:hold(m)
  p.buffered, self.buffered = p.buffered + 1, self.buffered + 1
end

-- Skips the missing messages before `seqno` and passes up the buffered ones.
local function skip_to(self, p, seqno)
  for _ = 1, MAX_WINDOW do
    if p.next_seqno == seqno then return end
    if not deliver_next(self, p) then
      p.next_seqno = p.next_seqno + 1
      self.skipped = self.skipped + 1
    end
  end
  -- The loop has emptied the buffer, so all remaining messages before `seqno` are missing.
  self.skipped = self.skipped + seqno - p.next_seqno
  p.next_seqno = seqno
end

-- Skips the first gap of every sender that has buffered messages.
local function on_gap_timer(self)
  for p in self:peers() do
    local gap = 0
    while gap < MAX_WINDOW and not p.slots[p.next_seqno + gap] do gap = gap + 1 end
    if gap < MAX_WINDOW then
      skip_to(self, p, p.next_seqno + gap)
      deliver_in_order(self, p)
    end
  end
  if self.buffered > 0 then self.gap_timer:start(self.gap_timeout) end
end

return neap.layer "fifo_lua" {
  doc = "Delivers each sender's multicasts in FIFO order, without retransmission.",
  requires = "multicast",
  provides = "mcast_fifo",
  breaks = "jgroups5",

  -- Creates the receive state for one sender. `slots` maps seqnos to buffered messages.
  peer = function() return { next_seqno = 0, slots = {}, buffered = 0 } end,

  -- Frees a sender's buffered messages when the engine discards the peer or closes the layer.
  peer_gone = function(self, p)
    for seqno = p.next_seqno, p.next_seqno + MAX_WINDOW do
      if p.slots[seqno] then self:free(p.slots[seqno]) end
    end
    self.buffered = self.buffered - p.buffered
  end,

  headers = {
    id = require("neap.base.cdef").NEAP_EXT_FIFO_LUA, -- Your own layers use a number >= 2048.
    { "seq", "clong", "seqno of the multicast, counted per sender" },
  },

  attrs = {
    param { "window", unit = "messages", default = 64, min = 1, max = MAX_WINDOW, live = "now",
      doc = "A missing message is skipped when a message arrives that is at least this many "
        .. "seqnos ahead of it. Lowering the value does not discard buffered messages." },
    param { "gap_timeout", unit = "ns", default = "50ms", min = "1ms", max = "60s", live = "now",
      doc = "Time to wait for a missing message before skipping it. A change applies the next "
        .. "time the timer starts." },
    gauge { "buffered", unit = "messages",
      doc = "Number of out-of-order messages waiting for an earlier, missing message." },
    counter { "skipped", unit = "messages",
      doc = "Number of missing messages that were skipped." },
    counter { "stale", unit = "messages",
      doc = "Number of messages dropped because they were duplicates or had already been "
        .. "skipped." },
  },

  open = function(self) self.send_seqno, self.gap_timer = 0, self:timer(on_gap_timer) end,

  -- Adds a seqno to each outgoing multicast. Unicasts, which have a destination, pass unchanged.
  down = function(self, batch)
    for m in batch:each() do
      if not m.to then
        self:put(m, { seq = self.send_seqno })
        self.send_seqno = self.send_seqno + 1
      end
      self:pass_down(m)
    end
  end,

  -- Orders incoming multicasts. A message without this layer's header passes through.
  up = function(self, batch)
    for m in batch:each() do
      local p = self:peer_state(m)
      local hdr = self:get(m)

      if not hdr then
        self:pass_up(m)
      elseif hdr.seq < p.next_seqno then
        self.stale = self.stale + 1
      else
        local seqno = hdr.seq
        if seqno - p.next_seqno >= self.window then skip_to(self, p, seqno - self.window + 1) end
        buffer_message(self, p, m, seqno)
        deliver_in_order(self, p)
      end
    end
    if self.buffered > 0 and not self.gap_timer:due() then
      self.gap_timer:start(self.gap_timeout)
    end
  end,

  -- Asserts the invariants. In tests, it runs whenever the stack has processed its pending input.
  check = function(self)
    for p in self:peers() do
      assert(not p.slots[p.next_seqno], "the next expected message was buffered but not delivered")
    end
    assert(self.buffered == 0 or self.gap_timer:due(),
      "messages are buffered but the gap timer is not running")
  end,
}
