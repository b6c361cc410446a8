-- A member's packet buffer: switching it on and off, and selecting and reading its records.
-- csrc/debug/packet_buffer.h describes the format, and debug/live.lua uses the records.
--
-- A busy member overwrites its buffer in a fraction of a second, and the buffer holds more than the
-- tools can show. A reader therefore copies the buffer at once and keeps a few blocks of it. So
-- that all members keep the same excerpt of their buffers without comparing clocks, it is given
-- by an anchor: a message, which each member looks up in its own records.
--
--              |<------------------ the buffer ------------------>|
--                          |<-- excerpt -->|<-------- ago ------->|
--     ---+-----+-----------+---------------+----------------------+---> time
--      since oldest      begins           ends                   now

local C = require "neap.base.cdef"
local PRIVATE = require "neap.runtime.private"
local core = require "neap.core"
local errors = require "neap.base.errors"
local ffi = require "ffi"
local format = require "neap.base.format"
local input = require "neap.base.input"
local introspect = require "neap.runtime.introspect"
local quantity = require "neap.base.quantity"
local require_lazily = require "neap.base.lazy"
local time_slice = require "neap.base.time_slice"

---@module "neap.wire.field"
local Field = require_lazily "neap.wire.field"

local packet_buffer = {}

local BLOCK_BYTES = C.NEAP_BUFFER_BLOCK_BYTES
local DEFAULT_BYTES = 16 * 2 ^ 20 -- About 100,000 packets.
-- The upper limit keeps the time for a copy far below the timeouts of the failure detectors.
local MIN_BYTES, MAX_BYTES = 2 * BLOCK_BYTES, 256 * 2 ^ 20
local RECORD_HEADER, PIECE_HEADER = C.NEAP_BUFFER_RECORD_HEADER, C.NEAP_BUFFER_PIECE_HEADER
local SEQNOS_BYTES = C.NEAP_BUFFER_SEQNOS_BYTES
local MAX_NAME_BYTES = 64

local DIRECTIONS = { [C.NEAP_BUFFER_SENT] = "sent", [C.NEAP_BUFFER_RECEIVED] = "received" }
local EVENTS = { [C.NEAP_BUFFER_DELIVERED] = "delivered", [C.NEAP_BUFFER_DROPPED] = "dropped" }

-- ---- Switching ----------------------------------------------------------------------------------

--- Converts a setting to the size of a buffer in bytes, or 0 for none. Raises an error if invalid.
---@param what string the name of the setting, for the error message
---@param setting boolean|neap.SizeLike
---@return number bytes
function packet_buffer.size(what, setting)
  if type(setting) == "boolean" then return setting and DEFAULT_BYTES or 0 end
  local ok, bytes = pcall(quantity.bytes, setting)
  bytes = ok and tonumber(bytes)
  if bytes and bytes >= MIN_BYTES and bytes <= MAX_BYTES then return bytes end
  errors.raise("%s: expected true, false or a size from 128KiB to 256MiB, got %s", what,
    tostring(setting))
end

local SWITCHES = { ["1"] = true, ["true"] = true, ["0"] = false, ["false"] = false }

--- Returns the setting that NEAP_PACKET_BUFFER asks for. Raises an error if it is invalid.
---@return boolean|string setting
function packet_buffer.from_environment()
  local value = input.variable "NEAP_PACKET_BUFFER" or "0"
  local setting = SWITCHES[value]
  if setting == nil then setting = value end
  packet_buffer.size("NEAP_PACKET_BUFFER", setting)
  return setting
end

--- Switches the buffer of an open channel on or off. A buffer that is on keeps its records unless
--- its size changes. Raises an error if `setting` is invalid or there is not enough memory.
---@param channel neap.Channel
---@param setting? boolean|neap.SizeLike nil changes nothing; true keeps an existing size
---@return number bytes the size of the buffer, or 0 if it is off
function packet_buffer.set(channel, setting)
  local private = channel[PRIVATE]
  local current = private.packet_buffer_bytes or 0
  if setting == nil or setting == true and current > 0 then return current end
  local bytes = packet_buffer.size("packet_buffer", setting)
  if bytes == current then return bytes end
  if not core.packet_buffer(private.world.handle, private.id, math.floor(bytes / BLOCK_BYTES)) then
    errors.raise("packet_buffer: cannot allocate %d bytes", bytes)
  end
  private.packet_buffer_bytes, private.packet_buffer_since = bytes, private.world:now()
  return bytes
end

-- ---- Reading ------------------------------------------------------------------------------------

local function number_at(bytes, at, width)
  local value = 0
  for index = at, at + width - 1 do value = value * 256 + bytes:byte(index) end
  return value
end

-- Iterates over records. Yields the positions of the last byte, of the first byte and of the data,
-- and the kind. Stops at a record that is incomplete.
local function next_record(bytes, previous)
  local at = previous + 1
  if at + RECORD_HEADER - 1 > #bytes then return nil end
  local last = at + 4 + number_at(bytes, at + 1, 4)
  local data = at + RECORD_HEADER + bytes:byte(at + RECORD_HEADER - 1)
  if last <= #bytes and data <= last then return last, at, data, bytes:byte(at) end
end

local function time_of(bytes, at) return number_at(bytes, at + 5, 8) end

-- Returns a function that gives the address of a record as text, or nil for the null address.
local function address_reader()
  local texts = {}
  return function(bytes, at, data)
    local encoded = bytes:sub(at + RECORD_HEADER, data - 1)
    if texts[encoded] == nil then texts[encoded] = Field.read("addr", encoded) or false end
    return texts[encoded] or nil
  end
end

local function read_event(bytes, at, data, last, address_of)
  local kind = EVENTS[bytes:byte(at)]
  if not kind or data + SEQNOS_BYTES - 1 > last then return nil end
  local flags = bytes:byte(data)
  local event = { kind = kind, time = time_of(bytes, at), from = address_of(bytes, at, data),
    unicast = bit.band(flags, C.NEAP_BUFFER_UNICAST) ~= 0, first = number_at(bytes, data + 1, 8),
    last = number_at(bytes, data + 9, 8) }
  if kind == "delivered" then return event end
  event.background = bit.band(flags, C.NEAP_BUFFER_BACKGROUND) ~= 0
  local text = bytes:sub(data + SEQNOS_BYTES, last)
  local names = { text:match "^(%Z*)%z(%Z*)%z(%Z*)%z(%Z*)%z(%Z*)%z$" }
  if not names[1] then return nil end
  for index, field in ipairs { "layer", "class", "header", "type", "to" } do
    event[field] = format.printable(names[index], MAX_NAME_BYTES)
  end
  return event
end

-- Returns the number of bytes that were omitted from the packet with these pieces.
local function omitted_bytes(bytes, at, last)
  local total = 0
  while at + PIECE_HEADER - 1 <= last do
    total = total + number_at(bytes, at + 2, 4)
    at = at + PIECE_HEADER + number_at(bytes, at, 2)
  end
  return total
end

-- Joins the pieces of a packet. Omitted bytes become zeros, so that all lengths are as they were.
local function restore_packet(bytes, at, last)
  local parts = {}
  while at + PIECE_HEADER - 1 <= last do
    local kept, omitted = number_at(bytes, at, 2), number_at(bytes, at + 2, 4)
    at = at + PIECE_HEADER + kept
    parts[#parts + 1] = bytes:sub(at - kept, math.min(at - 1, last))
    parts[#parts + 1] = ("\0"):rep(omitted)
  end
  return table.concat(parts)
end

-- Returns the number of leading bytes to skip so that the other records omit at most `budget`.
local function bytes_to_skip(bytes, budget)
  local excess = -budget
  for last, _, data, kind in next_record, bytes, 0 do
    time_slice.pause()
    if DIRECTIONS[kind] then excess = excess + omitted_bytes(bytes, data, last) end
  end
  if excess <= 0 then return 0 end
  for last, _, data, kind in next_record, bytes, 0 do
    if DIRECTIONS[kind] then excess = excess - omitted_bytes(bytes, data, last) end
    if excess <= 0 then return last end
  end
  return #bytes -- The sum was too large to be exact.
end

--- Decodes records, skipping malformed ones. May yield; see base/time_slice.lua.
---@param bytes string any bytes
---@param budget number how many omitted bytes to restore; the oldest records beyond it are left out
---@return table[] packets `{ time, direction, peer, bytes }`; `peer` is a physical address, or nil
---  for a packet that was sent by IP multicast
---@return table[] events `{ kind, time, from, unicast, first, last }`; `kind` is "delivered" or
---  "dropped", and a drop also has `layer`, `class`, `header`, `type`, `to` and `background`
---@return boolean is_cut true if records were left out
function packet_buffer.decode(bytes, budget)
  local packets, events, address_of = {}, {}, address_reader()
  local skipped = bytes_to_skip(bytes, budget)
  for last, at, data, kind in next_record, bytes, skipped do
    time_slice.pause()
    if DIRECTIONS[kind] then
      packets[#packets + 1] = { time = time_of(bytes, at), direction = DIRECTIONS[kind],
        peer = address_of(bytes, at, data), bytes = restore_packet(bytes, data, last) }
    else
      events[#events + 1] = read_event(bytes, at, data, last, address_of)
    end
  end
  return packets, events, skipped > 0
end

-- ---- Selecting ----------------------------------------------------------------------------------

--- Returns the anchor for the message with this body. It has the patterns to search for, in order:
--- the length and beginning of the body, and only the beginning, as in the first of its fragments.
---@param body string
---@return table anchor
function packet_buffer.body_anchor(body)
  local length, beginning = {}, body:sub(1, C.NEAP_BUFFER_BODY_BYTES)
  for index = 1, 4 do length[index] = math.floor(#body / 256 ^ (4 - index)) % 256 end
  local patterns = { string.char(unpack(length)) .. beginning }
  if #body > #beginning then patterns[2] = beginning end
  return { patterns = patterns }
end

-- Returns the first delivery in a block that is from the stream of `anchor`, or of any multicast.
local function first_delivery(block, anchor, address_of)
  for last, at, data, kind in next_record, block, 0 do
    local event = kind == C.NEAP_BUFFER_DELIVERED and read_event(block, at, data, last, address_of)
    if event and event.unicast == (anchor.unicast or false)
      and event.from == (anchor.from or event.from) then
      return event
    end
  end
end

-- Returns the index of the block with the message `anchor`, or nil if it is not found.
local function find_anchor(blocks, anchor)
  for _, pattern in ipairs(anchor.patterns or {}) do
    for index, block in ipairs(blocks) do
      time_slice.pause()
      if block:find(pattern, 1, true) then return index end
    end
  end
  if not anchor.seqno then return nil end
  local address_of = address_reader()
  for index, block in ipairs(blocks) do
    time_slice.pause()
    local event = first_delivery(block, anchor, address_of)
    if event and event.first <= anchor.seqno then return index end
  end
end

local function find_time(blocks, time)
  for index, block in ipairs(blocks) do
    if #block > 0 and time_of(block, 1) <= time then return index end
  end
  return #blocks
end

-- Returns the indexes of the newest and the oldest block of an excerpt, and of one between them.
-- `blocks` has the newest first, so a larger index is further in the past.
local function choose_blocks(blocks, request, now)
  local count = math.ceil(request.history / BLOCK_BYTES) + 1
  local half = math.floor(count / 2)
  local found = request.anchor and #blocks > count and find_anchor(blocks, request.anchor)
  local newest = 1
  if found then
    newest = math.max(found - count, 1) -- More after the anchor, because its repair is there.
  elseif request.ago then
    newest = find_time(blocks, now - request.ago)
  end
  local oldest = math.min(math.max(newest + count - 1, (found or 0) + half), #blocks)
  return newest, oldest, math.min(newest + half, oldest)
end

--- Consecutive records of one buffer. Times are in nanoseconds on the member's monotonic clock.
---@class debug.Excerpt
---@field bytes string the records, which are complete from `begins` to `ends`
---@field begins number
---@field ends number
---@field since number when the buffer was switched on
---@field oldest number the time of the buffer's oldest record
---@field now number when the excerpt was taken
---@field truncated boolean there were earlier records than those taken
---@field anchor? table with `ago`, selects the same excerpt at other members
---@field ago number `now` minus `ends`

-- Returns a buffer's blocks as strings, newest first, and whether it once had older ones.
local function copy_blocks(buffer)
  local blocks = {}
  for number = tonumber(C.neap_packet_buffer_blocks(buffer)) - 1, 0, -1 do
    local block = C.neap_packet_buffer_block(buffer, number)
    if block.at == nil then return blocks, true end
    blocks[#blocks + 1] = ffi.string(block.at, block.len)
  end
  return blocks, false
end

--- Copies an excerpt of a channel's buffer. May yield; see base/time_slice.lua.
---@param channel neap.Channel
---@param request table `history`: about how many bytes of records to take. `anchor`: the message
---  around which to take them, as `{ from = address, unicast, seqno }` or from body_anchor.
---  `ago`: the age in ns of the newest record to take if the anchor is absent or not found.
---@return debug.Excerpt? excerpt nil if the buffer is off
function packet_buffer.excerpt(channel, request)
  local private, buffer = channel[PRIVATE], introspect.pointer(channel).owner.packet_buffer
  if buffer == nil then return nil end
  local blocks, overwritten = copy_blocks(buffer)
  local now = private.world:now()
  local newest, oldest, middle = choose_blocks(blocks, request, now)
  local chosen = {}
  for index = oldest, newest, -1 do chosen[#chosen + 1] = blocks[index] end
  local function start_of(block) return block and #block > 0 and time_of(block, 1) or now end
  local excerpt = { bytes = table.concat(chosen), now = now, since = private.packet_buffer_since,
    begins = start_of(blocks[oldest]), ends = start_of(blocks[newest - 1]),
    oldest = start_of(blocks[#blocks]), truncated = overwritten or oldest < #blocks }
  excerpt.ago = now - excerpt.ends
  local delivery = excerpt.truncated and first_delivery(blocks[middle], {}, address_reader())
  if delivery then excerpt.anchor = { from = delivery.from, seqno = delivery.first } end
  return excerpt
end

return packet_buffer
