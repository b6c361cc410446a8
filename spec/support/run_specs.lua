-- Runs the specs in parallel, in one or more variants, and prints a summary. See ../README.md.
--
-- Each spec file runs in its own process, so a crash does not hide the results of other files. Its
-- cases tagged #real are a separate job. There are three kinds of job:
--
--     simulated   JOBS run at a time, with a limit on CPU time
--     real        These mostly wait, so JOBS + 1 more run at a time, with a limit on wall time.
--     serial      real jobs of files with the tag #serial, which run while no other real job does
--
-- Real jobs use the same ports, so each gets a network namespace. Without the privileges for that,
-- they are all serial. The output is kept in build/test/VARIANT/, and the wall and CPU seconds of
-- each job in build/test/VARIANT.times. A job is not started if its file has no case for it.

package.path = "spec/?.lua;lua/?.lua;" .. package.path
local argparse = require "argparse"
local build = require "support.build"
local keys = require "neap.base.keys"
local namespace = require "support.namespace"
local pool = require "support.pool"
local selection = require "support.selection"
local share = require "support.share"
local tap = require "support.tap"

local SEEDS = os.getenv "NEAP_SEEDS"
local FEW_SEEDS = 3
-- These limits are far above the needs of the slowest jobs, so that they only end a hang.
local MAX_CPU_SECONDS = 1800
local MAX_REAL_SECONDS = 600
local MAX_QUICK_SECONDS = 0.1 -- Of CPU time, for a case without the tag #slow.
local MAX_CASES_REPORTED = 5
local MEMCHECK = "valgrind -q --error-exitcode=9"

-- The ways to run the specs, by name. All fields are optional:
--
--     lua        the command that starts LuaJIT, after any environment variables
--     seeds      the limit for seeds.lua, unless NEAP_SEEDS is set
--     paths      where the specs are
--     tag        runs only the cases with this tag
--     exclude    leaves out the cases with one of these tags
--     helper     a file that busted runs first
--     simulated  leaves out the real jobs
local VARIANTS = {
  quick = { seeds = 1, exclude = "slow,sweep", helper = "spec/support/case_times.lua" },
  slow = { tag = "slow", exclude = "heavy,sweep" },
  heavy = { tag = "heavy" },
  seeds = { seeds = "all", exclude = "sweep" },
  sweep = { tag = "sweep" },
  sanitizers = { lua = (os.getenv "SANITIZER_ENV" or "") .. " luajit", exclude = "once" },
  interpreter = {
    lua = "NEAP_LUAJIT=-joff luajit -joff",
    paths = "spec/core spec/layers spec/lua",
    exclude = "once",
    simulated = true,
  },
  copies = { -- For long/variants/main.sh.
    paths = "spec/layers/gms spec/layers/nakack spec/layers/reliable spec/layers/rsvp "
      .. "spec/layers/stable spec/layers/state_transfer spec/layers/unicast",
    seeds = 1,
    exclude = "heavy,sweep",
    helper = "spec/long/variants/substitute.lua",
  },
  valgrind = {
    lua = ('NEAP_WRAPPER="%s --leak-check=full" %s luajit -joff'):format(MEMCHECK, MEMCHECK),
    paths = "spec/core/*_spec.lua spec/core/wire",
    simulated = true,
  },
}

local parser = argparse "run_specs.lua"
parser:argument("variants"):args("+"):choices(keys.sorted(VARIANTS))
parser:option("--jobs", "The number of processors to use.", "1", tonumber)
parser:option("--only", "Parts of paths, or else a part of the name of a case.")
parser:option("--share", "K/N runs every Nth file, from the Kth.")
local options = parser:parse()

-- Cases that the user has asked for run even if they are slow.
if options.only then VARIANTS.quick.exclude = nil end

-- Lists spec files. Those in system/interop need Java, and have their own runner.
local function find_specs(paths)
  local list = {}
  local find = "find %s -name '*_spec.lua' ! -path 'spec/system/interop/*'"
  for path in build.run(find:format(paths)):gmatch "[^\n]+" do table.insert(list, path) end
  table.sort(list)
  return list
end

-- Returns a pattern that matches `text` in any case, and that has no comma, at which busted would
-- split it.
local function to_pattern(text)
  return (text:gsub(".", function(char)
    if char:find "%a" then return "[" .. char:lower() .. char:upper() .. "]" end
    return char:find "%p" and "%p" or char
  end))
end

-- Returns the set of the files that `text` selects. Returns nil if it is the name of a case: it has
-- a word that is in no path, or several words, of which one has no slash.
local function match_paths(text)
  local paths, matching, root = find_specs "spec", {}, require("lfs").currentdir()
  text = text:gsub(to_pattern(root .. "/"), "")
  for word in text:gmatch "%S+" do
    if text:find "%S%s+%S" and not word:find "/" then return nil end
    local pattern, is_found = to_pattern(word:gsub("^%./", "")), false
    for _, path in ipairs(paths) do
      if path:find(pattern) then matching[path], is_found = true, true end
    end
    if not is_found and word:find "^spec/" then parser:error("no spec matches " .. word) end
    if not is_found then return nil end
  end
  return matching
end

local only_paths = options.only and match_paths(options.only)
if options.only and not only_paths and (" " .. options.only):find " spec/" then
  parser:error "give either paths or the name of a case, not both"
end
local only_name = options.only and not only_paths and to_pattern(options.only)
local isolate = namespace.command_prefix()

-- Returns the options by which busted selects the cases of a job.
local function filters(variant, is_real)
  -- With --lazy, a `setup` runs only if a case of its block does.
  local words = { "--lazy", is_real and "--tags=real" or "--exclude-tags=real" }
  if variant.exclude then table.insert(words, "--exclude-tags=" .. variant.exclude) end
  if variant.helper then table.insert(words, "--helper=" .. variant.helper) end
  local tag = variant.tag and "#" .. variant.tag
  local patterns = only_name or tag
  if only_name and tag then patterns = ("%s.*%s,%s.*%s"):format(only_name, tag, tag, only_name) end
  if patterns then table.insert(words, "--filter=" .. build.quote(patterns)) end
  return table.concat(words, " ")
end

local function new_job(variant, log_dir, path, kind)
  local is_real = kind ~= "simulated"
  local name = path:match "^spec/(.*)_spec%.lua$" .. (is_real and "#real" or "")
  local seeds = tostring(SEEDS or variant.seeds or FEW_SEEDS)
  local prefix = is_real and isolate or ""
  -- Some slow cases measure real time, so simulations must give way to them.
  if not is_real and variant ~= VARIANTS.quick then prefix = "nice " end
  return {
    name = name,
    path = path,
    kind = kind,
    command = ("exec %senv NEAP_SEEDS=%s %s %s %s %s"):format(prefix, build.quote(seeds),
      variant.lua or "luajit", tap.BUSTED, filters(variant, is_real), build.quote(path)),
    log = ("%s/%s.txt"):format(log_dir, name:gsub("[/#]", "-")),
    max_cpu_seconds = MAX_CPU_SECONDS,
    max_seconds = is_real and MAX_REAL_SECONDS or nil,
  }
end

-- Returns false if the text of a file shows that its real or its simulated job would run no case.
local function may_have_case(variant, text, is_real)
  local required, excluded = { variant.tag }, {}
  for tag in (variant.exclude or ""):gmatch "%a+" do table.insert(excluded, tag) end
  table.insert(is_real and required or excluded, "real")
  return selection.may_have_case(text, required, excluded)
end

local function plan_jobs(variant, log_dir)
  local jobs = {}
  for _, path in ipairs(share.select(find_specs(variant.paths or "spec"), options.share)) do
    local text = build.read(path)
    if not only_paths or only_paths[path] then
      if may_have_case(variant, text, false) then
        table.insert(jobs, new_job(variant, log_dir, path, "simulated"))
      end
      if not variant.simulated and may_have_case(variant, text, true) then
        local kind = isolate and not text:find "#serial" and "real" or "serial"
        table.insert(jobs, new_job(variant, log_dir, path, kind))
      end
    end
  end
  return jobs
end

local function can_start(job, running)
  local count = { simulated = 0, real = 0, serial = 0 }
  for _, other in ipairs(running) do count[other.kind] = count[other.kind] + 1 end
  if job.kind == "simulated" then return count.simulated < options.jobs end
  if job.kind == "serial" then return count.serial + count.real == 0 end
  return count.serial == 0 and count.real <= options.jobs
end

-- Writes the times of the jobs to a file, the most costly first. Returns the total CPU seconds.
local function write_times(jobs, path)
  local file, total = assert(io.open(path, "w")), 0
  table.sort(jobs, function(a, b) return a.result.cpu_seconds > b.result.cpu_seconds end)
  file:write "    wall     CPU\n"
  for _, job in ipairs(jobs) do
    file:write(("%8.1f %7.1f  %s\n"):format(job.result.seconds, job.result.cpu_seconds, job.name))
    total = total + job.result.cpu_seconds
  end
  file:close()
  return total
end

-- Lists the quick cases of a job that exceed the limit, as { place, seconds, name }. The cases of
-- one line count together. Each job may keep its cheapest case, whatever that costs.
local function find_costly_cases(job)
  local by_line, list = {}, {}
  for _, case in ipairs(job.cases) do
    if case.line and not case.name:find "#slow" then
      if not by_line[case.line] then
        by_line[case.line] = { place = job.path .. ":" .. case.line, seconds = 0, name = case.name }
        table.insert(list, by_line[case.line])
      end
      by_line[case.line].seconds = by_line[case.line].seconds + case.cpu_seconds
    end
  end
  table.sort(list, function(a, b) return a.seconds > b.seconds end)
  table.remove(list)
  while list[1] and list[#list].seconds <= MAX_QUICK_SECONDS do table.remove(list) end
  return list
end

-- Writes the quick cases that exceed the limit to a file, and prints the most costly ones.
local function report_costly_cases(jobs, path)
  local cases, lines = {}, {}
  for _, job in ipairs(jobs) do
    for _, case in ipairs(find_costly_cases(job)) do table.insert(cases, case) end
  end
  table.sort(cases, function(a, b) return a.seconds > b.seconds end)
  for i, case in ipairs(cases) do
    lines[i] = ("%6.2f s  %s: %s\n"):format(case.seconds, case.place, case.name)
  end
  local file = assert(io.open(path, "w"))
  file:write(table.concat(lines))
  file:close()
  if not cases[1] then return end
  print(("Quick cases over %g s of CPU time, which may need the tag #slow: %d (see %s)")
    :format(MAX_QUICK_SECONDS, #cases, path))
  io.write(table.concat(lines, "", 1, math.min(#lines, MAX_CASES_REPORTED)))
end

local counts = { passed = 0, failed = 0, skipped = 0 }
local skip_reasons, failed_paths = {}, {}

local function on_exit(job, result)
  job.result, job.cases = result, tap.cases(result)
  for _, case in ipairs(job.cases) do
    counts[case.outcome] = counts[case.outcome] + 1
    if case.outcome == "failed" then
      failed_paths[job.path] = true
      tap.print_failure(job.path, case)
    elseif case.outcome == "skipped" then
      skip_reasons[case.name] = (skip_reasons[case.name] or 0) + 1
    end
  end
end

local function run_variant(name)
  assert(name ~= "sanitizers" or os.getenv "SANITIZER_ENV", "use make test-full")
  local log_dir, started = ("%s/test/%s"):format(build.dir, name), os.time()
  local jobs = plan_jobs(VARIANTS[name], log_dir)
  local earlier_cases = counts.passed + counts.failed
  build.run(("rm -rf %s && mkdir -p %s"):format(log_dir, log_dir))
  print(("Running the specs (%s); the output is in %s"):format(name, log_dir))
  failed_paths = {}
  pool.run(jobs, { slots = 2 * options.jobs + 1, can_start = can_start, on_exit = on_exit,
    keep_failed = true })
  print(("Ran %d cases in %d s (%d s of CPU time)"):format(
    counts.passed + counts.failed - earlier_cases, os.time() - started,
    write_times(jobs, log_dir .. ".times")))
  if name == "quick" and not SEEDS then report_costly_cases(jobs, log_dir .. ".slow") end
  if next(failed_paths) then
    local target = name == "quick" and "test" or "test-full VARIANTS=" .. name
    if SEEDS then target = target .. " NEAP_SEEDS=" .. SEEDS end
    print(("To repeat the failed files: make %s ONLY='%s'")
      :format(target, table.concat(keys.sorted(failed_paths), " ")))
    if options.only and select(2, build.run "sh csrc/deps.sh --check test-full") ~= 0 then
      print "Some #slow cases need packages that are missing: sh csrc/deps.sh test-full"
    end
  end
end

local function print_summary()
  local skips = {}
  for i, reason in ipairs(keys.sorted(skip_reasons)) do
    skips[i] = ("%s (%d)"):format(reason, skip_reasons[reason])
  end
  if skips[1] then print("Skipped: " .. table.concat(skips, "; ")) end
  if counts.passed + counts.failed == 0 then
    local is_unknown = options.only and counts.skipped == 0
    print(is_unknown and ("No path or name of a spec matches '%s'."):format(options.only)
      or "No case has run.")
  end
  print(("%d passed, %d failed, %d skipped"):format(counts.passed, counts.failed, counts.skipped))
end

if options.jobs < 1 then parser:error "JOBS must be at least 1" end
local is_valid_share, problem = pcall(share.select, {}, options.share)
if not is_valid_share then parser:error(problem) end
if only_name then print(("Selecting the cases whose names contain '%s'"):format(options.only)) end
if only_paths then print(("Files selected by their paths: %d"):format(#keys.sorted(only_paths))) end
for _, name in ipairs(options.variants) do run_variant(name) end
print_summary()
os.exit(counts.passed > 0 and counts.failed == 0 and 0 or 1)
