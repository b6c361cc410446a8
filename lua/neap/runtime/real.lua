-- Creates the event loop ("world") that uses real sockets and timers, through libuv, instead of the
-- simulator. Each neap.run, and each REPL on the real network, has one.

local C = require "neap.base.cdef"
local World = require "neap.runtime.world"
local core = require "neap.core"
local escape = require "neap.base.escape"
local input = require "neap.base.input"

local real = {}

---@class RealWorld: World
local RealWorld = {}

local FOREVER, TIME_SLICE = math.huge, World.TIME_SLICE

function RealWorld:step(goal, due)
  local limit = math.min(goal, due)
  local outcome = core.step(self.handle, limit < FOREVER and limit or nil)
  self:emit_output()
  if outcome == "work" then return self:drain() end
  if outcome == "idle" then return "idle" end
  if self:now() >= goal and due > goal then return "time" end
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
  world:step(FOREVER, 0)
  world:wake_sleepers()
  world:run_ready()
end

--- Runs one iteration of a real event loop without blocking, on behalf of another event loop.
function RealWorld:poll()
  if self:is_inherited() then return end
  self.driving, self.armed = true, false
  local ok, problem = pcall(poll, self)
  self.driving = false
  if not ok then error(problem, 0) end
end

--- Prepares for another event loop to block until the descriptor of core.loop_fd is readable, and
--- then call World:poll. Work that is created in the meantime also makes the descriptor readable.
---@return string state "work" if World:poll must be called without blocking, "idle" if there is
---  nothing to wait for, or "waiting"
function RealWorld:arm()
  local due = self.first <= self.last and 0 or self:next_due()
  local state = C.neap_bind_loop_arm(self.pointer, due)
  self.armed = state ~= C.NEAP_STEP_WORK
  return not self.armed and "work" or state == C.NEAP_STEP_IDLE and "idle" or "waiting"
end

--- Repeats World:poll for about TIME_SLICE while there is work. A message and its ack take several
--- iterations, and a round through the host's loop can be much slower than one of them.
function RealWorld:poll_for_host()
  local deadline = self:now() + TIME_SLICE
  repeat self:poll() until self:arm() ~= "work" or self:now() >= deadline
end

--- Like World:arm, but the descriptor also becomes readable if there is work already.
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
  local world = World.new(handle, env, RealWorld)
  function world:default_name() return core.generate_name(self.handle) end
  world.wall_clock = C.neap_real_wall_clock -- For captures and map versions; never for layers.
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
