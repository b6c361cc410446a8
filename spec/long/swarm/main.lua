-- Runs swarm seeds.
--
--     neap run spec/long/swarm/main.lua FIRST..LAST [--jobs=N] [--stacks=NAME]
--     neap run spec/long/swarm/main.lua SEED [--verbose] [--stacks=NAME]
--
-- The default scenarios (swarm.lua) use lan and state; those of flush.lua use vsync and total.
-- transports.lua runs both kinds without IP multicast (tcp) or with encryption (secure).
-- joins.lua has short runs on all of these. raft.lua has its own faults and checks.
-- edges.lua compares what the API reports with what arrives, under default settings.
--
-- For a range, it prints one line per failing seed, and then how often each fault and each kind of
-- merge occurred. The seeds run in child processes, so that a failed assertion or an endless loop
-- does not end the run. Every twentieth seed runs twice to check determinism.
--
-- For one seed, it prints all violations. --verbose adds the settings, faults, views and warnings.

local root = debug.getinfo(1, "S").source:match "^@(.*)spec/long/swarm/" or "./"
package.path = ("%slua/?.lua;%slua/?/init.lua;%sspec/?.lua;"):format(root, root, root)
  .. package.path
package.cpath = (os.getenv "NEAP_LIB" or root .. "build/lib") .. "/?.so;" .. package.cpath

io.stdout:setvbuf "line" -- Show progress even when the output is redirected.

local build = require "support.build"
local json = require "dkjson"
local keys = require "neap.base.keys"
local pool = require "support.pool"
local swarm = require "long.swarm.swarm"
local transports = require "long.swarm.transports"

local MAX_CPU_SECONDS = 120 -- Per process; a typical seed takes less than a second.

-- The values of --stacks. Starting a process and loading the stacks for each seed would take
-- a large part of the time.
local SWARMS = {
  lan = { plan = swarm.plan, seeds_per_process = 5 },
  edges = { module = require "long.swarm.edges", seeds_per_process = 20 },
  flush = { plan = require("long.swarm.flush").plan, seeds_per_process = 50 },
  joins = { plan = require("long.swarm.joins").plan, seeds_per_process = 50 },
  tcp = { plan = transports.tcp_plan, seeds_per_process = 5 },
  raft = { module = require "long.swarm.raft", seeds_per_process = 25 },
  secure = { plan = transports.secure_plan, seeds_per_process = 5 },
}

local options, words = { stacks = "lan" }, {}
for _, word in ipairs(arg) do
  local name, value = word:match "^%-%-(%w+)=?(.*)"
  if name then options[name] = value else words[#words + 1] = word end
end
local chosen = SWARMS[options.stacks]
swarm = chosen and chosen.module or swarm

local function try(seed)
  local failure, plan, scenario = swarm.try(seed, options.verbose ~= nil, chosen.plan)
  if not failure and seed % 20 == 0
    and select(3, swarm.try(seed, false, chosen.plan)).hash ~= scenario.hash then
    failure = "two runs differ"
  end
  return failure, plan, scenario
end

local function run_seed(seed)
  local failure, plan, scenario = try(seed)
  if plan.verbose then
    print(type(plan.stack) == "string" and plan.stack or plan.stack.name,
      json.encode(plan.net),
      json.encode(plan.has.mixed_settings and plan.with_of or plan.with))
  end
  print(swarm.describe(plan), scenario and scenario.hash)
  print(failure or "passed")
  return not failure
end

-- Runs seeds for each_result.
local function run_child(first, last)
  -- A run is too short for compilation to pay off, so only some processes test the JIT.
  if math.ceil(first / chosen.seeds_per_process) % 5 ~= 0 then jit.off() end
  local started = 0
  for seed = first, last do
    local failure, _, scenario = try(seed)
    for event, count in pairs(scenario and scenario.coverage or {}) do
      io.write(("count %d %s\n"):format(count, event))
    end
    io.write(("result %f %s\n"):format(os.clock() - started,
      (failure or ""):sub(1, 200):match "[^\n]*"))
    started = os.clock()
  end
  return true
end

local function new_job(first, last)
  return {
    name = first == last and tostring(first) or ("%d..%d"):format(first, last),
    first = first,
    last = last,
    command = ("exec luajit %s %d..%d --child --stacks=%s")
      :format(build.quote(root .. "spec/long/swarm/main.lua"), first, last, options.stacks),
    max_cpu_seconds = MAX_CPU_SECONDS,
  }
end

-- Returns the results in the output of run_child, and its other lines as one.
local function parse_results(output)
  local results, coverage, other_lines = {}, {}, {}
  for line in output:gmatch "[^\n]+" do
    local kind, value, text = line:match "^(%a+) ([%d.]+) (.*)"
    if kind == "count" then
      coverage[text] = tonumber(value)
    elseif kind == "result" then
      table.insert(results,
        { failure = text ~= "" and text or nil, coverage = coverage, seconds = tonumber(value) })
      coverage = {}
    else
      table.insert(other_lines, line)
    end
  end
  return results, table.concat(other_lines, " ")
end

-- Calls f(seed, result) for each seed of a range, in the order in which they finish.
local function each_result(first, last, slots, f)
  local jobs, step = {}, chosen.seeds_per_process
  for seed = first, last, step do
    table.insert(jobs, new_job(seed, math.min(seed + step - 1, last)))
  end
  pool.run(jobs, { slots = slots, on_exit = function(job, exit)
    local results, text = parse_results(exit.output)
    if exit.problem then -- The seeds after the one that ended the process need another one.
      local seed = math.min(job.first + #results, job.last)
      results[seed - job.first + 1] = { failure = exit.problem .. ": " .. text:sub(1, 2000) }
      if seed < job.last then table.insert(jobs, new_job(seed + 1, job.last)) end
    end
    for index, result in ipairs(results) do f(job.first + index - 1, result) end
  end })
end

local function run_range(first, last, jobs)
  local totals, seeds_with, passed, seconds = {}, {}, 0, 0
  each_result(first, last, jobs, function(seed, result)
    if result.failure then
      print(("seed %d failed: %s"):format(seed, result.failure:match "[^\n]*"))
    else
      passed = passed + 1
    end
    seconds = seconds + (result.seconds or 0)
    for event, count in pairs(result.coverage or {}) do
      if count > 0 then
        totals[event] = (totals[event] or 0) + count
        seeds_with[event] = (seeds_with[event] or 0) + 1
      end
    end
  end)
  print(("%10s %6s"):format("total", "seeds"))
  for _, event in ipairs(keys.sorted(totals)) do
    print(("%10d %6d  %s"):format(totals[event], seeds_with[event], event))
  end
  local failed = last - first + 1 - passed
  print(("%d..%d: %d passed, %d failed, %.0f s of CPU time"):format(first, last, passed, failed,
    seconds))
  if failed > 0 then
    print("for seed N: make long WHAT=swarm SEEDS='N --verbose' STACKS=" .. options.stacks)
  end
  return failed == 0
end

if not chosen then
  io.stderr:write(("swarm: STACKS must be one of %s; got '%s'\n")
    :format(table.concat(keys.sorted(SWARMS), ", "), options.stacks))
  os.exit(2)
end
local range = table.concat(words, " ")
local seed, first, last = tonumber(range), range:match "^(%d+)%.%.(%d+)$"
first, last = tonumber(first), tonumber(last)
-- Closing the Lua state runs the finalizers, without which LeakSanitizer reports their objects.
if seed then os.exit(run_seed(seed) and 0 or 1, true) end
if first and options.child then os.exit(run_child(first, last) and 0 or 1, true) end
if first and first <= last then
  os.exit(run_range(first, last, tonumber(options.jobs or 1)) and 0 or 1)
end
io.stderr:write "swarm: expected a seed or a range of seeds such as 1..1000\n"
os.exit(2)
