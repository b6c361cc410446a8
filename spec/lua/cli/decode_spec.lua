-- neap decode: capture formats, IP and TCP reassembly, text and JSON output, and the exit status.

local build = require "support.build"
local capture_reader = require "neap.wire.capture_reader"
local cli = require "neap.cli"
local codec = require "support.codec"
local decode = require "neap.cli.decode"
local dissect = require "neap.wire.dissect"
local Field = require "neap.wire.field"
local frames = require "support.frames"
local golden = require "support.golden"
local dkjson = require "dkjson"

local ANN = "4a470000-0000-0001-8000-000000000001"

local function packet(body)
  return (dissect.encode { version = 0x2946, messages = { {
    type = "bytes", flags = 0, src = ANN, body = body, headers = {
      { protocol = 41, class = 78, fields = { type = 1, seqno = 5 } },
      { protocol = 57, class = 60, fields = { cluster = "gold", flag = 0 } },
    } } } })
end

local function fd_sock_connect()
  return (codec.encode_bare { type = "empty", flags = 0, src = ANN, headers = {
    { protocol = 71, class = 93, fields = { type = 3, server = ANN } } } })
end

local function frame_of(bytes) return frames.big(#bytes, 4) .. bytes end

local GREETING = "bela" .. "\41\70\0\7" .. "\4\127\0\0\1\30\120"

local function items(text)
  local result = {}
  local counts = assert(capture_reader.read(text, function(item) result[#result + 1] = item end))
  return result, counts
end

local function bodies(text)
  local decoded, result = items(text), {}
  for n, item in ipairs(decoded) do
    assert.is_nil(item.fault)
    result[n] = item.packet and item.packet.messages[1].body or item.kind
  end
  return result
end

local function udp(body) return frames.udp(7800, 45588, packet(body)) end

describe("neap decode", function()
  it("reads each supported file format and link type", function()
    local ip4, ip6 = frames.ip4(17, udp "four"), frames.ip6(17, udp "six")
    local raw = { ip4, ip6 }
    assert.same({ "four", "six" }, bodies(frames.pcap(101, raw)))
    assert.same({ "four", "six" }, bodies(frames.pcap(101, raw, "big")))
    assert.same({ "four", "six" }, bodies(frames.pcap(101, raw, "little", "ns")))
    assert.same({ "four", "six" }, bodies(frames.pcapng(101, raw)))
    assert.same({ "four", "six" },
      bodies(frames.pcap(1, { frames.ethernet(ip4), frames.ethernet(ip6, true) })))
    assert.same({ "four" }, bodies(frames.pcap(113, { frames.cooked(ip4) })))
    assert.same({ "four" }, bodies(frames.pcap(0, { "\2\0\0\0" .. ip4 })))
  end)

  it("reports timestamps and endpoints", function()
    local decoded = items(frames.pcapng(101, { frames.ip4(17, udp "a"), frames.ip6(17, udp "b") }))
    assert.same({ 0, 1 }, { decoded[1].time, decoded[2].time })
    assert.same({ "127.0.0.1:7800", "[::1]:45588" }, { decoded[1].from, decoded[2].to })
  end)

  it("reassembles IP fragments in any order", function()
    for _, order in ipairs { { 1, 2, 3 }, { 3, 1, 2 }, { 2, 2, 3, 1 } } do
      local datagram = udp(("x"):rep(100))
      local ip4, ip6 = {}, {}
      for n, part in ipairs { { 0, 48 }, { 48, 96 }, { 96, #datagram } } do
        local data = datagram:sub(part[1] + 1, part[2])
        local fragment = { id = 9, offset = part[1], more = part[2] < #datagram }
        ip4[n], ip6[n] = frames.ip4(17, data, fragment), frames.ip6(17, data, fragment)
      end
      local mixed = {}
      for _, n in ipairs(order) do mixed[#mixed + 1], mixed[#mixed + 2] = ip4[n], ip6[n] end
      assert.same({ ("x"):rep(100), ("x"):rep(100) }, bodies(frames.pcap(101, mixed)))
    end
  end)

  local function datagram(bytes)
    return frames.pcap(101, { frames.ip4(17, frames.udp(7800, 45588, bytes)) })
  end

  it("splits a datagram that segmentation offload made of several packets", function()
    assert.same({ "one", "two" }, bodies(datagram(packet "one" .. packet "two")))
    local decoded, counts = items(datagram(packet("full"):rep(63) .. packet "end"))
    assert.same({ 64, 1, 0 }, { counts.packets, counts.frames, counts.broken })
    assert.same({ 1, packet "end" }, { decoded[64].frame, decoded[64].bytes })
  end)

  it("decodes the packets of an offloaded datagram before and after a damaged one", function()
    local damaged = packet("two"):gsub("\3two", "\9two")
    local decoded = items(datagram(packet "one" .. damaged .. packet "six" .. "\41"))
    assert.same({ "one", "length", "six", "short" }, { decoded[1].packet.messages[1].body,
      decoded[2].fault, decoded[3].packet.messages[1].body, decoded[4].fault })
  end)

  it("does not take other trailing bytes for a packet", function()
    local decoded = items(datagram(packet "one" .. "garbage"))
    assert.same({ 1, "trailing" }, { #decoded, decoded[1].fault })
  end)

  it("splits offloaded sealed packets at their session id", function()
    local function sealed(counter, len)
      return "\254\1key!0123456789abcdef" .. frames.big(counter, 8) .. ("x"):rep(len + 16)
    end
    local found = {}
    for n, item in ipairs((items(datagram(sealed(7, 90) .. sealed(8, 90) .. sealed(9, 5))))) do
      found[n] = { item.sealed.counter, item.sealed.len }
    end
    assert.same({ { 7, 90 }, { 8, 90 }, { 9, 5 } }, found)
  end)

  local function flow(parts, seq)
    local packets = {}
    for n, part in ipairs(parts) do
      packets[n] = frames.ip4(6, frames.tcp(7801, 7800, part[1], part[2], part[3]))
    end
    return packets, seq
  end

  it("does not take a DNS query with a cookie for an old version of JGroups", function()
    local query = "\35\69\1\32\0\1\0\0\0\0\0\1\1a\0\0\1\0\1\0\0\41\4\208\0\0\0\0\0\12\0\10\0\8"
      .. "a cookie"
    assert.same({}, bodies(frames.pcap(101, { frames.ip4(17, frames.udp(1024, 53, query)) })))
  end)

  it("reassembles reordered and duplicated TCP segments that split frames", function()
    local text = GREETING .. frame_of(packet "one") .. frame_of "" .. frame_of(packet "two")
      .. "\255\255\255\251"
    local cut = { 3, 17, 40, 90, #text }
    local parts, at = { { 1000, "", 2 } }, 0
    for _, to in ipairs(cut) do
      parts[#parts + 1] = { 1001 + at, text:sub(at + 1, to) }
      at = to
    end
    for _, order in ipairs { { 1, 2, 3, 4, 5, 6 }, { 1, 3, 2, 2, 6, 5, 4 } } do
      local shuffled = {}
      for n, which in ipairs(order) do shuffled[n] = parts[which] end
      assert.same({ "greeting", "one", "keepalive", "two", "close" },
        bodies(frames.pcap(101, (flow(shuffled)))))
    end
  end)

  it("handles wraparound of TCP sequence numbers", function()
    local text = GREETING .. frame_of(packet "one")
    local first = 2 ^ 32 - 20
    assert.same({ "greeting", "one" }, bodies(frames.pcap(101, (flow {
      { first - 1, "", 2 }, { first, text:sub(1, 30) }, { (first + 30) % 2 ^ 32, text:sub(31) },
    }))))
  end)

  it("recognizes an FD_SOCK2 connection by its bare messages", function()
    local decoded = items(frames.pcap(101, (flow {
      { 0, "", 2 }, { 1, GREETING .. frame_of(fd_sock_connect()) } })))
    assert.equal("fd_sock2", decoded[2].transport)
    assert.equal("connect", decoded[2].message.headers[1].type_name)
  end)

  it("resynchronizes in the middle of a connection and after a gap", function()
    local two = frame_of(packet "two")
    local decoded, counts = items(frames.pcap(101, (flow {
      { 500, frame_of(packet "one"):sub(20) }, { 600, two }, { 900, two } })))
    assert.same({ 2, 0 }, { counts.packets, counts.broken })
    assert.equal("two", decoded[2].packet.messages[1].body)
    assert(counts.lost > 0)
  end)

  it("skips unrelated TCP connections", function()
    local _, counts = items(frames.pcap(101, (flow {
      { 0, "", 2 }, { 1, "GET / HTTP/1.1\r\n\r\n" }, { 19, "more" } })))
    assert.same({ 0, 3 }, { counts.packets, counts.kinds.other })
  end)

  it("reports why a packet cannot be decoded", function()
    local good = packet "one"
    local _, last = good:find("\0\57\0\60", 1, true)
    local bad = good:sub(1, last - 1) .. "\99" .. good:sub(last + 1) -- Sets an unknown class id.
    local decoded, counts = items(frames.pcap(101, { frames.ip4(17, frames.udp(1, 2, bad)) }))
    assert.equal("header", decoded[1].fault)
    assert.equal(1, counts.broken)
    local lines = table.concat(decode.lines(decoded[1], {}), "\n")
    assert(lines:find("CANNOT BE DECODED: header", 1, true), lines)
  end)

  local function run(text, ...)
    local path = build.write("decode.pcap", text)
    local out, write, err = {}, io.write, io.stderr
    io.write = function(...) -- luacheck: ignore 122
      for _, part in ipairs { ... } do out[#out + 1] = part end
      return true
    end
    io.stderr = { write = function() end } -- luacheck: ignore 122
    local ok, code = pcall(cli.main, { "decode", path, ... })
    io.write, io.stderr = write, err -- luacheck: ignore 122
    assert(ok, code)
    return code, table.concat(out)
  end

  it("exits with 0 on success, 1 for a malformed packet and 2 for a usage error #slow", function()
    assert.equal(0, (run(golden.text "udp-types.pcap")))
    assert.equal(0, (run(datagram "no packet")))
    assert.equal(1, (run(datagram(packet("damaged"):sub(1, -2)))))
    assert.equal(1, (run(datagram(packet "truncated file"):sub(1, -2))))
    assert.equal(2, (run "no capture"))
    assert.equal(2, (run(golden.text "udp-types.pcap", "--xml")))
  end)

  it("prints member names, header types and payloads", function()
    local _, text = run(golden.text "udp-basic.pcap")
    for _, line in ipairs {
      "A -> all OOB|DONT_BUNDLE  ping request cluster=gold initial=true",
      "nakack msg seqno=1", "view_digest: bits=17 view=A|1[A B]",
      "join_rsp: bits=3 view=A|2[A B C]", "rsvp request id=0", "B -> A OOB  gms join_req",
      "0 could not be decoded",
    } do
      assert(text:find(line, 1, true), line)
    end
  end)

  it("prints the merge view in a join response of JGroups 5.5.9", function()
    local hex = "294900000003001102000000000000000200000000000000020200000000000000010000"
      .. "0000000000010002000c0037020000010039003c000473686f70000000006f010a0200000000000000010000"
      .. "0000000000010107000302000000000000000100000000000000010200000000000000020000000000000002"
      .. "0200000000000000030000000000000003000200000000000000000005000200000001000200000000000000"
      .. "06000100020003000000"
    local bytes = hex:gsub("..", function(byte) return string.char(tonumber(byte, 16)) end)
    local status, text = run(datagram(bytes))
    assert.equal(0, status)
    assert.matches("join_rsp: bits=10 merge_view=%S+|7", text)
  end)

  it("prints JSON that agrees with the golden data #slow", function()
    for _, name in ipairs { "tcp-state", "udp-types", "udp-merge" } do
      local _, text = run(golden.text(name .. ".pcap"), "--json")
      local records, n = golden.records(name .. ".jsonl"), 0
      for line in text:gmatch "[^\n]+" do
        n = n + 1
        local item = assert(dkjson.decode(line, 1, dkjson.null))
        assert.same({ records[n].frame, records[n].from }, { item.frame, item.from })
        local messages = item.packet and item.packet.messages or { item.message }
        for m, message in ipairs(messages) do
          for h, header in ipairs(message.headers) do
            assert.equal(records[n].messages[m].headers[h].protocol, header.protocol)
          end
        end
      end
      assert.equal(#records, n)
    end
  end)

  it("does not raise errors on corrupted captures", function()
    local random = require "support.random"
    local text = golden.text "tcp-discard.pcap"
    for seed = 1, 40 do
      local rng = random.new(seed)
      local broken = text:sub(1, 24) .. rng:mutated(text:sub(25, 4000))
      assert(capture_reader.read(broken, function(item) decode.lines(item, {}) end))
    end
    assert.equal("string", type(Field.hex(text:sub(1, 4))))
  end)
end)

describe("hostile captures #once", function()
  -- Each of these took time that grew with the square of the number of frames.
  local function timed(read, packets)
    local capture, start = frames.pcap(101, packets), os.clock()
    local result = read(capture)
    assert(os.clock() - start < 3, "decoding took too long")
    return result
  end

  local function segment(seq, data, flags)
    return frames.ip4(6, frames.tcp(1, 2, seq, data, flags))
  end

  it("have many TCP segments behind a gap #slow", function()
    local packets = { segment(0, "", 2), segment(1, GREETING) }
    for n = 1, 40000 do packets[n + 2] = segment(100 + n, "\255") end
    packets[#packets + 1] = segment(50000, frame_of(packet "end"))
    assert.same({ "greeting", "end" }, timed(bodies, packets))
  end)

  it("have a long TCP frame in many segments #slow", function()
    local packets = { segment(0, "", 2) }
    -- Frames that differ in only a few bytes would collide in the string table of luajit2.
    local words = { "\41" }
    for n = 1, 5e5 do words[n + 1] = bit.tohex(n * 40503 % 2 ^ 32) end
    local flow = GREETING .. frame_of(table.concat(words)) .. frame_of(packet "end")
    for at = 1, #flow, 200 do packets[#packets + 1] = segment(at, flow:sub(at, at + 199)) end
    local decoded = timed(items, packets)
    assert.same({ 3, 4e6 + 1, "end" },
      { #decoded, decoded[2].len, decoded[3].packet.messages[1].body })
  end)

  it("have many IP fragments of one datagram #slow", function()
    local datagram, packets = frames.udp(1, 2, packet "whole"), {}
    for n = 1, 15000 do
      packets[n] = frames.ip4(17, "12345678", { offset = 800 + n % 4000 * 8, more = true })
    end
    packets[#packets + 1] = frames.ip4(17, datagram:sub(17), { offset = 16 })
    packets[#packets + 1] = frames.ip4(17, datagram:sub(1, 16), { more = true })
    assert.same({ "whole" }, timed(bodies, packets))
  end)

  it("have terminal sequences in the names of members and groups #slow", function()
    local merge
    for _, header in ipairs(dissect.headers()) do
      if header.name == "merge" then merge = merge or header end
    end
    local function announcement(name)
      return frames.ip4(17, frames.udp(1, 2, (dissect.encode { version = 0x2946, list = true,
        src = ANN, cluster = name, messages = { { type = "empty", flags = 0, headers = {
          { protocol = merge.protocol, class = merge.class,
            fields = { type = 0, name = name } } } } } })))
    end
    local path = build.write("escape.pcap", frames.pcap(101, { announcement "\27[2J\n\194\155" }))
    for _, option in ipairs { "", "--json", "--ladder" } do
      local text = build.run(("%s decode %s %s"):format(build.neap, option, path))
      assert.matches("[2J", text, 1, true)
      assert.is_nil(text:find "[\27\155]", option)
    end
  end)
end)

describe("sealed packets", function()
  it("are shown with their key id, session and counter", function()
    local decoded, counts = items(frames.pcap(1, require("support.sealing").sample_frames()))
    assert.same({ 3, 0, 0 }, { counts.packets, counts.broken, counts.kinds.other })
    assert.matches("udp .* sealed multicast key=3f2a9c1e session=07000000 counter=70000$",
      decode.lines(decoded[1], {})[1])
    assert.matches("sealed handshake .* counter=2$", decode.lines(decoded[2], {})[1])
    assert.matches("fd_sock2 .* sealed bare .* counter=3$", decode.lines(decoded[3], {})[1])
  end)
end)
