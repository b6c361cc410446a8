-- Reassembly of UDP datagrams and TCP flows from captured frames.
--
-- Supports Ethernet and Linux cooked frames (with VLAN tags), raw IP, BSD loopback and NFLOG, and
-- fragmented IPv4 (RFC 791) and IPv6 (RFC 8200). Checksums are not verified.
--
-- Buffering is limited. Beyond FRAGMENT_BYTES_MAX, the oldest datagram is discarded. Beyond
-- PENDING_MAX out-of-order bytes in a TCP flow, its first gap is skipped.

local Heap = require "neap.base.heap"

local inet = {}
inet.__index = inet

local FRAGMENT_BYTES_MAX, PENDING_MAX = 16 * 1024 * 1024, 4 * 1024 * 1024
local FRAGMENT_OVERHEAD = 512 -- Roughly the bytes of bookkeeping for a datagram of one fragment.
-- Linux's defaults for ipfrag_time and ip6frag_time (seconds), and for ipfrag_max_dist: the number
-- of fragments from one source after which a datagram that has made no progress counts as lost.
local IP4_LIMITS = { time = 30, distance = 64 }
local IP6_LIMITS = { time = 60, distance = math.huge }
local TCP, UDP, FIN, SYN, RST = 6, 17, 1, 2, 4
local HEADER_BYTES = { [TCP] = 20, [UDP] = 8 }

local function u16(text, at)
  local high, low = text:byte(at, at + 1)
  return low and high * 256 + low or 0
end

local function u32(text, at)
  return u16(text, at) * 65536 + u16(text, at + 2)
end

-- Returns an entry of `links` for a header with an EtherType, given the positions of that and of
-- the payload.
local function with_ether_type(type_at, payload_at)
  return function(bytes)
    local kind, at = u16(bytes, type_at), payload_at
    while kind == 0x8100 or kind == 0x88a8 do kind, at = u16(bytes, at + 2), at + 4 end
    return (kind == 0x0800 or kind == 0x86dd or at > #bytes) and at or nil
  end
end

-- By link-layer type, a function that returns the position of the IP packet in a frame, or nil if
-- the frame carries another protocol. The position is past the end of a frame that is too short.
local links = {
  [1] = with_ether_type(13, 15), -- LINKTYPE_ETHERNET
  [113] = with_ether_type(15, 17), -- LINKTYPE_LINUX_SLL
  [276] = with_ether_type(1, 21), -- LINKTYPE_LINUX_SLL2
  [239] = function(bytes) -- LINKTYPE_NFLOG: attributes with a length and a type, in host order
    local at, is_little = 5, bytes:byte(7) ~= 0
    while true do
      local head = bytes:sub(at, at + 3)
      if is_little then head = head:sub(1, 2):reverse() .. head:sub(3):reverse() end
      if #head < 4 or u16(head, 3) == 9 then return at + 4 end -- NFULA_PAYLOAD
      at = at + math.max(4, math.ceil(u16(head, 1) / 4) * 4)
    end
  end,
}
for _, loopback in ipairs { 0, 108 } do links[loopback] = function() return 5 end end
for _, raw in ipairs { 12, 14, 101, 228, 229 } do links[raw] = function() return 1 end end

local function ip4_text(bytes, at)
  return ("%d.%d.%d.%d"):format(bytes:byte(at, at + 3))
end

-- Formats an IPv6 address in brackets, abbreviating the longest run of zero groups (RFC 5952).
local function ip6_text(bytes, at)
  local groups = {}
  for n = 1, 8 do groups[n] = ("%x"):format(u16(bytes, at + 2 * n - 2)) end
  local text = ":" .. table.concat(groups, ":") .. ":"
  for run = 8, 2, -1 do
    local zeros = ":" .. ("0:"):rep(run)
    local first, last = text:find(zeros, 1, true)
    if first then
      text = text:sub(1, first) .. ":" .. text:sub(last + 1)
      break
    end
  end
  text = text:gsub("^:(%x)", "%1"):gsub("(%x):$", "%1")
  return "[" .. text .. "]"
end

--- Creates a reassembler. Each callback receives a flow, which describes one direction of traffic
--- with the fields `from` and `to` ("address:port"). For TCP it is the same table in every call,
--- and also has `key` (both addresses), `from_start` (whether the SYN was captured), and the
--- numbers of its `whole_frames` and `cut_frames`. The reassembler's `flows` lists the TCP flows.
---
---     udp(flow, bytes, frame, count, missing)    a datagram of `count` frames, or only its start
---                                                if `missing` is "truncated" or "fragments"
---     tcp(flow, bytes, frame, count, after_gap)  the next bytes, from `count` whole frames;
---                                                after_gap is also true at the start
---     lost(flow, count)                          this many bytes of the flow are missing
---     skipped(kind, count, frame)                frames whose protocol cannot be told; `kind` is
---                                                a wire.FrameKind, or false if they are malformed
---@param callbacks { udp: function, tcp: function, lost: function, skipped: function }
---@return table reassembler
function inet.new(callbacks)
  return setmetatable({ callbacks = callbacks, datagrams = {}, queue = { first = 1, last = 0 },
    fragment_bytes = 0, sources = setmetatable({}, { __mode = "v" }), flows = {} }, inet)
end

-- Returns the signed distance between two TCP sequence numbers, allowing for wraparound.
local function distance(from, to)
  local d = (to - from) % 2 ^ 32
  return d >= 2 ^ 31 and d - 2 ^ 32 or d
end

-- Delivers buffered segments until the next gap. Positions in a flow do not wrap around.
local function advance(self, flow, frame)
  while flow.pending[1] and flow.pending[1].at <= flow.next do
    local segment = flow.pending[1]
    local bytes = segment.bytes:sub(math.min(flow.next - segment.at, #segment.bytes) + 1)
    flow.pending:remove(segment)
    flow.pending_bytes = flow.pending_bytes - #segment.bytes
    if #bytes > 0 then
      flow.next = flow.next + #bytes
      self.callbacks.tcp(flow, bytes, frame, segment.count, flow.after_gap)
      flow.after_gap = false
    end
  end
end

-- Reports the first gap as lost and resumes at the buffered segment after it.
local function skip_gap(self, flow, frame)
  self.callbacks.lost(flow, flow.pending[1].at - flow.next)
  flow.next, flow.after_gap = flow.pending[1].at, true
  advance(self, flow, frame)
end

local function tcp(self, from, to, bytes, frame, count, missing)
  local source, target = u16(bytes, 1), u16(bytes, 3)
  local seq, offset, flags = u32(bytes, 5), math.floor(bytes:byte(13) / 16) * 4, bytes:byte(14)
  local syn = bit.band(flags, SYN) ~= 0
  if offset < 20 then return end
  from, to = ("%s:%d"):format(from, source), ("%s:%d"):format(to, target)
  local key = from .. " " .. to
  local flow = self.flows[key]
  if syn or not flow then
    flow = { from = from, to = to, key = key, pending = Heap(), pending_bytes = 0,
      next = seq + (syn and 1 or 0), after_gap = true, from_start = syn, sent = 0,
      whole_frames = 0, cut_frames = 0 }
    self.flows[key] = flow
    self.flows[#self.flows + 1] = flow
  end
  local data, at = bytes:sub(offset + 1), flow.next + distance(flow.next, seq)
  local counter = missing and "cut_frames" or "whole_frames"
  flow[counter] = flow[counter] + count
  -- A segment without data still shows how much was sent before it, up to the end of the flow.
  if not flow.has_ended and bit.band(flags, RST) == 0 then flow.sent = math.max(flow.sent, at) end
  if bit.band(flags, FIN) ~= 0 then flow.has_ended = true end
  if #data == 0 then return end
  flow.pending:add { at = at, bytes = data, count = missing and 0 or count }
  flow.pending_bytes = flow.pending_bytes + #data
  advance(self, flow, frame)
  while flow.pending_bytes > PENDING_MAX do skip_gap(self, flow, frame) end
end

local function udp(self, from, to, bytes, frame, count, missing)
  local flow = { from = ("%s:%d"):format(from, u16(bytes, 1)),
    to = ("%s:%d"):format(to, u16(bytes, 3)) }
  local len = u16(bytes, 5)
  -- With segmentation offload, the captured length field can be 0.
  local last = len >= 8 and math.min(len, #bytes) or #bytes
  self.callbacks.udp(flow, bytes:sub(9, last), frame, count, missing or last < len and "truncated")
end

local function transport(self, protocol, from, to, bytes, frame, count, missing)
  if not HEADER_BYTES[protocol] then return end
  if #bytes < HEADER_BYTES[protocol] then return self.callbacks.skipped(missing, count) end
  local receive = protocol == UDP and udp or tcp
  receive(self, from, to, bytes, frame, count, missing)
end

-- Passes a datagram on, once: all of it, or else the part before its first gap.
local function deliver(self, datagram, frame)
  if datagram.is_delivered then return end
  datagram.is_delivered = true
  local missing = datagram.is_cut and "truncated" or datagram.len ~= datagram.total and "fragments"
  transport(self, datagram.protocol, datagram.from, datagram.to, table.concat(datagram.chunks),
    frame, datagram.count, missing)
end

-- Discards the oldest datagrams until at most `limit` bytes are held.
local function trim_datagrams(self, limit)
  local queue = self.queue
  while self.fragment_bytes > limit do
    local oldest = queue[queue.first]
    queue[queue.first], queue.first = nil, queue.first + 1
    self.fragment_bytes = self.fragment_bytes - oldest.held
    if self.datagrams[oldest.key] == oldest then self.datagrams[oldest.key] = nil end
    deliver(self, oldest)
  end
end

-- Tests whether a fragment belongs to a datagram with the same id, because ids are reused.
local function belongs_to(datagram, fragment, frame, limits)
  if math.abs(frame.time - datagram.time) > limits.time then return false end
  if datagram.source.count - datagram.source_count > limits.distance then return false end
  local known = datagram.pieces[fragment.at]
  -- A capture that does not name its interfaces repeats fragments, even after the last one.
  if datagram.is_delivered then return known == fragment.bytes and fragment.at > 0 end
  return not known or known == fragment.bytes
end

-- Stores a fragment, and delivers its datagram if that is now complete. As in Linux, overlapping
-- fragments never complete one.
local function add_fragment(self, protocol, from, to, fragment, frame, limits)
  -- A capture of several interfaces has their frames in batches, so each is reassembled alone.
  local origin = ("%s %s %s"):format(from, frame.interface, frame.direction)
  local key = ("%s %s %d %d"):format(origin, to, protocol, fragment.id)
  local datagram, source = self.datagrams[key], self.sources[origin] or { count = 0 }
  self.sources[origin], source.count = source, source.count + 1
  if not datagram or not belongs_to(datagram, fragment, frame, limits) then
    datagram = { key = key, protocol = protocol, from = from, to = to, time = frame.time,
      source = source, pieces = {}, chunks = {}, len = 0, count = 0, held = 0 }
    self.queue.last = self.queue.last + 1
    self.datagrams[key], self.queue[self.queue.last] = datagram, datagram
  end
  datagram.source_count = source.count
  if datagram.pieces[fragment.at] then return self.callbacks.skipped("duplicate", 1) end
  local size = #fragment.bytes + FRAGMENT_OVERHEAD
  datagram.held, self.fragment_bytes = datagram.held + size, self.fragment_bytes + size
  datagram.pieces[fragment.at], datagram.count = fragment.bytes, datagram.count + 1
  datagram.is_cut = datagram.is_cut or frame.cut
  if fragment.last then datagram.total = fragment.at + #fragment.bytes end
  if fragment.at > 0 then self.has_later_fragments = true end
  while datagram.len ~= datagram.total and (datagram.pieces[datagram.len] or "") ~= "" do
    table.insert(datagram.chunks, datagram.pieces[datagram.len])
    datagram.len = datagram.len + #datagram.pieces[datagram.len]
  end
  if datagram.len == datagram.total then deliver(self, datagram, frame) end
  trim_datagrams(self, FRAGMENT_BYTES_MAX)
end

local function ip4(self, bytes, frame)
  local header_len, total = bytes:byte(1) % 16 * 4, u16(bytes, 3)
  if header_len < 20 then return end
  local from, to, protocol = ip4_text(bytes, 13), ip4_text(bytes, 17), bytes:byte(10)
  -- With segmentation offload, the captured total length can be 0.
  local data = bytes:sub(header_len + 1, total >= header_len and total or #bytes)
  local packed = u16(bytes, 7)
  local offset, more = packed % 8192 * 8, math.floor(packed / 8192) % 2 == 1
  if more or offset > 0 then
    local fragment = { id = u16(bytes, 5), at = offset, bytes = data, last = not more }
    return add_fragment(self, protocol, from, to, fragment, frame, IP4_LIMITS)
  end
  transport(self, protocol, from, to, data, frame, 1, frame.cut and "truncated")
end

-- IPv6 extension headers to skip: hop-by-hop options, routing and destination options.
local skipped = { [0] = true, [43] = true, [60] = true }

local function ip6(self, bytes, frame)
  local from, to, protocol = ip6_text(bytes, 9), ip6_text(bytes, 25), bytes:byte(7)
  local len = u16(bytes, 5)
  local data = bytes:sub(41, len > 0 and 40 + len or #bytes)
  while skipped[protocol] and #data >= 8 do
    local size = (data:byte(2) + 1) * 8
    protocol, data = data:byte(1), data:sub(size + 1)
  end
  if protocol == 44 and #data >= 8 then -- Fragment header.
    local packed = u16(data, 3)
    local fragment = { id = u32(data, 5), at = math.floor(packed / 8) * 8, bytes = data:sub(9),
      last = packed % 2 == 0 }
    return add_fragment(self, data:byte(1), from, to, fragment, frame, IP6_LIMITS)
  elseif (protocol == 44 or skipped[protocol]) and frame.cut then
    return self.callbacks.skipped("truncated", 1)
  end
  transport(self, protocol, from, to, data, frame, 1, frame.cut and "truncated")
end

--- Parses a captured frame, and passes any completed UDP datagram or in-order TCP data to the `udp`
--- or `tcp` callback. Ignores frames of other protocols.
---@param frame wire.Frame
function inet:frame(frame)
  if not links[frame.link] then return self.callbacks.skipped("link", 1, frame) end
  local start = links[frame.link](frame.bytes)
  if not start then return end
  local bytes = frame.bytes:sub(start)
  local version = math.floor((bytes:byte(1) or 0) / 16)
  if #bytes < (version == 6 and 40 or 20) then
    return self.callbacks.skipped(frame.cut and "truncated", 1)
  end
  if version == 4 then ip4(self, bytes, frame) end
  if version == 6 then ip6(self, bytes, frame) end
end

--- Ends the capture: passes on the incomplete datagrams, and the TCP data that is still buffered
--- behind missing segments. The callbacks' `frame` argument is nil for these.
function inet:finish()
  trim_datagrams(self, 0)
  for _, flow in ipairs(self.flows) do
    while flow.pending[1] do skip_gap(self, flow, nil) end
    if flow.sent > flow.next then self.callbacks.lost(flow, flow.sent - flow.next) end
  end
end

return inet
