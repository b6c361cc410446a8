-- The timers of a Lua layer.
--
-- A running timer occupies one of the layer's numbered C timers (csrc/bind/layer.c), so the world
-- orders, traces and suspends it like any other. A stopped timer is only a Lua table, which the
-- garbage collector frees.
--
-- Invariant: timer.number is n exactly if timers.running[n] is that timer and C timer n is armed.
-- In manual mode (sim/manual.lua), the C timer is armed only by Timers:fire_now.

local C = require "neap.base.cdef"
local Options = require "neap.base.options"
local argument = require "neap.base.argument"
local errors = require "neap.base.errors"
local keys = require "neap.base.keys"
local public = require "neap.base.public"
local quantity = require "neap.base.quantity"

-- Far more than a protocol needs, but reached within seconds by a layer that leaks timers.
local MAX_RUNNING = 100000
local JITTER_STEPS = 1e6 -- The resolution of a jitter.
local OPTIONS = { timer = { background = "boolean" }, start = { jitter = "any" },
  after = { background = "boolean", jitter = "any" } }

--- A timer of a Lua layer; see self:after and self:timer. It fires once for each start. Timers that
--- are due at the same time fire in the order in which they were started.
---@class neap.LayerTimer
local Timer = {}
Timer.__index = Timer

--- The timers of one layer instance.
---@class LayerTimers
---@field instance LayerInstance
---@field running table<integer,neap.LayerTimer> by the number of their C timer
---@field idle integer[] the numbers below `allocated` that are not in use
---@field allocated integer how many C timers exist
---@field start_count integer in manual mode, numbers the starts of timers
---@field reloaded table<function,function> the current version of functions of reloaded code. The
---  keys are weak, so that an old version lives only as long as a timer needs it.
local Timers = {}
Timers.__index = Timers

local function check_timer(timer)
  if getmetatable(timer) == Timer then return timer end
  argument.reject_self("timer:cancel", "timer methods")
end

local function release(timer)
  local timers = timer.timers
  timers.running[timer.number] = nil
  table.insert(timers.idle, timer.number)
  timer.number, timer.at = false, false
end

local function start(timer, ns)
  local timers = timer.timers
  local c = timers.instance.c -- Raises an error if the layer is closed.
  if not timer.number then
    if not timers.idle[1] then
      if timers.allocated == MAX_RUNNING then
        errors.raise("%s: cannot start a timer: %d are running, which is the limit",
          timers.instance.class.name, MAX_RUNNING)
      end
      timers.idle[1], timers.allocated = timers.allocated, timers.allocated + 1
    end
    timer.number = table.remove(timers.idle)
    timers.running[timer.number] = timer
  end
  timer.at = C.neap_bind_timer_start(c, timer.number, ns, timer.background)
  local manual = timers.instance.manual
  if manual then
    C.neap_bind_timer_stop(c, timer.number)
    timers.start_count = timers.start_count + 1
    timer.at, timer.order = manual.clock + ns, timers.start_count
  end
  return timer
end

--- Starts the timer, or moves it if it is running. Raises an error if the layer already has
--- 100,000 running timers.
---
---     self.election:start("150ms", { jitter = "150ms" })
---@api timer:start
---@param delay neap.DurationLike For example "50ms".
---@param options? { jitter?: neap.DurationLike, [string]: "unknown option" } A random time below
---  `jitter` is added to the delay. Unlike self:random, it needs no assumption in an exhaustive
---  check.
---@return neap.LayerTimer timer The same timer.
function Timer:start(delay, options)
  local instance, ns = check_timer(self).timers.instance, quantity.ns(delay)
  local jitter = options ~= nil and Options.check("start", options, OPTIONS.start).jitter
  if not jitter then return start(self, ns) end
  -- In manual mode, the number must not take the place of one that a step has chosen.
  local fraction = instance.manual and instance.manual.random:below(JITTER_STEPS)
    or C.neap_bind_layer_random(instance.c.layer, JITTER_STEPS)
  return start(self, ns + math.floor(quantity.ns(jitter) * fraction / JITTER_STEPS))
end

--- Starts the timer like timer:start, but never postpones it.
---@api timer:no_later_than
---@param delay neap.DurationLike
---@return neap.LayerTimer timer The same timer.
function Timer:no_later_than(delay)
  local due = check_timer(self).at
  local ns, instance = quantity.ns(delay), self.timers.instance
  local now = due and (instance.manual and instance.manual.clock or instance.object:now())
  if due and due <= now + ns then return self end
  return start(self, ns)
end

--- Stops the timer if it is running. It can be started again.
---@api timer:cancel
function Timer:cancel()
  if not check_timer(self).number then return end
  C.neap_bind_timer_stop(self.timers.instance.c, self.number)
  release(self)
end

--- Returns the time at which the timer will fire.
---@api timer:due
---@return number|nil time Nanoseconds, comparable with self:now(); nil if it is not running.
function Timer:due() return check_timer(self).at or nil end

public.methods(Timer, "timer", public.wrap_hot)
public.seal(Timer, "timer", "use timer:start(delay), and keep your own data in the layer")

function Timer:__tostring()
  return self.at and ("timer, due at %s"):format(quantity.time(self.at)) or "timer, stopped"
end

--- Creates the set of timers for a layer instance.
---@param instance LayerInstance
---@return LayerTimers
function Timers.new(instance)
  return setmetatable({ instance = instance, running = {}, idle = {}, allocated = 0,
    start_count = 0, reloaded = {} }, Timers)
end

--- Tests whether a value is a neap.LayerTimer.
---@param value any
---@return boolean
function Timers.is_timer(value) return getmetatable(value) == Timer end

--- Returns the field of the layer that has a timer, or else the place of its callback.
---@param timer neap.LayerTimer
---@return string
function Timers.name(timer)
  local object = timer.timers.instance.object
  for _, key in ipairs(keys.sorted(object)) do
    if rawequal(object[key], timer) then return key end
  end
  local info = debug.getinfo(timer.f, "S")
  return ("%s:%d"):format(info.short_src:match "[^/]*$", info.linedefined)
end

--- Returns a new, stopped timer. Raises a usage error for an invalid argument.
---@param operation string the method that the layer called
---@param f function
---@param options? table
---@return neap.LayerTimer
function Timers:create(operation, f, options)
  argument.typed(operation, "the callback", f, "function")
  options = options ~= nil and Options.check(operation, options, OPTIONS[operation])
  return setmetatable({ timers = self, f = f, background = options and options.background == true,
    number = false, at = false, order = 0 }, Timer)
end

--- Runs the callback of a C timer that has expired.
---@param number integer
function Timers:fire(number)
  local timer = self.running[number]
  release(timer)
  if self.instance.watcher then self.instance.watcher.handling(timer) end
  local f = self.reloaded[timer.f] or timer.f
  f(self.instance.object)
end

local function is_due_before(a, b) return a.at < b.at or a.at == b.at and a.order < b.order end

--- In manual mode, lists the running timers in the order in which they are due.
---@return neap.LayerTimer[]
function Timers:sorted()
  local list = {}
  for _, timer in keys.each(self.running) do table.insert(list, timer) end -- any order: sorted
  if list[2] then table.sort(list, is_due_before) end
  return list
end

--- In manual mode, finds a running timer as sim:fire does.
---@param which? string|integer
---@return neap.LayerTimer|nil
function Timers:find(which)
  local list = self:sorted()
  if type(which) ~= "string" then return list[which or 1] end
  local field = rawget(self.instance.object, which)
  for _, timer in ipairs(list) do
    if rawequal(timer, field) or Timers.name(timer) == which then return timer end
  end
end

--- In manual mode, returns the most readable argument with which Timers:find finds a running timer.
---@param timer neap.LayerTimer
---@return string|integer|nil which
function Timers:label(timer)
  local list = self:sorted()
  if not list[2] then return nil end
  if self:find(Timers.name(timer)) == timer then return Timers.name(timer) end
  for position, other in ipairs(list) do
    if other == timer then return position end
  end
end

--- In manual mode, makes a running timer fire at once, and advances the clock to its time.
---@param timer neap.LayerTimer
function Timers:fire_now(timer)
  local manual = self.instance.manual
  manual.clock = math.max(manual.clock, timer.at)
  C.neap_bind_timer_start(self.instance.c, timer.number, 0, false)
end

--- Ends manual mode. Each timer runs for the rest of its time.
function Timers:resume()
  local clock = self.instance.manual.clock
  self.instance.manual = nil
  for _, timer in ipairs(self:sorted()) do start(timer, math.max(0, timer.at - clock)) end
end

--- Makes existing timers, running or not, call the new versions of their functions.
---@param replacements table<function,function> maps old functions to new ones
function Timers:reload(replacements)
  local reloaded = setmetatable(keys.copy(replacements), { __mode = "k" })
  for first, last in keys.each(self.reloaded) do -- any order: builds a map
    reloaded[first] = replacements[last] or last
  end
  self.reloaded = reloaded
end

--- Cancels all timers.
function Timers:cancel_all()
  -- Newest first, which is the cheapest order for timers that expired while the stack was paused.
  for number = self.allocated - 1, 0, -1 do
    if self.running[number] then self.running[number]:cancel() end
  end
end

return Timers
