-- Explains why a configuration change is still waiting for other members. A change of the multicast
-- or unicast retransmission mode waits for the receivers' acks. A change of group-wide settings
-- waits for the members' votes, and a change of layers then for a flush.

local Answer = require "neap.debug.why.answer"
local flush = require "neap.debug.why.flush"
local member = require "neap.debug.why.member"
local text = require "neap.debug.why.text"

local settings = {}

local function explain_multicast_mode(snapshot, channel)
  if snapshot:number(channel, "nakack", "mode_pending") == 0 then return nil end
  local answer, own = Answer.problem(), snapshot:window(channel, channel.address)
  local seqno = own.mode_change_seqno or 0
  for _, window in ipairs(snapshot:inspect(channel, "nakack", "windows")) do
    if window.mode_pending then
      answer:blame(window.member):add("%s", member.ack_progress(snapshot, channel, window))
      answer:add_findings(member.findings(snapshot, channel, window.member, seqno,
        window.member_address))
    end
  end
  answer.summary = ("%s.nakack switched to %s mode at #%d and is waiting for %s"):format(
    channel.name, own.mode, seqno, text.names(answer.responsible))
  return answer
end

local function explain_unicast_mode(snapshot, channel)
  if snapshot:number(channel, "unicast", "mode_pending") == 0 then return nil end
  local answer = Answer.problem()
  for _, connection in ipairs(snapshot:inspect(channel, "unicast", "windows")) do
    if connection.send and connection.send.changing_mode then
      answer:blame(connection.member)
      answer:add_findings(member.findings(snapshot, channel, connection.member, nil,
        connection.member_address))
    end
  end
  answer.summary = ("a change of %s.unicast.retransmission is waiting for %s"):format(
    channel.name, text.names(answer.responsible))
  return answer
end

-- Adds the state of the flush that applies a committed change of layers. Returns false if there is
-- no such change.
local function explain_flush(snapshot, channel, answer)
  if not snapshot:inspect(channel, "settings", "group").pending_layers_epoch then return false end
  answer:add "the change of layers is committed, and waits for a flush"
  answer:include(flush.explain(snapshot, channel))
  return true
end

local function explain_group_change(snapshot, channel)
  local pending, view = snapshot:number(channel, "settings", "pending"), channel:view()
  if pending == 0 then return nil end
  local answer = Answer.problem("%s has %s pending (coordinator: %s)", channel.name,
    text.count(pending, "group-wide change"), view and view.coordinator or "unknown")
  if explain_flush(snapshot, channel, answer) then return answer end
  local coordinator = view and snapshot:member(view.coordinator, channel.group)
  if not coordinator then return answer end

  local missing = snapshot:number(coordinator, "settings", "missing_responses")
  if missing > 0 then
    answer:add("the coordinator is waiting for %s", text.count(missing, "response"))
  end
  for _, name in ipairs(view.members) do
    local findings = member.findings(snapshot, coordinator, name)
    if #findings > 0 then answer:blame(name):add_findings(findings) end
  end
  return answer
end

--- Returns a diagnosis for each kind of configuration change that the channel has in progress.
---@return neap.Answer[] answers empty if no change is pending
function settings.pending(snapshot, channel)
  local answers = { explain_multicast_mode(snapshot, channel) }
  answers[#answers + 1] = explain_unicast_mode(snapshot, channel)
  answers[#answers + 1] = explain_group_change(snapshot, channel)
  return answers
end

--- Explains which members a configuration change is waiting for (why.settings).
---@return neap.Answer answer
function settings.explain(snapshot, channel)
  return settings.pending(snapshot, channel)[1]
    or Answer.ok("%s has no pending configuration changes", channel.name)
end

return settings
