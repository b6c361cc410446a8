-- The real event loop that all runs (run.lua) of a Lua state share: who drives it, signals, and the
-- exit of the process.
--
-- The first run creates the loop, and the last one closes it. One of these drives it:
--
--   neap.run   blocks in the world's own loop, or in luv's if the program has loaded luv.
--   luv        drives the runs of neap.start, once the program has loaded it (luv.lua).
--   a host     watches the descriptor of loop.fd, and calls loop.step.
--
-- Only under `neap run`, or with the option `signals`, does this file end the process.

local C = require "neap.base.cdef"
local Logger = require "neap.runtime.logger"
local Run = require "neap.runtime.run"
local core = require "neap.core"
local errors = require "neap.base.errors"
local escape = require "neap.base.escape"
local luv = require "neap.runtime.luv"
local metrics = require "neap.runtime.metrics"
local real = require "neap.runtime.real"
local stdin = require "neap.runtime.stdin"

local has_buffer, buffer = pcall(require, "string.buffer") -- LuaJIT has had it since 2021.

local loop = {}

--- The loop that has runs, or nil. Its field `world` is the World.
loop.active = nil

--- Set by `neap run --repl`, to make a run accept REPL connections by default.
loop.repl_by_default = false

--- Set by neap.nginx while it calls loop.step.
loop.has_nginx_timer = false

--- Whether this process has had a run.
loop.has_existed = false

-- LuaJIT collects garbage whenever the heap has doubled, and each collection visits all live
-- objects. With a small heap, that would be after every thousand 1 kB bodies. An unused buffer of
-- this size makes collections less frequent. A larger one gains nothing, because the garbage then
-- no longer fits in the CPU cache.
local HEAP_BALLAST_BYTES = 2 * 2 ^ 20

local LUV_ERROR_STATUS = 255 -- luv's own exit status after an error in a callback.

local owns_process = false -- See loop.own_process.
local host -- `{ fd, pid }`: the result of loop.fd, and the process that has created it.

local function log(self, level, event, text)
  self.world.logger:write(level, event, text)
  self.world.logger:dispatch()
end

local function has_host() return host ~= nil and host.pid == core.pid() end

local function add_to_host(self)
  core.epoll_watch(host.fd, core.loop_fd(self.world.handle), true)
  self.has_host = true
  self.world:arm_for_host()
end

-- ---- Signals ------------------------------------------------------------------------------------

local SIGNAL_NAMES = { [C.NEAP_BIND_SIGINT] = "SIGINT", [C.NEAP_BIND_SIGTERM] = "SIGTERM",
  [C.NEAP_BIND_SIGPIPE] = "SIGPIPE" }

-- Tells the signal handlers whether all runs are shutting down.
local function update_stopping(self)
  local is_stopping = true
  for _, run in ipairs(self.world.runs) do is_stopping = is_stopping and run.phase ~= "running" end
  if self.catches_signals then C.neap_bind_signal_set_stopping(is_stopping) end
end

-- Applies each channel's stack file again, at this member, and logs the outcome.
local function reload_stacks(self)
  local world = self.world
  for _, channel in ipairs(world:list_channels()) do
    world:spawn(self.reload, nil, channel)
  end
end

local function handle_signals(self)
  local signal = SIGNAL_NAMES[C.neap_bind_signal_caught()]
  for _, run in ipairs(self.world.runs) do
    if signal and run.phase == "running" then
      log(self, "info", "shutdown", "shutting down on " .. signal)
      run:stop(signal)
    end
  end
  if not self.world.cancelled and C.neap_bind_signal_take_hangup() then reload_stacks(self) end
end

-- Once the loop has closed, ends the process if `may_exit` is set and a signal has asked for that.
-- Only otherwise are the handlers removed, so that a late SIGTERM cannot change the exit status.
local function finish_signals(self, may_exit)
  if not (self.is_closed and self.catches_signals) then return end
  local number = may_exit and C.neap_bind_signal_caught() or 0
  if number == C.NEAP_BIND_SIGTERM then os.exit(0) end
  -- A shell stops a script after Ctrl-C only if the command was ended by the signal.
  if number ~= 0 then C.neap_bind_signal_die(number) end
  C.neap_bind_signal_release()
end

-- ---- Opening and closing ------------------------------------------------------------------------

local function open_loop()
  Logger.warn_of_luajit()
  local world = real.new()
  metrics.serve_if_requested(world)
  return { world = world, heap_ballast = has_buffer and buffer.new(HEAP_BALLAST_BYTES) }
end

local function close_loop(self)
  local world = self.world
  loop.active, self.is_closed = nil, true
  if self.restore_require then self.restore_require() end
  if self.detach_luv then self.detach_luv() end
  if not world:is_inherited() then
    if self.has_host then core.epoll_watch(host.fd, core.loop_fd(world.handle), false) end
    if world.repl_server then world.repl_server:close() end
    world:finish()
  end
end

local function apply_options(self, options)
  if options.open_server and not self.world.repl_server then options.open_server(self.world) end
  local wants_signals = options.signals or options.signals == nil and owns_process
  if wants_signals and not self.catches_signals then
    core.signal_catch(self.world.handle)
    self.catches_signals, self.reload = true, options.reload
  end
end

--- The options of a run.
---@class LoopOptions
---@field signals? boolean
---@field shutdown_timeout? number in nanoseconds
---@field open_server? fun(world: World) opens the REPL server
---@field reload fun(channel: neap.Channel) Called for each channel on SIGHUP.
---  Returns the level and text of a log record.
---@field done? function see neap.RunOptions

local function add_run(main, options)
  local self = loop.active or open_loop()
  local ok, problem = pcall(apply_options, self, options)
  if not ok then
    if not loop.active then close_loop(self) end
    error(problem, 0)
  end
  local run = Run.new(self.world, main, options.shutdown_timeout)
  run.done, run.on_phase = options.done, function() update_stopping(self) end
  update_stopping(self)
  loop.active, loop.has_existed = self, true
  return self, run
end

local function close_run(self, run)
  run:close()
  if not self.world.runs[1] then close_loop(self) end
end

-- Reports an error of a run of neap.start that no function has handled.
local function report_failure(self, problem, traceback)
  local text = traceback or errors.text(problem)
  if not owns_process then return log(self, "error", "run_failed", text) end
  io.stderr:write("neap: ", escape.lines(text), "\n")
  os.exit(1)
end

-- Raises nothing, because luv exits the process after an error in a callback.
local function report_end(self, run)
  local ok, problem = pcall(run.raise_error, run)
  local done = run.done
  run.done = nil -- See Run:close.
  finish_signals(self, ok)
  if not ok and problem == nil then problem = "nil" end
  if done then
    ok, problem = errors.pcall(done, problem)
    if not ok then report_failure(self, problem) end
  elseif not ok then
    report_failure(self, problem, run.failure and run.failure.traceback)
  end
end

-- ---- Driving ------------------------------------------------------------------------------------

-- Does what is due between two iterations, and returns a run that has finished, if any. The other
-- parameters are those of Run:advance.
local function advance(self, is_luv_idle, is_idle)
  if not self.world:is_inherited() then
    self.world:drive_with(stdin.poll) -- Code that is typed at a REPL must not run the loop.
    if self.catches_signals then handle_signals(self) end
  end
  for _, run in ipairs(self.world.runs) do
    if run:advance(is_luv_idle, is_idle) then return run end
  end
end

-- Like `advance`, but also ends the runs that have finished. Returns true once none is left.
local function advance_guests(self, is_luv_idle, is_idle)
  while not self.is_closed do
    local run = advance(self, is_luv_idle, is_idle)
    if not run then return false end
    close_run(self, run)
    report_end(self, run)
    is_idle = false -- The function `done` may have created work.
  end
  return true
end

local function results_or_exit(ok, ...)
  if ok then return ... end
  local world = loop.active and loop.active.world
  local member = world and world:member_of(world.runs[1])
  io.stderr:write("neap: ", escape.lines(errors.prefix_member(member, (...))), "\n")
  os.exit(LUV_ERROR_STATUS)
end

local function call_luv_callback(...) return results_or_exit(errors.pcall(...)) end

local function attach_to_luv(self, is_finished)
  if owns_process then core.luv_set_caller(package.loaded.luv.run, call_luv_callback) end
  self.detach_luv, self.is_luv_closed = luv.attach(self.world, is_finished)
end

local function drive(self)
  local world, loaded, finished = self.world, package.loaded, false
  local function is_finished(is_luv_idle, is_idle)
    finished = advance(self, is_luv_idle, is_idle) ~= nil
    return finished
  end
  local function must_return() return loaded.luv or is_finished() end
  while not finished and not loaded.luv do
    if world:drive(math.huge, false, must_return) == "idle" then advance(self, nil, true) end
  end
  if finished then return end
  attach_to_luv(self, is_finished)
  repeat loaded.luv.run "once" until self.is_luv_closed()
  if finished then return end
  -- The program may have saved uv.walk before it was made to skip these handles.
  loaded.luv.run "nowait" -- luv crashes at exit if a close is still pending.
  error("neap.run: the program has closed Neap's luv handles", 0)
end

-- Makes a run leave its groups without calling the hooks or running luv.
local function leave_now(self, run)
  run:start_leaving()
  self.world.driving = false
  self.world:drive(math.huge, false, function() return run:advance() end)
end

--- Implements neap.run. There must be no other run.
---@param main function
---@param options LoopOptions
function loop.run(main, options)
  local self, run = add_run(main, options)
  self.is_blocking, self.restore_require = true, luv.intercept_require()
  local ok, problem = pcall(drive, self)
  if not ok then -- For example, the luajit command raises "interrupted!" on Ctrl-C.
    run.failure = { value = problem }
    pcall(leave_now, self, run)
  end
  close_run(self, run)
  ok, problem = pcall(run.raise_error, run)
  finish_signals(self, ok)
  if not ok then error(problem, 0) end
end

--- In a forked child, forgets the runs that it has inherited, so that it can start its own.
function loop.drop_inherited()
  local self = loop.active
  if not self or self.is_blocking or not self.world:is_inherited() then return end
  while not self.is_closed do close_run(self, self.world.runs[1]) end
  finish_signals(self, false)
end

--- Implements neap.start.
---@param main function
---@param options LoopOptions
---@return Run run
function loop.start(main, options)
  local is_first = not loop.active
  local self, run = add_run(main, options)
  if not is_first then return run end
  self.world.is_guest = true
  self.world.wait_advice = "must be called in a coroutine of Neap; use neap.spawn or run:spawn"
  local function attach()
    attach_to_luv(self, function(is_luv_idle, is_idle)
      return advance_guests(self, is_luv_idle, is_idle)
    end)
  end
  if package.loaded.luv then attach() else self.restore_require = luv.intercept_require(attach) end
  if has_host() then add_to_host(self) end
  return run
end

--- Implements neap.fd.
---@return integer fd
function loop.fd()
  if has_host() then return host.fd end
  loop.drop_inherited()
  -- Unlike a world's own descriptor, this one stays the same while runs come and go.
  host = { fd = core.epoll_create(), pid = core.pid() }
  if loop.active then add_to_host(loop.active) end
  return host.fd
end

--- Implements neap.step.
---@return boolean is_active
function loop.step()
  local self = loop.active
  if not self then return false end
  if self.is_blocking or self.world.driving then
    errors.raise "step: cannot be called inside neap.run, or in a coroutine or handler of Neap"
  end
  self.world:poll_for_host()
  if not advance_guests(self) then self.world:arm_for_host() end
  return loop.active ~= nil
end

-- ---- Exiting ------------------------------------------------------------------------------------

--- Leaves all groups without calling the hooks or luv, and frees the world. The process must exit
--- next: the caller may be anywhere inside the event loop, which is run again here, on top of it.
--- Does nothing if there is no run, in a forked child, or in a layer callback, where the engine
--- cannot be entered.
---@return boolean ok false if the shutdown has timed out, or may have lost data
function loop.leave_before_exit()
  local self, is_complete = loop.active, true
  if not self or self.world:is_inherited() or core.in_layer() then return true end
  for _, channel in ipairs(self.world:list_channels()) do channel:excuse_active() end
  -- Each further handler may call os.exit too, and running the loop on top of all would overflow
  -- the stack.
  if self.is_exiting and self.world:can_wait() then self.world:wait(self.world:waiter()) end
  self.is_exiting = true
  for _, run in ipairs(self.world.runs) do
    if not run.started then
      log(self, "warning", "shutdown",
        "the main function has not run; call uv.run() or neap.step() after neap.start")
    end
    run:start_leaving()
  end
  while not self.is_closed do
    local run = self.world.runs[1]
    leave_now(self, run)
    local error_count = run.unhandled_count -- Closing reports the stores with unsynced writes.
    close_run(self, run)
    is_complete = is_complete and not run.shutdown_error and run.unhandled_count == error_count
  end
  return is_complete
end

--- Declares that the process exists to run this program, as under `neap run`. Signals are then
--- caught by default, and os.exit and uncaught errors in luv callbacks leave all groups.
function loop.own_process()
  local exit, arguments = os.exit, nil
  owns_process = true
  function os.exit(...) -- luacheck: ignore 122
    arguments = arguments or { ... } -- A callback may call os.exit again while the channels leave.
    local ok, result = pcall(loop.leave_before_exit)
    if not ok then io.stderr:write("neap: cannot leave: ", errors.text(result), "\n") end
    local status = arguments[1]
    local claims_success = status == nil or status == true or status == 0
    if claims_success and not (ok and result) then arguments[1] = 1 end
    exit(unpack(arguments, 1, 2))
  end
end

return loop
