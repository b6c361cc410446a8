-- Checks that breakpoints do not change a run. Each swarm seed runs once normally and once with
-- thousands of interruptions, and the hashes must match.
--
--     neap run spec/long/swarm/breakpoints_main.lua 1..20 [MODE]
--
--     stops     set breakpoints of every kind (default)
--     steps     single-step through the run
--     changes   also modify held messages at random; guarantees may then be violated, so this
--               checks only that the process does not crash or fail a C assertion

package.path = "spec/?.lua;" .. package.path

local World = require "neap.runtime.world"
local random = require "support.random"
local sim_world = require "neap.sim.world"
local swarm = require "long.swarm.swarm"

local first, last = (arg[1] or "1..10"):match "^(%d+)%.%.(%d+)$"
local mode = arg[2] or "stops"
local drive, halts = World.drive, 0

-- Disable the swarm faults that strike at a chosen message. Those faults use breakpoints,
-- which would interfere with those of this test.
swarm.probabilities.crash_points, swarm.probabilities.merge_points = 0, 0

local BREAKPOINTS = { { direction = "up", layer = "nakack" },
  { direction = "down", layer = "unicast" },
  { timer = true }, { event = true }, { packet = "lost" }, { layer = "app" } }

local function edit(rng, sim, at, message)
  local header = message.headers[1 + rng:below(#message.headers)]
  local names = {}
  for _, name in ipairs(header and header.order or {}) do
    if type(header.fields[name]) == "number" then names[#names + 1] = name end
  end
  if #names == 0 then return end
  local name = names[1 + rng:below(#names)]
  pcall(sim.held_edit, sim, at,
    { [header.name] = { [name] = (header.fields[name] + rng:below(5) - 2) % 1000 } })
end

local function change(rng, sim)
  local held = sim:held()
  if not held or #held == 0 then return end
  local at = 1 + rng:below(#held)
  local actions = {
    function() sim:held_drop(at) end,
    function() sim:held_duplicate(at) end,
    function() sim:held_delay(at, 1 + rng:below(50) .. "ms") end,
    function() sim:held_edit(at, { body = ("z"):rep(rng:below(300)) }) end,
    function() edit(rng, sim, at, held[at]) end,
  }
  actions[1 + rng:below(#actions)]()
end

-- Returns a replacement for World.drive that resumes after every breakpoint.
local function resuming_drive(seed)
  local rng = random.new(seed)
  return function(world, goal, settle, finished)
    if mode ~= "steps" and not world.stops_are_set then
      world.stops_are_set = true
      for _, stop in ipairs(BREAKPOINTS) do world.sim:stop_when(stop) end
    end
    while true do
      local how = mode == "steps" and { once = true } or nil
      local result = drive(world, goal, settle, finished, how)
      if result ~= "halt" then return result end
      halts = halts + 1
      if mode == "changes" and rng:below(40) == 0 then change(rng, world.sim) end
    end
  end
end

for seed = tonumber(first), tonumber(last) do
  local failure, _, once = swarm.try(seed)
  World.drive = resuming_drive(seed)
  local _, _, interrupted = swarm.try(seed)
  World.drive = drive
  if mode ~= "changes" and (failure or once.hash ~= interrupted.hash) then
    io.write(("seed %d: %s\n"):format(seed, failure or "breakpoints changed the hash"))
    os.exit(1)
  end
end
if mode == "changes" then
  sim_world.close_all()
  sim_world.unread_violation = nil
end
io.write(("%s..%s, %s: %d halts\n"):format(first, last, mode, halts))
