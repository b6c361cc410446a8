-- Well-formed packets with impossible values must be dropped and counted, and must never abort or
-- hang the receiving process.

local codec = require "support.codec"
local dissect = require "neap.wire.dissect"
local field = require "neap.wire.field"
local neap = require "neap"

local HALF_RANGE = 2ULL ^ 63
local NEAR_WRAP = 0ULL - 2

describe("a member that receives forged packets", function()
  local sim, ann, bob, cho, outsider

  local function start(checking, with, stack)
    sim = neap.sim { latency = "5ms", log = 50, checking = checking }
    local members = {}
    for index, name in ipairs { "ann", "bob", "cho" } do
      members[index] = sim:join("g", { stack = stack or "state", name = name, with = with })
      members[index]:on("message", function() end)
      sim:run "3s"
    end
    ann, bob, cho = unpack(members)
    -- Only the random part of the address differs, so it shows the same version and layers.
    outsider = ann.address:gsub("^(%x+%-%x%x)..%-....%-....", "%100-0000-0001")
  end

  after_each(function() sim:close() end)

  local function find_header(packet, protocol, header_type)
    for _, message in ipairs(packet.messages) do
      for _, header in ipairs(message.headers) do
        if header.protocol == protocol and header.fields.type == header_type then
          return message, header.fields
        end
      end
    end
  end

  -- Calls `trigger`, waits for a new message with the given header, applies `change` to a copy of
  -- it, and lets the copy overtake the original.
  local function forge(trigger, protocol, header_type, change)
    local old = {}
    for _, entry in ipairs(sim:log()) do old[entry.bytes] = true end
    sim:spawn(trigger)
    for _ = 1, 3000 do
      sim:run "1ms"
      for _, entry in ipairs(sim:log()) do
        local packet = not old[entry.bytes] and dissect.packet(entry.bytes)
        local message, fields = find_header(packet or { messages = {} }, protocol, header_type)
        old[entry.bytes] = true
        if message then
          change(message, fields)
          if message.payload then
            message.body = codec.write_payload(message.payload_kind, message.payload)
          end
          sim:set { latency = "1us" }
          sim:inject { from = "eve", bytes = (dissect.encode(packet)) }
          sim:set { latency = "5ms" }
          sim:run "1s"
          return
        end
      end
    end
    error "the message to forge was not sent"
  end

  local function forge_stable(header_type, delivered, received)
    start()
    ann:send "x"
    sim:run "100ms"
    forge(function() ann.stable:gossip_now() end, 13, header_type, function(message)
      local entry = message.payload.value[1]
      entry.delivered, entry.received = delivered, received
    end)
  end

  it("drops a STABILITY digest whose range is too wide to compare #slow", function()
    forge_stable(2, 0, HALF_RANGE)
    assert.equal(1, bob.stable.dropped)
  end)

  it("drops a vote that is close to the wraparound", function()
    forge_stable(1, NEAR_WRAP, NEAR_WRAP)
    assert.equal(1, ann.stable.dropped)
  end)

  it("discards a stability round whose votes are valid but cannot be combined", function()
    forge_stable(1, HALF_RANGE + 100, HALF_RANGE + 100)
    assert.equal(1, ann.stable.dropped)
    assert(bob.stable.stability_received > 0, "the round was not repeated")
  end)

  it("drops a view whose number would make the next one wrap around", function()
    start()
    forge(function() cho:leave() end, 12, 5, function(message)
      message.payload.delta_view.number = -1
    end)
    sim:spawn(function() ann:leave() end)
    sim:run "10s"
    assert.equal(1, bob.gms.malformed)
  end)

  local function forge_state_digest(seqno, with)
    start(nil, with)
    ann:on("state_request", function() return "state" end)
    bob:on("state", function() end)
    forge(function() bob:get_state() end, 1029, 2, function(message)
      for _, entry in ipairs(message.payload) do entry.delivered, entry.received = seqno, seqno end
    end)
  end

  it("drops a state digest that is close to the wraparound", function()
    forge_state_digest(NEAR_WRAP)
    assert.equal(1, bob.state_transfer.malformed)
  end)

  it("replays nothing for a state digest that is more than 2^63 ahead", function()
    forge_state_digest(HALF_RANGE + 100)
    assert.equal(0, bob.nakack.xmit_rsps_received)
  end)

  it("limits the replay for a state digest that is more than 2^21 behind", function()
    forge_state_digest(1, { nakack = { first_seqno = 2 ^ 22 } })
    -- bob counts the forged digest as malformed once for each of the two other senders.
    assert.equal(2, bob.nakack.malformed)
  end)

  -- ---- packets built from scratch ----

  local function header(protocol, class, fields)
    return { protocol = protocol, class = class, fields = fields }
  end

  local function unicast_data(seqno, first)
    return header(48, 82, { type = 0, conn = 1, seqno = seqno, first = first })
  end

  -- Encodes a packet to ann that holds one message with these headers, or no message.
  local function encode(src, headers, flags)
    local message = headers and { type = "empty", flags = flags or 0, headers = headers }
    return (dissect.encode { version = 0x2946, list = true, cluster = "g", dest = ann.address,
      src = src, messages = { message } })
  end

  local function inject(bytes)
    sim:inject { from = "eve", to = "ann", bytes = bytes }
    sim:run "10us"
  end

  -- Sends `count` messages to ann. The seqno SEQNO in `headers` is replaced by `first`, `first` + 1
  -- and so on. The bytes are patched directly, because the Lua encoder is too slow for this many.
  local SEQNO, PER_PACKET = 0x515151, 1024
  local function flood(src, headers, first, count)
    local empty = encode(src)
    local message = encode(src, headers):sub(#empty + 1)
    local prefix = empty:sub(1, -5) .. field.write("i32", PER_PACKET)
    local before, after = message:match "^(.*)QQQ(.*)$"
    local char, rshift = string.char, bit.rshift -- Busted makes every access to a global slow.
    for base = first, first + count - 1, PER_PACKET do
      local seqnos = {}
      for seqno = base, base + PER_PACKET - 1 do
        seqnos[seqno - base + 1] = char(seqno % 256, rshift(seqno, 8) % 256, rshift(seqno, 16))
      end
      inject(prefix .. before .. table.concat(seqnos, after .. before) .. after)
    end
    sim:run "10ms"
  end

  it("does not open a unicast connection close to the wraparound", function()
    start()
    inject(encode(outsider, { unicast_data(NEAR_WRAP, true) }))
    sim:run "10ms"
    assert.equal(1, ann.unicast.malformed)
  end)

  it("keeps its invariants when a connection in NAK mode skips a pending ack", function()
    start()
    for _, high in ipairs { 0, 100 } do
      local empty_window = { type = 3, conn = 1, base = 1, epoch = 1, mode = 1, high = high }
      inject(encode(outsider, { header(1025, 1025, empty_window) }))
    end
    sim:run "10ms"
    assert.equal(1, ann.unicast.window_skips)
  end)

  it("keeps the headers of a reassembled message without a body valid", function()
    local PROTOCOL, held, tags = 2900, {}, {}
    local keeper = neap.layer "keeper" { doc = "Holds messages and reads their headers again.",
      headers = { id = PROTOCOL, { "tag", "bytes", "points into the reassembly buffer" } },
      each_up = function(self, m)
        if not self:get(m) then return self:pass_up(m) end
        held[#held + 1] = self:hold(m)
        for index, kept in ipairs(held) do tags[index] = self:get(kept).tag end
      end }
    start(false, nil, neap.stack(function(s)
      return s.extend("lan", { "Test.", s.before("frag", keeper {}) })
    end))
    local sent = { "one", "two", "six" }
    for id, tag in ipairs(sent) do
      -- The encoder does not know the test layer's header. Encode a message without headers, cut
      -- off its header count, and append a count of 1 and the header by hand.
      local body = encode(bob.address, {}):sub(#encode(bob.address) + 1, -3)
      local fields = field.write("bytes", tag)
      for _, n in ipairs { 1, PROTOCOL, PROTOCOL, #fields } do
        body = body .. field.write("i16", n)
      end
      local fragment = { type = "bytes", flags = 0, body = body .. fields,
        headers = { header(4, 52, { id = id, index = 0, count = 1, encoded = true }) } }
      inject((dissect.encode { version = 0x2946, list = true, cluster = "g", dest = ann.address,
        src = bob.address, messages = { fragment } }))
      sim:run "10ms"
    end
    assert.same(sent, tags)
  end)

  -- FRAGMENT starts a message that is never completed, so its seqno never counts as processed.
  -- DISCARDED has an unknown gms type, so its message uses up a seqno and is then dropped.
  local FRAGMENT = header(4, 52, { id = 1, index = 0, count = 2 })
  local DISCARDED = header(12, 55, { type = 99 })

  it("drops unicasts that are 2^21 ahead of an unapplied message #once #slow", function()
    start(false)
    inject(encode(outsider, { FRAGMENT, unicast_data(1, true) }))
    flood(outsider, { DISCARDED, unicast_data(SEQNO) }, 2, 2 ^ 21)
    assert.equal(2, ann.unicast.dropped_out_of_window)
  end)

  it("drops multicasts that are 2^21 ahead of an unapplied message #once #slow", function()
    start(false)
    inject(encode(bob.address, { FRAGMENT, header(41, 78, { type = 1, seqno = 1 }) }))
    flood(bob.address, { DISCARDED, header(41, 78, { type = 1, seqno = SEQNO }) }, 2, 2 ^ 21)
    assert.equal(2, ann.nakack.dropped_out_of_window)
  end)

  it("resets a connection whose window is full of unacknowledged replies #once #slow", function()
    start(false)
    local get_view = header(12, 55, { type = 16 })
    inject(encode(outsider, { get_view, unicast_data(1, true) }))
    flood(outsider, { get_view, unicast_data(SEQNO) }, 2, 2 ^ 19)
    assert.equal(1, ann.unicast.resets)
  end)

  it("bounds the number of pending RSVP acks #once #slow", function()
    local NEAP_ACK_ON_COMPLETION, NEAP_ACK_ON_DELIVERY, OOB = 1, 2, 1
    local function request(ack_on)
      return { header(39, 76, { type = 1, id = 1 }),
        header(1026, 1026, { ack_on = ack_on, number = SEQNO }) }
    end
    start(false)
    ann:on("message", function() neap.sleep "1h" end)
    flood(bob.address, request(NEAP_ACK_ON_DELIVERY), 1, 2 ^ 16)
    inject(encode(bob.address, request(NEAP_ACK_ON_COMPLETION), OOB))
    sim:run "10ms"
    assert.equal(1, ann.rsvp.dropped_acks)
  end)
end)
