-- Finds what is wrong with a member's application: callbacks that are suspended, fail or are slow,
-- an event loop that was blocked, and members that were excluded. Both `why` and channel:status
-- report these findings; member.lua defines the class Finding.

local Activity = require "neap.channel.activity"
local C = require "neap.base.cdef"
local errors = require "neap.base.errors"
local keys = require "neap.base.keys"
local quantity = require "neap.base.quantity"
local text = require "neap.debug.why.text"
local waits = require "neap.debug.why.waits"

local application = {}

local RECENT_NS = C.NEAP_RECENT_SECONDS * 1e9
local PAST_NS = 3600e9 -- An operator often arrives well after a fault has healed.
-- The exclusions that a member lists, and that an answer shows. After a partition, each side has
-- excluded every member of the other.
local MAX_LISTED, MAX_SHOWN = 32, 6

--- Reports the callbacks that have made no progress for Activity.PERIOD. Calls of the same handler
--- that are suspended at the same line share one finding.
---@param limit? number in ns; replaces Activity.PERIOD for message callbacks and for the handlers
---  of a state transfer
---@return Finding[] findings
function application.suspended(snapshot, channel, limit)
  local findings, by_place = {}, {}
  for _, call in ipairs(snapshot:activity(channel).calls) do
    local age = snapshot.now - call.idle_since
    if age >= ((call.slot or call.is_transfer) and limit or Activity.PERIOD) then
      local place, message = errors.suspended_at(call.co), snapshot:message_of(call)
      local key = call.name .. (place or "")
      if not by_place[key] then
        local try = message and "move slow work out of %s's callback with neap.spawn"
          or "find out what %s's handler is waiting for"
        by_place[key] = { cause = "slow callback", try = try:format(channel.name), count = 0,
          age = age, member = channel.name,
          text = ("%s's %s has not returned for %s%s"):format(channel.name,
            message and "callback for " .. text.message(message) or call.name, text.elapsed(age),
            place and "; it is suspended at " .. place or "") }
        findings[#findings + 1] = by_place[key]
      end
      by_place[key].count = by_place[key].count + 1
    end
  end
  for _, finding in ipairs(findings) do
    if finding.count > 1 then
      finding.text = ("%s (the oldest of %d)"):format(finding.text, finding.count)
    end
  end
  return findings
end

local function is_busy(record) return record.event == "handler_busy" end

local function find_overload(snapshot, channel)
  local line = snapshot:activity(channel):describe_overload()
  if not line then return nil end
  local last = snapshot:last_record(channel, "loop", is_busy)
  local is_recorded = last and last.age < 2 * C.NEAP_WARNING_INTERVAL_SECONDS * 1e9
  local age = is_recorded and snapshot:series_age(channel, "loop", is_busy) or 0
  return { text = line, cause = "slow callback", try = ("tasks %q"):format(channel.name),
    age = age, member = channel.name }
end

local function find_errors(snapshot, channel)
  local last = snapshot:last_record(channel, "error", function(record)
    return record.event == "handler_error"
  end)
  if not last or last.age >= RECENT_NS then return nil end
  local place = last.place and not last.text:find ":%d+: " and last.place .. ": " or ""
  local age = snapshot:series_age(channel, "error", function(record)
    return record.place == last.place
  end)
  return { cause = "handler error", age = age, member = channel.name,
    text = ("%s has raised %s, the latest %s ago: %s%s"):format(channel.name,
      text.count(snapshot:handler_errors(channel), "error"), text.elapsed(last.age), place,
      last.text) }
end

-- Reports the longest block of the event loop that has ended `min_age` to `max_age` ns ago.
-- The loop is running again, so the block cannot explain a current stall, and has no `cause`.
local function find_block(snapshot, channel, min_age, max_age)
  local worst, worst_length = nil, 0
  for _, record in ipairs(snapshot:records(channel, "loop")) do
    local length = tonumber(record.length) or 0
    local age = math.max(record.age - length, 0)
    if length > worst_length and age >= min_age and age < max_age then
      worst, worst_length = record, length
    end
  end
  if not worst then return nil end
  local age = math.max(worst.age - worst_length, 0)
  local line = ("%s's event loop was blocked for %s, until %s ago%s"):format(channel.name,
    quantity.short(quantity.time(worst_length), 3), text.elapsed(age),
    worst.handler and ", by " .. worst.handler or "")
  return { text = line, age = age, member = channel.name, is_healed = age >= Activity.PERIOD }
end

--- Reports what has not healed at a local member, even if no message is delayed: an event loop that
--- has just been blocked, busy handlers, recent errors and failing calls.
---@return Finding[] findings
function application.faults(snapshot, channel)
  local block, overload = find_block(snapshot, channel, 0, Activity.PERIOD),
    find_overload(snapshot, channel)
  -- A single callback that blocks the loop also makes the handlers look busy for Activity.PERIOD.
  -- During that time the block is the better explanation, so it counts as the newer one.
  if block and overload then overload.age = math.max(overload.age, Activity.PERIOD) end
  local findings = { block }
  findings[#findings + 1] = overload
  findings[#findings + 1] = find_errors(snapshot, channel)
  for _, finding in ipairs(waits.findings(snapshot, channel)) do table.insert(findings, finding) end
  return findings
end

--- Returns application.faults, and the worst recent block of the event loop that has healed.
---@return Finding[] findings
function application.findings(snapshot, channel)
  local findings, worst = application.faults(snapshot, channel),
    find_block(snapshot, channel, 0, RECENT_NS)
  findings[#findings + 1] = worst and worst.is_healed and worst or nil
  return findings
end

-- Reports the latest slow or suspended callback, unless that is still so.
local function find_earlier_stall(snapshot, channel)
  local record = snapshot:last_record(channel, "loop", function(record)
    return is_busy(record) or record.event == "handler_suspended"
  end)
  local is_slow = find_overload(snapshot, channel) or application.suspended(snapshot, channel)[1]
  if not record or record.age >= PAST_NS or is_slow then return nil end
  return { text = ("at %s, %s ago: %s"):format(channel.name, text.elapsed(record.age), record.text),
    age = record.age, is_healed = true }
end

-- In a simulation, the user has made all changes, and needs no reminder.
local function find_changes(snapshot, channel)
  local count, latest = 0, nil
  for _, record in ipairs(snapshot.sim and {} or snapshot:records(channel, "setting")) do
    if record.by == channel.name and record.event ~= "trial" and record.age < PAST_NS then
      count, latest = count + 1, record
    end
  end
  return latest and { age = latest.age, is_change = true,
    text = ("%s has made %s, the latest %s ago: %s"):format(channel.name,
      text.count(count, "change"), text.elapsed(latest.age), latest.text) }
end

--- Reports what is no fault at a member, but may interest an operator: a slow service that yields,
--- and from the last hour its changes of settings, a blocked loop and a slow handler.
---@return Finding[] findings
function application.last_hour(snapshot, channel)
  local findings = { find_block(snapshot, channel, Activity.PERIOD, PAST_NS) }
  findings[#findings + 1] = find_earlier_stall(snapshot, channel)
  findings[#findings + 1] = find_changes(snapshot, channel)
  for _, finding in ipairs(findings) do finding.try = "timeline()" end
  local service = snapshot:activity(channel):describe_slow_service()
  findings[#findings + 1] = service and { text = service, is_likely = true }
  return findings
end

--- The recent exclusions of one member by one coordinator.
---@class Exclusion: Finding
---@field member string
---@field by string
---@field count integer

--- Reports the exclusions in a member's recent views, newest first.
---@param max_age? number in ns; default: an hour
---@return Exclusion[] exclusions
function application.exclusions(snapshot, channel, max_age)
  local list, by_pair, records = {}, {}, snapshot:records(channel, "view")
  local is_back = keys.set((channel:view() or {}).members or {})
  for index = #records, 1, -1 do
    local record = records[index]
    if record.action == "removed" and record.peer then is_back[record.peer] = true end
    if record.action == "excluded" and record.by and record.peer
      and record.age < (max_age or PAST_NS) then
      local key = record.by .. "\0" .. record.peer
      if not by_pair[key] then
        if #list == MAX_LISTED then break end
        by_pair[key] = { member = record.peer, by = record.by, count = 0, latest = record,
          age = record.age, is_healed = is_back[record.peer] }
        table.insert(list, by_pair[key])
      end
      by_pair[key].count = by_pair[key].count + 1
      is_back[record.peer] = true -- It had returned from any earlier exclusion.
    end
  end
  for _, exclusion in ipairs(list) do
    local latest, count = exclusion.latest, exclusion.count
    exclusion.latest = nil
    exclusion.text = ("%s excluded %s %s%s ago: %s%s"):format(latest.by, latest.peer,
      count > 1 and count .. " times, the latest " or "", text.elapsed(latest.age),
      latest.text ~= "" and latest.text or "reason unknown",
      exclusion.is_healed and "; it has returned" or "; it has not returned")
  end
  return list
end

--- Reports the members that a coordinator has just excluded, and that have not come back.
---@return Finding[] findings
function application.absent_members(snapshot, channel)
  local findings = {}
  for _, exclusion in ipairs(application.exclusions(snapshot, channel, RECENT_NS)) do
    if exclusion.by == channel.name and not exclusion.is_healed then
      table.insert(findings, exclusion)
    end
  end
  return findings
end

--- Adds to an answer the recent exclusions that any visible member has recorded, each once.
---@param answer neap.Answer
---@param name? string only those of this member
function application.add_exclusions(answer, snapshot, name)
  local list, position = {}, {}
  local function add(exclusions)
    for _, exclusion in ipairs(exclusions) do
      local key = ("%s excluded %s"):format(exclusion.by, exclusion.member)
      local at = position[key] or #list + 1
      local is_better = not list[at] or exclusion.count > list[at].count
      if is_better and (not name or exclusion.member == name) then
        list[at], position[key] = exclusion, at
      end
    end
  end
  for _, channel in ipairs(snapshot.channels) do add(application.exclusions(snapshot, channel)) end
  for _, report in ipairs(snapshot.survey and snapshot.survey.reports or {}) do
    add(report.exclusions)
  end
  local function order(exclusion)
    return (exclusion.age or PAST_NS) + (exclusion.is_healed and PAST_NS or 0)
  end
  table.sort(list, function(a, b)
    if order(a) ~= order(b) then return order(a) < order(b) end
    return a.text < b.text
  end)
  answer:add_findings { unpack(list, 1, math.min(#list, MAX_SHOWN)) }
  if #list > MAX_SHOWN then answer:add "there were further exclusions" end
  if list[1] then answer:suggest(name and "timeline { member = %q }" or "timeline()", name) end
end

return application
