-- The properties of a point, which README.md states, and the verdict on a whole sweep.

local points = require "long.sweep.points"
local trials = require "long.sweep.trials"

local properties = {}

local MAX_COST, MIN_GOODPUT, MIN_EFFICIENT_PERCENT = 1.5, 0.7, 90
local MIN_TOLERANT_GOODPUT = 0.6
local MAX_RETRANSMISSIONS, MAX_FEEDBACK = 0.1, 0.05
local REPAIR_ROUND_TRIPS = 20
local ANNOUNCEMENT_INTERVAL = 0.5 -- `xmit_interval` in the shipped stacks.

local function repair_bound(point)
  return REPAIR_ROUND_TRIPS * points.round_trip(point) + ANNOUNCEMENT_INTERVAL
end

local function at_most(value, bound, unit)
  return value <= bound, ("%.3g %s, bound %.3g"):format(value, unit, bound)
end

--- The properties, in the order in which they are measured.
properties.NAMES = { "efficiency", "tolerated_loss", "repair_time", "outage_recovery",
  "no_needless_repair", "quiet_nak_mode", "delivery", "no_exclusion" }

-- A check gets a point and the results of its trials by name, which run when they are first read.
-- It returns whether the property holds and a description, or nothing where it does not apply.
local checks = {}

function checks.efficiency(point, results)
  if point.mbit == 0 then return end
  local result = results.saturation
  return result.goodput >= MIN_GOODPUT and result.cost <= MAX_COST,
    ("goodput %3.0f %%, cost %.2f, share %.2f")
      :format(100 * result.goodput, result.cost, result.share)
end

function checks.tolerated_loss(point, results)
  if point.mbit == 0 or point.senders > 1 or (point.tolerance or 0) <= point.loss then return end
  local goodput = results.saturation.goodput / (1 - point.loss / 100)
  return goodput >= MIN_TOLERANT_GOODPUT, ("%.0f %% of what the loss leaves"):format(100 * goodput)
end

function checks.repair_time(point, results)
  if point.loss == 0 then return end
  return at_most(results.lossy.delay, repair_bound(point), "s")
end

function checks.outage_recovery(point, results)
  if point.outage == 0 then return end
  local bound = repair_bound(point) + 2 * results.outages.backlog / points.capacity(point)
  return at_most(results.outages.seconds, bound, "s")
end

function checks.no_needless_repair(point, results)
  if point.cast == "raft" then return end
  return at_most(results.lossless.retransmissions, MAX_RETRANSMISSIONS, "per message")
end

function checks.quiet_nak_mode(point, results)
  if point.cast == "raft" or point.mode ~= "nak" then return end
  local holds, text = at_most(results.lossless.feedback, MAX_FEEDBACK, "packets per message")
  return holds, holds and text or text .. ", such as " .. results.lossless.example
end

-- Returns the names of the trials that have faults or full queues at a point.
local function stressful_trials(point)
  local names = { "lossy" }
  if point.mbit > 0 then table.insert(names, "saturation") end
  if point.outage > 0 then table.insert(names, "outages") end
  return names
end

function checks.delivery(point, results)
  for _, name in ipairs(stressful_trials(point)) do
    local missing, surplus = results[name].missing, results[name].surplus
    if missing > 0 then return false, ("%.0f B missing in the trial %s"):format(missing, name) end
    if surplus > 0 then return false, ("%.0f B too many in the trial %s"):format(surplus, name) end
  end
  return true, "complete"
end

function checks.no_exclusion(point, results)
  if point.cast == "raft" then return end
  for _, name in ipairs(stressful_trials(point)) do
    local exclusion = results[name].exclusion
    if exclusion then return false, ("%s in the trial %s"):format(exclusion, name) end
  end
  return true, "none"
end

--- Measures a point.
---@param names string[] the properties to check
---@param options table as for trials.saturation
---@return table[] verdicts `{ name, holds, text }` for each property that applies
function properties.measure(point, names, options)
  local results = setmetatable({}, { __index = function(results, trial)
    if options.verbose then print("Trial " .. trial) end
    results[trial] = trials[trial](point, options)
    return results[trial]
  end })
  local verdicts = {}
  for _, name in ipairs(names) do
    local holds, text = checks[name](point, results)
    if text then table.insert(verdicts, { name = name, holds = holds, text = text }) end
  end
  return verdicts
end

--- Judges a sweep. Efficiency counts only over all random networks; the rest must always hold.
---@param entries table[] `{ kind, name, verdicts }` for each point
---@return boolean passed
---@return string summary
function properties.judge(entries)
  local lines, total, random, efficient = {}, 0, 0, 0
  for _, entry in ipairs(entries) do
    total = total + #entry.verdicts
    for _, verdict in ipairs(entry.verdicts) do
      if verdict.name ~= "efficiency" and not verdict.holds then
        table.insert(lines, ("FAILED %s: %s\n  POINT=%s")
          :format(verdict.name, verdict.text, entry.name))
      elseif verdict.name == "efficiency" and entry.kind == "random" then
        random = random + 1
        if verdict.holds then efficient = efficient + 1 end
      end
    end
  end
  if total == 0 then return false, "sweep: no selected property applies to a selected point" end
  local passed = not lines[1] and 100 * efficient >= MIN_EFFICIENT_PERCENT * random
  if random > 0 then
    table.insert(lines, ("%d of %d random networks are efficient; %d %% must be.")
      :format(efficient, random, MIN_EFFICIENT_PERCENT))
  end
  table.insert(lines, ("The sweep has %s, with %d checks."):format(passed and "passed" or "FAILED",
    total))
  return passed, table.concat(lines, "\n")
end

return properties
