-- Wireshark integration: registers the protocol and builds the packet details tree.
--
--     neap, neap.version, ...       each packet; with offload, a datagram holds several
--       neap.message                each message, summarized as by `neap decode`
--         neap.header               each header
--           neap.nakack.seqno       a field of a JGroups header
--           neap.nakack.own.epoch   a field of a Neap extension header
--           neap.causal.clock       a field of the user-defined layer causal
--           neap.unknown.id         the id of a header without a declaration; also .bytes
--         neap.body                 the payload
--       neap.sealed                 the kind of an encrypted packet; see also neap.sealed.key_id
--       neap.fault                  the reason why decoding stopped
--
-- Traffic is recognized by heuristics. A UDP datagram must start with a version 5 packet header
-- followed by a valid message, or be sealed. A TCP connection must start with the JGroups greeting
-- or a sealed frame; its framing is described in lua/neap/wire/capture_reader.lua.

local C = require "neap.base.cdef"
local reader = require "neap.wire.wireshark.reader"
local schema = require "neap.wire.wireshark.schema"
local scalar = require "neap.wire.wireshark.scalar"
local format = require "neap.wire.format"
local value_names = require "neap.wire.value_names"
local offload = require "neap.wire.offload"
local sealed = require "neap.wire.sealed"

local COOKIE, CLOSE = "bela", "\255\255\255\251"
-- A longer TCP frame is assumed to mean that the dissector has lost the frame boundaries.
local FRAME_MAX = 16 * 1024 * 1024
-- A TCP frame whose first byte exceeds this value is a packet. Any other frame is a single message
-- without a packet header, as sent by FD_SOCK2.
local BARE_FIRST_BYTE_MAX = C.NEAP_LEAD_DEST + C.NEAP_LEAD_SRC
local INFO_MESSAGES = 3 -- Number of messages summarized in the Info column.

scalar.wide = function(low, high) return Int64.new(low, high) end
scalar.add = function(number, offset)
  if type(number) == "number" then return number + offset end
  return number + Int64.new(offset)
end

-- Field registration.

local neap = Proto("neap", "Neap group communication")
local common = {
  version = ProtoField.string("neap.version", "Version"),
  list = ProtoField.bool("neap.list", "List"),
  multicast = ProtoField.bool("neap.multicast", "Multicast"),
  dest = ProtoField.string("neap.dest", "Destination"),
  src = ProtoField.string("neap.src", "Source"),
  cluster = ProtoField.string("neap.cluster", "Group"),
  kind = ProtoField.string("neap.kind", "Kind", base.NONE, nil, 0, "Kind of TCP frame"),
  peer = ProtoField.string("neap.peer", "Peer", base.NONE, nil, 0, "Address in the greeting"),
  len = ProtoField.uint32("neap.len", "Length", base.DEC, nil, 0, "Length of the TCP frame"),
  message = ProtoField.string("neap.message", "Message"),
  message_type = ProtoField.string("neap.message.type", "Type"),
  flags = ProtoField.int16("neap.message.flags", "Flags"),
  message_dest = ProtoField.string("neap.message.dest", "Destination"),
  message_src = ProtoField.string("neap.message.src", "Source"),
  unknown_id = ProtoField.uint16("neap.unknown.id", "id"),
  unknown_class = ProtoField.uint16("neap.unknown.class", "class"),
  unknown_bytes = ProtoField.string("neap.unknown.bytes", "bytes"),
  header = ProtoField.string("neap.header", "Header"),
  body = ProtoField.string("neap.body", "Body"),
  sealed = ProtoField.string("neap.sealed", "Sealed"),
  key_id = ProtoField.string("neap.sealed.key_id", "Key id"),
  session = ProtoField.string("neap.sealed.session", "Session"),
  counter = ProtoField.uint64("neap.sealed.counter", "Counter"),
  fault = ProtoField.string("neap.fault", "Cannot be decoded"),
}
local malformed = ProtoExpert.new("neap.broken", "Cannot be decoded", expert.group.MALFORMED,
  expert.severity.ERROR)
local undeclared = ProtoExpert.new("neap.undeclared",
  "No matching declaration; use `neap dissector --layer FILE` or `--stack FILE`",
  expert.group.UNDECODED, expert.severity.NOTE)

local number_fields = { i8 = "int8", u8 = "uint8", i16 = "int16", u16 = "uint16", i32 = "int32",
  u32 = "uint32", i64 = "int64", cint = "uint32", clong = "uint64" }
-- Wireshark field objects. Forms of a header reuse a field with the same name and type.
local header_fields = {}
local registered = { common.version, common.list, common.multicast, common.dest, common.src,
  common.cluster, common.kind, common.peer, common.len, common.message, common.message_type,
  common.flags, common.message_dest, common.message_src, common.header, common.body,
  common.unknown_id, common.unknown_class, common.unknown_bytes, common.sealed, common.key_id,
  common.session, common.counter, common.fault }

local function field_name(header_name, is_extension, name)
  return ("neap.%s%s.%s"):format(header_name, is_extension and ".own" or "", name)
end

-- Returns the names of a field's values by number, or nil.
local function names_by_value(layout, field)
  local list, names = (value_names[layout.protocol] or {})[field.name], {}
  if not list then return field.name == "type" and layout.type_names or nil end
  for _, entry in ipairs(list) do names[entry.value] = entry.name end
  return not list.is_bits and names or nil
end

local function register_field(layout, is_extension, field)
  local abbr, kind = field_name(layout.name, is_extension, field.name), number_fields[field.type]
  local key = abbr .. " " .. (kind or field.type)
  if header_fields[key] then return header_fields[key] end
  local proto_field
  if kind then
    local names = names_by_value(layout, field)
    proto_field = ProtoField[kind](abbr, field.name, base.DEC, names, nil, field.doc)
  elseif field.type == "flag" then
    proto_field = ProtoField.bool(abbr, field.name, base.NONE, nil, nil, field.doc)
  else
    proto_field = ProtoField.string(abbr, field.name, base.NONE, nil, nil, field.doc)
  end
  header_fields[key] = proto_field
  registered[#registered + 1] = proto_field
  return proto_field
end

local fields_by_id = {} -- Wireshark fields, by "<protocol id> <class id>" and then by field name.
for _, ids in ipairs(schema.headers) do
  local layout = schema.headers[ids]
  local is_extension = layout.slot and layout.protocol >= C.NEAP_EXT_HEADERS -- One of Neap's own.
  fields_by_id[ids] = {}
  for _, field in ipairs(layout.fields) do
    fields_by_id[ids][field.name] = { type = field.type,
      field = register_field(layout, is_extension, field) }
  end
end
neap.fields, neap.experts = registered, { malformed, undeclared }

-- The packet details tree.

local function range(tvb, span)
  if not span or span.past <= span.at then return tvb(0, 0) end
  return tvb(span.at - 1, span.past - span.at)
end

local function to_int64(field_type, value)
  if field_type == "i64" then return type(value) == "number" and Int64.new(value) or value end
  if type(value) == "number" and value >= 0 then return UInt64.new(value) end
  local signed = type(value) == "number" and Int64.new(value) or value
  return UInt64.new(signed:lower(), signed:higher())
end

local function add_header(tree, tvb, header)
  local fields = fields_by_id[header.protocol .. " " .. header.class]
  local subtree = tree:add(common.header, range(tvb, header), format.header({}, header))
  if header.unknown then
    for _, name in ipairs(header.order) do
      subtree:add(common["unknown_" .. name], range(tvb, header.spans[name] or header),
        header.fields[name])
    end
    return subtree:add_proto_expert_info(undeclared)
  end
  for _, name in ipairs(header.order) do
    local value, layout = header.fields[name], fields[name]
    if value ~= nil then
      if layout.type == "i64" or layout.type == "clong" then
        value = to_int64(layout.type, value)
      elseif not number_fields[layout.type] and layout.type ~= "flag" then
        value = format.value({}, value)
      end
      subtree:add(layout.field, range(tvb, header.spans[name]), value)
    end
  end
end

local function add_message(tree, tvb, message)
  local span = range(tvb, message)
  local subtree = tree:add(common.message, span, format.message({}, message))
  subtree:add(common.message_type, span, message.type)
  subtree:add(common.flags, span, message.flags)
  if message.dest then subtree:add(common.message_dest, span, message.dest) end
  if message.src then subtree:add(common.message_src, span, message.src) end
  for _, header in ipairs(message.headers) do add_header(subtree, tvb, header) end
  local body = range(tvb, { at = message.body_at, past = message.body_past })
  subtree:add(common.body, body, format.body({}, message))
  if message.payload_fault then
    subtree:add(common.fault, body, message.payload_fault):add_proto_expert_info(malformed,
      message.payload_fault)
  end
  for _, inner in ipairs(message.messages or {}) do add_message(subtree, tvb, inner) end
end

local function add_fault(tree, tvb, reason)
  if not reason then return end
  tree:add(common.fault, tvb(), reason):add_proto_expert_info(malformed, reason)
end

local function add_packet(tree, tvb, packet)
  local len = tvb:len()
  local bits, list = tvb(math.min(2, len), len > 2 and 1 or 0), tvb(math.min(3, len))
  tree:add(common.version, tvb(0, math.min(2, len)), format.version(packet.version))
  tree:add(common.list, bits, packet.list)
  tree:add(common.multicast, bits, packet.multicast)
  if packet.dest then tree:add(common.dest, list, packet.dest) end
  if packet.src then tree:add(common.src, list, packet.src) end
  if packet.cluster then tree:add(common.cluster, list, format.group_name(packet.cluster)) end
  for _, message in ipairs(packet.messages) do add_message(tree, tvb, message) end
  add_fault(tree, tvb, packet.fault)
end

-- Sets the Protocol and Info columns. A message is summarized by its headers, except the
-- transport's, or by its body if it has no other header.
local function set_columns(pinfo, messages, fallback)
  local parts = {}
  for n, message in ipairs(messages) do
    if n > INFO_MESSAGES then
      parts[n] = ("and %d more"):format(#messages - INFO_MESSAGES)
      break
    end
    local headers = {}
    for _, header in ipairs(message.headers) do
      if header.name ~= "tp" then headers[#headers + 1] = format.header({}, header) end
    end
    parts[n] = #headers > 0 and table.concat(headers, " | ") or format.body({}, message)
  end
  pinfo.cols.protocol = "Neap"
  pinfo.cols.info = #parts > 0 and table.concat(parts, ", ") or fallback
end

local function add_sealed(tree, tvb, header)
  local function span(name) return tvb(sealed.SPANS[name][1], sealed.SPANS[name][2]) end
  tree:add(common.sealed, span "kind", header.kind)
  tree:add(common.key_id, span "key_id", header.key_id)
  tree:add(common.session, span "session", header.session)
  tree:add(common.multicast, span "counter", header.multicast)
  tree:add(common.counter, span "counter", UInt64.new(header.counter))
end

-- UDP.

local function bytes_of(tvb) return tvb:len() > 0 and tvb():raw() or "" end

-- Adds one tree for each packet of a datagram. `parts` is the result of offload.split().
local function add_datagram(tvb, pinfo, root, parts)
  local messages = {}
  for _, part in ipairs(parts) do
    local span = tvb(part.offset, #part.bytes)
    local tree = root:add(neap, span)
    if part.sealed then
      add_sealed(tree, span:tvb(), part.sealed)
    else
      add_packet(tree, span:tvb(), part.packet)
      for _, message in ipairs(part.packet.messages) do messages[#messages + 1] = message end
    end
  end
  set_columns(pinfo, messages, parts[1].sealed and sealed.format(parts[1].sealed) or "packet")
  if #parts > 1 then pinfo.cols.info:prepend(("%d packets: "):format(#parts)) end
end

-- Returns true if the datagram is a request of mping, after adding it.
local function dissect_mping(tvb, pinfo, root)
  local is_bare = tvb:len() > 0 and tvb(0, 1):uint() <= BARE_FIRST_BYTE_MAX
  local message = is_bare and reader.bare(bytes_of(tvb), "bytes")
  if not message or message.payload_kind ~= "records" then return false end
  add_message(root:add(neap, tvb()), tvb, message)
  set_columns(pinfo, { message }, "message")
  return true
end

local function looks_like_packet(tvb)
  return tvb:len() >= 10 and math.floor(tvb(0, 1):uint() / 8) == 5 and tvb(2, 1):uint() <= 3
end

neap:register_heuristic("udp", function(tvb, pinfo, root)
  local bytes = bytes_of(tvb)
  if not sealed.header(bytes) and not looks_like_packet(tvb) then
    return dissect_mping(tvb, pinfo, root)
  end
  local parts = offload.split(bytes, reader.packet)
  local first = parts[1].packet
  if first and first.fault and #first.messages == 0 then return false end
  add_datagram(tvb, pinfo, root, parts)
  return true
end)

-- TCP.

local function add_greeting(tree, tvb, text)
  local address, reason = reader.read("ip", text:sub(9))
  tree:add(common.kind, tvb(), address and "greeting" or "broken")
  tree:add(common.version, tvb(4, 2), format.version(tvb(4, 2):uint()))
  if address then tree:add(common.peer, tvb(8), address) end
  add_fault(tree, tvb, not address and reason or nil)
end

local function add_frame(tree, tvb, text, pinfo)
  tree:add(common.len, tvb(0, 4), #text - 4)
  if #text == 4 then return add_fault(tree, tvb, "short") end
  local inner, header = tvb(4):tvb(), sealed.header(text:sub(5))
  if header then
    tree:add(common.kind, tvb(), "sealed")
    set_columns(pinfo, {}, sealed.format(header))
    return add_sealed(tree, inner, header)
  end
  if text:byte(5) <= BARE_FIRST_BYTE_MAX then
    local message, reason = reader.bare(text:sub(5), "empty")
    tree:add(common.kind, tvb(), message and "message" or "broken")
    if message then add_message(tree, inner, message) end
    set_columns(pinfo, { message }, "broken")
    return add_fault(tree, tvb, reason)
  end
  local packet = reader.packet(text:sub(5))
  tree:add(common.kind, tvb(), "packet")
  add_packet(tree, inner, packet)
  set_columns(pinfo, packet.messages, "packet")
end

-- Returns the length of the greeting or frame at the start of `text`, or nil if more bytes are
-- needed to determine it.
local function item_length(text)
  if #text < 4 then return nil end
  if text:sub(1, 4) == COOKIE then
    return #text >= 8 and 8 + text:byte(7) * 256 + text:byte(8) or nil
  end
  if text:sub(1, 4) == CLOSE then return 4 end
  return 4 + ((text:byte(1) * 256 + text:byte(2)) * 256 + text:byte(3)) * 256 + text:byte(4)
end

local function add_item(tvb, pinfo, root, text)
  local tree = root:add(neap, tvb())
  if text:sub(1, 4) == COOKIE then
    set_columns(pinfo, {}, "greeting")
    add_greeting(tree, tvb, text)
  elseif #text == 4 then
    local kind = text == CLOSE and "close" or "keepalive"
    set_columns(pinfo, {}, kind)
    tree:add(common.kind, tvb(), kind)
  else
    add_frame(tree, tvb, text, pinfo)
  end
end

local function dissect_tcp(tvb, pinfo, root)
  local text, at = bytes_of(tvb), 0
  while at < #text do
    local len = item_length(text:sub(at + 1, at + 8))
    if len and len > 4 + FRAME_MAX then
      add_fault(root:add(neap, tvb(at)), tvb(at):tvb(), "length")
      return #text
    end
    if not len or at + len > #text then
      pinfo.desegment_offset = at
      pinfo.desegment_len = len and at + len - #text or DESEGMENT_ONE_MORE_SEGMENT
      return #text
    end
    add_item(tvb(at, len):tvb(), pinfo, root, text:sub(at + 1, at + len))
    at = at + len
  end
  return #text
end

neap:register_heuristic("tcp", function(tvb, pinfo, root)
  local start = tvb:len() >= 4 and tvb(0, math.min(6, tvb:len())):raw() or ""
  if start:sub(1, 4) ~= COOKIE and sealed.kind(start:sub(5)) ~= "bare" then return false end
  pinfo.conversation = neap
  dissect_tcp(tvb, pinfo, root)
  return true
end)

--- Decodes a datagram or TCP data and adds it to Wireshark's packet details. Wireshark calls this
--- for TCP connections recognized as Neap traffic, and when the user chooses "Decode As".
---@return integer consumed number of bytes
function neap.dissector(tvb, pinfo, root)
  if pinfo.port_type == 2 then return dissect_tcp(tvb, pinfo, root) end -- 2 is PT_TCP.
  if not dissect_mping(tvb, pinfo, root) then
    add_datagram(tvb, pinfo, root, offload.split(bytes_of(tvb), reader.packet))
  end
  return tvb:len()
end

DissectorTable.get("udp.port"):add_for_decode_as(neap)
DissectorTable.get("tcp.port"):add_for_decode_as(neap)

return neap
