-- Runs swarm seeds.
--
--     neap run spec/swarm/main.lua FIRST..LAST [JOBS]
--     neap run spec/swarm/main.lua SEED [--verbose]
--
-- For a range, it prints one line per failing seed, and then how often each fault and each kind of
-- merge occurred. Each seed runs in a child process, so that a failed assertion or an endless loop
-- does not end the run. Every twentieth seed runs twice to check determinism.
--
-- For one seed, it prints all violations. --verbose adds the settings, faults, views and warnings.

local root = debug.getinfo(1, "S").source:match "^@(.*)spec/swarm/" or "./"
package.path = ("%slua/?.lua;%slua/?/init.lua;%sspec/?.lua;"):format(root, root, root)
  .. package.path
package.cpath = (os.getenv "NEAP_LIB" or root .. "build/lib") .. "/?.so;" .. package.cpath

io.stdout:setvbuf "line" -- Show progress even when the output is redirected.

local json = require "dkjson"
local keys = require "neap.base.keys"
local swarm = require "swarm.swarm"

local MAX_CPU_SECONDS = 120 -- Per seed; a typical one takes less than a second.

local function run_seed(seed, option)
  -- A run is too short for compilation to pay off, so only some seeds of a range test the JIT.
  if option == "--json" and seed % 5 ~= 0 then jit.off() end
  local failure, plan, scenario = swarm.try(seed, option == "--verbose")
  if not failure and seed % 20 == 0 and select(3, swarm.try(seed)).hash ~= scenario.hash then
    failure = "two runs differ"
  end
  if option == "--json" then
    print(json.encode { failure = failure and failure:sub(1, 200),
      coverage = scenario and scenario.coverage, seconds = os.clock() })
    return true
  end
  if plan.verbose then
    print(plan.stack, json.encode(plan.net),
      json.encode(plan.has.mixed_settings and plan.with_of or plan.with))
  end
  print(swarm.describe(plan), scenario and scenario.hash)
  print(failure or "passed")
  return not failure
end

-- Calls f(seed, result) for each seed of a range, in the order in which they finish.
local function each_result(first, last, jobs, f)
  -- Each child's output becomes one short line, so that the lines of parallel jobs do not mix.
  local child = ([[ulimit -t %d; text=$(luajit "$0" $1 --json 2>&1) || text="exit $?: $text"
    printf "%%s %%.4000s\n" $1 "$(printf %%s "$text" | tr "\n" " ")"]]):format(MAX_CPU_SECONDS)
  local pipe = assert(io.popen(("seq %d %d | xargs -n 1 -P %d sh -c '%s' '%sspec/swarm/main.lua'")
    :format(first, last, jobs, child, root)))
  for line in pipe:lines() do
    local seed, text = line:match "^(%d+) (.*)"
    f(tonumber(seed), text:find "^{" and json.decode(text) or { failure = text })
  end
  pipe:close()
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
    if seed % 500 == 0 then print(("reached seed %d"):format(seed)) end
  end)
  print(("%10s %6s"):format("total", "seeds"))
  for _, event in ipairs(keys.sorted(totals)) do
    print(("%10d %6d  %s"):format(totals[event], seeds_with[event], event))
  end
  local failed = last - first + 1 - passed
  print(("%d..%d: %d passed, %d failed, %.0f s of CPU time"):format(first, last, passed, failed,
    seconds))
  if failed > 0 then print "for the details of seed N: make sim SEEDS='N --verbose'" end
  return failed == 0
end

local seed, first, last = tonumber(arg[1]), (arg[1] or "1..20"):match "^(%d+)%.%.(%d+)$"
-- Closing the Lua state runs the finalizers, without which LeakSanitizer reports their objects.
if seed then os.exit(run_seed(seed, arg[2]) and 0 or 1, true) end
if first then os.exit(run_range(first, last, tonumber(arg[2]) or 1) and 0 or 1) end
io.stderr:write "swarm: expected a seed or a range of seeds such as 1..1000\n"
os.exit(2)
