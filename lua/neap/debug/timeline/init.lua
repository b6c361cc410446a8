-- channel:timeline: what has happened at all members of a group, in the order of time.

local Options = require "neap.base.options"
local argument = require "neap.base.argument"
local errors = require "neap.base.errors"
local format = require "neap.base.format"
local introspect = require "neap.runtime.introspect"
local json = require "neap.base.json"
local keys = require "neap.base.keys"
local merge = require "neap.debug.timeline.merge"
local public = require "neap.base.public"
local quantity = require "neap.base.quantity"
local restarts = require "neap.debug.timeline.restarts"
local ring = require "neap.channel.ring"
local suggest = require "neap.base.suggest"
local transfer = require "neap.debug.timeline.transfer"

local timeline = {}

local OPTIONS = { member = "string|table", since = "any", kind = "string|list" }
timeline.OPTIONS = OPTIONS -- For the REPL's completion.
local MAX_AGE_WITHOUT_DATE = 12 * 3600 -- In seconds.
local MAX_STARTS = 8 -- That get a note each.

--- Options of channel:timeline.
---@class neap.TimelineOptions: NeapStrict
---@field member? string|neap.Channel Only what concerns this member, wherever it was recorded.
---@field since? neap.DurationLike Only what has happened within this time, such as "10min".
---@field kind? string|string[] Only these kinds of entries; see neap.GroupTimelineEntry.

--- The result of channel:timeline: a list of entries, oldest first, which prints as a table.
---@class neap.GroupTimeline
---@field [integer] neap.GroupTimelineEntry
---@field missing table<string, string> By name, why the records of a member are missing.
---@field notes string[] That, and the members that have restarted or have overwritten old
---  records, as sentences.
---@field now number The time of the call, like that of an entry.
local Timeline = {}
Timeline.__index = Timeline

-- The REPL calls this for a terminal, with its number of columns.
function Timeline:__wrap(columns)
  local lines, width = {}, 0
  local with_date = self[1] and self.now - self[1].time > MAX_AGE_WITHOUT_DATE
  for _, entry in ipairs(self) do width = math.max(width, format.width(entry.member)) end
  for index, entry in ipairs(self) do
    local prefix = ("%s  %s%s  "):format(merge.time_text(entry.time, with_date), entry.member,
      (" "):rep(width - format.width(entry.member)))
    lines[index] = format.wrap(prefix .. merge.entry_text(entry), columns,
      (" "):rep(math.min(format.width(prefix), columns / 3)))
  end
  if not self[1] then lines[1] = "nothing is on record" end
  for _, note in ipairs(self.notes) do table.insert(lines, format.wrap(note, columns, "  ")) end
  return table.concat(lines, "\n")
end

function Timeline:__tostring() return self:__wrap(math.huge) end

--- Returns a JSON object with `entries`, `missing` (a list of names) and `notes`.
---@return string
function Timeline:json()
  local entries = table.move(self, 1, #self, 1, {})
  return json.encode({ entries = entries, missing = keys.sorted(self.missing), notes = self.notes },
    13)
end

-- Returns the set of the wanted kinds.
local function read_kinds(kind)
  local known, kinds = keys.set(ring.KINDS), type(kind) == "string" and { kind } or kind
  if kinds and not kinds[1] then errors.raise "timeline: option 'kind' must list a kind" end
  for _, name in ipairs(kinds or {}) do
    if not known[name] then
      errors.raise("timeline: unknown kind '%s'%s", tostring(name),
        suggest.choices(tostring(name), ring.KINDS))
    end
  end
  return kinds and keys.set(kinds) or known
end

local function read_since(since)
  local is_valid, ns = pcall(quantity.ns, since)
  if not is_valid then
    argument.reject("timeline", "option 'since'", "a time such as \"10min\"", since)
  end
  return ns
end

local function describe_missing(missing)
  local names_by_reason, notes = {}, {}
  for _, name in ipairs(keys.sorted(missing)) do
    names_by_reason[missing[name]] = names_by_reason[missing[name]] or {}
    table.insert(names_by_reason[missing[name]], name)
  end
  for index, reason in ipairs(keys.sorted(names_by_reason)) do
    notes[index] = format.printable(("no records from %s: %s"):format(
      format.names(names_by_reason[reason]), reason))
  end
  return notes
end

-- Adds the members that were excluded, and so were not asked, to `missing`: `member`, and those
-- whose exclusion is later than `since`, in ns by the common clock.
local function add_excluded(missing, sources, member, since)
  local has_source = keys.set(keys.pluck(sources, "name"))
  for _, source in ipairs(sources) do
    for _, record in ipairs(source.records) do
      local name = record.event == "departure" and record.action == "excluded" and record.peer
      if name and not has_source[name] and (name == member or record.time + source.offset >= since)
      then
        missing[name] = missing[name] or "not in the view"
      end
    end
  end
end

-- Appends the notes about records that have ended with their process. Without views, a restart
-- cannot be told from a first start.
local function describe_starts(notes, starts, missing, has_views, time_text)
  local first, listed = starts[1], {}
  if first and first.founder and not (first.is_restart or missing[first.founder]) then
    table.insert(notes, ("the group is older than its records, which begin when %s joined at %s")
      :format(first.name, time_text(first.time)))
  end
  for _, start in ipairs(starts) do
    listed[#listed + 1] = (start.is_restart or not has_views) and start or nil
  end
  local template = has_views and "%s restarted at %s, so its earlier records are lost"
    or "the records of %s begin with its latest start, at %s"
  for index = math.max(#listed - MAX_STARTS, 0) + 1, #listed do
    table.insert(notes, template:format(listed[index].name, time_text(listed[index].time)))
  end
  if #listed <= MAX_STARTS then return end
  local others = keys.pluck({ unpack(listed, 1, #listed - MAX_STARTS) }, "name")
  table.insert(notes, "the same holds for the records of " .. format.names(others))
end

-- Raises an error unless `member` is in the group or in one of the entries.
local function check_member(member, sources, missing, entries)
  local known = keys.copy(missing)
  for _, source in ipairs(sources) do known[source.name] = true end
  for _, entry in ipairs(entries) do
    for _, name in ipairs(entry.concerns) do known[name] = true end
  end
  if known[member] then return end
  errors.raise("timeline: '%s' is not a member, and no record mentions it%s", member,
    suggest.nearest(member, keys.sorted(known)))
end

--- Returns what has happened at all members of the group: views with their reasons, suspicions,
--- merges, state transfers, blocked loops, changes of settings, elections, errors and warnings.
--- Each member keeps about 1,500 records for this, whatever the log level. The hosts' clocks need
--- not agree. Yields if there are members in other processes, which have 2 s to answer.
---
---     print(ann:timeline { member = "bob", since = "10min" })
---
--- What all members record is one entry, and so is the loss on all links. So is an error or warning
--- that repeats with the same text, apart from Neap's own measurements. Times are those of this
--- process, to within the latency of a message. The records take 200 KiB until the member closes,
--- and omit neap.log and the level "debug". The kind that takes most room loses its oldest record
--- first, so warnings cannot push out views. The view carries the reason for an exclusion, so the
--- others know it in any case.
---@api channel:timeline
---@param options? neap.TimelineOptions
---@return neap.GroupTimeline timeline
function timeline.timeline(channel, options)
  options = Options.check("timeline", options, OPTIONS)
  local kinds, member = read_kinds(options.kind), introspect.name_of(options.member)
  if member ~= nil and type(member) ~= "string" then
    errors.raise "timeline: option 'member' must be a member or its name"
  end
  member = member and format.printable(member)
  local max_age = options.since ~= nil and read_since(options.since) or math.huge
  if introspect.is_closed(channel) then errors.raise("timeline: %s is closed", channel.name) end
  local world = introspect.world(channel)
  local sources, missing = transfer.collect(channel)
  local now = world:now() / 1e9
  local epoch = world.wall_clock and world.wall_clock() - now or 0
  local starts = restarts.find(sources)
  local entries = merge.entries(sources, epoch, starts)
  if member then check_member(member, sources, missing, entries) end
  local result = { missing = missing, now = epoch + now }
  for _, entry in ipairs(entries) do
    local is_recent = result.now - entry.last_time <= max_age / 1e9
    if is_recent and kinds[entry.kind] and (not member or keys.set(entry.concerns)[member]) then
      result[#result + 1] = entry
    end
  end
  add_excluded(missing, sources, member, now * 1e9 - max_age)
  result.notes = describe_missing(missing)
  describe_starts(result.notes, starts, missing, introspect.has_membership(channel), function(ns)
    return merge.time_text(epoch + ns / 1e9, now - ns / 1e9 > MAX_AGE_WITHOUT_DATE)
  end)
  table.insert(result.notes, merge.describe_gaps(sources)[1])
  return setmetatable(result, Timeline)
end

---@class (partial) neap.Channel
---@field timeline fun(self: neap.Channel, options?: neap.TimelineOptions): neap.GroupTimeline

public.methods(timeline, "channel")

return timeline
