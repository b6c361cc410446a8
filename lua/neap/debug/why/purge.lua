-- Explains why a member retains messages that it has sent.
--
-- A multicast is retained until every member of the view has acknowledged it: directly in ack
-- mode, or through a stability round in nak mode. A unicast is retained until its receiver acks.

local Answer = require "neap.debug.why.answer"
local member = require "neap.debug.why.member"
local quantity = require "neap.base.quantity"
local text = require "neap.debug.why.text"

local purge = {}

-- Text templates that explain why messages are not stable yet, keyed by the reason that
-- stable:held_back_by() returns. Each $name is replaced by that field of the operation's result.
local BLOCKERS = {
  lagging = "$member has applied $sender#$applied of #$sent, with no progress for $age",
  no_vote = "$member has not voted in this round; its last vote was $age ago",
  suspended = "stability rounds were suspended $age ago and resume within $expires_in",
  hold = "purging is delayed by $layers; the oldest hold began $age ago",
  ask_coordinator = "only the coordinator, $member, knows which votes are missing",
}

local function add_blockers(answer, snapshot, channel)
  for _, blocker in ipairs(snapshot:inspect(channel, "stable", "held_back_by")) do
    local line = BLOCKERS[blocker.reason]:gsub("%$([%a_]+)", function(field)
      return tostring(blocker[field])
    end)
    answer:add("at %s: %s", channel.name, line)
  end
end

local function explain_stability(answer, snapshot, channel)
  local layer = snapshot:layer_name(channel, "stable")
  if not layer then return answer:add "no stability rounds run: the stack has no stable layer" end
  answer:add("a round starts about every %s (%s.interval) or after %s (max_bytes; now at %s)",
    snapshot:read(channel, "stable", "interval"), layer,
    snapshot:read(channel, "stable", "max_bytes"),
    snapshot:read(channel, "stable", "bytes_since_vote"))
  add_blockers(answer, snapshot, channel)
  local view = channel:view()
  local coordinator = view and snapshot:member(view.coordinator, channel.group)
  if coordinator then
    add_blockers(answer, snapshot, coordinator)
  elseif view then
    answer:add("only the coordinator, %s, knows which votes are missing", view.coordinator)
  end
  for _, address in ipairs(view and view.addresses or {}) do
    if snapshot:is_jgroups(channel, address) then
      return answer:add("JGroups members vote only after their STABLE.max_bytes or "
        .. "desired_avg_gossip; a blocked sender multicasts filler to reach max_bytes")
    end
  end
  answer:suggest("%s.%s:gossip_now()", text.variable(channel.name), layer)
end

-- Describes a receiver that has not acked yet in the diagnosis `answer`. In ack mode the receiver
-- is always named as a cause. In nak mode a missing ack is normal between stability rounds, so the
-- receiver is named only if it lags, has another problem, or cannot be checked from this process.
local function explain_receiver(answer, snapshot, channel, own, window)
  local actual = snapshot:receive_window(window.member_address, channel)
  local is_remote = not actual and not snapshot.sim
  local is_behind = actual and actual.applied < own.received
  local findings = member.findings(snapshot, channel, window.member, own.received,
    window.member_address)
  if own.mode == "ack" or is_remote or is_behind or #findings > 0 then
    answer:blame(window.member)
  end
  answer:add("%s%s", member.ack_progress(snapshot, channel, window),
    actual and not is_behind and "; it has applied everything" or "")
  answer:add_findings(findings)
end

local function explain_multicasts(snapshot, channel)
  local own = snapshot:window(channel, channel.address)
  if not own or own.low == own.received then return nil end

  -- Only the receivers with the lowest ack determine how far the window can be purged.
  local windows, lowest = snapshot:inspect(channel, "nakack", "windows"), nil
  for _, window in ipairs(windows) do
    if window.unacked and (not lowest or window.acked < lowest) then lowest = window.acked end
  end
  local answer, others = Answer.problem(), 0
  for _, window in ipairs(windows) do
    if window.unacked and window.acked == lowest then
      explain_receiver(answer, snapshot, channel, own, window)
    elseif window.unacked then
      others = others + 1
    end
  end
  if others > 0 then
    answer:add("later acks are also outstanding from %s", text.count(others, "other member"))
  end
  if own.applied < own.received then
    answer:blame(channel.name)
    answer:add_findings(member.findings(snapshot, channel, channel.name, own.received))
  end
  if own.mode == "nak" and #answer.responsible == 0 then
    explain_stability(answer, snapshot, channel)
  end
  answer.summary = ("%s retains multicasts #%d..#%d (%s), waiting for %s"):format(channel.name,
    own.low + 1, own.received, quantity.size(own.bytes),
    #answer.responsible > 0 and text.names(answer.responsible) or "the next stability round")
  return answer
end

--- Explains why a member still retains messages that it has sent (why.not_purged).
---@return neap.Answer answer
function purge.explain(snapshot, channel)
  local answer = explain_multicasts(snapshot, channel)
  for _, connection in ipairs(snapshot:inspect(channel, "unicast", "windows")) do
    local name, window = connection.member, connection.send
    local earlier = snapshot.survey and snapshot.survey.earlier[channel.address]
    if earlier then -- Leaves out the survey's own requests.
      window = (earlier.unicast[connection.member_address] or {}).send
    end
    if window and window.low < window.high then
      answer = answer or Answer.problem("%s retains unicasts to %s", channel.name, name)
      answer:add("unicasts #%d..#%d to %s (%s) are unacknowledged", window.low + 1, window.high,
        name, quantity.size(window.bytes))
      if connection.link_overdue and window.queued then
        answer:add("the link to %s has %s waiting", name, text.count(window.queued, "unicast"))
      end
      answer:blame(name):add_findings(
        member.findings(snapshot, channel, name, nil, connection.member_address))
    end
  end
  return answer or Answer.ok("%s retains no messages", channel.name)
end

return purge
