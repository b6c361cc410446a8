-- Runs the specs in parallel, in one or more variants, and prints a summary.
--
--     luajit spec/support/run_specs.lua JOBS VARIANT...
--
-- Each spec file runs in its own process, so a crash does not hide the results of other files.
-- Specs tagged #real share multicast ports and depend on the clock. They run one at a time, while
-- the others run beside them at a lower priority. The output is kept in build/test/.

package.path = "spec/?.lua;" .. package.path
local build = require "support.build"

local FEW_SEEDS = os.getenv "NEAP_SEEDS" or "3"
local TIMEOUT_SECONDS = 900 -- Per file; far above the slowest, so that it only ends a hang.
local MEMCHECK = "valgrind -q --error-exitcode=9"

-- The ways to run the specs, by name. Each variant has these fields:
--
--     lua      the command that starts LuaJIT
--     paths    where the specs are
--     exclude  tags to skip; for example, #once marks specs that need not run in every variant
--     real     whether to run the specs tagged #real, which use real sockets
local VARIANTS = {
  quick = { lua = "luajit", real = true },
  ["all-seeds"] = { lua = "NEAP_SEEDS= luajit" },
  sanitizers = {
    lua = (os.getenv "SANITIZER_ENV" or "") .. " luajit",
    exclude = "slow,once",
    real = true,
  },
  interpreter = {
    lua = "NEAP_LUAJIT=-joff luajit -joff",
    exclude = "slow,once",
    paths = "spec/base spec/schema spec/core spec/wire spec/debug spec/jgrp spec/lua spec/sim "
      .. "spec/regressions spec/scenarios spec/layers/fifo_spec.lua spec/layers/check",
  },
  valgrind = {
    lua = ('NEAP_WRAPPER="%s --leak-check=full" %s luajit -joff'):format(MEMCHECK, MEMCHECK),
    paths = "spec/base spec/schema spec/core spec/wire spec/debug",
  },
}

local function read_file(path)
  local file = assert(io.open(path))
  local text = file:read "*a"
  file:close()
  return text
end

-- Returns the jobs of a variant, each { path, log, command, real }.
local function plan_jobs(variant, log_dir)
  local jobs = {}
  local function add(path, real)
    local name = path:match("^spec/(.*)_spec%.lua$"):gsub("/", "-") .. (real and "-real" or "")
    local log = ("%s/%s.txt"):format(log_dir, name)
    local filter = (real and "--tags=real" or "--exclude-tags=real")
      .. (variant.exclude and " --exclude-tags=" .. variant.exclude or "")
    local command = ("timeout --foreground %d env NEAP_SCRATCH=spec-$SLOT NEAP_SEEDS=%s %s "
      .. "$(command -v busted) --ignore-lua -o TAP %s %s >%s 2>&1; echo exit status $? >>%s")
      :format(TIMEOUT_SECONDS, FEW_SEEDS, variant.lua, filter, path, log, log)
    jobs[#jobs + 1] = { path = path, log = log, command = command, real = real }
  end
  -- The specs in spec/interop need Java, and have their own runner.
  local paths = build.run(("find %s -name '*_spec.lua' ! -path 'spec/interop/*' | sort")
    :format(variant.paths or "spec"))
  for path in paths:gmatch "[^\n]+" do
    add(path, false)
    if variant.real and read_file(path):find "#real" then add(path, true) end
  end
  return jobs
end

local function run_jobs(jobs, parallelism)
  local simulated, real = {}, {}
  for _, job in ipairs(jobs) do table.insert(job.real and real or simulated, job.command) end
  local xargs = "xargs -r -d '\\n' -n 1 -a "
  -- Run the real-socket jobs and the simulated jobs concurrently. They are joined by a pipe that
  -- carries no data, because Ctrl-C would not reach a command started with `&`.
  os.execute(("SLOT=real %s sh -c </dev/null | "
    .. "nice %s -P %d --process-slot-var=SLOT sh -c </dev/null")
    :format(xargs .. build.write("jobs-real", table.concat(real, "\n")),
      xargs .. build.write("jobs-simulated", table.concat(simulated, "\n")), parallelism))
end

-- Prints the failures and skips in a job's TAP output. Returns the passed, failed, skipped counts.
local function report_job(job)
  local text = read_file(job.log)
  local passed, failed, skipped, in_failure = 0, 0, 0, false
  for line in text:gmatch "[^\n]+" do
    if line:find "^not ok %d" then
      failed, in_failure = failed + 1, true
      print(("  FAILED %s: %s"):format(job.path, line:match "%- (.*)" or ""))
    elseif line:find "^ok %d+ %- # SKIP" then
      skipped, in_failure = skipped + 1, false
      print("  skipped: " .. line:match "# SKIP ?(.*)")
    elseif line:find "^ok %d" then
      passed, in_failure = passed + 1, false
    elseif in_failure then
      print("    " .. line)
    end
  end
  local finished = ("\n" .. text):find "\n1%.%.%d+\n" and text:find "exit status 0\n$"
  if failed == 0 and not finished then -- A crash, a timeout or a leak report.
    failed = 1
    print(("  FAILED %s: ended abnormally; see %s"):format(job.path, job.log))
    print("    " .. text:sub(-2000):gsub("\n", "\n    "))
  end
  return passed, failed, skipped
end

local function add_counts(counts, ...)
  for i, count in ipairs { ... } do counts[i] = counts[i] + count end
end

io.stdout:setvbuf "line"
local SUMMARY = "%d passed, %d failed, %d skipped"
local parallelism = assert(tonumber(arg[1]), "usage: run_specs.lua JOBS VARIANT...")
local total = { 0, 0, 0 }
for i = 2, #arg do
  local name, started, counts = arg[i], os.time(), { 0, 0, 0 }
  local variant = assert(VARIANTS[name], "unknown variant: " .. name)
  assert(name ~= "sanitizers" or os.getenv "SANITIZER_ENV", "run sanitizers with make test-full")
  local log_dir = ("%s/test/%s"):format(build.dir, name)
  build.run(("rm -rf %s && mkdir -p %s"):format(log_dir, log_dir))
  local jobs = plan_jobs(variant, log_dir)
  print(("Running the specs (%s); the output is in %s"):format(name, log_dir))
  run_jobs(jobs, parallelism)
  for _, job in ipairs(jobs) do add_counts(counts, report_job(job)) end
  print(("  %s in %d s"):format(SUMMARY:format(unpack(counts)), os.time() - started))
  add_counts(total, unpack(counts))
end
print(SUMMARY:format(unpack(total)))
os.exit(total[1] > 0 and total[2] == 0 and 0 or 1)
