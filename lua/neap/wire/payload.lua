-- Decodes structured message payloads.
--
-- The format of a payload follows from the message's type, headers and flags:
--
--     Kind          Message                                Lua value
--     records       discovery request or response          list of member records
--     view_digest   gms view, merge and digest messages    { bits, view, digest, ... }
--     join_rsp      gms join response                      { bits, view, pairs, failure, ... }
--     addrs         gms merge request                      list of addresses
--     view_id_opt   gms request for the current view       { creator, number }
--     view_rsp      merge view response                    view
--     report        flush report                           { installed, pending, counts, ... }
--     order         sequencer order                        list of { rank, count }
--     digest        state_transfer digest or end           list of { address, delivered, ... }
--     value         bytes with the SERIALIZED flag         wire.Object
--     object        object message                         { class, value }, or {} for null
--     long          long message                           integer
--
-- The Wireshark dissector embeds this module, so it may not depend on LuaJIT.

local C = require "neap.base.cdef"
local Field = require "neap.wire.field"
local object = require "neap.wire.object"

local payload = {}

local SERIALIZED = C.NEAP_SERIALIZED

-- Maps a JGroups class id to the field type that decodes it. Other classes are left as bytes.
local classes = { [C.NEAP_CLASS_IP] = "ip", [C.NEAP_CLASS_VIEW] = "view",
  [C.NEAP_CLASS_VIEW_ID] = "view_id", [C.NEAP_CLASS_MERGE_VIEW] = "merge_view",
  [C.NEAP_CLASS_RECORD] = "record", [C.NEAP_CLASS_JOIN_RSP] = "join_rsp",
  [C.NEAP_CLASS_DIGEST] = "digest", [C.NEAP_CLASS_MUTABLE_DIGEST] = "digest",
  [C.NEAP_CLASS_SEQNOS] = "seqnos" }
payload.classes = classes

-- For each kind, a function that returns the value and the bytes used, or nil and a fault.
local readers = {}

local function single_field(name)
  return function(bytes) return Field.read(name, bytes) end
end

for _, name in ipairs { "view_digest", "addrs", "view_id_opt" } do
  readers[name] = single_field(name)
end
readers.long = single_field "clong"

-- Returns a reader for the type `name` preceded by a "not null" byte. A null value is rejected.
local function flagged_field(name)
  return function(bytes)
    if bytes:byte() ~= 1 then return nil, "value" end
    local value, used = Field.read(name, bytes:sub(2))
    return value, value and used + 1 or used
  end
end

readers.join_rsp, readers.view_rsp = flagged_field "join_rsp", flagged_field "view"

function readers.records(bytes)
  local count, at = Field.read("i32", bytes)
  if not count then return nil, at end
  if count < 0 or count > #bytes then return nil, "length" end
  local records = {}
  for n = 1, count do
    local record, used = Field.read("record", bytes:sub(at + 1))
    if not record then return nil, used end
    records[n], at = record, at + used
  end
  return records, at
end

-- Returns a function that reads the next field of `bytes`, and a table with the number of bytes
-- `used` and the first `fault`. After a fault, the function returns nil.
local function field_reader(bytes)
  local state = { used = 0 }
  return function(name)
    if state.fault then return nil end
    local value, used = Field.read(name, bytes:sub(state.used + 1))
    if type(used) == "string" then state.fault = used else state.used = state.used + used end
    return value
  end, state
end

-- The layout is described in csrc/layers/flush/report.c.
function readers.report(bytes)
  local read, state = field_reader(bytes)
  local report = { counts = {}, annotations = {} }
  report.installed = read "view_id_opt"
  report.pending = read "view_id_opt"
  report.merge_rank = read "clong"
  for n = 1, read "u16" or 0 do
    report.counts[n] = read "clong"
    if state.fault then break end
  end
  for n = 1, read "u16" or 0 do
    local topic = read "cint"
    local len = read "cint"
    if state.fault then break end
    if len < 0 or len > #bytes - state.used then return nil, "length" end
    report.annotations[n] = { topic = topic, data = bytes:sub(state.used + 1, state.used + len) }
    state.used = state.used + len
  end
  if state.fault then return nil, state.fault end
  return report, #bytes -- Receivers ignore what follows, so that the report can be extended.
end

function readers.order(bytes)
  local read, state = field_reader(bytes)
  local runs = {}
  repeat
    local rank = read "u16"
    runs[#runs + 1] = { rank = rank, count = read "u16" }
    if state.fault then return nil, state.fault end
  until state.used == #bytes
  return runs, state.used
end

-- Three fields per sender (u32, u8, u64) follow the digest; see state_write_digest().
function readers.digest(bytes)
  local digest, used = Field.read("digest", bytes)
  if not digest then return nil, type(used) == "string" and used or "value" end
  used = used + #digest * (4 + 1 + 8)
  if used > #bytes then return nil, "length" end
  return digest, used
end

function readers.value(bytes) return object.read(bytes, "buffer") end

local function read_content(class, bytes)
  if class == C.NEAP_CLASS_PRIMITIVE then return object.read(bytes, "stream") end
  if classes[class] then return Field.read(classes[class], bytes) end
  return bytes, #bytes
end

function readers.object(bytes)
  if bytes == "\0" then return {}, 1 end
  local class, used = Field.read("u16", bytes:sub(2))
  if not class then return nil, used end
  local value, length = read_content(class, bytes:sub(4))
  if value == nil then return nil, length end
  return { class = class, value = value }, length + 3
end

-- Maps the message type in a gms header to the format of the message's payload.
local gms_kinds = { [C.NEAP_GMS_JOIN_RSP] = "join_rsp", [C.NEAP_GMS_VIEW] = "view_digest",
  [C.NEAP_GMS_MERGE_REQ] = "addrs", [C.NEAP_GMS_MERGE_RSP] = "view_digest",
  [C.NEAP_GMS_INSTALL_MERGE] = "view_digest", [C.NEAP_GMS_DIGEST_RSP] = "view_digest",
  [C.NEAP_GMS_INSTALL_DIGEST] = "view_digest", [C.NEAP_GMS_GET_VIEW] = "view_id_opt" }

-- True if the body is only a part of the one that the message's other headers and flags describe.
local function is_fragment(message)
  for _, header in ipairs(message.headers) do
    if header.name == "frag" then return true end
  end
  return false
end

-- Returns the header of `message` that has this class id and `type`. Returns nil if there is none,
-- or if the message is a fragment.
local function find_extension(message, class, type)
  if is_fragment(message) then return nil end
  local found
  for _, header in ipairs(message.headers) do
    if header.class == class and header.fields.type == type then found = header end
  end
  return message.type == "bytes" and message.body and found or nil
end

--- Returns the flush header of a FORWARD message, whose body is a nested message, or else nil.
---@param message wire.Message
---@return wire.Header? header
function payload.forward_header(message)
  return find_extension(message, C.NEAP_EXT_FLUSH_CONTROL, C.NEAP_FLUSH_FORWARD)
end

--- Determines the format of a message's payload.
---@param message wire.Message
---@return string? kind nil if the payload is absent or opaque
function payload.kind(message)
  if message.type == "object" or message.type == "long" then return message.type end
  if message.type ~= "bytes" or not message.body or is_fragment(message) then return nil end
  for _, header in ipairs(message.headers) do
    if header.class == C.NEAP_PING_CLASS then return "records" end
    if header.class == C.NEAP_GMS_CLASS then
      -- An unreliable request for the view is filler.
      local is_unreliable = bit.band(message.flags, C.NEAP_NO_RELIABILITY) ~= 0
      if is_unreliable and header.fields.type == C.NEAP_GMS_GET_VIEW then return nil end
      return #message.body > 0 and gms_kinds[header.fields.type] or nil
    end
    if header.class == C.NEAP_MERGE_CLASS and #message.body > 0 then return "view_rsp" end
  end
  if find_extension(message, C.NEAP_EXT_FLUSH_CONTROL, C.NEAP_FLUSH_REPORT) then return "report" end
  if find_extension(message, C.NEAP_EXT_SEQUENCER, C.NEAP_SEQUENCER_ORDER) then return "order" end
  local has_digest = find_extension(message, C.NEAP_EXT_STATE, C.NEAP_STATE_DIGEST)
    or find_extension(message, C.NEAP_EXT_STATE, C.NEAP_STATE_END)
  if has_digest and #message.body > 0 then return "digest" end
  if message.flags >= SERIALIZED and message.flags % (2 * SERIALIZED) >= SERIALIZED then
    return "value"
  end
end

--- Returns the digest that a message carries in a header or in its payload, or nil.
---@param message wire.Message
---@return table[]? digest entries with `delivered`, `received` and, if known, `address`
function payload.digest(message)
  for _, header in ipairs(message.headers) do
    if header.protocol < C.NEAP_EXT_HEADERS and header.fields.digest then
      return header.fields.digest
    end
  end
  local value = message.payload
  if type(value) ~= "table" then return nil end
  if message.payload_kind == "digest" then return value end
  if classes[value.class] == "digest" then return value.value end
  if not value.pairs then return value.digest end
  local digest, members = {}, (value.view or value.merge_view or {}).members or {}
  for rank, pair in ipairs(value.pairs) do
    digest[rank] = { address = members[rank], delivered = pair.delivered, received = pair.received }
  end
  return digest
end

--- Decodes a whole payload. Trailing bytes are an error.
---@param kind string as returned by payload.kind()
---@param bytes string
---@return any value nil on failure
---@return string? fault the name of the error
function payload.read(kind, bytes)
  local value, used = readers[kind](bytes)
  if value == nil then return nil, used end
  if used ~= #bytes then return nil, "trailing" end
  return value
end

return payload
