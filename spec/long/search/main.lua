-- Measures how fast the fault search finds planted mistakes, with its default settings on one core.
--
--     make long WHAT=search [ONLY=figure_8] [TRIALS=10] [RUNS=2000]
--
-- Each trial has its own seeds. ONLY is a pattern for "SUBJECT MISTAKE". Fails if the correct form
-- of a protocol fails in RUNS runs, if a mistake takes more than its limit in over a tenth of the
-- trials, or if a shrunk failure has more than 15 faults.

package.path = "spec/?.lua;" .. package.path
local runner = require "neap.scenario.runner"
local scenario = require "neap.scenario"
local search = require "neap.scenario.search"
local subjects = require "long.search.subjects"

local only, trials, correct_runs = arg[1] or "", tonumber(arg[2]) or 10, tonumber(arg[3]) or 2000
local SEEDS_PER_TRIAL, MAX_FAULTS = 100000, 15
local CPU_SECONDS = { vote_counted_twice = 10, stale_append_truncates = 10, compare_lengths = 10 }
local DEFAULT_CPU_SECONDS = 60
local IS_NO_FAULT = { send = true, heal = true, net = true, clear = true, resume = true }

-- Returns the first failing seed or nil, the number of runs and their CPU seconds.
local function find(definition, first, max_runs, max_seconds)
  local spec, start, runs = runner.prepare(definition), os.clock(), 0
  spec.search = spec.search or {}
  local plan = search.plan(spec)
  while runs < max_runs and os.clock() - start < max_seconds do
    runs = runs + 1
    if search.explore(spec, plan, first + runs) then
      return first + runs, runs, os.clock() - start
    end
  end
  return nil, runs, os.clock() - start
end

local function count_shrunk_faults(definition, seed)
  definition.seeds, definition.report, definition.search = { seed }, false, definition.search or {}
  definition.search.progress = false
  local failure, count = scenario.try(definition), 0
  os.remove(failure.recording)
  for _, step in ipairs(failure.case.steps) do
    if not IS_NO_FAULT[step[1]] then count = count + 1 end
  end
  return count
end

local function summary(format, list)
  table.sort(list)
  return (format .. " (max " .. format .. ")"):format(list[math.ceil(#list / 2)], list[#list])
end

local function measure(subject, mistake)
  local limit, seeds, runs, seconds = CPU_SECONDS[mistake] or DEFAULT_CPU_SECONDS, {}, {}, {}
  for trial = 1, trials do
    local seed
    seed, runs[trial], seconds[trial] =
      find(subject.scenario(mistake), trial * SEEDS_PER_TRIAL, SEEDS_PER_TRIAL, limit)
    table.insert(seeds, seed)
  end
  local faults = seeds[1] and count_shrunk_faults(subject.scenario(mistake), seeds[1]) or 0
  return #seeds >= 0.9 * trials and faults <= MAX_FAULTS,
    ("%d of %d within %d s; median %s runs, %s s; seed %s shrinks to %d faults"):format(#seeds,
      trials, limit, summary("%d", runs), summary("%.1f", seconds), seeds[1] or "-", faults)
end

local function check_correct(subject)
  local seed, runs, seconds = find(subject.scenario "none", 0, correct_runs, math.huge)
  return not seed, ("%d runs in %.1f s%s"):format(runs, seconds, seed and ", the last fails" or "")
end

local status
for _, name in ipairs(require("neap.base.keys").sorted(subjects)) do
  for _, mistake in ipairs { "none", unpack(subjects[name].mistakes) } do
    if (name .. " " .. mistake):find(only) then
      local ok, text = (mistake == "none" and check_correct or measure)(subjects[name], mistake)
      print(("%-4s %-30s %s"):format(ok and "ok" or "FAIL", name .. " " .. mistake, text))
      io.stdout:flush()
      status = ok and (status or 0) or 1
    end
  end
end
if not status then error("search: no protocol or mistake matches " .. only, 0) end
os.exit(status)
