-- Explains why a member has no view, or a view that lacks other members of its group.
--
-- The evidence comes from the state of gms, the counters of discovery and the transport, and a
-- comparison with the group names and multicast addresses of the other local channels.

local Answer = require "neap.debug.why.answer"
local discovery = require "neap.debug.why.discovery"
local flush = require "neap.debug.why.flush"
local keys = require "neap.base.keys"
local member = require "neap.debug.why.member"
local merge = require "neap.debug.why.merge"
local raft = require "neap.debug.why.raft"
local text = require "neap.debug.why.text"

local join = {}

-- Transport counters that indicate a configuration mismatch.
local MISMATCHES = {
  { counter = "bad_cluster", description = "from another group on the same port" },
  { counter = "bad_version", description = "from another version of Neap or JGroups" },
  { counter = "bad_header", description = "with headers that its stack does not know" },
}

-- Descriptions of the states that gms:status() reports.
local STATES = {
  idle = "the join has not started",
  discovering = "discovery is running",
  backoff = "waiting to repeat discovery",
  joining = "waiting for a join response",
  member = "the first view is being installed",
  leaving = "it is leaving the group",
  left = "it has left, was refused or is about to rejoin",
}

local function add_dropped_packets(answer, snapshot, channel)
  local transport = snapshot:transport(channel)
  for _, mismatch in ipairs(MISMATCHES) do
    local count = snapshot:number(channel, transport, mismatch.counter)
    if count > 0 then
      answer:add("%s has dropped %s %s (%s.%s)", channel.name, text.count(count, "packet"),
        mismatch.description, transport, mismatch.counter)
    end
  end
end

-- Returns the IP multicast address, or nil if the transport uses none.
local function group_address(snapshot, channel)
  if not snapshot:transport_status(channel).multicast then return nil end
  return snapshot:read(channel, "udp", "group")
end

-- Reports other groups on the same multicast address, which suggest a mistyped group name.
local function add_other_groups(answer, snapshot, channel)
  local members, address = {}, group_address(snapshot, channel)
  if not address then return end
  for _, other in ipairs(snapshot.channels) do
    if other.group ~= channel.group and group_address(snapshot, other) == address then
      members[other.group] = members[other.group] or {}
      table.insert(members[other.group], other.name)
      answer:blame(other.name)
    end
  end
  for _, group in ipairs(keys.sorted(members)) do
    answer:add("group %q (%s) uses the same address", group, text.names(members[group]))
    add_dropped_packets(answer, snapshot, snapshot:member(members[group][1], group))
    answer:suggest("join group %q instead, or give each group its own udp.group", group)
  end
end

-- Reports the groups of other processes whose packets arrive.
local function add_heard_groups(answer, snapshot, channel)
  local is_local = {}
  for _, other in ipairs(snapshot.world.open_channels) do is_local[other.group] = true end
  for _, group in ipairs(snapshot:transport_status(channel).other_clusters or {}) do
    if not is_local[group] then
      answer:add("%s hears another group, %q", channel.name, group)
      answer:suggest("join group %q instead; neap repl --live takes it as --group", group)
    end
  end
end

local function add_same_group(answer, snapshot, channel)
  for _, other in ipairs(snapshot.channels) do
    if other ~= channel and other.group == channel.group then
      local address, own = group_address(snapshot, other), group_address(snapshot, channel)
      if snapshot:transport(other) ~= snapshot:transport(channel) or not address ~= not own then
        answer:add("%s uses the same group name but another transport", other.name)
        answer:suggest "use the same transport, and the same udp.multicast, at all members"
      elseif address ~= own then
        answer:add("%s uses the same group name but the address %s", other.name, address)
        answer:suggest "set the same udp.group at all members"
      end
      answer:blame(other.name):add_findings(member.findings(snapshot, channel, other.name))
    end
  end
end

-- Reports that the channel is bound to loopback, and returns true, if it is.
local function add_loopback(answer, snapshot, channel)
  local address = snapshot:transport_status(channel).local_address or ""
  if address:find "^127%." or address:find "^%[::1%]" then
    answer:add("%s is bound to loopback (%s), so it cannot reach other hosts", channel.name,
      address)
    answer:suggest("to span hosts, set %s.interface, or NEAP_INTERFACE with a shipped stack",
      snapshot:transport(channel))
    return true
  end
end

-- Lists the possible causes when a member on a real network sees no others.
local function add_network_hints(answer, snapshot, channel)
  local is_loopback = add_loopback(answer, snapshot, channel)
  if not group_address(snapshot, channel) then
    local transport = snapshot:transport(channel)
    discovery.suggest(answer, snapshot, channel)
    if not is_loopback then
      answer:suggest("check that firewalls allow %s to %s.bind_port", transport:upper(), transport)
    end
    answer:suggest "check that all members use the same group name"
    return
  end
  if not is_loopback then
    answer:suggest "check that the network forwards IP multicast; many cloud networks do not"
    answer:suggest "check that firewalls allow IGMP, and UDP to udp.group and udp.bind_port"
    answer:suggest "check udp.interface at the other members; the default is loopback"
  end
  answer:suggest "check that all members use the same group name and udp.group"
end

local function summary(snapshot, channel)
  local view, status = channel:view(), snapshot:inspect(channel, "gms", "status")
  if view and #view.members > 1 then
    return ("%s is a member of %s"):format(channel.name, text.view(view))
  end
  local parts = { channel.name, view and " is alone in view " .. view.id or " has not joined" }
  local function append(condition, format, ...)
    if condition then parts[#parts + 1] = format:format(...) end
  end
  append(not view or status.state ~= "member", ": %s", STATES[status.state])
  append(status.coordinator, " from %s", status.coordinator)
  append(status.attempt, " (attempt %d)", status.attempt)
  append(status.awaiting_names, "; waiting for member names")
  local awaited = snapshot:inspect(channel, "settings", "group").awaited
  append(awaited, "; waiting for the group settings from %s", awaited)
  append(status.awaiting_digest, "; waiting for a digest")
  append(status.awaiting_view_acks, "; waiting for view acks")
  append(status.retry_in, "; next join attempt in %s", text.elapsed(status.retry_in or 0))
  return table.concat(parts)
end

-- Returns the names of the local channels of the same group that are not in the view. With
-- `only_running`, leaves out those that the simulator has stopped.
local function missing_members(snapshot, channel, only_running)
  local names, in_view = {}, keys.set(member.view_members(channel))
  for _, other in ipairs(snapshot.channels) do
    local is_missing = other ~= channel and other.group == channel.group and not in_view[other.name]
    if is_missing and not (only_running and snapshot:stopped(other.name)) then
      names[#names + 1] = other.name
    end
  end
  return names
end

--- Returns true if the channel has finished joining: its view contains every channel of the same
--- group in this process, or its stack has no gms. A member that is alone in its view counts as
--- joined only if it is the only channel in the process and its network works. No merge may be
--- pending.
---@param only_running? boolean does not expect the members that the simulator has stopped
function join.is_complete(snapshot, channel, only_running)
  if not snapshot:layer_name(channel, "gms") then return true end
  local view, status = channel:view(), snapshot:transport_status(channel)
  local is_cut_off = status.outage or status.multicast_blocked or status.observed_address
    or discovery.has_fault(snapshot, channel)
  return view ~= nil and #missing_members(snapshot, channel, only_running) == 0
    and (#view.members > 1 or #snapshot.channels == 1 and not is_cut_off)
    and not merge.is_pending(snapshot, channel)
end

--- Describes a member that is alone in its view, with the settings that may keep it so.
---@return neap.Answer answer not `stuck`, because the member may be the first of its group
function join.alone(snapshot, channel)
  local answer = Answer.ok("%s is alone in group %q", channel.name, channel.group)
  add_heard_groups(answer, snapshot, channel)
  add_loopback(answer, snapshot, channel)
  return answer:suggest("why.not_joined(%s)", text.variable(channel.name))
end

--- Explains why a member has no view, or a view that lacks other members (why.not_joined).
---@return neap.Answer answer
function join.explain(snapshot, channel)
  if not snapshot:layer_name(channel, "gms") then
    return raft.explain(snapshot, channel) or raft.describe(snapshot, channel)
      or Answer.ok("%s does not need to join: its stack has no gms layer", channel.name)
  end
  local answer = Answer.ok("%s", summary(snapshot, channel))
  local failure = snapshot:join_failure(channel)
  if failure then answer:add("the join failed: %s (%s)", failure.code, failure.reason) end
  local silent = snapshot:inspect(channel, "gms", "status").silent_coordinator
  if silent then
    answer:add("the group exists, but its coordinator %s has not responded", silent)
    answer:blame(silent):suggest("check that %s runs, and that packets pass both ways between %s "
      .. "and %s", silent, channel.name, silent)
  end
  answer.stuck = not join.is_complete(snapshot, channel)
  local flushing = answer.stuck and flush.running(snapshot, channel)
  if flushing then return answer:include(flushing) end
  -- On a real network, a lone member cannot tell whether it is the first or is cut off.
  if not answer.stuck and (snapshot.sim or #channel:view().members > 1) then
    add_loopback(answer, snapshot, channel)
    discovery.add_problems(answer, snapshot, channel)
    -- Without a merge layer, a member cannot see subgroups in other processes.
    if not snapshot:layer_name(channel, "merge") and not snapshot.sim then
      merge.explain(answer, snapshot, channel)
    end
    return answer
  end

  local address, missing = group_address(snapshot, channel), missing_members(snapshot, channel)
  if address then answer:add("%s uses group %q at %s", channel.name, channel.group, address) end
  if channel:view() and #missing > 0 then
    answer:add("its view does not include %s", text.names(missing))
  end
  if channel:view() then merge.explain(answer, snapshot, channel) end
  local merge_hints = #answer.try
  answer:add_findings(member.findings(snapshot, channel, channel.name))
  add_other_groups(answer, snapshot, channel)
  add_same_group(answer, snapshot, channel)
  discovery.explain(answer, snapshot, channel)
  add_dropped_packets(answer, snapshot, channel)
  local has_cause = #answer.try > merge_hints or merge.is_pending(snapshot, channel)
  add_heard_groups(answer, snapshot, channel)
  if not snapshot.sim and not has_cause then add_network_hints(answer, snapshot, channel) end
  if #member.view_members(channel) < 2 then add_loopback(answer, snapshot, channel) end
  return answer
end

return join
