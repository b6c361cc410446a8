-- Prepares a failing case for the shrinker (shrink.lua), by replacing random network faults with
-- steps that each drop, duplicate or delay one message. runner.lua defines *case*.
--
-- With a setting such as loss = 0.1, the network draws a random number for each packet. When the
-- shrinker removes a step, other packets are sent, the faults hit other messages, and the failure
-- often disappears. This module therefore runs the case once more, reads from the packet log what
-- the network did, and adds a step with a fault rule for each affected message. The shrinker can
-- remove these steps one by one, and those that remain show the user which faults matter.

local keys = require "neap.base.keys"
local quantity = require "neap.base.quantity"
local runner = require "neap.scenario.runner"
local schedule = require "neap.sim.schedule"

-- A simulation allows 256 fault rules, and the case's own steps may need some of them.
local MAX_STEPS, LOG_PACKETS = 200, 20000
-- Delays are rounded to microseconds, so a message may be sent slightly earlier in the rerun. The
-- rule for a message is therefore added about this long before the message was sent.
local LEAD_NS = 10e3
local SETTINGS = { "loss", "loss_burst", "duplicate", "reorder", "jitter" }
-- These names are options of a rule, so a rule cannot match header fields that have them.
local IS_RESERVED = keys.set { "from", "to", "layer", "type", "body", "times", "probability", "by" }

local function without_faults(settings)
  local rest = keys.copy(settings)
  for _, name in ipairs(SETTINGS) do rest[name] = nil end
  return rest
end

local function microseconds(ns) return math.ceil(ns / 1e3) end

-- Returns a rule that hits `message` once. Fields such as seqnos change when the shrinker removes
-- earlier steps, so the rule normally names only the link, the layer and the type. It also names
-- the header's fields if the packet has several messages, which must be told apart.
local function new_rule(packet, message)
  local header = message.headers[1] or {}
  for _, other in ipairs(message.headers) do header = other.label and other or header end
  local rule = { from = packet.from, to = packet.to, layer = header.name, times = 1,
    type = header.label or header.type_name }
  for _, name in ipairs(packet.messages[2] and header.order or {}) do
    local value = header.fields[name]
    local is_scalar = type(value) == "number" or type(value) == "string"
    if is_scalar and not IS_RESERVED[name] then rule[name] = value end
  end
  return rule
end

-- Adds steps that repeat the random loss, duplication or delay of a packet. A packet that a fault
-- rule has dropped or modified needs none, because the case keeps that rule.
local function add_steps(steps, run, packet, with_delay)
  local latency = microseconds(quantity.ns(run.case.net.latency or runner.LATENCY))
  local delay = with_delay
    and microseconds(packet.arrives or 0) - microseconds(packet.sent) - latency or 0
  local action = packet.lost == "random loss" and "drop" or packet.duplicate and "duplicate"
    or delay > 0 and "delay"
  local at = math.floor((packet.sent - run.start) / LEAD_NS - 0.5) * LEAD_NS
  at = math.max(at, packet.sent < run.start and -run.start or 0)
  for _, message in ipairs(action and not packet.modified and packet.messages or {}) do
    local rule = new_rule(packet, message)
    rule.by = delay > 0 and ("%.10gms"):format(delay / 1e3) or nil
    -- The oldest matching rule fires first. A duplicated message can still be delayed, but a
    -- delayed one is not duplicated (csrc/sim/faults.c), so the rules for duplicates go first.
    local position = packet.duplicate and 1 or #steps + 1
    table.insert(steps, position, { action, rule, at = at, is_generated = true })
  end
end

--- Runs a failing case, and returns a list of replacements for its `net` and `steps`, in the order
--- in which the shrinker should try them. The list is empty if the network has no random faults, or
--- if they need more than MAX_STEPS steps.
return function(spec, case)
  local net, kept, changes = without_faults(case.net), keys.copy(case.steps), {}
  for index, step in ipairs(kept) do
    kept[index] = keys.copy(step)
    if step[1] == "net" then kept[index][2] = without_faults(step[2]) end
  end
  if keys.deep_equal({ net, kept }, { case.net, case.steps }) then return {} end
  local failure, run = runner.run_case(spec, case, { log = LOG_PACKETS })
  local log = failure and run.start and run.sim:log() or {}
  run.sim:close()
  -- Find the packets that a later packet on the same link has overtaken. The loop runs backwards,
  -- and `earliest` holds, by link, the first arrival among the packets that were sent later.
  local earliest, is_overtaken = {}, {}
  for index = #log, 1, -1 do
    local link, arrives = log[index].from .. " " .. tostring(log[index].to), log[index].arrives
    is_overtaken[index] = arrives and arrives > (earliest[link] or math.huge) or nil
    if arrives and not is_overtaken[index] then earliest[link] = arrives end
  end
  local reorders = next(is_overtaken) and true
  -- Jitter needs a step for every message and rarely matters, so the first replacement omits it. A
  -- second one includes it, but only if the run has reordered packets. Removing some of the delays
  -- reorders a link, and must not introduce that fault into a case whose links were FIFO.
  for _, with_jitter in ipairs { false, reorders } do
    local steps = {}
    for index, packet in ipairs(log) do
      local with_delay = with_jitter or is_overtaken[index] or reorders and packet.duplicate
      if packet.sent <= failure.at then add_steps(steps, run, packet, with_delay) end
      if #steps > MAX_STEPS then return changes end
    end
    for _, step in ipairs(kept) do table.insert(steps, step) end
    table.insert(changes, { net = net, steps = schedule.sort(steps) })
  end
  return changes
end
