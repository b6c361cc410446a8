-- Runs numbered tests in forked processes, and finds the first that fails.
--
-- With n workers, each runs every nth test and writes one byte to its pipe for each that passes.
-- The parent reads the pipes in turn, so the result does not depend on n or on timing. A worker
-- ends at a failure or a crash, and is killed if the parent ends, even in a test that loops.

local ffi = require "ffi"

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
    pcall(work, function(note)
      return libc.neap_workers_write(fds[1], string.char(note), 1) == 1
    end)
    libc.neap_workers_fflush(nil)
    libc.neap_workers_exit(0)
  end
  libc.neap_workers_close(fds[1])
  if pid > 0 then return { pid = pid, fd = fds[0] } end
  libc.neap_workers_close(fds[0])
end

-- Returns what `fails` has returned for the worker's next test.
local function read_result(worker)
  local note = ffi.new "uint8_t[1]"
  local count
  repeat count = libc.neap_workers_read(worker.fd, note, 1)
  until count >= 0 or ffi.errno() ~= EINTR
  return count ~= 1, note[0]
end

--- Finds the first test that fails, raises an error or crashes its worker.
---@param count integer
---@param jobs? integer number of processes (default: one per core); 1 uses this process
---@param fails fun(index: integer): any, integer? Its side effects stay in the worker. The second
---  result is a note from 0 to 255 for `on_pass`.
---@param on_pass fun(index: integer, note: integer) called in this process, in order
---@return integer|nil index
function workers.first_failure(count, jobs, fails, on_pass)
  jobs = math.min(jobs or count_cores(), count)
  local started = {}
  for first = 1, jobs > 1 and jobs or 0 do
    started[first] = start(function(report_pass)
      for index = first, count, jobs do
        local has_failed, note = fails(index)
        if has_failed or not report_pass(note or 0) then return end
      end
    end, started)
  end
  local ok, result = pcall(function()
    for index = 1, count do
      local worker = started[(index - 1) % math.max(jobs, 1) + 1]
      local has_failed, note
      if worker then has_failed, note = read_result(worker) else has_failed, note = fails(index) end
      if has_failed then return index end
      on_pass(index, note or 0)
    end
  end)
  for first = 1, jobs do
    local worker = started[first]
    if worker then
      libc.neap_workers_kill(worker.pid, SIGKILL)
      libc.neap_workers_waitpid(worker.pid, nil, 0)
      libc.neap_workers_close(worker.fd)
    end
  end
  if not ok then error(result, 0) end
  return result
end

return workers
