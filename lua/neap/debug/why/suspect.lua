-- Explains why a member is suspected or was excluded, from the failure detectors and the recent
-- membership decisions of the other members.

local Answer = require "neap.debug.why.answer"
local application = require "neap.debug.why.application"
local keys = require "neap.base.keys"
local member = require "neap.debug.why.member"
local text = require "neap.debug.why.text"

local suspect = {}

-- Number of recent gms decisions about the suspect to show from each other member. Three cover an
-- admission, a suspicion and an exclusion.
local MAX_DECISIONS = 3

-- Adds one line per channel in `observers` to the diagnosis `answer`, with the time since that
-- channel last heard from member `name`. Returns the names of the observers that suspect the
-- member, and the longest such time among them, in nanoseconds.
local function add_last_heard(answer, snapshot, observers, name)
  local suspecting, silence = {}, 0
  for _, observer in ipairs(observers) do
    local heard = member.in_view(observer, name) and snapshot:last_heard(observer, name)
    if heard then
      local verifying = heard.suspected
        and snapshot:number(observer, "verify_suspect", "pending_verifications") > 0
      answer:add("at %s: %s%s", observer.name, member.last_heard(snapshot, observer, name),
        verifying and "; verification is in progress" or "")
      if heard.missing then
        answer:add("%s from %s do not reach %s", heard.missing, name, observer.name)
      end
      if heard.suspected then
        suspecting[#suspecting + 1] = observer.name
        silence = math.max(silence, heard.age.ns)
      end
    end
  end
  return suspecting, silence
end

-- Adds to `answer` the problems that fd_sock has with member `name` at the `observers`. Returns the
-- names of the observers at which it suspects the member, and one of their reasons.
local function add_connections(answer, snapshot, observers, name)
  local suspecting, reason = {}, nil
  for _, observer in ipairs(observers) do
    for _, entry in ipairs(snapshot:inspect(observer, "fd_sock", "ring")) do
      if entry.member == name and entry.state == "suspected" then
        suspecting[#suspecting + 1], reason = observer.name, entry.reason
      end
    end
    answer:add_findings(member.missing_connections(snapshot, observer, name))
  end
  return suspecting, reason
end

-- Adds evidence to `answer`: the recent membership decisions, such as suspicions, that the channels
-- in `observers` made about member `name`.
local function add_decisions(answer, snapshot, observers, name)
  for _, observer in ipairs(observers) do
    local decisions = snapshot:decisions(observer, name)
    for index = math.max(1, #decisions - MAX_DECISIONS + 1), #decisions do
      answer:add("%s", text.decision(observer.name, decisions[index]))
    end
  end
end

-- Adds to `answer` what `observer` knows about member `name`, which is not in its view. Returns the
-- explanation for the summary.
local function add_absence(answer, snapshot, observer, name)
  for _, subgroup in ipairs(snapshot:inspect(observer, "merge", "subgroups")) do
    if keys.set(subgroup.members)[name] then
      answer:add("%s hears of %s in another subgroup", observer.name, name)
      answer:suggest("why.not_joined(%s)", text.variable(observer.name))
    end
  end
  local departure = snapshot:last_record(observer, "view", function(record)
    return record.event == "departure" and record.peer == name
  end)
  if not departure then return "no recent view mentions it" end
  if departure.action == "removed" then return "it has left" end
  return departure.text ~= "" and departure.text
    or ("it was excluded %s ago, in view %s"):format(text.elapsed(departure.age), departure.view)
end

local function is_absent_everywhere(observers, name)
  for _, observer in ipairs(observers) do
    if not observer:view() or member.in_view(observer, name) then return false end
  end
  return #observers > 0
end

--- Reports which members suspect or have excluded a member, and why (why.suspected).
---@param group string
---@param name string the member in question
---@return neap.Answer answer
function suspect.explain(snapshot, group, name)
  local observers = {}
  for _, other in ipairs(snapshot.channels) do
    if other.group == group and other.name ~= name and not snapshot:stopped(other.name) then
      observers[#observers + 1] = other
    end
  end
  if observers[1] and not snapshot:layer_name(observers[1], "gms") then
    return Answer.ok("%s is not suspected: the stack has no gms layer", name)
  end

  local answer = Answer.problem()
  local suspecting, silence = add_last_heard(answer, snapshot, observers, name)
  local disconnected, evidence = add_connections(answer, snapshot, observers, name)
  add_decisions(answer, snapshot, observers, name)
  local findings = observers[1] and member.findings(snapshot, observers[1], name) or {}
  if #suspecting > 0 then
    answer.summary = ("%s is suspected by %s: silent for %s"):format(name, text.names(suspecting),
      text.elapsed(silence))
  elseif evidence then
    answer.summary = ("%s is suspected by %s: %s"):format(name, text.names(disconnected), evidence)
  elseif is_absent_everywhere(observers, name) then
    answer.summary = ("%s is not in %s: %s"):format(name,
      snapshot.sim and "any member's view" or "the view of " .. observers[1].name,
      add_absence(answer, snapshot, observers[1], name))
  else
    answer.summary, answer.stuck = name .. " is not suspected", member.has_fault(findings)
  end
  answer:blame(name):add_findings(findings)
  application.add_exclusions(answer, snapshot, name)
  return answer
end

return suspect
