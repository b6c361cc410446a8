-- Builds network frames and capture files as byte strings, for decoder specs. Checksums are zero.

local frames = {}

--- Encodes an unsigned integer as `width` big-endian bytes.
local function big(value, width)
  local bytes = {}
  for n = width, 1, -1 do
    bytes[n] = string.char(value % 256)
    value = math.floor(value / 256)
  end
  return table.concat(bytes)
end

frames.big = big

local function little(value, width) return big(value, width):reverse() end

--- Returns a UDP datagram between two ports.
function frames.udp(from, to, data)
  return big(from, 2) .. big(to, 2) .. big(8 + #data, 2) .. "\0\0" .. data
end

--- Returns a TCP segment between two ports. `flags` is 2 for SYN or 16 for ACK (the default).
function frames.tcp(from, to, seq, data, flags)
  return big(from, 2) .. big(to, 2) .. big(seq, 4) .. "\0\0\0\0\80" .. string.char(flags or 16)
    .. "\255\255\0\0\0\0" .. data
end

local LOOPBACK4 = "\127\0\0\1"

--- Returns an IPv4 loopback packet.
---@param options? table fragmentation fields: `id`, `offset` (bytes) and `more`
function frames.ip4(protocol, data, options)
  options = options or {}
  local fragment = (options.offset or 0) / 8 + (options.more and 8192 or 0)
  return "\69\0" .. big(20 + #data, 2) .. big(options.id or 1, 2) .. big(fragment, 2) .. "\64"
    .. string.char(protocol) .. "\0\0" .. LOOPBACK4 .. LOOPBACK4 .. data
end

local LOOPBACK6 = ("\0"):rep(15) .. "\1"

--- Returns an IPv6 loopback packet, with a fragment header if `options` (see ip4) is given.
function frames.ip6(protocol, data, options)
  if options then
    local fragment = options.offset + (options.more and 1 or 0)
    data = string.char(protocol) .. "\0" .. big(fragment, 2) .. big(options.id, 4) .. data
    protocol = 44
  end
  return "\96\0\0\0" .. big(#data, 2) .. string.char(protocol) .. "\64"
    .. LOOPBACK6 .. LOOPBACK6 .. data
end

--- Wraps an IP packet in an Ethernet frame, with a VLAN tag if `tag` is true.
function frames.ethernet(ip, tag)
  local kind = ip:byte() >= 96 and "\134\221" or "\8\0"
  return ("\0"):rep(12) .. (tag and "\129\0\0\5" or "") .. kind .. ip
end

--- Wraps an IPv4 packet in a Linux cooked capture (SLL) header.
function frames.cooked(ip) return ("\0"):rep(14) .. "\8\0" .. ip end

--- Returns a pcap file with link type `link`.
---@param packets table each is a string, or `{ bytes, time = seconds, snapshot = length }`
---@param order? string byte order, "little" (default) or "big"
---@param resolution? string "ns" for nanosecond timestamps
function frames.pcap(link, packets, order, resolution)
  local number = order == "big" and big or little
  local magic = (resolution == "ns" and 0xa1b23c4d or 0xa1b2c3d4)
  local file = { number(magic, 4), number(2, 2), number(4, 2), ("\0"):rep(8), number(65535, 4),
    number(link, 4) }
  for n, packet in ipairs(packets) do
    if type(packet) == "string" then packet = { packet } end
    local kept = packet[1]:sub(1, packet.snapshot)
    file[#file + 1] = number(packet.time or n, 4) .. number(500, 4) .. number(#kept, 4)
      .. number(#packet[1], 4) .. kept
  end
  return table.concat(file)
end

local function block(kind, body)
  body = body .. ("\0"):rep(-#body % 4)
  local len = little(12 + #body, 4)
  return little(kind, 4) .. len .. body .. len
end

--- Returns a pcapng block which says that the first interface has dropped `count` frames so far.
function frames.dropped(count)
  return block(5, ("\0"):rep(12) .. little(5, 2) .. little(8, 2) .. little(count, 8))
end

--- Returns a pcapng file with one interface and nanosecond timestamps.
function frames.pcapng(link, packets)
  local file = {
    block(0x0a0d0d0a, little(0x1a2b3c4d, 4) .. little(1, 2) .. little(0, 2) .. ("\255"):rep(8)),
    block(1, little(link, 2) .. "\0\0" .. little(65535, 4) .. little(9, 2) .. little(1, 2)
      .. "\9\0\0\0" .. ("\0"):rep(4)),
  }
  for n, packet in ipairs(packets) do
    local ticks = n * 1000000000
    file[#file + 1] = block(6, ("\0"):rep(4) .. little(math.floor(ticks / 2 ^ 32), 4)
      .. little(ticks % 2 ^ 32, 4) .. little(#packet, 4) .. little(#packet, 4) .. packet)
  end
  return table.concat(file)
end

return frames
