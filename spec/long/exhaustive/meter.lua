-- Counts what a walk or a timed run uses of the bounds of an exhaustive check, and can keep the run
-- within them. It uses no code of that check.
--
-- The counts are in self:shared, so each run starts with its own. As in the check, a timer counts
-- unless it only repeats messages. A timer that is suppressed is one that the check never fires,
-- and a request that is dropped is one that has no effect.

local Timers = require "neap.layer.timer"
local keys = require "neap.base.keys"

---@class exhaustive.Counts
---@field requests number
---@field timeouts number
---@field restarts number

local meter = {}

--- The counts of the latest run.
---@type exhaustive.Counts
meter.used = nil

local max_requests, max_timeouts = math.huge, math.huge

local function counts_of(layer)
  local shared = layer:shared()
  shared.meter = shared.meter or { requests = 0, timeouts = 0, restarts = -#layer.members }
  meter.used = shared.meter
  return shared.meter
end

-- Returns a copy of a layer's data, and the number of its running timers by callback.
local function state_of(instance)
  local fields, timers = {}, {}
  for name, value in pairs(instance.object) do
    if type(name) == "string" and not Timers.is_timer(value) then
      fields[name] = keys.deep_copy(value)
    end
  end
  for _, timer in pairs(instance.timers.running) do
    local line = debug.getinfo(timer.f, "S").linedefined
    timers[line] = (timers[line] or 0) + 1
  end
  return { fields, timers }
end

local fire = Timers.fire

local function fire_counted(timers, number)
  local instance = timers.instance
  local used = counts_of(instance.object)
  if used.timeouts >= max_timeouts then return timers.running[number]:cancel() end
  local before = state_of(instance)
  used.timeouts = used.timeouts + 1 -- First, because the callback may raise an error.
  fire(timers, number)
  if keys.deep_equal(before, state_of(instance)) then used.timeouts = used.timeouts - 1 end
end

--- Makes the definition of a layer count its requests and restarts.
---@param definition table
---@return table definition the same
function meter.attach(definition)
  local open, each_down = definition.open, definition.each_down
  function definition.open(layer)
    local used = counts_of(layer)
    used.restarts = used.restarts + 1
    open(layer)
  end
  function definition.each_down(layer, m)
    local used = counts_of(layer)
    if used.requests >= max_requests then return end
    used.requests = used.requests + 1
    each_down(layer, m)
  end
  return definition
end

--- Calls `f`, whose runs must use a layer from meter.attach, and returns its first result.
---@param requests number after this many, a run drops requests
---@param timeouts number after this many, no timer fires
---@param f function
---@return any
function meter.run(requests, timeouts, f)
  max_requests, max_timeouts, Timers.fire = requests, timeouts, fire_counted
  local ok, result = xpcall(f, debug.traceback)
  Timers.fire = fire
  if not ok then error(result, 0) end
  return result
end

return meter
