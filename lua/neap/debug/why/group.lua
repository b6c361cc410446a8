-- Looks for everything that is stuck at a member or in a whole group (why and why.group).
--
-- This combines the specific diagnoses of the other modules. Local causes come first, then the
-- lagging receivers, which are usually their symptoms. Of several faults, the newest leads.

local Answer = require "neap.debug.why.answer"
local C = require "neap.base.cdef"
local Snapshot = require "neap.debug.why.snapshot"
local Survey = require "neap.debug.why.survey"
local application = require "neap.debug.why.application"
local delivery = require "neap.debug.why.delivery"
local departed = require "neap.debug.why.departed"
local discovery = require "neap.debug.why.discovery"
local exposed = require "neap.channel.exposed"
local flush = require "neap.debug.why.flush"
local introspect = require "neap.runtime.introspect"
local join = require "neap.debug.why.join"
local keys = require "neap.base.keys"
local links = require "neap.debug.why.links"
local loss = require "neap.debug.why.loss"
local member = require "neap.debug.why.member"
local merge = require "neap.debug.why.merge"
local purge = require "neap.debug.why.purge"
local raft = require "neap.debug.why.raft"
local send = require "neap.debug.why.send"
local settings = require "neap.debug.why.settings"
local state = require "neap.debug.why.state"
local text = require "neap.debug.why.text"

local group = {}

-- Retaining sent messages for retransmission is normal. why() reports it as a problem only when
-- they fill at least this fraction of the send window, or when a fixed member does not ack them.
local RETENTION_THRESHOLD = 0.5

local MAX_SUGGESTED_NAMES = 3 -- Of the exposed values.

local function has_high_retention(snapshot, channel)
  for _, connection in ipairs(snapshot:inspect(channel, "unicast", "windows")) do
    if connection.link_overdue then return true end
  end
  local capacity = snapshot:number(channel, "nakack", "effective_window_bytes")
  return capacity > 0
    and snapshot:number(channel, "nakack", "retained_bytes") >= capacity * RETENTION_THRESHOLD
end

-- Appends a diagnosis to `answers` for each activity of the channel that is stuck: joining,
-- flushing, sending, changing parameters, fetching state or purging sent messages.
-- Returns `answers`.
local function collect_stalls(answers, snapshot, channel)
  local function add(answer)
    if answer and answer.stuck then answers[#answers + 1] = answer end
  end
  if introspect.layer_error(channel) or not channel:view() then
    add(join.explain(snapshot, channel))
  end
  add(raft.explain(snapshot, channel))
  add(flush.held_multicasts(snapshot, channel))
  add(flush.requested(snapshot, channel))
  for index, request in ipairs(snapshot:pending_sends(channel)) do
    local is_brief = index > 1 or snapshot.is_for_survey
    add(send.explain(snapshot, channel, request, is_brief))
  end
  local blockages = send.blockages(snapshot, channel)
  for _, answer in ipairs(blockages) do add(answer) end
  for _, answer in ipairs(settings.pending(snapshot, channel)) do add(answer) end
  add(state.pending(snapshot, channel))
  if #blockages == 0 and has_high_retention(snapshot, channel) then
    add(purge.explain(snapshot, channel))
  end
  for _, finding in ipairs(member.injected_faults(snapshot, channel)) do
    if finding.cause then
      add(Answer.problem("%s", finding.text):blame(channel.name):add_findings { finding })
    end
  end
  return answers
end

-- Adds a member's problems to the diagnosis, such as being paused or having a cut link, even if
-- they have not stalled anything yet.
local function add_faults(answer, snapshot, channel)
  local findings = member.findings(snapshot, channel, channel.name)
  if #findings > 0 then answer:blame(channel.name):add_findings(findings) end
  local is_active = not snapshot:stopped(channel.name) and channel:view()
  if is_active and not join.is_complete(snapshot, channel, true) then
    if merge.is_pending(snapshot, channel) then merge.explain(answer, snapshot, channel) end
    answer:add("%s", join.explain(snapshot, channel).summary)
    if #channel:view().members == 1 and discovery.has_fault(snapshot, channel) then
      discovery.add_hosts(answer, snapshot, channel)
    end
    answer:suggest("why.not_joined(%s)", text.variable(channel.name))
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

-- Returns the DeliveryReports of the local members and of those that replied to the survey.
local function all_reports(snapshot, survey)
  local reports = {}
  for index, channel in ipairs(snapshot.channels) do
    reports[index] = delivery.report(snapshot, channel)
  end
  for _, report in ipairs(survey.reports) do reports[#reports + 1] = report end
  return reports
end

-- Appends to `answers` what a member in another process has found out about itself.
local function add_remote_diagnosis(answers, report)
  if not report.problem then return end
  local answer = Answer.problem("%s", report.problem.summary):add_findings(report.faults)
  answer.cause = report.problem.cause
  for _, line in ipairs(report.problem.evidence) do answer:add("%s", line) end
  for _, name in ipairs(report.problem.responsible) do answer:blame(name) end
  answers[#answers + 1] = answer
  if not answer.try[1] and not answer.cause then answer:suggest('on(%q, "why")', report.name) end
end

-- Diagnoses lagging receivers and the members in other processes. Returns the problems and the
-- failed links, each of which may be nil. `channel` restricts them to that member.
local function diagnose_group(snapshot, survey, reports, channel)
  local focus = channel and channel.address
  local answers = delivery.compare(snapshot, reports, focus, survey.earlier)
  local failed_links = links.explain(snapshot, survey, reports, answers, channel and channel.name)
  for _, failure in ipairs(survey.failures) do
    if failure.code == "timeout" and Snapshot.is_running(failure.channel) then
      local answer = Answer.problem():blame(failure.name)
      answer:add_findings(member.surveyed(snapshot, failure.name, failure.address))
      answers[#answers + 1] = summarize(answer):add_findings(
        member.findings(snapshot, failure.channel, failure.name, nil, failure.address))
    end
  end
  if not focus then
    for _, report in ipairs(survey.reports) do add_remote_diagnosis(answers, report) end
  end
  return summarize(Answer.merge(answers)), failed_links
end

-- Returns the problems that a member has by itself, or nil.
local function diagnose_member(snapshot, channel)
  local answer = Answer.merge(collect_stalls({}, snapshot, channel))
  local findings = member.findings(snapshot, channel, channel.name)
  if #findings > 0 then answer:blame(channel.name):add_findings(findings) end
  if merge.is_blocked(snapshot, channel) then merge.explain(answer, snapshot, channel) end
  return summarize(answer)
end

-- Adds the faults of the applications of some local members, and of those that have sent `reports`,
-- to `answer`, which may be nil. Returns the result. They alone do not make it `stuck`.
local function add_applications(answer, snapshot, channels, reports)
  local faults = Answer.ok()
  local function add(name, findings)
    if not findings[1] then return end
    faults:add_findings(findings)
    for _, finding in ipairs(findings) do faults:blame(finding.member or name) end
    -- A stall at a member with an overloaded handler is its symptom, unless it has another cause.
    local is_symptom = answer and keys.set(answer.responsible)[name]
      and (answer.cause or "slow callback") == "slow callback"
    if is_symptom and findings[1].cause == "slow callback" then
      answer = Answer.problem("%s", findings[1].text):add_findings(findings):include(answer)
    end
  end
  for _, channel in ipairs(channels) do
    add(channel.name, application.faults(snapshot, channel))
  end
  for _, report in ipairs(reports) do add(report.name, report.application) end
  return answer and answer:include(summarize(faults)) or summarize(faults)
end

-- Notes the members that cannot be asked, or whose reply was an error or could not be used.
local function add_failures(answer, snapshot, survey)
  local fixed = snapshot.sim and {} or Survey.fixed_members(snapshot)
  if fixed[1] then
    answer:add("%s could not be asked, because a stack with fixed members has no calls",
      text.names(fixed)):suggest "why() in the process of each member"
  end
  for _, failure in ipairs(survey.failures) do
    if failure.code ~= "timeout" then
      answer:add("%s could not be examined: %s", failure.name, failure.detail)
    end
  end
  return answer
end

-- Describes the member's oldest call if it has outlasted the default timeout, or returns nil. That
-- is not a stall by itself, because its request or reply may still be moving.
local function explain_call(snapshot, channel)
  local age, names = snapshot:oldest_call(channel)
  if not age or age < C.NEAP_CALL_TIMEOUT_SECONDS * 1e9 then return nil end
  local answer = Answer.ok("a call of %s has waited for %s for at least %s", channel.name,
    text.names(names), text.elapsed(age))
  for _, name in ipairs(names) do answer:blame(name) end
  return answer:suggest "why() -- finds a service that has not returned"
end

--- Explains what a member is waiting for, including the messages from and to it.
---@param survey Survey
---@return neap.Answer answer
function group.explain_member(snapshot, channel, survey)
  local reports = all_reports(snapshot, survey)
  local answer = diagnose_member(snapshot, channel)
  local lags, failed_links = diagnose_group(snapshot, survey, reports, channel)
  answer = answer and answer:include(lags) or lags
  answer = failed_links and failed_links:include(answer) or answer
  local stall_age = answer and answer:cause_age()
  answer = add_applications(answer, snapshot, { channel }, {})
  local lossy = loss.describe_links(reports, channel.address)
  answer = answer and answer:include(lossy) or lossy or explain_call(snapshot, channel)
  if not answer then
    local verdict = channel.name .. " is not stuck"
    answer = raft.describe(snapshot, channel, verdict) or Answer.ok("%s", verdict)
    if survey == Survey.NONE and Survey.remote_members(snapshot)[1] then
      answer.summary = verdict .. "; the loss of another process's last messages would show only "
        .. "at their sender"
    end
  end
  answer:add_findings(member.injected_faults(snapshot, channel))
  answer:add_findings(application.last_hour(snapshot, channel))
  answer:include(departed.compare(reports, channel.address))
  local own_group = Snapshot.of_group(snapshot.world, channel.group)
  return add_failures(answer, own_group, survey):lead_with_newest(stall_age)
end

-- Returns the answer for a group without problems. It says that nothing is stuck only if all
-- windows could be compared.
local function explain_quiet(snapshot, survey)
  local has_report, unseen = {}, {}
  for _, report in ipairs(survey.reports) do has_report[report.address] = true end
  for _, other in ipairs(Survey.remote_members(snapshot)) do
    if not has_report[other.address] then unseen[#unseen + 1] = other.name end
  end
  if unseen[1] then
    local answer = Answer.ok("no stall is visible from here, but %s could not be examined",
      text.names(unseen))
    if survey == Survey.NONE and not snapshot.sim then
      answer:suggest "why.group(channel) -- queries them"
    end
    return answer
  end
  local answer
  for _, channel in ipairs(snapshot.channels) do
    local cluster = raft.describe(snapshot, channel, "nothing is stuck")
    answer = answer and answer:include(cluster) or cluster
    local has_sent = snapshot:number(channel, snapshot:transport(channel), "messages_sent") > 0
    if has_sent and not cluster and not snapshot:layer_name(channel, "nakack") then
      return Answer.ok("no stall is visible, but lost messages would not show: %s has no nakack "
        .. "layer", channel.name)
    end
  end
  local is_partial = not snapshot.sim and Survey.fixed_members(snapshot)[1]
  return answer or Answer.ok(is_partial and "no stall is visible from here" or "nothing is stuck")
end

--- Explains what is stuck at any member.
---@param survey Survey
---@return neap.Answer answer
function group.explain_all(snapshot, survey)
  local answers, lone, reports = {}, {}, all_reports(snapshot, survey)
  for _, channel in ipairs(snapshot.channels) do collect_stalls(answers, snapshot, channel) end
  local answer = Answer.merge(answers)
  for _, channel in ipairs(snapshot.channels) do
    add_faults(answer, snapshot, channel)
    local is_alone = #member.view_members(channel) == 1 and introspect.has_membership(channel)
    if not snapshot.sim and is_alone then
      lone[#lone + 1] = join.alone(snapshot, channel)
    end
  end
  local lags, failed_links = diagnose_group(snapshot, survey, reports)
  answer:include(lags)
  answer = failed_links and failed_links:include(summarize(answer)) or answer
  for _, violation in ipairs(snapshot.sim and snapshot.sim:violations() or {}) do
    answer:add("guarantee violated: %s", violation)
    if snapshot.world.log_size > 0 then answer:suggest "ladder()" end
  end
  local losses = departed.compare(reports)
  local stall_age = summarize(answer) and answer:cause_age()
  answer = add_applications(summarize(answer), snapshot, snapshot.channels, survey.reports)
  local lossy = loss.describe_links(reports)
  answer = answer and answer:include(lossy) or lossy or losses or lone[1]
    or explain_quiet(snapshot, survey)
  answer:include(losses)
  for _, alone in ipairs(lone) do answer:include(alone) end
  for _, channel in ipairs(snapshot.channels) do
    answer:add_findings(member.missing_connections(snapshot, channel))
    answer:add_findings(member.injected_faults(snapshot, channel))
    answer:add_findings(application.last_hour(snapshot, channel))
  end
  for _, report in ipairs(survey.reports) do
    answer:add_findings(report.faults):add_findings(report.last_hour)
  end
  application.add_exclusions(answer, snapshot)
  -- Replicas that differ stall nothing.
  for _, channel in ipairs(answer.stuck and {} or snapshot.channels) do
    for _, name in ipairs { unpack(exposed.names(channel), 1, MAX_SUGGESTED_NAMES) } do
      answer:suggest("all %q -- compares the members", name)
    end
  end
  return add_failures(answer, snapshot, survey):lead_with_newest(stall_age)
end

--- Returns a member's reply to the survey of another process.
---@param channel neap.Channel
---@return SurveyReply reply
function group.report(channel)
  local snapshot = Snapshot.of(introspect.world(channel))
  snapshot.is_for_survey = true
  local report = delivery.report(snapshot, channel)
  report.application = application.faults(snapshot, channel)
  report.exclusions = application.exclusions(snapshot, channel)
  report.last_hour = application.last_hour(snapshot, channel)
  report.faults, report.transfer = member.own_findings(snapshot, channel)
  local problem = diagnose_member(snapshot, channel)
  report.problem = problem and { summary = problem.summary, evidence = problem.evidence,
    responsible = problem.responsible, cause = problem.cause }
  return report
end

return group
