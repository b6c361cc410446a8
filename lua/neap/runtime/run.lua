-- The lifecycle of one neap.run or neap.start: the main function, signals, shutdown and exit.
--
--     running ---> hooks ---> leaving ---> closed
--        |                       ^
--        +------- os.exit -------+
--
-- running  Ends on a signal, neap.stop, an error in the main function, a deadlock, or when the main
--          function has returned and nothing is open.
-- hooks    The shutdown hooks run, while everything else keeps working.
-- leaving  All channels leave. The application's coroutines are no longer resumed: a loop that
--          sends would otherwise keep the flush from ending, and then spin on "closed".
--
-- The phases hooks and leaving each end after the shutdown timeout at the latest. Run:advance makes
-- the transitions, and is called after every iteration of the event loop.
--
-- A forked child goes straight to closed, and releases nothing. The members, their locks and the
-- descriptors are still its parent's.

local C = require "neap.base.cdef"
local Logger = require "neap.runtime.logger"
local core = require "neap.core"
local errors = require "neap.base.errors"
local luv = require "neap.runtime.luv"
local metrics = require "neap.runtime.metrics"
local real = require "neap.runtime.real"
local stdin = require "neap.runtime.stdin"

local has_buffer, buffer = pcall(require, "string.buffer") -- LuaJIT has had it since 2021.

local Run = {}
Run.__index = Run

--- The run that is in progress, or nil.
Run.active = nil

--- Set by `neap run --repl`, to make a run accept REPL connections by default.
Run.repl_by_default = false

--- Whether this process has had a run.
Run.has_existed = false

local DEADLOCK = "neap.run: deadlock: the main function is waiting, but no timer or I/O is pending"
local FORKED = "neap.run: a forked child cannot use the event loop of its parent process; "
  .. "fork before neap.run or neap.start"

-- LuaJIT collects garbage whenever the heap has doubled, and each collection visits all live
-- objects. With a small heap, that would be after every thousand 1 kB bodies. An unused buffer of
-- this size makes collections less frequent. A larger one gains nothing, because the garbage then
-- no longer fits in the CPU cache.
local HEAP_BALLAST_BYTES = 2 * 2 ^ 20

local hooks = {} -- Shutdown hooks that have not been called yet, in order of registration.
local owns_process = false -- See Run.own_process.

--- Implements neap.on_shutdown.
---@param f function
function Run.add_hook(f) table.insert(hooks, f) end

local function is_inherited(self)
  return self.world.pointer and C.neap_bind_is_inherited(self.world.pointer)
end

local function close_world(world)
  if world.repl_server then world.repl_server:close() end
  world:finish()
end

--- Creates a real world and queues the main function. Follow it with Run:wait or Run:start.
---@param main function
---@param options table `signals` (boolean or nil), `shutdown_timeout` (ns), `open_server`, an
---  optional function that opens the REPL server of a world, and `reload`, which is called with
---  each channel on SIGHUP and returns the level and text of a log record
---@return table run
function Run.new(main, options)
  Logger.warn_of_luajit()
  local world = real.new()
  metrics.serve_if_requested(world)
  local self = setmetatable({
    world = world, phase = "running", timeout = options.shutdown_timeout, reload = options.reload,
    catches_signals = options.signals or options.signals == nil and owns_process,
    started = false, -- the main function has been called
    returned = false, -- the main function has returned
    failure = nil, -- `{ value }` if the main function has raised an error or is deadlocked
    current_hook = nil, -- the shutdown hook that was called last
    timeout_error = nil, -- text, if a phase of the shutdown has timed out
    deadline = nil, -- the time at which the current phase of the shutdown ends
    asked_to_leave = {}, -- set of channels
    heap_ballast = has_buffer and buffer.new(HEAP_BALLAST_BYTES),
  }, Run)
  local ok, problem = pcall(function()
    if options.open_server then options.open_server(world) end
    if self.catches_signals then core.signal_catch(world.handle) end
  end)
  if not ok then
    close_world(world)
    error(problem, 0)
  end
  world:spawn_cancellable(function()
    self.started = true
    main()
    self.returned = true
  end, function(value, traceback)
    -- Raising the value again later loses the original traceback, so save it for the CLI.
    errors.rethrown = { value = value, traceback = traceback }
    self.failure = { value = value }
    self:stop "error"
  end)
  Run.active, Run.has_existed = self, true
  return self
end

-- ---- Shutdown -----------------------------------------------------------------------------------

local function log(self, level, text)
  self.world.logger:write(level, "shutdown", text)
  self.world.logger:flush()
end

local function enter_phase(self, phase)
  local world = self.world
  self.phase, self.deadline = phase, world:now() + self.timeout
  -- Wake the event loop at the deadline.
  world:spawn(function() world:wait(world:waiter(), self.timeout) end)
end

local function start_leaving(self)
  if self.phase == "leaving" then return end
  self.world:cancel()
  -- The rest of the time is for a leave's first wait for acks, and for its request.
  self.world.max_leave_extension = self.timeout / 2
  enter_phase(self, "leaving")
end

local function call_hooks(self, reason)
  while hooks[1] do
    self.current_hook = table.remove(hooks)
    local ok, text = errors.pcall(errors.with_repl_limit(self.current_hook), reason)
    if not ok and not errors.report_to_repl(self.current_hook, text) then
      self.world:report_error(text)
    end
  end
  start_leaving(self)
end

--- Starts the shutdown, unless it has started already. Does not yield.
---@param reason? string for the shutdown hooks (default "stop")
function Run:stop(reason)
  if self.phase ~= "running" then return end
  if not hooks[1] then return start_leaving(self) end
  enter_phase(self, "hooks")
  self.world:spawn_cancellable(call_hooks, nil, self, reason or "stop")
end

-- Makes every open channel leave, including any that a callback has opened during the shutdown.
local function leave_channels(self)
  for _, channel in ipairs(self.world:list_channels()) do
    if not self.asked_to_leave[channel] then
      self.asked_to_leave[channel] = true
      channel:leave { wait = false }
    end
  end
end

local function caught_signal(self)
  local number = self.catches_signals and C.neap_bind_signal_caught() or 0
  return number ~= 0 and (number == C.NEAP_BIND_SIGINT and "SIGINT" or "SIGTERM")
end

-- Applies each channel's stack file again, at this member, and logs the outcome.
local function reload_stacks(self)
  local world = self.world
  for _, channel in ipairs(world:list_channels()) do
    world:spawn(function()
      local level, text = self.reload(channel)
      world.logger:write(level, "reload", ("SIGHUP: %s: %s"):format(channel.name, text))
    end)
  end
end

local function stop_if_ended(self, is_luv_idle, is_idle)
  local signal = caught_signal(self)
  if signal then
    log(self, "info", "shutting down on " .. signal)
    return self:stop(signal)
  end
  if self.catches_signals and C.neap_bind_signal_take_hangup() then reload_stacks(self) end
  local is_done = self.returned and self.world.open_channels == 0
  if not (is_done or is_idle) or is_luv_idle and not is_luv_idle() then return end
  if not is_done then self.failure = { value = DEADLOCK } end
  self:stop(is_done and "done" or "error")
end

local function report_timeout(self, text)
  log(self, "error", text)
  self.timeout_error = self.timeout_error or "incomplete shutdown: " .. text
end

local function location_of(f)
  local info = debug.getinfo(f, "S")
  return ("%s:%d"):format(info.short_src, info.linedefined)
end

local function report_hook_timeout(self)
  local slow = self.current_hook and "hook at " .. location_of(self.current_hook) or "hooks"
  local text, skipped = ("the shutdown %s did not return within shutdown_timeout"):format(slow), {}
  for index = #hooks, 1, -1 do table.insert(skipped, location_of(hooks[index])) end
  if skipped[1] then text = text .. "; skipped the hooks at " .. table.concat(skipped, ", ") end
  report_timeout(self, text)
end

local function report_leave_timeout(self)
  local names = {}
  for index, channel in ipairs(self.world:list_channels()) do
    names[index] = channel.group .. "/" .. channel.name
  end
  report_timeout(self, "could not leave within shutdown_timeout: " .. table.concat(names, ", "))
end

--- Moves to the next phase if the current one has ended.
---@param is_luv_idle? function if luv is in use, tests whether it has nothing to wait for
---@param is_idle? boolean true if the world has nothing to wait for
---@return boolean finished true if only closing remains
function Run:advance(is_luv_idle, is_idle)
  local world = self.world
  if is_inherited(self) then
    if not self.returned then self.failure = self.failure or { value = FORKED } end
    return true
  end
  if self.phase == "running" then
    stop_if_ended(self, is_luv_idle, is_idle)
    if self.phase == "running" then return false end
  end
  if self.phase == "hooks" then
    if world:now() < self.deadline then return false end
    report_hook_timeout(self)
    start_leaving(self)
  end
  leave_channels(self)
  if world.open_channels == 0 then return true end
  if world:now() < self.deadline then return false end
  report_leave_timeout(self)
  return true
end

local function release(self)
  Run.active, hooks, self.phase = nil, {}, "closed"
  if self.detach_luv then self.detach_luv() end
  if not is_inherited(self) then close_world(self.world) end
  if self.catches_signals then core.signal_release() end
end

-- Frees the world. Raises the error of the run, if any. Otherwise exits if a signal was caught.
local function close(self)
  release(self)
  if self.failure then error(self.failure.value, 0) end
  self.world:raise_errors()
  if self.timeout_error then error(self.timeout_error, 0) end
  local signal = caught_signal(self)
  -- A shell stops a script after Ctrl-C only if the command was ended by the signal.
  if signal == "SIGINT" then core.signal_die(C.NEAP_BIND_SIGINT) end
  if signal then os.exit(0) end
end

-- ---- Driving ------------------------------------------------------------------------------------

local function attach_to_luv(self, on_finished)
  if owns_process then core.luv_set_exit(package.loaded.luv.run, os.exit) end
  self.detach_luv, self.is_luv_closed = luv.attach(self.world, function(is_luv_idle, is_idle)
    stdin.poll(self.world)
    return self:advance(is_luv_idle, is_idle)
  end, on_finished)
end

local function drive(self)
  local world, loaded, finished = self.world, package.loaded, false
  local function must_return()
    if loaded.luv then return true end
    stdin.poll(world)
    finished = self:advance()
    return finished
  end
  while not finished and not loaded.luv do
    if world:drive(math.huge, false, must_return) == "idle" then self:advance(nil, true) end
  end
  if finished then return end
  attach_to_luv(self, function() finished = true end)
  repeat loaded.luv.run "once" until self.is_luv_closed()
  if finished then return end
  -- The program may have saved uv.walk before it was made to skip these handles.
  loaded.luv.run "nowait" -- luv crashes at exit if a close is still pending.
  error("neap.run: the program has closed Neap's luv handles", 0)
end

-- Leaves all groups without calling the hooks or running luv.
local function leave_now(self)
  start_leaving(self)
  self.world.driving = false
  self.world:drive(math.huge, false, function() return self:advance() end)
end

--- Runs the event loop until the run has ended. Raises its error, if any.
function Run:wait()
  local restore_require = luv.intercept_require()
  local ok, problem = pcall(drive, self)
  restore_require()
  if not ok then -- For example, the luajit command raises "interrupted!" on Ctrl-C.
    self.failure = { value = problem }
    pcall(leave_now, self)
  end
  close(self)
end

local function exit_on_error(problem)
  if problem == nil then return end
  local rethrown = errors.rethrown
  local text = rethrown and rawequal(rethrown.value, problem) and rethrown.traceback
  io.stderr:write("neap: ", errors.trimmed(text or errors.text(problem)), "\n")
  os.exit(1)
end

--- Lets luv's event loop drive the run.
---@param done? function called when the run has ended, with its error or nil
function Run:start(done)
  attach_to_luv(self, function()
    local ok, problem = pcall(close, self)
    if not ok and problem == nil then problem = "nil" end
    return (done or exit_on_error)(problem)
  end)
end

-- ---- Exiting ------------------------------------------------------------------------------------

--- Leaves all groups without calling the hooks or luv, and frees the world. The process must exit
--- next: the caller may be anywhere inside the event loop, which is run again here, on top of it.
--- Does nothing if there is no run, in a forked child, or in a layer callback, where the engine
--- cannot be entered.
---@return boolean ok false if the shutdown has timed out
function Run.leave_before_exit()
  local self = Run.active
  if not self or is_inherited(self) or core.in_layer() then return true end
  if not self.started then
    log(self, "warning", "the main function has not run; call uv.run() after neap.start")
  end
  leave_now(self)
  release(self)
  return not self.timeout_error
end

--- Declares that the process exists to run this program, as under `neap run`. Signals are then
--- caught by default, and os.exit and uncaught errors in luv callbacks leave all groups.
function Run.own_process()
  local exit, arguments = os.exit, nil
  owns_process = true
  function os.exit(...) -- luacheck: ignore 122
    arguments = arguments or { ... } -- A callback may call os.exit again while the channels leave.
    local ok, problem = pcall(Run.leave_before_exit)
    if not ok then io.stderr:write("neap: cannot leave: ", errors.text(problem), "\n") end
    exit(unpack(arguments, 1, 2))
  end
end

return Run
