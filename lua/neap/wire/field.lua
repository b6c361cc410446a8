-- Conversion between wire fields and Lua values.
--
-- The C codec (csrc/bind/wire.h) validates, reads and writes every field. It treats a compound
-- field, such as a view or a digest, as an opaque slice of bytes. This module builds the contents
-- of such slices, and slice.lua parses them.
--
--     Field.read("view_id_opt", bytes)   -->  { creator = "...", number = 5 }, bytes consumed
--     Field.write("view_id_opt", value)  -->  bytes
--
-- A type name is either a field type of csrc/schema/header.h or one of the structures that occur
-- in payloads: record, view, merge_view, delta_view, view_digest, join_rsp and exception. The name
-- of a list or map includes its item type, as in "list(clong)"; see slice.item_type.
--
-- Integers of magnitude 2^53 or more are int64_t cdata. Strings are standard UTF-8. An address is
-- a string, or nil for the null address; one that is neither a UUID nor an IP address is "raw:"
-- followed by its encoding in hexadecimal.
--
-- FFI pointers do not keep Lua objects alive. Objects that C points to are therefore collected in
-- an `anchors` list, and some functions return them as an extra result for the same reason.

local C = require "neap.base.cdef"
local ffi = require "ffi"
local format = require "neap.wire.format"
local keys = require "neap.base.keys"
local quantity = require "neap.base.quantity"
local serialize = require "neap.base.serialize"
local slice = require "neap.wire.slice"

local Field = {}

local function convert_text(text, is_for_java)
  if not text:find "[%z\192\237\240-\244]" then return text end
  local out = ffi.new("uint8_t[?]", 2 * #text)
  return ffi.string(out, C.neap_wire_convert_text(text, #text, is_for_java, out))
end

-- These convert between UTF-8 and Java's modified UTF-8; see csrc/wire/mutf8.h.
local function from_java(text) return convert_text(text, false) end
local function to_java(text) return convert_text(text, true) end

local IP = C.NEAP_ADDR_IP
local EXACT = 2 ^ 53

local value_t = ffi.typeof "struct neap_wire_value"
local header_t = ffi.typeof "struct neap_wire_hdr"
local cursor_t = ffi.typeof "struct neap_wire_cursor"
local byte_t = ffi.typeof "const uint8_t *"

--- Creates a C codec context, which is freed by the garbage collector.
---@return ffi.cdata* wire
function Field.wire()
  return ffi.gc(C.neap_wire_new(), C.neap_wire_free)
end

-- One codec context for all encoders. Each copies its output from it before returning.
local scratch = Field.wire()

--- Returns the name of a decoding error, such as "short" or "length".
---@param number integer error code of the C codec
---@return string
function Field.fault(number)
  return ffi.string(C.neap_fault_text(number))
end

Field.hex = format.hex

--- Converts hexadecimal to bytes.
---@param hex string
---@return string
function Field.bytes(hex)
  return (hex:gsub("%x%x", function(pair) return string.char(tonumber(pair, 16)) end))
end

--- Converts a signed 64-bit integer to a Lua number, unless that would lose precision.
---@param int64 ffi.cdata*
---@return number|ffi.cdata*
local function exact(int64)
  local number = tonumber(int64)
  return number < EXACT and number > -EXACT and number or quantity.intern(int64)
end

Field.exact = exact

local ids = {}
local function id_of(name)
  ids[name] = ids[name] or C.neap_wire_find_field_type(name)
  if ids[name] < 0 then error(("unknown field type '%s'"):format(name)) end
  return ids[name]
end

Field.from_java, Field.to_java = from_java, to_java

--- Returns the type name of a field.
---@param value ffi.cdata* struct neap_wire_value
---@return string
function Field.type_of(value)
  local name = ffi.string(value.type)
  return value.of ~= nil and ("%s(%s)"):format(name, ffi.string(value.of)) or name
end

--- Converts a decoded address to a string.
---@param value ffi.cdata* struct neap_wire_value
---@return string? address nil for the null address
function Field.addr(value)
  if value.kind == C.NEAP_ADDR_NONE then return nil end
  if value.kind == C.NEAP_ADDR_UUID or value.kind == IP then return ffi.string(value.text) end
  return ("raw:%02x%s"):format(value.kind, Field.hex(ffi.string(value.at, value.len)))
end

--- Stores an address in a C value.
---@param value ffi.cdata* struct neap_wire_value
---@param addr string?
---@param anchors table receives the objects that `value` points to
---@return ffi.cdata* value
function Field.put_addr(value, addr, anchors)
  local raw = addr and addr:match "^raw:(%x+)$"
  if raw then
    local bytes = Field.bytes(raw)
    anchors[#anchors + 1] = bytes
    value.kind = bytes:byte()
    value.at = ffi.cast(byte_t, bytes) + 1
    value.len = #bytes - 1
  else
    value.kind = not addr and C.NEAP_ADDR_NONE or addr:find "^%x+%-%x+%-" and C.NEAP_ADDR_UUID or IP
    ffi.copy(value.text, (addr or ""):sub(1, ffi.sizeof(value.text) - 1))
  end
  return value
end

-- Decoding.

local addresses = { addr = true, ip = true, ip_opt = true }
local texts = { str = from_java, utf = from_java, ascii = tostring, bytes = tostring }
local slices -- Parsers of compound fields, by type name. Mutually recursive with read_value.

--- Creates a C cursor over a byte range, which the caller must keep alive.
---@param at ffi.cdata* const uint8_t *
---@param len integer
---@return ffi.cdata* cursor
local function new_cursor(at, len)
  local cursor = cursor_t()
  cursor.at, cursor["end"] = at, at + len
  return cursor
end

Field.cursor = new_cursor

-- Converts a value decoded by C to a Lua value.
local function to_lua(name, value)
  if addresses[name] then return Field.addr(value) end
  if name == "value" then
    if value.at == nil then return nil end
    return format.mark_plain(Field.content_of(name, value.at, value.len))
  end
  if name == "flag" then return value.number ~= 0 end
  if name == "seq2" then return { exact(value.number), exact(value.second) } end
  if not texts[name] and not slices[name] then return exact(value.number) end
  if value.at == nil then return nil end
  return Field.content_of(name, value.at, value.len)
end

-- Nested calls can share this, because to_lua reads it before it converts any nested fields.
local field_value = value_t()

--- Converts the fields that are present in a decoded header or structure.
---@param header ffi.cdata* its C descriptor
---@return table<string, any> fields
---@return string[] order the field names in wire order
function Field.fields(header)
  local fields, order, value = {}, {}, field_value
  for n = 0, header.fields - 1 do
    C.neap_wire_field(header, n, value)
    if value.present ~= 0 then
      local name = ffi.string(value.name)
      order[#order + 1] = name
      fields[name] = to_lua(Field.type_of(value), value)
    end
  end
  return fields, order
end

-- Allocates an empty payload structure. Returns its descriptor and its memory, which the caller
-- must keep alive, or nil if no structure has this name.
local function new_struct(name)
  local header = header_t()
  if C.neap_wire_table(name, header) == 0 then return nil end
  local memory = ffi.new("uint64_t[?]", math.floor(header.size / 8) + 1)
  header.data = memory
  return header, memory
end

-- Decodes one value of the type `name`. Some names, such as "view", denote both a header field type
-- and a payload structure; `as_struct` selects the payload structure.
local function read_value(cursor, name, as_struct)
  local header, memory = new_struct(name)
  if header and (as_struct or not slices[name]) then
    C.neap_wire_table_read(cursor, header)
    local fields = cursor.fault == 0 and Field.fields(header) or nil
    return fields, memory
  end
  local value = value_t()
  C.neap_wire_value_read(cursor, id_of(name), value)
  if cursor.fault == 0 then return (to_lua(name, value)) end
end

slices = slice.readers(read_value, function(int64, offset)
  return exact(ffi.cast("int64_t", int64) + offset)
end)

--- Decodes one value from the start of a string.
---@param name string type name
---@param bytes string
---@return any value nil on failure, and also for a null value
---@return integer|string result the number of bytes consumed, or the name of the error
function Field.read(name, bytes)
  local at = ffi.cast(byte_t, bytes)
  local cursor = new_cursor(at, #bytes)
  local value = read_value(cursor, name)
  if cursor.fault ~= 0 then return nil, Field.fault(cursor.fault) end
  return value, tonumber(cursor.at - at)
end

-- Encoding.

local builders = {} -- Encoders of the contents of compound fields, by type name.

--- Returns a copy of a codec context's output. Raises an error if its buffer overflowed.
---@param wire ffi.cdata*
---@return string
local function written(wire)
  local out = cursor_t()
  C.neap_wire_out(wire, out)
  assert(out.fault == 0, "cannot encode: the output exceeds the codec's buffer")
  return ffi.string(out.at, out["end"] - out.at)
end

Field.written = written

local function to_c(value, name, input, anchors)
  local bytes
  if addresses[name] then return Field.put_addr(value, input, anchors) end
  if name == "flag" then
    value.number = input and 1 or 0
  elseif name == "seq2" then
    value.number, value.second = input[1], input[2]
  elseif name == "value" then
    bytes = builders.value(input)
  elseif texts[name] or builders[name] then
    bytes = input and Field.content(name, input)
  else
    value.number = input or 0
  end
  if bytes then
    anchors[#anchors + 1] = bytes
    value.at, value.len = ffi.cast(byte_t, bytes), #bytes
  end
  return value
end

local nullable = { addrs = true, addrs32 = true, view_id_opt = true, view_opt = true,
  digest_opt = true, value = true }

--- Sets the fields of a header or structure. Raises an error if one is invalid or missing.
---@param wire ffi.cdata* codec context
---@param header ffi.cdata* C descriptor of the header or structure
---@param fields table<string, any>
---@return table anchors must stay alive until the header has been encoded
function Field.fill(wire, header, fields)
  local values, anchors, value = {}, {}, value_t()
  -- Convert all values before setting any field. Converting a view or digest resets the shared
  -- codec context `scratch`, which may be the same object as `wire`.
  for n = 0, header.fields - 1 do
    C.neap_wire_field(header, n, value)
    local input = fields[ffi.string(value.name)]
    if input ~= nil then values[n] = to_c(value_t(), Field.type_of(value), input, anchors) end
  end
  if wire == scratch then C.neap_wire_begin(wire) end
  for n = 0, header.fields - 1 do
    if values[n] then
      C.neap_wire_field(header, n, value)
      if C.neap_wire_set(wire, header, n, values[n]) == 0 then
        error(("cannot encode field '%s': invalid value"):format(ffi.string(value.name)), 3)
      end
    end
  end
  for n = 0, header.fields - 1 do
    C.neap_wire_field(header, n, value)
    local name = ffi.string(value.type)
    if value.present ~= 0 and builders[name] and not nullable[name] and value.at == nil then
      error(("cannot encode field '%s': a value is required"):format(ffi.string(value.name)), 3)
    end
  end
  return anchors
end

local function write_struct(name, fields)
  local header, memory = new_struct(name)
  Field.fill(scratch, header, fields)
  C.neap_wire_table_write(scratch, header)
  return written(scratch), memory
end

--- Decodes a string or compound field as it is stored in a header's C struct, that is, without the
--- length or presence flag that precedes it on the wire. The bytes must be valid.
---@param name string type name
---@param at ffi.cdata* start of the slice
---@param len integer
---@return any value
function Field.content_of(name, at, len)
  if name == "value" then return (serialize.read(ffi.string(at, len))) end
  if texts[name] then return texts[name](ffi.string(at, len)) end
  return slices[name](new_cursor(ffi.cast(byte_t, at), len))
end

--- Encodes a string or compound field for a header's C struct. The inverse of content_of().
---@param name string type name
---@param input any
---@return string
function Field.content(name, input)
  if texts[name] then return texts[name] == from_java and to_java(input) or input end
  return builders[name](input)
end

--- Encodes one value. Raises an error if it is not valid for the type.
---@param name string type name
---@param input any
---@return string bytes
function Field.write(name, input)
  if not builders[name] and new_struct(name) then return (write_struct(name, input)) end
  local anchors = {}
  local value = to_c(value_t(), name, input, anchors)
  C.neap_wire_begin(scratch)
  if C.neap_wire_value_write(scratch, id_of(name), value) == 0 then
    error(("cannot encode %s as a field of type %s"):format(tostring(input), name), 2)
  end
  return written(scratch), anchors
end

local function write(name, input)
  return (Field.write(name, input))
end

local function write_list(count_type, name, list)
  local parts = { write(count_type, #list) }
  for n, item in ipairs(list) do parts[n + 1] = write(name, item) end
  return table.concat(parts)
end

local function seqno_pairs(list)
  local flattened = {}
  for n, item in ipairs(list) do flattened[n] = { item.delivered, item.received } end
  return flattened
end

function builders.value(value) return assert(serialize.write(value)) end
function builders.addrs(list) return write_list("i16", "addr", list) end
function builders.addrs32(list) return write_list("i32", "addr", list) end
function builders.seq2s(list) return write_list("i16", "seq2", seqno_pairs(list)) end

function builders.digest(list)
  return builders.addrs(keys.pluck(list, "address")) .. builders.seq2s(list):sub(3)
end

function builders.view_id(id) return write("addr", id.creator) .. write("clong", id.number) end
function builders.view(view) return (write_struct("view", view)) end
function builders.delta_view(view) return (write_struct("delta_view", view)) end

function builders.merge_view(view)
  local indexes = {}
  for n, member in ipairs(view.members) do indexes[member] = n - 1 end
  local function to_index(member) return indexes[member] or member end
  local parts = {}
  for n, part in ipairs(view.parts) do
    parts[n] = { creator = to_index(part.creator), number = part.number, members = {} }
    for m, member in ipairs(part.members) do parts[n].members[m] = to_index(member) end
  end
  return (write_struct("merge_view",
    { creator = view.creator, number = view.number, members = view.members, parts = parts }))
end

-- Encodes a member of a MergeView subgroup: as its index in the merged view, or as -1 followed by
-- its address.
local function write_member_ref(member)
  if type(member) == "number" then return write("i16", member) end
  return write("i16", -1) .. write("addr", member)
end

function builders.subviews(parts)
  local list = { write("i16", #parts) }
  for _, part in ipairs(parts) do
    list[#list + 1] = write_member_ref(part.creator) .. write("i64", part.number)
      .. write("i16", #part.members)
    for _, member in ipairs(part.members) do list[#list + 1] = write_member_ref(member) end
  end
  return table.concat(list)
end

function builders.view_opt(view)
  if view.parts then return "\1" .. builders.merge_view(view) end
  return "\0" .. builders.view(view)
end

function builders.seqnos(list)
  local bytes = {}
  for n = 1, math.ceil(list.bits / 64) * 8 do bytes[n] = 0 end
  for _, seqno in ipairs(list) do
    local bit = tonumber(seqno - ffi.cast("int64_t", list.first))
    local at = math.floor(bit / 64) * 8 + 8 - math.floor(bit % 64 / 8)
    bytes[at] = bytes[at] + 2 ^ (bit % 8)
  end
  for n, byte in ipairs(bytes) do bytes[n] = string.char(byte) end
  return write("i32", list.bits) .. write("i64", list.first) .. table.concat(bytes)
end

function builders.frames(list)
  local parts = { write("i16", #list) }
  for n, frame in ipairs(list) do
    parts[n + 1] = write("str", frame.class) .. write("str", frame.method)
      .. write("str", frame.file) .. write("cint", frame.line)
  end
  return table.concat(parts)
end

-- Returns the encoder of a list or map. A map is sorted by its encoded keys, so that equal maps
-- have equal encodings.
local function items_builder(item)
  local function write_item(value)
    if not item.names then return write(item.types[1], value) end
    local parts = {}
    for n, name in ipairs(item.names) do
      local type_name = item.types[n]
      parts[n] = write(type_name, value[name] or type_name == "seq2" and { 0, 0 } or nil)
    end
    return table.concat(parts)
  end
  return function(input)
    local parts = {}
    if item.key then
      for key, value in keys.each(input) do -- any order: sorted below
        parts[#parts + 1] = write(item.key, key) .. write_item(value)
      end
      table.sort(parts)
    else
      for n, value in ipairs(input) do parts[n] = write_item(value) end
    end
    return write("u16", #parts) .. table.concat(parts)
  end
end

setmetatable(builders, { __index = function(_, name)
  local item = slice.item_type(name)
  builders[name] = item and items_builder(item) or false
  return builders[name]
end })

builders.view_id_opt, builders.digest_opt = builders.view_id, builders.digest

return Field
