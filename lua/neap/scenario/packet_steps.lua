-- Replaces the random faults of a case's network by steps that each hit one message.
--
-- The network draws its faults packet by packet, so removing any step changes which messages they
-- hit, and the shrinker gets stuck. Rules can be removed one by one, and tell what has happened.
-- The messages of all layers get steps, since the shrinker removes those that do not matter.

local keys = require "neap.base.keys"
local quantity = require "neap.base.quantity"
local runner = require "neap.scenario.runner"

local MAX_STEPS, LOG_PACKETS = 200, 20000
local LEAD_NS = 10e3 -- A rule precedes its message by about this, as rounded delays shift sends.
local SETTINGS = { "loss", "loss_burst", "duplicate", "reorder", "jitter" }
-- A rule cannot match a header field with one of these names.
local IS_RESERVED = keys.set { "from", "to", "layer", "type", "body", "times", "probability", "by" }

local function without_faults(settings)
  local rest = keys.copy(settings)
  for _, name in ipairs(SETTINGS) do rest[name] = nil end
  return rest
end

local function microseconds(ns) return math.ceil(ns / 1e3) end

-- Returns a rule for a message. Only one in a bundle is identified by its fields, because those
-- such as sequence numbers change when the shrinker removes earlier steps.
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
local function add_steps(steps, run, packet)
  local latency = microseconds(quantity.ns(run.case.net.latency or "1ms"))
  local delay = microseconds(packet.arrives or 0) - microseconds(packet.sent) - latency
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
  local net, kept, steps, order = without_faults(case.net), keys.copy(case.steps), {}, {}
  for index, step in ipairs(kept) do
    kept[index] = keys.copy(step)
    if step[1] == "net" then kept[index][2] = without_faults(step[2]) end
  end
  if keys.deep_equal({ net, kept }, { case.net, case.steps }) then return {} end
  local failure, run = runner.run_case(spec, case, { log = LOG_PACKETS })
  for _, packet in ipairs(failure and run.start and run.sim:log() or {}) do
    if packet.sent <= failure.at and #steps <= MAX_STEPS then add_steps(steps, run, packet) end
  end
  run.sim:close()
  if #steps > MAX_STEPS then return {} end
  for _, step in ipairs(kept) do table.insert(steps, step) end
  for index, step in ipairs(steps) do order[step] = index end
  table.sort(steps, function(a, b) return a.at < b.at or a.at == b.at and order[a] < order[b] end)
  local undelayed = {} -- Jitter delays every message, but rarely matters.
  for _, step in ipairs(steps) do
    if step[1] ~= "delay" or step.index then table.insert(undelayed, step) end
  end
  return { { net = net, steps = undelayed }, { net = net, steps = steps } }
end
