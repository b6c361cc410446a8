-- Formatting of decoded packets as text.
--
-- Several functions take `names`, a table that maps addresses to member names; it may be empty.
-- The Wireshark dissector embeds this module, so it may not depend on LuaJIT.

local C = require "neap.base.cdef"
local keys = require "neap.base.keys"
local to_text = require "neap.base.to_text"
local printable = require("neap.base.format").printable
local serialize = require "neap.base.serialize"
local value_names = require "neap.wire.value_names"

local format = {}

local flag_names = { { C.NEAP_OOB, "OOB" }, { C.NEAP_DONT_BUNDLE, "DONT_BUNDLE" },
  { C.NEAP_NO_FC, "NO_FC" }, { C.NEAP_LITERAL, "LITERAL" },
  { C.NEAP_NO_RELIABILITY, "NO_RELIABILITY" },
  { C.NEAP_NO_TOTAL_ORDER, "NO_TOTAL_ORDER" }, { C.NEAP_NO_RELAY, "NO_RELAY" },
  { C.NEAP_RSVP, "RSVP" }, { C.NEAP_RSVP_NB, "RSVP_NB" }, { C.NEAP_SKIP_BARRIER, "SKIP_BARRIER" },
  { C.NEAP_SERIALIZED, "SERIALIZED" }, { C.NEAP_REPAIR, "REPAIR" },
  { C.NEAP_INSPECTION, "INSPECTION" }, { C.NEAP_FROM_OPTIONAL, "FROM_OPTIONAL" } }

--- Formats message flags.
---@param flags integer
---@return string text such as " OOB|NO_FC", with a leading space; "" if no flag is set
function format.flags(flags)
  local names = {}
  for _, flag in ipairs(flag_names) do
    if math.floor(flags / flag[1]) % 2 == 1 then names[#names + 1] = flag[2] end
  end
  return #names > 0 and " " .. table.concat(names, "|") or ""
end

--- Formats a JGroups version, packed as 5 bits major, 5 bits minor and 6 bits micro.
---@param version integer
---@return string
function format.version(version)
  return ("%d.%d.%d"):format(math.floor(version / 2048), math.floor(version / 64) % 32,
    version % 64)
end

--- Returns the group name of a packet in UTF-8. JGroups writes it in Latin-1, and a packet does
--- not say which it has, so bytes that look like UTF-8 are taken for that.
---@param bytes string?
---@return string?
function format.group_name(bytes)
  if not (bytes or ""):find "[\128-\255]" then return bytes end
  if not bytes:gsub("[\194-\244][\128-\191]+", ""):find "[\128-\255]" then return bytes end
  return (bytes:gsub("[\128-\255]", function(char)
    return string.char(0xc0 + math.floor(char:byte() / 64), 0x80 + char:byte() % 64)
  end))
end

local MAX_FIELD_TEXT = 80

--- The pattern of a member's address in formatted text.
format.ADDRESS = ("%x"):rep(8) .. ("%-%x%x%x%x"):rep(4) .. ("%x"):rep(8)

--- Converts bytes to hexadecimal.
local function hex(bytes)
  return (bytes:gsub(".", function(char) return ("%02x"):format(char:byte()) end))
end

local value_text -- Mutually recursive with list_text and table_text.

local function list_text(names, list)
  local parts = {}
  for n, value in ipairs(list) do parts[n] = value_text(names, value) end
  return "[" .. table.concat(parts, " ") .. "]"
end

--- Formats a number or 64-bit integer, without LuaJIT's "LL" suffix.
---@param number any
---@return string
local function number_text(number)
  return (to_text(number):gsub("U?LL$", ""))
end

local KEY_ORDER = { "class", "kind", "bits", "creator", "number", "old_creator", "old_number",
  "member", "name", "physical_addr", "delivered", "received", "members", "parts", "left", "joined",
  "wanted", "view", "merge_view", "delta_view", "digest", "pairs", "failure", "first", "value",
  "installed", "pending", "merge_rank", "counts", "annotations", "rank", "count" }

local Plain = {}

--- Marks the contents of a `value` field, so that a table is not taken for a view or a digest.
---@param value any
---@return any value
function format.mark_plain(value)
  return type(value) == "table" and setmetatable(value, Plain) or value
end

-- Formats the contents of a `value` field, such as "{7 8 term=2}".
local function plain_text(names, value)
  if type(value) ~= "table" then
    local text = value_text(names, value)
    return (value == "" or text == value and text:find " ") and ('"%s"'):format(text) or text
  end
  local parts = {}
  for n, key in ipairs(keys.sorted(value)) do
    parts[n] = (key == n and "" or plain_text(names, key) .. "=") .. plain_text(names, value[key])
  end
  return "{" .. table.concat(parts, " ") .. "}"
end

-- Formats a view as "ann|3[ann bob]", a digest entry as "ann:delivered/received", an annotation by
-- its topic and length, a map as "{ann:1 bob:2}", a record as "(member=ann state=1)", and any other
-- table as key=value pairs.
local function table_text(names, value)
  local meta = getmetatable(value) or {}
  if meta == Plain then return plain_text(names, value) end
  if meta.wire_keys or meta.field_names then
    local parts = {}
    for n, key in ipairs(meta.wire_keys or meta.field_names) do
      parts[n] = value_text(names, key) .. (meta.wire_keys and ":" or "=")
        .. value_text(names, value[key])
    end
    return (meta.wire_keys and "{%s}" or "(%s)"):format(table.concat(parts, " "))
  end
  if value.creator and value.number and not value.old_creator then
    local id = ("%s|%s"):format(value_text(names, value.creator), number_text(value.number))
    if not value.members then return id end
    local parts = value.parts and " of " .. list_text(names, value.parts) or ""
    return id .. list_text(names, value.members) .. parts
  end
  if value.delivered then
    local prefix = value.address and value_text(names, value.address) .. ":" or ""
    return ("%s%s/%s"):format(prefix, number_text(value.delivered), number_text(value.received))
  end
  if value.topic then return ("topic=%s len=%d"):format(number_text(value.topic), #value.data) end
  local parts = {}
  for _, key in ipairs(KEY_ORDER) do
    if value[key] ~= nil then
      parts[#parts + 1] = ("%s=%s"):format(key, value_text(names, value[key]))
    end
  end
  if #parts == 0 or value.first then parts[#parts + 1] = list_text(names, value) end
  return table.concat(parts, " ")
end

--- Formats the value of a field or payload.
---@param names table<string, string> maps addresses to the member names to show instead
---@param value any
---@return string
function value_text(names, value)
  if type(value) == "table" then return table_text(names, value) end
  if type(value) == "string" then
    if value:find "%c" then return "0x" .. hex(value) end
    return names[value] or (value:find "^[%w%p ]*$" and value or ("%q"):format(value))
  end
  return number_text(value)
end

--- Returns what stands for a header without a declaration. Its name is "unknown", and its fields
--- are `id`, `class` if that differs, and `bytes` in hexadecimal.
---@param protocol integer
---@param class integer
---@param bytes string its contents
---@return wire.Header
function format.unknown_header(protocol, class, bytes)
  return { name = "unknown", unknown = true, protocol = protocol, class = class,
    fields = { id = protocol, class = class ~= protocol and class or nil, bytes = hex(bytes) },
    order = class ~= protocol and { "id", "class", "bytes" } or { "id", "bytes" } }
end

--- Shortens a long value, if possible after an item. Keeps the closing bracket or quote. An address
--- counts like a short name, which may replace it later.
---@param text string
---@return string
function format.abbreviate(text)
  if #text <= MAX_FIELD_TEXT then return text end
  local width, last = 0, 0
  for word in text:gmatch " *[^ ]+" do
    width = width + #word:gsub(format.ADDRESS, "name")
    if width > MAX_FIELD_TEXT then
      local start = last > 0 and text:sub(1, last + 1) or text:sub(1, MAX_FIELD_TEXT)
      return start .. "..." .. text:match "[]}\"]?$"
    end
    last = last + #word
  end
  return text
end

--- Tests whether a message says that its body is a string, although it starts like a table.
---@param message wire.Message
---@return boolean
function format.is_literal(message) return math.floor(message.flags / C.NEAP_LITERAL) % 2 == 1 end

--- Formats the table that a body carries on one short line, such as "{count=12 item=bolt}".
---@param body any
---@param is_literal? boolean its message says that it is a string
---@return string? text nil unless `body` is a string with a table
function format.table_body(body, is_literal)
  if is_literal then return nil end
  local value, is_partial = serialize.preview_body(body)
  if type(body) ~= "string" or value == body then return nil end
  local text = plain_text({}, value)
  if is_partial then text = text:sub(1, -2) .. (next(value) == nil and "...}" or " ...}") end
  return printable(format.abbreviate(text))
end

--- Returns the name of the value of an enumerated field, such as "delivery", or the names of its
--- bits, such as "undo|layers". Returns nil if the value has no name.
---@param header wire.Header
---@param field string
---@return string? name
function format.value_name(header, field)
  local list = (value_names[header.protocol] or {})[field] or {}
  local number, bits = header.fields[field], ""
  for _, entry in ipairs(list) do
    if number == entry.value then return bits .. entry.name end
    if list.is_bits and math.floor(number / entry.value) % 2 == 1 then
      number, bits = number - entry.value, bits .. entry.name .. "|"
    end
  end
  return bits ~= "" and bits .. number or nil
end

--- Formats a header, for example as "nakack msg seqno=5". Abbreviates long values.
---@param names table<string, string> member names to show instead of addresses, by address
---@param header wire.Header
---@return string
function format.header(names, header)
  local parts = { header.name, header.label }
  for _, name in ipairs(header.order) do
    local value = header.fields[name]
    local text = format.value_name(header, name) or format.table_body(value)
      or value_text(names, value)
    if name == "type" and header.type_name then
      parts[#parts + 1] = header.type_name
    elseif value ~= nil then
      parts[#parts + 1] = ("%s=%s"):format(name, format.abbreviate(text))
    end
  end
  return table.concat(parts, " ")
end

--- Like format.header, but omits the layer's name if the header has its own, as in "ack seq=5".
function format.layer_message(names, header)
  return format.header(names, header):sub(header.label and #header.name + 2 or 1)
end

--- Formats a message's decoded payload or, if it is opaque, its length and start.
---@param names table<string, string> maps addresses to the member names to show instead
---@param message wire.Message
---@return string
function format.body(names, message)
  if message.payload_fault then
    return ("%s, %s: %s"):format(message.type, message.payload_kind or "", message.payload_fault)
  end
  if message.payload ~= nil then
    return ("%s: %s"):format(message.payload_kind, value_text(names, message.payload))
  end
  if message.type == "empty" then return "empty" end
  if not message.body then return message.type .. " null" end
  local text = message.body:sub(1, 32)
  text = format.table_body(message.body, format.is_literal(message))
    or text:find "^[%w%p ]*$" and ("%q"):format(text) or hex(text)
  return ("%s %d%s"):format(message.type, #message.body, #message.body > 0 and " " .. text or "")
end

--- Formats a message on one line: source, destination, flags, headers and body.
---@param names table<string, string>
---@param message wire.Message
---@return string
function format.message(names, message)
  local headers = {}
  for n, header in ipairs(message.headers) do headers[n] = format.header(names, header) end
  return ("%s -> %s%s  %s | %s"):format(message.src and value_text(names, message.src) or "?",
    message.dest and value_text(names, message.dest) or "all", format.flags(message.flags),
    table.concat(headers, " | "), format.body(names, message))
end

format.value, format.number, format.hex = value_text, number_text, hex

return format
