-- Simulated trials of stack:tune whose right outcome is known; see spec/README.md.

local Random = require "neap.sim.random"
local neap = require "neap"

local trials = {}

local NAMES = { "ann", "bob", "cho", "dee" }
local MS = 1e6

-- Starts members that each multicast their own numbers, and check those of the others.
local function start_group(seed, stack, count, on_message)
  local g = { sim = neap.sim { seed = seed, latency = "1ms", jitter = "300us" }, last = {},
    gaps = 0 }
  for index = 1, count do
    local name, last = NAMES[index], {}
    g[index], g.last[index] = assert(g.sim:join("trial", { stack = stack, name = name, on = {
      message = function(msg)
        local number = tonumber(msg.body)
        if number ~= (last[msg.from] or 0) + 1 then g.gaps = g.gaps + 1 end
        last[msg.from] = number
        if on_message then on_message(g[index]) end
      end } })), last
    g.sim:run "2s"
  end
  return g
end

--- Runs a trial of eight rows while the rate, the network and the handlers drift. The rows differ
--- only in a parameter that does nothing, except that handlers are `factor` times as slow under
--- one of them. The goal is the wait of synchronous sends.
---@return neap.Trial trial
---@return integer planted the number of that row
function trials.drifting(seed, factor)
  local random, drift = Random.new(seed), { rate = 1, work = 1, latency = 1 }
  local planted, values = random:between(1, 8), {}
  for row = 1, 8 do values[row] = 4095 + row end
  local function exponential() return -math.log((random:below(10000) + 0.5) / 10000) end
  local g = start_group(seed, "lan", 3, function(channel)
    local scale = channel.rsvp.max_pending == values[planted] and factor or 1
    neap.sleep(neap.duration(scale * drift.work * (4 + 2 * exponential()), "ms"))
  end)
  g.sim:set { loss = 0.005 }
  g.sim:spawn(function()
    while true do -- Each factor walks randomly by up to 10 % per second, between 0.4 and 2.5.
      for _, name in ipairs { "rate", "work", "latency" } do
        local step = math.exp(random:between(-100, 100) / 1000)
        drift[name] = math.max(0.4, math.min(drift[name] * step, 2.5))
      end
      g.sim:set { latency = neap.duration(0.1 * drift.latency * MS), jitter = "20us" }
      neap.sleep "1s"
    end
  end)
  g.sim:spawn(function()
    for number = 1, math.huge do
      neap.assert(g[1]:send(tostring(number), { rsvp = true }))
      neap.sleep(neap.duration(10 * exponential() / drift.rate, "ms"))
    end
  end)
  local trial
  g.sim:spawn(function()
    trial = neap.assert(g[2].stack:tune { { "rsvp.max_pending", values }, goal = "rsvp_latency",
      progress = false })
  end)
  repeat g.sim:run "1s" until trial
  assert(g.gaps == 0, "a message was lost or reordered")
  g.sim:close()
  return trial, planted
end

--- Runs a trial with slots of 100 ms, in which one member calls another at random times. The rows
--- differ only in a parameter that does nothing, except that the 3 % of the calls that are slow
--- take `factor` times as long under row 2.
---@param seed integer
---@param options table `rows`, `rounds`, `goal`, `calls` per slot, `loss` and `factor`
---@return neap.Trial
function trials.calling(seed, options)
  local random, g, values = Random.new(seed), start_group(seed, "lan", 2), {}
  for row = 2, options.rows do values[row - 1] = 5000 + row end
  local function exponential() return -math.log((random:below(10000) + 0.5) / 10000) end
  g[2]:serve("post", function()
    local scale = 1
    if random:chance(0.03) then
      scale = 10 * (g[2].rsvp.max_pending == values[1] and options.factor or 1)
    end
    neap.sleep(neap.duration(scale * (1 + exponential()), "ms"))
  end)
  g.sim:set { loss = options.loss }
  local function call() g[1]:call("bob", "post", "x") end
  g.sim:spawn(function()
    while true do
      neap.spawn(call)
      neap.sleep(neap.duration(100 * exponential() / options.calls, "ms"))
    end
  end)
  g.sim:run "300ms"
  local trial
  g.sim:spawn(function()
    trial = neap.assert(g[1].stack:tune { { "rsvp.max_pending", values }, goal = options.goal,
      rounds = options.rounds, slot = "100ms", progress = false })
  end)
  repeat g.sim:run "250ms" until trial
  g.sim:close()
  return trial
end

local function settings_of(channel)
  return ("%s %s %s %s\n%s"):format(channel.nakack.retransmission, channel.unicast.retransmission,
    channel.stable.interval, channel.rsvp.ack_on, channel.stack:show())
end

local FAULTS = { "kill", "isolate", "split", "mute", "pause" }

-- Applies a fault to the requester, which is g[index].
local function apply_fault(g, fault, index, random)
  local name, others = NAMES[index], {}
  for _, other in ipairs(NAMES) do others[#others + 1] = other ~= name and other or nil end
  if fault == "kill" then
    g.sim:kill(name, { silent = random:chance(0.5) })
  elseif fault == "pause" then
    g.sim:pause(name)
  elseif fault == "mute" then
    for _, other in ipairs(others) do g.sim:cut { from = name, to = other } end
  else
    local side = { name, fault == "split" and table.remove(others, random:between(1, 3)) or nil }
    g.sim:partition(side, others)
  end
end

--- Starts a trial under load, and kills or cuts off its requester after a random number of the
--- trial's own requests and replies. Raises an error unless all members then have the settings that
--- they began with: after 30 s, and again when the group has merged.
function trials.interrupted(seed, stack)
  local random, g = Random.new(seed), start_group(seed, stack, #NAMES)
  g[random:between(1, 4)].stable.interval = "7s" -- Each member must get its own value back.
  g.sim:set { loss = random:pick { 0, 0.02, 0.1 } }
  local index, fault, before = random:between(1, 4), random:pick(FAULTS), {}
  local requester = g[index]
  for number, channel in ipairs(g) do
    before[number] = settings_of(channel)
    g.sim:spawn(function()
      for count = 1, math.huge do
        if not channel:send(tostring(count)) then return end
        neap.sleep "40ms"
      end
    end)
  end
  -- A trial of 9 rows and 2 rounds has 38 calls. The fault strikes within 3 ms of one of them.
  local calls_left, call, is_due = random:between(1, 38), requester.call, false
  rawset(requester, "call", function(...)
    calls_left = calls_left - 1
    is_due = is_due or calls_left == 0
    return call(...)
  end)
  g.sim:spawn(function()
    requester.stack:tune { "nakack.retransmission", "unicast.retransmission",
      { "stable.interval", { "1s", "200ms" } }, { "x", { { "a", ["rsvp.ack_on"] = "reception" } } },
      rounds = 2, slot = "200ms", progress = false }
    is_due = true
  end)
  assert(g.sim:run_until(function() return is_due end))
  g.sim:run(neap.duration(random:below(3000), "us"))
  assert(g.gaps == 0, "the trial has lost or reordered a message")
  apply_fault(g, fault, index, random)
  local function check(when)
    for number, channel in ipairs(g) do
      local now = channel:is_open() and settings_of(channel)
      assert(now == before[number] or number == index and fault == "kill",
        ("%s %s, %s has\n%s\nand not\n%s"):format(when, fault, channel.name, now, before[number]))
    end
  end
  g.sim:run "30s"
  check "30 s after"
  if fault == "pause" then g.sim:resume(requester) end
  g.sim:heal()
  g.sim:run "40s"
  check "after the end of"
  assert(not g.sim:violations()[1], g.sim:violations()[1])
  g.sim:close()
end

return trials
