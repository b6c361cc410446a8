-- Explains which member holds up a flush, and what multicasts wait for under total order.
--
-- Each member's flush layer lists the members from which it needs a message. Such a member may
-- itself be waiting for a third one, so the explanation follows the chain as far as it is visible.

local Answer = require "neap.debug.why.answer"
local member = require "neap.debug.why.member"
local text = require "neap.debug.why.text"

local flush = {}

-- What a member waits for in each phase of flush:status(). A later phase has a higher rank.
local PHASES = {
  blocking = { rank = 1, waits = "its own layers to stop sending" },
  reporting = { rank = 2, waits = "a report from %s" },
  fetching = { rank = 3, waits = "%s to forward missing multicasts" },
  quiescing = { rank = 3, waits = "the last unicasts that %s sent before a change of layers" },
  ready = { rank = 4, waits = "%s to become ready" },
  installing = { rank = 5, waits = "its own layers to finish the old view" },
  leaving = { rank = 6, waits = "its departure, because it cannot run the group's layers" },
}

local function status_of(snapshot, channel) return snapshot:inspect(channel, "flush", "status") end

local function describe(channel, status)
  return ("%s has been flushing view %s for %s and is waiting for %s"):format(channel.name,
    status.view, text.elapsed(status.age),
    PHASES[status.phase].waits:format(text.names(status.waiting_for)))
end

-- Explains that `other` does not take part in a flush because it lacks the view `id`.
local function find_missing_view(snapshot, other, id)
  local creator = snapshot:member(id:match "^(.*)|", other.group)
  local findings = creator and member.findings(snapshot, creator, other.name, nil, other.address)
    or {}
  table.insert(findings, 1, { text = ("%s is not flushing view %s"):format(other.name, id) })
  return findings
end

-- Appends `{ name, findings }` to `causes` for each member at the end of a chain that starts at
-- `channel`. Describes the members in between in `answer`. `visited` is a set of channels.
local function follow(answer, snapshot, channel, causes, visited)
  local status = status_of(snapshot, channel)
  visited[channel] = true
  if #status.waiting_for == 0 then
    table.insert(causes, { channel.name, member.local_findings(snapshot, channel) })
  end
  for index, name in ipairs(status.waiting_for) do
    local address = status.waiting_for_addresses[index]
    local findings = member.findings(snapshot, channel, name, nil, address)
    local window = status.phase == "reporting" and snapshot:window(channel, address)
    if window and window.missing > 0 then
      local line = "%s is missing %s from %s, and the report cannot overtake them"
      table.insert(findings, 1,
        { text = line:format(channel.name, text.count(window.missing, "multicast"), name) })
    end
    local other = not snapshot:stopped(name) and snapshot:member(name, channel.group, address)
    local theirs = other and status_of(snapshot, other)
    local phase = theirs and theirs.view == status.view and PHASES[theirs.phase]
    if phase and phase.rank < PHASES[status.phase].rank and not visited[other] then
      answer:add("%s", describe(other, theirs))
      follow(answer, snapshot, other, causes, visited)
    elseif visited[other] and other ~= channel then
      -- The awaited member is waiting too, so its message does not get through to this one.
      table.insert(causes, { channel.name, findings })
    else
      table.insert(causes, { name, findings })
      if theirs and theirs.view ~= status.view then
        table.insert(causes, { name, find_missing_view(snapshot, other, status.view) })
      end
    end
  end
end

-- Blames the members that hold up the channel's flush. If some have a visible fault, the others
-- are usually just delayed by it, and are left out. Returns true if there is such a fault.
local function add_causes(answer, snapshot, channel)
  local causes, has_fault = {}, false
  follow(answer, snapshot, channel, causes, {})
  for _, cause in ipairs(causes) do has_fault = has_fault or member.has_fault(cause[2]) end
  for _, cause in ipairs(causes) do
    if not has_fault or member.has_fault(cause[2]) then
      answer:blame(cause[1]):add_findings(cause[2])
    end
  end
  return has_fault
end

--- Explains why a flush that the channel has requested has not begun.
---@return neap.Answer|nil answer nil if there is no such request
function flush.requested(snapshot, channel)
  local view, status = channel:view(), status_of(snapshot, channel)
  if not (view and status.requested and status.phase == "idle") then return nil end
  local answer = Answer.problem("%s has requested a flush and is waiting for the coordinator %s",
    channel.name, view.coordinator)
  local findings = member.findings(snapshot, channel, view.coordinator, nil, view.addresses[1])
  answer:blame(view.coordinator):add_findings(findings)
  local coordinator = snapshot:member(view.coordinator, channel.group, view.addresses[1])
  if coordinator and snapshot:inspect(coordinator, "gms", "status").awaiting_view_acks then
    answer:add("%s is still waiting for the acks of the current view", view.coordinator)
  end
  return answer
end

--- Explains what the channel's flush is waiting for. Meanwhile, the channel neither sends nor
--- delivers multicasts.
---@return neap.Answer|nil answer nil if no flush is running
function flush.running(snapshot, channel)
  local status = status_of(snapshot, channel)
  if not PHASES[status.phase] then return nil end
  local answer = Answer.problem("%s", describe(channel, status))
  answer.stuck = add_causes(answer, snapshot, channel)
    or member.is_stalled(status.stalled_for.ns, snapshot:round_trip(channel))
  if #status.waiting_for > 0 then
    answer:add("a member is excluded if a flush makes no progress for flush.timeout (%s)",
      snapshot:read(channel, "flush", "timeout"))
  end
  return answer
end

--- Explains which member holds up a flush (why.flush).
---@return neap.Answer answer
function flush.explain(snapshot, channel)
  if not snapshot:layer_name(channel, "flush") then
    return Answer.ok("%s does not flush: its stack has no flush layer", channel.name)
  end
  return flush.running(snapshot, channel) or flush.requested(snapshot, channel)
    or Answer.ok("%s is not in a flush", channel.name)
end

local function explain_order(snapshot, channel)
  local status = snapshot:inspect(channel, "sequencer", "status")
  if (status.waiting or 0) == 0 then return nil end
  local name = status.waiting_for or status.sequencer
  local answer = Answer.problem("%s holds %s and is waiting for %s %s", channel.name,
    text.count(status.waiting, "multicast"), status.waiting_for
      and "the next one in the order, from" or "an ORDER message from the sequencer", name)
  local findings = member.findings(snapshot, channel, name)
  answer.stuck = member.has_fault(findings)
  return answer:blame(name):add_findings(findings)
end

--- Explains why the channel's flush or sequencer layer holds back multicasts.
---@param channel neap.Channel|nil nil for a member in another process
---@return neap.Answer|nil answer nil if neither does, or if the member cannot run at all
function flush.held_multicasts(snapshot, channel)
  if not channel or snapshot:stopped(channel.name) then return nil end
  return flush.running(snapshot, channel) or explain_order(snapshot, channel)
end

return flush
