-- Listens to the packets that reach the open trials, and sorts their senders into groups.
--
-- The packets are read from a capture, which sees them before the transport drops them. It is kept
-- in memory, and each slice of time has a size limit, so a busy network is only sampled.

local C = require "neap.base.cdef"
local World = require "neap.runtime.world"
local capture_reader = require "neap.wire.capture_reader"
local core = require "neap.core"
local ffi = require "ffi"
local format = require "neap.base.format"
local fs = require "neap.base.fs"
local neap = require "neap"
local wire_format = require "neap.wire.format"

ffi.cdef 'int neap_doctor_memfd_create(const char *name, unsigned flags) asm("memfd_create");'

---@class doctor.Group
---@field at string the multicast address and port
---@field name? string nil if the packets cannot be decoded
---@field version? string the wire version, which the requests of mping do not have
---@field key_id? string the key with which the packets are sealed
---@field senders table[] each has `from`, and perhaps `name`, `is_neap` and `stack_hash`
---@field protocol_version? integer a Neap sender's protocol version, if it differs from ours
---@field headers? table<integer, string> the names of the headers that were seen, by protocol id

local traffic = {}

local SLICE, SLICE_BYTES = 100e6, "128KiB" -- The largest datagram fits.
local MAX_GROUPS, MAX_SENDERS, MAX_NAME = 32, 1024, 64

-- Returns the element of `list` for `key`, or adds `new` unless the list has `limit` elements.
local function intern(list, key, new, limit)
  if not list[key] and #list < limit then
    list[key] = new
    table.insert(list, new)
  end
  return list[key]
end

local function fields_of(message, name)
  for _, header in ipairs(message and message.headers or {}) do
    if header.name == name then return header.fields end
  end
  return {}
end

local function note_message(group, sender, address, message)
  for _, header in ipairs(message.headers) do group.headers[header.protocol] = header.name end
  local name = fields_of(message, "merge").name
  for _, record in ipairs(message.payload_kind == "records" and message.payload or {}) do
    if record.member == address then name = record.name end
  end
  if name then sender.name = format.printable(name, MAX_NAME) end
end

local function note_sealed(groups, at, item)
  local key_id = item.sealed.key_id
  local group = intern(groups, at .. " " .. key_id, { at = at, key_id = key_id, senders = {} },
    MAX_GROUPS)
  if group then intern(group.senders, item.from, { from = item.from }, MAX_SENDERS) end
end

local function note_packet(groups, at, item)
  local packet = item.packet -- A request of mping is a bare message instead.
    or { cluster = fields_of(item.message, "mping").cluster, messages = { item.message } }
  local first = packet.messages[1]
  local name = packet.cluster or fields_of(first, "tp").cluster
  local address = packet.src or first and first.src
  local new = { at = at, senders = {}, headers = {} }
  new.name = name and format.printable(wire_format.group_name(name), MAX_NAME)
  new.version = name and packet.version and wire_format.version(packet.version)
  local group = intern(groups, ("%s %s %s"):format(at, new.version, new.name), new, MAX_GROUPS)
  local sender = group and intern(group.senders, item.from, { from = item.from }, MAX_SENDERS)
  if not (sender and name) then return end
  if address then
    local version, stack_hash = core.member_traits(address)
    sender.is_neap, sender.stack_hash = version > 0, stack_hash
    if sender.is_neap and version ~= C.NEAP_PROTOCOL_VERSION then
      group.protocol_version = version
    end
  end
  for _, message in ipairs(packet.messages) do note_message(group, sender, address, message) end
end

--- Listens for `duration` nanoseconds. Yields.
---@param listeners table<string, string> maps the local address of each trial to its multicast
---  address, and that address to itself
---@param duration number
---@return doctor.Group[] groups in the order in which they were first heard
function traffic.listen(listeners, duration)
  local groups, deadline = {}, World.current():now() + duration
  local fd = ffi.C.neap_doctor_memfd_create("neap-doctor", 0)
  local path = "/proc/self/fd/" .. fd
  local function on_item(item)
    local note = item.sealed and note_sealed or note_packet
    if listeners[item.to] then note(groups, listeners[item.to], item) end
  end
  repeat
    assert(neap.capture(path, { bytes = SLICE_BYTES }))
    neap.sleep(neap.duration(SLICE))
    assert(neap.capture(false))
    capture_reader.read(assert(fs.read_file(path)), on_item, function(flow)
      on_item { from = flow.from, to = flow.to, packet = { messages = {} } }
    end)
  until World.current():now() >= deadline
  fs.close_fd(fd)
  return groups
end

return traffic
