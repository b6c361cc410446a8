-- A Lua program that runs under the `neap` command of one of two builds, and whose output a test
-- reads line by line.

local uv = require "luv"

local TICK_MS = 100
local PATIENCE_SECONDS = 60 -- Far above any wait, so that a busy machine does not fail a test.
local MAX_TAIL = 1500 -- Bytes of standard error that are shown for a failure.

---@class release.Process
---@field name string
---@field status? integer the exit status, or 128 plus a signal; set once all output has been read
local Process = {}
Process.__index = Process

---@class release.ProcessOptions
---@field name string for messages
---@field neap string the absolute path of the command
---@field args string[]
---@field directory string the working directory
---@field variable? string an addition to the environment, as NAME=VALUE
---@field on_line fun(line: string) gets each line of standard output

local running = {}

--- Starts a process, which is killed if this one ends first.
---@param options release.ProcessOptions
---@return release.Process
function Process.start(options)
  local self = setmetatable({ name = options.name, errors = "", input = uv.new_pipe() }, Process)
  local stdout, stderr = uv.new_pipe(), uv.new_pipe()
  local status, unfinished_line = nil, ""
  local pending = 3 -- The exit, and the ends of the two streams.
  local function finish(handle)
    handle:close()
    pending = pending - 1
    if pending > 0 then return end
    self.input:close()
    self.status, running[self] = status, nil
  end
  self.handle = assert(uv.spawn("setpriv", {
    args = { "--pdeathsig", "KILL", "env", options.variable or "--", options.neap,
      unpack(options.args) },
    cwd = options.directory,
    stdio = { self.input, stdout, stderr },
  }, function(code, signal)
    status = signal == 0 and code or 128 + signal
    finish(self.handle)
  end))
  stdout:read_start(function(_, data)
    if not data then return finish(stdout) end
    unfinished_line = (unfinished_line .. data):gsub("([^\n]*)\n", function(line)
      options.on_line(line)
      return ""
    end)
  end)
  stderr:read_start(function(_, data)
    if not data then return finish(stderr) end
    self.errors = (self.errors .. data):sub(-MAX_TAIL)
  end)
  running[self] = true
  return self
end

--- Runs the event loop until `condition` returns true. Raises an error if that takes too long.
---@param what string the subject of the wait
---@param condition fun(): any
function Process.await(what, condition)
  local timer, deadline = uv.new_timer(), os.time() + PATIENCE_SECONDS
  timer:start(TICK_MS, TICK_MS, function() end)
  while not condition() do
    if os.time() > deadline then
      local lines = { ("waited %d s for %s"):format(PATIENCE_SECONDS, what) }
      for process in pairs(running) do table.insert(lines, process:describe()) end
      error(table.concat(lines, "\n"), 0)
    end
    uv.run "once"
  end
  timer:close()
end

--- Returns the name, the state and the end of standard error.
---@return string
function Process:describe()
  local state = self.status and "has exited with status " .. self.status or "is running"
  return ("%s %s\n%s"):format(self.name, state, self.errors)
end

--- Writes a line to standard input.
---@param line string
function Process:write(line) self.input:write(line .. "\n") end

--- Waits for the exit, after sending a signal such as "sigterm" if one is given.
---@param signal? string
---@return integer status
function Process:wait(signal)
  if signal and not self.handle:is_closing() then self.handle:kill(signal) end
  Process.await("the exit of " .. self.name, function() return self.status end)
  return self.status
end

--- Calls the main function of a test, and exits. An error is printed, and gives the status 1.
---@param main fun()
function Process.run(main)
  local ok, problem = pcall(main)
  if not ok then print(problem) end
  os.exit(ok and 0 or 1) -- Closing the Lua state would call the callbacks of open handles.
end

return Process
