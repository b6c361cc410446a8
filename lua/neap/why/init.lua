-- Diagnoses a group that makes no progress. README.md in this directory is the user's guide.
--
-- Each query takes a snapshot of the world, determines from the layers' state which members are
-- being waited for, and examines those members with member.lua. In a simulation every member and
-- link can be inspected; in a live group, only the channels of this process.
--
-- Queries send no messages and never yield, so they do not affect the run. The exception is
-- why.group, which also asks the members in other processes for their state.

local Answer = require "neap.why.answer"
local PRIVATE = require "neap.runtime.private"
local PendingSend = require "neap.channel.pending_send"
local Rpc = require "neap.channel.rpc"
local Snapshot = require "neap.why.snapshot"
local delivery = require "neap.why.delivery"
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
local text = require "neap.why.text"

local why = {}

-- Retaining sent messages for retransmission is normal. why() reports it as a problem only when
-- they fill at least this fraction of the send window.
local RETENTION_THRESHOLD = 0.5
local QUERY_TIMEOUT = "2s" -- How long why.group waits for a member in another process.
local MAX_IN_FLIGHT = 6 -- Lines about messages in flight. A busy group has some on every stream.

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
-- flushing, sending, changing parameters, fetching state or purging sent messages. A diagnosis that
-- is not `stuck` stands for messages in flight. Returns `answers`.
local function collect_stalls(answers, snapshot, channel)
  local function add(answer)
    if answer and answer.stuck then answers[#answers + 1] = answer end
  end
  if channel[PRIVATE].layer_error or not channel:view() then
    add(join.explain(snapshot, channel))
  end
  answers[#answers + 1] = flush.held_multicasts(snapshot, channel)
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
  for _, answer in ipairs(delivery.queued(snapshot, channel)) do answers[#answers + 1] = answer end
  for _, finding in ipairs(member.injected_faults(snapshot, channel)) do
    if finding.is_fault then
      add(Answer.problem("%s", finding.text):blame(channel.name):suggest("%s", finding.try))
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

-- Merges the diagnoses that are stuck. Appends the summaries of the others to `in_flight`.
local function merge_stuck(answers, in_flight)
  local stuck = {}
  for _, answer in ipairs(answers) do
    table.insert(answer.stuck and stuck or in_flight, answer.stuck and answer or answer.summary)
  end
  return Answer.merge(stuck)
end

local function in_flight_answer(lines)
  if not lines[1] then return nil end
  local answer = Answer.ok "messages are in flight, and none has stalled"
  answer.in_flight = true
  for index = 1, math.min(#lines, MAX_IN_FLIGHT) do answer:add("%s", lines[index]) end
  if #lines > MAX_IN_FLIGHT then answer:add("... and %d more", #lines - MAX_IN_FLIGHT) end
  return answer
end

-- What why.group has learned about other processes. The other queries use an empty survey.
--
--     reports    the results of report_progress
--     failures   `{ channel, name, address, code, detail }` for each member without a report
--     earlier    see delivery.compare
local NO_SURVEY = { reports = {}, failures = {} }

-- Diagnoses lagging receivers and the members in other processes. Returns the problems, or nil, and
-- appends to `in_flight`. They are usually symptoms, so callers list them after the local causes.
local function diagnose_group(snapshot, survey, in_flight, focus)
  local reports = {}
  for index, channel in ipairs(snapshot.channels) do
    reports[index] = delivery.report(snapshot, channel)
  end
  for _, report in ipairs(survey.reports) do reports[#reports + 1] = report end
  local answers = delivery.compare(snapshot, reports, focus, survey.earlier)
  for _, failure in ipairs(survey.failures) do
    if failure.code == "no answer" and Snapshot.is_running(failure.channel) then
      answers[#answers + 1] = Answer.problem("%s did not answer within %s, so it may lack messages",
        failure.name, QUERY_TIMEOUT):blame(failure.name):add_findings(
        member.findings(snapshot, failure.channel, failure.name, nil, failure.address))
    end
  end
  for _, report in ipairs(focus and {} or survey.reports) do
    if report.problem then
      local answer = Answer.problem("%s", report.problem.summary)
      for _, line in ipairs(report.problem.evidence) do answer:add("%s", line) end
      for _, name in ipairs(report.problem.responsible) do answer:blame(name) end
      answers[#answers + 1] = answer:suggest('on(%q, "why")', report.name)
    end
    for _, line in ipairs(report.in_flight) do answers[#answers + 1] = Answer.ok("%s", line) end
  end
  return summarize(merge_stuck(answers, in_flight))
end

-- Returns the problems that a member has by itself, or nil, and appends to `in_flight`.
local function diagnose_member(snapshot, channel, in_flight)
  local answer = merge_stuck(collect_stalls({}, snapshot, channel), in_flight)
  local findings = member.findings(snapshot, channel, channel.name)
  if #findings > 0 then answer:blame(channel.name):add_findings(findings) end
  return summarize(answer)
end

-- Returns `{ channel, name, address }` for each member of a local view that is in another process.
local function remote_members(snapshot)
  local list, seen = {}, {}
  for _, channel in ipairs(snapshot.channels) do
    local view = channel:view()
    for index, address in ipairs(view and view.addresses or {}) do
      if not snapshot.by_address[address] and not seen[address] then
        list[#list + 1] = { channel = channel, name = view.members[index], address = address }
      end
      seen[address] = true
    end
  end
  return list
end

local function explain_member(snapshot, channel, survey)
  local in_flight = {}
  local own = diagnose_member(snapshot, channel, in_flight)
  local lags = diagnose_group(snapshot, survey or NO_SURVEY, in_flight, channel.address)
  local answer = own and own:include(lags) or lags or in_flight_answer(in_flight)
  if answer then return answer end
  answer = Answer.ok("%s is not stuck", channel.name)
  if survey or not remote_members(snapshot)[1] then return answer end
  return answer:add "the loss of another process's last messages would show only at their sender"
end

-- Returns the answer for a group without problems or messages in flight. It says that nothing is
-- stuck only if all windows could be compared.
local function explain_quiet(snapshot, survey)
  local has_report, unseen = {}, {}
  for _, report in ipairs(survey.reports) do has_report[report.address] = true end
  for _, other in ipairs(remote_members(snapshot)) do
    if not has_report[other.address] then unseen[#unseen + 1] = other.name end
  end
  if unseen[1] then
    local answer = Answer.ok("no stall is visible from here, but %s could not be examined",
      text.names(unseen))
    for _, failure in ipairs(survey.failures) do
      answer:add("%s: %s", failure.name, tostring(failure.detail or failure.code))
    end
    return survey == NO_SURVEY and answer:suggest "why.group(channel) -- queries them" or answer
  end
  for _, channel in ipairs(snapshot.channels) do
    local has_sent = snapshot:number(channel, snapshot:transport(channel), "messages_sent") > 0
    if has_sent and not snapshot:layer_name(channel, "nakack") then
      return Answer.ok("no stall is visible, but lost messages would not show: %s has no nakack "
        .. "layer", channel.name)
    end
  end
  return Answer.ok "nothing is stuck"
end

local function explain_world(snapshot, survey)
  local answers, lone, in_flight = {}, {}, {}
  for _, channel in ipairs(snapshot.channels) do collect_stalls(answers, snapshot, channel) end
  local answer = merge_stuck(answers, in_flight)
  for _, channel in ipairs(snapshot.channels) do
    add_faults(answer, snapshot, channel)
    if not snapshot.sim and #member.view_members(channel) == 1 then
      lone[#lone + 1] = join.alone(snapshot, channel)
    end
  end
  answer:include(diagnose_group(snapshot, survey, in_flight))
  for _, violation in ipairs(snapshot.sim and snapshot.sim:violations() or {}) do
    answer:add("guarantee violated: %s", violation):suggest "ladder()"
  end
  answer = summarize(answer) or in_flight_answer(in_flight) or lone[1]
    or explain_quiet(snapshot, survey)
  for _, alone in ipairs(lone) do answer:include(alone) end
  for _, channel in ipairs(snapshot.channels) do
    answer:add_findings(member.missing_connections(snapshot, channel))
    answer:add_findings(member.injected_faults(snapshot, channel))
  end
  for _, report in ipairs(survey.reports) do
    for _, fault in ipairs(report.faults) do answer:add("%s", fault.text) end
  end
  return answer
end

-- Returns a member's reply to why.group: a DeliveryReport with the additional fields `problem`
-- (optional), `in_flight` and `faults`.
local function report_progress(channel)
  local snapshot = Snapshot.of(channel[PRIVATE].world)
  local report = delivery.report(snapshot, channel)
  report.in_flight, report.faults = {}, member.injected_faults(snapshot, channel)
  local problem = diagnose_member(snapshot, channel, report.in_flight)
  report.problem = problem and { summary = problem.summary, evidence = problem.evidence,
    responsible = problem.responsible }
  return report
end

local function survey_group(snapshot)
  local survey, world = { reports = {}, failures = {}, earlier = {} }, snapshot.world
  for _, channel in ipairs(snapshot.channels) do
    survey.earlier[channel.address] = delivery.report(snapshot, channel)
  end
  local others, done = remote_members(snapshot), world:waiter()
  local pending = #others
  for _, other in ipairs(others) do
    world:spawn(function()
      other.report, other.code, other.detail = other.channel[PRIVATE].rpc:call(other.address,
        Rpc.INSPECT_SERVICE, "progress", { timeout = QUERY_TIMEOUT })
      pending = pending - 1
      if pending == 0 then done.wake() end
    end)
  end
  if pending > 0 then world:wait(done) end
  for _, other in ipairs(others) do
    table.insert(other.report and survey.reports or survey.failures, other.report or other)
  end
  return survey
end

--- Like `why` for all channels, but also compares the windows of the members in other processes,
--- and so finds a lost message of which this process knows nothing. A member that does not answer
--- within 2 s counts as stuck. Unlike the other queries, it sends messages and yields.
---@api why.group
---@param channel neap.Channel any channel of this process
---@param only? boolean consider only the messages from and to `channel`, like `why(channel)`
---@return neap.Answer answer
function why.group(channel, only)
  local snapshot = take_snapshot("why.group", channel)
  snapshot.world:check_can_wait "why.group"
  local survey = survey_group(snapshot)
  if only then return query("why.group", explain_member, channel, survey) end
  return explain_world(Snapshot.of(snapshot.world), survey)
end

--- Explains what a send, a member or the whole group is waiting for.
--- It sends no messages and does not yield; `why.group` also examines other processes.
---
---     local why = require "neap.why"
---     print(why(ann))
---@api why
---@param subject? table a channel, the handle of a send with `wait = false`, or nil for all
---  channels of this process or simulation
---@param channel? neap.Channel any one of those channels; required if `subject` is nil
---@return neap.Answer answer
local function explain(_, subject, channel)
  if subject == nil then return explain_world(take_snapshot("why", channel), NO_SURVEY) end
  if is_channel(subject) then return query("why", explain_member, subject) end
  if getmetatable(subject) ~= PendingSend then
    errors.raise("why: expected a channel or a send handle, got %s", type(subject))
  end
  return send.explain_handle(Snapshot.of(subject.world), subject)
end

-- debug/remote.lua needs report_progress, which is not part of the API.
return setmetatable(why, { __call = explain, report_progress = report_progress })
