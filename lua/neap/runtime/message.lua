-- Messages as seen by application callbacks and Lua layers.
--
-- A Lua message is a box: a small FFI struct that points to the C message. Fields are read on
-- demand. The pointer is cleared when the message is released, so later use raises an error instead
-- of reading freed memory.
--
-- The flag NEAP_LITERAL tells a string from a table with the same bytes (csrc/schema/value.h). A
-- Lua layer may carry nothing but the body, so for a layer the flag is a part of it. A payload that
-- starts with n times MARK appears with 2n of them, and one more if it has the flag. Every string
-- thus stands for one payload and flag, and a layer reads exactly what its peer has written.
--
-- An FFI type keeps its first metatable for the life of the process, even if this module is loaded
-- again, so the metamethods must not depend on mutable module state.

local C = require "neap.base.cdef"
local argument = require "neap.base.argument"
local core = require "neap.core"
local errors = require "neap.base.errors"
local ffi = require "ffi"
local keys = require "neap.base.keys"
local quantity = require "neap.base.quantity"
local read_ahead = require "neap.runtime.read_ahead"
local require_lazily = require "neap.base.lazy"
local suggest = require "neap.base.suggest"

---@module "neap.base.serialize"
local serialize = require_lazily "neap.base.serialize"
---@module "neap.wire.format"
local wire_format = require_lazily "neap.wire.format"
---@module "neap.runtime.large_strings"
local large_strings = require_lazily "neap.runtime.large_strings"

local message = {}

local LARGE_BYTES = 32768 -- Smaller strings need no help: only some megabytes of them pile up.

local text = ffi.new("char[?]", C.NEAP_ADDR_TEXT)
local exact = quantity.exact

--- Returns the logical address of a peer as text.
---@param peer ffi.cdata* struct neap_peer
---@return string address
function message.address(peer)
  C.neap_addr_text(peer.addr, text)
  return ffi.string(text)
end

--- Returns the name of a peer, or its address if the name is unknown.
---@param peer ffi.cdata* struct neap_peer
---@return string name
function message.name(peer)
  if peer.name[0] == 0 then return message.address(peer) end
  return ffi.string(peer.name)
end

--- Returns the IP address of a peer as text, or false if it is unknown.
---@param peer ffi.cdata* struct neap_peer
---@return string|false ip
function message.ip(peer)
  return C.neap_peer_ip(peer, text) ~= nil and ffi.string(text)
end

--- Returns the metadata of a peer, or false if it is unknown.
---@param peer ffi.cdata* struct neap_peer
---@return string|false metadata
function message.metadata(peer)
  local bytes = C.neap_peer_metadata(peer)
  return bytes ~= nil and ffi.string(bytes, peer.metadata_len)
end

--- Returns the newest incarnation among members that have the same name.
---@param peers ffi.cdata*[] at least one struct neap_peer
---@return ffi.cdata* peer
function message.newest(peers)
  local newest = peers[1]
  for index = 2, #peers do
    if C.neap_peer_is_newer(peers[index], newest) then newest = peers[index] end
  end
  return newest
end

--- Call this before making a string or a table of a payload; see large_strings.lua.
---@param len integer its size in bytes
function message.prepare_heap(len)
  if len >= LARGE_BYTES then large_strings.prepare(len) end
end

local MARK = core.table_prefix .. "s" -- No table starts like this.
local MARK_START, LITERAL = MARK:byte(), C.NEAP_LITERAL

local function count_marks(at, len)
  local count = 0
  while len >= (count + 1) * #MARK and ffi.string(at + count * #MARK, #MARK) == MARK do
    count = count + 1
  end
  return count
end

--- Converts a body that a Lua layer has written.
---@param body string
---@return string payload
---@return boolean is_literal
function message.unescape(body)
  if body:byte() ~= MARK_START or body:sub(1, #MARK) ~= MARK then return body, false end
  local count = count_marks(ffi.cast("const char *", body), #body)
  return body:sub(math.ceil(count / 2) * #MARK + 1), count % 2 == 1
end

local address, name, prepare_heap = message.address, message.name, message.prepare_heap

--- A message. It is read-only and valid only until the callback that received it returns.
---@class neap.Message
---@field value any The table that was sent, or else the same as `body`. Each use of the field
---  decodes a new table, which the application may keep and change. A malformed table raises an
---  error, and counts in the channel's metric `malformed_values`.
---@field body string|nil The bytes of the payload; nil if the message has none. For a Java byte
---  array or string that a JGroups member sent as an object, its content. A process that reads
---  bodies of 128 KiB or more keeps up to 16 MiB of Lua's heap for them. For a layer, a string that
---  starts like a table has an escape in front, also in `value`, `data` and `len`. The methods that
---  take a body remove it, so `body` is all that a layer has to carry.
---@field literal boolean The body is a string that starts like a table. Always false for a layer.
---@field data ffi.cdata*|nil The payload as a `const uint8_t *` to `len` bytes, without a copy; nil
---  if the message has none. The pointer must not be used after the callback has returned.
---@field len integer Payload size in bytes.
---@field from string Name of the sender, or its address if the name is unknown.
---@field from_address string Address of the sender.
---@field to string|nil Name of the destination; nil for a multicast.
---@field to_address string|nil Address of the destination.
---@field seqno integer Sequence number in the sender's stream. Above 2^53 it is a uint64_t, which
---  works as a table key; the result of arithmetic on it does not.
---@field index integer On a "raft" stack, the position of the entry in the log. Indexes increase,
---  but not by 1. It is the same number as `seqno`.
---@field oob boolean Sent out of band, so it may overtake earlier messages.
---@field rsvp boolean The sender waits for an acknowledgement.
---@field reliable boolean Retransmitted if lost.
---@field replayed boolean Its effect may already be in a state from JGroups. For layers:
---  get_state is repeating the multicast, so the layer has seen it before.
---@field loopback boolean For layers: a multicast that is also delivered to its sender.
---@field needs_loopback boolean For a provider of mcast_reliable: it must pass up a copy of this
---  multicast from above. Unlike `loopback`, it is also true for reliable protocol messages.
---@field background boolean For layers: periodic traffic that sim:settle does not wait for.
---@field internal boolean For layers: created by a layer rather than by the application.
---@field request_id integer For layers: identifies a synchronous send at its sender.
---@field type integer For layers: the JGroups message type.
---@field has_plain_body boolean For layers: the message type is plain bytes, without a structure.
local fields = {}

function fields.from(m) return name(m.from) end
function fields.to(m) if m.to ~= nil then return name(m.to) end end
function fields.from_address(m) return address(m.from) end
function fields.oob(m) return bit.band(m.flags, C.NEAP_OOB) ~= 0 end
function fields.rsvp(m) return bit.band(m.flags, C.NEAP_RSVP) ~= 0 end
function fields.literal(m, owner) return owner == 0 and bit.band(m.flags, LITERAL) ~= 0 end
function fields.seqno(m) return exact(m.seqno) end
fields.index = fields.seqno
function fields.internal(m) return bit.band(m.marks, C.NEAP_INTERNAL) ~= 0 end
function fields.type(m) return m.type end
function fields.has_plain_body(m) return m.type == C.NEAP_TYPE_BYTES end
function fields.request_id(m) return m.request_id end
function fields.reliable(m) return bit.band(m.flags, C.NEAP_NO_RELIABILITY) == 0 end
function fields.loopback(m) return bit.band(m.marks, C.NEAP_NO_LOOPBACK + C.NEAP_INTERNAL) == 0 end
function fields.background(m) return bit.band(m.marks, C.NEAP_BACKGROUND) ~= 0 end
function fields.to_address(m) if m.to ~= nil then return address(m.to) end end

-- Like neap_msg_needs_loopback().
function fields.needs_loopback(m)
  if m.to ~= nil or bit.band(m.marks, C.NEAP_NO_LOOPBACK) ~= 0 then return false end
  return fields.reliable(m) or not fields.internal(m)
end

-- Like neap_msg_is_replayed().
function fields.replayed(m)
  if bit.band(m.marks, C.NEAP_REPLAYED) == 0 then return false end
  m.marks = bit.bor(m.marks, C.NEAP_REPLAY_TESTED)
  return true
end

local BYTES = ffi.typeof "const uint8_t *"
local NULL_BODY, TYPE_BYTES, SERIALIZED = C.NEAP_NULL_BODY, C.NEAP_TYPE_BYTES, C.NEAP_SERIALIZED
local payload_len = ffi.new "uint32_t[1]"

-- Returns the address and size of the payload, or nil and 0. Plain bytes need no call into C.
local function payload(m)
  if m.type == TYPE_BYTES and bit.band(m.flags, SERIALIZED) + bit.band(m.marks, NULL_BODY) == 0 then
    return m.body, m.len
  end
  local at = C.neap_bind_payload(m, payload_len)
  return at ~= nil and at or nil, payload_len[0]
end

-- Like `payload`, but with the escape if `owner` is a Lua layer.
local function visible_payload(m, owner)
  local at, len = payload(m)
  if owner == 0 or not at then return at, len end
  local count = bit.band(m.flags, LITERAL) ~= 0 and 1 or 0
  if len >= #MARK and at[0] == MARK_START and at[#MARK - 1] == MARK:byte(-1) then
    count = count + count_marks(at, len)
  end
  if count == 0 then return at, len end
  local escaped = MARK:rep(count) .. ffi.string(at, len)
  return ffi.cast(BYTES, C.neap_bind_msg_store_once(m, escaped, #escaped)), #escaped
end

function fields.len(m, owner)
  local _, len = visible_payload(m, owner)
  return len
end

function fields.data(m, owner)
  local at = visible_payload(m, owner)
  return at and ffi.cast(BYTES, at)
end

function fields.body(m, owner)
  local at, len = visible_payload(m, owner)
  prepare_heap(len)
  return at and ffi.string(at, len)
end

function fields.value(m, owner)
  local at, len = visible_payload(m, owner)
  prepare_heap(len)
  if not at then return nil end
  if bit.band(m.flags, LITERAL) ~= 0 or not serialize.has_table_prefix(at, len) then
    return ffi.string(at, len)
  end
  local value = read_ahead.take(at, len) or serialize.read_body(at, len)
  if value then return value end
  C.neap_bind_count_malformed_value(m)
  errors.raise("msg.value: the table from %s is malformed; msg.body has its bytes", name(m.from))
end

local function no_field(key)
  -- Detect the typo self.pass_up(m) for self:pass_up(m). The method then gets the message as
  -- `self`, and looks up the layer's private key in it. That key is a table.
  if type(key) == "table" then argument.reject_self("self:pass_up", "layer methods") end
  errors.raise("a message has no field '%s'%s", tostring(key),
    suggest.choices(key, keys.sorted(fields)))
end

local Box = {}

function Box.__index(box, key)
  local field = fields[key]
  if not field then no_field(key) end
  local m = box.m
  if m == nil then
    errors.raise("this message is no longer valid: its callback has returned, or it was passed on")
  end
  return field(m, box.owner)
end

function Box.__newindex(_, key)
  errors.raise("cannot assign to field '%s': messages are read-only",
    tostring(key))
end

function Box.__tostring(box)
  if box.m == nil then return "a message that is no longer valid" end
  local body = fields.body(box.m, 0)
  return ("%s -> %s: %s"):format(name(box.m.from), box.m.to ~= nil and name(box.m.to) or "all",
    wire_format.table_body(body, fields.literal(box.m, 0)) or tostring(body))
end

message.box = ffi.typeof "struct neap_box"
pcall(ffi.metatype, message.box, Box)

return message
