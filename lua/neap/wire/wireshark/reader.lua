-- Pure-Lua packet decoder for Wireshark, which cannot load Neap's C library.
--
-- It produces the same tables and reports the same errors as neap.wire.dissect. In addition,
-- messages and headers have `at` and `past`, the positions of their first byte and of the byte
-- after them, and header.spans has these positions for each field.
--
-- The header layouts come from the module neap.wire.wireshark.schema, which exists only inside the
-- generated dissector. Every count is checked against the remaining input, and decoding stops at
-- the first error.

local C = require "neap.base.cdef"
local format = require "neap.wire.format"
local payload = require "neap.wire.payload"
local schema = require "neap.wire.wireshark.schema"
local scalar = require "neap.wire.wireshark.scalar"
local slice = require "neap.wire.slice"

local reader = {}

local fault, left, u8, u16, i16, i32 = scalar.fault, scalar.left, scalar.u8, scalar.u16,
  scalar.i16, scalar.i32

-- Uses arithmetic because the bit operations differ between Wireshark's Lua versions.
local function has_bit(value, mask) return math.floor(value / mask) % 2 == 1 end

local types = { [C.NEAP_TYPE_BYTES] = "bytes", [C.NEAP_TYPE_NIO] = "nio",
  [C.NEAP_TYPE_EMPTY] = "empty", [C.NEAP_TYPE_OBJECT] = "object", [C.NEAP_TYPE_LONG] = "long",
  [C.NEAP_TYPE_COMPOSITE] = "composite", [C.NEAP_TYPE_FRAGMENT] = "fragment",
  [C.NEAP_TYPE_EARLY_BATCH] = "early_batch" }

-- Simple field types.

local read_value -- Mutually recursive with the parsers of compound fields.

local function read_string(c, len)
  if len > left(c) then return fault(c, "length") end
  return scalar.java_text(c, len)
end

local function length_prefixed(c, width, max)
  local len = scalar.big(c, width)
  if len == 256 ^ width - 1 then return nil end
  if len > max or len > left(c) then return fault(c, "length") end
  return scalar.bytes(c, len)
end

local simple_types = {
  i8 = scalar.i8, u8 = u8, i16 = i16, u16 = u16, i32 = i32,
  u32 = function(c) return scalar.big(c, 4) end,
  i64 = scalar.i64, flag = scalar.flag, seq2 = scalar.seq2, addr = scalar.addr, ip = scalar.ip,
  cint = function(c) return scalar.compressed(c, 4) end,
  clong = function(c) return scalar.compressed(c, 8) end,
  ip_opt = function(c) if scalar.flag(c) then return scalar.ip(c) end end,
  str = function(c) if scalar.flag(c) then return read_string(c, u16(c)) end end,
  utf = function(c) return read_string(c, u16(c)) end,
  ascii = function(c) return length_prefixed(c, 2, 0x7fff) end,
  bytes = function(c) return length_prefixed(c, 4, 0x7fffffff) end,
}

-- Compound field types. A first pass validates the field and finds its end; then slice.lua parses
-- the validated bytes.

local skip = {}

local function skip_list(c, count)
  if count < 0 or count > left(c) then return fault(c, "length") end
  while count > 0 and not c.fault do
    scalar.addr(c)
    count = count - 1
  end
end

local function skip_each(c, count, skip_item)
  if count < 0 then return fault(c, "length") end
  while count > 0 and not c.fault do
    skip_item(c)
    count = count - 1
  end
end

local function skip_member_ref(c) if i16(c) < 0 then scalar.addr(c) end end

function skip.addrs(c)
  local count = i16(c)
  if count ~= -1 then skip_list(c, count) end
end

function skip.addrs32(c) skip_list(c, i32(c)) end

function skip.view_id(c)
  scalar.addr(c)
  scalar.compressed(c, 8)
end

function skip.view(c)
  skip.view_id(c)
  skip.addrs(c)
end

function skip.subviews(c)
  skip_each(c, i16(c), function()
    skip_member_ref(c)
    scalar.i64(c)
    skip_each(c, i16(c), skip_member_ref)
  end)
end

function skip.merge_view(c)
  skip.view(c)
  skip.subviews(c)
end

function skip.view_opt(c)
  if scalar.flag(c) then skip.merge_view(c) else skip.view(c) end
end

function skip.delta_view(c)
  skip.view_id(c)
  skip.view_id(c)
  skip.addrs(c)
  skip.addrs(c)
end

function skip.seq2s(c) skip_each(c, i16(c), scalar.seq2) end

function skip.digest(c)
  local count = i16(c)
  skip_list(c, count)
  skip_each(c, count, scalar.seq2)
end

function skip.seqnos(c)
  local bits = i32(c)
  scalar.i64(c)
  local len = math.floor((bits + 63) / 64) * 8
  if bits < 0 or len > left(c) then return fault(c, "length") end
  scalar.bytes(c, len)
end

function skip.frames(c)
  skip_each(c, i16(c), function()
    for _ = 1, 3 do simple_types.str(c) end
    simple_types.cint(c)
  end)
end

skip.view_id_opt, skip.digest_opt = skip.view_id, skip.digest

local function skip_items(c, item)
  local count = u16(c)
  if count * (#item.types + (item.key and 1 or 0)) > left(c) then return fault(c, "length") end
  local function skip_value(name, nullable)
    if simple_types[name](c) == nil and not nullable then fault(c, "value") end
  end
  skip_each(c, count, function()
    if item.key then skip_value(item.key, false) end
    for _, name in ipairs(item.types) do skip_value(name, item.names) end
  end)
end

setmetatable(skip, { __index = function(_, name)
  local item = slice.item_type(name)
  skip[name] = item and function(c) skip_items(c, item) end or false
  return skip[name]
end })

local flagged = { view_id_opt = true, view_opt = true, digest_opt = true }

local slices -- Parsers from slice.lua, bound once read_value is defined.

local function read_compound(c, name)
  if flagged[name] and not scalar.flag(c) then return nil end
  local start = c.at
  skip[name](c)
  if c.fault or name == "addrs" and c.bytes:sub(start, start + 1) == "\255\255" then return nil end
  return slices[name](scalar.cursor(c.bytes, start, c.at - 1))
end

-- Tests whether a header field is on the wire, which can depend on the fields read before it.
local function is_present(field, fields)
  local value = field.when and fields[field.when]
  if not field.when then return true end
  if type(value) == "boolean" then value = value and 1 or 0 end
  if field.values then return field.values[value] or false end
  for _, bit in ipairs(field.bits) do
    if has_bit(value, bit) then return true end
  end
  return false
end

-- Reads the declared fields. Returns their values, their names in order, and their positions.
local function read_fields(c, list)
  local fields, order, spans = {}, {}, {}
  for _, field in ipairs(list) do
    if is_present(field, fields) then
      local at = c.at
      fields[field.name] = read_value(c, field.type)
      if c.fault then return fields, order, spans end
      order[#order + 1] = field.name
      spans[field.name] = { at = at, past = c.at }
    end
  end
  return fields, order, spans
end

local UNITS = { d = "", i = "", u = "", m = "ns", z = "B" }

-- Reads a `value` field; see neap.base.serialize. A number that Lua cannot hold remains text.
local function read_lua_value(c, depth)
  local tag = string.char(u8(c))
  if c.fault or tag == "n" then return nil end
  if tag == "t" or tag == "f" then return tag == "t" end
  local digits = c.bytes:match(UNITS[tag] and "^([-+.%dainfe]+);" or "^(%d+):", c.at)
  if not digits then return fault(c, "value") end
  scalar.bytes(c, #digits + 1)
  if UNITS[tag] then return tag == "d" and tonumber(digits) or digits .. UNITS[tag] end
  if tag == "s" then return scalar.bytes(c, tonumber(digits)) end
  if tag ~= "T" or depth == C.NEAP_FIELD_DEPTH_MAX then return fault(c, "value") end
  local result = {}
  for _ = 1, tonumber(digits) do
    local key = read_lua_value(c, depth + 1)
    if key == nil or key ~= key or type(key) == "table" then return fault(c, "value") end
    result[key] = read_lua_value(c, depth + 1)
  end
  return result
end

function read_value(c, name, as_struct)
  if name == "value" then return format.mark_plain(read_lua_value(c, 0)) end
  if schema.tables[name] and (as_struct or not skip[name]) then
    local fields = read_fields(c, schema.tables[name])
    return not c.fault and fields or nil
  end
  if skip[name] then return read_compound(c, name) end
  return simple_types[name](c)
end

slices = slice.readers(read_value, function(number, offset) return scalar.add(number, offset) end)

--- Decodes one value. Replaces neap.wire.field's read() in the dissector.
---@param name string type name
---@param bytes string
---@return any value
---@return integer|string result the number of bytes consumed, or the name of the error
function reader.read(name, bytes)
  local c = scalar.cursor(bytes)
  local value = read_value(c, name)
  if c.fault then return nil, c.fault end
  return value, c.at - 1
end

-- Consumes the length-prefixed contents of an extension header and returns a cursor over them.
local function extension_cursor(c)
  local body = scalar.cursor(c.bytes, c.at, c.at - 1)
  local len = u16(c)
  body.at = c.at
  scalar.bytes(c, len)
  body.last = c.at - 1
  return body
end

-- Reads the fields of a header from `c`.
local function to_header(c, layout)
  local fields, order, spans = read_fields(c, layout.fields)
  return { name = layout.name, protocol = layout.protocol, class = layout.class,
    label = layout.label, type_name = layout.type_names and layout.type_names[fields.type],
    fields = fields, order = order, spans = spans }
end

-- Reads a header that is not built in. It is unknown if it does not fit `layout`, or that is nil.
local function read_user_header(c, protocol, class, layout)
  local body = extension_cursor(c)
  local span = { at = body.at, past = c.at }
  local header = layout and to_header(body, layout)
  if header and not body.fault then return header end
  header = format.unknown_header(protocol, class, c.bytes:sub(span.at, span.past - 1))
  header.spans = { bytes = span }
  return header
end

local function read_header(c, message, seen)
  local at, protocol, class = c.at, u16(c), u16(c)
  local layout = schema.headers[protocol .. " " .. class]
  local is_extension = protocol >= C.NEAP_EXT_HEADERS and class >= C.NEAP_EXT_HEADERS
  if c.fault then return end
  local header
  if layout and layout.slot then
    if seen[layout.slot] then return fault(c, "value") end
    seen[layout.slot] = true
    local body = is_extension and extension_cursor(c) or c
    header = to_header(body, layout)
    if is_extension and body.fault then fault(c, body.fault) end
  elseif is_extension then
    header = read_user_header(c, protocol, class, layout)
  else
    return fault(c, "header")
  end
  header.at, header.past = at, c.at
  message.headers[#message.headers + 1] = header
end

-- Messages.

local read_message -- Declared here because messages can be nested.

local function read_messages(c, count, depth)
  local messages = {}
  if count < 0 then fault(c, "length") end
  while count > 0 and not c.fault do
    messages[#messages + 1] = read_message(c, u16(c), {}, depth)
    count = count - 1
  end
  return messages
end

local contents = { [C.NEAP_CLASS_IP] = "ip", [C.NEAP_CLASS_VIEW] = "view",
  [C.NEAP_CLASS_VIEW_ID] = "view_id", [C.NEAP_CLASS_MERGE_VIEW] = "merge_view",
  [C.NEAP_CLASS_RECORD] = "record", [C.NEAP_CLASS_JOIN_RSP] = "join_rsp",
  [C.NEAP_CLASS_DIGEST] = "digest", [C.NEAP_CLASS_MUTABLE_DIGEST] = "digest",
  [C.NEAP_CLASS_SEQNOS] = "seqnos" }

local function skip_content(c, class, depth)
  if depth > C.NEAP_NESTING_MAX then return fault(c, "length") end
  if contents[class] then
    read_value(c, contents[class])
  elseif class == C.NEAP_CLASS_MESSAGE then
    read_message(c, 0, {}, depth + 1)
  elseif class == C.NEAP_CLASS_SERIALIZABLE then
    read_value(c, "bytes")
  elseif class == C.NEAP_CLASS_PRIMITIVE then
    scalar.object(c, "stream", skip_content, depth)
  elseif class == C.NEAP_CLASS_METHOD_CALL then
    -- Unlike the C decoder, this stops at an argument in Java's native serialization.
    local has_id = u8(c) ~= 0
    read_value(c, has_id and "u16" or "str")
    for _ = 1, has_id and 1 or 2 do -- The types of the parameters, and the arguments.
      for _ = 1, u8(c) do scalar.object(c, "stream", skip_content, depth) end
    end
  elseif scalar.addr_classes[class] then
    scalar.addr_class(c, class)
  else
    fault(c, "java")
  end
end

--- Decodes a Java value. Replaces neap.wire.object's read() in the dissector.
---@param bytes string
---@param dialect "buffer"|"stream"
---@return wire.Object? value
---@return integer|string result the number of bytes consumed, or the name of the error
function reader.object(bytes, dialect)
  local c = scalar.cursor(bytes)
  local read = scalar.object(c, dialect, skip_content, 0)
  if c.fault then return nil, c.fault end
  return read, c.at - 1
end

local bodies = {}

function bodies.bytes(c, message)
  local len = i32(c)
  if len == -1 then return nil end
  if len < 0 or len > left(c) then return fault(c, "length") end
  message.body = scalar.bytes(c, len)
end
bodies.fragment = bodies.bytes

function bodies.nio(c, message)
  message.direct = scalar.flag(c) or nil
  bodies.bytes(c, message)
end

function bodies.empty() end
function bodies.long(c) simple_types.clong(c) end

function bodies.object(c, _, depth)
  if not scalar.flag(c) then return end
  skip_content(c, u16(c), depth)
end

function bodies.composite(c, message, depth)
  message.messages = read_messages(c, i32(c), depth + 1)
end

function bodies.early_batch(c, message, depth)
  local count = i32(c)
  message.from = scalar.addr(c)
  message.messages = read_messages(c, count, depth + 1)
end

-- Message types whose body has no length prefix. Its extent is known only after parsing it.
local unprefixed_bodies = { object = true, long = true, composite = true, early_batch = true }

-- Reads the message inside a FORWARD whose body `outer` has just passed. An error in it does not
-- stop the decoding of the packet.
local function read_forwarded(outer, message, header, depth)
  local c = scalar.cursor(outer.bytes, outer.at - #message.body, outer.at - 1)
  local inner = read_message(c, u16(c), {}, depth)
  if inner then inner.src = header.fields.sender end
  if inner and left(c) > 0 then fault(c, "trailing") end
  message.messages, message.payload_fault = { inner }, c.fault
end

local function read_body(c, message, depth)
  if depth > C.NEAP_NESTING_MAX then return fault(c, "length") end
  local at = c.at
  bodies[message.type](c, message, depth)
  if c.fault then return end
  if unprefixed_bodies[message.type] then message.body = c.bytes:sub(at, c.at - 1) end
  message.body_at, message.body_past = at, c.at
  local forward = payload.forward_header(message)
  if forward then read_forwarded(c, message, forward, depth + 1) end
  message.payload_kind = not message.messages and payload.kind(message) or nil
  if message.payload_kind then
    message.payload, message.payload_fault = payload.read(message.payload_kind, message.body)
  end
end

function read_message(c, number, list, depth)
  local at, lead = c.at, u8(c)
  if not types[number] then return fault(c, "type") end
  if lead > C.NEAP_LEAD_DEST + C.NEAP_LEAD_SRC then return fault(c, "value") end
  local message = { type = types[number], flags = i16(c), dest = list.dest, src = list.src,
    own_src = has_bit(lead, C.NEAP_LEAD_SRC), headers = {}, at = at }
  if has_bit(lead, C.NEAP_LEAD_DEST) then message.dest = scalar.addr(c) end
  if has_bit(lead, C.NEAP_LEAD_SRC) then message.src = scalar.addr(c) end
  local count, seen = i16(c), {}
  if count < 0 or count > left(c) / C.NEAP_HEADER_MIN_SIZE then return fault(c, "length") end
  while count > 0 and not c.fault do
    read_header(c, message, seen)
    count = count - 1
  end
  if c.fault then return nil end
  read_body(c, message, depth)
  message.past = c.at
  return not c.fault and message or nil
end

-- Reads the header of a bundle and, if it is valid, stores it in `packet`. Returns the number of
-- messages.
local function read_bundle_header(c, packet)
  local dest, src, len = scalar.addr(c), scalar.addr(c), i16(c)
  if len < -1 then fault(c, "length") end
  local cluster = len >= 0 and scalar.bytes(c, len) or nil
  local count = i32(c)
  if count < 0 or count > left(c) / C.NEAP_MESSAGE_MIN_SIZE then fault(c, "length") end
  if not c.fault then packet.dest, packet.src, packet.cluster = dest, src, cluster end
  return count
end

--- Decodes a packet of any version.
---@param bytes string
---@return wire.Packet
function reader.packet(bytes)
  local c = scalar.cursor(bytes)
  local version, bits = u16(c), u8(c)
  local packet = { version = version, list = has_bit(bits, C.NEAP_PACKET_LIST),
    multicast = has_bit(bits, C.NEAP_PACKET_MULTICAST),
    messages = {} }
  local count = 1
  if packet.list and not c.fault then count = read_bundle_header(c, packet) end
  while count > 0 and not c.fault do
    packet.messages[#packet.messages + 1] = read_message(c, u16(c), packet, 0)
    count = count - 1
  end
  if not c.fault and left(c) > 0 then
    packet.trailing = left(c)
    fault(c, "trailing")
  end
  packet.fault = c.fault
  return packet
end

--- Decodes a bare message, which has no packet header or type id.
---@param bytes string
---@param type_name? string message type (default "empty")
---@return wire.Message? message
---@return string? fault the name of the error
function reader.bare(bytes, type_name)
  local c = scalar.cursor(bytes)
  for number = 0, #types do
    if types[number] == (type_name or "empty") then
      local message = read_message(c, number, {}, 0)
      if not c.fault and left(c) > 0 then fault(c, "trailing") end
      if c.fault then return nil, c.fault end
      return message
    end
  end
end

return reader
