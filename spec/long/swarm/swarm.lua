-- Randomized whole-stack testing in the simulator (Groce et al., "Swarm Testing", ISSTA 2012).
--
-- A seed determines a plan: group size, settings, workload and faults. A run has three phases:
--
--   1. Faults: members join and send while the network and faults.lua disrupt them.
--   2. Recovery: the network is reliable; the members must merge, all gaps must be repaired and all
--      sends must return. Some runs first keep a partition until the views have settled.
--   3. Verification: the oracle compares what was delivered with what was sent.
--
-- One fault can mask a bug that another would expose, so each is enabled in only some of the seeds.
-- The plan's random generators are independent of the simulator's. Changing the order in which
-- they are called changes the run that a seed produces.

local neap = require "neap"
local Scenario = require "long.swarm.scenario"
local Rng = require "long.swarm.rng"
local faults = require "long.swarm.faults"
local operations = require "long.swarm.operations"
local partitions = require "long.swarm.partitions"

local swarm = {}

-- The default stack: lan with checker layers.
swarm.stack = "spec/support/fixtures/checked.lua"
-- The protocol stack for runs that include layers written in Lua.
swarm.lua_stack = "spec/support/fixtures/checked_lua.lua"
-- The protocol stack for runs that discard unicast connection state.
swarm.resets_stack = "spec/support/fixtures/checked_resets.lua"
-- The protocol stack for runs with state transfers.
swarm.state_stack = "spec/support/fixtures/checked_state.lua"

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
--- The names of the members. A plan uses the first plan.count.
swarm.NAMES = NAMES

--- Returns the IP address of the member NAMES[index] in a plan that has `hosts`.
function swarm.address_of(index) return "10.0.0." .. index end

-- Timeouts of all members, in seconds.
local FAILURE_TIMEOUT, HEARTBEAT_INTERVAL = 12, 2
local MERGE_INTERVAL, MERGE_TIMEOUT, MERGE_BACKOFF = 10, 5, 20

-- Faults and workload features. plan.has[feature] is true if the plan enables one.
local FEATURES = {
  "loss", "duplicate", "reorder", "jitter", "pauses", "crashes", "rsvp", "toggles", "unicasts",
  "oob", "from_callbacks", "slow_callbacks", "big", "small_windows", "late_joins", "leaves",
  "no_loopback", "low_bandwidth", "partitions", "changes", "restarts", "long_pauses",
  "small_packets", "small_inboxes", "stalled_callbacks", "callback_errors", "lua_layers",
  "extreme_settings", "group_changes", "expiries", "table_losses", "long_partitions", "flapping",
  "lasting_partition", "bottlenecks", "link_mtus", "black_holes", "tcp_resets",
  "congestion_modes", "firewalls", "lost_notices", "false_exclusions", "interfaces",
}

-- Further features that a run can enable, with the probabilities in swarm.probabilities. They are
-- chosen by separate random generators, so they do not affect a seed's other random choices.
local EXTRA_FEATURES = { "states", "crash_points", "merge_points", "mixed_settings",
  "slow_links", "large_messages", "lossy_member", "parity", "operations", "unreliable",
  "ack_counts" }

-- Features that are enabled with a probability other than 0.5. table_losses discards unicast
-- connection state. It is kept rare because such runs allow only weaker checks of delivery.
local RARE = { table_losses = 0.15, lasting_partition = 0.3, low_bandwidth = 0.2, bottlenecks = 0.3,
  link_mtus = 0.3, black_holes = 0.15, firewalls = 0.2, false_exclusions = 0.3, interfaces = 0.2 }

local function network(has, rng)
  return {
    latency = rng:pick { "50us", "1ms", "1ms", "20ms" },
    jitter = has.jitter and rng:pick { "200us", "2ms", "15ms" } or "0ms",
    loss = has.loss and rng:pick { 0.01, 0.05, 0.1, 0.2 } or 0,
    duplicate = has.duplicate and rng:pick { 0.01, 0.1 } or 0,
    reorder = has.reorder and rng:pick { 0.01, 0.1, 0.3 } or 0,
    capacity = (has.low_bandwidth or has.bottlenecks) and rng:pick { "1MB", "20MB" } or "0B",
    bottleneck = has.bottlenecks and 1 or 0,
    queue = rng:pick { "16kB", "64kB", "256kB" },
    mtu = has.small_packets and rng:pick { "576B", "1472B", "1472B", "8972B" } or "65507B",
  }
end

-- Returns settings for each link. Some have a firewall, or a smaller MTU than the members assume.
local function link_settings(plan, rng)
  local function draw(enabled, values)
    return enabled and rng:chance(0.3) and rng:pick(values) or nil
  end
  local links = {}
  for from = 1, plan.count do
    for to = 1, plan.count do
      local hole = (from + to) % 3 == 0 and "multicast_black_hole" or "black_hole"
      links[#links + 1] = from ~= to and { from = NAMES[from], to = NAMES[to],
        mtu = draw(plan.has.link_mtus, { "548B", "1372B", "8972B" }),
        firewall = draw(plan.has.firewalls, { "drop_tcp", "reject_tcp", "drop_icmp" }),
        [hole] = draw(plan.has.black_holes, { "1252B", "1472B" }) } or nil
    end
  end
  return links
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
  { "nakack", "parity", { "on", "off" } },
  { "nakack", "max_xmit_req_size", { 64 } },
  { "unicast", "gap_delay", { "0ms", "50ms" } },
  { "unicast", "tail_delay", { "100us", "500ms" } },
  { "unicast", "ack_delay", { "0ms", "300ms" } },
  { "unicast", "ack_threshold", { 1, 1000 } },
  { "unicast", "first_seqno", { "4294967290", "9223372036854775800" } },
  { "unicast", "first_timestamp", { 4294967290 } },
  { "unicast", "stable_interval", { "10ms", "5s" } },
  { "unicast", "sync_min_interval", { "20ms" } },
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
--- merge_points, faults at the messages of a merge, is a fraction of those with long partitions.
--- The last four are those of add_bad_links and add_parity.
--- These use separate generators, so changing a value does not shift the main random sequence.
swarm.probabilities = { states = 0.3, crash_points = 0.3, merge_points = 0.6, mixed_settings = 0.2,
  slow_links = 0.25, large_messages = 0.2, lossy_member = 0.2, parity = 0.05 }

local function add_states(plan)
  local rng = Rng.new(plan.seed + 0.5)
  local has = plan.has
  has.states = rng:chance(swarm.probabilities.states)
  if not has.states then return end
  plan.stack = swarm.state_stack
  -- Keep local delivery on, or a provider's state would lack its own multicasts.
  has.lua_layers, has.no_loopback = false, false
  state_settings(plan.with, rng)
end

local function add_crash_points(plan)
  local rng = Rng.new(plan.seed + 0.25)
  plan.has.crash_points = rng:chance(swarm.probabilities.crash_points)
  plan.has.merge_points = plan.has.long_partitions and rng:chance(swarm.probabilities.merge_points)
  -- Use at least four members, so that two survive the crashes.
  if plan.has.crash_points then plan.count = math.max(plan.count, 4) end
end

-- Draws slow links, which stay slow after the faults, messages that take long to cross them, and a
-- member that loses many packets. A member is given as a fraction, since plan.count may change.
local function add_bad_links(plan)
  local rng, has = Rng.new(plan.seed + 0.625), plan.has
  for _, kind in ipairs { "slow_links", "large_messages", "lossy_member" } do
    has[kind] = rng:chance(swarm.probabilities[kind])
  end
  -- Large messages matter most on slow links.
  has.slow_links = has.slow_links or has.large_messages and rng:chance(0.5)
  plan.slow_links = { rate = rng:pick { 125e3, 125e3, 1250e3 },
    member = rng:chance(0.5) and rng:real() or nil } -- Without a member, all links are slow.
  plan.lossy_member = { loss = rng:pick { 0.3, 0.4, 0.5 }, member = rng:real() }
  -- The bytes of all large messages, as received by all members. This bounds the CPU time.
  plan.large_bytes = rng:pick { 4e6, 4e6, 12e6, 32e6 }
  if not has.parity then return end
  has.slow_links, has.large_messages = true, true
  plan.with.nakack.parity, plan.with.nakack.loss_tolerance = rng:pick { "auto", "on" }, 0.6
  plan.net.loss, plan.slow_links, plan.large_bytes = 0.2, { rate = 1250e3 }, 32e6
end

-- Repair by parity needs a backlog in a lossy group that stays together, which is rare by chance.
-- Such a plan keeps only a few of its other features.
local function add_parity(plan)
  local rng, has = Rng.new(plan.seed + 0.6875), plan.has
  has.parity = rng:chance(swarm.probabilities.parity)
  if not has.parity then return end
  for _, kind in ipairs(FEATURES) do has[kind] = has[kind] and rng:chance(0.3) end
  has.loss, has.small_packets, has.small_windows, has.congestion_modes = true, true, false, false
end

-- Returns random stack overrides for the enabled features.
local function settings(has, rng)
  local with = {
    fd_all = { timeout = FAILURE_TIMEOUT .. "s", interval = HEARTBEAT_INTERVAL .. "s" },
    merge = { max_interval = MERGE_INTERVAL .. "s", max_backoff = MERGE_BACKOFF .. "s" },
    gms = { merge_timeout = MERGE_TIMEOUT .. "s" },
  }
  with.nakack = { retransmission = rng:pick { "nak", "nak", "ack" } }
  with.unicast = {
    retransmission = rng:pick { "ack", "ack", "nak" }, sync = rng:pick { "timestamp", "handshake" },
  }
  with.rsvp = { timeout = rng:pick { "10s", "30s" } }
  if has.congestion_modes then
    for _, layer in ipairs { with.nakack, with.unicast } do
      local choice = rng:pick { { "auto", 0.6 }, { "auto", 0 }, { "off" } }
      layer.congestion, layer.loss_tolerance = unpack(choice)
    end
  end
  if has.small_windows then small_windows(with, rng) end
  if has.extreme_settings then extreme_settings(with, rng) end
  return with
end

-- Sets plan.with_of[name] to the stack overrides of each member.
local function add_members(plan)
  local rng, has = Rng.new(plan.seed + 0.75), plan.has
  has.mixed_settings = rng:chance(swarm.probabilities.mixed_settings)
  plan.with_of = {}
  for _, name in ipairs(NAMES) do
    local with = has.mixed_settings and settings(has, rng) or plan.with
    if has.mixed_settings and has.states then state_settings(with, rng) end
    plan.with_of[name] = with
  end
end

-- The features that start_faults injects repeatedly, with the function of that name in faults.lua.
local FAULTS = {
  "pauses", "crashes", "leaves", "toggles", "partitions", "changes", "long_pauses",
  "group_changes", "expiries", "table_losses", "states", "crash_points", "tcp_resets",
  "false_exclusions", "interfaces", "large_messages",
}

--- Returns the plan for a seed. A plan contains generator state and can be run only once.
function swarm.plan(seed)
  local rng = Rng.new(seed)
  local plan = { seed = seed, has = {}, kinds = {}, class = Scenario, faults = {},
    transport = "udp", lowest_layer = "udp", variants = {}, -- See transports.lua.
    map_stack = "state", state_modes = { "applied", "barrier" },
    idle_time = "10min" } -- Lets the connections to departed members expire.
  for _, kind in ipairs(FAULTS) do
    table.insert(plan.faults, { kind = kind, inject = faults[kind] })
  end
  for _, kind in ipairs(FEATURES) do
    plan.has[kind] = rng:chance(RARE[kind] or 0.5)
  end
  add_parity(plan)
  plan.has.partitions = plan.has.partitions or plan.has.long_partitions
  plan.count = rng:between(plan.has.parity and 6 or 2, 8)
  plan.stack = plan.has.table_losses and swarm.resets_stack
    or plan.has.lua_layers and swarm.lua_stack or swarm.stack
  plan.net = network(plan.has, rng)
  plan.with = settings(plan.has, rng)
  plan.failure_seconds = FAILURE_TIMEOUT
  plan.fault_seconds = plan.has.long_partitions and 70 or 10
  plan.sends = rng:pick { 5, 20, 60, 150, 400 } -- Messages per member.
  -- Without a limit, large groups with large messages would take most of the CPU time.
  if plan.has.big then plan.sends = math.min(plan.sends, math.floor(3600 / plan.count ^ 2)) end
  -- Maximum time between a member's sends, in ms: a burst, or spread over the fault phase.
  local spread = plan.fault_seconds * 1800 / plan.sends
  plan.send_interval = plan.has.long_partitions and spread or rng:pick { 1, 10, spread }
  plan.rng = rng
  plan.has.operations = Rng.new(seed + 0.875):chance(0.8)
  plan.has.unreliable = Rng.new(seed + 0.9375):chance(0.6)
  plan.has.ack_counts = Rng.new(seed + 0.953125):chance(0.4)
  add_states(plan)
  add_crash_points(plan)
  add_members(plan)
  add_bad_links(plan)
  plan.links = link_settings(plan, rng)
  -- The stack with Lua layers also drops messages, in its discard layer.
  plan.drops_packets = plan.has.loss or plan.has.low_bandwidth or plan.has.bottlenecks
    or plan.has.black_holes or plan.has.lua_layers or plan.has.lossy_member
  for _, kinds in ipairs { FEATURES, EXTRA_FEATURES } do
    for _, kind in ipairs(kinds) do
      if plan.has[kind] then plan.kinds[#plan.kinds + 1] = kind end
    end
  end
  return plan
end

--- Returns a one-line summary of a plan.
function swarm.describe(plan)
  return ("%s: %s"):format(table.concat({ plan.count .. " members", plan.sends .. " sends each",
    "loss " .. plan.net.loss, unpack(plan.variants) }, ", "), table.concat(plan.kinds, " "))
end

local RECOVERY_SECONDS = 120 -- Covers the slowest repairs and two stability rounds.
-- Time for the failure detector to notice a change of the network, verify it and report it.
local DETECTION_SECONDS = FAILURE_TIMEOUT + 4 * HEARTBEAT_INTERVAL
-- Time within which connected parts must merge, if no backoff is running.
local MERGE_SECONDS = 2 * MERGE_INTERVAL + MERGE_TIMEOUT
-- Time within which views must stop changing after the last fault. The member that should act on a
-- failure may be unreachable itself, which takes a second detection.
local SETTLE_SECONDS = 2 * DETECTION_SECONDS + MERGE_BACKOFF + MERGE_SECONDS

-- Maximum time between two faults of one kind, as a fraction of the fault phase (default 0.3).
local MAX_INTERVAL = { toggles = 0.03, crash_points = 0.1, partitions = 0.2, rotations = 0.02,
  replays = 0.03 }

local function start_faults(scenario)
  -- A member that is not told of its exclusion keeps its old view, which overlaps with the new one.
  scenario.notice_rule = scenario.plan.has.lost_notices
    and scenario.sim:drop { layer = "gms", type = "excluded" }
  for _, fault in ipairs(scenario.plan.faults) do
    local kind = fault.kind
    local max_ms = (MAX_INTERVAL[kind] or 0.3) * scenario.plan.fault_seconds * 1000
    scenario:spawn_fault(function()
      while scenario.plan.has[kind] and not scenario.recovering do
        scenario:sleep(scenario.rng:between(1, max_ms))
        local name = not scenario.recovering and scenario.rng:pick(scenario:alive())
        if name then fault.inject(scenario, name) end
      end
    end)
  end
end

-- Applies `values` to the links from and to one member, or to all links if `fraction` is nil.
local function set_links(scenario, fraction, values)
  local names = scenario.names
  local member = fraction and names[1 + math.floor(fraction * #names)]
  for _, from in ipairs(names) do
    for _, to in ipairs(names) do
      if from ~= to and (not member or from == member or to == member) then
        values.from, values.to = from, to
        scenario.sim:set(values)
      end
    end
  end
  return member or "all members"
end

local function start_bad_links(scenario)
  local has, slow, lossy = scenario.plan.has, scenario.plan.slow_links, scenario.plan.lossy_member
  if has.slow_links then
    local name = set_links(scenario, slow.member,
      { capacity = slow.rate .. "B", queue = "256kB", bottleneck = 0 })
    scenario:on_fault("slow links", ("%d B/s at %s"):format(slow.rate, name))
  end
  if has.lossy_member then
    local name = set_links(scenario, lossy.member, { loss = lossy.loss })
    scenario:on_fault("lossy members", ("%g at %s"):format(lossy.loss, name))
  end
end

-- Returns the seconds that a slow link may need for the run's messages, which extend the time
-- limits. It allows for each message to cross the link twice, since a flush may forward it.
local function transmission_seconds(scenario)
  local plan = scenario.plan
  if not plan.has.slow_links then return 0 end
  local mean_size = plan.has.big and 7000 or 700 -- See Scenario:size.
  local bytes = plan.count * plan.sends * mean_size + scenario.large_bytes / plan.count
  return math.ceil(2 * bytes / plan.slow_links.rate)
end

-- Makes the network reliable, and waits for the pauses, cuts and restarts that are under way.
local function end_faults(scenario)
  local sim = scenario.sim
  scenario:log "RECOVERY"
  scenario.recovering = true
  scenario:clear_crash_points()
  sim:set { loss = 0, duplicate = 0, reorder = 0, jitter = "0ms", capacity = 0 }
  if scenario.plan.has.lossy_member then
    set_links(scenario, scenario.plan.lossy_member.member, { loss = 0 })
  end
  for _, link in ipairs(scenario.plan.links) do
    sim:set { from = link.from, to = link.to, black_hole = 0, multicast_black_hole = 0 }
    if scenario.plan.transport == "tcp" then
      sim:set { from = link.from, to = link.to, firewall = "none" }
    end
  end
  for _ = 1, 2 * RECOVERY_SECONDS + transmission_seconds(scenario) do
    if scenario.active_faults == 0 then return end
    scenario:run(1)
  end
  scenario.oracle:fail "liveness: a call of leave or set has not returned"
end

-- Keeps a partition until the views must have settled and all backoffs have ended, and heals it.
local function check_lasting_partition(scenario)
  local links, views, name_of = scenario:partition(), {}, {}
  scenario:count "partitions, lasting"
  -- The parts that remain after the exclusions may need more than one merge.
  scenario:run(SETTLE_SECONDS + MERGE_SECONDS + transmission_seconds(scenario))
  local settled = scenario.sim:now()
  scenario:run(MERGE_BACKOFF + MERGE_SECONDS)
  for _, name in ipairs(scenario:alive()) do
    local channel = scenario.channels[name]
    views[name], name_of[channel.address] = channel:view(), name
  end
  local problem = scenario.last_view_time > settled and "the views keep changing"
    or partitions.check_views(links, views, name_of)
  if problem then scenario.oracle:fail("partition: %s; %s", problem, partitions.describe(links)) end
  scenario:heal()
end

local function count_coverage(scenario)
  local counts = scenario.sim:counts()
  scenario:count("merges", scenario.oracle.merges)
  scenario:count("merges of overlapping views", scenario.oracle.overlapping_merges)
  scenario:count("packets with IP fragmentation", counts.fragmented)
  for cause, count in pairs(counts.lost) do scenario:count("packets lost, " .. cause, count) end
  scenario:count("congestion = " .. (scenario.plan.with_of.ann.nakack.congestion or "auto"))
  for _, variant in ipairs(scenario.plan.variants) do scenario:count(variant) end
  if scenario.plan.has.firewalls then scenario:count "firewalls" end
  if scenario.plan.has.bottlenecks then
    scenario:count("packets lost at a shared bottleneck", counts.lost["link queue full"])
  end
end

--- Runs a plan and returns the scenario, with any failures in scenario.oracle.violations.
--- The caller closes scenario.sim.
function swarm.run(plan)
  local sim = neap.sim { seed = plan.seed, direct = plan.seed % 2 == 0, log = plan.log }
  local scenario = plan.class.new(plan, sim)
  -- The simulator numbers the hosts in the order in which it hears of them.
  for index = 1, plan.hosts and plan.count or 0 do sim:interface(NAMES[index]) end
  if plan.prepare then plan.prepare(scenario) end
  sim:set(plan.net)
  for _, link in ipairs(plan.links) do sim:set(link) end
  scenario.names = { unpack(NAMES, 1, plan.count) }
  start_bad_links(scenario)
  for index, name in ipairs(scenario.names) do
    if plan.has.late_joins and index > 2 and plan.rng:chance(0.5) then
      scenario:spawn_fault(function()
        scenario:sleep(plan.rng:between(1, plan.fault_seconds * 700))
        scenario:join(name)
      end)
    else
      scenario:join(name)
    end
  end
  start_faults(scenario)
  if plan.has.operations then operations.start(scenario) end
  scenario:run(plan.fault_seconds)
  end_faults(scenario)
  if scenario.notice_rule then sim:clear(scenario.notice_rule) end
  scenario.faults_ended = true
  if plan.has.lasting_partition then check_lasting_partition(scenario) end
  local limit = (plan.has.lasting_partition and MERGE_SECONDS or SETTLE_SECONDS)
    + transmission_seconds(scenario)
  local recovery_seconds = RECOVERY_SECONDS + transmission_seconds(scenario)
  local healed = sim:now()
  scenario:run(recovery_seconds)
  if not scenario:common_view() then
    scenario.oracle:fail("merge: no common view %d s after the last fault", recovery_seconds)
  end
  sim:settle()
  if plan.map_stack then scenario:check_maps() end
  if plan.has.states then scenario:check_final_transfers() end
  sim:run(plan.idle_time)
  local elapsed = (scenario.last_view_time - healed) / 1e9
  if elapsed > limit then
    scenario.oracle:fail("merge: a view changed %.0f s after the last fault; the limit is %d s",
      elapsed, limit)
  end
  scenario:check_end()
  scenario.hash = sim:hash()
  count_coverage(scenario)
  return scenario
end

--- Plans and runs one seed, then closes the simulation.
---@param verbose? boolean print the faults, views and warnings
---@param planner? function returns the plan for a seed (default: swarm.plan)
---@return string|nil failure the violations or the error raised; nil if the run passed
---@return table plan
---@return table|nil scenario `coverage` and `hash`; nil if the run raised an error
function swarm.try(seed, verbose, planner)
  local plan = (planner or swarm.plan)(seed)
  plan.verbose = verbose
  local ok, scenario = xpcall(plan.run or swarm.run, debug.traceback, plan)
  if plan.key_file then os.remove(plan.key_file) end
  if not ok then return tostring(scenario), plan end
  local violations = scenario.oracle.violations
  scenario.sim:close()
  return #violations > 0 and table.concat(violations, "\n") or nil, plan, scenario
end

return swarm
