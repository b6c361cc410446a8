-- `neap decode` and `neap report` on captures of JGroups versions that Neap cannot read.

local build = require "support.build"
local capture_reader = require "neap.wire.capture_reader"
local dissect = require "neap.wire.dissect"
local frames = require "support.frames"
local has = require("support.expect").has

local UUID = "\2" .. ("\165"):rep(16)
local ADDRESS = "\4\127\0\0\1\30\120"
local SHOP = "\0\4shop"

local function version(major, minor, micro)
  return frames.big((major * 32 + minor) * 64 + micro, 2)
end

-- A heartbeat. Only JGroups 5 has a message type, and the ids of the transport header vary.
local function single(message_type, ids)
  return "\2" .. message_type .. "\2\0\0" .. UUID .. "\0\2" .. "\0\20\0\62" .. ids .. SHOP
end
local LIST = "\3\1" .. UUID .. SHOP .. "\0\0\0\1" .. "\0\2\0\0\0\0\0"

local PACKETS = {
  { "3.2.13", version(3, 2, 13) .. single("", "\0\21\0\54") },
  { "3.6.20", version(3, 6, 20) .. single("", "\0\75\0\56") },
  { "4.2.30", version(4, 2, 30) .. single("", "\0\57\0\60") },
  { "4.2.30", version(4, 2, 30) .. LIST },
  { "5.0.0", version(5, 0, 0) .. single("\0\2", "\0\57\0\60") },
  { "5.3.7", version(5, 3, 7) .. LIST },
  { "6.0.0", version(6, 0, 0) .. single("", "\0\57\0\60") },
}
local SUPPORTED = dissect.encode { version = 5 * 2048 + 3 * 64 + 8, messages = { {
  type = "bytes", flags = 0, src = "4a470000-0000-0001-8000-000000000001", body = "new",
  headers = { { protocol = 57, class = 60, fields = { cluster = "gold", flag = 0 } } } } } }

local function udp(bytes) return frames.ip4(17, frames.udp(7800, 7801, bytes)) end
local function tcp(seq, bytes, flags)
  return frames.ip4(6, frames.tcp(7801, 7800, seq, bytes, flags))
end
local function framed(bytes) return frames.big(#bytes, 4) .. bytes end

-- Returns the fault of each item, and the explanation.
local function read(packets)
  local faults = {}
  local counts = assert(capture_reader.read(frames.pcap(101, packets),
    function(item) table.insert(faults, item.fault or "none") end))
  return table.concat(faults, " "), capture_reader.explain_versions(counts.unsupported)
end

local function explanation(versions)
  return ("cannot decode the packets of JGroups %s: Neap supports only JGroups 5, from 5.3.8 on")
    :format(versions)
end

describe("a capture of an unsupported version", function()
  it("is recognized over UDP, and in the middle of a TCP connection", function()
    for _, case in ipairs(PACKETS) do
      assert.same({ "version", explanation(case[1]) }, { read { udp(case[2]) } })
      assert.same({ "version", explanation(case[1]) }, { read { tcp(500, framed(case[2])) } })
    end
  end)

  it("is recognized by a greeting, with or without the length of its address", function()
    for _, case in ipairs { { PACKETS[1], ADDRESS }, { PACKETS[3], "\0\7" .. ADDRESS } } do
      local name, packet = unpack(case[1])
      local greeting = "bela" .. packet:sub(1, 2) .. case[2]
      assert.same({ "version", explanation(name) }, { read { tcp(0, "", 2), tcp(1, greeting) } })
      assert.same({ "version version", explanation(name) },
        { read { tcp(0, "", 2), tcp(1, greeting .. framed(packet)) } })
    end
  end)

  it("is not seen in NTP or DNS packets that start like one", function()
    local query = "\32\158\1\0\0\1\0\0\0\0\0\0\7example\3org\0\0\1\0\1"
    local ntp = "\35" .. ("\0"):rep(47)
    assert.is_nil(select(2, read { udp(ntp), udp(query), udp(SUPPORTED) }))
  end)

  it("is not seen in a later version that has the same format", function()
    assert.same({ "none" }, { read { udp(version(6, 1, 0) .. SUPPORTED:sub(3)) } })
  end)

  local function run(command, packets, options)
    local path = build.write("versions.pcap", frames.pcap(101, packets))
    local text, status = build.run(("%s %s %s %s"):format(build.neap, command, path, options or ""))
    assert.equal(1, select(2, text:gsub("supports only", "")), text)
    return text, status
  end

  it("makes report fail with the version as the reason #once", function()
    local text, status = run("report", { udp(PACKETS[4][2]), udp(PACKETS[3][2]) })
    has(text, "versions.pcap: " .. explanation "4.2.30")
    assert.equal(2, status)
  end)

  it("is explained once, beside the packets of a supported version #once #slow", function()
    local mixed = { udp(PACKETS[5][2]), udp(SUPPORTED), udp(PACKETS[4][2]), udp(PACKETS[3][2]) }
    local expected = explanation "4.2.30, 5.0.0"
    has(run("decode", mixed), expected, "4 packets in 4 frames, 3 could not be decoded")
    has(run("decode", mixed, "--json"), expected, '"fault":"version"')
    has(run("decode", mixed, "--ladder"), expected)
    has(run("report", mixed), expected, "1 packet of")
    has(run("report", mixed, "--group shop"), expected)
  end)
end)
