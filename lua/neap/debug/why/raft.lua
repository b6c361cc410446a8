-- Explains what a member of a raft stack waits for: the founders, a leader, a majority of the
-- voters, or its own application.
--
-- Only a leader hears from all members regularly. A follower can judge only its leader, and a
-- member without a leader hears the others that have none. A voter that it does not hear may thus
-- be healthy, and follow a leader that this member cannot reach.

local Answer = require "neap.debug.why.answer"
local discovery = require "neap.debug.why.discovery"
local keys = require "neap.base.keys"
local member = require "neap.debug.why.member"
local text = require "neap.debug.why.text"

local raft = {}

-- A follower has lost touch with its leader after this many heartbeat intervals. A guess.
local MISSED_HEARTBEATS = 4
-- Recovery can lose entries, so it is mentioned only after more time than a reboot takes.
local RECOVERY_HINT_NS = 600e9

-- Returns the records of the voters that the member has not heard lately, and the number of voters.
local function missing_voters(snapshot, channel, status)
  local missing, count = {}, 0
  local limit = snapshot:number(channel, "raft", "election_timeout")
  for _, other in ipairs(status.members) do
    local is_heard = other.silent_for and other.silent_for.ns < limit and not other.retired
      or status.role == "founding" and other.storage
    if other.voter then count = count + 1 end
    if other.voter and not other.self and not is_heard then table.insert(missing, other) end
  end
  return missing, count
end

local function names_of(records) return text.names(keys.pluck(records, "name")) end

local function voters_of(status)
  local voters = {}
  for _, other in ipairs(status.members) do
    if other.voter then table.insert(voters, other) end
  end
  table.sort(voters, function(a, b) return a.name < b.name end)
  return voters
end

local function has_new_storage(status, voter)
  for _, other in ipairs(status.members) do
    if other.name == voter.name and not other.voter then return true end
  end
  return false
end

-- Adds what is known about a voter. One that `may_be_healthy` is left out unless it has a fault.
local function add_voter(answer, snapshot, channel, status, voter, may_be_healthy)
  local name, findings = voter.name, member.findings(snapshot, channel, voter.name)
  if may_be_healthy and not member.has_fault(findings) then return end
  answer:blame(name)
  if has_new_storage(status, voter) then
    answer.cause = answer.cause or "restarted"
    answer:add("%s %s, so it cannot vote", name,
      voter.retired and "has lost entries that it had acknowledged" or "runs with new storage")
    if not status.leader then return end
    if name == channel.name and not voter.retired then
      answer:add("if another process still runs as %s, stop this one and remove no voter", name)
    end
    local leader = text.variable(status.leader)
    return answer:suggest("%s.raft:remove_voter %q", leader, name)
      :suggest("%s.raft:add_voter %q -- once the removal is committed", leader, name)
  end
  if voter.silent_for then
    answer:add("%s last heard from %s %s ago", channel.name, name, text.elapsed(voter.silent_for))
  end
  answer:add_findings(findings)
end

local function without_cluster(status, name, missing)
  local seen = status.seen
  if seen and seen.knows_list then
    return Answer.problem("%s has no data, and waits for a leader of cluster %s", name,
      seen.cluster)
      :add("keep the directories of %s and its other members: one may hold the last copy",
        seen.member)
      :add("if most of the voters %s are lost for good, see `neap help recover`", seen.voters), {}
  end
  local answer = Answer.problem("%s is not a listed voter, and no leader has admitted it", name)
  for _, other in ipairs(status.members) do
    if other.self and status.named_by then
      answer = Answer.problem("%s founds no cluster, because cluster %s has named it as a voter",
        name, status.named_by)
        :add "to join that cluster, start its voters and list them in NEAP_VOTERS"
        :add "a separate cluster needs a new directory and its own NEAP_CLUSTER_LABEL"
    elseif other.self then
      answer = Answer.problem("%s waits for %s to found the cluster", name,
        missing[1] and names_of(missing) or "the listed voters")
        :add "founding needs all listed voters, with the same NEAP_VOTERS"
        :add "if the cluster has run before, start its voters with the directories that they have"
    end
  end
  if status.unlisted then answer:add("%s hears instead %s", name, status.unlisted) end
  if seen then
    answer:add("cluster %s has the voters %s, and does not know the list of %s", seen.cluster,
      seen.voters, name)
      :suggest("if %s belongs to that cluster, start it with NEAP_VOTERS=%s", name, seen.voters)
  end
  return answer, missing
end

-- A learner asks no voter for an answer, so it can only miss the one that it heard last.
local function learner_without_leader(status, name, missing)
  local last
  for _, voter in ipairs(missing) do
    if voter.silent_for and (not last or voter.silent_for.ns < last.silent_for.ns) then
      last = voter
    end
  end
  return Answer.problem("%s is a learner without a leader in term %d; it does not hear %s", name,
    status.term, names_of(missing)), { last }
end

local function without_leader(snapshot, channel, status, silent, count)
  local name, majority, missing, reachable = channel.name, math.floor(count / 2) + 1, {}, {}
  local wiped = 0
  for _, voter in ipairs(silent) do
    local is_wiped = has_new_storage(status, voter)
    if is_wiped then wiped = wiped + 1 end
    table.insert(voter.reachable and not is_wiped and reachable or missing, voter)
  end
  local answer
  if not status.leader and count - #silent < majority and missing[1] then
    if status.role == "learner" then return learner_without_leader(status, name, missing) end
    answer = Answer.problem(
      "%s has no leader in term %d: it hears %d of %s and needs %d; missing: %s", name, status.term,
      count - #silent, text.count(count, "voter"), majority, names_of(missing))
    if reachable[1] then
      answer:add("%s can be reached, and may follow a leader that %s does not hear",
        names_of(reachable), name)
    elseif count - wiped < majority
      or status.leaderless_for and status.leaderless_for.ns > RECOVERY_HINT_NS then
      answer:add "if a majority of the voters is lost for good, see `neap help recover`"
    end
    return answer, missing
  end
  if not status.leaderless_for then
    return Answer.ok("%s has no leader in term %d; an election is under way", name, status.term),
      missing
  end
  answer = Answer.problem("%s has had no working leader for %s, and is in term %d", name,
    text.elapsed(status.leaderless_for), status.term)
  answer:add("a leader needs answers from %d of the voters %s within raft.election_timeout (%s)",
    majority, names_of(voters_of(status)), snapshot:read(channel, "raft", "election_timeout"))
  answer:add("that takes a round trip and a sync, which takes %s at %s",
    text.elapsed(snapshot:number(channel, "raft", "sync_time")), name)
  -- Under a leader, a follower does not hear the other voters, and a new leader has yet to.
  return answer:suggest "check the network and the disks, or raise raft.election_timeout",
    status.leader and {} or missing
end

-- Returns the problem with the members that the leader sends no snapshot, if there are any.
local function explain_withheld(status)
  local waiting = {}
  for _, other in ipairs(status.leader and status.members or {}) do
    if other.withheld then table.insert(waiting, other) end
  end
  if not waiting[1] then return nil end
  return Answer.problem("the leader %s sends no snapshot to %s, because its own state differs",
    status.leader, names_of(waiting)):blame(status.leader)
    :suggest "start a voter that has the majority's state"
    :suggest("if none is left, restart %s with compare = false, which makes its state the "
      .. "cluster's", status.leader)
end

-- Returns the problem with the voters or the leader, if any, and the members that are missing.
local function explain_quorum(snapshot, channel, status)
  local name, missing, count = channel.name, missing_voters(snapshot, channel, status)
  if status.role == "founding" then return without_cluster(status, name, missing) end
  local withheld = explain_withheld(status)
  if withheld then return withheld, status.role == "leader" and missing or {} end
  if not status.leader or status.leaderless_for then
    return without_leader(snapshot, channel, status, missing, count)
  end
  if status.role == "leader" then
    return missing[1] and Answer.problem("%s leads term %d with %d of %s%s; missing: %s", name,
      status.term, count - #missing, text.count(count, "voter"),
      #missing < count / 2 and "" or ", which is no majority", names_of(missing)), missing
  end
  local limit = MISSED_HEARTBEATS * snapshot:number(channel, "raft", "heartbeat_interval")
  for _, other in ipairs(missing) do
    if other.name == name then
      return Answer.problem("%s is only a learner", name), { other }
    end
  end
  for _, other in ipairs(status.members) do
    local is_leader = other.name == status.leader and other.voter
    if is_leader and other.silent_for and other.silent_for.ns > limit then
      return Answer.problem("%s no longer hears its leader %s", name, other.name), { other }
    end
  end
end

-- Adds the voters that are missing, and the faults of the others if there is no working leader.
local function add_voters(answer, snapshot, channel, status, missing)
  local is_alone = false
  if not status.leader and missing[1] and not snapshot:transport_status(channel).multicast then
    is_alone = not snapshot:inspect(channel, snapshot:transport(channel), "list_addresses")[1]
    if is_alone then
      answer:add("%s has discovered no other member, so it cannot tell which voters run",
        channel.name)
    end
    discovery.explain(answer, snapshot, channel)
  end
  for _, voter in ipairs(missing) do
    add_voter(answer, snapshot, channel, status, voter, is_alone)
  end
  for _, voter in ipairs(status.leaderless_for and voters_of(status) or {}) do
    if not voter.self then add_voter(answer, snapshot, channel, status, voter, true) end
  end
end

-- Describes the proposals and read barriers that wait, or returns nil if there are none.
local function describe_waits(snapshot, channel, status)
  local waits, barriers = {}, snapshot:pending_reads(channel)
  if status.proposals > 0 then waits[1] = text.count(status.proposals, "proposal") end
  if barriers > 0 then table.insert(waits, text.count(barriers, "read barrier")) end
  if not waits[1] then return nil end
  local goal = not status.leader and "a leader"
    or status.role == "leader" and "a majority of the voters"
    or ("the leader, %s, and a majority of the voters"):format(status.leader)
  if status.proposals == 0 and status.applied_index < status.commit_index then
    goal = "its application"
  end
  return ("%s at %s: waiting for %s"):format(table.concat(waits, " and "), channel.name, goal)
end

-- Returns the records of the members that have been heard lately, and have this field.
local function heard_with(snapshot, channel, status, field)
  local found, limit = {}, snapshot:number(channel, "raft", "election_timeout")
  for _, other in ipairs(status.members) do
    if other[field] and other.silent_for and other.silent_for.ns < limit then
      table.insert(found, other)
    end
  end
  return found
end

-- Returns the problem with the members that respond but do not accept entries, if there are any.
local function explain_streams(snapshot, channel, status)
  local stalled = heard_with(snapshot, channel, status, "stalled_for")
  if not stalled[1] then return nil end
  local answer = Answer.problem("%s hears %s, but its entries do not get through", channel.name,
    names_of(stalled))
  for _, other in ipairs(stalled) do
    answer:add("%s has accepted none for %s", other.name, text.elapsed(other.stalled_for))
      :blame(other.name):add_findings(member.findings(snapshot, channel, other.name))
  end
  return answer:add "the path may drop large packets, or a slow disk or application holds them up"
end

-- Adds why this member is not ready, and the syncs that are overdue.
local function add_health(answer, channel, status)
  if status.unready and status.leader then
    answer:add("%s is not ready: it %s", channel.name, status.unready)
  end
  for _, other in ipairs(status.members) do
    if other.syncing_for then
      answer:add("a sync of the disk at %s has not finished after %s", other.name,
        text.elapsed(other.syncing_for))
    end
  end
end

-- Returns the problem with the voters that are not useful, or with this member, if there is one.
local function explain_health(name, status)
  local answers = {}
  for _, other in ipairs(status.members) do
    local is_replaced = other.voter and has_new_storage(status, other) -- See add_voter.
    if other.problem and (other.self or other.voter and not is_replaced) then
      table.insert(answers,
        Answer.problem("%s is not ready: it %s", other.name, other.problem):blame(other.name))
    end
  end
  if status.snapshot_error then
    table.insert(answers, Answer.problem("%s cannot take a snapshot, so its log keeps growing: %s",
      name, status.snapshot_error):blame(name))
  end
  return answers[1] and Answer.merge(answers)
end

-- Adds that replicas differ, if they do, to an answer that may be nil.
local function add_difference(other, name, status)
  if not (status.difference or status.outvoted_at) then return other end
  local answer = Answer.problem("%s", status.difference
    or ("the replicas differ at index %d"):format(status.outvoted_at))
  answer.cause = "diverged"
  if status.outvoted_at then answer:blame(name):add("%s is outvoted and refuses requests", name) end
  answer:add('apply and snapshot must be deterministic; '
    .. 'see "Replicas that differ" in the guide "Operating a raft cluster"')
  return answer:include(other)
end

local function add_foreign(answer, snapshot, channel)
  local function add(layer, counter, description)
    local count = snapshot:number(channel, layer, counter)
    if count == 0 then return end
    answer:add("%s has dropped %s %s; see its warnings", channel.name, text.count(count, "message"),
      description)
  end
  add("raft", "foreign", "for another cluster, storage or NEAP_VOTERS")
  add(snapshot:transport(channel), "bad_version", "from another version of Neap")
end

local function add_progress(answer, snapshot, channel, status)
  answer:add("%s has entries up to %d, committed up to %d and applied up to %d; a sync takes %s",
    channel.name, status.last_index, status.commit_index, status.applied_index,
    text.elapsed(snapshot:number(channel, "raft", "sync_time")))
  for _, other in ipairs(status.members) do
    if other.voter and other.match and other.match < status.last_index then
      answer:add("%s has synced up to %d", other.name, other.match)
    end
  end
end

--- Explains what a member waits for. An answer that is not `stuck` stands for work in progress.
---@return neap.Answer|nil answer nil if it waits for nothing, or its stack has no raft layer
function raft.explain(snapshot, channel)
  local status = snapshot:inspect(channel, "raft", "status")
  if not status.role then return nil end
  local answer, missing = explain_quorum(snapshot, channel, status)
  local waits = describe_waits(snapshot, channel, status)
  local lossy = heard_with(snapshot, channel, status, "excess_loss")
  local unhealthy = status.leader and not status.leaderless_for
    and explain_health(channel.name, status)
  answer = answer or explain_streams(snapshot, channel, status)
  answer = add_difference(answer, channel.name, status)
  if answer then
    if waits then answer:add("%s", waits) end
    add_voters(answer, snapshot, channel, status, missing or {})
  elseif waits and status.stalled_for then
    answer = Answer.problem("%s, with no progress for %s", waits, text.elapsed(status.stalled_for))
  elseif lossy[1] then
    answer = Answer.problem("%s sends slowly to %s because of loss", channel.name, names_of(lossy))
    answer.cause = "loss"
    if waits then answer:add("%s", waits) end
  elseif unhealthy then
    answer = Answer.problem("%s", unhealthy.summary)
    if waits then answer:add("%s", waits) end
  elseif waits then
    answer = Answer.ok("%s", waits)
  elseif status.applied_index < status.commit_index then
    answer = Answer.ok("%s has committed entries that it has not applied", channel.name)
  elseif status.unready then
    answer = Answer.problem("%s is not ready: it %s", channel.name, status.unready)
  else
    return nil
  end
  add_health(answer:include(unhealthy), channel, status)
  for _, other in ipairs(lossy) do answer:add("raft: %s", other.excess_loss) end
  if status.cluster and (waits or not answer.stuck) then
    add_progress(answer, snapshot, channel, status)
  end
  if not status.leader then add_foreign(answer, snapshot, channel) end
  local findings = member.local_findings(snapshot, channel)
  if member.has_fault(findings) then answer:blame(channel.name).stuck = true end
  return answer:add_findings(findings)
end

--- Describes the cluster of a member that is not stuck, in one line.
---@param verdict? string starts the line
---@return neap.Answer|nil answer nil if its stack has no raft layer
function raft.describe(snapshot, channel, verdict)
  local status = snapshot:inspect(channel, "raft", "status")
  if not status.role then return nil end
  local prefix = verdict and verdict .. "; " or ""
  if not status.leader then return Answer.ok("%san election is under way", prefix) end
  local is_visible = snapshot:member(status.leader, channel.group)
  local answer = Answer.ok("%s%s leads term %d; the voters are %s%s", prefix, status.leader,
    status.term, names_of(voters_of(status)),
    is_visible and "" or (" (only %s knows if all respond)"):format(status.leader))
  if #voters_of(status) == 1 then add_foreign(answer, snapshot, channel) end -- Perhaps a stray.
  return answer
end

return raft
