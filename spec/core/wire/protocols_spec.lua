-- Tests the codecs against vectors produced by JGroups (spec/support/golden/vectors.jsonl), against
-- vectors for Neap's extension headers (own.hex), and by round trips of random values.

local codec = require "support.codec"
local dissect = require "neap.wire.dissect"
local Field = require "neap.wire.field"
local golden = require "support.golden"
local object = require "neap.wire.object"
local payload = require "neap.wire.payload"
local random = require "support.random"
local seeds = require "support.seeds"

-- A packet header, and the start of an empty message that has exactly one header.
local PREFIX, EMPTY = "\41\70\2", "\0\2\0\0\0\0\1"

local function header_bytes(protocol, class, body)
  local ids = Field.write("u16", protocol) .. Field.write("u16", class)
  return ids .. (class >= 1024 and Field.write("u16", #body) or "") .. body
end

local function read_header(bytes)
  local packet = dissect.packet(PREFIX .. EMPTY .. bytes)
  assert.is_nil(packet.fault, ("cannot decode the header %s; if its fields have changed, update "
    .. "spec/support/golden/own.hex"):format(Field.hex(bytes)))
  return packet.messages[1].headers[1], packet
end

local function protocol_of(class)
  for _, def in ipairs(dissect.headers()) do
    if def.class == class then return def.protocol end
  end
end

local java_kinds = { Boolean = "bool", Byte = "byte", Character = "char", Double = "double",
  Float = "float", Integer = "int", Long = "long", Short = "short", String = "string",
  ["byte[]"] = "bytes", Class = "class" }

-- Converts the value of an object vector to the kind and value that neap.wire.object uses.
local function java(value)
  value = golden.non_null(value)
  if value == nil then return "null", nil end
  if type(value) == "string" then return "string", value end
  local kind, text = java_kinds[value.class], value.value
  if kind == "bool" then return kind, text == "true" end
  if kind == "char" then return kind, text:byte() end
  if kind == "bytes" then return kind, Field.bytes(text) end
  -- The test data uses the class java.lang.Integer, which JGroups encodes as the type byte 12.
  if kind == "class" then return kind, 12 end
  return kind, tonumber(text)
end

local function int64(text)
  local value, sign = 0LL, 1
  for c in text:gmatch "." do
    if c == "-" then sign = -1 else value = value * 10 + sign * tonumber(c) end
  end
  return Field.exact(value)
end

-- Maps a vector kind to its field type and a function that converts the expected value.
local plain = {
  int_compressed = { "cint", golden.non_null },
  long_compressed = { "clong", int64 },
  long_sequence = { "seq2", function(pair) return { int64(pair[1]), int64(pair[2]) } end },
  string = { "str", golden.non_null },
  ascii_string = { "ascii", golden.non_null },
  ip_address_raw = { "ip", golden.addr },
  address_list = { "addrs", golden.addrs },
  view_id = { "view_id", golden.view_id },
  view_id_opt = { "view_id_opt", golden.view_id },
  view_opt = { "view_opt", golden.view },
  digest = { "digest", golden.digest },
  digest_no_members = { "seq2s", function(entries) return golden.digest(entries, true) end },
  ping_data = { "record", function(value)
    return { member = golden.addr(value.sender), bits = value.flags,
      name = golden.non_null(value.name), physical_addr = golden.addr(value.phys),
      wanted = golden.addrs(value.mbrs) }
  end },
  exception = { "exception", function(value)
    return { null = 0, wrapped = false, class = value.class, message = value.message, frames = {},
      more = false }
  end },
}

local special = {}

function special.address(value, bytes)
  if type(value) == "table" and value.class then
    assert.equal("raw:" .. Field.hex(bytes), (Field.read("addr", bytes)))
    return Field.write("addr", "raw:" .. Field.hex(bytes))
  end
  assert.equal(golden.addr(value), (Field.read("addr", bytes)))
  return Field.write("addr", golden.addr(value))
end

function special.view(value, bytes)
  local name = ({ view = "view", merge = "merge_view", delta = "delta_view" })[value.kind]
  assert.same(golden.view(value), (Field.read(name, bytes)))
  return Field.write(name, golden.view(value))
end

function special.join_rsp_opt(value, bytes)
  local read = assert(payload.read("join_rsp", bytes))
  assert.same(golden.view(value.view), read.view)
  assert.same(golden.digest(value.digest, true), read.pairs)
  assert.equal(golden.non_null(value.fail_reason), read.failure)
  return codec.write_payload("join_rsp", read)
end

function special.seqno_list(value, bytes)
  local expected = value.seqnos
  expected.first, expected.bits = value.offset, value.bits
  assert.same(expected, (Field.read("seqnos", bytes)))
  return Field.write("seqnos", expected)
end

function special.seqno_list_generic(value, bytes)
  local read = assert(payload.read("object", bytes))
  assert.equal(15, read.class)
  for n, seqno in ipairs(value) do assert.equal(seqno, read.value[n]) end
  assert.equal(#value, #read.value)
  return codec.write_payload("object", read)
end

for _, dialect in ipairs { "stream", "buffer" } do
  special["object_" .. dialect] = function(value, bytes)
    local kind, expected = java(value)
    local read, used = assert(object.read(bytes, dialect))
    assert.same({ kind, expected, #bytes }, { read.kind, read.value, used })
    return codec.write_object(read, dialect)
  end
end

function special.header(value, bytes)
  local wire = header_bytes(protocol_of(value.magic), value.magic, bytes)
  local header = read_header(wire)
  local expected = golden.header(value.magic, value.fields, header.order)
  assert.same(expected, header.fields)
  local packet = { version = 0x2946, messages = { { type = "empty", flags = 0,
    headers = { { protocol = header.protocol, class = header.class, fields = expected } } } } }
  return (dissect.encode(packet):sub(#PREFIX + #EMPTY + 5))
end

local function format_field(field, value)
  if value == nil then return "none" end
  if field == "epochs" or field == "names" then return Field.hex(value) end
  if type(value) == "table" and not value.number then return table.concat(value, ",") end
  if type(value) == "table" then return value.creator .. "|" .. value.number end
  return tostring(value)
end

describe("headers and payloads", function()
  it("decode and re-encode every JGroups vector exactly #slow", function()
    local count = 0
    for _, vector in ipairs(golden.records "vectors.jsonl") do
      local bytes, def = Field.bytes(vector.hex), plain[vector.kind]
      local encoded
      if def then
        local expected = def[2](vector.value)
        local value, used = Field.read(def[1], bytes)
        assert.same({ expected, #bytes }, { value, used })
        encoded = Field.write(def[1], expected)
      else
        encoded = special[vector.kind](vector.value, bytes)
      end
      assert.equal(vector.hex, Field.hex(encoded))
      count = count + 1
    end
    assert.equal(194, count)
  end)

  it("decode and re-encode every extension header vector exactly", function()
    local seen = {}
    for line in golden.text("own.hex"):gmatch "[^\n]+" do
      local hex, name, text = line:match "^(%x+)%s+([%w_]+)%s*(.*)$"
      if hex then
        local header, packet = read_header(Field.bytes(hex))
        local parts = {}
        for n, field in ipairs(header.order) do
          parts[n] = field .. "=" .. format_field(field, header.fields[field])
        end
        assert.equal(name .. " " .. text, header.name .. " " .. table.concat(parts, " "))
        assert.equal(hex, Field.hex(dissect.encode(packet):sub(#PREFIX + #EMPTY + 1)))
        seen[header.protocol] = true
      end
    end
    for _, def in ipairs(dissect.headers()) do
      if def.protocol >= 1024 and def.protocol < 1100 then -- higher ids: examples and checkers
        assert(seen[def.protocol],
          ("own.hex has no vector for %s %d"):format(def.name, def.protocol))
      end
    end
  end)

  it("round-trip random field values for every known header", function()
    seeds.each(20, function(seed)
      local rng = random.new(seed)
      for _, def in ipairs(dissect.headers()) do
        local fields = {}
        for _, field in ipairs(def.fields) do fields[field.name] = rng:field(field.type) end
        local message = { type = "empty", flags = 0, headers = {
          { protocol = def.protocol, class = def.class, fields = fields } } }
        local bytes = dissect.encode { version = 0x2946, messages = { message } }
        local read = dissect.packet(bytes)
        assert.is_nil(read.fault)
        local header = read.messages[1].headers[1]
        for _, name in ipairs(header.order) do
          assert.same({ name, fields[name] }, { name, header.fields[name] })
        end
        assert.equal(Field.hex(bytes), Field.hex((dissect.encode(read))))
        assert(codec.size(message) >= #bytes - #PREFIX)
      end
    end)
  end)

  it("have a name and a description for every header and field", function()
    for _, def in ipairs(dissect.headers()) do
      assert(#def.doc > 0 and #def.name > 0)
      for _, field in ipairs(def.fields) do assert(#field.doc > 0, def.name) end
    end
  end)

  it("are defined identically in the layers and in the table of known headers", function()
    local known = {}
    for _, def in ipairs(dissect.headers()) do known[def.protocol .. " " .. def.class] = def end
    local adopted = dissect.layer_headers()
    assert(#adopted > 10)
    for _, def in ipairs(adopted) do
      local same = known[def.protocol .. " " .. def.class]
      assert(same, ("%s %d %d is not a known header"):format(def.name, def.protocol, def.class))
      assert.same(same.fields, def.fields)
    end
  end)

  it("convert between Java's modified UTF-8 and standard UTF-8", function()
    assert.equal("a\0b", Field.from_java "a\192\128b")
    assert.equal("\240\159\152\128", Field.from_java "\237\160\189\237\184\128")
    assert.equal("\239\191\189x\237\160", Field.from_java "\237\160\189x\237\160")
  end)

  it("convert random text to Java's form and back, as the Wireshark dissector does", function()
    local function sequence(code, len)
      if len == 1 then return string.char(code) end
      local bytes = {}
      for index = len, 2, -1 do bytes[index], code = 128 + code % 64, math.floor(code / 64) end
      bytes[1] = 256 - 2 ^ (8 - len) + code
      return string.char(unpack(bytes))
    end
    local RANGES = { { 0, 0, 1 }, { 1, 0x7f, 1 }, { 0x80, 0x7ff, 2 }, { 0x800, 0xd7ff, 3 },
      { 0xe000, 0xffff, 3 }, { 0x10000, 0x10ffff, 4 } }
    local scalar = require "neap.wire.wireshark.scalar"
    for seed = 1, 300 do
      math.randomseed(seed)
      local text, modified = "", ""
      for _ = 1, 8 do
        local min, max, len = unpack(RANGES[math.random(#RANGES)])
        local code = ({ min, max, math.random(min, max) })[math.random(3)]
        text = text .. sequence(code, len)
        modified = modified .. (len < 4 and sequence(code, code == 0 and 2 or len)
          or sequence(0xd7c0 + math.floor(code / 1024), 3) .. sequence(0xdc00 + code % 1024, 3))
      end
      assert(Field.to_java(text) == modified and Field.from_java(modified) == text, "seed " .. seed)
      local cut = math.random(#modified)
      local damaged = modified:sub(1, cut - 1) .. modified:sub(cut + math.random(3))
      assert(Field.from_java(damaged)
        == scalar.java_text(scalar.cursor(damaged), #damaged), seed)
    end
  end)

  it("keep numbers exact beyond 2^53", function()
    local bytes = Field.write("clong", 9007199254740993LL)
    local value = Field.read("clong", bytes)
    assert.equal("cdata", type(value))
    assert(value == 9007199254740993LL)
    assert.equal(-1, (Field.read("clong", Field.write("clong", 0xffffffffffffffffULL))))
  end)
end)
