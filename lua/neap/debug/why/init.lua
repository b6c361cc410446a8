-- Diagnoses a group that makes no progress. See examples/guides/15-troubleshooting.md.
--
-- Each query takes a snapshot of the world, determines from the layers' state which members are
-- being waited for, and examines those members with member.lua. In a simulation every member and
-- link can be inspected; in a live group, only the channels of this process.
--
-- Queries send no messages and never yield, so they do not affect the run. The exception is
-- why.group, which also asks the members in other processes for their state.

local Answer = require "neap.debug.why.answer"
local Options = require "neap.base.options"
local PendingSend = require "neap.channel.pending_send"
local Snapshot = require "neap.debug.why.snapshot"
local Survey = require "neap.debug.why.survey"
local errors = require "neap.base.errors"
local flush = require "neap.debug.why.flush"
local group = require "neap.debug.why.group"
local introspect = require "neap.runtime.introspect"
local join = require "neap.debug.why.join"
local member = require "neap.debug.why.member"
local message = require "neap.debug.why.message"
local public = require "neap.base.public"
local purge = require "neap.debug.why.purge"
local send = require "neap.debug.why.send"
local settings = require "neap.debug.why.settings"
local state = require "neap.debug.why.state"
local suspect = require "neap.debug.why.suspect"

local why = {}

local function take_snapshot(operation, channel)
  introspect.check_channel(operation, channel)
  return Snapshot.of(introspect.world(channel))
end

-- Runs a `why` query: returns explain(snapshot, channel, ...) for a new snapshot of the members'
-- state. If the channel is closed, returns a diagnosis that says so instead.
local function query(operation, explain, channel, ...)
  local snapshot = take_snapshot(operation, channel)
  if Snapshot.is_running(channel) then
    return member.add_indirect_causes(explain(snapshot, channel, ...), snapshot, channel)
  end
  local answer = Answer.problem("%s is closed", channel.name)
  if snapshot:stopped(channel.name) == "killed" then
    answer:add "it was killed"
    answer.cause = "killed"
  end
  local failure = snapshot:join_failure(channel)
  if failure then
    answer:add(failure.has_left and "it had to leave: %s" or "its join failed: %s", failure.reason)
  end
  if snapshot:member(channel.name, channel.group) then
    return answer:add "a newer channel has the same name"
  end
  if snapshot.sim then return answer:suggest("join %q", channel.name) end
  return answer:suggest "join again with neap.join"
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

--- Explains why a member has no view, or a view without the other members of its group.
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
    errors.raise("why.message: seqno must be an integer from 1 to 2^53, got %s", seqno)
  end
  return query("why.message", message.explain, channel, seqno)
end

--- Reports which members suspect or have excluded a member, and for what reason.
---@api why.suspected
---@param name string|neap.Channel the member in question
---@param channel? neap.Channel any channel of its group; required if `name` is a string
---@return neap.Answer answer
function why.suspected(name, channel)
  if introspect.is_channel(name) then name, channel = name.name, channel or name end
  if type(name) ~= "string" then
    errors.raise("why.suspected: expected a member name or a channel, got %s", type(name))
  end
  local snapshot = take_snapshot("why.suspected", channel)
  if snapshot.sim then snapshot.sim:known_name(name, "why.suspected") end
  return suspect.explain(snapshot, channel.group, name)
end

--- Like `why` for all channels, but also compares the windows of the members in other processes,
--- and so finds a lost message of which this process knows nothing. A member that does not answer
--- within 2 s counts as stuck. Unlike the other queries, it sends messages and yields.
---@api why.group
---@param channel neap.Channel any channel of this process
---@param options? { only_this_member?: boolean, [string]: "unknown option" }
---  with `only_this_member = true`, it considers only `channel` and the messages from and to it,
---  like `why(channel)`
---@return neap.Answer answer
function why.group(channel, options)
  local snapshot = take_snapshot("why.group", channel)
  options = Options.check("why.group", options, { only_this_member = "boolean" })
  snapshot.world:check_can_wait "why.group"
  local survey = Survey.take(options.only_this_member
    and Snapshot.of_group(snapshot.world, channel.group) or snapshot)
  return Snapshot.with_survey(survey, function()
    if options.only_this_member then
      return query("why.group", group.explain_member, channel, survey)
    end
    return group.explain_all(Snapshot.of(snapshot.world), survey)
  end)
end

--- Explains what a send, a member or the whole group is waiting for.
--- It sends no messages and does not yield; `why.group` also examines other processes.
---
---     local why = require "neap.why"
---     print(why(ann))
---
--- The summary is the newest fault that has not healed. An error counts as one for five minutes,
--- and an exclusion for an hour or until the member returns. The last lines have the past hour,
--- newest first: healed faults and, in a live group, changes of settings.
---
--- A link is lossy if nakack or unicast had to repair 2 % of a sender's messages in at least four
--- gaps, within the last interval of at least 5 s and 200 messages. The finding ends after 10 s
--- without loss. A member measures none for 10 s after its own buffers have overflowed.
---@api why
---@param subject? neap.Channel|neap.Handle a channel, the handle of a send with `wait = false`, or
---  nil for all channels of this process or simulation
---@param channel? neap.Channel any one of those channels; required if `subject` is nil
---@return neap.Answer answer
local function explain(_, subject, channel, ...)
  public.check_count("why", 2, subject, channel, ...)
  if subject == nil then return group.explain_all(take_snapshot("why", channel), Survey.NONE) end
  if introspect.is_channel(subject) then
    return query("why", group.explain_member, subject, Survey.NONE)
  end
  if getmetatable(subject) ~= PendingSend then
    errors.raise("why: expected a channel or a send handle, got %s", type(subject))
  end
  local snapshot = Snapshot.of(subject.world)
  local answer = send.explain_handle(snapshot, subject)
  return member.add_indirect_causes(answer, snapshot, subject.channel)
end

return public.module(setmetatable(why, { __call = explain }), "why")
