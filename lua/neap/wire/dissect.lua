-- Conversion between packets and Lua tables, for tools and tests.
--
-- The C codec does the decoding and encoding, driven by the header declarations in
-- csrc/schema/headers.def and user_headers.lua, so a new header needs no code here. Decoding
-- accepts arbitrary bytes: the result contains everything up to the first error, and the name of
-- that error.

---@class wire.Packet
---@field version integer packed JGroups version
---@field multicast boolean
---@field list boolean true for a bundle of messages, which also has `dest`, `src` and `cluster`
---@field messages wire.Message[]
---@field fault? string the reason why decoding stopped
---@field trailing? integer for the fault "trailing": the number of bytes after the last message

---@class wire.Message
---@field type string "bytes", "empty", "object" and so on
---@field flags integer
---@field dest? string nil for a multicast
---@field src? string
---@field own_src boolean whether the source is encoded in the message rather than in its bundle
---@field headers wire.Header[]
---@field body? string nil if the message has no payload
---@field direct? boolean for the type "nio": whether the sender used a direct ByteBuffer
---@field payload_kind? string see payload.lua
---@field payload? any the decoded body
---@field payload_fault? string the reason why the body could not be decoded
---@field messages? wire.Message[] the contents of a composite message, early batch or FORWARD

---@class wire.Header
---@field name string
---@field protocol integer protocol id
---@field class integer class id
---@field type_name? string symbolic name of the field `type`, such as "xmit_req"
---@field label? string which of the headers of a user-defined layer this is, such as "ping"
---@field unknown? true it matches no declaration; see format.unknown_header
---@field fields table<string, any>
---@field order string[] names of the fields that are present, in wire order

local C = require "neap.base.cdef"
local ffi = require "ffi"
local Field = require "neap.wire.field"
local format = require "neap.wire.format"
local payload = require "neap.wire.payload"
local user_headers = require "neap.wire.user_headers"
local value_names = require "neap.wire.value_names"

local dissect = {}

local cursor_t = ffi.typeof "struct neap_wire_cursor"
local header_t = ffi.typeof "struct neap_wire_hdr"
local message_t = ffi.typeof "struct neap_wire_message"
local value_t = ffi.typeof "struct neap_wire_value"

local DIRECT_BODY = C.NEAP_DIRECT_BODY

local message_types, type_ids = {}, {} -- The types of payload, which a fragment's header names.
for _, entry in ipairs(value_names[C.NEAP_P_FRAG].type) do
  message_types[entry.value], type_ids[entry.name] = entry.name, entry.value
end

local wires = {} -- One codec context for each level of message nesting.
local function wire_at(depth)
  wires[depth] = wires[depth] or Field.wire()
  return wires[depth]
end

local structs = {} -- The same for the decoded message. Allocating it takes longer than decoding.
local function read_struct(wire, depth)
  structs[depth] = structs[depth] or message_t()
  ffi.fill(structs[depth], ffi.sizeof(message_t))
  C.neap_wire_read(wire, structs[depth])
  return structs[depth]
end

local function has_bit(bits, bit)
  return math.floor(bits / bit) % 2 == 1
end

-- Decoding.

local function label_of(hdr) return hdr.label ~= nil and ffi.string(hdr.label) or nil end

local function to_header(hdr)
  local fields, order = Field.fields(hdr)
  local type_name = type(fields.type) == "number"
    and C.neap_header_type_name(hdr.header, fields.type)
  return {
    name = ffi.string(hdr.name), protocol = hdr.protocol, class = hdr.class_, label = label_of(hdr),
    type_name = type_name and type_name ~= nil and ffi.string(type_name) or nil,
    fields = fields, order = order,
  }
end

--- Converts a header that a message of a running stack carries.
---@param declaration ffi.cdata* struct neap_header
---@param memory ffi.cdata* the decoded struct
---@return wire.Header
function dissect.header(declaration, memory)
  local hdr = header_t()
  C.neap_wire_describe_header(hdr, declaration, memory)
  return to_header(hdr)
end

local user_struct = ffi.new("uint64_t[?]", C.NEAP_HEADER_MAX / 8) -- The decoded user header.

-- Decodes the contents of an extension header that the codec does not know. If they do not fit the
-- declaration, the sender has another layer with these ids, so the header counts as unknown.
local function read_user_header(protocol, class, at, len)
  local declaration = user_headers.find(protocol, class)
  if declaration and declaration.size <= C.NEAP_HEADER_MAX then
    local hdr, cursor = header_t(), Field.cursor(at, len)
    C.neap_wire_describe_header(hdr, declaration, user_struct)
    C.neap_wire_table_read(cursor, hdr)
    if cursor.fault == 0 then return to_header(hdr) end
  end
  return format.unknown_header(protocol, class, ffi.string(at, len))
end

-- Inserts the headers that the codec has skipped into the list of those it has decoded.
local function add_skipped_headers(wire, headers)
  local cursor, raw, index = cursor_t(), value_t(), 1
  for _ = 1, C.neap_wire_raw_headers(wire, cursor) do
    C.neap_wire_raw_header(cursor, raw)
    local protocol, class, known = tonumber(raw.number), tonumber(raw.second), headers[index]
    if known and known.protocol == protocol and known.class == class then
      index = index + 1
    elseif raw.at ~= nil then
      table.insert(headers, index, read_user_header(protocol, class, raw.at, raw.len))
      index = index + 1
    end
  end
end

local function read_headers(wire, decoded)
  local headers, hdr = {}, header_t()
  for n = 1, decoded.headers do
    C.neap_wire_header(wire, n - 1, hdr)
    headers[n] = to_header(hdr)
  end
  if decoded.skipped > 0 then add_skipped_headers(wire, headers) end
  return headers
end

local read_nested, read_forwarded -- Mutually recursive with read_message.

local function read_message(wire, depth, skip_payloads)
  local decoded = read_struct(wire, depth)
  local null = has_bit(decoded.marks, C.NEAP_NULL_BODY) or decoded.type == type_ids.empty
  local message = {
    type = message_types[decoded.type],
    flags = decoded.flags,
    dest = Field.addr(decoded.dest),
    src = Field.addr(decoded.src),
    own_src = decoded.own_source ~= 0,
    headers = read_headers(wire, decoded),
    body = not null and ffi.string(decoded.body, decoded.len) or nil,
    direct = has_bit(decoded.marks, DIRECT_BODY) or nil,
  }
  if skip_payloads then return message, decoded.rest end
  if message.type == "composite" or message.type == "early_batch" then
    message.messages, message.payload_fault = read_nested(message, depth + 1)
  elseif payload.forward_header(message) then
    message.messages, message.payload_fault = read_forwarded(message, depth + 1)
  else
    message.payload_kind = payload.kind(message)
    if message.payload_kind then
      message.payload, message.payload_fault = payload.read(message.payload_kind, message.body)
    end
  end
  return message, decoded.rest
end

local function read_bare(bytes, type_name, depth)
  local wire = wire_at(depth)
  C.neap_wire_open_bare(wire, bytes, #bytes, type_ids[type_name])
  local step = C.neap_wire_next(wire)
  if step ~= 1 then return nil, Field.fault(-step) end
  return read_message(wire, depth)
end

function read_nested(message, depth)
  if depth > C.NEAP_NESTING_MAX then return {}, "length" end
  local count, at = Field.read("i32", message.body)
  if message.type == "early_batch" then
    local from, used = Field.read("addr", message.body:sub(at + 1))
    message.from, at = from, at + used
  end
  local result = {}
  for n = 1, count do
    local number, used = Field.read("u16", message.body:sub(at + 1))
    if not message_types[number] then return result, "type" end
    local rest = message.body:sub(at + used + 1)
    local inner, left = read_bare(rest, message_types[number], depth)
    if not inner then return result, left end
    result[n], at = inner, #message.body - left
  end
  return result
end

function read_forwarded(message, depth)
  if depth > C.NEAP_NESTING_MAX then return {}, "length" end
  local number, used = Field.read("u16", message.body)
  if not message_types[number] then return {}, number and "type" or used end
  local inner, left = read_bare(message.body:sub(used + 1), message_types[number], depth)
  if not inner then return {}, left end
  inner.src = payload.forward_header(message).fields.sender
  return { inner }, left > 0 and "trailing" or nil
end

--- Decodes a packet. Never raises an error for malformed input.
---@param bytes string
---@param version? integer reject packets incompatible with this version (default: accept any)
---@param wire? ffi.cdata* codec context whose declarations precede those of user_headers.lua
---@param skip_payloads? boolean do not decode the payloads and nested messages in the bodies
---@return wire.Packet
function dissect.packet(bytes, version, wire, skip_payloads)
  wire = wire or wire_at(0)
  version = version or #bytes >= 2 and bytes:byte(1) * 256 + bytes:byte(2) or 0
  local fault = C.neap_wire_open(wire, bytes, #bytes, version)
  local decoded = read_struct(wire, 0)
  local packet = {
    version = decoded.version,
    list = has_bit(decoded.bits, C.NEAP_PACKET_LIST),
    multicast = has_bit(decoded.bits, C.NEAP_PACKET_MULTICAST),
    messages = {},
  }
  if fault ~= 0 then
    packet.fault = Field.fault(fault)
    return packet
  end
  if packet.list then
    packet.dest, packet.src = Field.addr(decoded.list_dest), Field.addr(decoded.list_src)
    packet.cluster = decoded.cluster ~= nil and ffi.string(decoded.cluster, decoded.cluster_len)
      or nil
  end
  local step, rest = C.neap_wire_next(wire), decoded.rest
  while step == 1 do
    packet.messages[#packet.messages + 1], rest = read_message(wire, 0, skip_payloads)
    step = C.neap_wire_next(wire)
  end
  if step < 0 then packet.fault = Field.fault(-step) end
  if packet.fault == "trailing" then packet.trailing = rest end
  return packet, bytes
end

--- Returns the messages of a packet, for neap.LoggedPacket.messages.
---@param bytes string
---@return wire.Message[] messages each also has the fields of its headers, by header name
function dissect.messages(bytes)
  local messages = dissect.packet(bytes).messages
  for _, message in ipairs(messages) do
    for _, header in ipairs(message.headers) do
      if message[header.name] == nil then message[header.name] = header.fields end
    end
  end
  return messages
end

--- Describes each message of a packet in the form of neap.LoggedPacket.summaries.
---@param bytes string
---@return table[] summaries
function dissect.summaries(bytes)
  local list, out, wire = {}, ffi.new "struct neap_wire_summary", wire_at(0)
  local version = #bytes >= 2 and bytes:byte(1) * 256 + bytes:byte(2) or 0
  if C.neap_wire_open(wire, bytes, #bytes, version) ~= 0 then return list end
  while C.neap_wire_next(wire) == 1 do
    C.neap_wire_summarize(wire, out)
    local message, types, has_seqno = read_message(wire, 0), {}, out.prefix_len > 0
    local lead = "" -- The headers that the codec does not know.
    local count = 0
    for _, header in ipairs(message.headers) do
      if header.protocol ~= C.NEAP_P_TP then count = count + 1 end
    end
    for _, header in ipairs(message.headers) do
      -- An extension header has the name of the JGroups header that it extends.
      if header.protocol < C.NEAP_EXT_HEADERS or count == 1 then
        types[header.name] = header.type_name
      end
      if header.unknown or header.protocol >= C.NEAP_USER_HEADERS then
        lead = lead .. format.header({}, header) .. ", "
      end
    end
    list[#list + 1] = { text = lead .. ffi.string(out.text), types = types,
      body_len = #(message.body or ""), headers_len = #lead + out.headers_len,
      seqno = has_seqno and out.seqno or nil,
      prefix_len = has_seqno and #lead + out.prefix_len or nil }
  end
  return list
end

--- Decodes a bare message, which has no packet header or type id. FD_SOCK2 sends these.
---@param bytes string
---@param type_name? string message type (default "empty")
---@return wire.Message? message
---@return string? fault the name of the error
function dissect.bare(bytes, type_name)
  local message, left = read_bare(bytes, type_name or "empty", 0)
  if not message then return nil, left end
  if left > 0 then return nil, "trailing" end
  return message
end

--- Records the member names that a discovery or merge message announces.
---@param names table<string, string> member names by address; updated in place
---@param message wire.Message
function dissect.learn_names(names, message)
  for _, header in ipairs(message.headers) do
    if header.name == "merge" and header.fields.name and message.src then
      names[message.src] = header.fields.name
    end
  end
  if message.payload_kind == "records" and message.payload then
    for _, record in ipairs(message.payload) do
      if record.member and record.name then names[record.member] = record.name end
    end
  end
end

-- Encoding.

local function address(addr, anchors)
  return Field.put_addr(value_t(), addr, anchors)
end

local function fill(wire, message, anchors)
  local marks = (not message.body and C.NEAP_NULL_BODY or 0) + (message.direct and DIRECT_BODY or 0)
  local body = message.body or ""
  C.neap_wire_fill(wire, type_ids[message.type], message.flags, marks, body, #body)
  for _, header in ipairs(message.headers) do
    local hdr = header_t()
    if C.neap_wire_put(wire, header.protocol, header.class, hdr) == 0 then
      error(("cannot encode header: unknown protocol id %d and class id %d")
        :format(header.protocol, header.class), 3)
    end
    anchors[#anchors + 1] = Field.fill(wire, hdr, header.fields)
  end
end

--- Encodes a packet. Uses each message's `body` and ignores its `payload`. Raises an error for an
--- unknown header or an invalid field.
---@param packet wire.Packet
---@param wire? ffi.cdata* codec context (default: one for the built-in headers)
---@return string bytes
function dissect.encode(packet, wire)
  local anchors = {}
  wire = wire or wire_at(0)
  C.neap_wire_begin(wire)
  if not packet.list then
    local message = packet.messages[1]
    fill(wire, message, anchors)
    C.neap_wire_single(
      wire, packet.version, address(message.dest, anchors), address(message.src, anchors))
    return Field.written(wire), anchors
  end
  C.neap_wire_list(wire, packet.version, address(packet.dest, anchors),
    address(packet.src, anchors), packet.cluster, packet.cluster and #packet.cluster or 0)
  for _, message in ipairs(packet.messages) do
    fill(wire, message, anchors)
    C.neap_wire_message_out(wire, message.own_src and address(message.src, anchors) or nil)
  end
  return Field.written(wire), anchors
end

-- Declarations.

---@class wire.FieldDeclaration
---@field name string
---@field type string
---@field doc string
---@field when? string for a conditional field, the earlier field that its presence depends on
---@field values? integer[] the field is present if `when` equals one of these
---@field bits? integer[] the field is present if `when` has one of these bits set

-- For a header field that is present only if an earlier field has certain values, adds that
-- condition to `field`. Bit n of when_mask means "the earlier field equals n" or, if bit 31 is set,
-- "the earlier field has bit n set".
local function add_condition(field, value, fields)
  if value.when < 0 then return field end
  local from = value.when_mask >= 2 ^ 31 and "bits" or "values"
  field.when, field[from] = fields[value.when + 1].name, {}
  for bit = 0, 30 do
    if has_bit(value.when_mask, 2 ^ bit) then
      table.insert(field[from], from == "bits" and 2 ^ bit or bit)
    end
  end
  return field
end

local function read_declaration(hdr)
  local fields, value, type_names = {}, value_t(), nil
  local memory = ffi.new("uint64_t[?]", math.floor(hdr.size / 8) + 1)
  hdr.data = memory
  for n = 1, hdr.fields do
    C.neap_wire_field(hdr, n - 1, value)
    fields[n] = add_condition({ name = ffi.string(value.name), type = Field.type_of(value),
      doc = ffi.string(value.doc) }, value, fields)
  end
  local entry = C.neap_header_types(hdr.header)
  while entry.name ~= nil do
    type_names = type_names or {}
    type_names[entry.value] = ffi.string(entry.name)
    entry = entry + 1
  end
  return { name = ffi.string(hdr.name), label = label_of(hdr), doc = ffi.string(hdr.doc),
    protocol = hdr.protocol, class = hdr.class_, fields = fields, type_names = type_names }, memory
end

local function list_declarations(step)
  local result, hdr = {}, header_t()
  while step(#result, hdr) == 1 do
    local declaration = read_declaration(hdr)
    result[#result + 1] = declaration
  end
  return result
end

--- Returns the declaration of a payload structure, such as "join_rsp".
---@param name string
---@return wire.FieldDeclaration[]? fields nil if no structure has this name
function dissect.table_fields(name)
  local hdr = header_t()
  if C.neap_wire_table(name, hdr) == 0 then return nil end
  return read_declaration(hdr).fields
end

--- Returns the declarations of all built-in headers.
---@return table[] headers each has `name`, `doc`, `protocol`, `class`, `fields` (a list of
---  wire.FieldDeclaration) and optionally `type_names` (by number)
function dissect.headers() return list_declarations(C.neap_wire_known_header) end

--- Like dissect.headers(), but returns the headers of the user-defined layers that are loaded.
---@return table[] headers each may also have a `label`
function dissect.user_headers()
  local headers = user_headers.list()
  return list_declarations(function(index, hdr)
    if index == #headers then return 0 end
    C.neap_wire_describe_header(hdr, headers[index + 1], nil)
    return 1
  end)
end

--- Like dissect.headers(), but returns only the headers that built-in layers declare.
---@return table[] headers
function dissect.layer_headers() return list_declarations(C.neap_wire_builtin_header) end

return dissect
