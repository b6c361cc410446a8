-- The world (world.lua) that uses real sockets and timers, through libuv. Each neap.run, and each
-- REPL on the real network, has one.
--
-- Ready coroutines run for a limited time, and a step always follows, without blocking if one is
-- still ready. Coroutines that keep waking each other therefore starve nothing. World:drain is
-- limited in time as well (csrc/core/time_slice.h), so slow handlers do not either.

local C = require "neap.base.cdef"
local Logger = require "neap.runtime.logger"
local World = require "neap.runtime.world"
local core = require "neap.core"
local escape = require "neap.base.escape"
local ffi = require "ffi"
local input = require "neap.base.input"

local real = {}

---@class RealWorld: World
local RealWorld = {
  wall_clock = C.neap_real_wall_clock, -- For captures and map versions; never for layers.
  wait_advice = "must be called inside neap.run or neap.spawn", -- Another event loop replaces it.
}

local FOREVER = math.huge
-- How long (ns) coroutines that keep waking each other may delay sockets and timers. A guess: long
-- compared to one poll, and short compared to the timers of the layers.
local TIME_SLICE = 200e3

function RealWorld:default_name()
  local name = ffi.new("char[?]", C.NEAP_NAME_MAX)
  C.neap_real_generate_name(self:c(), name)
  return ffi.string(name)
end

function RealWorld:member_of(run)
  local found
  for _, channel in ipairs(self.open_channels) do
    if self.owners[channel] == run then
      if found and found.name ~= channel.name then return nil end
      found = channel
    end
  end
  return found
end

--- If there are several runs, an error in code that belongs to none of them is only logged.
function RealWorld:report_error(text, channel, owner)
  local run = self.owners[channel] or owner or self.owner
  self:keep_error(run or not self.runs[2] and (self.runs[1] or self), text, channel, run)
end

--- Coroutines that become ready meanwhile run only for about TIME_SLICE; the rest stay queued.
function RealWorld:run_ready()
  local deadline
  while self.first <= self.last do
    self:run_queued()
    if self.first <= self.last then
      local now = self:now()
      deadline = deadline or now + TIME_SLICE
      if now >= deadline then return end
    end
  end
  self.first, self.last = 1, 0
end

-- Runs the C event loop until the time `limit` at the latest, and delivers what it has produced.
local function run_engine(world, limit)
  local outcome = core.step(world.handle, limit < FOREVER and limit or nil)
  world:emit_output()
  if outcome == "work" then world:drain() end
  return outcome
end

local function next_work(world) return world.first <= world.last and 0 or world:next_due() end

function RealWorld:step(goal)
  self:wake_sleepers()
  local due = next_work(self)
  local outcome = run_engine(self, math.min(goal, due))
  if outcome == "idle" or outcome == "time" and due > goal then return outcome end
  -- The engine returns "time" only when there is no work, which may never happen under load.
  if goal < FOREVER and self:now() >= goal + TIME_SLICE then return "time" end
end

--- Does the Lua side's share of one iteration, for a world whose event loop runs in C: resumes the
--- coroutines that are due, serves the REPL, and writes out log records and traces.
function RealWorld:run_due()
  self:wake_sleepers()
  self:run_ready()
  if self.repl_server then self.repl_server:serve() end
  self:emit_output()
end

local function poll(world)
  run_engine(world, 0)
  world:wake_sleepers()
  world:run_ready()
end

--- Runs one iteration of a real event loop without blocking, on behalf of another event loop.
function RealWorld:poll()
  if self:is_inherited() then return end
  self.armed = false
  self:drive_with(poll)
end

--- Prepares for another event loop to block until the descriptor of core.loop_fd is readable, and
--- then call `poll`. Work that is created in the meantime also makes the descriptor readable.
---@return string state "work" if `poll` must be called without blocking, "idle" if there is
---  nothing to wait for, or "waiting"
function RealWorld:arm()
  local state = C.neap_bind_loop_arm(self.pointer, next_work(self))
  self.armed = state ~= C.NEAP_STEP_WORK
  return not self.armed and "work" or state == C.NEAP_STEP_IDLE and "idle" or "waiting"
end

--- Repeats `poll` for about TIME_SLICE while there is work. A message and its ack take several
--- iterations, and a round through the host's loop can be much slower than one of them.
function RealWorld:poll_for_host()
  local deadline = self:now() + TIME_SLICE
  repeat self:poll() until self:arm() ~= "work" or self:now() >= deadline
end

--- Like `arm`, but the descriptor also becomes readable if there is work already.
function RealWorld:arm_for_host()
  if self:arm() == "work" then C.neap_bind_loop_signal(self.pointer) end
end

--- Returns an observer for each new world, or nil. A module of a higher level replaces it.
---@type fun(): Observer?
function real.new_observer() end

--- Creates an event loop with real sockets and timers. The caller releases it with World:finish.
---@return table world
function real.new()
  World.check_not_in_stack_file()
  local observer = real.new_observer()
  local handle, env = core.real()
  local world = World.new(handle, env, Logger.of_process(), RealWorld)
  if observer then world:add_observer(observer) end
  return world
end

--- Tests whether NEAP_REPL asks for a REPL server. Raises an error unless it is 0, 1 or empty.
---@return boolean
function real.is_repl_requested()
  local value = input.variable "NEAP_REPL" or ""
  if not value:find "^[01]?$" then
    error(escape.format("NEAP_REPL must be 0 or 1, got '%s'", value), 0)
  end
  return value == "1"
end

return real
