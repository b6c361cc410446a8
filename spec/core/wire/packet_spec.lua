-- Every packet in the JGroups captures must decode to the values that JGroups reports and re-encode
-- to the same bytes. Damaged packets must give messages or a fault. They are passed in buffers of
-- the exact size, so that sanitizer builds detect reads past the end.

local capture_reader = require "neap.wire.capture_reader"
local codec = require "support.codec"
local dissect = require "neap.wire.dissect"
local Field = require "neap.wire.field"
local golden = require "support.golden"
local random = require "support.random"


local types = { [0] = "bytes", "nio", "empty", "object", "long", "composite", "fragment" }

-- ---- comparison of decoded payloads with the golden records ----

local checks = {}
local java = { string = "String", number = "Integer" }

function checks.ping_data(expected, message)
  for n, entry in ipairs(expected) do
    local record = message.payload[n]
    assert.same({ member = golden.addr(entry.sender), bits = entry.flags,
      name = golden.non_null(entry.name), physical_addr = golden.addr(entry.phys),
      wanted = golden.addrs(entry.mbrs) }, record)
  end
  assert.equal(#expected, #message.payload)
end

-- Checks that only the expected kind of view (full, merge or delta) was decoded.
local function same_view(expected, read)
  expected = golden.non_null(expected)
  for kind, name in pairs { view = "view", merge = "merge_view", delta = "delta_view" } do
    local this = expected and expected.kind == kind
    assert.same(this and golden.view(expected) or nil, read[name])
  end
end

-- Asserts that a decoded digest has the expected seqnos. This encoding omits the addresses, so also
-- asserts that the accompanying view lists the expected members in the same order.
local function same_pairs(expected, read)
  assert.same(golden.digest(expected, true), read.pairs)
  for n, entry in ipairs(golden.non_null(expected) or {}) do
    assert.equal(golden.addr(entry.member), (read.view or read.merge_view).members[n])
  end
end

function checks.join_rsp(expected, message)
  local read = message.payload
  same_view(expected.view, read)
  same_pairs(expected.digest, read)
  assert.equal(golden.non_null(expected.fail_reason), read.failure)
end

function checks.gms_flags(flags, message, all)
  local read = message.payload
  assert.equal(flags, read.bits)
  same_view(all.view, read)
  if read.pairs then return same_pairs(all.digest, read) end
  assert.same(golden.digest(all.digest), read.digest)
end

function checks.members(expected, message) assert.same(golden.addrs(expected), message.payload) end

function checks.digest(expected, message)
  assert(message.payload.class == 9 or message.payload.class == 10)
  assert.same(golden.digest(expected), message.payload.value)
end

function checks.seqno_list(expected, message, all)
  local read = message.payload.value
  assert.same({ all.offset, all.bits }, { read.first, read.bits })
  for n, seqno in ipairs(expected) do assert.equal(seqno, read[n]) end
  assert.equal(#expected, #read)
end

function checks.view_id(expected, message)
  local read = message.type == "object" and message.payload.value or message.payload
  assert.same(golden.view_id(expected), read)
end

function checks.view(expected, message) assert.same(golden.view(expected), message.payload) end

checks["long"] = function(expected, message) assert.equal(expected, message.payload) end

function checks.object(expected, message, all)
  assert.equal(all.class, "java.lang." .. java[type(message.payload.value.value)])
  assert.equal(21, message.payload.class)
  assert.equal(expected, tostring(message.payload.value.value))
end

-- Asserts that the message body starts with the bytes in `hex`. Only a prefix can be compared,
-- because the golden files record at most 64 bytes of a body.
local function same_start(hex, message)
  local start = hex:gsub("%.%.%.$", "")
  assert.equal(start, Field.hex(message.body):sub(1, #start))
end

function checks.serialized(expected, message, all)
  same_start(all.hex, message)
  assert.equal("value", message.payload_kind)
  assert.equal(expected, tostring(message.payload.value))
end

function checks.null_array(expected, message)
  assert.is_true(expected)
  assert.is_nil(message.body)
end

function checks.len(expected, message, all)
  assert.equal(expected, #message.body)
  same_start(all.hex or "", message)
end

local same_message

function checks.composite(expected, message)
  for n, entry in ipairs(expected) do same_message(entry, message.messages[n], message) end
  assert.equal(#expected, #message.messages)
end

local PAYLOAD_KEYS = { "ping_data", "join_rsp", "gms_flags", "members", "digest", "seqno_list",
  "view_id", "view", "long", "object", "serialized", "null_array", "composite", "len" }

-- Returns the encoded size of a header, excluding its protocol and class ids.
local function size_of(header)
  local function packet(...)
    return #dissect.encode { version = 0, messages = {
      { type = "empty", flags = 0, headers = { ... } } } }
  end
  return packet(header) - packet() - 4
end

local function same_payload(expected, message)
  expected = golden.non_null(expected)
  if not expected then
    assert.equal("empty", message.type)
    return
  end
  assert.is_nil(message.payload_fault)
  for _, key in ipairs(PAYLOAD_KEYS) do
    if expected[key] ~= nil then
      checks[key](expected[key], message, expected)
      break
    end
  end
  if message.payload_kind then
    assert.equal(Field.hex(message.body),
      Field.hex(codec.write_payload(message.payload_kind, message.payload)))
  end
end

function same_message(expected, message, outer)
  assert.equal(types[expected.type], message.type)
  assert.equal(expected.flags, message.flags)
  assert.equal(golden.addr(expected.dest), message.dest)
  assert.equal(golden.addr(expected.src), message.src or outer and outer.src)
  for n, entry in ipairs(expected.headers) do
    local header = message.headers[n]
    assert.same({ entry.protocol, entry.class, entry.size },
      { header.protocol, header.class, size_of(header) })
    assert.same(golden.header(entry.class, entry.fields, header.order), header.fields)
  end
  assert.equal(#expected.headers, #message.headers)
  same_payload(expected.payload, message)
end

-- ---- packets ----

local function same_packet(expected, packet)
  assert.equal(expected.version, packet.version)
  assert.equal(expected.pkt_flags, (packet.list and 1 or 0) + (packet.multicast and 2 or 0))
  assert.equal(expected.list, packet.list)
  if expected.list then
    assert.equal(expected.count, #packet.messages)
    assert.equal(golden.addr(expected.dest), packet.dest)
    assert.equal(golden.addr(expected.src), packet.src)
    assert.equal(expected.cluster, packet.cluster)
  end
  for n, message in ipairs(expected.messages) do same_message(message, packet.messages[n]) end
end

local function same_item(expected, item)
  assert.same({ expected.frame, expected.from, expected.to }, { item.frame, item.from, item.to })
  assert.is_nil(item.fault)
  if expected.greeting then
    assert.equal("greeting", item.kind)
    assert.equal(expected.greeting.version, item.version)
    assert.equal(golden.addr(expected.greeting.peer), item.peer)
    assert.equal(expected.greeting.addr_len, #item.bytes - 8)
    assert.equal(item.bytes:sub(9), (Field.write("ip", item.peer)))
    return
  end
  if expected.graceful_close then
    assert.equal("close", item.kind)
    return
  end
  assert.same({ expected.transport, expected.len }, { item.transport, item.len })
  local bytes = item.transport == "udp" and item.bytes or item.bytes:sub(5)
  if item.transport == "fd_sock2" then
    same_message(expected.messages[1], item.message)
    assert.equal(Field.hex(bytes), Field.hex(codec.encode_bare(item.message)))
    return
  end
  same_packet(expected, item.packet)
  assert.equal(Field.hex(bytes), Field.hex(dissect.encode(item.packet)))
end

-- Returns the bytes of all packets and bare messages in the captures.
local function all_packets()
  local packets = {}
  for _, name in ipairs(golden.captures) do
    assert(capture_reader.read(golden.text(name .. ".pcap"), function(item)
      if item.kind == "packet" or item.kind == "message" then
        packets[#packets + 1] = { bare = item.kind == "message",
          bytes = item.transport == "udp" and item.bytes or item.bytes:sub(5) }
      end
    end))
  end
  return packets
end

describe("the packet codec", function()
  for _, name in ipairs(golden.captures) do
    it("decodes and re-encodes every packet of capture " .. name .. " #slow", function()
      local records, at = golden.records(name .. ".jsonl"), 0
      local counts = assert(capture_reader.read(golden.text(name .. ".pcap"), function(item)
        at = at + 1
        same_item(records[at], item)
      end))
      assert.equal(#records, counts.packets)
      assert.equal(0, counts.broken)
    end)
  end

  it("reports a fault for truncated packets #slow", function()
    local wire = Field.wire()
    for n, packet in ipairs(all_packets()) do
      local bytes, step = packet.bytes, n % 8 == 0 and 1 or 13
      for len = #bytes - 1, 0, -step do
        local fault = codec.native().codec_check_bounds(wire, bytes, len, packet.bare and 2 or -1)
        assert(fault ~= 0, len)
      end
    end
  end)

  it("survives mutated packets and reports each kind of fault #slow", function()
    local wire, reasons = Field.wire(), {}
    local packets = all_packets()
    for seed = 1, 20 do
      local rng = random.new(seed)
      for _, packet in ipairs(packets) do
        local bytes = rng:mutated(packet.bytes)
        local fault =
          codec.native().codec_check_bounds(wire, bytes, #bytes, packet.bare and 2 or -1)
        reasons[Field.fault(fault)] = true
      end
    end
    for _, reason in ipairs { "none", "short", "length", "value", "version", "header", "type",
      "address", "trailing", "java" } do
      assert(reasons[reason], "no mutation caused the fault " .. reason)
    end
  end)

  it("rejects invalid counts, types, headers and versions", function()
    local list = "\41\70\1\1\1\255\255" -- null destination, source and cluster
    local function fault_of(bytes) return dissect.packet(bytes, 0x2946).fault end
    assert.equal("length", fault_of(list .. "\127\255\255\255"))
    assert.equal("length", fault_of(list .. "\255\255\255\255"))
    -- The header count exceeds the rest of the packet.
    assert.equal("length", fault_of "\41\70\2\0\2\0\0\0\127\255")
    -- The body length exceeds the rest of the packet.
    assert.equal("length", fault_of "\41\70\2\0\0\0\0\0\0\0\127\255\255\255")
    assert.equal("type", fault_of "\41\70\2\0\32\0\0\0\0\0")
    assert.equal("header", fault_of "\41\70\2\0\2\0\0\0\0\1\0\99\0\99")
    assert.equal("version", fault_of "\41\128\2\0\2\0\0\0\0\0")
    assert.is_nil(fault_of "\41\64\2\0\2\0\0\0\0\0") -- The micro version may differ.
    -- Java-only payloads cannot be decoded. This one has an unknown class id.
    assert.equal("java", fault_of "\41\70\2\0\3\0\0\0\0\0\1\4\0")
    -- This payload is an instance of a Java class that is identified by name.
    assert.equal("java", fault_of "\41\70\2\0\3\0\0\0\0\0\1\255\255\0\1x")
    assert.equal("value", fault_of "\41\70\2\0\2\0\0\0\0\2\0\70\0\62\0\70\0\62") -- repeated header
  end)

  it("finds the end of a method call whose arguments use Java's serialization #slow", function()
    local function packet(stream)
      -- An object message with a call of method 5 that has two arguments; the second is null.
      return "\41\70\2\0\3\0\0\0\0\0\1\0\18\1\0\5\2\51\172\237\0\5" .. stream .. "\0"
    end
    local function fault_of(stream) return dissect.packet(packet(stream), 0x2946).fault end
    -- A class with an int, a reference and a writeObject method, without its superclass.
    local class = "r\0\4Node" .. ("\0"):rep(8) .. "\3\0\2I\0\1nL\0\4nextt\0\6LNode;x"
    local same_class, int = "q\0\126\0\0", "\0\0\0\7"
    local function list(length)
      return "s" .. class .. "p" .. int .. ("s" .. same_class .. int):rep(length - 1) .. "p"
        .. ("w\2abx"):rep(length)
    end
    assert.is_nil(fault_of(list(3)))
    assert.equal("length", fault_of(list(100000)))
    assert.equal("value", fault_of("s" .. class .. same_class)) -- It is its own superclass.
    assert.equal("length", fault_of("ur\0\2[J" .. ("\0"):rep(8) .. "\2\0\0xp\127\255\255\255"))
    local wire, rng = Field.wire(), random.new(1)
    for _ = 1, 2000 do
      local bytes = rng:mutated(packet(list(3)))
      codec.native().codec_check_bounds(wire, bytes, #bytes, -1)
    end
  end)

  it("limits the nesting of messages to 8 levels", function()
    local function decode_nested(depth)
      local body = "\0\2\0\0\0\0\0" -- the innermost, empty message
      for _ = 1, depth do body = "\0\5\0\0\0\0\0\0\0\0\1" .. body end
      return dissect.packet("\41\70\2" .. body)
    end
    assert.is_nil(decode_nested(8).fault)
    assert.equal("length", decode_nested(9).fault)
  end)

  it("distinguishes a null body from an empty body", function()
    local null = dissect.packet "\41\70\2\0\0\0\0\0\0\0\255\255\255\255"
    local empty = dissect.packet "\41\70\2\0\0\0\0\0\0\0\0\0\0\0"
    assert.is_nil(null.messages[1].body)
    assert.equal("", empty.messages[1].body)
  end)
end)
