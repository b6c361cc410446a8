-- Fetches the records of all members of a group, for timeline().
--
-- A member in another process answers { "timeline", after } with one page of its records,
-- which fits into a message of a stack without fragmentation. The page has the member's time of
-- sending, so the difference between the clocks is known to within the latency of one message.
-- Pages are untrusted.

local Snapshot = require "neap.debug.why.snapshot"
local Survey = require "neap.debug.why.survey"
local format = require "neap.base.format"
local inquiry = require "neap.channel.inquiry"
local introspect = require "neap.runtime.introspect"
local keys = require "neap.base.keys"
local ring = require "neap.channel.ring"
local shape = require "neap.base.shape"

local transfer = {}

--- The records of one member.
---@class TimelineSource
---@field name string
---@field records TimelineRecord[] with printable strings
---@field incomplete string[] the kinds of which older records are gone
---@field offset number what to add to the time of a record to get that of the common clock, in ns

local PAGE_BYTES = 40 * 1024
local MAX_PAGES, MAX_RECORDS = 16, 4096 -- More than a member keeps.
local IS_KIND = keys.set(ring.KINDS)

local fields = { number = shape.number, time = shape.time, kind = shape.text, event = shape.text,
  text = shape.text }
for _, name in ipairs(ring.FIELDS) do fields[name] = shape.optional(shape.text) end
local read_page = shape.record { now = shape.time, has_more = shape.flag,
  records = shape.cut_list(shape.record(fields), MAX_RECORDS), incomplete = shape.lines }

--- Answers a request for a page.
---@param channel neap.Channel
---@param after any the number of the last record that the client has
---@return table page
function transfer.answer(channel, after)
  local filter = { after = shape.number(after, "the last record"), max_bytes = PAGE_BYTES }
  local records, incomplete, has_more = ring.read(channel, filter)
  return { now = introspect.world(channel):now(), records = records, incomplete = incomplete,
    has_more = has_more }
end

--- Appends checked copies of the records of a page to a source. Raises an error if it is invalid.
---@param source TimelineSource
---@param page any has `now`, `records` and `incomplete`
---@return table page its checked copy
function transfer.read_page(source, page)
  page = read_page(page, "reply")
  if #source.records + #page.records >= MAX_RECORDS then error("there are too many records", 0) end
  for _, record in ipairs(page.records) do
    record.time = math.min(record.time, page.now)
    record.kind = IS_KIND[record.kind] and record.kind or "info" -- A later release may have more.
    table.insert(source.records, record)
  end
  source.incomplete = page.incomplete
  return page
end

local function new_source(name, offset)
  return { name = format.printable(name), records = {}, incomplete = {}, offset = offset }
end

-- Returns the source for an item of Survey.remote_members, or nil, a code and a detail. Yields.
local function fetch(world, other)
  local source = new_source(other.name, math.huge)
  local function add_page(reply)
    local page = transfer.read_page(source, reply)
    source.offset = math.min(source.offset, world:now() - page.now)
    return page
  end
  for _ = 1, MAX_PAGES do
    local last = source.records[#source.records] or { number = 0 }
    local page, code, detail = Survey.ask(other, { "timeline", last.number }, add_page)
    if not page then return nil, code, detail end
    if not page.has_more then return source end
  end
  return nil, "invalid", "invalid reply: there are too many pages"
end

--- Collects the records of the members of a channel's group. Yields if some are in other processes.
---@param channel neap.Channel
---@return TimelineSource[] sources whose common clock is that of the channel's world
---@return table<string, string> missing by name, why a member has no source
function transfer.collect(channel)
  local world = introspect.world(channel)
  local snapshot, sources, missing = Snapshot.of_group(world, channel.group), {}, {}
  for _, own in ipairs(world:list_channels()) do
    if own.group == channel.group and not introspect.is_closed(own) then
      local source = new_source(own.name, 0)
      local records, incomplete = ring.read(own)
      transfer.read_page(source, { now = snapshot.now, records = records, incomplete = incomplete })
      table.insert(sources, source)
    end
  end
  for _, name in ipairs(Survey.fixed_members(snapshot)) do
    missing[name] = snapshot.sim and "it is not running" or "a stack without views cannot ask it"
  end
  local others = {}
  for _, other in ipairs(Survey.remote_members(snapshot)) do
    missing[other.name] = missing[other.name] or snapshot.sim and "it is not running"
      or snapshot:is_jgroups(other.channel, other.address) and "it runs JGroups" or nil
    if not missing[other.name] then table.insert(others, other) end
  end
  if not others[1] then return sources, missing end
  world:check_can_wait "timeline"
  local done, results = inquiry.each(world, others, function(other) return fetch(world, other) end)
  world:wait(done)
  for _, result in ipairs(results) do
    sources[#sources + 1] = result.value
    missing[result.member.name] = result.code == "timeout"
      and "no answer within " .. inquiry.TIMEOUT or result.detail
  end
  return sources, missing
end

return transfer
