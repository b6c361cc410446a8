-- Decodes a packet log into the compact arrays that model.js unpacks.
--
--     packet     { ns since the previous packet, sender lane, kind, label*, layer bit mask,
--                  packet flags, size, messages, copies }
--     message    { kind, flags*, source*, destination*, body preview*, body length, key or -1,
--                  headers, keys requested for retransmission }
--     header     { template index, field value ... }
--     template   { layer name, header type, field names, field descriptions }
--     copies     three numbers per receiver: lane, transit time in ns, copy flags. For a copy that
--                is lost or UNKNOWN, the transit time is replaced by -1 - reason*.
--
-- Fields marked * are indexes into a string table. All indexes start at 0, for JavaScript. A lane
-- is a member's column in the diagram. A key identifies one seqno of one stream, which links a
-- message with its NAKs, retransmissions and deliveries.

local C = require "neap.base.cdef"
local Field = require "neap.wire.field"
local dissect = require "neap.wire.dissect"
local ffi = require "ffi"
local keys = require "neap.base.keys"
local kinds = require "neap.debug.report.kinds"
local sealed = require "neap.wire.sealed"
local time_slice = require "neap.base.time_slice"
local to_text = require "neap.base.to_text"
local wire_format = require "neap.wire.format"
local wire_payload = require "neap.wire.payload"

local packets = {}

--- The value of `lost` in a log entry from a real network, which does not tell the cause.
packets.NOT_RECEIVED = "not received"

local MAX_LOG_BYTES = 16 * 1024 * 1024 -- Only the newest packets up to this total are decoded.

-- Limits on the messages encoded per packet and in total, to bound the page size. The first message
-- of a packet is always encoded.
local MAX_PER_PACKET, MAX_MESSAGES = 16, 80000
local BODY_PREVIEW_BYTES = 48
local MAX_RANGES = 6 -- Maximum number of seqno ranges in the label of a packet's arrow.
local MAX_CUSTOM_KINDS = 24 -- Header types of users' layers that get their own line styles.
local MAX_LAYERS = 30 -- A packet's mask has one bit per layer and must fit in a positive int32.

-- Bit flags in the report's data. The first line applies to a whole packet, and the second to one
-- receiver's copy of the packet.
local MULTICAST, BACKGROUND, MALFORMED, ESTIMATED = 1, 2, 4, 8
local DUPLICATE, MODIFIED, UNKNOWN = 1, 2, 4

--- The constants that model.js needs to unpack the arrays.
packets.CONSTANTS = { MULTICAST = MULTICAST, BACKGROUND = BACKGROUND, MALFORMED = MALFORMED,
  ESTIMATED = ESTIMATED, DUPLICATE = DUPLICATE, MODIFIED = MODIFIED, UNKNOWN = UNKNOWN,
  MAX_LAYERS = MAX_LAYERS }

local kind_number = {}
for number, kind in ipairs(kinds.list) do kind_number[kind] = number - 1 end

-- Returns an empty list, and a function that adds a string if it is new and returns its index.
local function new_string_table()
  local list, index_of = {}, {}
  return list, function(text)
    if not index_of[text] then
      list[#list + 1] = text
      index_of[text] = #list - 1
    end
    return index_of[text]
  end
end

-- ---- Labels -------------------------------------------------------------------------------------

-- Formats an ascending list of seqnos as ranges, such as "5 7..9".
local function format_ranges(list)
  local parts, first, last = {}, list[1], list[1]
  for index = 2, #list + 1 do
    local number = list[index]
    if number ~= last + 1 or index > #list then
      parts[#parts + 1] = first == last and tostring(first) or ("%d..%d"):format(first, last)
      if #parts == MAX_RANGES and index <= #list then
        parts[#parts + 1] = "..."
        break
      end
      first = number
    end
    last = number
  end
  return table.concat(parts, " ")
end

-- Returns the seqnos listed in a retransmission request, or nil for any other message.
local function requested_seqnos(message)
  local payload = message.payload
  local list = type(payload) == "table" and type(payload.value) == "table" and payload.value
  if list and type(list[1]) == "number" then return list end
end

packets.format_ranges, packets.requested_seqnos = format_ranges, requested_seqnos

local function seqno_of(header)
  local seqno = header.fields.seqno or header.fields.seq
  return type(seqno) == "number" and seqno or nil
end

-- Packet labels in the diagram omit the names of these layers, which send most of the traffic.
local IMPLIED_LAYERS = { nakack = true, unicast = true }

-- Returns a short label such as "msg", "xmit_req 7..9" or "gms view", and the seqno if any.
local function message_label(message, header)
  if not header then return "message" end
  local label = header.type_name or header.label or ""
  if not IMPLIED_LAYERS[header.name] or label == "" then
    label = header.name .. (label ~= "" and " " .. label or "")
  end
  local requested = requested_seqnos(message)
  if requested then return label .. " " .. format_ranges(requested) end
  if not kinds.is_custom(header) or seqno_of(header) then return label, seqno_of(header) end
  label = header.type_name or header.label or label
  for _, name in ipairs(header.order) do
    local value = header.fields[name]
    if name ~= "type" and type(value) == "number" then
      label = ("%s %s=%s"):format(label, name, wire_format.number(value))
    end
  end
  return label
end

-- Joins the { label, seqno } pairs of a packet, merging consecutive seqnos: "msg 5..9, ack 3".
local function join_labels(labels)
  local parts, index = {}, 1
  while index <= #labels do
    local label, first = labels[index][1], labels[index][2]
    local last, upto = first, index
    while first and labels[upto + 1] and labels[upto + 1][1] == label
      and labels[upto + 1][2] == last + 1 do
      upto, last = upto + 1, last + 1
    end
    local number = first and (last > first and " %d..%d" or " %d"):format(first, last)
    parts[#parts + 1] = label .. (number or "")
    if #parts == MAX_RANGES and upto < #labels then
      parts[#parts + 1] = ("and %d more"):format(#labels - upto)
      break
    end
    index = upto + 1
  end
  return table.concat(parts, ", ")
end

-- Returns false if the body has control characters or bytes that never occur in UTF-8.
local function is_text(body)
  return not body:find "[%z\1-\8\11-\31\127]" and not body:find "[\192\193\245-\255]"
end

local function body_preview(names, message)
  local requested = requested_seqnos(message)
  if requested then return "requests " .. format_ranges(requested) end
  if message.payload_kind then return wire_format.body(names, message) end
  local forwarded = wire_payload.forward_header(message) and message.messages[1]
  if forwarded then return "forwards " .. body_preview(names, forwarded) end
  local body = message.body
  if not body then return "" end
  local part = body:sub(1, BODY_PREVIEW_BYTES)
  local text = is_text(part) and part or Field.hex(part:sub(1, BODY_PREVIEW_BYTES / 2))
  return wire_format.table_body(body, wire_format.is_literal(message))
    or text .. (#body > #part and "..." or "")
end

-- ---- Packet encoding ----------------------------------------------------------------------------

local Reader = {}
Reader.__index = Reader

local function field_docs()
  local docs = {}
  for _, headers in ipairs { dissect.headers(), dissect.user_headers() } do
    for _, header in ipairs(headers) do
      for _, field in ipairs(header.fields) do
        docs[header.name .. "." .. field.name] = field.doc
      end
    end
  end
  docs["unknown.id"] = "No matching declaration; load the layer with --layer FILE or --stack FILE."
  return docs
end

local function new_reader(source)
  local strings, string_number = new_string_table()
  local layers, layer_number = new_string_table()
  local _, key_number = new_string_table()
  return setmetatable({
    strings = strings, string = string_number,
    layers = layers, layer = layer_number, key = key_number,
    custom_kinds = {}, custom_numbers = {},
    templates = {}, template_of = {}, docs = field_docs(),
    names = keys.copy(source.names), lanes = {}, lane_of = {},
    list = {}, first_sends = {}, seen = {}, message_count = 0,
    wire = source.wire,
  }, Reader)
end

-- Returns the index of a host's lane (its column in the diagram), adding a lane if necessary.
-- Returns -1 for the empty name, which stands for an unknown host.
function Reader:lane(name)
  if name == "" then return -1 end
  if not self.lane_of[name] then
    table.insert(self.lanes, name)
    self.lane_of[name] = #self.lanes - 1
  end
  return self.lane_of[name]
end

-- Returns the index of a header's template, adding it if it is new. A template holds the layer,
-- type and field names that similar headers share, so that each header stores only its values.
function Reader:template(header)
  local label = header.type_name or header.label or ""
  local key = header.name .. " " .. label .. " " .. table.concat(header.order, " ")
  if not self.template_of[key] then
    local docs = {}
    for index, name in ipairs(header.order) do
      docs[index] = self.docs[header.name .. "." .. name] or ""
    end
    table.insert(self.templates, { header.name, label, header.order, docs })
    self.template_of[key] = #self.templates - 1
  end
  return self.template_of[key]
end

function Reader:encode_header(header)
  local encoded = { self:template(header) }
  for index, name in ipairs(header.order) do
    local value = header.fields[name]
    if value == nil then
      value = ""
    elseif type(value) ~= "number" then
      value = name == "type" and header.type_name or wire_format.value(self.names, value)
    end
    encoded[index + 1] = wire_format.value_name(header, name) or value
  end
  return encoded
end

-- Returns a message's destination address, or "" for a multicast, even one resent by unicast.
local function stream_destination(message, packet, header)
  return header.name == "nakack" and "" or message.dest or packet.dest or ""
end

-- Returns a string that identifies a message's seqno space (sender, destination, layer and
-- connection), and the message's seqno. Returns nil if the header has no seqno.
local function stream_position(message, packet, header)
  local seqno = header and seqno_of(header)
  if not seqno then return nil end
  local conn = header.fields.conn and wire_format.value({}, header.fields.conn)
  -- A user's layer may forward the messages of others, and name their origin in its header.
  for _, name in ipairs(kinds.is_custom(header) and header.order or {}) do
    if type(header.fields[name]) == "string" then conn = (conn or "") .. header.fields[name] end
  end
  return ("%s>%s%s%s"):format(message.src or "?", stream_destination(message, packet, header),
    header.name, conn and " " .. conn or ""), seqno
end

packets.stream_position = stream_position

--- Tests whether a message that was sent before is merely another receiver's copy of a multicast,
--- as on a network without IP multicast.
---@param first string|true the receiver of the first transmission, or true for an IP multicast
---@param to string|true the same for this transmission
---@return boolean
function packets.is_fan_out(first, to) return first ~= true and to ~= true and first ~= to end

-- Returns a message's kind, such as "data" or "ack", and the header that determined the kind. For
-- data with a seqno, also returns an id that all transmissions of the message share. A message
-- whose id was seen before is a "retransmission", unless the network duplicated the packet.
function Reader:classify(entry, message, packet)
  local kind, header = kinds.classify(message)
  local stream, seqno
  if kind == "retransmission" or (kind == "data" and header) then
    stream, seqno = stream_position(message, packet, header)
  end
  if not stream then return kind, header end
  local key = self.key(stream .. "#" .. to_text(seqno))
  local first, to = self.seen[key], entry.multicast or entry.to
  -- A multicast is logged twice at one time if a rule has changed it for some receivers.
  local is_copy = first and (entry.sent == first.time or packets.is_fan_out(first.receiver, to))
  if first and not entry.duplicate and not is_copy then
    kind = "retransmission"
  elseif not first then
    self.seen[key] = { time = entry.sent, from = message.src, seqno = seqno, receiver = to,
      to = stream_destination(message, packet, header), key = key }
    table.insert(self.first_sends, self.seen[key])
  end
  return kind, header, key
end

--- Returns a function that gives the set of the kinds of message in a neap.LoggedPacket. Pass it
--- the packets in the order of sending, because a repeated seqno marks a retransmission.
function packets.classifier()
  local reader = new_reader { names = {} }
  return function(entry)
    local has, packet = {}, dissect.packet(entry.plaintext)
    for _, message in ipairs(packet.messages) do
      has[reader:classify(entry, message, packet)] = true
      -- A lower header can show that a reliable layer repeats another layer's control message.
      for _, header in ipairs(message.headers) do
        local kind = kinds.classify { headers = { header }, flags = message.flags }
        has.retransmission = has.retransmission or kind == "retransmission"
      end
    end
    return has
  end
end

-- For a retransmission request, returns the ids of the requested messages (the keys that
-- Reader:classify assigns). Returns nil for other messages.
local function requested_keys(self, message, packet, header)
  local requested, list = requested_seqnos(message), {}
  if not requested or not header then return end
  local multicast = header.fields.sender
  for _, seqno in ipairs(requested) do
    local stream = multicast and ("%s>nakack"):format(multicast)
      or ("%s>%sunicast %s"):format(message.dest or packet.dest or "", message.src or "?",
        tostring(header.fields.conn or 0))
    list[#list + 1] = self.key(stream .. "#" .. to_text(seqno))
  end
  return list
end

function Reader:encode_message(message, packet, info)
  local flags, headers = wire_format.flags(message.flags):gsub("^ ", ""), {}
  for _, header in ipairs(message.headers) do
    if header.name ~= "tp" then headers[#headers + 1] = self:encode_header(header) end
  end
  local function name_index(address)
    return self.string(address and wire_format.value(self.names, address) or "")
  end
  return { kind_number[info.kind], self.string(flags), name_index(message.src),
    name_index(message.dest or packet.dest), self.string(body_preview(self.names, message)),
    message.body and #message.body or 0, info.key or -1, headers,
    requested_keys(self, message, packet, info.header) }
end

-- If a packet's source address has no known member name, for example because its channel has
-- closed, uses the name of the sending host for that address.
local function learn_name(self, entry, packet)
  local first = packet.messages[1]
  local address = packet.src or first and first.src
  if address and not self.names[address] then self.names[address] = entry.from end
end

-- Returns the number of a packet's kind. Each header type of a user's layer is a kind of its own,
-- unless it declares a purpose, or has no types and merely accompanies the application's data.
function Reader:kind_number(kind, header)
  local label = header and (header.type_name or header.label)
  if not (header and kinds.is_custom(header) and (label or kind == "other"))
    or kinds.rules(header) then
    return kind_number[kind]
  end
  local name = ("%s %s"):format(header.name, label or "message")
  if not self.custom_numbers[name] and #self.custom_kinds < MAX_CUSTOM_KINDS then
    table.insert(self.custom_kinds, name)
    self.custom_numbers[name] = #kinds.list + #self.custom_kinds - 1
  end
  return self.custom_numbers[name] or kind_number[kind]
end

-- Encodes a packet as an array for the report. `entries` are its log entries, one per receiver. Its
-- send time is stored relative to `previous_time`, the send time of the previous packet.
function Reader:encode_packet(entries, previous_time)
  local entry = entries[1]
  local decoded = dissect.packet(entry.plaintext, nil, self.wire)
  learn_name(self, entry, decoded)
  local kind, kind_header, labels, layers, messages = nil, nil, {}, 0, {}
  for index, message in ipairs(decoded.messages) do
    local info = {}
    info.kind, info.header, info.key = self:classify(entry, message, decoded)
    if kinds.dominant(kind, info.kind) ~= kind then kind, kind_header = info.kind, info.header end
    labels[index] = { message_label(message, info.header) }
    for _, header in ipairs(message.headers) do
      local number = header.name ~= "tp" and self.layer(header.name)
      if number and number < MAX_LAYERS then layers = bit.bor(layers, bit.lshift(1, number)) end
    end
    if index == 1 or index <= MAX_PER_PACKET and self.message_count < MAX_MESSAGES then
      self.message_count = self.message_count + 1
      messages[index] = self:encode_message(message, decoded, info)
    end
  end
  local malformed = decoded.fault or #decoded.messages == 0
  local label = #labels > 0 and join_labels(labels) or ("%d undecodable bytes"):format(#entry.bytes)
  local seal = sealed.kind(entry.plaintext) -- Only a handshake is sealed if the key is known.
  if seal or entry.plaintext == "" and entry.lost then -- For the latter, see rule_drops.lua.
    kind, label, malformed = seal == "handshake" and "control" or "other", entry.text, false
  end
  local background = rawget(entry, "background") -- An observed entry would decode the packet again.
  if background == nil then background = kinds.is_periodic(decoded) end
  local flags = (entry.multicast and MULTICAST or 0) + (background and BACKGROUND or 0)
    + (malformed and MALFORMED or 0) + (entry.estimated and ESTIMATED or 0)
  return { entry.sent - previous_time, self:lane(entry.from),
    self:kind_number(kind or "other", kind_header), self.string(label), layers, flags,
    #entry.bytes, messages, self:encode_copies(entries) }
end

function Reader:encode_copies(entries)
  local copies = {}
  for _, entry in ipairs(entries) do
    if entry.to ~= entry.from then
      copies[#copies + 1] = self:lane(entry.to)
      copies[#copies + 1] = entry.arrives and entry.arrives - entry.sent
        or -1 - self.string(entry.lost or entry.unknown)
      copies[#copies + 1] = (entry.duplicate and DUPLICATE or 0)
        + (entry.modified and MODIFIED or 0) + (entry.unknown and UNKNOWN or 0)
    end
  end
  return copies
end

-- ---- Log ----------------------------------------------------------------------------------------

--- Tests whether two log entries are copies of one multicast, which is logged once per link.
---@param a neap.LoggedPacket
---@param b neap.LoggedPacket the later entry
---@return boolean
function packets.is_same_multicast(a, b)
  return a.sent == b.sent and a.from == b.from and a.multicast and b.multicast
    and a.bytes == b.bytes and not b.duplicate
end

--- Returns the index from which to decode a packet log, so that at most MAX_LOG_BYTES are decoded.
---@param entries neap.LoggedPacket[]
---@return integer
function packets.first_to_decode(entries)
  local bytes = 0
  for index = #entries, 1, -1 do
    local entry, later = entries[index], entries[index + 1]
    if not (later and packets.is_same_multicast(entry, later)) then bytes = bytes + #entry.bytes end
    if bytes > MAX_LOG_BYTES then return index + 1 end
  end
  return 1
end

--- Decodes a packet log for the report. A lane is a host's column in the diagram. A key identifies
--- one message across all its transmissions. The result has these fields:
---
---     list                         the encoded packets
---     strings, templates, layers   the tables that the packets refer to
---     custom_kinds                 the names of the kinds that follow those of kinds.list
---     lanes, lane_of               host names in lane order, and lanes by host name
---     names                        member names by address
---     first_sends                  { time, from, to, seqno, key } for each key, in time order
---@param entries neap.LoggedPacket[]
---@param source report.Source supplies `lanes`, `names` and `wire`
---@return table decoded
function packets.decode(entries, source)
  local reader = new_reader(source)
  for _, name in ipairs(source.lanes) do reader:lane(name) end
  local index, previous_time = 1, 0
  while index <= #entries do
    time_slice.pause()
    local group = { entries[index] }
    while entries[index + 1] and packets.is_same_multicast(group[1], entries[index + 1]) do
      index = index + 1
      group[#group + 1] = entries[index]
    end
    index = index + 1
    local packet = reader:encode_packet(group, previous_time)
    local copies = packet[9]
    if #copies > 0 then -- A packet that only reached its own sender is not drawn.
      reader.list[#reader.list + 1] = packet
      previous_time = group[1].sent
    end
  end
  return { strings = reader.strings, templates = reader.templates, layers = reader.layers,
    lanes = reader.lanes, lane_of = reader.lane_of, names = reader.names,
    list = reader.list, first_sends = reader.first_sends, custom_kinds = reader.custom_kinds }
end

--- Returns the fields `lanes`, `names` and `wire` of a report.Source for a simulation.
---@param world table the simulation's world
---@param lanes string[] its hosts
---@return table source
function packets.world_source(world, lanes)
  local names = {}
  for _, channel in ipairs(world:list_channels()) do names[channel.address] = channel.name end
  return { lanes = lanes, names = names,
    wire = ffi.gc(C.neap_wire_world(world.pointer), C.neap_wire_free) }
end

return packets
