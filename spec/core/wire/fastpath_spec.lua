-- The codec fast path must handle runs of similar messages and reproduce their bytes exactly.

local codec = require "support.codec"
local dissect = require "neap.wire.dissect"
local Field = require "neap.wire.field"
local random = require "support.random"
local unit = require "support.unit"

local ffi = require "ffi"


local CLUSTER = "gold"
local FLUSH, SEQUENCER, FIFO = 1036, 1038, 1100

local function message(seqno, body, flags)
  return { type = "bytes", flags = flags or 0, body = body, headers = {
    { protocol = 41, class = 78, fields = { type = 1, seqno = seqno } },
    { protocol = 57, class = 60, fields = { cluster = CLUSTER, flag = 0 } },
  } }
end

local function unicast(seqno, conn, body)
  return { type = "bytes", flags = 0, body = body, headers = {
    { protocol = 48, class = 82, fields = { type = 0, seqno = seqno, conn = conn, first = false } },
    { protocol = 57, class = 60, fields = { cluster = CLUSTER, flag = 0 } },
  } }
end

-- A multicast of the vsync stack.
local function stamped(seqno, count, body)
  local m = message(seqno, body)
  table.insert(m.headers, 1,
    { protocol = FLUSH, class = FLUSH, fields = { view = 7, count = count, no_loopback = false } })
  return m
end

local TOTAL = "rsvp sequencer flush frag unicast nakack tp"

-- Decodes and re-encodes a message list. Returns the numbers of messages that the fast path decoded
-- and encoded, then the original and the re-encoded bytes in hex.
local function round_trip(messages, owners)
  local bytes = dissect.encode { version = 0x2946, list = true, multicast = true,
    src = "4a470000-0000-0001-8000-000000000001", cluster = CLUSTER, messages = messages }
  local header_size = 3 + 1 + 17 + 2 + #CLUSTER + 4
  local wire = codec.for_stack(owners or "rsvp frag unicast nakack tp")
  local out = ffi.new "int32_t[1]"
  local read = codec.native().codec_fastpath_roundtrip(wire, bytes, #bytes, out)
  local encoded = Field.written(wire)
  return read, out[0], Field.hex(bytes:sub(header_size + 1)), Field.hex(encoded)
end

describe("the codec fast path", function()
  it("decodes all similar messages after the first two", function()
    local messages = {}
    for n = 1, 50 do messages[n] = message(250 + n, ("x"):rep(100)) end
    local read, _, bytes, encoded = round_trip(messages)
    assert.equal(bytes, encoded)
    assert.equal(48, read)
  end)

  it("preserves messages that differ from the pattern in any field #slow", function()
    for seed = 1, 200 do
      local rng, messages = random.new(seed), {}
      for n = 1, 12 do
        local body = rng:text(rng:below(4) * 13)
        messages[n] = rng:below(5) > 0 and message(rng:bits(1 + rng:below(52)), body)
          or unicast(rng:bits(8), rng:below(2), body)
        local choice = rng:below(12)
        if choice == 0 then messages[n].flags = 2 ^ rng:below(2) end
        if choice == 1 then messages[n].headers[1].fields.type = 3 end
        if choice == 2 then messages[n].headers[2].fields.flag = 1 end
        if choice == 3 then messages[n].headers[2].fields.cluster = "told" end
        if choice == 4 then messages[n].body = nil end
        if choice == 5 then messages[n].type, messages[n].body = "empty", nil end
        if choice == 6 then table.remove(messages[n].headers, 1) end
        if choice == 7 then messages[n].src = "4a470000-0000-0001-8000-000000000002" end
      end
      local _, _, bytes, encoded = round_trip(messages)
      assert.equal(bytes, encoded)
    end
  end)

  it("keeps separate patterns for interleaved multicasts and unicasts", function()
    local messages = {}
    for n = 1, 40 do
      messages[n] = n % 4 < 2 and message(n, "multicast") or unicast(n, 7, "unicast")
    end
    local read, _, bytes, encoded = round_trip(messages)
    assert.equal(bytes, encoded)
    assert(read >= 34, read)
  end)

  it("encodes all similar messages after the first two", function()
    local messages = {}
    for n = 1, 50 do messages[n] = message(n, "") end
    local read, written, bytes, encoded = round_trip(messages)
    assert.equal(bytes, encoded)
    assert.equal(48, written)
    -- The fast path reads whole words, so it leaves the last few messages to the generic decoder.
    assert(read >= 45, read)
  end)

  it("handles a flush header whose count differs in every message", function()
    local messages, rng = {}, random.new(1)
    for n = 1, 50 do messages[n] = stamped(250 + n, rng:bits(32), ("x"):rep(100)) end
    local read, written, bytes, encoded = round_trip(messages, TOTAL)
    assert.equal(bytes, encoded)
    assert.same({ 48, 48 }, { read, written })
  end)

  it("preserves messages whose extension headers differ from the pattern #slow", function()
    for seed = 1, 200 do
      local rng, messages = random.new(seed), {}
      for n = 1, 12 do
        messages[n] = stamped(rng:bits(1 + rng:below(52)), rng:bits(32), rng:text(rng:below(40)))
        local headers, choice = messages[n].headers, rng:below(12)
        if choice == 0 then headers[1].fields.view = 2 ^ rng:below(32) end
        if choice == 1 then headers[1].fields.no_loopback = true end
        if choice == 2 then headers[2].fields.type = 3 end
        if choice == 3 then table.remove(headers, 1) end
        if choice == 4 or seed % 2 == 0 then
          table.insert(headers, 1,
            { protocol = SEQUENCER, class = SEQUENCER,
              fields = { type = choice == 5 and 2 or 1 } })
        end
      end
      local _, _, bytes, encoded = round_trip(messages, TOTAL)
      assert.equal(bytes, encoded)
    end
  end)

  it("handles a second seqno, which changes the length of its extension header", function()
    local messages = {}
    for n = 1, 20 do
      messages[n] = message(n, ("x"):rep(100))
      table.insert(messages[n].headers, 1,
        { protocol = FIFO, class = FIFO, fields = { seq = 250 + n } })
    end
    local read, written, bytes, encoded = round_trip(messages, "fifo nakack tp")
    assert.equal(bytes, encoded)
    assert.same({ 18, 18 }, { read, written })
  end)

  it("agrees with the generic codec for any fields of users' layers, and on damage #slow",
    function()
    unit "fastpath"
  end)
end)
