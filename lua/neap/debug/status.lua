-- channel:status: one row of figures for each member of a group.
--
-- The figures of the members in this process, which in a simulation are all members, are read
-- directly. Members in other processes are asked for their rows by concurrent RPCs. Their replies
-- are untrusted, so ROW checks them.

local Activity = require "neap.channel.activity"
local C = require "neap.base.cdef"
local Snapshot = require "neap.debug.why.snapshot"
local Survey = require "neap.debug.why.survey"
local application = require "neap.debug.why.application"
local applied_files = require "neap.channel.applied_files"
local core = require "neap.core"
local format = require "neap.base.format"
local inquiry = require "neap.channel.inquiry"
local introspect = require "neap.runtime.introspect"
local json = require "neap.base.json"
local keys = require "neap.base.keys"
local public = require "neap.base.public"
local quantity = require "neap.base.quantity"
local shape = require "neap.base.shape"
local waits = require "neap.channel.waits"

local status = {}

-- More retransmissions per second than this give a warning. A guess: it is more than a join or a
-- late ack causes on a network without loss.
local MAX_RETRANSMISSIONS = 2

local CANNOT_ASK = "cannot be asked without views; run `neap status` on its host"

--- A member in the result of channel:status. Rates and handler times cover the last 5 s.
---
--- The digest in `file` covers the code of the file, of the files that it extends and of their
--- modules, but not names, comments or line endings. For a stack with a secret or from a function,
--- it covers the layers and their other values instead.
---@class neap.StatusRow
---@field name string
---@field group string
---@field problem? string Why the member has no figures, for example "no answer within 2s".
---@field view? string The id of its view, if it has one.
---@field view_size? integer The number of members in that view.
---@field sent_per_second? number Messages that its application has sent.
---@field received_per_second? number Messages that it has received from other members.
---@field retransmissions_per_second? number Messages that it has sent again.
---@field queue_bytes? integer The received messages that wait for the application.
---@field handler_share? number The part of the time, from 0 to 1, for which callbacks have held up
---  the event loop or the messages of one sender.
---@field handler_seconds? number The time per message or call of the busiest handler or service.
---@field handler_errors? integer Errors raised by its callbacks and coroutines since it joined.
---@field loop_lag_seconds? number The longest delay of its event loop in up to the last five
---  minutes; nil in a simulation.
---@field heap_bytes? integer The Lua heap of its process, with garbage; nil in a simulation.
---@field release? string Its version of Neap.
---@field file? string A digest of the stack file that it runs: the one that was applied to it last,
---  or else that of its join.
---@field waits? neap.StatusWaits[] For its synchronous sends, if any, and each service that it has
---  called. A member of release 0.4 has none.
---@field warnings string[] Its warnings, which are printed below the table.

--- The synchronous sends of a member, or its calls of one service, since it joined.
---@class neap.StatusWaits
---@field service? string nil for synchronous sends
---@field count integer
---@field failures table<string, integer> By error code. A service's own codes are "declined".
---@field p50_seconds number The median time from the call to its result.
---@field p99_seconds number

-- ---- Rows ---------------------------------------------------------------------------------------

-- Returns a row with the rates since the oldest sample (csrc/channel/samples.h) of the last
-- Activity.PERIOD. An idle stack takes no samples, but then its counters do not change either.
local function read_rates(snapshot, channel)
  local last = snapshot:sampled_totals(channel, 0)
  local first = last
  for back = 1, math.huge do
    local sample = snapshot:sampled_totals(channel, back)
    if not sample or last.time - sample.time > Activity.PERIOD then break end
    first = sample
  end
  local seconds = math.max(tonumber(last.time - first.time) / 1e9, 1)
  local function rate(name) return tonumber(last[name] - first[name]) / seconds end
  return { sent_per_second = rate "sent", received_per_second = rate "received",
    retransmissions_per_second = rate "retransmissions" }
end

local function list_waits(channel)
  local reading, list = waits.read(channel), {}
  local function add(record, service)
    if record.count == 0 then return end
    local function seconds(share)
      return tonumber(C.neap_histogram_percentile(record.histogram, share)) / 1e9
    end
    record.results.ok = nil
    list[#list + 1] = { service = service, count = record.count, failures = record.results,
      p50_seconds = seconds(0.5), p99_seconds = seconds(0.99) }
  end
  add(reading.sends)
  for _, service in ipairs(keys.sorted(reading.calls)) do add(reading.calls[service], service) end
  return list
end

local function list_warnings(snapshot, channel, row)
  local lines = {}
  local finders = { application.suspended, application.findings, application.absent_members }
  for _, find in ipairs(finders) do
    for _, finding in ipairs(find(snapshot, channel)) do table.insert(lines, finding.text) end
  end
  if row.retransmissions_per_second > MAX_RETRANSMISSIONS then
    lines[#lines + 1] = ("%s retransmits %.1f messages/s, and sends %.1f/s; see why()")
      :format(channel.name, row.retransmissions_per_second, row.sent_per_second)
  end
  return lines
end

local function local_row(snapshot, channel)
  local problem = snapshot:stopped(channel.name)
    or introspect.layer_error(channel) and "stopped by an error in a layer; see why()"
  if problem then return { problem = problem } end
  local view, row = channel:view(), read_rates(snapshot, channel)
  row.view, row.view_size = view and view.id, view and #view.members
  row.queue_bytes = snapshot:undelivered_bytes(channel)
  local activity = snapshot:activity(channel)
  local share, _, mean = activity:load()
  -- load() covers only callbacks that have returned, and would miss a message callback that hangs.
  for _, call in ipairs(activity.calls) do
    if call.slot then share = math.max(share, (snapshot.now - call.since) / Activity.PERIOD) end
  end
  row.handler_share, row.handler_seconds = math.min(share, 1), mean and mean / 1e9
  row.handler_errors = snapshot:handler_errors(channel)
  if not snapshot.sim then
    row.loop_lag_seconds = tonumber(snapshot:worst_lag(channel).length) / 1e9
    row.heap_bytes = collectgarbage "count" * 1024
  end
  row.release = core.version
  row.file = introspect.has_stack(channel) and applied_files.current(channel) or nil
  row.waits, row.warnings = list_waits(channel), list_warnings(snapshot, channel, row)
  return row
end

--- Answers the request of another process for this member's row.
---@param channel neap.Channel
---@return table row without the name and the group
function status.answer(channel)
  return local_row(Snapshot.of((introspect.world(channel))), channel)
end

local figure = shape.optional(shape.number)
local ROW = shape.record {
  problem = shape.optional(shape.text), view = shape.optional(shape.text), view_size = figure,
  sent_per_second = figure, received_per_second = figure, retransmissions_per_second = figure,
  queue_bytes = figure, handler_share = figure, handler_seconds = figure, handler_errors = figure,
  loop_lag_seconds = figure, heap_bytes = figure, warnings = shape.optional(shape.lines),
  release = shape.optional(shape.text), file = shape.optional(shape.text),
  waits = shape.optional(shape.cut_list(shape.record { service = shape.optional(shape.text),
    count = shape.number, failures = shape.map(shape.text, shape.number),
    p50_seconds = shape.number, p99_seconds = shape.number }, C.NEAP_WAITS_RECORDS)),
}

-- Explains why a member of this process or simulation has no open channel, and so no figures.
local function explain_absence(snapshot, name)
  local has_program = snapshot.sim and snapshot.sim.programs[name]
  local program = snapshot.world.processes[name] and "has no open channel" or "has ended"
  return snapshot:stopped(name) or has_program and "its program " .. program or "closed"
end

-- Returns the row for an item of Survey.remote_members. `survey` is nil in a simulation.
local function remote_row(snapshot, other, survey)
  if snapshot:is_jgroups(other.channel, other.address) then
    return { problem = "a JGroups member, which cannot be asked" }
  elseif not survey then
    return { problem = explain_absence(snapshot, other.name) }
  elseif introspect.layer_error(other.channel) then
    return { problem = ("cannot be asked, because %s has stopped"):format(other.channel.name) }
  end
  local reply = survey.by_address[other.address]
  if reply.code == "timeout" then return { problem = "no answer within " .. inquiry.TIMEOUT } end
  return reply.report or { problem = "cannot be asked: " .. reply.detail }
end

-- ---- The table ----------------------------------------------------------------------------------

local function rate_cell(rate)
  return rate and (rate > 0 and rate < 10 and "%.1f" or "%.0f"):format(rate) or "-"
end

local function time_cell(seconds)
  return seconds and quantity.short(quantity.time(math.min(seconds * 1e9, 2 ^ 53)), 3) or "-"
end

local function size_cell(bytes) return bytes and quantity.short(quantity.size(bytes), 3) or "-" end

local function cells(row)
  local name = format.printable(row.name)
  if row.problem then return { name, format.printable(row.problem) } end
  local handler = ("%.0f%%"):format((row.handler_share or 0) * 100)
  if (row.handler_seconds or 0) > 0 then
    handler = handler .. " " .. time_cell(row.handler_seconds)
  end
  return { name, row.view and ("%s (%d)"):format(row.view, row.view_size or 0) or "none",
    rate_cell(row.sent_per_second), rate_cell(row.received_per_second),
    rate_cell(row.retransmissions_per_second), size_cell(row.queue_bytes), handler,
    tostring(row.handler_errors or "-"), time_cell(row.loop_lag_seconds),
    size_cell(row.heap_bytes) }
end

---@param item neap.StatusWaits
local function wait_cells(row, item)
  local failures = {}
  for index, code in ipairs(keys.sorted(item.failures)) do
    failures[index] = ("%d %s"):format(item.failures[code], code)
  end
  local subject = item.service and "calls of " .. item.service or "synchronous sends"
  return { format.printable(row.name .. ": " .. subject),
    ("%d"):format(item.count), time_cell(item.p50_seconds), time_cell(item.p99_seconds),
    failures[1] and table.concat(failures, ", ") or "0" }
end

-- Returns a line that lists the members by their value of a field, if they differ. Without views,
-- each host can only show its own, so that is listed too.
local function compare_rows(rows, field, plural)
  local values, names, is_incomplete = {}, {}, false
  for _, row in ipairs(rows) do
    local value = not row.problem and row[field]
    if value and not names[value] then values[#values + 1], names[value] = value, {} end
    if value then table.insert(names[value], row.name) end
    is_incomplete = is_incomplete or row.problem == CANNOT_ASK
  end
  if not (values[2] or values[1] and is_incomplete) then return nil end
  for index, value in ipairs(values) do
    values[index] = ("%s at %s"):format(value, format.names(names[value]))
  end
  return format.printable((values[2] and "members run different %s: %s" or "known %s: %s")
    :format(plural, table.concat(values, "; ")))
end

local Status = {}
Status.__index = Status

local function format_group(self, width)
  local rows = { { "name", "view", "out/s", "in/s", "xmit/s", "queue", "handlers", "errors",
    "lag", "heap" } }
  local wait_rows = { { "waits since joining", "count", "p50", "p99", "not ok" } }
  local notes = {}
  for _, row in ipairs(self) do
    table.insert(rows, cells(row))
    for _, item in ipairs(row.waits or {}) do table.insert(wait_rows, wait_cells(row, item)) end
    for _, line in ipairs(row.warnings) do table.insert(notes, format.printable(line)) end
  end
  notes[#notes + 1] = compare_rows(self, "release", "releases")
  notes[#notes + 1] = compare_rows(self, "file", "stack files")
  for index, note in ipairs(notes) do notes[index] = format.wrap(note, width, "  ") end
  local text = format.columns(rows) .. (wait_rows[2] and "\n\n" .. format.columns(wait_rows) or "")
  return table.concat({ text, unpack(notes) }, "\n")
end

function Status:__wrap(width)
  local by_group, sections = {}, {}
  for _, row in ipairs(self) do
    by_group[row.group or ""] = by_group[row.group or ""] or {}
    table.insert(by_group[row.group or ""], row)
  end
  local groups = keys.sorted(by_group)
  if not groups[2] then return format_group(self, width) end
  for index, group in ipairs(groups) do
    sections[index] = ("Group %s\n%s"):format(format.printable(group),
      format_group(by_group[group], width))
  end
  return table.concat(sections, "\n\n")
end

function Status:__tostring() return self:__wrap(math.huge) end

--- Returns the rows as a JSON array.
function Status:json() return json.encode(self, 6) end

--- Returns the status of a group. Yields if it has members in other processes.
---@param world World
---@param group string|nil
---@param expected string[] members that get a row even if they have no open channel
---@return neap.StatusRow[] rows
function status.of(world, group, expected)
  local snapshot, rows, is_listed = Snapshot.of_group(world, group), {}, {}
  local function add(name, row)
    row.name, row.group, row.warnings = name, group, row.warnings or {}
    rows[#rows + 1], is_listed[name] = row, true
  end
  for _, channel in ipairs(world.open_channels) do is_listed[channel.name] = true end
  for _, channel in ipairs(snapshot.channels) do add(channel.name, local_row(snapshot, channel)) end
  for _, name in ipairs(Survey.fixed_members(snapshot)) do
    add(name, { problem = snapshot.sim and explain_absence(snapshot, name) or CANNOT_ASK })
  end
  local others, survey = Survey.remote_members(snapshot), nil
  if others[1] and not snapshot.sim then
    world:check_can_wait "status"
    survey = Survey.take(snapshot, function(other) return Survey.ask(other, "status", ROW) end)
  end
  for _, other in ipairs(others) do add(other.name, remote_row(snapshot, other, survey)) end
  for _, name in ipairs(expected) do
    if not is_listed[name] then add(name, { problem = explain_absence(snapshot, name) }) end
  end
  table.sort(rows, function(a, b) return a.name < b.name end)
  return setmetatable(rows, Status)
end

--- Joins the results of status.of for several groups.
---@param results neap.StatusRow[][]
---@return neap.StatusRow[] rows
function status.concat(results)
  local rows = {}
  for _, result in ipairs(results) do table.move(result, 1, #result, #rows + 1, rows) end
  return setmetatable(rows, Status)
end

--- Returns a row of figures for each member of the group, sorted by name. The result prints as a
--- table, and its method `json` encodes it. Yields for up to 2 s if there are members in other
--- processes. A JGroups member, or a fixed member such as one of "raft", cannot be asked.
---
---     print(ann:status())
---
--- A second table has the waits of synchronous sends and calls. Below, it warns of errors, runs of
--- failures and a blocked event loop for five minutes, of busy handlers, and of over 2
--- retransmissions per second. The time of a service that yields is not counted.
---@api channel:status
---@return neap.StatusRow[] rows
function status.status(channel)
  return status.of(introspect.world(channel), channel.group, { channel.name })
end

---@class (partial) neap.Channel
---@field status fun(self: neap.Channel): neap.StatusRow[]

public.methods(status, "channel")

return status
