-- Merges the records of several members into one list of entries, in the order of time.
--
-- All members record the same view, change or election, and a lasting fault repeats its warning.
-- Each of these becomes one entry, and so do the reports of loss on all links.

local format = require "neap.base.format"
local keys = require "neap.base.keys"
local quantity = require "neap.base.quantity"
local time_slice = require "neap.base.time_slice"

local merge = {}

--- Something that has happened in a group.
---@class neap.GroupTimelineEntry
---@field time number In seconds since 1970, or since the start of a simulation.
---@field member string The member that has acted, or has recorded it first.
---@field kind string "view", "suspicion", "merge", "state", "loop", "setting", "election", "error",
---  "warning" or "info".
---@field text string Its wording may change between releases.
---@field concerns string[] The members that it is about.
---@field is_fault boolean It is an exclusion or an error.
---@field count integer How often it has happened in a row.
---@field last_time number When it has happened for the last time.

--- What a record adds to the timeline.
---@class TimelineLine
---@field text string
---@field member? string default: the one that has the record
---@field key? string equal at all members that record the same thing
---@field topic? string replaces that of the record
---@field window? number for how many ns their records may be apart; default SHARED_WINDOW
---@field is_own? boolean it concerns each member that records it
---@field is_vague? boolean another member's record with the same key is better

local SHARED_WINDOW = 600e9 -- A member that was paused or cut off learns of a view late.
local SUSPICION_WINDOW = 5e9 -- A guess: failure detectors check more often than this.
local REPEAT_WINDOW = 150e9 -- More than twice the interval at which layers repeat a warning.

local MAX_LINKS = 3 -- That an entry about loss names.

local SCOPES = { group = " (set for the group)", inherited = " (adopted from the group)" }

-- The decisions of gms that other records tell as well.
local REDUNDANT_DECISIONS = keys.set { "founded", "admitted", "leaving", "removed", "suspected",
  "unsuspected", "excluded", "merged", "rejoining", "replaced_as_coordinator" }

local function view_line(record, text)
  return { text = ("%s; view %s"):format(text, record.view), member = record.by,
    key = ("%s %s"):format(record.id, record.peer), is_own = record.event == "merge" }
end

--- By event, returns the line for a record, or false to omit it. With nil, the record is shown as
--- it is. A record from another member may lack any field.
---@type table<string, fun(record: TimelineRecord): TimelineLine|false|nil>
local describe = {}

function describe.merge(record) return view_line(record, record.text) end

function describe.arrival(record) return view_line(record, ("%s joined"):format(record.peer)) end

function describe.join(record)
  local line = view_line(record, record.text)
  line.member, line.is_vague = record.peer, true
  return line
end

function describe.departure(record)
  local reason = record.text ~= "" and record.text or "reason unknown"
  local template = record.action == "excluded" and "excluded %s: %s" or "%s left"
  local line = view_line(record, template:format(record.peer, reason))
  line.is_vague = record.text == ""
  return line
end

function describe.decision(record)
  local template = record.action == "diverged" and "learns that %s has a view without this member"
    or "decision about %s: %s"
  local text = template:format(record.peer, record.text)
  return not REDUNDANT_DECISIONS[record.action or ""] and { text = text }
end

local function suspicion_line(record, verb)
  return record.peer and { text = ("%s %s: %s"):format(verb, record.peer, record.text),
    key = record.event .. record.peer, window = SUSPICION_WINDOW, is_own = true }
end

function describe.suspect(record) return suspicion_line(record, "suspects") end
function describe.unsuspect(record) return suspicion_line(record, "no longer suspects") end

function describe.loop_blocked(record)
  local length = tonumber(record.length)
  if not (length and length >= 1 and length < 2 ^ 53) then return nil end
  local cause = record.handler and "by " .. record.handler or "by no single handler"
  local time = quantity.short(quantity.time(length), 3)
  return { text = ("event loop blocked for %s, %s"):format(time, cause),
    topic = ("%s %d"):format(cause, select(2, math.frexp(length))) }
end

-- The members that have made a change are added to its line once all have been seen.
function describe.setting(record)
  if not record.scope then return nil end
  local is_shared = record.change or record.event == "trial"
  local key = is_shared and ("%s %s %s"):format(record.by, record.change, record.text) or nil
  return { text = record.text, member = record.by, key = key, is_own = true }
end

describe.layer_change, describe.trial = describe.setting, describe.setting

function describe.leader(record) return { text = record.text, key = record.text, is_own = true } end

function describe.state_begin(record)
  return record.peer and { text = record.text .. " from " .. record.peer }
end

function describe.state_request() return false end
function describe.close() return false end
function describe.no_response() return false end -- The founder of a group gets none.

local function plain_line(record)
  local text = record.text
  if record.layer and not text:find(record.layer, 1, true) then
    text = record.layer .. ": " .. text
  end
  if record.place and not text:find(record.place, 1, true) then
    text = ("%s (at %s)"):format(text, record.place)
  end
  if record.from then text = ("%s from %s"):format(text, record.from) end
  return { text = record.reason and text .. ": " .. record.reason or text }
end

-- Returns what a record has in common with its repetitions.
local function repeat_key(record, name, line)
  return table.concat({ name, record.kind, record.event, record.peer or "", record.layer or "",
    record.place or "", line.topic or record.topic or line.text }, "\0")
end

local function sorted_records(sources)
  local items = {}
  for _, source in ipairs(sources) do
    for _, record in ipairs(source.records) do
      local order = #items + 1
      items[order] = { record = record, name = source.name, order = order,
        time = record.time + source.offset }
    end
  end
  table.sort(items, function(a, b)
    if a.time ~= b.time then return a.time < b.time end
    return a.order < b.order
  end)
  return items
end

-- Adds a report of loss to the group for all links. A receiver reports a link only when that
-- becomes lossy, which a link near the threshold does again and again.
local function add_loss(state, item)
  local record, group = item.record, state.loss
  if not group or item.time - group.last_time > SHARED_WINDOW then
    group = { record = record, time = item.time, count = 0, recorders = { item.name }, links = {} }
    state.loss, state.groups[#state.groups + 1] = group, group
  end
  local key, percent = record.peer .. "\0" .. item.name, tonumber(record.percent) or 0
  local link = group.links[key] or { from = record.peer, to = item.name, order = item.order }
  if not group.links[key] then table.insert(group.links, link) end -- A list and a map.
  if not link.record or percent > link.percent then
    link.record, link.percent = record, percent > 0 and math.min(percent, 100) or 0
  end
  group.links[key], group.last_time, group.count = link, item.time, group.count + 1
end

-- Returns the text for the links of such a group, and their ends.
local function describe_loss(links)
  local parts, names, is_named = {}, {}, {}
  table.sort(links, function(a, b)
    if a.percent ~= b.percent then return a.percent > b.percent end
    return a.order < b.order
  end)
  for index, link in ipairs(links) do
    for _, name in ipairs { link.to, link.from } do
      names[#names + 1], is_named[name] = not is_named[name] and name or nil, true
    end
    parts[index] = ("%s to %s%s"):format(link.from, link.to,
      link.percent > 0 and (" %d%%"):format(link.percent) or "")
  end
  if not links[2] then return plain_line(links[1].record).text, names end
  return ("messages are lost on %d links%s %s"):format(#links,
    #links > MAX_LINKS and ", most from" or ":",
    table.concat(parts, ", ", 1, math.min(#links, MAX_LINKS))), names
end

-- Adds a record to the group of records that makes one entry, or starts a new group.
local function add(state, item, line)
  local record, name = item.record, item.name
  local is_shared = line.key ~= nil
  local by_key = is_shared and state.shared or state.repeated
  local key = line.key or record.scope and item.order or repeat_key(record, name, line)
  local group = by_key[key]
  local window = line.window or is_shared and SHARED_WINDOW or REPEAT_WINDOW
  if not group or item.time - group.last_time > window or is_shared and group.recorders[name] then
    group = { line = line, record = record, time = item.time, count = 0, recorders = {} }
    by_key[key] = group
    table.insert(state.groups, group)
    -- What repeats after a change of view gets a new entry, which shows that order.
    if record.view then state.repeated = {} end
  end
  if group.line.is_vague and not line.is_vague then group.line = line end
  if not group.recorders[name] then table.insert(group.recorders, name) end -- A list and a set.
  group.recorders[name], group.last_time = true, item.time
  group.count = is_shared and 1 or group.count + 1
end

-- Returns the remark for a shared change about the members that may have made it before a restart.
local function describe_restarts(group, starts)
  local names = {}
  for _, start in ipairs(group.line.key and starts or {}) do
    local is_erased = start.is_restart and start.time > group.time
    names[#names + 1] = is_erased and not group.recorders[start.name] and start.name or nil
  end
  return names[1] and ("; unknown for %s, restarted since"):format(format.names(names)) or ""
end

local function to_entry(group, epoch, starts)
  local line, recorders, peer = group.line or {}, group.recorders, group.record.peer
  local member, text = line.member or recorders[1], line.text
  local concerns = { member, peer ~= member and peer or nil }
  for index = 1, line.is_own and #recorders or 0 do
    local name = recorders[index]
    if name ~= member and name ~= peer then table.insert(concerns, name) end
  end
  if group.links then
    text, concerns = describe_loss(group.links)
  elseif group.record.kind == "suspicion" and recorders[2] then
    text = ("%s; also at %s"):format(text, format.names { unpack(recorders, 2) })
  elseif group.record.scope then
    text = ("%s at %s%s%s"):format(text, format.names(recorders), SCOPES[group.record.scope] or "",
      describe_restarts(group, starts))
  end
  local last_time = group.count > 1 and group.last_time or group.time
  return { time = epoch + group.time / 1e9, last_time = epoch + last_time / 1e9, member = member,
    kind = group.record.kind, text = text, count = group.count, concerns = concerns,
    is_fault = group.record.kind == "error" or group.record.action == "excluded" }
end

--- Merges the records of members.
---@param sources TimelineSource[]
---@param epoch number the time of day at which their common clock was 0, in seconds
---@param starts? TimelineStart[]
---@return neap.GroupTimelineEntry[] entries oldest first
function merge.entries(sources, epoch, starts)
  local state, entries = { groups = {}, shared = {}, repeated = {} }, {}
  for _, item in ipairs(sorted_records(sources)) do
    time_slice.pause()
    local line = (describe[item.record.event] or plain_line)(item.record)
    if item.record.event == "lossy_link" and item.record.peer then
      add_loss(state, item)
    elseif line ~= false then
      add(state, item, line or plain_line(item.record))
    end
  end
  for index, group in ipairs(state.groups) do entries[index] = to_entry(group, epoch, starts) end
  return entries
end

--- Formats a time of an entry, in UTC like the log.
---@param time number
---@param with_date? boolean
---@return string
function merge.time_text(time, with_date)
  local tenths = math.floor(time * 10 + 0.5)
  return ("%s.%d"):format(os.date(with_date and "!%F %T" or "!%T", math.floor(tenths / 10)),
    tenths % 10)
end

--- Returns the text of an entry, with its repetitions.
---@param entry neap.GroupTimelineEntry
---@return string
function merge.entry_text(entry)
  if entry.count == 1 then return entry.text end
  return ("%s (%d times until %s)"):format(entry.text, entry.count,
    merge.time_text(entry.last_time))
end

--- Lists the sources that have lost old records, as sentences.
---@param sources TimelineSource[]
---@return string[] notes
function merge.describe_gaps(sources)
  local names, kinds = {}, {}
  for _, source in ipairs(sources) do
    for _, kind in ipairs(source.incomplete) do kinds[kind] = true end
    if source.incomplete[1] then table.insert(names, source.name) end
  end
  return { names[1] and ("older records are overwritten at %s, of the kinds: %s"):format(
    format.names(names), table.concat(keys.sorted(kinds), " ")) }
end

return merge
