-- The generated Wireshark dissector must agree with the C decoder on every field. Its pure-Lua
-- reader is tested directly, and the whole dissector is tested in tshark if that is installed.

local Field = require "neap.wire.field"
local build = require "support.build"
local capture_reader = require "neap.wire.capture_reader"
local discovery = require "support.discovery"
local dissect = require "neap.wire.dissect"
local flush_traffic = require "support.flush_traffic"
local frames = require "support.frames"
local generate = require "neap.wire.wireshark.generate"
local golden = require "support.golden"
local random = require "support.random"
local sealing = require "support.sealing"
local wire_format = require "neap.wire.format"

-- Loads the packet decoder from the generated Wireshark dissector, so that it can be tested without
-- Wireshark. FFI integers stand in for Wireshark's Int64.
local function load_reader()
  local text = generate.modules()
    .. "\nreturn require \"neap.wire.wireshark.reader\", require \"neap.wire.wireshark.scalar\"\n"
  local reader, scalar = assert(loadstring(text, "=neap.lua"))()
  local ffi = require "ffi"
  function scalar.wide(low, high)
    return ffi.cast("int64_t", high) * 2LL ^ 32 + ffi.cast("int64_t", low)
  end
  function scalar.add(number, more)
    return Field.exact(ffi.cast("int64_t", number) + more)
  end
  return reader
end

local message_keys = { "type", "flags", "dest", "src", "own_src", "body", "direct",
  "payload_kind", "payload", "payload_fault" }

local function plain_message(message)
  local copy = { headers = {} }
  for _, key in ipairs(message_keys) do copy[key] = message[key] end
  for n, header in ipairs(message.headers) do
    copy.headers[n] = { name = header.name, protocol = header.protocol, class = header.class,
      label = header.label, type_name = header.type_name, fields = header.fields,
      order = header.order, unknown = header.unknown }
  end
  if message.messages then
    copy.messages = {}
    for n, inner in ipairs(message.messages) do copy.messages[n] = plain_message(inner) end
  end
  return copy
end

local function plain(packet)
  local copy = { version = packet.version, list = packet.list, multicast = packet.multicast,
    dest = packet.dest, src = packet.src, cluster = packet.cluster, fault = packet.fault,
    trailing = packet.trailing, messages = {} }
  for n, message in ipairs(packet.messages) do copy.messages[n] = plain_message(message) end
  return copy
end

local function items_of(name)
  local result = {}
  assert(capture_reader.read(golden.text(name .. ".pcap"),
    function(item) result[#result + 1] = item end))
  return result
end

-- Returns a packet's bytes without the length prefix that TCP adds.
local function packet_bytes(item)
  return item.transport == "udp" and item.bytes or item.bytes:sub(5)
end

describe("the Wireshark dissector", function()
  local reader = load_reader()

  it("decodes the golden captures like the C decoder #slow", function()
    for _, name in ipairs(golden.captures) do
      for _, item in ipairs(items_of(name)) do
        if item.packet then
          assert.same(plain(item.packet), plain(reader.packet(packet_bytes(item))))
        elseif item.message then
          assert.same(plain_message(item.message),
            plain_message(assert(reader.bare(item.bytes:sub(5), "empty"))))
        end
      end
    end
  end)

  it("stops at the same message and with the same error on corrupted packets #slow", function()
    local faults = {}
    for _, name in ipairs { "udp-types", "udp-basic", "udp-merge", "udp-nak4" } do
      local items = items_of(name)
      for seed = 1, 300 do
        local rng = random.new(seed)
        local item = items[rng:below(#items) + 1]
        if item.transport == "udp" then
          local bytes = rng:mutated(item.bytes)
          local expected = dissect.packet(bytes)
          local actual = reader.packet(bytes)
          faults[expected.fault or "none"] = true
          assert.same(expected.fault, actual.fault, Field.hex(bytes))
          assert.equal(#expected.messages, #actual.messages)
        end
      end
    end
    for _, fault in ipairs { "none", "short", "length", "value", "header", "type", "address" } do
      assert(faults[fault], fault)
    end
  end)

  it("decodes a flush like the C decoder, also if its packets are corrupted #slow", function()
    local rng, faults = random.new(1), 0
    for _, intact in ipairs(flush_traffic.packets()) do
      assert.same(plain(dissect.packet(intact)), plain(reader.packet(intact)))
      for _ = 1, 50 do
        local bytes = rng:mutated(intact)
        local expected, actual = dissect.packet(bytes), reader.packet(bytes)
        for n, message in ipairs(expected.messages) do
          assert.equal(message.payload_fault, actual.messages[n].payload_fault, Field.hex(bytes))
          faults = faults + (message.payload_fault and 1 or 0)
        end
      end
    end
    assert(faults > 0)
  end)

  -- Returns a packet with an unknown extension header.
  local function unknown_header()
    local bytes = dissect.encode { version = 0x2946, messages = { { type = "bytes", flags = 0,
      body = "hi", headers = { { protocol = 1100, class = 1100, fields = { seq = 5 } } } } } }
    return (bytes:gsub("\4\76\4\76", "\7\231\7\231")) -- Changes both ids from 1100 to 2023.
  end

  it("shows an unknown extension header with its id and bytes", function()
    local message = reader.packet(unknown_header()).messages[1]
    assert.same({ id = 2023, bytes = "0105" }, message.headers[1].fields)
    assert.same(plain_message(dissect.packet(unknown_header()).messages[1]), plain_message(message))
  end)

  local has_tshark = select(2, build.run "command -v tshark") == 0

  local function ethernet(bytes)
    return frames.ethernet(frames.ip4(17, frames.udp(7800, 45588, bytes)))
  end

  -- Returns a packet whose header has integers that a double cannot represent.
  local function big_integers()
    return (dissect.encode { version = 0x2946, messages = { { type = "bytes", flags = 0,
      body = "hi", headers = { { protocol = 1024, class = 1024, fields = { type = 3,
        bytes = 0x7fffffffffffffffLL, received = 2LL ^ 53 + 1, votes = 1 } } } } } })
  end

  local function sealed_packet(len)
    return "\254\1key!" .. "0123456789abcdef" .. ("\0"):rep(len - 22)
  end

  local function mping_request()
    local g = discovery.group("mping", {}, { log = 10 }):join("ann"):run "10ms"
    local bytes = g.sim:log()[1].bytes
    g:close()
    return bytes
  end

  it("is matched by the capture reader in decoding a request of mping", function()
    local items = {}
    assert(capture_reader.read(frames.pcap(1, { ethernet(mping_request()) }),
      function(item) items[#items + 1] = item end))
    assert.same({ "mping", "ann" },
      { items[1].message.headers[1].name, items[1].message.payload[1].name })
  end)

  -- Combines all test packets in one file, because tshark takes a second to start.
  local function all_captures()
    local parts = { golden.text(golden.captures[1] .. ".pcap"):sub(1, 24) }
    for n, name in ipairs(golden.captures) do
      parts[n + 1] = golden.text(name .. ".pcap"):sub(25)
    end
    local others = { ethernet(big_integers()), ethernet(unknown_header()) }
    table.insert(others, ethernet(mping_request()))
    table.insert(others, ethernet(big_integers():rep(3) .. unknown_header())) -- As with offload.
    table.insert(others, ethernet(sealed_packet(100):rep(2) .. sealed_packet(60)))
    for _, bytes in ipairs(flush_traffic.packets()) do table.insert(others, ethernet(bytes)) end
    for _, frame in ipairs(sealing.sample_frames()) do table.insert(others, frame) end
    return table.concat(parts) .. frames.pcap(1, others):sub(25)
  end

  local function unescaped(text)
    return (text:gsub("&(%w+);", { lt = "<", gt = ">", quot = '"', apos = "'", amp = "&" }))
  end

  -- Returns "frame name=value" for each Neap field that tshark shows. LD_PRELOAD is cleared so that
  -- the sanitizer runtime is not loaded into tshark.
  local function tshark_fields(capture)
    local text = build.run(("LC_ALL=C.UTF-8 env -u LD_PRELOAD tshark -X lua_script:%s -r %s "
      .. "-T pdml -J neap 2>/dev/null"):format(build.write("wireshark/neap.lua",
      generate.dissector()), build.write("all.pcap", capture)))
    assert.is_nil(text:find "_ws%.malformed")
    assert.is_nil(text:find "_ws%.lua%.error")
    local result, frame = {}, nil
    for line in text:gmatch "[^\n]+" do
      frame = line:match '<field name="num".- show="(%d+)"' or frame
      local field, value = line:match '<field name="(neap%.[^"]*)".- show="([^"]*)"'
      if field and field ~= "neap.undeclared" then -- That one is an expert info.
        result[#result + 1] = ("%s %s=%s"):format(frame, field, unescaped(value))
      end
    end
    return result
  end

  local function text(value)
    if type(value) == "boolean" then return value and "1" or "0" end
    return wire_format.value({}, value)
  end

  local function add_expected(item, fields)
    local function add(field, value)
      if value ~= nil then fields[#fields + 1] = ("%d neap.%s=%s"):format(item.frame, field,
        text(value)) end
    end
    local function add_message(message)
      local parts = {}
      for n, header in ipairs(message.headers) do parts[n] = wire_format.header({}, header) end
      add("message", ("%s -> %s%s  %s | %s"):format(message.src or "?", message.dest or "all",
        wire_format.flags(message.flags), table.concat(parts, " | "),
        wire_format.body({}, message)))
      add("message.type", message.type)
      add("message.flags", message.flags)
      add("message.dest", message.dest)
      add("message.src", message.src)
      for _, header in ipairs(message.headers) do
        add("header", wire_format.header({}, header))
        local own = header.protocol >= 1024 and not header.unknown and ".own" or ""
        for _, name in ipairs(header.order) do
          add(header.name .. own .. "." .. name, header.fields[name])
        end
      end
      add("body", wire_format.body({}, message))
      for _, inner in ipairs(message.messages or {}) do add_message(inner) end
    end
    if item.len and item.transport ~= "udp" then add("len", item.len) end
    if item.transport ~= "udp" then add("kind", item.kind) end
    if item.version then add("version", wire_format.version(item.version)) end
    add("peer", item.peer)
    if item.sealed then
      add("sealed", item.sealed.kind)
      add("sealed.key_id", item.sealed.key_id)
      add("sealed.session", item.sealed.session)
      add("multicast", item.sealed.multicast)
      add("sealed.counter", item.sealed.counter)
    end
    local packet = item.packet or {}
    if item.packet then
      add("version", wire_format.version(packet.version))
      add("list", packet.list)
      add("multicast", packet.multicast)
      add("dest", packet.dest)
      add("src", packet.src)
      add("cluster", packet.cluster)
    end
    for _, message in ipairs(packet.messages or { item.message }) do add_message(message) end
  end

  it("shows the same fields in tshark as the C decoder finds #slow", function()
    if not has_tshark then pending "tshark is not installed" end
    local capture, expected = all_captures(), {}
    assert(capture_reader.read(capture, function(item) add_expected(item, expected) end))
    local fields = tshark_fields(capture)
    for n, line in ipairs(expected) do
      if line ~= fields[n] then assert.equal(line, fields[n]) end
    end
    assert.equal(#expected, #fields)
    assert(#fields > 10000, #fields)
  end)
end)
