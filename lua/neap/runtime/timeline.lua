-- Writes and reads a member's recent log records; see csrc/core/timeline.h.

local C = require "neap.base.cdef"
local Logger = require "neap.runtime.logger"
local PRIVATE = require "neap.runtime.private"
local ffi = require "ffi"
local keys = require "neap.base.keys"

local timeline = {}

--- A record of the log, with the fields that timeline() and why() use.
---@class TimelineRecord
---@field number integer increases from one record of a member to the next
---@field time number in ns, by the member's clock
---@field kind string one of timeline.KINDS
---@field event string
---@field text string
---@field [string] string? see timeline.FIELDS

--- The names of the kinds of records.
---@type string[]
timeline.KINDS = {}
for kind = 0, C.NEAP_TIMELINE_KINDS - 1 do
  timeline.KINDS[kind + 1] = ffi.string(C.neap_timeline_kind_name(kind))
end

--- The fields that are read. A user's layer may log any others.
timeline.FIELDS = { "action", "by", "change", "from", "handler", "joined", "layer", "left",
  "length", "members", "peer", "reason", "scope", "view" }
local IS_FIELD = keys.set(timeline.FIELDS)

local RECORD_OVERHEAD = 100 -- What serializing a record adds to its strings, in bytes.

--- Adds a record to a member's timeline, but not to the log.
---@param channel neap.Channel
---@param level string
---@param event string
---@param text string
---@param fields? table<string, string>
function timeline.add(channel, level, event, text, fields)
  local private = channel[PRIVATE]
  if not private.pointer then return end
  local record = ffi.new("struct neap_record", Logger.CONSTANTS.level[level], event, text)
  ---@cast record table
  for index, name in ipairs(keys.sorted(fields or {})) do
    record.fields[index - 1] = { name, fields and fields[name] }
  end
  C.neap_timeline_add(private.pointer.owner.timeline, record, private.world:now())
end

--- Like timeline.add, and also logs the record.
---@param channel neap.Channel
---@param level string
---@param event string
---@param text string
---@param fields? table<string, string>
function timeline.log(channel, level, event, text, fields)
  timeline.add(channel, level, event, text, fields)
  channel[PRIVATE].world.logger:write(level, event, text, channel, fields)
end

---@param item { pointer: table, kind: string, number: integer }
---@return TimelineRecord
local function decode(item)
  local next_string = ffi.string(item.pointer.strings, item.pointer.len):gmatch "(%Z*)%z"
  local record = { number = item.number, time = item.pointer.time, kind = item.kind,
    event = next_string(), text = next_string() }
  for name in next_string do
    local value = next_string()
    if IS_FIELD[name] then record[name] = value end
  end
  return record
end

local function is_earlier(a, b) return a.number < b.number end

--- Returns a member's records, in the order in which they were added.
---@param channel neap.Channel
---@param filter? { kind?: string, after?: integer, max_age?: number, max_bytes?: integer }
---  `after` is the number of a record, and `max_age` is in ns
---@return TimelineRecord[] records
---@return string[] incomplete the kinds that have lost records of the wanted age
---@return boolean has_more `max_bytes` was reached
function timeline.read(channel, filter)
  filter = filter or {}
  local pointer, items, incomplete = channel[PRIVATE].pointer, {}, {}
  local start = channel[PRIVATE].world:now() - (filter.max_age or math.huge)
  for index, kind in ipairs(pointer and timeline.KINDS or {}) do
    local list = pointer.owner.timeline.lists[index - 1]
    local at = (filter.kind or kind) == kind and list.first or nil
    if at ~= nil and list.dropped_at > math.max(start, 0) then table.insert(incomplete, kind) end
    while at ~= nil do
      if at.number > (filter.after or 0) and at.time >= start then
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

--- Splits the value of a field that lists members, such as `joined`.
---@param list string?
---@return string[] names
function timeline.names(list)
  local names = {}
  for name in (list or ""):gmatch "[^,]+" do names[#names + 1] = name end
  return names
end

return timeline
