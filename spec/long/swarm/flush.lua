-- Plans for swarm runs on the vsync and total stacks: make long WHAT=swarm STACKS=flush.
--
-- A plan starts from one of swarm.lua, and so has the same network faults, settings and workload
-- features. It adds the faults of flush_faults.lua and the checks of flush_scenario.lua. Groups are
-- smaller and send less, because the interesting states occur in view changes.

local FlushScenario = require "long.swarm.flush_scenario"
local Rng = require "long.swarm.rng"
local flush_faults = require "long.swarm.flush_faults"
local keys = require "neap.base.keys"
local swarm = require "long.swarm.swarm"

local flush = {}

-- The features that flush_faults.lua injects, each with its probability.
local FAULTS = {
  { "flush_points", 0.9 }, { "partial_crashes", 0.3 }, { "flushes", 0.4 },
  { "sequencer_changes", 0.35 }, { "local_layer_changes", 0.35 },
}

-- The features that can separate live members. Some runs have none of them, so that all survivors
-- must deliver the same multicasts.
local SEPARATING = { "partitions", "long_partitions", "lasting_partition", "merge_points", "pauses",
  "long_pauses", "false_exclusions", "interfaces" }

local function keep_connected(plan)
  for _, feature in ipairs(SEPARATING) do plan.has[feature] = false end
  for _, feature in ipairs { "loss", "low_bandwidth", "bottlenecks", "black_holes",
    "lossy_member" } do
    plan.has[feature] = false
  end
  plan.has.stalled_callbacks = plan.has.stalled_callbacks and not plan.has.small_inboxes
  plan.net.loss, plan.net.capacity, plan.net.bottleneck, plan.links = 0, "0B", 0, {}
end

-- Overrides the settings that swarm.plan has drawn.
local function adjust_settings(plan, rng)
  local seen = {}
  for _, name in ipairs(keys.sorted(plan.with_of)) do
    local with = plan.with_of[name]
    if not seen[with] then
      -- The short timeout can expire before two silent crashes have been detected.
      with.flush = { timeout = not plan.drops_packets and "10s" or rng:pick { "2s", "10s" } }
      with.state_transfer = with.state_transfer or {}
      with.state_transfer.mode = rng:pick(plan.state_modes)
    end
    seen[with] = true
  end
end

--- Returns the plan for a seed, for swarm.run.
function flush.plan(seed)
  local plan, rng = swarm.plan(seed + 1e6), Rng.new(seed + 0.125)
  local has, stack = plan.has, rng:pick { "vsync", "total" }
  plan.seed, plan.class = seed, FlushScenario
  plan.stack = ("spec/support/fixtures/checked_%s.lua"):format(stack)
  plan.map_stack, plan.idle_time = rng:chance(0.03) and stack or nil, "4min"
  for _, fault in ipairs(FAULTS) do
    local kind, probability = unpack(fault)
    has[kind] = rng:chance(probability)
    table.insert(plan.faults, { kind = kind, inject = flush_faults[kind] })
  end
  has.lua_layers, has.table_losses = false, false
  -- Without loopback, a provider's state would lack its own multicasts.
  has.states = has.states or rng:chance(0.05)
  has.no_loopback = has.no_loopback and not has.states
  if rng:chance(0.35) and not has.parity then keep_connected(plan) end
  plan.drops_packets = has.loss or has.low_bandwidth or has.bottlenecks or has.black_holes
    or has.lossy_member
    or has.small_inboxes and has.stalled_callbacks -- A full inbox can hold up a flush for long.
  plan.always_total = stack == "total" and not has.sequencer_changes
  -- A sequencer allows only the mode flush.
  plan.state_modes = (stack == "total" or has.sequencer_changes) and { "flush" }
    or { "flush", "applied", "barrier" }
  if plan.always_total then has.oob, has.no_loopback = false, false end
  plan.count = has.parity and 6 or rng:pick { 3, 4, 4, 4, 4, 5 }
  plan.sends = rng:pick { 5, 15, 25 }
  plan.fault_seconds = has.long_partitions and 50 or 20
  local spread = plan.fault_seconds * 1800 / plan.sends
  plan.send_interval = rng:pick { 10, spread, spread }
  adjust_settings(plan, rng)
  plan.kinds = { stack }
  for _, kind in ipairs(keys.sorted(has)) do
    if has[kind] then plan.kinds[#plan.kinds + 1] = kind end
  end
  return plan
end

return flush
