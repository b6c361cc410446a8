-- Drives a program through an 80x24 pseudo-terminal, in the manner of expect(1).
--
--     local t = pty.start("neap repl", { HOME = dir })
--     t:type "status()\r"
--     t:expect "coordinator"
--     t:close()

local ffi = require "ffi"

ffi.cdef [[
  typedef struct { unsigned short rows, columns, x, y; } pty_size;
  typedef struct { int fd; short events, revents; } pty_poll;
  int forkpty(int *master, char *name, const void *termios, const pty_size *size);
  int execl(const char *path, const char *arg, ...);
  void _exit(int code);
  ssize_t read(int fd, void *bytes, size_t size);
  ssize_t write(int fd, const void *bytes, size_t size);
  int poll(pty_poll *wanted, unsigned long count, int ms);
  int close(int fd);
  int kill(int pid, int signal);
  int waitpid(int pid, int *status, int options);
]]

-- Before glibc 2.34, forkpty is in libutil.
local found, library = pcall(function() return ffi.C.forkpty and ffi.C end)
local util = found and library or ffi.load "util.so.1"

local pty = {}

local Pty = {}
Pty.__index = Pty

local TIMEOUT_MS = 20000

--- Starts a command with optional extra environment variables. The caller must close the result.
function pty.start(command, environment)
  local master, size = ffi.new "int[1]", ffi.new("pty_size", 24, 80, 0, 0)
  local variables = { "TERM=xterm", "LC_ALL=C.UTF-8", "PAGER=cat" }
  for name, value in pairs(environment or {}) do
    variables[#variables + 1] = ("%s='%s'"):format(name, value)
  end
  local line = ("exec env %s %s"):format(table.concat(variables, " "), command)
  local pid = util.forkpty(master, nil, nil, size)
  if pid == 0 then
    ffi.C.execl("/bin/sh", "sh", "-c", line, ffi.cast("char *", nil))
    ffi.C._exit(127)
  end
  assert(pid > 0, "forkpty failed")
  return setmetatable({ pid = pid, fd = master[0], seen = "", from = 1 }, Pty)
end

local bytes = ffi.new "char[65536]"

-- Waits up to `ms` for output and buffers it. Returns true, false on timeout, or nil at EOF.
local function read_output(self, ms)
  local wanted = ffi.new("pty_poll", self.fd, 1, 0)
  if ffi.C.poll(wanted, 1, ms) <= 0 then return false end
  local count = ffi.C.read(self.fd, bytes, 65536)
  if count <= 0 then return nil end
  self.seen = self.seen .. ffi.string(bytes, count)
  return true
end

-- Removes escape sequences, carriage returns and bells.
local function plain(text)
  return (text:gsub("\27%[[%d;?]*[@-~]", ""):gsub("[\r\7]", ""))
end

--- Sends keystrokes to the program.
function Pty:type(text)
  ffi.C.write(self.fd, text, #text)
end

--- Consumes output up to and including the plain string `text`, and returns what preceded it.
--- Raises an error at EOF or after waiting for `ms` milliseconds (default 20 s).
function Pty:expect(text, ms)
  local waited = 0
  while true do
    local shown = plain(self.seen):sub(self.from)
    local at, last = shown:find(text, 1, true)
    if at then
      self.from = self.from + last
      return shown:sub(1, at - 1)
    end
    local more = read_output(self, 100)
    if more == nil or waited > (ms or TIMEOUT_MS) then
      error(("%s while waiting for %q in:\n%s"):format(more == nil and "EOF" or "timeout", text,
        shown), 2)
    end
    if not more then waited = waited + 100 end
  end
end

--- Enters a line and returns the output up to the next REPL prompt, without the echoed line.
function Pty:eval(line)
  self:type(line .. "\r")
  local waited = 0
  while true do
    local shown = plain(self.seen):sub(self.from)
    local answer = shown:match "^[^\n]*\n(.*)neap> $"
    if answer then
      self.from = self.from + #shown
      return answer
    end
    local more = read_output(self, 100)
    if more == nil or waited > TIMEOUT_MS then
      error(("no prompt after entering %q; output:\n%s"):format(line, shown), 2)
    end
    if not more then waited = waited + 100 end
  end
end

--- Sends a signal to the program.
function Pty:signal(number) ffi.C.kill(self.pid, number) end

--- Waits for the program to end, and kills it if it stays silent for 20 s. Returns its exit code,
--- or the negated signal number.
function Pty:wait()
  local more
  repeat more = read_output(self, TIMEOUT_MS) until not more
  if more == false then self:signal(9) end
  local status = ffi.new "int[1]"
  ffi.C.waitpid(self.pid, status, 0)
  self.pid = nil
  local signal = bit.band(status[0], 127)
  return signal == 0 and bit.rshift(status[0], 8) % 256 or -signal
end

--- Kills the program if it is still running, and closes the terminal.
function Pty:close()
  if self.pid then
    ffi.C.kill(self.pid, 9)
    self:wait()
  end
  if self.fd then ffi.C.close(self.fd) end
  self.fd = nil
end

return pty
