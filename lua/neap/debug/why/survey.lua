-- Asks the members in other processes for their state, for why.group and a live REPL.
--
-- Replies are untrusted. Each is checked on arrival, and only a copy of the fields declared here is
-- passed on, with bounded lists and printable strings. Other modules can use it like local data.

local Activity = require "neap.channel.activity"
local C = require "neap.base.cdef"
local delivery = require "neap.debug.why.delivery"
local inquiry = require "neap.channel.inquiry"
local introspect = require "neap.runtime.introspect"
local keys = require "neap.base.keys"
local shape = require "neap.base.shape"

--- What why.group has learned about other processes.
---@class Survey
---@field reports SurveyReply[]
---@field failures table[] `{ channel, name, address, code, detail }` for each other member
---@field by_address? table<string, table> the same for all that were asked, or with their `report`
---@field earlier? table<string, DeliveryReport> see delivery.compare
local Survey = {}

--- The survey of the queries that send no messages.
Survey.NONE = { reports = {}, failures = {} }

-- ---- Checking a reply ---------------------------------------------------------------------------

local text, duration, flag, lines = shape.text, shape.duration, shape.flag, shape.lines
local optional, record = shape.optional, shape.record
local count, percent = shape.integer(0, 2 ^ 64), optional(shape.integer(0, 100))
local per_member = shape.list(text, C.NEAP_MEMBERS_MAX)
local congestion = optional(record { rtt = optional(duration), silent_for = optional(duration) })

local function by_address(fields) return shape.map(text, record(fields)) end
local function findings(fields) return shape.cut_list(record(fields), shape.MAX_LINES) end

local age = optional(shape.range(0, 2 ^ 63))
local FINDINGS = findings { text = text, try = optional(text), cause = optional(text), age = age,
  member = optional(text), is_likely = flag, is_healed = flag, is_change = flag }

--- A member's windows, and its diagnosis of itself.
---@class SurveyReply: DeliveryReport
---@field problem? table the `summary`, `evidence`, `responsible` and `cause` of a stuck answer
---@field transfer Finding[] the state transfer for which it delivers no multicasts, if any
---@field faults Finding[] what may hold it up; see member.own_findings
---@field application Finding[] see application.faults
---@field last_hour? Finding[] see application.last_hour
---@field exclusions Exclusion[] see application.exclusions
local REPORT = record {
  address = text, members = per_member, names = per_member,
  is_pacing = flag, blocked_by = optional(text),
  nakack = by_address { low = count, applied = count, received = count, missing = count,
    acked = count, mode = text, idle_for = duration, stalled_for = optional(duration),
    acks_requested_for = optional(duration), congestion = congestion, loss_percent = percent },
  unicast = by_address {
    send = optional(record { conn_id = count, low = count, high = count, queued = optional(count),
      mode = text, stalled_for = optional(duration) }),
    receive = optional(record { conn_id = count, applied = count, received = count, missing = count,
      idle_for = duration, loss_percent = percent }),
    congestion = congestion },
  silent = optional(by_address { missing = optional(text) }),
  lossy_for = optional(by_address { age = age }),
  departed = findings { member = text, member_address = text, view_creator = text,
    view_number = count, contiguous = count, highest = count },
  problem = optional(record { summary = text, evidence = lines, responsible = lines,
    cause = optional(text) }),
  transfer = FINDINGS, faults = FINDINGS, application = FINDINGS, last_hour = optional(FINDINGS),
  exclusions = findings { text = text, member = text, by = text, count = count, age = age,
    is_healed = flag },
}

-- Asks an item of Survey.remote_members for its SurveyReply. Returns the results of inquiry.ask.
local function ask_progress(other)
  local function is_consistent(report)
    return report.address == other.address and #report.names == #report.members
  end
  local report, code, detail = Survey.ask(other, "progress",
    shape.where(REPORT, "that member's, with a name for each address", is_consistent))
  if not report then return nil, code, detail end
  report.name, report.last_hour = other.name, report.last_hour or {}
  for index = #report.application, 1, -1 do -- Release 0.4 lists a past block of its loop here.
    local finding = report.application[index]
    if not finding.cause and (finding.age or 0) >= Activity.PERIOD then
      finding.is_healed = true
      table.insert(report.last_hour, table.remove(report.application, index))
    end
  end
  for _, fault in ipairs(report.faults) do
    fault.try = fault.try and ("at %s: %s"):format(other.name, fault.try)
  end
  return report
end

-- ---- Querying -----------------------------------------------------------------------------------

--- Lists the members of the local views that are in other processes.
---@return table[] members `{ channel, name, address }`, where `channel` has the member in its view
function Survey.remote_members(snapshot)
  local members, seen = {}, {}
  for _, channel in ipairs(snapshot.channels) do
    local view = channel:view() or { addresses = {} }
    for index, address in ipairs(view.addresses) do
      if not snapshot.by_address[address] and not seen[address] then
        table.insert(members, { channel = channel, name = view.members[index], address = address })
      end
      seen[address] = true
    end
  end
  return members
end

--- Lists the members in other processes that a stack without views has by its configuration: those
--- of raft, or of a layer with `fixed_members`. They cannot be asked, because calls need a view.
---@return string[] names
function Survey.fixed_members(snapshot)
  local names = {}
  for _, channel in ipairs(snapshot.channels) do
    local function add(name) names[name] = not snapshot:member(name, channel.group) or nil end
    for _, other in ipairs(snapshot:inspect(channel, "raft", "status").members or {}) do
      add(other.name)
    end
    local has_views = introspect.has_membership(channel)
    for _, layer in ipairs(has_views and {} or snapshot:lua_layers(channel)) do
      for _, name in ipairs(layer.instance.members or {}) do add(name) end
    end
  end
  return keys.sorted(names)
end

--- Like inquiry.ask, for an item of Survey.remote_members. Yields for at most inquiry.TIMEOUT.
---@param reply_shape Shape
function Survey.ask(other, request, reply_shape)
  return inquiry.ask(other.channel, other.address, request, reply_shape, inquiry.TIMEOUT)
end

--- Queries all members in other processes at once. Yields for at most inquiry.TIMEOUT.
---@param ask? fun(other: table): table?, string?, string? by default, gets a SurveyReply
---@return Survey survey
function Survey.take(snapshot, ask)
  local survey = { reports = {}, failures = {}, by_address = {}, earlier = {} }
  local world = snapshot.world
  for _, channel in ipairs(snapshot.channels) do
    survey.earlier[channel.address] = delivery.report(snapshot, channel)
  end
  local done, results = inquiry.each(world, Survey.remote_members(snapshot), ask or ask_progress)
  world:wait(done)
  for _, result in ipairs(results) do
    local other = result.member
    other.report, other.code, other.detail = result.value, result.code, result.detail
    survey.by_address[other.address] = other
    if other.report then
      table.insert(survey.reports, other.report)
    else
      table.insert(survey.failures, other)
    end
  end
  return survey
end

return Survey
