-- The parts of the packet codec that only specs need: encoders for payloads and bare messages, and
-- the C functions of codec.c.

local C = require "neap.base.cdef"
local Field = require "neap.wire.field"
local bit = require "bit"
local build = require "support.build"
local dissect = require "neap.wire.dissect"
local ffi = require "ffi"
local payload = require "neap.wire.payload"

local codec = {}

-- ---- Java values ----

local WIDTHS = { [C.NEAP_VALUE_BOOL] = 1, [C.NEAP_VALUE_BYTE] = 1, [C.NEAP_VALUE_CLASS] = 1,
  [C.NEAP_VALUE_CHAR] = 2, [C.NEAP_VALUE_SHORT] = 2, [C.NEAP_VALUE_INT] = 4,
  [C.NEAP_VALUE_FLOAT] = 4, [C.NEAP_VALUE_LONG] = 8, [C.NEAP_VALUE_DOUBLE] = 8 }

local function big_endian(number, width)
  return ffi.string(ffi.new("int64_t[1]", bit.bswap(ffi.cast("int64_t", number))), 8):sub(-width)
end

local function bits_of(type_code, value)
  if type_code == C.NEAP_VALUE_BOOL then return value and 1 or 0 end
  if type_code == C.NEAP_VALUE_FLOAT then
    return ffi.cast("uint32_t *", ffi.new("float[1]", value))[0]
  elseif type_code == C.NEAP_VALUE_DOUBLE then
    return ffi.cast("int64_t *", ffi.new("double[1]", value))[0]
  end
  return value
end

-- Encodes what follows the type byte; see csrc/wire/object.h.
local function write_value(input, is_buffer)
  local code, value = input.code, input.value
  if code == C.NEAP_VALUE_NULL then return "" end
  if code < C.NEAP_VALUE_STRING and code % 2 == 0 then code = code - 1 end -- A boxed primitive.
  if code == C.NEAP_VALUE_STRING then
    if input.ascii then return "\1" .. big_endian(#value, 4) .. value end
    local bytes = Field.to_java(value)
    return "\0" .. big_endian(#bytes, 2) .. bytes
  elseif code == C.NEAP_VALUE_BYTES then
    return is_buffer and value or big_endian(#value, 4) .. value
  elseif code == C.NEAP_VALUE_OBJECT then
    return "\1" .. big_endian(input.class, 2) .. value
  elseif is_buffer and code == C.NEAP_VALUE_INT then
    return (Field.write("cint", value))
  elseif is_buffer and code == C.NEAP_VALUE_LONG then
    return (Field.write("clong", value))
  end
  return big_endian(bits_of(code, value), WIDTHS[code])
end

--- Encodes a Java value as JGroups does: a type byte followed by the value.
---@param input wire.Object
---@param dialect "buffer"|"stream" "buffer" for a whole payload, "stream" inside other data
---@return string bytes
function codec.write_object(input, dialect)
  return string.char(input.code) .. write_value(input, dialect == "buffer")
end

-- ---- Payloads ----

local writers = {}

for _, name in ipairs { "view_digest", "addrs", "view_id_opt" } do
  writers[name] = function(value) return Field.write(name, value) end
end

function writers.long(value) return Field.write("clong", value) end
function writers.join_rsp(value) return "\1" .. Field.write("join_rsp", value) end
function writers.view_rsp(value) return "\1" .. Field.write("view", value) end
function writers.value(value) return codec.write_object(value, "buffer") end

-- The decoder skips each sender's mode epoch (u32) and mode (u8), so they become 0.
function writers.digest(digest)
  return Field.write("digest", digest) .. ("\0"):rep((4 + 1 + 8) * #digest)
end

function writers.records(records)
  local parts = { (Field.write("i32", #records)) }
  for n, record in ipairs(records) do parts[n + 1] = Field.write("record", record) end
  return table.concat(parts)
end

function writers.report(report)
  local parts = {}
  local function write(name, value) parts[#parts + 1] = Field.write(name, value) end
  write("view_id_opt", report.installed)
  write("view_id_opt", report.pending)
  write("clong", report.merge_rank)
  write("u16", #report.counts)
  for _, count in ipairs(report.counts) do write("clong", count) end
  write("u16", #report.annotations)
  for _, annotation in ipairs(report.annotations) do
    write("cint", annotation.topic)
    write("cint", #annotation.data)
    parts[#parts + 1] = annotation.data
  end
  return table.concat(parts)
end

function writers.order(runs)
  local parts = {}
  for n, run in ipairs(runs) do
    parts[n] = Field.write("u16", run.rank) .. Field.write("u16", run.count)
  end
  return table.concat(parts)
end

function writers.object(input)
  if not input.class then return "\0" end
  local bytes = input.value
  if input.class == C.NEAP_CLASS_PRIMITIVE then
    bytes = codec.write_object(input.value, "stream")
  elseif payload.classes[input.class] then
    bytes = Field.write(payload.classes[input.class], input.value)
  end
  return "\1" .. Field.write("u16", input.class) .. bytes
end

--- The inverse of payload.read. Raises an error if the value is invalid.
---@param kind string as returned by payload.kind, for example "view_digest"
---@return string bytes
function codec.write_payload(kind, value)
  return (writers[kind](value))
end

-- ---- Messages ----

local SINGLE_PREFIX = 5 -- The version, flags and message type of a single-message packet.

--- Encodes a message without a packet header or type id.
---@param message wire.Message
---@param wire? ffi.cdata* the codec context, in which the message remains the current one
---@return string bytes
function codec.encode_bare(message, wire)
  local packet = { version = C.NEAP_WIRE_VERSION, messages = { message } }
  local bytes, anchors = dissect.encode(packet, wire)
  return bytes:sub(SINGLE_PREFIX + 1), anchors
end

-- ---- C functions ----

local library

--- Returns the functions of codec.c, which is compiled on first use.
function codec.native()
  if not library then
    ffi.cdef [[
      bool codec_set_stack(struct neap_wire *wire, const char *owners, struct neap_header *headers,
        unsigned capacity, char *error, size_t size);
      int codec_check_bounds(struct neap_wire *wire, const char *bytes, int len, int type);
      int codec_fastpath_roundtrip(
        struct neap_wire *wire, const char *bytes, int len, int32_t *written);
      void codec_stack_out(struct neap_wire *wire);
      int codec_size(struct neap_wire *wire);
    ]]
    -- codec.c calls the module's exported functions, so they must be global. busted 2.2 ignores a
    -- second ffi.load of the same name, hence the other spelling of the path.
    local module_path = require("neap.core").library_path():gsub("[^/]*$", "./%0", 1)
    ffi.load(module_path, true)
    -- The library has its own copies of the engine's private variables. AddressSanitizer takes
    -- those for duplicate definitions, unless its indicator symbols for them are private too.
    local script = build.write("codec.map", "{ local: __odr_asan*; };")
    library = ffi.load(build.link("spec-codec.so", "spec/support/codec.c",
      "-shared -fPIC -Wl,--version-script=" .. script))
  end
  return library
end

local sizing_wire = Field.wire()

--- Returns the encoded size that the C codec predicts for a message.
---@param message wire.Message
---@return integer bytes
function codec.size(message)
  local _, anchors = codec.encode_bare(message, sizing_wire)
  return codec.native().codec_size(sizing_wire), anchors
end

local headers_of = setmetatable({}, { __mode = "k" }) -- Keeps the definitions of each codec alive.

--- Creates a codec context for the headers of a stack.
---@param owners string the layer names from top to bottom, separated by spaces
---@return ffi.cdata*? wire nil if header ids conflict
---@return string? reason
function codec.for_stack(owners)
  local capacity = 4 * C.NEAP_SLOTS_MAX
  local wire, reason = Field.wire(), ffi.new "char[200]"
  headers_of[wire] = ffi.new("struct neap_header[?]", capacity)
  if codec.native().codec_set_stack(wire, owners, headers_of[wire], capacity, reason, 200) then
    return wire
  end
  return nil, ffi.string(reason)
end

return codec
