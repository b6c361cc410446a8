-- Structured message payloads.
--
-- The format of a payload follows from the message's type, headers and flags:
--
--     Kind          Message                                Lua value
--     records       discovery request or response          list of member records
--     view_digest   gms view, merge and digest messages    { bits, view, digest, ... }
--     join_rsp      gms join response                      { bits, view, digest, failure }
--     addrs         gms merge request                      list of addresses
--     view_id_opt   gms request for the current view       { creator, number }
--     view_rsp      merge view response                    view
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

local kinds = {}

local function field_codec(name)
  return {
    read = function(bytes) return Field.read(name, bytes) end,
    write = function(value) return (Field.write(name, value)) end,
  }
end

for _, name in ipairs { "view_digest", "addrs", "view_id_opt" } do
  kinds[name] = field_codec(name)
end
kinds.long = field_codec "clong"

-- Returns a codec for the type `name` preceded by a "not null" byte. A null value is rejected.
local function flagged_codec(name)
  return {
    read = function(bytes)
      if bytes:byte() ~= 1 then return nil, "value" end
      local value, used = Field.read(name, bytes:sub(2))
      return value, value and used + 1 or used
    end,
    write = function(value) return "\1" .. Field.write(name, value) end,
  }
end

kinds.join_rsp, kinds.view_rsp = flagged_codec "join_rsp", flagged_codec "view"

kinds.records = {
  read = function(bytes)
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
  end,
  write = function(records)
    local parts = { (Field.write("i32", #records)) }
    for n, record in ipairs(records) do parts[n + 1] = Field.write("record", record) end
    return table.concat(parts)
  end,
}

kinds.value = {
  read = function(bytes) return object.read(bytes, "buffer") end,
  write = function(value) return (object.write(value, "buffer")) end,
}

local function read_content(class, bytes)
  if class == C.NEAP_CLASS_PRIMITIVE then return object.read(bytes, "stream") end
  if classes[class] then return Field.read(classes[class], bytes) end
  return bytes, #bytes
end

kinds.object = {
  read = function(bytes)
    if bytes == "\0" then return {}, 1 end
    local class, used = Field.read("u16", bytes:sub(2))
    if not class then return nil, used end
    local value, length = read_content(class, bytes:sub(4))
    if value == nil then return nil, length end
    return { class = class, value = value }, length + 3
  end,
  write = function(input)
    if not input.class then return "\0" end
    local bytes = input.value
    if input.class == C.NEAP_CLASS_PRIMITIVE then
      bytes = object.write(input.value, "stream")
    elseif classes[input.class] then
      bytes = Field.write(classes[input.class], input.value)
    end
    return "\1" .. Field.write("u16", input.class) .. bytes
  end,
}

-- Maps the message type in a gms header to the format of the message's payload.
local gms_kinds = { [C.NEAP_GMS_JOIN_RSP] = "join_rsp", [C.NEAP_GMS_VIEW] = "view_digest",
  [C.NEAP_GMS_MERGE_REQ] = "addrs", [C.NEAP_GMS_MERGE_RSP] = "view_digest",
  [C.NEAP_GMS_INSTALL_MERGE] = "view_digest", [C.NEAP_GMS_DIGEST_RSP] = "view_digest",
  [C.NEAP_GMS_INSTALL_DIGEST] = "view_digest", [C.NEAP_GMS_GET_VIEW] = "view_id_opt" }

--- Determines the format of a message's payload.
---@param message wire.Message
---@return string? kind nil if the payload is absent or opaque
function payload.kind(message)
  if message.type == "object" or message.type == "long" then return message.type end
  if message.type ~= "bytes" or not message.body then return nil end
  for _, header in ipairs(message.headers) do
    if header.class == C.NEAP_PING_CLASS then return "records" end
    if header.class == C.NEAP_GMS_CLASS then
      return #message.body > 0 and gms_kinds[header.fields.type] or nil
    end
    if header.class == C.NEAP_MERGE_CLASS and #message.body > 0 then return "view_rsp" end
  end
  if message.flags >= SERIALIZED and message.flags % (2 * SERIALIZED) >= SERIALIZED then
    return "value"
  end
end

--- Decodes a whole payload. Trailing bytes are an error.
---@param kind string as returned by payload.kind()
---@param bytes string
---@return any value nil on failure
---@return string? fault the name of the error
function payload.read(kind, bytes)
  local value, used = kinds[kind].read(bytes)
  if value == nil then return nil, used end
  if used ~= #bytes then return nil, "trailing" end
  return value
end

--- Encodes a payload. Raises an error if the value is invalid.
---@param kind string the payload's format, as returned by payload.kind, for example "view_digest"
---@param value any
---@return string bytes
function payload.write(kind, value)
  return kinds[kind].write(value)
end

return payload
