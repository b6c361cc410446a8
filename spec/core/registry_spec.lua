-- The header registry of a stack: encoding order, uniqueness of header ids, and the handling of
-- received headers that belong to no layer of the stack.

local C = require "neap.base.cdef"
local codec = require "support.codec"
local dissect = require "neap.wire.dissect"
local Field = require "neap.wire.field"
local unit = require "support.unit"

local ffi = require "ffi"

local stack = codec.for_stack

local function header(protocol, class, fields)
  return { protocol = protocol, class = class, fields = fields or {} }
end

local HEADERS = {
  rsvp = header(39, 76, { type = 1, id = 5 }),
  frag = header(4, 52, { id = 1, index = 0, count = 2, encoded = false, type = 0 }),
  nakack = header(41, 78, { type = 1, seqno = 9 }),
  tp = header(57, 60, { cluster = "gold", flag = 0 }),
  rsvp_ext = header(1026, 1026, { ack_on = 2, number = 7 }),
}

local function packet(...)
  local headers = {}
  for n, name in ipairs { ... } do headers[n] = HEADERS[name] end
  local message = { type = "bytes", flags = 0, body = "x", headers = headers }
  return (dissect.encode { version = 0x2946, messages = { message } })
end

-- Decodes the first message of a packet with a stack's registry. Returns the message and the
-- protocol ids of its headers in order, or nil and the decoding error.
local function receive(wire, bytes)
  assert.equal(0, C.neap_wire_open(wire, bytes, #bytes, 0x2946))
  local step = C.neap_wire_next(wire)
  if step < 0 then return nil, Field.fault(-step) end
  local decoded = ffi.new "struct neap_wire_message"
  C.neap_wire_read(wire, decoded)
  local ids = {}
  for n = 1, decoded.headers do
    local hdr = ffi.new "struct neap_wire_hdr"
    C.neap_wire_header(wire, n - 1, hdr)
    ids[n] = hdr.protocol
  end
  return decoded, ids
end

local STRAY = 16

describe("header registry", function()
  it("keeps the headers of the data path in the prefetched part of a descriptor #slow", function()
    unit "registry"
  end)

  it("keeps the slots of pooled descriptors apart, and frees them after a burst #slow", function()
    unit "msg_pool"
  end)

  it("encodes the headers of upper layers first, regardless of insertion order #slow", function()
    local wire = stack "rsvp frag nakack tp"
    C.neap_wire_begin(wire)
    local hdr = ffi.new "struct neap_wire_hdr"
    for _, name in ipairs { "tp", "nakack", "rsvp" } do
      assert.equal(1, C.neap_wire_put(wire, HEADERS[name].protocol, HEADERS[name].class, hdr))
      Field.fill(wire, hdr, HEADERS[name].fields)
    end
    codec.native().codec_stack_out(wire)
    local read = dissect.packet("\41\70\2" .. Field.written(wire))
    assert.is_nil(read.fault)
    local names = {}
    for n, found in ipairs(read.messages[1].headers) do names[n] = found.name end
    assert.same({ "rsvp", "nakack", "tp" }, names)
  end)

  it("rejects a header id that another layer already uses", function()
    local _, reason = stack "nakack frag nakack"
    assert.equal("header of nakack (protocol 41, class 78) has ids that nakack already uses"
      .. "; give it another id",
      reason)
  end)

  it("stores the forms of a header in one slot and records which was received", function()
    local wire = stack "nakack tp"
    for _, ids in ipairs { { 41, 78 }, { 76, 99 }, { 77, 99 } } do
      local message = { type = "empty", flags = 0,
        headers = { header(ids[1], ids[2], { type = 1, seqno = 3 }) } }
      local _, found = receive(wire, (dissect.encode { version = 0x2946, messages = { message } }))
      assert.same({ ids[1] }, found)
    end
  end)

  it("marks a message as stray if it has the header of a layer that is not in the stack", function()
    local decoded, ids = receive(stack "rsvp nakack tp", packet("rsvp", "frag", "nakack", "tp"))
    assert(math.floor(decoded.marks / STRAY) % 2 == 1)
    assert.equal(4, decoded.stray_protocol)
    -- The message has a frag header, but this stack has no frag layer. That layer would be between
    -- rsvp (position 0) and nakack (position 1), so the message must not travel above nakack.
    assert.equal(1, decoded.stray_below)
    assert.same({ 39, 41, 57 }, ids)
  end)

  it("hides a message from all layers if its lowest header belongs to an absent layer", function()
    local decoded = receive(stack "rsvp nakack", packet("rsvp", "tp"))
    assert.equal(255, decoded.stray_below)
  end)

  it("continues decoding a message list after a stray message", function()
    local stray = { type = "empty", flags = 0, headers = { HEADERS.frag, HEADERS.tp } }
    local plain = { type = "empty", flags = 0, headers = { HEADERS.tp } }
    local bytes = dissect.encode { version = 0x2946, list = true, cluster = "gold",
      messages = { stray, plain } }
    local wire = stack "tp"
    local first = receive(wire, bytes)
    assert.equal(STRAY, first.marks)
    assert.equal(1, C.neap_wire_next(wire))
    C.neap_wire_read(wire, first)
    assert.equal(0, first.marks)
    assert.equal(0, C.neap_wire_next(wire))
  end)

  it("skips unknown extension headers", function()
    local body = "\8\0\8\0\0\3abc" -- Protocol and class id 2048, with a 3-byte body.
    local bytes = "\41\70\2\0\2\0\0\0\0\2" .. body .. "\0\57\0\60\255\255\0"
    local decoded, ids = receive(stack "tp", bytes)
    assert.equal(1, decoded.skipped)
    assert.equal(0, decoded.marks)
    assert.same({ 57 }, ids)
    local _, reason = receive(stack "tp", "\41\70\2\0\2\0\0\0\0\1\8\0\8\0\0\9abc")
    assert.equal("short", reason)
  end)

  it("ignores trailing bytes that a newer version added to an extension header", function()
    local bytes = "\41\70\2\0\2\0\0\0\0\1\4\2\4\2\0\6\2\1\7new"
    local decoded, ids = receive(stack "rsvp", bytes)
    assert.equal(0, decoded.marks)
    assert.same({ 1026 }, ids)
  end)

  it("rejects a packet with an unknown header that has no length prefix", function()
    local _, reason = receive(stack "tp", "\41\70\2\0\2\0\0\0\0\1\0\99\0\99")
    assert.equal("header", reason)
  end)
end)
