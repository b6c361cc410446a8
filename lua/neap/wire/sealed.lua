-- Reads the unencrypted header of a sealed packet; csrc/wire/sealed.h describes the format.
--
-- The Wireshark dissector shares this module, which must therefore run on any version of Lua.

local C = require "neap.base.cdef"
local hex = require("neap.wire.format").hex

local sealed = {}

local KINDS = { [C.NEAP_SEALED_PACKET] = "packet", [C.NEAP_SEALED_HANDSHAKE] = "handshake",
  [C.NEAP_SEALED_BARE] = "bare" }

--- The fields of the header, each with its offset and length in bytes.
sealed.SPANS = { kind = { 0, 2 }, key_id = { 2, 4 }, session = { 6, C.NEAP_SESSION_BYTES },
  counter = { 6 + C.NEAP_SESSION_BYTES, 8 } }

local function field(bytes, name)
  local span = sealed.SPANS[name]
  return bytes:sub(span[1] + 1, span[1] + span[2])
end

--- Returns the kind of sealed packet that `bytes` starts with, or nil if it has no marker.
---@param bytes string
---@return "packet"|"handshake"|"bare"|nil kind
function sealed.kind(bytes)
  return #bytes >= 2 and KINDS[bytes:byte(1) * 256 + bytes:byte(2)] or nil
end

---@class wire.Sealed the header of a sealed packet; nothing in it has been verified
---@field kind "packet"|"handshake"|"bare"
---@field key_id string hexadecimal
---@field session string hexadecimal
---@field multicast boolean
---@field counter number without the multicast bit; exact up to 2^53
---@field len integer size of the plaintext in bytes

--- Returns the header of a sealed packet, or nil if `bytes` is not one.
---@param bytes string
---@return wire.Sealed? header
function sealed.header(bytes)
  local kind = #bytes >= C.NEAP_SEAL_OVERHEAD and sealed.kind(bytes)
  if not kind then return nil end
  local digits = field(bytes, "counter")
  local counter = digits:byte(1) % 128
  for index = 2, #digits do counter = counter * 256.0 + digits:byte(index) end
  return { kind = kind, key_id = hex(field(bytes, "key_id")), counter = counter,
    session = hex(field(bytes, "session")), multicast = digits:byte(1) >= 128,
    len = #bytes - C.NEAP_SEAL_OVERHEAD }
end

--- Formats a header on one line, with the first digits of the session id.
---@param header wire.Sealed
---@return string
function sealed.format(header)
  return ("sealed %s key=%s session=%s counter=%.0f"):format(
    header.multicast and "multicast" or header.kind, header.key_id, header.session:sub(1, 8),
    header.counter)
end

return sealed
