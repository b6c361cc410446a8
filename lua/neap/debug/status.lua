-- channel:status: one row of figures for each member of a group.
--
-- The members of this process, and so all simulated ones, are read directly. The others are asked
-- for their row at the same time, and their replies are untrusted.

local Activity = require "neap.channel.activity"
local Snapshot = require "neap.why.snapshot"
local Survey = require "neap.why.survey"
local application = require "neap.why.application"
local format = require "neap.base.format"
local introspect = require "neap.runtime.introspect"
local json = require "neap.base.json"
local keys = require "neap.base.keys"
local member = require "neap.why.member"
local public = require "neap.base.public"
local text = require "neap.why.text"

local status = {}

-- Per second. A guess: more than a join or a late ack causes on a network without loss.
local MAX_RETRANSMISSIONS = 2
local WIDTH = 100

--- A member in the result of channel:status. Rates and handler times cover the last 5 s.
---@class neap.StatusRow
---@field name string
---@field group string
---@field problem? string Why the member has no figures, for example "no answer within 2s".
---@field view? string The id of its view, if it has one.
---@field view_size? integer The number of members in that view.
---@field sent_per_second? number The application's messages.
---@field received_per_second? number Likewise, without its own.
---@field retransmissions_per_second? number Messages that it has sent again.
---@field queue_bytes? integer The received messages that wait for the application.
---@field handler_share? number The part of the time, from 0 to 1, in which a handler had started
---  and not returned.
---@field handler_seconds? number That time per message, if there was one.
---@field handler_errors? integer Since the channel was opened.
---@field loop_lag_seconds? number The worst of the last minute; nil in a simulation.
---@field heap_bytes? integer The Lua heap of its process, with garbage; nil in a simulation.
---@field warnings string[] The lines below the table.

-- ---- Rows ---------------------------------------------------------------------------------------

-- An excluded member has no row any more, so the coordinator names it.
local function add_exclusions(lines, snapshot, channel)
  local members = member.view_members(channel)
  if members[1] ~= channel.name then return end
  local is_skipped = keys.set(members)
  local decisions = snapshot:inspect(channel, "gms", "decisions")
  for index = #decisions, 1, -1 do
    local decision = decisions[index]
    local is_exclusion = decision.action == "suspected" or decision.action == "cut_off"
    local is_recent = decision.age.ns < application.RECENT_NS
    if is_exclusion and is_recent and not is_skipped[decision.member] then
      is_skipped[decision.member] = true
      table.insert(lines, ("%s was excluded %s ago: %s"):format(decision.member,
        text.elapsed(decision.age), decision.reason))
    end
  end
end

local function list_warnings(snapshot, channel, row)
  local lines = {}
  for _, callback in ipairs(snapshot:running_callbacks(channel)) do
    if callback.age >= Activity.PERIOD and not lines[1] then
      lines[1] = application.describe_callback(channel, callback)
    end
  end
  for _, finding in ipairs(application.findings(snapshot, channel, math.huge)) do
    lines[#lines + 1] = finding.text
  end
  if row.retransmissions_per_second > MAX_RETRANSMISSIONS then
    lines[#lines + 1] = ("%s retransmits %.1f messages/s, and sends %.1f/s; see why()")
      :format(channel.name, row.retransmissions_per_second, row.sent_per_second)
  end
  add_exclusions(lines, snapshot, channel)
  if snapshot:layer_name(channel, "raft") and not snapshot.sim then
    lines[#lines + 1] = ("with raft, %s cannot ask other processes; see why()"):format(channel.name)
  end
  return lines
end

local function local_row(snapshot, channel)
  local problem = snapshot:stopped(channel.name) or introspect.is_closed(channel) and "closed"
    or snapshot:layer_error(channel) and "stopped by an error in a layer; see why()"
  if problem then return { problem = problem, warnings = {} } end
  local view, row = channel:view(), application.rates(snapshot, channel)
  row.view, row.view_size = view and view.id, view and #view.members
  row.queue_bytes = snapshot:undelivered_bytes(channel)
  row.handler_errors = tonumber(snapshot:activity(channel).handler_errors)
  if not snapshot.sim then
    row.loop_lag_seconds = snapshot:loop_lag(channel) / 1e9
    row.heap_bytes = collectgarbage "count" * 1024
  end
  row.warnings = list_warnings(snapshot, channel, row)
  return row
end

--- Answers the request of another process for this member's row.
---@param channel neap.Channel
---@return table row without the name and the group
function status.answer(channel)
  return local_row(Snapshot.of((introspect.world(channel))), channel)
end

local read = Survey.readers
local figure = read.optional(read.number)
local read_row = read.record {
  problem = read.optional(read.text), view = read.optional(read.text), view_size = figure,
  sent_per_second = figure, received_per_second = figure, retransmissions_per_second = figure,
  queue_bytes = figure, handler_share = figure, handler_seconds = figure, handler_errors = figure,
  loop_lag_seconds = figure, heap_bytes = figure, warnings = read.lines,
}

-- Returns the row of a member that is not in this process. Yields, except in a simulation.
local function remote_row(snapshot, other)
  local problem
  if snapshot.sim then
    problem = snapshot:stopped(other.name) or "closed"
  elseif snapshot:is_jgroups(other.channel, other.address) then
    problem = "a JGroups member, which cannot be asked"
  else
    local row, code, detail = Survey.ask(other, "status",
      function(reply) return read_row(reply, "reply") end)
    if row then return row end
    problem = code == "timeout" and "no answer within " .. Survey.TIMEOUT
      or "no answer: " .. (detail or code)
  end
  return { problem = problem, warnings = {} }
end

-- ---- The table ----------------------------------------------------------------------------------

local SECONDS = { { 1, "s" }, { 1e-3, "ms" }, { 1e-6, "us" } }
local BYTES = { { 1e9, "GB" }, { 1e6, "MB" }, { 1e3, "kB" }, { 1, "B" } }
local COUNTS = { { 1e6, "M" }, { 1e3, "k" }, { 1, "" } }

-- Formats a number with two or three digits, in the largest of `units` that it reaches.
local function cell(number, units)
  if not number or number == 0 then return number and "0" or "-" end
  local unit = units[#units]
  for index = #units, 1, -1 do
    if number >= units[index][1] then unit = units[index] end
  end
  local scaled = number / unit[1]
  return (scaled < 10 and "%.2g%s" or "%.0f%s"):format(scaled, unit[2])
end

local function cells(row, name)
  if row.problem then return { name, row.problem } end
  local handler = ("%.0f%%"):format((row.handler_share or 0) * 100)
  if (row.handler_seconds or 0) > 0 then
    handler = handler .. " " .. cell(row.handler_seconds, SECONDS)
  end
  return { name, row.view and ("%s (%d)"):format(row.view, row.view_size or 0) or "none",
    cell(row.sent_per_second, COUNTS), cell(row.received_per_second, COUNTS),
    cell(row.retransmissions_per_second, COUNTS), cell(row.queue_bytes, BYTES), handler,
    cell(row.handler_errors, COUNTS), cell(row.loop_lag_seconds, SECONDS),
    cell(row.heap_bytes, BYTES) }
end

local Status = {}
Status.__index = Status

function Status:__tostring()
  local rows, lines, has_groups = { { "name", "view", "sent/s", "recv/s", "retrans/s", "queue",
    "handlers", "errors", "lag", "heap" } }, {}, false
  for _, row in ipairs(self) do has_groups = has_groups or row.group ~= self[1].group end
  for _, row in ipairs(self) do
    local name = has_groups and row.group .. "/" .. row.name or row.name
    table.insert(rows, cells(row, format.printable(name)))
    for _, line in ipairs(row.warnings) do
      table.insert(lines, format.wrap(format.printable(line), WIDTH, "  "))
    end
  end
  table.insert(lines, 1, format.columns(rows))
  return table.concat(lines, "\n")
end

--- Returns the rows as a JSON array.
function Status:json() return json.encode(self) end

--- Returns the status of some local members, and of the other members of their views.
--- Yields if there are such members in other processes.
---@param channels neap.Channel[] of one world; they may be closed
---@return neap.StatusRow[] rows
function status.of(channels)
  local world = introspect.world(channels[1])
  local snapshot, rows, is_listed, others = Snapshot.of(world), {}, {}, {}
  for index, channel in ipairs(channels) do
    rows[index] = local_row(snapshot, channel)
    rows[index].name, rows[index].group = channel.name, channel.group
    is_listed[channel.group] = is_listed[channel.group] or {}
    is_listed[channel.group][channel.name] = true
  end
  for _, other in ipairs(Survey.remote_members(snapshot)) do
    local names = is_listed[other.channel.group]
    if names and not names[other.name] then table.insert(others, other) end
  end
  local function add_row(other, index)
    local row = remote_row(snapshot, other)
    row.name, row.group = other.name, other.channel.group
    rows[#channels + index] = row
  end
  if snapshot.sim or not others[1] then
    for index, other in ipairs(others) do add_row(other, index) end
  else
    world:check_can_wait "status"
    world:wait((world:spawn_each(others, add_row)))
  end
  table.sort(rows, function(a, b) return a.group .. "\0" .. a.name < b.group .. "\0" .. b.name end)
  return setmetatable(rows, Status)
end

--- Returns a row of figures for each member of the group, sorted by name. The result prints as a
--- table, and its method `json` encodes it. Yields for up to 2 s if there are members in other
--- processes. On a "raft" stack, those cannot be asked and are left out.
---
---     print(ann:status())
---@api channel:status
---@return neap.StatusRow[] rows
function status.status(channel)
  local channels = { channel }
  for _, other in ipairs(Snapshot.of((introspect.world(channel))).channels) do
    if other ~= channel and other.group == channel.group then table.insert(channels, other) end
  end
  return status.of(channels)
end

---@class (partial) neap.Channel
---@field status fun(self: neap.Channel): neap.StatusRow[]

public.methods(status, "channel")

return status
