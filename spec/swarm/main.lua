-- Runs swarm seeds: `make sim SEEDS=1..1000` or `make sim SEEDS=17`. Stops at the first failure and
-- prints the command that reproduces it. Every tenth seed runs twice to check determinism.

local root = debug.getinfo(1, "S").source:match "^@(.*)spec/swarm/" or "./"
package.path = ("%slua/?.lua;%slua/?/init.lua;%sspec/?.lua;"):format(root, root, root)
  .. package.path
package.cpath = (os.getenv "NEAP_LIB" or root .. "build/lib") .. "/?.so;" .. package.cpath

io.stdout:setvbuf "line" -- Show progress even when the output is redirected.

local swarm = require "swarm.swarm"

local first, last = (arg[1] or "1..20"):match "^(%d+)%.%.(%d+)$"
if not first then first, last = tonumber(arg[1]), tonumber(arg[1]) end
first, last = tonumber(first), tonumber(last)
if not first then
  io.stderr:write "swarm: expected a seed or a range of seeds such as 1..1000\n"
  os.exit(2)
end

local single_seed = first == last
local totals = { received = 0, time = 0, crashed = 0, point_crashes = 0, toggled = 0,
  group_sets = 0, tables_lost = 0, transfers_done = 0, transfers_failed = 0 }
local start_time = os.clock()
for seed = first, last do
  local failure, plan, scenario = swarm.try(seed)
  if failure then
    print(("seed %d failed: %s\n%s\nreproduce with: make sim SEEDS=%d"):format(
      seed, swarm.describe(plan), failure, seed))
    os.exit(1)
  end
  if seed % 10 == 0 and select(3, swarm.try(seed)).hash ~= scenario.hash then
    print(("seed %d failed: two runs differ\nreproduce with: make sim SEEDS=%d"):format(
      seed, seed))
    os.exit(1)
  end
  for key, total in pairs(totals) do -- any order: the totals are independent
    totals[key] = total + scenario[key]
  end
  if single_seed then print(swarm.describe(plan), scenario.hash) end
  if seed % 50 == 0 then
    print(("seeds up to %d passed (%.0f s)"):format(seed, os.clock() - start_time))
  end
end
print(("%d messages delivered in %d virtual seconds, %d crashes (%d at crash points)"):format(
  totals.received, totals.time / 1e9, totals.crashed, totals.point_crashes))
print(("%d mode switches, %d group-wide changes, %d connection resets"):format(
  totals.toggled, totals.group_sets, totals.tables_lost))
print(("%d state transfers completed, %d aborted"):format(
  totals.transfers_done, totals.transfers_failed))
print(("%d..%d passed in %.0f s of CPU time"):format(first, last, os.clock() - start_time))
