-- Splits a captured UDP datagram into the packets that it holds.
--
-- With segmentation or receive offload (UDP_SEGMENT and UDP_GRO, see udp(7)), a capture on the
-- sending or receiving host sees several packets of one sender as one datagram. They are back to
-- back and have the same size, except that the last may be shorter. The capture does not record
-- that size, so it is taken from the first packet. A plain packet ends after its last message. A
-- sealed packet ends where a header with the same session id begins.
--
-- The Wireshark dissector shares this module, which must therefore run on any version of Lua.

local C = require "neap.base.cdef"
local sealed = require "neap.wire.sealed"

local offload = {}

-- Returns the size of the first of several sealed packets, or nil if there is only one.
local function sealed_size(bytes)
  local offset, len = sealed.SPANS.session[1], sealed.SPANS.session[2]
  local session = bytes:sub(offset + 1, offset + len)
  local at = bytes:find(session, C.NEAP_SEAL_OVERHEAD + offset + 1, true)
  local size = at and at - offset - 1
  return size and sealed.kind(bytes:sub(size + 1, size + 2)) and size or nil
end

-- Returns the size of the first of several plain packets, or nil if there is only one. Trailing
-- bytes count as further packets only if each of those starts with the same version.
local function plain_size(bytes, first)
  if first.fault ~= "trailing" then return nil end
  local size = #bytes - first.trailing
  for at = size, #bytes - 1, size do
    local version = bytes:sub(at + 1, at + 2) -- One byte, if the capture was truncated there.
    if version ~= bytes:sub(1, #version) then return nil end
  end
  return size
end

---@class wire.Part one packet of a datagram; it has either `packet` or `sealed`
---@field offset integer number of bytes before it in the datagram
---@field bytes string
---@field packet? wire.Packet
---@field sealed? wire.Sealed

local function decode_part(offset, bytes, decode)
  local header = sealed.header(bytes)
  return { offset = offset, bytes = bytes, sealed = header,
    packet = not header and decode(bytes) or nil }
end

--- Decodes the packets of a datagram. Never raises an error for malformed input.
---@param bytes string the payload of a captured UDP datagram
---@param decode fun(bytes: string): wire.Packet decodes a packet that is not sealed
---@return wire.Part[] parts at least one
function offload.split(bytes, decode)
  local whole = decode_part(0, bytes, decode)
  local size
  if whole.sealed then size = sealed_size(bytes) else size = plain_size(bytes, whole.packet) end
  if not size then return { whole } end
  local parts = {}
  for offset = 0, #bytes - 1, size do
    parts[#parts + 1] = decode_part(offset, bytes:sub(offset + 1, offset + size), decode)
  end
  return parts
end

return offload
