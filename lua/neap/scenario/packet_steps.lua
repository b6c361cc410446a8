-- Replaces the random faults of a case's network by steps that each hit one message.
--
-- The network draws its faults packet by packet, so removing any step changes which messages they
-- hit, and the shrinker gets stuck. Rules can be removed one by one, and tell what has happened.
-- The messages of all layers get steps, since the shrinker removes those that do not matter.

local keys = require "neap.base.keys"
local quantity = require "neap.base.quantity"
local runner = require "neap.scenario.runner"
local schedule = require "neap.sim.schedule"

local MAX_STEPS, LOG_PACKETS = 200, 20000 -- A simulation allows only a few more rules.
-- Delays are rounded to microseconds, so a message may be sent slightly earlier in the rerun. Its
-- rule starts this much before it.
local LEAD_NS = 10e3
local SETTINGS = { "loss", "loss_burst", "duplicate", "reorder", "jitter" }
-- A rule cannot match a header field with one of these names.
local IS_RESERVED = keys.set { "from", "to", "layer", "type", "body", "times", "probability", "by" }

local function without_faults(settings)
  local rest = keys.copy(settings)
  for _, name in ipairs(SETTINGS) do rest[name] = nil end
  return rest
end

local function microseconds(ns) return math.ceil(ns / 1e3) end

-- Returns a rule for a message. It matches fields only if the packet has several messages, because
-- seqnos change when earlier steps are removed.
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

-- Adds the steps that repeat what the network, and not a rule, has done to a packet.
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
    -- The rule for a copy must precede the one that delays its original.
    local position = packet.duplicate and 1 or #steps + 1
    table.insert(steps, position, { action, rule, at = at, is_generated = true })
  end
end

--- Runs a failing case, and returns changes that the shrinker should try in this order. Each has
--- `net` and `steps`. There are none if the network has no random faults, or too many.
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
  local earliest, is_overtaken = {}, {} -- By link, the first arrival of the later packets.
  for index = #log, 1, -1 do
    local link, arrives = log[index].from .. " " .. tostring(log[index].to), log[index].arrives
    is_overtaken[index] = arrives and arrives > (earliest[link] or math.huge) or nil
    if arrives and not is_overtaken[index] then earliest[link] = arrives end
  end
  local reorders = next(is_overtaken) and true
  -- Jitter needs a step for each message, and rarely matters. Removing some of these steps reorders
  -- the link, which would not explain a failure on FIFO links.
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
