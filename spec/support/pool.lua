-- Runs shell commands in parallel, for all test runners.
--
--     pool.run({ { name = "list", command = "ls", max_cpu_seconds = 10 } }, {
--       slots = 2, on_exit = function(job, result) print(result.status, result.output) end })
--
-- Each job has its own scratch directory (see build.lua), TMPDIR and process group. The directories
-- are removed and the processes are killed when the job ends or the caller is interrupted.

local build = require "support.build"
local uv = require "luv"

local TICK_MS = 1000
local TICKS_PER_REPORT = 10
local MAX_NAMES_REPORTED = 3
local DEADLOCK_SECONDS = 3600 -- The default limit of wall time, which no load should reach.
local KEEP_MINUTES = 120 -- For the scratch directories of failed jobs; longer than any job runs.
local STATUS_TIMEOUT = 124 -- See timeout(1).
local STATUS_SIGNAL = 128 -- A shell adds the number of the signal.

-- The arguments are the command, the log, and the limits of CPU and wall time. `times` prints the
-- CPU time of the shell, and then that of its descendants. `timeout` creates the process group.
local WRAPPER = [[
exec 2>"$2"
[ -z "$3" ] || ulimit -S -t "$3"
trap 'kill -s KILL -- -$! 2>/dev/null' EXIT
trap 'exit 130' HUP INT TERM
timeout --kill-after=10 "$4" sh -c "$1" >&2 &
wait $!
status=$?
LC_ALL=C
times
exit $status]]

---@class pool.Job
---@field name string for progress reports
---@field command string a shell command
---@field log? string a file that keeps the output
---@field max_cpu_seconds? integer limit for each process of the job
---@field max_seconds? integer limit of wall time, for jobs that use the real clock

---@class pool.Result
---@field status integer the exit status
---@field problem? string describes a status other than 0
---@field output string stdout and stderr
---@field seconds number wall time
---@field cpu_seconds number of all processes that the job has waited for

local pool = {}

local function describe_status(job, status)
  if status == 0 then return nil end
  if status == STATUS_TIMEOUT then
    return ("timed out after %d s"):format(job.max_seconds or DEADLOCK_SECONDS)
  end
  if job.max_cpu_seconds and status == STATUS_SIGNAL + uv.constants.SIGXCPU then
    return ("used more than %d s of CPU time"):format(job.max_cpu_seconds)
  end
  return "exit status " .. status
end

local function parse_times(text)
  local total = 0
  for minutes, seconds in text:gmatch "(%d+)m *([%d.]+)s" do
    total = total + 60 * minutes + seconds
  end
  return total
end

-- Starts a job. The `result` of the returned table is set when the job has ended.
local function start(job)
  local scratch = assert(uv.fs_mkdtemp(build.dir .. "/job-" .. ("X"):rep(6)))
  assert(uv.fs_chmod(scratch, tonumber("755", 8))) -- Some specs run programs as another user.
  local temp = build.temp_dir()
  assert(uv.fs_chmod(temp, tonumber("1777", 8)))
  local log, times_path = job.log or scratch .. "/.output", scratch .. "/.times"
  local times = assert(uv.fs_open(times_path, "w", tonumber("644", 8)))
  local process, started = { scratch = scratch, temp = temp }, uv.hrtime()
  local args = { "--pdeathsig", "TERM", "env", "NEAP_SCRATCH=" .. scratch:match "[^/]*$",
    "TMPDIR=" .. temp, "sh", "-c", WRAPPER, "sh", job.command, log,
    tostring(job.max_cpu_seconds or ""), tostring(job.max_seconds or DEADLOCK_SECONDS) }
  local function on_exit(code, signal)
    local status = signal == 0 and code or STATUS_SIGNAL + signal
    process.handle:close()
    process.result = {
      status = status,
      problem = describe_status(job, status),
      output = build.read(log),
      seconds = (uv.hrtime() - started) / 1e9,
      cpu_seconds = parse_times(build.read(times_path)),
    }
  end
  process.handle = assert(uv.spawn("setpriv", { args = args, stdio = { nil, times, 2 } }, on_exit))
  uv.fs_close(times)
  return process
end

local function remove_files(process)
  build.run(("rm -rf %s %s"):format(build.quote(process.scratch), process.temp))
end

local function report_progress(seconds, finished, total, running)
  local names = {}
  for i = 1, math.min(#running, MAX_NAMES_REPORTED) do names[i] = running[i].name end
  print(("%4d s: %d of %d done; running %s%s"):format(seconds, finished, total,
    table.concat(names, ", "), #running > #names and ", ..." or ""))
end

--- Runs the jobs, starting them in order, and returns when all have ended. Prints a line of
--- progress every ten seconds. The options are:
---
---     slots                     the maximum number of jobs that run at a time
---     can_start(job, running)   optional: returns whether a job may start beside the list of
---                               running jobs. A job that may not is offered again every second.
---     on_exit(job, result)      called as each job ends. It may append to `jobs`.
---     keep_failed               optional: keeps the files of a job that fails
---@param jobs pool.Job[]
---@param options table
function pool.run(jobs, options)
  assert(options.slots and options.slots >= 1, "JOBS must be a number of at least 1")
  local running, processes, finished = {}, {}, 0
  local timer, ticks, started = uv.new_timer(), 0, os.time()
  local interrupt = uv.new_signal() -- LuaJIT's own handler would print a traceback.
  interrupt:start("sigint", function()
    for _, job in ipairs(running) do remove_files(processes[job]) end
    os.exit(STATUS_SIGNAL + uv.constants.SIGINT)
  end)
  uv.update_time()
  timer:start(TICK_MS, TICK_MS, function()
    ticks = ticks + 1
    if ticks % TICKS_PER_REPORT ~= 0 then return end
    report_progress(os.time() - started, finished, #jobs, running)
  end)
  io.stdout:setvbuf "line"
  build.run(("find %s -maxdepth 1 -name 'job-*' -mmin +%d -exec rm -rf {} +")
    :format(build.quote(build.dir), KEEP_MINUTES))
  while finished < #jobs do
    for _, job in ipairs(jobs) do
      if #running >= options.slots then break end
      if not processes[job] and (not options.can_start or options.can_start(job, running)) then
        processes[job] = start(job)
        table.insert(running, job)
      end
    end
    uv.run "once"
    for i = #running, 1, -1 do
      local process = processes[running[i]]
      if process.result then
        finished = finished + 1
        options.on_exit(table.remove(running, i), process.result)
        if options.keep_failed and process.result.problem then
          uv.fs_rmdir(process.temp) -- Only if it is empty.
        else
          remove_files(process)
        end
      end
    end
  end
  timer:close()
  interrupt:close()
  uv.run "nowait"
end

return pool
