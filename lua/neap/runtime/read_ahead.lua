-- Decodes the tables in a sender's inbox before the message handler asks for them.
--
-- A call of the decoder ends LuaJIT's trace of the handler, which costs as much as the decoding. So
-- while the application reads msg.value, its messages are decoded in batches, outside the handler.
-- Each such table is returned once, for a message that has exactly its bytes. It therefore does not
-- matter which messages the application reads, or in which order. csrc/bind/read_ahead.c selects
-- and compares the bodies.

local C = require "neap.base.cdef"
local ffi = require "ffi"
local require_lazily = require "neap.base.lazy"

---@module "neap.base.serialize"
local serialize = require_lazily "neap.base.serialize"

local read_ahead = {}

--- The application has read a table, and none is left: call read_ahead.fill between deliveries.
read_ahead.is_due = false

local NONE = {}
local bodies ---@type any struct neap_read_ahead; created when the first table is read
local tables = NONE -- The decoded `bodies`, by position.

--- Returns the decoded table for a body that starts like one, or nil if the caller must decode it.
---@param at ffi.cdata*
---@param len integer
---@return table|nil
function read_ahead.take(at, len)
  bodies = bodies or ffi.new "struct neap_read_ahead"
  local position = C.neap_bind_read_ahead_find(bodies, at, len)
  local value = tables[position]
  if value then tables[position] = false end
  if bodies.passed == bodies.count then read_ahead.is_due = true end
  return value or nil
end

--- Decodes the next tables of a sender, in place of those that are left.
---@param in_flight ffi.cdata* struct neap_in_flight of the sender's worker
---@param slot integer the sender's index in the peer table
function read_ahead.fill(in_flight, slot)
  if not C.neap_bind_read_ahead_copy(bodies, in_flight, slot) then return end
  read_ahead.is_due, tables = false, NONE -- A finalizer may read a message during the next call.
  if bodies.count > 0 then tables = serialize.read_ahead(bodies) end
end

return read_ahead
