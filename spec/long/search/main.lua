-- Measures how fast the fault search finds planted mistakes, with its default settings on one core.
--
--     make long WHAT=search [ONLY=figure_8] [TRIALS=10] [RUNS=2000]
--
-- Each trial has its own seeds. ONLY is a pattern for "SUBJECT MISTAKE". Fails if the correct form
-- of a protocol fails in RUNS runs, if a mistake takes more than its limit in over a tenth of the
-- trials, or if a shrunk failure has more than 15 faults.
--
-- A subject with a model is searched as by a user, so its times include the reduction and the
-- diagnosis, and the median must be within 10 s. Its correct form also gets 10 * RUNS walks.

package.path = "spec/?.lua;" .. package.path
local Walk = require "neap.scenario.walk"
local runner = require "neap.scenario.runner"
local scenario = require "neap.scenario"
local search = require "neap.scenario.search"
local subjects = require "long.search.subjects"

subjects.abd = nil -- Some of its mistakes need the exhaustive check, whose spec finds them all.

local only, trials, correct_runs = arg[1] or "", tonumber(arg[2]) or 10, tonumber(arg[3]) or 2000
local SEEDS_PER_TRIAL, MAX_FAULTS = 100000, 15
local CPU_SECONDS = { vote_counted_twice = 10, stale_append_truncates = 10, compare_lengths = 10 }
local DEFAULT_CPU_SECONDS, MEDIAN_CPU_SECONDS = 60, 10
local DEFAULT_SEEDS, WALKS_PER_RUN = 2000, 10
local IS_NO_FAULT = { send = true, heal = true, net = true, clear = true, resume = true,
  deliver = true, fire = true, hold_own = true, stall_disk = true }
-- The walk cannot find a mistake of liveness, which is therefore measured without it.
local IS_LIVENESS = { ["commit vote_not_stored"] = true }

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

local function try(definition, seeds)
  definition.seeds, definition.report, definition.search = seeds, false, definition.search or {}
  definition.search.progress, definition.search.jobs = false, 1
  local failure = scenario.try(definition)
  if failure then os.remove(failure.recording) end
  return failure
end

-- Like `find`, through the public search. It counts seeds instead of runs.
local function find_with_model(definition, first, _, max_seconds)
  local seeds, start = {}, os.clock()
  for index = 1, DEFAULT_SEEDS do seeds[index] = first + index end
  local failure = try(definition, seeds)
  local seconds = os.clock() - start
  if not failure or seconds > max_seconds then return nil, DEFAULT_SEEDS, seconds end
  return failure.seed, failure.seed - first, seconds
end

local function count_shrunk_faults(definition, seed)
  local count = 0
  for _, step in ipairs(try(definition, { seed }).case.steps) do
    if not IS_NO_FAULT[step[1]] then count = count + 1 end
  end
  return count
end

local function summary(format, list)
  table.sort(list)
  return (format .. " (max " .. format .. ")"):format(list[math.ceil(#list / 2)], list[#list])
end

local function measure(subject, mistake, title)
  local has_model = subject.scenario(mistake).model and not IS_LIVENESS[title]
  local find_first = has_model and find_with_model or find
  local limit, seeds, runs, seconds = CPU_SECONDS[mistake] or DEFAULT_CPU_SECONDS, {}, {}, {}
  for trial = 1, trials do
    local seed
    seed, runs[trial], seconds[trial] =
      find_first(subject.scenario(mistake), trial * SEEDS_PER_TRIAL, SEEDS_PER_TRIAL, limit)
    table.insert(seeds, seed)
  end
  local faults = seeds[1] and count_shrunk_faults(subject.scenario(mistake), seeds[1]) or 0
  table.sort(seconds)
  local is_fast = not has_model or seconds[math.ceil(trials / 2)] <= MEDIAN_CPU_SECONDS
  return #seeds >= 0.9 * trials and faults <= MAX_FAULTS and is_fast,
    ("%d of %d within %d s; median %s seeds, %s s; seed %s shrinks to %d faults"):format(#seeds,
      trials, limit, summary("%d", runs), summary("%.1f", seconds), seeds[1] or "-", faults)
end

-- Returns false if the walk declines, or proposes any failure, and a text.
local function check_walks(definition)
  definition.search = definition.search or {}
  local spec, start, seed = runner.prepare(definition), os.clock(), 0
  local walk = Walk.new(spec, search.plan(spec))
  while walk.total.walks < WALKS_PER_RUN * correct_runs do
    seed = seed + 1
    local failure, _, tally = walk:explore(seed)
    if failure or tally.unconfirmed > 0 or tally.declined then
      return false, ("a walk of seed %d fails"):format(seed)
    end
    walk:add(tally)
  end
  return true, ("%d walks in %.1f s"):format(walk.total.walks, os.clock() - start)
end

local function check_correct(subject)
  local seed, runs, seconds = find(subject.scenario "none", 0, correct_runs, math.huge)
  local text = ("%d runs in %.1f s%s"):format(runs, seconds, seed and ", the last fails" or "")
  if seed or not subject.scenario("none").model then return not seed, text end
  local ok, walks = check_walks(subject.scenario "none")
  return ok, text .. "; " .. walks
end

local status
for _, name in ipairs(require("neap.base.keys").sorted(subjects)) do
  for _, mistake in ipairs { "none", unpack(subjects[name].mistakes) } do
    local title, run = name .. " " .. mistake, mistake == "none" and check_correct or measure
    if title:find(only) then
      local ok, text = run(subjects[name], mistake, title)
      print(("%-4s %-30s %s"):format(ok and "ok" or "FAIL", title, text))
      io.stdout:flush()
      status = ok and (status or 0) or 1
    end
  end
end
if not status then error("search: no protocol or mistake matches " .. only, 0) end
os.exit(status)
