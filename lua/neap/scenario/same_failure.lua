-- Decides whether a reduced case still shows the failure that the shrinker started from.
--
-- Failing the same condition is not enough. "bob receives two messages" also fails on a correct
-- stack once a send is removed. The rules depend on the kind of failure:
--
--   all             The same condition fails, the same checker reports the same kind of violation,
--                   or the same error is raised at the same line. Crashed and wiped members that
--                   were a minority remain one.
--   always, never   Removing members must not make the condition fail before anything has happened.
--   liveness        No fault lasts to the end of the run unless it did so in the original case.
--   eventually      In addition, the remaining members end as they did in the original run, and the
--                   case passes without its faults. That run shows that the remaining steps
--                   can make the condition true. If even the original case fails without its
--                   faults, nothing tells which steps the condition needs, and none is removed.
--
-- A step that is a function counts as the faults that it has applied in the original run.

local keys = require "neap.base.keys"
local schedule = require "neap.sim.schedule"
local serialize = require "neap.base.serialize"

local same_failure = {}

--- Masks the parts of a message that may change as a case shrinks: numbers and addresses, but not
--- source lines.
---@param text string
---@return string
function same_failure.mask(text)
  local lines = {}
  for line in text:gmatch "%.%a+:(%d+)" do lines[#lines + 1] = line end
  text = text:gsub("%x+%-%x+%-[%x-]+", "0"):gsub("0x%x+", "0"):gsub("%d+", "0")
  return text .. " " .. table.concat(lines, " ")
end

--- Returns a text that is the same for failures that count as the same bug. The members may differ,
--- and in the report of a checker also the quoted bodies.
---@param failure table `kind`, `subject` and `detail`
---@param names string[] the members of the run
---@return string
function same_failure.signature(failure, names)
  if not failure.detail then return failure.kind .. " " .. failure.subject end
  if failure.kind == "delivery" or failure.kind == "history" then
    return failure.kind .. " " .. failure.subject
  end
  local text = failure.detail:match "^[^\n]*"
  if failure.kind == "checker" then text = text:gsub('%b""', '""') end
  local is_member = keys.set(names)
  text = text:gsub("[%w_]+", function(word) return is_member[word] and "M" end)
  return failure.kind .. " " .. same_failure.mask(text)
end

-- ---- Faults -------------------------------------------------------------------------------------

-- Returns the steps of a case, with each function replaced by its `step_faults`, if it has any.
local function expanded_steps(case, step_faults)
  local steps = {}
  for _, step in ipairs(case.steps) do
    for _, part in ipairs(step_faults[step.index] or { step }) do
      table.insert(steps, { part[1], part[2], index = step.index })
    end
  end
  return steps
end

local function majority_survives(case)
  local lost = {}
  for _, step in ipairs(case.steps) do
    if step[1] == "crash" or step[1] == "wipe" then lost[step[2]] = true end
  end
  return 2 * #keys.sorted(lost) < #case.members
end

-- Returns the steps, as a set of their original indices, whose fault no later step ends. The other
-- faults end when the scenario heals the network.
local function lasting_faults(case, step_faults)
  local active, rules, indices = {}, 0, {}
  for _, step in ipairs(expanded_steps(case, step_faults)) do
    local action = step[1]
    if schedule.IS_RULE[action] then
      rules = rules + 1
      active["rule " .. rules] = step.index
    elseif action == "clear" then
      for id = step[2] or 1, step[2] or rules do active["rule " .. id] = nil end
    elseif action == "pause" or action == "resume" then
      active["pause " .. step[2]] = action == "pause" and step.index or nil
    elseif action == "kill" or action == "wipe" or action == "restart" then
      active["kill " .. step[2]] = action ~= "restart" and step.index or nil
      active["pause " .. step[2]] = nil
    elseif action == "interface" or action == "crash" then
      -- Healing does not end these, so a member's last such step remains in effect.
      active[action .. " " .. step[2]] = step.index
    end
  end
  for _, key in ipairs(keys.sorted(active)) do indices[active[key]] = true end
  return indices
end

-- The network settings that describe the network itself. All others are faults.
local NOT_FAULTS = { "latency", "mtu", "buffer" }

-- Returns a copy of a case with only some of its steps, on a network without faults.
local function with_steps(case, is_kept)
  local copy = keys.copy(case)
  copy.steps, copy.net = {}, {}
  for _, name in ipairs(NOT_FAULTS) do copy.net[name] = case.net[name] end
  for _, step in ipairs(case.steps) do
    if is_kept(step) then table.insert(copy.steps, step) end
  end
  return copy
end

-- Tests whether a case passes without its faults. A condition may expect that a member is killed,
-- so the case may also pass with only its kills.
local function passes_without_faults(case, step_faults, run)
  local function is_workload(step)
    return not (step_faults[step.index] or schedule.is_fault(step))
  end
  local kills = {}
  for _, step in ipairs(expanded_steps(case, step_faults)) do
    if step[1] == "kill" or step[1] == "crash" then kills[step.index] = true end
  end
  local plain = with_steps(case, is_workload)
  local killing = with_steps(case, function(step) return is_workload(step) or kills[step.index] end)
  return not run(plain) or #killing.steps > #plain.steps and not run(killing)
end

-- ---- Outcomes -----------------------------------------------------------------------------------

--- Describes how the members of a run have ended.
---@param channels table<string, neap.Channel> each with the field `received`
---@return table outcome for same_failure.new_predicate
function same_failure.outcome(channels)
  local outcome = {}
  for _, name in ipairs(keys.sorted(channels)) do
    local channel, received = channels[name], {}
    local view = channel:is_open() and channel:view()
    for n, value in ipairs(channel.received) do received[n] = serialize.to_body(value) end
    outcome[name] = { received = received, view = view and view.members }
  end
  return outcome
end

local function sent_bodies(case)
  local bodies = {}
  for _, step in ipairs(case.steps) do
    local is_send = step[1] == "send" or step[1] == "send_encoded"
    if is_send and step[3] then bodies[serialize.to_body(step[3])] = true end
  end
  return bodies
end

local function sorted_text(list, is_kept)
  local kept = {}
  for _, item in ipairs(list) do kept[#kept + 1] = is_kept(item) and ("%q"):format(item) or nil end
  table.sort(kept)
  return table.concat(kept)
end

-- Tests whether each member of a reduced case has the view and the messages that it had in the
-- original run, apart from the members and sends that were removed.
local function is_same_outcome(case, outcome, original_case, original)
  local sent, sent_before = sent_bodies(case), sent_bodies(original_case)
  local function is_still_sent(body) return sent[body] or not sent_before[body] end
  local function describe(member)
    return sorted_text(member.received, is_still_sent) .. " in "
      .. (member.view and sorted_text(member.view, function(name) return outcome[name] end) or "-")
  end
  for _, name in ipairs(keys.sorted(outcome)) do
    if not original[name] or describe(outcome[name]) ~= describe(original[name]) then
      return false
    end
  end
  return true
end

-- ---- The predicate ------------------------------------------------------------------------------

--- Returns the test for shrink.case, or the reason why the case cannot be shrunk.
---@param case table the original case
---@param failure table Its failure. `signature` identifies it, and `outcome` is the result of
---  same_failure.outcome. `is_liveness` is true if something did not happen, and
---  `needs_fault_free_run` if the steps determine what should have happened.
---@param run fun(case:table):table|nil runs a case and returns its failure
---@return function|nil fails returns true if a reduced case fails in the same way
---@return string? reason
function same_failure.new_predicate(case, failure, run)
  if failure.is_in_condition then return nil, "the error is in the condition" end
  if failure.kind == "step" then return nil, "the step could then fail for another reason" end
  if failure.verdict and failure.verdict.status == "undecided" then
    return nil, "each attempt could take as long as this check"
  end
  -- A search numbers its steps only after the run, so their faults come from a repetition.
  local step_faults = failure.is_liveness and (run(case) or failure).step_faults or {}
  if failure.needs_fault_free_run and not passes_without_faults(case, step_faults, run) then
    return nil, "the case also fails without faults, so any of its steps may be needed"
  end
  local function is_same(other) return other and other.signature == failure.signature end
  local function fails_without_steps(candidate)
    return is_same(run(with_steps(candidate, function() return false end)))
  end
  local checks_members = (failure.kind == "always" or failure.kind == "never")
    and not fails_without_steps(case)
  local lasting = lasting_faults(case, step_faults)
  return function(candidate)
    if majority_survives(case) and not majority_survives(candidate) then return false end
    if failure.is_liveness and keys.unknown(lasting_faults(candidate, step_faults), lasting) then
      return false
    end
    local other = run(candidate)
    if not is_same(other) then return false end
    if checks_members and #candidate.members < #case.members then
      return not fails_without_steps(candidate)
    end
    return not failure.needs_fault_free_run
      or is_same_outcome(candidate, other.outcome, case, failure.outcome)
      and passes_without_faults(candidate, step_faults, run)
  end
end

return same_failure
