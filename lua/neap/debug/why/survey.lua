-- Asks the members in other processes for their state, for why.group and a live REPL.
--
-- Replies are untrusted. Each is checked on arrival, and only a copy of the fields declared here is
-- passed on, with bounded lists and printable strings. Other modules can use it like local data.

local C = require "neap.base.cdef"
local Services = require "neap.channel.services"
local argument = require "neap.base.argument"
local delivery = require "neap.debug.why.delivery"
local ffi = require "ffi"
local format = require "neap.base.format"
local keys = require "neap.base.keys"
local quantity = require "neap.base.quantity"

--- What why.group has learned about other processes.
---@class Survey
---@field reports SurveyReply[]
---@field failures table[] `{ channel, name, address, code, detail }` for each other member
---@field by_address? table<string, table> the same for all that were asked, or with their `report`
---@field timeout? string how long they had to reply
---@field earlier? table<string, DeliveryReport> see delivery.compare
local Survey = {}

--- The survey of the queries that send no messages.
Survey.NONE = { reports = {}, failures = {} }

local TIMEOUT = "2s" -- How long a member has to reply.
Survey.TIMEOUT = TIMEOUT
local MAX_TEXT = 400 -- Bytes that are kept of a string; twice as many as in a long diagnosis.
local MAX_LINES = 64 -- Items that are kept of a list of texts; more than an answer prints.

-- ---- Checking a reply ---------------------------------------------------------------------------

-- A "reader" is a function(value, path) that returns a checked copy of a value, or raises an error.

local function expect(is_valid, expected, value, path)
  if is_valid then return value end
  error(("%s must be %s, got %s"):format(path, expected, argument.describe(value)), 0)
end

local function text(value, path)
  return format.printable(expect(type(value) == "string", "a string", value, path), MAX_TEXT)
end

local function count(value, path)
  return expect(argument.is_integer(value, 0, 2 ^ 64), "an unsigned integer", value, path)
end

local function percent(value, path)
  return expect(value == nil or argument.is_integer(value, 0, 100), "a percentage", value, path)
end

local function number(value, path)
  local is_valid = type(value) == "number" and value >= 0 and value < 2 ^ 53
  return expect(is_valid, "a non-negative number", value, path)
end

-- A clock in ns exceeds 2^53 after 104 days, and JSON then gives a 64-bit integer.
local function time(value, path)
  local ns = (type(value) == "number" or ffi.istype(0LL, value) or ffi.istype(0ULL, value))
    and tonumber(value)
  return expect(ns and ns >= 0 and ns < 2 ^ 63, "a time", value, path) and ns
end

local function duration(value, path)
  return expect(quantity.is(value) and quantity.unit(value) == "ns", "a duration", value, path)
end

local function flag(value) return value == true end

local is_optional = setmetatable({}, { __mode = "k" }) -- Lets `record` skip the absent fields.

local function optional(read)
  local function read_optional(value, path)
    if value ~= nil then return read(value, path) end
  end
  is_optional[read_optional] = true
  return read_optional
end

local function record(readers)
  local names = keys.sorted(readers)
  return function(value, path)
    expect(type(value) == "table", "a table", value, path)
    local copy = {}
    for _, name in ipairs(names) do
      if value[name] ~= nil or not is_optional[readers[name]] then
        copy[name] = readers[name](value[name], path .. "." .. name)
      end
    end
    return copy
  end
end

local function list(read, max_items)
  return function(value, path)
    expect(type(value) == "table", "a list", value, path)
    local copy = {}
    for index = 1, math.min(#value, max_items) do copy[index] = read(value[index], path .. "[]") end
    return copy
  end
end

local function by_address(read)
  return function(value, path)
    expect(type(value) == "table", "a table", value, path)
    local copy = {}
    for address, item in keys.each(value) do -- any order: the items are independent
      copy[text(address, "a key of " .. path)] = read(item, path .. "[]")
    end
    return copy
  end
end

local congestion = optional(record { rtt = optional(duration), silent_for = optional(duration) })
local lines = list(text, MAX_LINES)

--- The readers, for the replies to other requests.
Survey.readers = { text = text, number = number, time = time, flag = flag, lines = lines,
  optional = optional, record = record, list = list }

--- A member's windows, and its diagnosis of itself.
---@class SurveyReply: DeliveryReport
---@field problem? table the `summary`, `evidence`, `responsible` and `cause` of a stuck answer
---@field transfer Finding[] the state transfer for which it delivers no multicasts, if any
---@field faults Finding[] what may hold it up; see member.own_findings
---@field application Finding[] see application.findings
---@field last_hour? Finding[] see application.last_hour
---@field exclusions Exclusion[] see application.exclusions
local read_reply = record {
  address = text,
  members = list(text, C.NEAP_MEMBERS_MAX), names = list(text, C.NEAP_MEMBERS_MAX),
  is_pacing = flag, blocked_by = optional(text),
  nakack = by_address(record { low = count, applied = count, received = count, missing = count,
    acked = count, mode = text, idle_for = duration, stalled_for = optional(duration),
    acks_requested_for = optional(duration), congestion = congestion, loss_percent = percent }),
  unicast = by_address(record {
    send = optional(record { conn_id = count, low = count, high = count, queued = optional(count),
      mode = text, stalled_for = optional(duration) }),
    receive = optional(record { conn_id = count, applied = count, received = count, missing = count,
      idle_for = duration, loss_percent = percent }),
    congestion = congestion }),
  departed = list(record { member = text, member_address = text, view_creator = text,
    view_number = count, contiguous = count, highest = count }, MAX_LINES),
  problem = optional(record { summary = text, evidence = lines, responsible = lines,
    cause = optional(text) }),
  transfer = list(record { text = text, cause = optional(text) }, MAX_LINES),
  faults = list(record { text = text, try = optional(text), cause = optional(text),
    is_likely = flag }, MAX_LINES),
  application = list(record { text = text, try = optional(text), cause = optional(text) },
    MAX_LINES),
  last_hour = optional(list(record { text = text, try = optional(text) }, MAX_LINES)),
  exclusions = list(record { text = text, member = optional(text), by = optional(text),
    count = optional(count) }, MAX_LINES),
}

local function check_reply(reply, other)
  local report = read_reply(reply, "reply")
  expect(report.address == other.address, "that of the member", report.address, "reply.address")
  expect(#report.names == #report.members, #report.members, #report.names, "the number of names")
  report.name = other.name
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

--- Lists the other members that the local ones know from raft, whose stack has no calls.
---@return string[] names
function Survey.raft_members(snapshot)
  local names = {}
  for _, channel in ipairs(snapshot.channels) do
    for _, other in ipairs(snapshot:inspect(channel, "raft", "status").members or {}) do
      names[other.name] = not snapshot:member(other.name, channel.group) or nil
    end
  end
  return keys.sorted(names)
end

--- Sends an inspection request to an item of Survey.remote_members. Yields for at most TIMEOUT.
---@param check fun(reply: any, other: table): table as for Survey.take
---@return table|nil reply the result of `check`
---@return string? code
---@return string? detail
function Survey.ask(other, request, check)
  local reply, code, detail = other.channel:call(other.address, Services.INSPECT, request,
    { timeout = TIMEOUT })
  if reply == nil and code then
    return nil, format.printable(tostring(code), MAX_TEXT),
      detail and format.printable(tostring(detail), MAX_TEXT)
  end
  local is_valid, report = pcall(check, reply, other)
  if is_valid then return report end
  return nil, "invalid", "invalid reply: " .. format.printable(report, MAX_TEXT)
end

--- Queries all members in other processes at once. Yields for at most TIMEOUT.
---@param request? string default "progress", whose reply is a SurveyReply
---@param check? fun(reply: any, other: table): table returns a copy of another reply, or raises
---@return Survey survey
function Survey.take(snapshot, request, check)
  local survey = { reports = {}, failures = {}, by_address = {}, earlier = {}, timeout = TIMEOUT }
  local world = snapshot.world
  for _, channel in ipairs(snapshot.channels) do
    survey.earlier[channel.address] = delivery.report(snapshot, channel)
  end
  local others = Survey.remote_members(snapshot)
  local done = world:spawn_each(others, function(other)
    other.report, other.code, other.detail =
      Survey.ask(other, request or "progress", check or check_reply)
  end)
  world:wait(done)
  for _, other in ipairs(others) do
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
