-- Classifies messages by purpose. Each kind has its own line style in the space-time diagram.
--
-- The table HEADER_KINDS assigns a kind to each header. A message gets the kind of its topmost
-- header that is not "data", or else it is "data". There is one exception, for layers that the
-- table does not list: their messages are "other" if they have no body and no "data" header.

local C = require "neap.base.cdef"
local bit = require "bit"

local kinds = {}

--- The kinds of message, in the order of the diagram's legend. model.js and style.css define a line
--- style for each.
kinds.list = { "data", "retransmission", "request", "ack", "announcement", "control", "heartbeat",
  "other" }

--- Tooltips for the diagram's legend, by message kind.
kinds.doc = {
  data = "First transmission of a message",
  retransmission = "Repeated transmission of a message",
  request = "Request for missing messages (NAK) or for flow control credits",
  ack = "Ack, stability message, credit grant, congestion report, checkpoint or RSVP response",
  announcement = "Announcement of a sender's progress, which reveals tail loss and congestion",
  control = "Discovery, membership, vote, flush, order, mode change, settings or state transfer",
  heartbeat = "Detection of failures, partitions and paths that drop large packets",
  other = "Encrypted or undecodable packet, or control message of an unknown layer",
}

-- Maps a layer name and header type to a message kind. The key `true` matches all other types. A
-- header with the kind `false` only adds details to another.
local HEADER_KINDS = {
  nakack = { msg = "data", xmit_req = "request", xmit_rsp = "retransmission",
    highest = "announcement", ack = "ack", mode = "control", purged = "ack", checkpoint = "ack",
    parity = "retransmission", parity_offer = "ack", parity_end = "ack" },
  unicast = { data = "data", xmit_req = "request", send_first = "request", ack = "ack",
    stable = "ack", empty = "announcement", none = "ack", probe = "announcement", report = "ack",
    highest = "announcement", checkpoint = "ack", echo = false, [true] = "control" },
  stable = { [true] = "ack" },
  rsvp = { beacon = "announcement", response = "ack" },
  mfc = { request = "request", [true] = "ack" },
  ufc = { request = "request", [true] = "ack" },
  flush = { report = "control", ready = "control", request = "control", fetch = "request",
    forward = "retransmission", stable = "ack" },
  sequencer = { order = "control" },
  raft = { append = "data", propose = "data", snapshot = "retransmission", ack = "ack",
    read_ok = "ack", reject = "request", resend = "request", read = "request", hello = "heartbeat",
    [true] = "control" },
  gms = { [true] = "control" },
  ping = { [true] = "control" },
  tcpping = { [true] = "control" },
  mping = { [true] = "control" },
  dns_ping = { [true] = "control" },
  file_ping = { [true] = "control" },
  merge = { info = "heartbeat", ack = "heartbeat", [true] = "control" },
  settings = { [true] = "control" },
  state_transfer = { [true] = "control" },
  path = { segment = "data", [true] = "heartbeat" },
  fd_all = { [true] = "heartbeat" },
  fd_sock = { [true] = "heartbeat" },
  fd_sock_old = { [true] = "heartbeat" },
  verify_suspect = { [true] = "heartbeat" },
}

-- Returns the message kind, such as "ack", that a header implies, or nil if it implies none.
local function header_kind(header)
  local by_type = HEADER_KINDS[header.name]
  if not by_type then return nil end
  local kind = by_type[header.type_name]
  if kind == nil then return by_type[true] end
  return kind or nil
end

--- Classifies a message by purpose, such as "data", "ack" or "heartbeat".
---@param message table as decoded by neap.wire.dissect
---@return string kind
---@return table|nil header the header that determined the kind
function kinds.classify(message)
  local data_header, unlisted
  for _, header in ipairs(message.headers) do
    local kind = header_kind(header)
    if header.name == "raft" and kind == "data" and (message.body or "") == "" then
      return "heartbeat", header
    elseif kind == "data" then
      data_header = data_header or header
    elseif kind then
      return kind, header
    elseif header.name ~= "tp" and not HEADER_KINDS[header.name] then
      unlisted = unlisted or header
    end
  end
  if data_header then
    return bit.band(message.flags, C.NEAP_REPAIR) ~= 0 and "retransmission" or "data", data_header
  end
  if unlisted then return message.body and "data" or "other", unlisted end
  return "data", nil
end

--- Tests whether a header belongs to a user's layer.
---@param header wire.Header
---@return boolean
function kinds.is_custom(header)
  return header.protocol >= C.NEAP_USER_HEADERS and not header.unknown
end

--- Tests whether a packet has only messages that members send periodically, even when idle. The
--- simulator knows this from the timer that caused a packet; a real network does not tell.
---@param packet wire.Packet
---@return boolean
function kinds.is_periodic(packet)
  for _, message in ipairs(packet.messages) do
    if kinds.classify(message) ~= "heartbeat" then return false end
  end
  return packet.messages[1] ~= nil
end

local PRIORITY = { retransmission = 8, control = 7, request = 6, data = 5, other = 4, ack = 3,
  announcement = 2, heartbeat = 1 }

--- Returns the more significant of two message kinds; `a` may be nil. A packet that bundles several
--- messages is drawn in the style of the most significant one.
function kinds.dominant(a, b)
  if not a then return b end
  return PRIORITY[b] > PRIORITY[a] and b or a
end

return kinds
