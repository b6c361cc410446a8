-- The world of a simulation: the parts of the scheduler (runtime/world.lua) that step it.

local World = require "neap.runtime.world"
local core = require "neap.core"

---@class SimWorld: World
local SimWorld = { is_sim = true }

local FOREVER = math.huge

--- Gives the calling coroutine to the process of a member that it has created with neap.join,
--- unless it has an owner. If it then creates another member, it is a test and not a member's code.
---@param process Process
function SimWorld:adopt(process)
  local co = self:running()
  if self.owner ~= process then self:disown() end
  if self.owner or self.adopted[co] == false then return end
  self.adopted[co], self.owners[co], self.owner = true, process, process
end

--- Undoes World:adopt for good, because the calling coroutine acts as a test.
function SimWorld:disown()
  local co = self:running()
  if not (co and self.adopted[co]) then return end
  self.adopted[co], self.owners[co], self.owner = false, nil, nil
end

--- Passes pending events and messages to the application and runs the coroutines that are ready.
--- Unlike World:drive, it processes no packets or timers.
function SimWorld:deliver_pending()
  self.driving = true
  local ok, problem = pcall(function()
    self:drain()
    self:run_ready()
  end)
  self.driving = false
  if not ok then error(problem, 0) end
end

-- Runs the C event loop until the time `limit` at the latest, then prints any new trace events.
-- Returns the reason why the loop ended. `settle` and `stepping` are further conditions for ending
-- it, described at World:drive.
local function run_engine(world, limit, settle, stepping)
  limit = limit < FOREVER and limit or nil
  local outcome = core.run(world.handle, limit, settle, stepping.once, stepping.steps,
    stepping.items)
  world.suspended = outcome == "stop"
  world:emit_output()
  if outcome == "livelock" then
    world:raise_livelock("layers, timers or callbacks keep creating work without any delay")
  end
  return outcome
end

-- Like run_engine, but pauses at regular times to sample the metrics for the HTML report.
local function run_sampled(world, limit, settle, stepping)
  local collector = world.collector
  if not collector or limit == FOREVER then return run_engine(world, limit, settle, stepping) end
  while true do
    -- Ctrl-C takes effect only at the next simulated event, which may be far in the future. Go
    -- straight there instead of pausing for every metrics sample on the way.
    local slice_end = core.guard_interrupted() and limit or math.min(limit, collector.due)
    if collector.states then collector.states:poll() end -- The application may have run.
    local outcome = run_engine(world, slice_end, settle, stepping)
    if collector.states then collector.states:poll() end
    if world:now() >= collector.due then collector:sample(world:now()) end
    if outcome ~= "time" or slice_end >= limit then return outcome end
  end
end

-- Passes pending events and messages to the application, which the debugger counts as one step.
-- Returns "halt" if `stepping` (see World:drive) asks to stop after this step, otherwise nil.
local function deliver_step(world, stepping)
  world:drain()
  if stepping.once then return "halt" end
  if not stepping.steps then return end
  local steps, items = core.sim_position(world.handle)
  if stepping.steps == steps and stepping.items == items then return "halt" end
end

--- Runs one iteration of World:drive, which documents the other parameters: lets C process packets
--- and timers, then passes the resulting events and messages to the application.
---@param due number time at which the next sleeping coroutine must be woken
---@return string|nil reason the result for World:drive, or nil to keep running
function SimWorld:step(goal, due, settle, stepping)
  local player, recorder = self.player, self.recorder
  if player then due = math.min(due, player:next_time()) end
  if recorder then recorder:write_new_entries() end
  local limit = math.min(goal, due)
  local outcome = run_sampled(self, limit, settle, stepping)
  self.quiet = outcome ~= "work"
  if outcome == "idle" and player then limit, due = player:on_idle(limit, due) end
  if outcome == "stop" then
    return "halt"
  elseif outcome == "work" then
    return deliver_step(self, stepping)
  elseif outcome == "idle" and limit < FOREVER and due < FOREVER then
    -- Only background timers remain, but a coroutine is sleeping: advance to its deadline.
    if recorder then recorder:idle(limit) end
    outcome = run_sampled(self, limit, false, stepping)
    if outcome == "stop" then return "halt" end
    if outcome == "work" then return deliver_step(self, stepping) end
    if due > goal then return "time" end
  elseif outcome == "idle" then
    return "idle"
  elseif self:now() >= goal and due > goal then
    return "time"
  end
end

--- Creates the world of a simulation.
function SimWorld.new(seed, log_size)
  local handle, env = core.sim(seed, log_size)
  return World.new(handle, env, SimWorld)
end

return SimWorld
