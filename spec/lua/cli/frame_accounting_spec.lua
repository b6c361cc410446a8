-- `neap decode` and `neap report` count every frame of a capture under the right kind.

local build = require "support.build"
local capture_reader = require "neap.wire.capture_reader"
local dissect = require "neap.wire.dissect"
local frames = require "support.frames"
local has = require("support.expect").has
local random = require "support.random"

local GREETING = "bela\41\70\0\7\4\127\0\0\1\30\120"
local QUERY = "\1\0\0\1\0\0\0\0\0\0\7example\3org\0\0\1\0\1" -- DNS, after its id.
local FIN, SYN = 17, 2

local function packet(body)
  return (dissect.encode { version = 0x2946, messages = { {
    type = "bytes", flags = 0, src = "4a470000-0000-0001-8000-000000000001", body = body,
    headers = { { protocol = 57, class = 60, fields = { cluster = "gold", flag = 0 } } } } } })
end

local function udp(bytes, port) return frames.ip4(17, frames.udp(port or 7800, 7801, bytes)) end
local function framed(bytes) return frames.big(#bytes, 4) .. bytes end
local function tcp(port, seq, bytes, flags)
  return frames.ip4(6, frames.tcp(port, 7800, seq, bytes, flags))
end

-- Returns the three fragments of a UDP datagram.
local function split(ip, id, bytes, port)
  local datagram, list = frames.udp(port or 7800, 7801, bytes), {}
  for n, at in ipairs { 0, 64, 128 } do
    list[n] = ip(17, datagram:sub(at + 1, n < 3 and at + 64 or -1),
      { id = id, offset = at, more = n < 3 })
  end
  return list
end

local function letters(ip, id, letter) return split(ip, id, packet(letter:rep(150))) end

-- Returns the first and last letter of each body, the kinds that have frames, and all counts.
local function read(packets, link)
  local bodies, kinds = {}, {}
  local counts = assert(capture_reader.read(frames.pcap(link or 101, packets), function(item)
    local body = item.packet and not item.fault and item.packet.messages[1].body
    if body then table.insert(bodies, body:sub(1, 1) .. body:sub(-1)) end
  end))
  for kind, count in pairs(counts.kinds) do kinds[kind] = count > 0 and count or nil end
  return table.concat(bodies, " "), kinds, counts
end

local function check(bodies, kinds, packets, link)
  local found_bodies, found_kinds, counts = read(packets, link)
  assert.same({ bodies, kinds }, { found_bodies, found_kinds })
  return counts
end

local function at(time, bytes) return { bytes, time = time } end
local function cut(len, bytes) return { bytes, snapshot = len } end

describe("the frames of a capture", function()
  for name, case in pairs { IPv4 = { frames.ip4, 30 }, IPv6 = { frames.ip6, 60 } } do
    local ip, timeout = case[1], case[2]
    local a, b = letters(ip, 7, "a"), letters(ip, 7, "b")

    it("expire as fragments of " .. name, function()
      check("aa", { group = 3 }, { at(0, a[1]), at(1, a[2]), at(timeout, a[3]) })
      check("", { fragments = 3 }, { at(0, a[1]), at(1, a[2]), at(timeout + 1, a[3]) })
      check("bb", { fragments = 2, group = 3 },
        { a[2], a[3], at(99, b[1]), at(99, b[2]), at(99, b[3]) })
    end)

    it("start another datagram of " .. name .. " if they contradict its fragments", function()
      check("bb", { fragments = 2, group = 3 }, { a[1], a[3], b[1], b[2], b[3] })
      check("aa bb", { group = 6 }, { a[1], a[2], a[3], b[3], b[2], b[1] })
    end)

    it("are truncated wherever the snapshot length cuts " .. name, function()
      for len = 1, #a[1] - 1, 3 do
        assert(check("", { truncated = 2 }, { cut(len, a[1]), cut(len, letters(ip, 8, "a")[2]) })
          .has_gaps)
      end
    end)
  end

  it("expire after 64 other IPv4 fragments of their source", function()
    for others, bodies in pairs { [63] = "aa", [64] = "" } do
      local a = letters(frames.ip4, 0, "a")
      local packets = { at(0, a[1]), at(0, a[2]) }
      for id = 1, others do
        packets[id + 2] = at(0, frames.ip4(1, "icmp", { id = id, offset = 8 }))
      end
      table.insert(packets, at(0, a[3]))
      check(bodies, { other = others, [bodies == "" and "fragments" or "group"] = 3 }, packets)
    end
  end)

  it("are reassembled for each interface", function()
    local function on(index, ip)
      return "\8\0\0\0" .. frames.big(index, 4) .. ("\0"):rep(12) .. ip
    end
    local a, b = letters(frames.ip4, 1, "a"), letters(frames.ip4, 1, "b")
    check("bb aa", { group = 6 },
      { on(1, a[1]), on(2, b[1]), on(2, b[2]), on(2, b[3]), on(1, a[2]), on(1, a[3]) }, 276)
  end)

  it("leave losses unknown only if a filter has dropped the fragments", function()
    local a = letters(frames.ip4, 1, "a")
    assert.is_true(check("", { fragments = 1 }, { a[1] }).has_gaps)
    assert.is_false(check("", { fragments = 2 }, { a[1], a[3] }).has_gaps)
  end)

  it("are read behind LOOP, NFLOG, and VLAN tags in cooked headers", function()
    local ip, tag = udp(packet "a"), "\0\5\8\0"
    local size = frames.big(4 + #ip, 2)
    for _, case in ipairs {
      { 108, "\0\0\0\2" },
      { 113, ("\0"):rep(14) .. "\129\0" .. tag },
      { 276, "\129\0" .. ("\0"):rep(18) .. tag },
      { 239, "\2\0\0\0" .. "\0\5\0\10x\0\0\0" .. size .. "\0\9" },
      { 239, "\2\0\0\0" .. "\5\0\10\0x\0\0\0" .. size:reverse() .. "\9\0" },
    } do
      check("aa", { group = 1 }, { case[2] .. ip }, case[1])
    end
    check("", { other = 1 }, { ("\0"):rep(12) .. "\8\6" .. ("\0"):rep(28) }, 1) -- ARP
  end)

  it("are damaged packets if they start like one, or go between known endpoints", function()
    assert.equal(1, check("", { group = 1 }, { udp(packet("a"):sub(1, 12)) }).broken)
    assert.equal(1, check("aa", { group = 2, other = 1 },
      { udp(packet "a"), udp "garbage", udp("garbage", 53) }).broken)
  end)

  it("are of another protocol whatever the id of a DNS query", function()
    local packets = { udp(("\0"):rep(100)), udp("\254\1" .. QUERY .. QUERY) }
    for high = 0, 255 do table.insert(packets, udp(string.char(high, 70) .. QUERY)) end
    check("", { other = #packets }, packets)
  end)

  it("show a TCP packet that is missing at the end, or a greeting at the start", function()
    local a = framed(packet "a")
    assert.equal(#a, check("", { group = 4 }, { tcp(1, 0, "", SYN), tcp(1, 1, GREETING),
      tcp(1, 16 + #a, "", FIN), tcp(1, 17 + #a, "") }).lost)
    assert.equal(15, check("aa", { group = 2 }, { tcp(1, 0, "", SYN), tcp(1, 16, a) }).lost)
  end)

  it("add up in any mixture of traffic", function()
    -- Each returns the frames of one conversation, its whole packets, and the expected kinds.
    local conversations = {
      function(id, ip) return letters(ip, id, "a"), 1, { group = 3 } end,
      function(id, ip, rng)
        local list = letters(ip, id, "a")
        table.remove(list, 1 + rng:below(3))
        return list, 0, { fragments = 2 }
      end,
      function(id, ip)
        local a = letters(ip, id, "a")
        return { a[1], a[1], a[2], a[2], a[3], a[3] }, 1, { group = 3, duplicate = 3 }
      end,
      function(id, ip, rng)
        return { unpack(split(ip, id, rng:text(2) .. QUERY:rep(9), 53), 1, 1 + rng:below(3)) }, 0
      end,
      function(_, _, rng) return { cut(rng:below(60), udp(packet "a")) }, 0, { truncated = 1 } end,
      function(id, _, rng) -- Another protocol with lengths, which is captured in part.
        local data = framed("\0\3" .. rng:text(40))
        return { tcp(id, 9, data), cut(60, tcp(id, 55, data)), tcp(id, 500, data) }, 0
      end,
      function(id, _, rng) -- One of three segments of a packet is lost.
        local a, list = framed(packet(("a"):rep(99))), { tcp(id, 0, "", SYN), tcp(id, 1, GREETING) }
        for from = 1, #a, 50 do table.insert(list, tcp(id, 15 + from, a:sub(from, from + 49))) end
        table.remove(list, 3 + rng:below(3))
        table.insert(list, tcp(id, 16 + #a, a))
        return list, 1, { group = 3, segments = 2 }
      end,
    }
    for seed = 1, 20 do
      local rng, lists, whole, expected = random.new(seed), {}, 0, {}
      for id = 1, 8 do
        local ip = rng:below(2) == 0 and frames.ip4 or frames.ip6
        local list, count, kinds = conversations[1 + rng:below(#conversations)](id, ip, rng)
        lists[id], whole = list, whole + count
        for kind, n in pairs(kinds or { other = #list }) do
          expected[kind] = (expected[kind] or 0) + n
        end
      end
      local packets = {}
      while lists[1] do
        local index = 1 + rng:below(#lists)
        local frame = table.remove(lists[index], 1)
        table.insert(packets, type(frame) == "string" and at(0, frame) or frame)
        if not lists[index][1] then table.remove(lists, index) end
      end
      local bodies, kinds = read(packets)
      assert.same({ ("aa"):rep(whole, " "), expected }, { bodies, kinds }, "seed " .. seed)
    end
  end)

  it("take bounded memory as fragments #slow #once", function()
    local path, filler = build.write("fragments.pcap", ""), ("x"):rep(60000)
    local file = assert(io.open(path, "wb"))
    file:write(frames.pcap(101, {}))
    for id = 1, 1000 do
      local fragment = frames.ip6(17, id .. filler, { id = id, offset = 8, more = true })
      file:write(frames.pcap(101, { fragment }):sub(25))
    end
    file:write(frames.pcap(101, { udp(packet "a") }):sub(25))
    file:close()
    collectgarbage()
    local before, growth = collectgarbage "count", nil
    local counts = assert(capture_reader.read_file(path, function()
      collectgarbage()
      growth = collectgarbage "count" - before
    end))
    os.remove(path)
    assert.equal(1000, counts.kinds.fragments)
    assert(growth < 20 * 1024, growth)
  end)

  it("give each command the same summary, warning and status #slow #once", function()
    local good, dns = udp(packet "a"), udp("id" .. QUERY, 53)
    for _, case in ipairs {
      { 101, { good, dns }, 0, "frames: 1 of Neap or JGroups, 1 of other protocols\n" },
      { 101, { good, letters(frames.ip6, 1, "a")[1] }, 1, "1 of incomplete datagrams", "on ports" },
      { 101, { good, cut(30, good) }, 1, "1 truncated", "larger snapshot length" },
      { 127, { good }, 1, "frames: 1 of an unknown link type", "link type 127" },
    } do
      local path = build.write("accounting.pcap", frames.pcap(case[1], case[2]))
      for _, command in ipairs { "decode", "decode --json", "decode --ladder", "report" } do
        local text, status = build.run(("%s %s %s"):format(build.neap, command, path))
        has(text, unpack(case, 4))
        local needs_packets = command == "report" or command == "decode --ladder"
        assert.equal(case[1] == 127 and needs_packets and 2 or case[3], status, text)
      end
    end
  end)
end)
