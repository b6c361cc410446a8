-- Reassembly of UDP datagrams and TCP flows from captured frames.
--
-- Supports Ethernet (with VLAN tags), Linux cooked, raw IP and BSD loopback frames, and fragmented
-- IPv4 (RFC 791) and IPv6 (RFC 8200). Checksums are not verified.
--
-- Buffering is limited. Beyond FRAGMENTS_MAX incomplete datagrams, the oldest is discarded. Beyond
-- PENDING_MAX out-of-order bytes in a TCP flow, its first gap is skipped.

local Heap = require "neap.base.heap"

local inet = {}
inet.__index = inet

local FRAGMENTS_MAX, PENDING_MAX = 256, 4 * 1024 * 1024
local DATAGRAM_MAX = 65535

local function u16(text, at)
  local high, low = text:byte(at, at + 1)
  return low and high * 256 + low or 0
end

local function u32(text, at)
  return u16(text, at) * 65536 + u16(text, at + 2)
end

-- By link-layer type, a function that returns the position of the IP packet in a frame, or nil if
-- the frame carries another protocol.
local links = {
  [0] = function() return 5 end, -- LINKTYPE_NULL
  [1] = function(bytes) -- LINKTYPE_ETHERNET
    local at = 13
    while u16(bytes, at) == 0x8100 or u16(bytes, at) == 0x88a8 do at = at + 4 end
    local kind = u16(bytes, at)
    return (kind == 0x0800 or kind == 0x86dd) and at + 2 or nil
  end,
  [113] = function(bytes) -- LINKTYPE_LINUX_SLL
    local kind = u16(bytes, 15)
    return (kind == 0x0800 or kind == 0x86dd) and 17 or nil
  end,
  [276] = function(bytes) -- LINKTYPE_LINUX_SLL2
    local kind = u16(bytes, 1)
    return (kind == 0x0800 or kind == 0x86dd) and 21 or nil
  end,
}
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
--- and also has `key` (both addresses) and `from_start` (whether the SYN was captured).
---
---     udp(flow, bytes, frame, truncated)   a datagram
---     tcp(flow, bytes, frame, after_gap)   the next bytes; after_gap is also true at the start
---     lost(flow, count)                    this many bytes of the flow are missing
---@param callbacks { udp: function, tcp: function, lost: function }
---@return table reassembler
function inet.new(callbacks)
  return setmetatable({ callbacks = callbacks, fragments = {}, order = {}, flows = {} }, inet)
end

-- Returns the signed distance between two TCP sequence numbers, allowing for wraparound.
local function distance(from, to)
  local d = (to - from) % 2 ^ 32
  return d >= 2 ^ 31 and d - 2 ^ 32 or d
end

-- Removes the first of the `pending` pieces if no gap is before it. Returns it, and its bytes from
-- the position `next` on. A piece is a TCP segment or an IP fragment, with `at` and `bytes`.
local function take_next(pending, next)
  local piece = pending[1]
  if not piece or piece.at > next then return nil end
  pending:remove(piece)
  return piece, piece.at + #piece.bytes > next and piece.bytes:sub(next - piece.at + 1) or ""
end

-- Delivers buffered segments until the next gap. Positions in a flow do not wrap around.
local function advance(self, flow, frame)
  while true do
    local segment, bytes = take_next(flow.pending, flow.next)
    if not segment then return end
    flow.pending_bytes = flow.pending_bytes - #segment.bytes
    if #bytes > 0 then
      flow.next = flow.next + #bytes
      self.callbacks.tcp(flow, bytes, frame, flow.after_gap)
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

local function tcp(self, from, to, bytes, frame)
  local source, target = u16(bytes, 1), u16(bytes, 3)
  local seq, offset = u32(bytes, 5), math.floor((bytes:byte(13) or 0) / 16) * 4
  local syn = math.floor((bytes:byte(14) or 0) / 2) % 2 == 1
  if #bytes < 20 or offset < 20 then return end
  from, to = ("%s:%d"):format(from, source), ("%s:%d"):format(to, target)
  local key = from .. " " .. to
  local flow = self.flows[key]
  if syn or not flow then
    flow = { from = from, to = to, key = key, pending = Heap(), pending_bytes = 0,
      next = seq + (syn and 1 or 0), after_gap = true, from_start = syn }
    self.flows[key] = flow
    self.flows[#self.flows + 1] = flow
  end
  local data = bytes:sub(offset + 1)
  if #data == 0 then return end
  flow.pending:add { at = flow.next + distance(flow.next, seq), bytes = data }
  flow.pending_bytes = flow.pending_bytes + #data
  advance(self, flow, frame)
  while flow.pending_bytes > PENDING_MAX do skip_gap(self, flow, frame) end
end

local function udp(self, from, to, bytes, frame)
  if #bytes < 8 then return end
  local flow = { from = ("%s:%d"):format(from, u16(bytes, 1)),
    to = ("%s:%d"):format(to, u16(bytes, 3)) }
  local len = u16(bytes, 5)
  -- With segmentation offload, the captured length field can be 0.
  local last = len >= 8 and math.min(len, #bytes) or #bytes
  self.callbacks.udp(flow, bytes:sub(9, last), frame, last < len)
end

local function transport(self, protocol, from, to, bytes, frame)
  if protocol == 17 then udp(self, from, to, bytes, frame) end
  if protocol == 6 then tcp(self, from, to, bytes, frame) end
end

-- Adds a fragment to a datagram; fragments may overlap. Returns true if the datagram is complete.
local function reassemble(datagram, fragment)
  datagram.pending:add(fragment)
  while true do
    local piece, bytes = take_next(datagram.pending, datagram.len)
    if not piece then return false end
    if #bytes > 0 then table.insert(datagram.chunks, bytes) end
    datagram.len = datagram.len + #bytes
    if piece.last then return true end
  end
end

-- Stores a fragment. Returns the datagram if it is now complete.
local function add_fragment(self, key, fragment)
  if fragment.at + #fragment.bytes > DATAGRAM_MAX then return nil end
  local datagram = self.fragments[key]
  if not datagram then
    datagram = { pending = Heap(), chunks = {}, len = 0 }
    self.fragments[key] = datagram
    self.order[#self.order + 1] = key
    if #self.order > FRAGMENTS_MAX then self.fragments[table.remove(self.order, 1)] = nil end
  end
  if not reassemble(datagram, fragment) then return nil end
  self.fragments[key] = nil
  for n, other in ipairs(self.order) do
    if other == key then table.remove(self.order, n) end
  end
  return table.concat(datagram.chunks)
end

local function ip4(self, bytes, frame)
  local header_len, total = bytes:byte(1) % 16 * 4, u16(bytes, 3)
  if #bytes < 20 or header_len < 20 then return end
  local from, to, protocol = ip4_text(bytes, 13), ip4_text(bytes, 17), bytes:byte(10)
  -- With segmentation offload, the captured total length can be 0.
  local data = bytes:sub(header_len + 1, total >= header_len and total or #bytes)
  local packed = u16(bytes, 7)
  local offset, more = packed % 8192 * 8, math.floor(packed / 8192) % 2 == 1
  if more or offset > 0 then
    local key = ("%s %s %d %d"):format(from, to, protocol, u16(bytes, 5))
    data = add_fragment(self, key, { at = offset, bytes = data, last = not more })
    if not data then return end
  end
  transport(self, protocol, from, to, data, frame)
end

-- IPv6 extension headers to skip: hop-by-hop options, routing and destination options.
local skipped = { [0] = true, [43] = true, [60] = true }

local function ip6(self, bytes, frame)
  if #bytes < 40 then return end
  local from, to, protocol = ip6_text(bytes, 9), ip6_text(bytes, 25), bytes:byte(7)
  local len = u16(bytes, 5)
  local data = bytes:sub(41, len > 0 and 40 + len or #bytes)
  while skipped[protocol] and #data >= 8 do
    local size = (data:byte(2) + 1) * 8
    protocol, data = data:byte(1), data:sub(size + 1)
  end
  if protocol == 44 and #data >= 8 then -- Fragment header.
    local packed = u16(data, 3)
    local key = ("%s %s %d"):format(from, to, u32(data, 5))
    protocol = data:byte(1)
    data = add_fragment(self, key,
      { at = math.floor(packed / 8) * 8, bytes = data:sub(9), last = packed % 2 == 0 })
    if not data then return end
  end
  transport(self, protocol, from, to, data, frame)
end

--- Parses a captured frame, and passes any completed UDP datagram or in-order TCP data to the `udp`
--- or `tcp` callback. Ignores frames of other protocols.
---@param frame wire.Frame
function inet:frame(frame)
  local start = links[frame.link] and links[frame.link](frame.bytes)
  local bytes = start and frame.bytes:sub(start) or ""
  local version = #bytes > 0 and math.floor(bytes:byte(1) / 16)
  if version == 4 then ip4(self, bytes, frame) end
  if version == 6 then ip6(self, bytes, frame) end
end

--- Ends the capture: passes the TCP data that is still buffered behind missing segments to the
--- `tcp` callback. The callback's `frame` argument is nil for this data.
function inet:finish()
  for _, flow in ipairs(self.flows) do
    while flow.pending[1] do skip_gap(self, flow, nil) end
  end
end

return inet
