-- The lifecycle of one neap.run or neap.start: the main function, and the shutdown.
--
--     running ---> hooks ---> leaving ---> closed
--        |                       ^
--        +------- os.exit -------+
--
-- running  Ends on a signal, neap.stop, an error in the main function, a deadlock, or when the main
--          function has returned and nothing is open.
-- hooks    The shutdown hooks run, while everything else keeps working.
-- leaving  All channels leave, which finishes their callbacks. The application's other coroutines
--          are no longer resumed: a loop that sends would otherwise spin on "closed".
--
-- The phases hooks and leaving each end after the shutdown timeout at the latest. Without one, the
-- hooks have HOOKS_TIMEOUT, and each leave has its own limit. Run:advance makes the transitions,
-- and is called after every iteration of the event loop (loop.lua).
--
-- Several runs can share a world. Each owns the coroutines, channels, stores and hooks that its
-- code creates; see world.owner. Those that a callback of the host creates have no owner, and end
-- with the last run.
--
-- A forked child goes straight to closed, and releases nothing. The members, their locks and the
-- descriptors are still its parent's.

local errors = require "neap.base.errors"
local introspect = require "neap.runtime.introspect"
local keys = require "neap.base.keys"
local quantity = require "neap.base.quantity"
local require_lazily = require "neap.base.lazy"

---@module "neap.runtime.store"
local store = require_lazily "neap.runtime.store"

---@class Run
local Run = {}
Run.__index = Run

local DEADLOCK = "neap.run: deadlock: the main function is waiting, but no timer or I/O is pending"
local FORKED = "a forked child cannot use the event loop of its parent process; "
  .. "fork before neap.run or neap.start"

local HOOKS_TIMEOUT = 5e9
-- A leave gets this part of the shutdown timeout, or half if that is less, to notify the group.
local NOTIFY_TIME = 1e9

local hooks = {} -- `{ f, owner }` for each shutdown hook that has not been called, oldest first.

--- Implements neap.on_shutdown.
---@param f function
---@param owner? Run
function Run.add_hook(f, owner) table.insert(hooks, { f = f, owner = owner }) end

--- Adds a run to a real world, and queues its main function.
---@param world World
---@param main function
---@param timeout? number the limit for each phase of the shutdown, in nanoseconds
---@return Run run
function Run.new(world, main, timeout)
  local self = setmetatable({
    world = world, phase = "running", timeout = timeout,
    started = false, -- the main function has been called
    returned = false, -- the main function has returned
    cancelled = false, -- see World:spawn_cancellable
    failure = nil, -- `{ value }` if the main function has raised an error or is deadlocked
    unhandled = {}, unhandled_count = 0, -- see World:report_error
    current_hook = nil, -- the shutdown hook that was called last
    shutdown_error = nil, -- text, if a phase of the shutdown has timed out or a leave has failed
    deadline = nil, -- the time at which the current phase of the shutdown ends
    has_awaited_leave = false, -- a channel has been leaving since the hooks' time last started
    asked_to_leave = {}, -- set of channels
    leave_group = {}, -- see channel/leave.lua
  }, Run)
  table.insert(world.runs, self)
  world.cancelled = false
  self:spawn(function()
    self.started = true
    main()
    self.returned = true
  end, function(value, traceback)
    -- Raising the value again later loses the original traceback, so save it for the report.
    errors.rethrown = { value = value, traceback = traceback }
    self.failure = errors.rethrown
    self:stop "error"
  end)
  return self
end

--- Like World:spawn_cancellable, for a coroutine of this run.
function Run:spawn(f, on_failure, ...)
  self.world.owners[self.world:spawn_cancellable(f, on_failure, ...)] = self
end

-- ---- Ownership ----------------------------------------------------------------------------------

local function is_last(self)
  for _, run in ipairs(self.world.runs) do
    if run ~= self and run.phase ~= "leaving" then return false end
  end
  return true
end

-- Tests whether the things of `owner`, which may be nil, end with this run.
local function ends_with(self, owner)
  return owner == self or (not owner or owner.phase == "closed") and is_last(self)
end

-- Lists the open channels that end with this run.
local function list_channels(self)
  local list = {}
  for _, channel in ipairs(self.world.open_channels) do
    if ends_with(self, self.world.owners[channel]) then list[#list + 1] = channel end
  end
  return list
end

local function has_channels(self)
  for _, channel in ipairs(self.world.open_channels) do
    if ends_with(self, self.world.owners[channel]) then return true end
  end
  return false
end

-- Returns the index of the newest hook that ends with this run, or nil.
local function find_hook(self)
  for index = #hooks, 1, -1 do
    if ends_with(self, hooks[index].owner) then return index end
  end
end

local function take_hook(self)
  local index = find_hook(self)
  return index and table.remove(hooks, index).f
end

-- ---- Shutdown -----------------------------------------------------------------------------------

local function enter_phase(self, phase, timeout)
  local world = self.world
  self.phase, self.deadline = phase, world:now() + timeout
  if self.on_phase then self.on_phase() end -- Set by loop.lua.
  if self.alarm then self.alarm.wake() end
  local alarm = world:waiter() -- Wakes the event loop at the deadline.
  self.alarm = alarm
  world:spawn(function() world:wait(alarm, timeout) end)
end

--- Skips the remaining hooks, and stops the application's coroutines. Idempotent.
function Run:start_leaving()
  if self.cancelled then return end
  self.cancelled = true
  self.world.cancelled = is_last(self)
  enter_phase(self, "leaving", self.timeout or quantity.LONGEST)
end

local function call_hooks(self, reason)
  for hook in take_hook, self do
    self.current_hook = hook
    local ok, text = errors.pcall(errors.with_repl_limit(hook), reason)
    if not ok and not errors.report_to_repl(hook, text) then self.world:report_error(text) end
  end
  self:start_leaving()
end

--- Starts the shutdown, unless it has started already. Does not yield.
---@param reason? string for the shutdown hooks (default "stop")
function Run:stop(reason)
  if self.phase ~= "running" then return end
  if not find_hook(self) then return self:start_leaving() end
  enter_phase(self, "hooks", self.timeout or HOOKS_TIMEOUT)
  self:spawn(call_hooks, nil, self, reason or "stop")
end

--- Like Run:stop, because of an error. An earlier error takes precedence.
---@param value any
function Run:fail(value)
  self.failure = self.failure or { value = value }
  self:stop "error"
end

-- Makes every open channel leave, including any that a callback has opened during the shutdown.
local function leave_channels(self)
  local timeout = self.timeout and self.timeout - math.min(self.timeout / 2, NOTIFY_TIME)
  for _, channel in ipairs(list_channels(self)) do
    if not self.asked_to_leave[channel] then
      self.asked_to_leave[channel] = true
      channel:leave_in_shutdown(self.leave_group, timeout and math.ceil(timeout))
    end
  end
end

local function add_shutdown_error(self, text)
  local start = self.shutdown_error and self.shutdown_error .. "; " or "incomplete shutdown: "
  self.shutdown_error = start .. text
end

--- Makes the run that owns a channel fail at its end, because no caller has learned that the
--- channel's leave has failed. Does nothing in a simulation, which has no runs.
---@param world World
---@param channel neap.Channel
---@param losses neap.Losses
function Run.note_failed_leave(world, channel, losses)
  local text = ("%s/%s: %s"):format(channel.group, channel.name, losses)
  for _, run in ipairs(world.runs) do
    if ends_with(run, world.owners[channel]) then add_shutdown_error(run, text) end
  end
end

local function stop_if_ended(self, is_luv_idle, is_idle)
  local is_done = self.returned and not has_channels(self)
  if not (is_done or is_idle) or is_luv_idle and not is_luv_idle() then return end
  if is_done then self:stop "done" else self:fail(DEADLOCK) end
end

local function report_timeout(self, text)
  self.world.logger:write("error", "shutdown", text)
  self.world.logger:dispatch()
  add_shutdown_error(self, text)
end

local function report_hook_timeout(self)
  local place = errors.definition(self.current_hook)
  local slow = place and "hook at " .. place or "hooks"
  local text, skipped = ("the shutdown %s did not return within shutdown_timeout"):format(slow), {}
  for hook in take_hook, self do table.insert(skipped, errors.definition(hook) or "?") end
  if skipped[1] then text = text .. "; skipped the hooks at " .. table.concat(skipped, ", ") end
  report_timeout(self, text)
end

local function report_leave_timeout(self)
  local names = {}
  for index, channel in ipairs(list_channels(self)) do
    names[index] = channel.group .. "/" .. channel.name
  end
  report_timeout(self, "could not leave within shutdown_timeout: " .. table.concat(names, ", "))
end

local function is_leaving(self)
  for _, channel in ipairs(list_channels(self)) do
    if introspect.is_leaving(channel) then return true end
  end
  return false
end

--- Moves to the next phase if the current one has ended.
---@param is_luv_idle? function if luv is in use, tests whether it has nothing to wait for
---@param is_idle? boolean true if the world has nothing to wait for
---@return boolean finished true if only Run:close remains
function Run:advance(is_luv_idle, is_idle)
  local world = self.world
  if world:is_inherited() then
    if not self.returned then self.failure = self.failure or { value = FORKED } end
    return true
  end
  if self.phase == "running" then
    stop_if_ended(self, is_luv_idle, is_idle)
    if self.phase == "running" then return false end
  end
  if self.phase == "hooks" then
    self.has_awaited_leave = self.has_awaited_leave or not self.timeout and is_leaving(self)
    if world:now() < self.deadline then return false end
    if self.has_awaited_leave then -- A hook may be waiting for it, and it has its own limit.
      self.has_awaited_leave = false
      enter_phase(self, "hooks", HOOKS_TIMEOUT)
      return false
    end
    report_hook_timeout(self)
    self:start_leaving()
  end
  leave_channels(self)
  if not has_channels(self) then return true end
  if world:now() < self.deadline then return false end
  report_leave_timeout(self)
  return true
end

-- Closes what the run still has open in a world that other runs continue to use.
local function close_own(self)
  local world = self.world
  for _, channel in ipairs(list_channels(self)) do channel:close() end
  for _, waiter in ipairs(keys.copy(world.sleepers)) do
    if world.cancellable[waiter.co] and world.owners[waiter.co] == self then waiter.wake() end
  end
  self.alarm.wake()
end

--- Removes the run from its world. If it was the last one, the caller finishes the world.
function Run:close()
  local world = self.world
  for _ in take_hook, self do end -- luacheck: ignore 563
  if world.stores[1] and not world:is_inherited() then store.close_with(self) end
  if world.runs[2] and not world:is_inherited() then close_own(self) end
  for index, run in ipairs(world.runs) do
    if run == self then table.remove(world.runs, index) end
  end
  self.phase, self.cancelled = "closed", true
  -- An entry of the weak table world.owners is never collected while its value refers to its key.
  self.asked_to_leave, self.alarm, self.current_hook = nil, nil, nil
end

--- Raises the error of a closed run, if it has one.
function Run:raise_error()
  if self.failure then error(self.failure.value, 0) end
  self.world:raise_errors(self)
  if not self.world.runs[1] then self.world:raise_errors() end
  if self.shutdown_error then error(self.shutdown_error, 0) end
end

return Run
