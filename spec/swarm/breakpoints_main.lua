-- halted: stories of the swarm, told once as they are and once through thousands of halts; they
-- have to be the same.
--
--     build/neap run spec/swarm/breakpoints_main.lua 1..20             stops of every kind
--     build/neap run spec/swarm/breakpoints_main.lua 1..20 steps       one thing at a time
--     build/neap run spec/swarm/breakpoints_main.lua 1..20 changes     and what is held is changed now and
--                            then: such stories go wrong, but nothing crashes and no belief breaks

local root = debug.getinfo(1, "S").source:match "^@(.*)spec/swarm/" or "./"
package.path = ("%slua/?.lua;%slua/?/init.lua;%sspec/?.lua;"):format(root, root, root)
  .. package.path
package.cpath = (os.getenv "NEAP_LIB" or root .. "build/lib") .. "/?.so;" .. package.cpath

local World = require "neap.runtime.world"
local random = require "support.random"
local swarm = require "swarm.swarm"

local first, last = (arg[1] or "1..10"):match "^(%d+)%.%.(%d+)$"
local mode = arg[2] or "stops"
local drive, halts = World.drive, 0

swarm.shares.deaths = 0 -- Deaths have stops of their own.

local STOPS = { { direction = "up", layer = "nakack" }, { direction = "down", layer = "unicast" },
  { timer = true }, { event = true }, { packet = "lost" }, { layer = "app" } }

local function edit(draw, sim, at, message)
  local header = message.headers[1 + draw:below(#message.headers)]
  local names = {}
  for _, name in ipairs(header and header.order or {}) do
    if type(header.fields[name]) == "number" then names[#names + 1] = name end
  end
  if #names == 0 then return end
  local name = names[1 + draw:below(#names)]
  pcall(sim.held_edit, sim, at,
    { [header.name] = { [name] = (header.fields[name] + draw:below(5) - 2) % 1000 } })
end

local function change(draw, sim)
  local held = sim:held()
  if not held or #held == 0 then return end
  local at = 1 + draw:below(#held)
  local acts = {
    function() sim:held_drop(at) end,
    function() sim:held_duplicate(at) end,
    function() sim:held_delay(at, 1 + draw:below(50) .. "ms") end,
    function() sim:held_edit(at, { body = ("z"):rep(draw:below(300)) }) end,
    function() edit(draw, sim, at, held[at]) end,
  }
  acts[1 + draw:below(#acts)]()
end

-- World.drive, which goes on whatever it halted at.
local function through(seed)
  local draw = random.new(seed)
  return function(world, goal, settle, finished)
    if mode ~= "steps" and not world.stops_are_set then
      world.stops_are_set = true
      for _, stop in ipairs(STOPS) do world.sim:stop_when(stop) end
    end
    while true do
      local how = mode == "steps" and { once = true } or nil
      local result = drive(world, goal, settle, finished, how)
      if result ~= "halt" then return result end
      halts = halts + 1
      if mode == "changes" and draw:below(40) == 0 then change(draw, world.sim) end
    end
  end
end

for seed = tonumber(first), tonumber(last) do
  local problem, _, once = swarm.try(seed)
  World.drive = through(seed)
  local _, _, again = swarm.try(seed)
  World.drive = drive
  if mode ~= "changes" and (problem or once.hash ~= again.hash) then
    io.write(("seed %d: %s\n"):format(seed, problem or "another story when it halts"))
    os.exit(1)
  end
end
io.write(("%s..%s, %s: %d halts\n"):format(first, last, mode, halts))
