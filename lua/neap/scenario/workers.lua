-- Runs numbered tests in forked processes.
--
-- With n workers, each runs every nth test and writes its result to a pipe, after its length. The
-- parent reads the pipes in turn, so the outcome does not depend on n or on timing. A worker is
-- killed when the parent has seen enough, or ends.

local core = require "neap.core"
local ffi = require "ffi"
local serialize = require "neap.base.serialize"
local watchdog = require "neap.scenario.watchdog"

ffi.cdef [[
  int neap_workers_fork(void) asm("fork");
  int neap_workers_pipe(int *fds) asm("pipe");
  long neap_workers_read(int fd, void *buffer, size_t size) asm("read");
  long neap_workers_write(int fd, const void *buffer, size_t size) asm("write");
  int neap_workers_close(int fd) asm("close");
  int neap_workers_kill(int pid, int signal) asm("kill");
  int neap_workers_waitpid(int pid, int *status, int options) asm("waitpid");
  int neap_workers_fflush(void *file) asm("fflush");
  int neap_workers_prctl(int option, ...) asm("prctl");
  void neap_workers_exit(int status) asm("_exit");
  int neap_workers_affinity(int pid, size_t size, uint8_t *mask) asm("sched_getaffinity");
]]

local libc = ffi.C
local SIGKILL, EINTR, PR_SET_PDEATHSIG, MASK_BYTES = 9, 4, 1, 128

local workers = {}

local function count_cores()
  local mask, count = ffi.new("uint8_t[?]", MASK_BYTES), 0
  libc.neap_workers_affinity(0, MASK_BYTES, mask)
  for cpu = 0, MASK_BYTES * 8 - 1 do
    count = count + bit.band(bit.rshift(mask[math.floor(cpu / 8)], cpu % 8), 1)
  end
  return count
end

-- Returns { pid, fd }, or nil if the system has no room for another process.
local function start(work, earlier)
  local fds = ffi.new "int[2]"
  if libc.neap_workers_pipe(fds) < 0 then return nil end
  libc.neap_workers_fflush(nil) -- Otherwise the child could write buffered output again.
  local pid = libc.neap_workers_fork()
  if pid == 0 then
    libc.neap_workers_prctl(PR_SET_PDEATHSIG, ffi.new("long", SIGKILL))
    libc.neap_workers_close(fds[0])
    for _, worker in ipairs(earlier) do libc.neap_workers_close(worker.fd) end
    pcall(work, function(result)
      local bytes = assert(serialize.write(result))
      bytes = ffi.string(ffi.new("uint32_t[1]", #bytes), 4) .. bytes
      libc.neap_workers_fflush(nil)
      assert(libc.neap_workers_write(fds[1], bytes, #bytes) == #bytes)
    end)
    libc.neap_workers_exit(0)
  end
  libc.neap_workers_close(fds[1])
  if pid > 0 then return { pid = pid, fd = fds[0] } end
  libc.neap_workers_close(fds[0])
end

-- Returns `size` bytes, or nil if the worker has ended.
local function read(worker, size)
  local bytes, done = ffi.new("uint8_t[?]", size), 0
  while done < size do
    if core.guard_interrupted() then error("interrupted", 0) end
    local count = tonumber(libc.neap_workers_read(worker.fd, bytes + done, size - done))
    if count == 0 or count < 0 and ffi.errno() ~= EINTR then return nil end
    done = done + math.max(count, 0)
  end
  return bytes
end

local function read_result(worker)
  local prefix = read(worker, 4)
  local size = prefix and ffi.cast("uint32_t *", prefix)[0]
  local bytes = size and read(worker, size)
  if bytes then return (serialize.read(ffi.string(bytes, size))) end
  local status = ffi.new "int[1]"
  libc.neap_workers_waitpid(worker.pid, status, 0)
  worker.pid = nil
  local signal = bit.band(status[0], 0x7f)
  local subject = signal > 0 and "signal " .. signal or "exit status " .. bit.rshift(status[0], 8)
  return { failure = { kind = "crash", subject = subject,
    summary = "the worker process ended with " .. subject } }
end

--- Runs tests until one fails. Call it inside watchdog.enable. Raises the error of a test.
---@param tests table `count` may be math.huge. `jobs` is the number of processes (default: one per
---  core); 1 uses this process. `seed(index)` names a test. `run(index)` returns a failure or nil,
---  and plain data; its side effects stay in the worker. `on_pass(index, data)` is called in this
---  process, in order, and ends the series by returning true.
---@return integer|nil index
---@return table? failure its `kind`, `subject`, `summary` and `detail`; may be a loop or a crash
function workers.first_failure(tests)
  local jobs, started = math.min(tests.jobs or count_cores(), tests.count), {}
  local function run(index)
    local failure, data = watchdog.run(tests.seed(index), function() return tests.run(index) end)
    if not failure then return { data = data } end
    return { failure = { kind = failure.kind, subject = failure.subject, summary = failure.summary,
      detail = failure.detail } }
  end
  for first = 1, jobs > 1 and jobs or 0 do
    started[first] = start(function(send)
      for index = first, tests.count, jobs do
        local ok, result = pcall(run, index)
        send(ok and result or { error = tostring(result) })
        if not ok or result.failure then return end
      end
    end, started)
  end
  local ok, result, failure = pcall(function()
    for index = 1, tests.count do
      local worker = started[(index - 1) % jobs + 1]
      local result = not worker and run(index)
        or watchdog.run(tests.seed(index), function() return read_result(worker) end)
      if result.error then error(result.error, 0) end
      if result.failure then return index, result.failure end
      if tests.on_pass(index, result.data) then return end
    end
  end)
  for first = 1, jobs do
    local worker = started[first]
    if worker and worker.pid then
      libc.neap_workers_kill(worker.pid, SIGKILL)
      libc.neap_workers_waitpid(worker.pid, nil, 0)
    end
    if worker then libc.neap_workers_close(worker.fd) end
  end
  if not ok then error(result, 0) end
  return result, failure
end

return workers
