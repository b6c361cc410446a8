-- Classifies messages by purpose. Each kind has its own line style in the space-time diagram.
--
-- A layer can declare what a message with its header is for, such as "ack"; see
-- runtime/meaning.lua. A message has the headers of several layers, and its kind is the topmost
-- purpose other than "data". If its only purpose is "data", it is "data" or a "retransmission". A
-- message without any purpose is "data" too, unless it has no body and has a header for which no
-- purposes are declared. It is then "other".

local C = require "neap.base.cdef"
local bit = require "bit"
local meaning = require "neap.runtime.meaning"
local user_headers = require "neap.wire.user_headers"

local kinds = {}

--- The kinds of message, in the order of the diagram's legend. model.js and style.css define a line
--- style for each.
kinds.list = meaning.PURPOSES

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

--- Returns the rules (see meaning.rules) of a decoded header, or nil if it declares no purpose.
function kinds.rules(header)
  if header.unknown then return nil end
  local known = C.neap_known_header(header.protocol, header.class)
  return meaning.rules(known ~= nil and known or user_headers.find(header.protocol, header.class))
end

-- Returns the purpose, such as "ack", of the first rule that applies to a header, or nil.
local function header_kind(header, rules)
  for _, rule in ipairs(rules) do
    local value = rule.field == "type" and header.type_name or header.fields[rule.field]
    local applies = not rule.field or value and value ~= 0
    if rule.values then applies = rule.values:find("," .. tostring(value) .. ",", 1, true) end
    if applies then return rule.purpose end
  end
end

--- Classifies a message by purpose, such as "data", "ack" or "heartbeat".
---@param message table as decoded by neap.wire.dissect
---@return string kind
---@return table|nil header the header that determined the kind
function kinds.classify(message)
  local data_header, unlisted
  for _, header in ipairs(message.headers) do
    local rules = kinds.rules(header)
    local kind = rules and header_kind(header, rules)
    if kind == "data" then
      data_header = header -- Keep the lowest such header, whose seqno a retransmission repeats.
    elseif kind then
      return kind, header
    elseif not rules then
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

--- Tests whether a packet has only heartbeats, which members send even when idle. The simulator
--- marks such packets as background traffic, but on a real network only the content shows it.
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
