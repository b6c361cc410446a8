-- Runs the default fault search on shipped stacks, and prints the first failure of each.
--
--     make long WHAT=search STACKS="lan raft" SEEDS=1..200

local scenario = require "neap.scenario"

local names, range, jobs = arg[1], arg[2], tonumber(arg[3])
if names == "all" then names = io.popen("ls stacks/*.lua"):read "*a" end

local first, last = range:match "^(%d+)%.%.(%d+)$"
first = first or range:match "^%d+$" or error("SEEDS must be like 7 or 1..200, got " .. range, 0)
local seeds = {}
for seed = tonumber(first), tonumber(last or first) do table.insert(seeds, seed) end

local status = 0
for stack in names:gmatch "[^%s,]+" do
  local failure = scenario.try { stack, stack = stack, seeds = seeds, search = { jobs = jobs } }
  print(failure and "FAIL " .. failure.text or "ok   " .. stack)
  io.stdout:flush()
  if failure then status = 1 end
end
os.exit(status)
