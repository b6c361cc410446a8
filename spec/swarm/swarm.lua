-- Randomized whole-stack testing in the simulator (Groce et al., "Swarm Testing", ISSTA 2012).
--
-- A seed determines a plan: group size, settings, workload and faults. A run has three phases:
--
--   1. Faults: members join and send while the network and faults.lua disrupt them.
--   2. Recovery: the network is reliable; all gaps must be repaired and all sends must return.
--   3. Verification: the oracle compares what was delivered with what was sent.
--
-- One fault can mask a bug that another would expose, so each is enabled in only some of the seeds.
-- The plan's random generators are independent of the simulator's. Changing the order in which
-- they are called changes the run that a seed produces.

local neap = require "neap"
local Scenario = require "swarm.scenario"
local random = require "support.random"
local faults = require "swarm.faults"

local swarm = {}

-- The default stack: lan with checker layers.
swarm.stack = "spec/fixtures/checked.lua"
-- The protocol stack for runs that include layers written in Lua.
swarm.lua_stack = "spec/fixtures/checked_lua.lua"
-- The protocol stack for runs that discard unicast connection state.
swarm.resets_stack = "spec/fixtures/checked_resets.lua"
-- The protocol stack for runs with state transfers.
swarm.state_stack = "spec/fixtures/checked_state.lua"

neap.layer "passing" {
  doc = "Passes on each message of a batch individually.",
  up = function(self, batch) for m in batch:each() do self:pass_up(m) end end,
  down = function(self, batch) for m in batch:each() do self:pass_down(m) end end,
}

neap.layer "counting" {
  doc = "Counts the messages received from each member.",
  attrs = { neap.counter { "seen", unit = "messages", doc = "Messages passed up." } },
  peer = function() return { seen = 0 } end,
  each_up = function(self, m, p)
    p.seen, self.seen = p.seen + 1, self.seen + 1
    self:pass_up(m)
  end,
}

local NAMES = { "ann", "bob", "cho", "dee", "eve", "fay", "gil", "hal" }

local Rng = {}
Rng.__index = Rng

local RESOLUTION = 1e9

local function new_rng(seed)
  local rng = setmetatable({ source = random.new(seed) }, Rng)
  for _ = 1, 8 do rng:real() end -- Adjacent seeds start with similar values; skip those.
  return rng
end

-- Returns a number in [0, 1).
function Rng:real() return self.source:below(RESOLUTION) / RESOLUTION end
function Rng:between(low, high) return low + math.floor(self:real() * (high - low + 1)) end
function Rng:chance(probability) return self:real() < probability end
function Rng:pick(list) return list[self:between(1, #list)] end

-- Faults and workload features. plan.has[feature] is true if the plan enables one.
local FEATURES = {
  "loss", "duplicate", "reorder", "jitter", "pauses", "crashes", "rsvp", "toggles", "unicasts",
  "oob", "from_callbacks", "slow_callbacks", "big", "small_windows", "late_joins", "leaves",
  "no_loopback", "low_bandwidth", "partitions", "changes", "restarts", "long_pauses",
  "small_packets", "small_inboxes", "stalled_callbacks", "callback_errors", "lua_layers",
  "extreme_settings", "group_changes", "expiries", "table_losses",
}

-- Further features that a run can enable, with the probabilities in swarm.probabilities. They are
-- chosen by separate random generators, so they do not affect a seed's other random choices.
local EXTRA_FEATURES = { "states", "crash_points", "third_party_xmit", "mixed_settings" }

-- Features that are enabled with a probability other than 0.5. table_losses discards unicast
-- connection state. It is kept rare because such runs allow only weaker checks of delivery.
local RARE = { table_losses = 0.15 }

local function network(has, rng)
  return {
    latency = rng:pick { "50us", "1ms", "1ms", "20ms" },
    jitter = has.jitter and rng:pick { "200us", "2ms", "15ms" } or "0ms",
    loss = has.loss and rng:pick { 0.01, 0.05, 0.1, 0.2 } or 0,
    duplicate = has.duplicate and rng:pick { 0.01, 0.1 } or 0,
    reorder = has.reorder and rng:pick { 0.01, 0.1, 0.3 } or 0,
    capacity = has.low_bandwidth and rng:pick { "2MB", "20MB" } or "0B",
    mtu = has.small_packets and rng:pick { 576, 1472 } or 65507,
  }
end

-- Chooses windows small enough to fill up, some of them smaller than one message.
local function small_windows(with, rng)
  with.nakack.window_bytes = rng:pick { "20KB", "100KB", "500KB" }
  with.nakack.window_messages = rng:pick { 16, 64, 1024 }
  with.unicast.window_bytes = rng:pick { "10KB", "100KB" }
  with.unicast.window_messages = rng:pick { 8, 64, 1024 }
  with.mfc = { max_credits = rng:pick { "10KB", "100KB", "1MB" } }
  with.ufc = { max_credits = rng:pick { "10KB", "100KB", "1MB" } }
  with.frag = { frag_size = rng:pick { "1KB", "8KB", "60KB" } }
end

-- Valid but unusual attribute values: { layer, attribute, values }.
local EXTREME_SETTINGS = {
  { "nakack", "gap_delay", { "0ms", "20ms", "tick" } },
  { "nakack", "announce_delay", { "0ms", "200ms" } },
  { "nakack", "ack_delay", { "0ms", "300ms" } },
  { "nakack", "xmit_interval", { "10ms", "3s" } },
  { "nakack", "resend_last_seqno_max_times", { 0, 1, 10 } },
  { "nakack", "resend_last_seqno_bytes", { "5KB" } },
  { "nakack", "use_mcast_xmit", { false } },
  { "nakack", "use_mcast_xmit_req", { true } },
  { "nakack", "max_xmit_req_size", { 64 } },
  { "unicast", "gap_delay", { "0ms", "50ms" } },
  { "unicast", "tail_delay", { "100us", "500ms" } },
  { "unicast", "ack_delay", { "0ms", "300ms" } },
  { "unicast", "ack_threshold", { 1, 1000 } },
  { "unicast", "max_xmit_req_size", { 1, 10 } },
  { "unicast", "first_seqno", { "4294967290", "9223372036854775800" } },
  { "unicast", "first_timestamp", { 4294967290 } },
  { "unicast", "stable_interval", { "10ms", "5s" } },
  { "unicast", "sync_min_interval", { "20ms" } },
  { "unicast", "max_buffered_early", { 0, 3 } },
  { "unicast", "conn_expiry_timeout", { "500ms" } },
  { "unicast", "first_conn_id", { 32760 } },
  { "stable", "interval", { "200ms" } },
  { "stable", "max_bytes", { "2KB" } },
  { "stable", "min_interval", { "1ms", "1s" } },
  { "gms", "use_delta_views", { false } },
  { "gms", "name_timeout", { "0ms", "2s" } },
  { "gms", "view_ack_collection_timeout", { "100ms" } },
  { "mfc", "min_threshold", { 0, 0.9 } },
  { "ufc", "min_threshold", { 0, 0.9 } },
  { "ufc", "max_block_time", { "100ms" } },
  { "rsvp", "resend", { "beacon", "payload", "off" } },
  { "rsvp", "resend_interval", { "100ms" } },
  { "rsvp", "max_pending", { 1, 8 } },
  { "gms", "view_ack", { "rsvp" } },
  { "ping", "linger", { "0ms", "200ms" } },
  { "fd_all", "interval", { "500ms" } },
}

local function extreme_settings(with, rng)
  for _ = 1, rng:between(1, 8) do
    local layer, attribute, values = unpack(rng:pick(EXTREME_SETTINGS))
    with[layer] = with[layer] or {}
    with[layer][attribute] = rng:pick(values)
  end
end

-- Chooses settings for the layers that only the state transfer stack has.
local function state_settings(with, rng)
  with.state_transfer = {
    hold_timeout = rng:pick { "500ms", "30s" }, drain_timeout = rng:pick { "200ms", "5s" },
    max_buffered_bytes = rng:pick { "2kB", "100kB", "8MB" },
    window_bytes = rng:pick { "1kB", "256kB" },
    chunk_size = rng:pick { "100B", "16kB" },
  }
  with.barrier = { max_buffered_bytes = rng:pick { "2kB", "8MB" },
    max_close_time = rng:pick { "1s", "60s" } }
end

--- The fraction of plans that have state transfers, crashes at specific protocol messages,
--- retransmission by members other than the sender, and different settings at each member.
--- These use separate generators, so changing a value does not shift the main random sequence.
swarm.probabilities = {
  states = 0.3, crash_points = 0.3, third_party_xmit = 0.2, mixed_settings = 0.2,
}

local function add_states(plan)
  local rng = new_rng(plan.seed + 0.5)
  local has = plan.has
  has.states = rng:chance(swarm.probabilities.states)
  if not has.states then return end
  plan.stack = swarm.state_stack
  -- Keep local delivery on, or a provider's state would lack its own multicasts.
  has.lua_layers, has.no_loopback = false, false
  state_settings(plan.with, rng)
end

local function add_crash_points(plan)
  plan.crash_rng = new_rng(plan.seed + 0.25)
  plan.has.crash_points = plan.crash_rng:chance(swarm.probabilities.crash_points)
  -- Use at least four members, so that two survive the crashes.
  if plan.has.crash_points then plan.count = math.max(plan.count, 4) end
end

-- Returns random stack overrides for the enabled features.
local function settings(has, rng)
  local with = { fd_all = { timeout = "12s", interval = "2s" } }
  with.nakack = { retransmission = rng:pick { "nak", "nak", "ack" } }
  with.unicast = {
    retransmission = rng:pick { "ack", "ack", "nak" }, sync = rng:pick { "timestamp", "handshake" },
  }
  with.rsvp = { timeout = rng:pick { "10s", "30s" } }
  if has.small_windows then small_windows(with, rng) end
  if has.extreme_settings then extreme_settings(with, rng) end
  return with
end

-- Sets plan.with_of[name] to the stack overrides of each member.
local function add_members(plan)
  local rng, has = new_rng(plan.seed + 0.75), plan.has
  has.third_party_xmit, has.mixed_settings = rng:chance(swarm.probabilities.third_party_xmit),
    rng:chance(swarm.probabilities.mixed_settings)
  plan.with_of = {}
  for _, name in ipairs(NAMES) do
    local with = has.mixed_settings and settings(has, rng) or plan.with
    if has.mixed_settings and has.states then state_settings(with, rng) end
    with.nakack.xmit_from_random_member = has.third_party_xmit
      and (not has.mixed_settings or rng:chance(0.6))
    plan.with_of[name] = with
  end
end

--- Returns the plan for a seed. A plan contains generator state and can be run only once.
function swarm.plan(seed)
  local rng = new_rng(seed)
  local plan = { seed = seed, has = {}, kinds = {} }
  for _, kind in ipairs(FEATURES) do
    plan.has[kind] = rng:chance(RARE[kind] or 0.5)
  end
  plan.count = rng:between(2, 8)
  plan.stack = plan.has.table_losses and swarm.resets_stack
    or plan.has.lua_layers and swarm.lua_stack or swarm.stack
  plan.net = network(plan.has, rng)
  plan.with = settings(plan.has, rng)
  plan.fault_seconds = 10
  plan.sends = rng:pick { 5, 20, 60, 150, 400 } -- Messages per member.
  -- Maximum time between a member's sends, in ms: a burst, or spread over the fault phase.
  plan.send_interval = rng:pick { 1, 10, plan.fault_seconds * 1800 / plan.sends }
  plan.rng = rng
  add_states(plan)
  add_crash_points(plan)
  add_members(plan)
  for _, kinds in ipairs { FEATURES, EXTRA_FEATURES } do
    for _, kind in ipairs(kinds) do
      if plan.has[kind] then plan.kinds[#plan.kinds + 1] = kind end
    end
  end
  return plan
end

--- Returns a one-line summary of a plan.
function swarm.describe(plan)
  return ("%d members, %d sends each, loss %g: %s"):format(
    plan.count, plan.sends, plan.net.loss, table.concat(plan.kinds, " "))
end

-- The run starts without loss so that the initial members discover each other. Neap cannot merge
-- subgroups of two or more members.
local DISCOVERY_SECONDS = 2

local RECOVERY_SECONDS = 120 -- Covers detection of the last crash and two stability rounds.

-- Maximum time between two faults of one kind, in ms. The default is 3000.
local MAX_INTERVAL_MS = { toggles = 300, crash_points = 1000 }

local function start_faults(scenario)
  local kinds = {
    "pauses", "crashes", "leaves", "toggles", "partitions", "changes", "long_pauses",
    "group_changes", "expiries", "table_losses", "states", "crash_points",
  }
  for _, kind in ipairs(kinds) do
    if scenario.plan.has[kind] then
      scenario.sim:spawn(function()
        local remaining_ms = scenario.plan.fault_seconds * 1000
        while remaining_ms > 0 do
          local interval = scenario.rng:between(1, MAX_INTERVAL_MS[kind] or 3000)
          scenario:sleep(interval)
          remaining_ms = remaining_ms - interval
          local list = scenario:alive()
          local name = #list > 0 and scenario.rng:pick(list)
          if name then faults[kind](scenario, name) end
        end
      end)
    end
  end
end

--- Runs a plan and returns the scenario, with any failures in scenario.oracle.violations.
--- The caller closes scenario.sim.
function swarm.run(plan)
  local net = plan.net
  local sim = neap.sim { seed = plan.seed, latency = net.latency, jitter = net.jitter,
    direct = plan.seed % 2 == 0 }
  local scenario = Scenario.new(plan, sim)
  sim:set { capacity = net.capacity, mtu = net.mtu .. "B" }
  for index = 1, plan.count do scenario.names[index] = NAMES[index] end
  for index = 1, plan.count do
    local late = plan.has.late_joins and index > 2 and plan.rng:chance(0.5)
    if late then
      local after = plan.rng:between(1, plan.fault_seconds * 700)
      sim:spawn(function()
        scenario:sleep(after)
        scenario:join_late(scenario.names[index])
      end)
    else
      scenario:join(scenario.names[index])
    end
  end
  start_faults(scenario)
  scenario:run(DISCOVERY_SECONDS)
  sim:set { loss = net.loss, duplicate = net.duplicate, reorder = net.reorder }
  scenario:run(plan.fault_seconds - DISCOVERY_SECONDS)
  scenario:clear_crash_points()
  scenario.recovering = true
  sim:set { loss = 0, duplicate = 0, reorder = 0, jitter = "0ms", capacity = 0 }
  sim:run(("%ds"):format(RECOVERY_SECONDS))
  sim:settle()
  if plan.has.states then scenario:check_final_transfers() end
  sim:run "10min" -- Let the connections to departed members expire.
  scenario:check_end()
  scenario.hash = sim:hash()
  scenario.time = sim:now()
  return scenario
end

--- Plans and runs one seed, then closes the simulation.
---@return string|nil failure the violations or the error raised; nil if the run passed
---@return table plan
---@return table|nil scenario statistics and `hash`; nil if the run raised an error
function swarm.try(seed)
  local plan = swarm.plan(seed)
  local ok, scenario = xpcall(function() return swarm.run(plan) end, debug.traceback)
  if not ok then return tostring(scenario), plan end
  local violations = scenario.oracle.violations
  scenario.sim:close()
  return #violations > 0 and table.concat(violations, "\n") or nil, plan, scenario
end

return swarm
