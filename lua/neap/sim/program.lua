-- A Lua file that runs in a simulated process as it would under `neap run FILE NAME`.
--
-- The file has its own globals and modules (globals.lua), but all programs share the module "neap".
-- Some functions of that module, such as neap.run, concern the whole process. They find the calling
-- program with World.program(), and use its methods and fields instead.

local Logger = require "neap.runtime.logger"
local Process = require "neap.runtime.process"
local coroutine = require "neap.base.coroutine"
local errors = require "neap.base.errors"
local keys = require "neap.base.keys"
local new_globals = require "neap.sim.globals"
local redact = require "neap.base.redact"
local stacks = require "neap.stack"

---@class Program
---@field process Process
---@field world World
---@field globals table
---@field logger table for the records of neap.log
---@field hooks function[] the shutdown hooks that have not been called, oldest first
---@field partial_line string[] the pieces of output that lacks its newline
---@field shutdown? table during neap.run, a waiter that is woken with the reason for its end
---@field is_exiting? boolean os.exit has been called
---@field raised? { value: any } the error that neap.run has rethrown; it is already reported
local Program = {}
Program.__index = Program

--- Prints the complete lines of the program's output under its name.
---@param text string
function Program:write(text)
  local world, name, rest = self.world, self.process.name, 1
  for newline in text:gmatch "()\n" do
    local line = table.concat(self.partial_line) .. text:sub(rest, newline - 1)
    self.partial_line = {}
    if world.collector then world.collector:mark("step", name, "prints " .. line) end
    local output = name .. ": " .. line
    if world.on_output then world.on_output(output) else io.write(output, "\n") end
    rest = newline + 1
  end
  if rest <= #text then table.insert(self.partial_line, text:sub(rest)) end
end

--- Returns the options with which this program's neap.join proceeds. The REPL or a scenario may
--- change the stack, for example to add checkers. Raises an error if `name` is not that of the
--- process.
---@param options neap.JoinOptions valid ones
---@return neap.JoinOptions
function Program:join_options(options)
  local name, adapt = self.process.name, self.world.adapt_stack
  if options.name and options.name ~= name then
    errors.raise("join: the simulated process '%s' cannot join as '%s'; use name = arg[1], or omit "
      .. "the option", name, options.name)
  end
  if not adapt then return options end
  options = keys.copy(options)
  options.stack, options.with = adapt(stacks.prepare(options.stack, options.with).description)
  return options
end

--- Lists the open channels of the process.
function Program:channels()
  local list = {}
  for _, channel in ipairs(self.world.open_channels) do
    if self.world.owners[channel] == self.process then list[#list + 1] = channel end
  end
  return list
end

-- Runs `f` in a new coroutine of the process, until it first yields.
local function start(self, f, ...)
  local co = coroutine.create(f)
  self.world.owners[co], self.world.cancellable[co] = self.process, true
  self.world:resume(co, ...)
end

-- Calls a function of the application. If it raises an error, reports it and returns it in the
-- field `value` of a table. An error that neap.run has rethrown is not reported a second time.
local function call(self, f, ...)
  local failure = {}
  local ok, text = xpcall(f, function(value)
    failure.value = value
    local is_reported = self.raised and rawequal(value, self.raised.value)
    return not is_reported and errors.traceback(value)
  end, ...)
  if ok then return nil end
  if text then self.world:report_error(errors.caught(text), nil, self.process) end
  return failure
end

-- Ends the application's coroutines other than the caller, and leaves all groups.
local function leave(self)
  local world = self.world
  for co in keys.each(world.cancellable) do -- any order: the coroutines are independent
    if world.owners[co] == self.process and co ~= coroutine.running() then world:abandon(co) end
  end
  local channels, group = self:channels(), {}
  for _, channel in ipairs(channels) do channel:leave_in_shutdown(group) end
  for _, channel in ipairs(channels) do
    local ok, _, detail = channel:wait_for_close()
    if not ok then world:report_error("incomplete shutdown: " .. detail, nil, self.process) end
  end
end

local function end_process(self)
  leave(self)
  if self.partial_line[1] then self:write "\n" end
  self:write "(exited)\n"
  self.process:kill()
end

--- Implements neap.run, with the phases of runtime/run.lua. An error in `main` is reported at once,
--- so that a REPL stops there, and is raised again after the shutdown.
---@param main function
function Program:run(main)
  local world = self.world
  world:check_can_wait "run"
  if self.shutdown then errors.raise "run: cannot be called inside neap.run" end
  local shutdown, failure = world:waiter(), nil
  self.shutdown, self.raised = shutdown, nil
  start(self, function()
    failure = call(self, main)
    if failure then return shutdown.wake "error" end
    world:spawn(function()
      while self:channels()[1] do self:channels()[1]:wait_for_close() end
      shutdown.wake "done"
    end)
  end)
  local reason = world:wait(shutdown)
  while self.hooks[1] do call(self, table.remove(self.hooks), reason) end
  leave(self)
  self.shutdown, self.raised = nil, failure
  if failure then error(failure.value, 0) end
  return true
end

--- Implements os.exit. Never returns. A status that means failure is reported as an error.
---@param status? integer|boolean
function Program:exit(status)
  local world = self.world
  world:check_can_wait "os.exit"
  if status ~= nil and status ~= true and status ~= 0 then
    local text = ("%s: os.exit with status %d"):format(errors.where(), status or 1)
    world:report_error(text, nil, self.process)
  end
  for _, channel in ipairs(self:channels()) do channel:excuse_active() end
  -- The caller may be one of the coroutines that end with the process, so another one ends that.
  if not self.is_exiting then
    self.is_exiting = true
    start(self, end_process, self)
  end
  world:wait(world:waiter())
end

--- Reads a file and runs it as the process `name`, until it first yields. Raises an error if the
--- file cannot be compiled, or if the process is running a file already.
---@param world World
---@param name string
---@param path string
---@param ... any further arguments for the file, after the name
---@return Program program
function Program.start(world, name, path, ...)
  local chunk, problem = loadfile(path)
  if not chunk then
    errors.raise("cannot start %s: %s", name, redact.file_error(problem, path))
  end
  local process = Process.named(world, name)
  if process.program then errors.raise("cannot start %s: it is running already", name) end
  local self = setmetatable({ process = process, world = world, hooks = {}, partial_line = {} },
    Program)
  self.logger = Logger.for_program(world.handle, function(line) self:write(line .. "\n") end)
  self.globals = new_globals(self, { [0] = path, name, ... })
  process.program, process.has_started = self, true
  start(self, function(...)
    call(self, setfenv(chunk, self.globals), ...)
    -- A file that never yields gets here before Program.start has returned. The end of the process
    -- is queued, so that the caller still gets a running process.
    process:run(end_process, self)
  end, name, ...)
  return self
end

return Program
