-- Reads a member's recent log records; see csrc/core/timeline.h.

local C = require "neap.base.cdef"
local PRIVATE = require "neap.runtime.private"
local ffi = require "ffi"
local keys = require "neap.base.keys"

local ring = {}

--- A record of the log, with the fields that timeline() and why() use.
---@class TimelineRecord
---@field number integer increases from one record of a member to the next
---@field time number in ns, by the member's clock
---@field kind string one of ring.KINDS
---@field event string
---@field text string
---@field [string] string? see ring.FIELDS

--- The names of the kinds of records.
---@type string[]
ring.KINDS = {}
for kind = 0, C.NEAP_TIMELINE_KINDS - 1 do
  ring.KINDS[kind + 1] = ffi.string(C.neap_timeline_kind_name(kind))
end

--- The fields that are read. Records with a `topic` repeat each other if that is equal, and others
--- if their text is.
ring.FIELDS = { "action", "address", "by", "change", "from", "handler", "id", "layer", "length",
  "peer", "percent", "place", "reason", "scope", "topic", "view" }
local IS_FIELD = keys.set(ring.FIELDS)

local RECORD_OVERHEAD = 100 -- What serializing a record adds to its strings, in bytes.

---@param item { pointer: table, kind: string, number: integer }
---@return TimelineRecord
local function decode(item)
  local pointer = item.pointer
  local event = ffi.string(pointer.strings)
  local text = ffi.string(pointer.strings + #event + 1)
  local record = { number = item.number, time = pointer.time, kind = item.kind, event = event,
    text = text }
  local at = #event + #text + 2
  while at < pointer.len do
    local name = ffi.string(pointer.strings + at)
    local value = ffi.string(pointer.strings + at + #name + 1)
    if IS_FIELD[name] then record[name] = value end
    at = at + #name + #value + 2
  end
  return record
end

local function is_earlier(a, b) return a.number < b.number end

--- Returns a member's records, in the order in which they were added.
---@param channel neap.Channel
---@param filter? { kind?: string, after?: integer, max_bytes?: integer }
---  `after` is the number of a record
---@return TimelineRecord[] records
---@return string[] incomplete the kinds that have lost old records
---@return boolean has_more `max_bytes` was reached
function ring.read(channel, filter)
  filter = filter or {}
  local pointer, items, incomplete = channel[PRIVATE].pointer, {}, {}
  for index, kind in ipairs(pointer and ring.KINDS or {}) do
    local list = pointer.owner.timeline.lists[index - 1]
    local at = (filter.kind or kind) == kind and list.first or nil
    if at ~= nil and list.has_dropped then table.insert(incomplete, kind) end
    while at ~= nil do
      if at.number > (filter.after or 0) then
        items[#items + 1] = { pointer = at, kind = kind, number = at.number }
      end
      at = at.next
    end
  end
  if not filter.kind then table.sort(items, is_earlier) end
  local records, bytes = {}, 0
  for index, item in ipairs(items) do
    bytes = bytes + item.pointer.len + RECORD_OVERHEAD
    if bytes > (filter.max_bytes or math.huge) then return records, incomplete, true end
    records[index] = decode(item)
  end
  return records, incomplete, false
end

return ring
