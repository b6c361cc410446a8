-- Diagnoses a group that makes no progress. README.md in this directory is the user's guide.
--
-- Each query takes a snapshot of the world, determines from the layers' state which members are
-- being waited for, and examines those members with member.lua. In a simulation every member and
-- link can be inspected; in a live group, only the channels of this process.
--
-- Queries send no messages and never yield, so they do not affect the run.

local Answer = require "neap.why.answer"
local PRIVATE = require "neap.runtime.private"
local PendingSend = require "neap.channel.pending_send"
local Snapshot = require "neap.why.snapshot"
local discovery = require "neap.why.discovery"
local errors = require "neap.base.errors"
local flush = require "neap.why.flush"
local join = require "neap.why.join"
local member = require "neap.why.member"
local merge = require "neap.why.merge"
local message = require "neap.why.message"
local purge = require "neap.why.purge"
local send = require "neap.why.send"
local settings = require "neap.why.settings"
local state = require "neap.why.state"
local suspect = require "neap.why.suspect"

local why = {}

-- Retaining sent messages for retransmission is normal. why() reports it as a problem only when
-- they fill at least this fraction of the send window.
local RETENTION_THRESHOLD = 0.5

local function is_channel(value)
  return type(value) == "table" and rawget(value, PRIVATE) ~= nil
end

local function take_snapshot(operation, channel)
  if not is_channel(channel) then
    errors.raise("%s: expected a channel, got %s", operation, type(channel))
  end
  return Snapshot.of(channel[PRIVATE].world)
end

-- Runs a `why` query: returns explain(snapshot, channel, ...) for a new snapshot of the members'
-- state. If the channel is closed, returns a diagnosis that says so instead.
local function query(operation, explain, channel, ...)
  local snapshot = take_snapshot(operation, channel)
  if Snapshot.is_running(channel) then return explain(snapshot, channel, ...) end
  local answer = Answer.problem("%s is closed", channel.name)
  if snapshot:stopped(channel.name) == "killed" then answer:add "it was killed" end
  local failure = channel[PRIVATE].join_failure
  if failure then answer:add("its join failed: %s", failure.reason) end
  return answer:suggest("join %q", channel.name)
end

--- Explains why sends block: which layer has reached its limit, and which receiver is slow.
---@api why.blocked
---@param channel neap.Channel the sender
---@return neap.Answer answer
function why.blocked(channel) return query("why.blocked", send.blocked, channel) end

--- Explains why a member still retains messages that it has sent.
---@api why.not_purged
---@param channel neap.Channel the sender
---@return neap.Answer answer
function why.not_purged(channel) return query("why.not_purged", purge.explain, channel) end

--- Explains why a member has no view, or a view without the other members of its cluster.
---@api why.not_joined
---@param channel neap.Channel
---@return neap.Answer answer
function why.not_joined(channel) return query("why.not_joined", join.explain, channel) end

--- Explains which member holds up a flush that the channel is in or has requested.
---@api why.flush
---@param channel neap.Channel
---@return neap.Answer answer
function why.flush(channel) return query("why.flush", flush.explain, channel) end

--- Explains why a state transfer has not completed.
---@api why.no_state
---@param channel neap.Channel the requester
---@return neap.Answer answer
function why.no_state(channel) return query("why.no_state", state.explain, channel) end

--- Explains which members a configuration change is waiting for.
---@api why.settings
---@param channel neap.Channel the member that made the change
---@return neap.Answer answer
function why.settings(channel) return query("why.settings", settings.explain, channel) end

--- Reports which members have received a multicast, and whether their applications have processed
--- it.
--- In a simulation with a packet log, also lists the packets that carried it.
---@api why.message
---@param channel neap.Channel the sender
---@param seqno integer the seqno of the multicast, as in `msg.seqno`
---@return neap.Answer answer
function why.message(channel, seqno)
  if type(seqno) ~= "number" or seqno < 1 or seqno > 2 ^ 53 or seqno % 1 ~= 0 then
    errors.raise("why.message: seqno must be an integer from 1 to 2^53, got %s", tostring(seqno))
  end
  return query("why.message", message.explain, channel, seqno)
end

--- Reports which members suspect or have excluded a member, and for what reason.
---@api why.suspected
---@param name string|neap.Channel the member in question
---@param channel? neap.Channel any channel of its cluster; required if `name` is a string
---@return neap.Answer answer
function why.suspected(name, channel)
  if is_channel(name) then name, channel = name.name, channel or name end
  if type(name) ~= "string" then
    errors.raise("why.suspected: expected a member name or a channel, got %s", type(name))
  end
  local snapshot = take_snapshot("why.suspected", channel)
  return suspect.explain(snapshot, channel.cluster, name)
end

local function has_high_retention(snapshot, channel)
  local capacity = snapshot:number(channel, "nakack", "effective_window_bytes")
  return capacity > 0
    and snapshot:number(channel, "nakack", "retained_bytes") >= capacity * RETENTION_THRESHOLD
end

-- Appends a diagnosis to `answers` for each activity of the channel that is stuck: joining,
-- flushing, sending, changing parameters, fetching state or purging sent messages. Returns
-- `answers`.
local function collect_stalls(answers, snapshot, channel)
  local function add(answer)
    if answer and answer.stuck then answers[#answers + 1] = answer end
  end
  if channel[PRIVATE].layer_error or not channel:view() then
    add(join.explain(snapshot, channel))
  end
  add(flush.held_multicasts(snapshot, channel))
  add(flush.requested(snapshot, channel))
  for _, request in ipairs(snapshot:pending_sends(channel)) do
    add(send.explain(snapshot, channel, request))
  end
  local blockages = send.blockages(snapshot, channel)
  for _, answer in ipairs(blockages) do add(answer) end
  for _, answer in ipairs(settings.pending(snapshot, channel)) do add(answer) end
  add(state.pending(snapshot, channel))
  if #blockages == 0 and has_high_retention(snapshot, channel) then
    add(purge.explain(snapshot, channel))
  end
  return answers
end

-- Adds a member's problems to the diagnosis, such as being paused or having a cut link, even if
-- they have not stalled anything yet.
local function add_faults(answer, snapshot, channel)
  local findings = member.findings(snapshot, channel, channel.name)
  if #findings > 0 then answer:blame(channel.name):add_findings(findings) end
  local is_active = not snapshot:stopped(channel.name) and channel:view()
  if is_active and not join.is_complete(snapshot, channel) then
    if merge.is_pending(snapshot, channel) then merge.explain(answer, snapshot, channel) end
    answer:add("%s", join.explain(snapshot, channel).summary)
    if #channel:view().members == 1 and discovery.has_fault(snapshot, channel) then
      discovery.add_hosts(answer, snapshot, channel)
    end
    answer:suggest("why.not_joined(%s)", channel.name)
  end
  for _, name in ipairs(member.peers(snapshot, channel)) do
    local heard = snapshot:last_heard(channel, name)
    if heard and heard.suspected then
      answer:blame(name):add("%s suspects %s", channel.name, name):suggest("why.suspected %q", name)
    end
    answer:add_findings(member.cuts(snapshot, channel.name, name))
  end
end

-- Ensures that `answer`, the result of a `why` query, has a summary: if it has none, its first line
-- of evidence becomes the summary. Returns `answer`, or nil if there is no evidence either.
local function summarize(answer)
  answer.summary = answer.summary or table.remove(answer.evidence, 1)
  return answer.summary and answer
end

local function explain_member(snapshot, channel)
  local answer = Answer.merge(collect_stalls({}, snapshot, channel))
  answer:add_findings(member.findings(snapshot, channel, channel.name))
  return summarize(answer) or Answer.ok("%s is not stuck", channel.name)
end

local function explain_world(snapshot)
  local stalls = {}
  for _, channel in ipairs(snapshot.channels) do collect_stalls(stalls, snapshot, channel) end
  local answer = Answer.merge(stalls)
  for _, channel in ipairs(snapshot.channels) do add_faults(answer, snapshot, channel) end
  for _, violation in ipairs(snapshot.sim and snapshot.sim:violations() or {}) do
    answer:add("guarantee violated: %s", violation):suggest "ladder()"
  end
  answer = summarize(answer) or Answer.ok "nothing is stuck"
  for _, channel in ipairs(snapshot.channels) do
    answer:add_findings(member.missing_connections(snapshot, channel))
  end
  return answer
end

--- Explains what a send, a member or the whole group is waiting for.
--- Like all `why` queries, it sends no messages and does not yield.
---
---     local why = require "neap.why"
---     print(why(ann))
---@api why
---@param subject? table a channel, the handle of a send with `wait = false`, or nil for all
---  channels of this process or simulation
---@param channel? neap.Channel any one of those channels; required if `subject` is nil
---@return neap.Answer answer
local function explain(_, subject, channel)
  if subject == nil then return explain_world(take_snapshot("why", channel)) end
  if is_channel(subject) then return query("why", explain_member, subject) end
  if getmetatable(subject) ~= PendingSend then
    errors.raise("why: expected a channel or a send handle, got %s", type(subject))
  end
  return send.explain_handle(Snapshot.of(subject.world), subject)
end

return setmetatable(why, { __call = explain })
