-- A simulated process: the coroutines and stores of one member, from its start to its crash.
--
-- A coroutine belongs to the process that was running when it was created, world.owner. That is
-- the member's process while a channel's messages and events are handled, and while one of its
-- coroutines runs. Coroutines of sim:spawn belong to no process; see also SimWorld:adopt.
--
-- The scheduler (world.lua) sets aside the coroutines of a paused process when they become ready,
-- and never resumes those of a dead one. A real world has runs (run.lua) instead.

local C = require "neap.base.cdef"
local require_lazily = require "neap.base.lazy"

---@module "neap.runtime.store"
local store = require_lazily "neap.runtime.store"

---@class Process
---@field name string
---@field world World
---@field paused? boolean
---@field dead? boolean
---@field has_started? boolean see Process:run
---@field program? Program the file that it runs, if any (sim/program.lua)
---@field parked table[] entries of the ready queue that wait for the end of the pause
---@field stores neap.Store[]
---@field classes table<string, LayerClass> the layers that its program has defined, by name
local Process = {}
Process.__index = Process

--- Returns the live process of a member, which is created if necessary.
---@param world World
---@param name string
---@return Process
function Process.named(world, name)
  world.processes[name] = world.processes[name]
    or setmetatable({ name = name, world = world, parked = {}, stores = {}, classes = {} }, Process)
  return world.processes[name]
end

--- Starts a coroutine in the process.
---@param f function
---@param ... any arguments for `f`
function Process:run(f, ...)
  self.has_started = true
  self.world.owners[self.world:spawn(f, nil, ...)] = self
end

--- Stops the coroutines of the process. One that is running continues until it yields.
function Process:pause() self.paused = true end

--- Continues the coroutines that have become ready during a pause, in that order.
function Process:resume()
  local parked = self.parked
  self.paused, self.parked = false, {}
  for _, entry in ipairs(parked) do self.world:enqueue(entry) end
end

-- Lists the waiters of the process that have a deadline.
local function sleepers_of(self)
  local list = {}
  for _, waiter in ipairs(self.world.sleepers) do
    if self.world.owners[waiter.co] == self then list[#list + 1] = waiter end
  end
  return list
end

--- Ends the process. A coroutine that is running continues until it yields.
function Process:kill()
  self.dead, self.paused, self.parked, self.world.processes[self.name] = true, false, {}, nil
  -- world.owners keeps this process, and the program refers to the weak keys. Break that cycle.
  self.program, self.classes = nil, {}
  for _, waiter in ipairs(sleepers_of(self)) do self.world.sleepers:remove(waiter) end
  if self.stores[1] then store.close_all(self.stores) end
end

local function clock_of(self) return C.neap_sim_clock(self.world.pointer, self.name) end

--- Returns the time on the member's clock.
---@return number time nanoseconds
function Process:now() return tonumber(C.neap_clock_read(clock_of(self), self.world:now())) end

-- Returns the world's time at which the member's clock shows `reading`.
local function when(self, reading)
  local clock = clock_of(self)
  if clock == nil or reading >= 2 ^ 62 then return reading end
  return tonumber(C.neap_clock_when(clock, math.ceil(reading)))
end

--- Yields until the member's clock has advanced by `length` nanoseconds.
---@param length number
function Process:sleep(length)
  local waiter = self.world:waiter()
  waiter.reading = self:now() + length
  self.world:wait(waiter, math.max(when(self, waiter.reading) - self.world:now(), 0))
end

--- Moves the deadlines of Process:sleep after the rate of the clock has changed.
function Process:on_drift()
  for _, waiter in ipairs(sleepers_of(self)) do
    if waiter.reading then
      self.world.sleepers:remove(waiter)
      waiter.at = when(self, waiter.reading)
      self.world.sleepers:add(waiter)
    end
  end
end

return Process
