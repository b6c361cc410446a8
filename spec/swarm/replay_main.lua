-- kept_main: swarms, each kept and played again without its application, to the same hash.
--
--     neap run spec/swarm/replay_main.lua 1..1000

package.path = "spec/?.lua;" .. package.path

local neap = require "neap"
local replay = require "neap.sim.replay"
local swarm = require "swarm.swarm"

-- Entries of a swarm; nil and why there are none.
local function kept(seed)
  local plan, made, sim = swarm.plan(seed), neap.sim, nil
  plan.has.small_inboxes = false -- Set behind the back of everybody.
  neap.sim = function(options) -- luacheck: ignore
    options.record = true
    sim = made(options)
    return sim
  end
  local ok, problem = xpcall(swarm.run, debug.traceback, plan)
  neap.sim = made
  if not ok then return nil, problem end
  local entries = sim.world.recorder.entries
  sim:close()
  return entries
end

local from, to = (arg[1] or "1..100"):match "^(%d+)%.%.(%d+)$"
local failed = 0
for seed = tonumber(from), tonumber(to) do
  local entries, problem = kept(seed)
  if entries then
    local player = replay.open(entries)
    local ok, why = pcall(player.play, player)
    problem = not ok and why or not player.same and "another hash"
    player.sim:close()
  end
  if problem then
    failed = failed + 1
    print(("seed %d: %s"):format(seed, problem))
  end
end
print(("%d swarms kept and played again, %d failed"):format(to - from + 1, failed))
os.exit(failed == 0 and 0 or 1)
