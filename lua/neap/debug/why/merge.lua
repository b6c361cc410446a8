-- Explains why a member has not merged with another subgroup of its group.
--
-- The merge layer knows why no merge has started, and gms knows why one has not completed.

local text = require "neap.debug.why.text"

local merge = {}

-- Descriptions of the obstacles that merge:subgroups() reports. A word in braces is a field.
local OBSTACLES = {
  no_response = "{member} has not reported its view",
  link_test = "the links between the subgroups are still being tested",
  bad_link = "the link between {member} and {other} fails in at least one direction",
  own_link = "multicasts from {member} do not reach {other}",
  backoff = "{member} was lost soon after the previous merge",
  view_change = "{member} may still be installing the latest view",
  too_large = "the merged view would exceed gms.max_members",
  not_coordinator = "only {member} can start a merge for this subgroup",
}
local LASTING_OBSTACLES = { bad_link = true, backoff = true, too_large = true }

--- Returns true if the channel sees another subgroup, or takes part in an unfinished merge.
function merge.is_pending(snapshot, channel)
  local status = snapshot:inspect(channel, "gms", "status")
  return status.merge_awaits ~= nil or #(status.merge_unconfirmed or {}) > 0
    or #snapshot:inspect(channel, "merge", "subgroups") > 0
end

--- Returns true if an obstacle that is no step of an ordinary merge keeps the channel apart.
function merge.is_blocked(snapshot, channel)
  for _, subgroup in ipairs(snapshot:inspect(channel, "merge", "subgroups")) do
    if LASTING_OBSTACLES[subgroup.obstacle] then return true end
  end
  return false
end

local function add_subgroup(answer, snapshot, channel, subgroup)
  local line = ("%s has not merged with %s"):format(channel.name, text.names(subgroup.members))
  -- The other end has answered this member's request for its view, so unicasts pass both ways.
  local is_own_link = subgroup.obstacle == "bad_link"
    and (subgroup.member == channel.name or subgroup.other == channel.name)
  local obstacle = OBSTACLES[is_own_link and "own_link" or subgroup.obstacle]
  if obstacle then line = line .. ": " .. obstacle:gsub("{(%a+)}", subgroup) end
  if subgroup.retry_in then
    line = line .. "; next attempt in " .. text.elapsed(subgroup.retry_in)
  end
  answer:add("%s", line)
  if subgroup.member then answer:blame(subgroup.member) end
  if subgroup.obstacle == "bad_link" and not snapshot.sim then
    answer:suggest("check the firewalls and routes between %s and %s", subgroup.member,
      subgroup.other)
  elseif subgroup.obstacle == "no_response" and not snapshot.sim then
    answer:suggest("check the process and the network of %s", subgroup.member)
  end
  -- The acks do not show in which direction a link fails, but the reason for an exclusion does.
  for _, name in ipairs(subgroup.members) do
    local decisions = snapshot:decisions(channel, name)
    local decision = decisions[#decisions - 1] -- The last one is the exclusion itself.
    if decision and decision.action == "cut_off" then
      answer:add("%s", text.decision(channel.name, decision))
    end
  end
  if subgroup.obstacle == "backoff" then answer:suggest "lower merge.max_backoff" end
  if subgroup.obstacle ~= "not_coordinator" then return end
  if snapshot:member(subgroup.member, channel.group) then
    answer:suggest("why.not_joined %q", subgroup.member)
  elseif not snapshot.sim then
    answer:suggest('on(%q, "why")', subgroup.member)
  end
end

--- Adds to `answer` what keeps a channel that has a view apart from the other subgroups.
function merge.explain(answer, snapshot, channel)
  if not snapshot:layer_name(channel, "merge") then
    answer:add "its stack has no merge layer, so subgroups and excluded members stay apart"
    answer:suggest "add merge {} to the stack above discovery, or leave and join again"
  end
  for _, subgroup in ipairs(snapshot:inspect(channel, "merge", "subgroups")) do
    add_subgroup(answer, snapshot, channel, subgroup)
  end
  local status = snapshot:inspect(channel, "gms", "status")
  local function add_awaited(format, names)
    if not names or #names == 0 then return end
    answer:add(format, text.names(names))
    for _, name in ipairs(names) do answer:blame(name) end
  end
  add_awaited("a merge is waiting for %s (gms.merge_timeout)", status.merge_awaits)
  add_awaited("the merge view has not been confirmed by %s", status.merge_unconfirmed)
  if status.merge_failure then answer:add("the last merge failed: %s", status.merge_failure) end
end

return merge
