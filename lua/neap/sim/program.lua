-- A Lua file that runs in a simulated process as it would under `neap run FILE NAME`.
--
-- The file has its own globals and modules (globals.lua). It shares the module "neap", whose
-- functions that concern the whole process, such as neap.run, call the methods of World.program().
-- The shutdown has the phases of a real one (runtime/run.lua): the hooks, and then the leave.
--
-- An error reaches World:report_error like that of any coroutine. If it ends the file or the main
-- function, the process then shuts down.

local Logger = require "neap.runtime.logger"
local Process = require "neap.runtime.process"
local coroutine = require "neap.base.coroutine"
local errors = require "neap.base.errors"
local keys = require "neap.base.keys"
local new_globals = require "neap.sim.globals"
local stacks = require "neap.stack"

---@class Program
---@field process Process
---@field world World
---@field globals table
---@field hooks function[] the shutdown hooks that have not been called, oldest first
---@field partial_line string output that lacks its newline
---@field log_level string
---@field is_running? boolean neap.run has been called and has not returned
---@field reason? string why the current neap.run is ending, as for neap.on_shutdown
---@field waiter? table wakes Program:await
local Program = {}
Program.__index = Program

local EXIT_TIMEOUT = 5e9 -- For the leave in os.exit, in nanoseconds.
local MAX_PARTIAL_LINE = 8000 -- Output without a newline is printed once it has this many bytes.
local LEVELS = Logger.CONSTANTS.level
local ENDED = { dead = true } -- The owner of the coroutines of a run that has ended.

-- ---- Output -------------------------------------------------------------------------------------

--- Prints the complete lines of the program's output under its name.
---@param text string
function Program:write(text)
  text = self.partial_line .. text
  if #text >= MAX_PARTIAL_LINE and text:sub(-1) ~= "\n" then text = text .. "\n" end
  local world, name, rest = self.world, self.process.name, 1
  for line, after in text:gmatch "([^\n]*)\n()" do
    if world.collector then world.collector:mark("step", name, "prints " .. line) end
    local output = name .. ": " .. line
    if world.on_output then world.on_output(output) else io.write(output, "\n") end
    rest = after
  end
  self.partial_line = text:sub(rest)
end

--- Prints a remark of Neap about the program.
---@param text string
function Program:note(text)
  self:write(("%s(%s)\n"):format(self.partial_line == "" and "" or "\n", text))
end

--- Implements neap.log.info and the like. The records are part of the program's output.
function Program:log(level, text, fields)
  if LEVELS[level] > LEVELS[self.log_level] then return end
  for _, name in ipairs(keys.sorted(fields or {})) do
    text = ("%s %s=%s"):format(text, name, tostring(fields[name]))
  end
  self:write(("%s: %s\n"):format(level, text))
end

--- Implements neap.log.configure, which must not affect the other processes.
function Program:configure_log(options)
  if options.level ~= nil then self.log_level = options.level or "info" end
  local other = keys.unknown(options, { level = true })
  if other then self:note(("log.configure: '%s' is skipped in a simulation"):format(other)) end
end

-- ---- Joining ------------------------------------------------------------------------------------

--- Returns the options of neap.join with the additions of the REPL or scenario, if any.
---@param options neap.JoinOptions valid ones
---@return neap.JoinOptions
function Program:join_options(options)
  local name, prepare = self.process.name, self.world.prepare_join
  if options.name and options.name ~= name then
    errors.raise("join: the simulated process '%s' cannot join as '%s'; use name = arg[1], or omit "
      .. "the option", name, options.name)
  end
  if not prepare then return options end
  options = keys.copy(options)
  options.stack, options.with = prepare(stacks.prepare(options.stack, options.with).description)
  return options
end

local function list_channels(self)
  local list = {}
  for _, channel in ipairs(self.world.open_channels) do
    if self.world.owners[channel] == self.process then list[#list + 1] = channel end
  end
  return list
end

-- ---- Lifecycle ----------------------------------------------------------------------------------

--- Makes Program:await test its condition again.
function Program:wake()
  if self.waiter then self.waiter.wake() end
end

--- Yields until `is_done` returns true. Returns false if that takes over `limit` nanoseconds.
function Program:await(is_done, limit)
  local deadline = self.world:now() + limit
  while not is_done() do
    if self.world:now() >= deadline then return false end
    self.waiter = self.world:waiter()
    self.world:wait(self.waiter, deadline - self.world:now())
  end
  return true
end

-- Runs `f` in a coroutine of the process until it yields. Once it has ended, calls `on_end` with
-- whether it has succeeded. It is not wrapped in pcall, so that its frames outlive an error.
local function start(self, f, on_end, ...)
  local world, co = self.world, coroutine.create(f)
  world.owners[co], world.cancellable[co] = self.process, true
  world.guards[co] = function(thread, ...)
    local ok, problem = coroutine.resume(thread, ...)
    if coroutine.status(thread) == "dead" then on_end(ok) end
    return ok, problem
  end
  world:resume(co, ...)
end

local function call_hooks(self, timeout)
  local is_done = false
  start(self, function()
    while self.hooks[1] do
      local ok, text = errors.pcall(table.remove(self.hooks), self.reason)
      if not ok then self.world:report_error(text) end
    end
  end, function()
    is_done = true
    self:wake()
  end)
  if self:await(function() return is_done end, timeout) then return end
  self.world:report_error "the shutdown hooks did not return within shutdown_timeout"
end

-- Ends the application's coroutines other than the caller, and leaves all groups.
local function leave(self, timeout)
  local world = self.world
  for co in keys.each(world.cancellable) do -- any order: the coroutines are independent
    local is_own = world.owners[co] == self.process and co ~= coroutine.running()
    if is_own then world.owners[co] = ENDED end
  end
  for _, channel in ipairs(list_channels(self)) do channel:leave { wait = false } end
  if self:await(function() return not list_channels(self)[1] end, timeout) then return end
  self:note "could not leave within shutdown_timeout"
  for _, channel in ipairs(list_channels(self)) do channel:close() end
end

--- Implements neap.stop.
---@param reason? string for the shutdown hooks (default "stop")
function Program:stop(reason)
  self.reason = self.reason or reason or "stop"
  self:wake()
end

--- Implements neap.run. After an error in `main` it does not return, because that error has been
--- reported already and ends the process.
---@param main function
---@param timeout number the limit for each phase of the shutdown, in nanoseconds
function Program:run(main, timeout)
  self.world:check_can_wait "run"
  if self.is_running then errors.raise "run: cannot be called inside neap.run" end
  self.is_running, self.reason = true, nil
  local has_returned, has_failed = false, false
  start(self, main, function(ok)
    has_returned, has_failed = ok, not ok
    if ok then self:wake() else self:stop "error" end
  end)
  self:await(function()
    return self.reason or has_returned and not list_channels(self)[1]
  end, math.huge)
  self:stop "done"
  call_hooks(self, timeout)
  leave(self, timeout)
  self.is_running = false
  if has_failed then self:exit() end
end

--- Implements os.exit: leaves all groups and ends the process. Never returns. A status that means
--- failure is reported as an error.
---@param status? integer|boolean
function Program:exit(status)
  local world = self.world
  world:check_can_wait "os.exit"
  if status ~= nil and status ~= true and status ~= 0 then
    world:report_error(("%s: os.exit: %s has exited with status %d"):format(errors.where(),
      self.process.name, status or 1))
  end
  leave(self, EXIT_TIMEOUT)
  self:note "exited"
  self.process:kill()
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
  if not chunk then errors.raise("cannot start %s: %s", name, problem) end
  local process = Process.named(world, name)
  if process.program then errors.raise("cannot start %s: it is running already", name) end
  local level = os.getenv "NEAP_LOG"
  local self = setmetatable({ process = process, world = world, hooks = {}, partial_line = "",
    log_level = LEVELS[level] and level or "info" }, Program)
  self.globals = new_globals(self, { [0] = path, name, ... })
  process.program, process.has_program = self, true
  start(self, setfenv(chunk, self.globals), function()
    process:run(self.exit, self)
  end, name, ...)
  return self
end

return Program
