-- Flow control for multicasts with a sliding window. A sender blocks while `size` of its multicasts
-- have not been processed by the application of some other member.
--
--   - The receiver asks with self:done to be told when the application has processed a multicast,
--     which can be long after the layer has passed it up. It then acks the multicast.
--   - The sender sets a *send limit*. The layer holds no messages: channel:send itself waits.
--
-- Each view starts a new window, because a member that joins or merges will never ack the
-- multicasts that it has missed. The layer belongs at the top of the stack, where it sees whole
-- messages as soon as they are sent.
--
-- self:receipts and self:byte_counter report the same progress for many messages in one event, but
-- a message has only one of each. They are for layers that replace nakack, unicast, mfc or ufc.

local neap = require "neap"

local NO_BYTE_LIMIT = 2 ^ 53
local TAG = 0 -- For self:done. This layer has only one reason to watch a message.

-- Lets the application send as many further multicasts as the slowest member has room for.
local function update_limit(self)
  local lowest = self.highest_sent
  for _, acked in pairs(self.acked) do lowest = math.min(lowest, acked) end -- In any order.
  self.unacked = self.highest_sent - lowest
  -- A limit applies to the total that was ever sent, like the right edge of a TCP window.
  local _, admitted = self:admitted()
  self:set_send_limit(NO_BYTE_LIMIT, admitted + math.max(0, self.size - self.unacked))
end

local function on_view(self)
  self.acked = {}
  for _, address in ipairs(self:view().addresses) do
    if address ~= self:address() then self.acked[address] = self.highest_sent end
  end
  update_limit(self)
end

local function on_ack(self, from, seqno)
  self.acks_received = self.acks_received + 1
  local acked = self.acked[from]
  if not acked or seqno <= acked or seqno > self.highest_sent then return end
  self.acked[from] = seqno
  update_limit(self)
end

local function on_processed(self, sender, seqno)
  if not self:rank(sender) then return end -- The sender has left meanwhile.
  -- Out of band, so that the ack does not wait for the sender's application.
  self:pass_down(self:put(self:new { to = sender, oob = true }, { is_ack = true, seqno = seqno }))
  self.acks_sent = self.acks_sent + 1
end

return neap.layer "window" {
  doc = "Blocks a sender until the other members have processed its earlier multicasts.",
  requires = "mcast_reliable mcast_fifo ucast_reliable view",
  headers = {
    purpose = "ack(is_ack)",
    { "is_ack", "flag", "The message is an ack, not a multicast." },
    { "seqno", "clong", "Number of this multicast, or of the one that is acked." } },
  attrs = {
    neap.param { "size", unit = "messages", default = 100, min = 1, max = 100000, live = "now",
      doc = "Multicasts that a member may send ahead of the slowest receiver's application." },
    neap.gauge { "unacked", unit = "messages",
      doc = "Own multicasts that some member has not yet processed." },
    neap.counter { "acks_sent", adds_to = "acks_sent", doc = "Acks sent." },
    neap.counter { "acks_received", adds_to = "acks_received", doc = "Acks received." },
  },

  open = function(self)
    self.highest_sent, self.acked = 0, {} -- The highest seqno acked, by address.
    update_limit(self)
  end,
  changed = update_limit,

  each_down = function(self, m)
    if not m.to then
      if m.reliable and not m.oob then -- The others may be lost or overtaken.
        self.highest_sent = self.highest_sent + 1
        self:put(m, { seqno = self.highest_sent })
      end
      update_limit(self)
    end
    self:pass_down(m)
  end,

  each_up = function(self, m)
    local header = self:get(m)
    if not header or m.replayed or m.from_address == self:address() then return self:pass_up(m) end
    if header.is_ack then return on_ack(self, m.from_address, header.seqno) end
    self:done(m, TAG, header.seqno)
    self:pass_up(m)
  end,

  event = function(self, event)
    if event.kind == "view" then on_view(self) end
    if event.kind == "msg_consumed" then on_processed(self, event.peer, event.seqno) end
  end,
}
