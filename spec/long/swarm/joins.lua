-- Short swarm runs in which coordinators crash during joins: make long WHAT=swarm STACKS=joins.
--
-- A small group forms. Then up to three members join, while the coordinator's membership messages
-- reach only a random subset. It crashes soon after it has sent the view, and sometimes its
-- successor does the same. Members are busiest just after each view, when they disagree about it.

local FlushScenario = require "long.swarm.flush_scenario"
local Rng = require "long.swarm.rng"
local Scenario = require "long.swarm.scenario"
local calls = require "long.swarm.calls"
local keys = require "neap.base.keys"
local neap = require "neap"
local operations = require "long.swarm.operations"
local swarm = require "long.swarm.swarm"

local joins = {}

-- `fixture` is the stack with checkers, and `edit` changes its transport.
local STACKS = {
  { name = "lan", fixture = "checked" },
  { name = "state", fixture = "checked_state", modes = { "applied", "barrier" } },
  { name = "tcp", fixture = "checked_state", modes = { "applied", "barrier" }, edit = "over_tcp" },
  { name = "secure", fixture = "checked_state", modes = { "applied", "barrier" },
    edit = "encrypted" },
  { name = "vsync", fixture = "checked_vsync", modes = { "flush", "applied", "barrier" },
    class = FlushScenario },
  { name = "total", fixture = "checked_total", modes = { "flush" }, class = FlushScenario },
}

local FEATURES = { { "loss", 0.3 }, { "jitter", 0.5 }, { "states", 0.7 }, { "oob", 0.3 },
  { "slow_callbacks", 0.5 }, { "from_callbacks", 0.2 }, { "fragments", 0.3 },
  { "second_crash", 0.3 }, { "operations", 0.8 }, { "lagging_joiner", 0.3 } }

local MAX_WAIT_SECONDS = 150 -- Covers two failure detections and a merge with backoff.

local function describe_stack(stack)
  stack.description = stack.description or neap.stack(function(s)
    return s.extend(("spec/support/fixtures/%s.lua"):format(stack.fixture),
      { stack.edit and s[stack.edit] {} })
  end)
  return stack.description
end

-- Runs until `condition` holds, or records a violation.
local function await(scenario, what, condition)
  for _ = 1, 2 * MAX_WAIT_SECONDS do
    if condition() then return end
    scenario:run(0.5)
  end
  scenario.oracle:fail("liveness: waited %d s for %s", MAX_WAIT_SECONDS, what)
end

-- Calls f(scenario, name) after one of the delays, in ms, if the member then has a view.
local function start_soon(scenario, name, delays, f)
  scenario:spawn_fault(function()
    scenario:sleep(scenario.rng:pick(delays))
    if scenario:is_alive(name) and scenario.channels[name]:view() then f(scenario, name) end
  end)
end

local function fetch(scenario, name)
  if scenario:fetch(name, { timeout = 0 }) then scenario:count "joins with state" end
end

local function on_view(scenario, name)
  if not scenario.is_joining then return end
  local rng, plan = scenario.rng, scenario.plan
  for _ = 1, 2 do
    start_soon(scenario, name, { 0, 0, 1, 10, 300 },
      rng:chance(0.8) and scenario.send or operations.flush_sent)
  end
  if plan.has.operations and rng:chance(0.6) then
    start_soon(scenario, name, { 0, 0, 10 }, rng:chance(0.9) and calls.call or operations.inspect)
  end
  -- The members of a FlushScenario fetch the state by themselves.
  local is_first = #scenario.oracle.members[scenario.addresses[name]].views == 1
  if is_first and plan.has.states and plan.class == Scenario and rng:chance(0.8) then
    start_soon(scenario, name, { 0, 5, 50 }, fetch)
  end
end

-- Withholds the next view that a member sends from some others, and crashes it soon afterwards.
local function crash_at_next_view(scenario, name)
  local rng, sim, plan = scenario.rng, scenario.sim, scenario.plan
  local layer, delay = rng:pick { "gms", "gms", false }, rng:pick { 0.001, 1, 5, 5, 50, 2500 }
  local id = sim:stop_when { member = name, header = "gms", type = "view", layer = plan.transport,
    direction = "down" }
  scenario.breakpoints[id] = function()
    sim:stop_clear(id)
    for _, other in ipairs(scenario.names) do
      if other ~= name and rng:chance(0.5) then
        scenario:on_fault("views withheld", ("from %s to %s"):format(name, other))
        sim:drop { from = name, to = other, layer = layer or nil }
      end
    end
    scenario:spawn_fault(function()
      scenario:sleep(delay)
      scenario:count "kills of coordinators"
      scenario:crash(name)
    end)
  end
end

local function run(plan)
  local sim, rng = neap.sim { seed = plan.seed, latency = plan.net.latency }, plan.rng
  local scenario = plan.class.new(plan, sim)
  local function is_calm() return scenario.active_faults == 0 and scenario:common_view() end
  scenario.names = { unpack(swarm.NAMES, 1, plan.count) }
  for index = 1, plan.founders do scenario:join(scenario.names[index]) end
  await(scenario, "the first common view", is_calm)
  local members = scenario:common_view().members
  sim:set(plan.net)
  if plan.has.lagging_joiner then -- Its state then contains multicasts that it has not received.
    sim:delay { from = members[#members], to = scenario.names[plan.count], layer = "nakack",
      by = "700ms" }
  end
  scenario.is_joining = true
  for _, name in ipairs(members) do start_soon(scenario, name, { 0, 2, 20 }, scenario.send) end
  if plan.has.operations then operations.spawn(scenario, calls.call) end
  for index = plan.founders + 1, plan.count do
    scenario:spawn_fault(function()
      scenario:sleep(rng:pick { 0, 0, 2, 60, 1000 })
      scenario:join(scenario.names[index])
    end)
  end
  for rank = 1, plan.crashes do crash_at_next_view(scenario, members[rank]) end
  await(scenario, "the first crash", function() return scenario.crashed > 0 end)
  scenario:run(3)
  sim:set { loss = 0 }
  await(scenario, "a common view and the end of all operations", is_calm)
  scenario.is_joining, scenario.recovering = false, true
  sim:settle()
  scenario:check_end()
  scenario:count(plan.variants[1])
  scenario.hash = sim:hash()
  return scenario
end

--- Returns the plan for a seed, for swarm.try.
function joins.plan(seed)
  local rng, stack, has = Rng.new(seed + 6e6), STACKS[seed % #STACKS + 1], {}
  for _, feature in ipairs(FEATURES) do has[feature[1]] = rng:chance(feature[2]) or nil end
  has.rsvp, has.unicasts, has.states = true, true, stack.modes and has.states
  has.unreliable = Rng.new(seed + 7e6):chance(0.5) or nil
  if stack.name == "total" then has.oob = nil end
  local plan = { seed = seed, rng = rng, has = has, kinds = keys.sorted(has), run = run,
    on_view = on_view, class = stack.class or Scenario, stack = describe_stack(stack),
    variants = { "stack " .. stack.name }, transport = stack.name == "tcp" and "tcp" or "udp",
    always_total = stack.name == "total", state_modes = stack.modes, drops_packets = true,
    sends = 1, send_interval = 1, rsvp_probability = 0.7, with_of = {},
    crashes = has.second_crash and 2 or 1 }
  plan.founders = plan.crashes + rng:pick { 1, 2, 2, 2 }
  plan.count = plan.founders + rng:pick { 1, 1, 1, 2, 2, 3 }
  plan.net = { latency = rng:pick { "50us", "1ms", "1ms", "20ms" },
    jitter = has.jitter and "2ms" or "0ms", loss = has.loss and rng:pick { 0.02, 0.1 } or 0 }
  plan.with = {
    nakack = { retransmission = rng:pick { "nak", "nak", "ack" } },
    unicast = { retransmission = rng:pick { "ack", "ack", "nak" } },
    rsvp = { timeout = "1min" },
    frag = has.fragments and { frag_size = "1KB" } or nil,
    state_transfer = stack.modes and { mode = rng:pick(stack.modes) },
  }
  for _, name in ipairs(swarm.NAMES) do plan.with_of[name] = plan.with end
  return plan
end

return joins
