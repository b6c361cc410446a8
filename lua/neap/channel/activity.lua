-- Keeps track of a channel's running callbacks, their time and the application's errors, for
-- channel:status, why and the log. The totals are metrics; see csrc/channel/activity.h.
--
-- The time of a callback counts only if other deliveries have to wait for it. A callback that does
-- not yield holds up the whole event loop. A message callback that yields holds up the later
-- messages of its sender, or of all senders if delivery is ordered. Any other callback that yields,
-- such as an RPC service, counts as holding up nothing.

local C = require "neap.base.cdef"
local PRIVATE = require "neap.runtime.private"
local coroutine = require "neap.base.coroutine"
local errors = require "neap.base.errors"
local ffi = require "ffi"
local quantity = require "neap.base.quantity"
local timeline = require "neap.channel.timeline"

local Activity = {}
Activity.__index = Activity

--- The length, in ns, of the sliding window over which rates and the share of handler time are
--- measured. A callback that makes no progress for this long is logged.
Activity.PERIOD = 5e9

local PERIOD, BLOCKED_LAG = Activity.PERIOD, C.NEAP_BLOCKED_LAG
local STEP = PERIOD / 5 -- The period slides in steps of this length.
local BUSY_SHARE = 0.5 -- Handlers that take this share of the time cannot absorb twice their load.
local C_CALL = { name = "C callback" } -- Stands for the message and request callbacks of the C API.

--- A callback that has started. Consecutive messages of one sender are timed together as one Call,
--- and the sender's worker in deliver.lua serves as that Call.
---@class Call
---@field name string for example '"view" handler'
---@field f function the application's function
---@field slot? integer for messages, the sender's index in the peer table
---@field is_transfer? boolean it is a handler of a state transfer
---@field co? thread
---@field since? number when it started, in ns
---@field idle_since? number when it started or last wrote state; math.huge while it waits for Neap
---  to accept more state, or after its transfer has stopped
---@field is_logged? boolean
---@field is_event? boolean it is a view, block or unblock handler
---@field is_excused? boolean it waits for the leave, which therefore does not wait for it
---@field progress_at? number when it last waited for capacity that was becoming free
---@field outer? Call the callback inside which it runs, in the same coroutine

-- ---- Handler time -------------------------------------------------------------------------------

-- Adds the `time` of `count` messages or calls to the record for `key` in the current step. If only
-- one sender had to wait, `key` is that sender's slot. If all had to, it is the callback's name.
local function add_time(self, key, call, time, count, now)
  local records, totals = self.records, self.totals
  totals.handler_time = totals.handler_time + time
  if now >= self.step_at + STEP then
    self.step_at, self.step = now, {}
    while records[1] and records[1].at < now - PERIOD do table.remove(records, 1) end
  end
  local record = self.step[key]
  if not record then
    record = { key = key, call = call, at = self.step_at, time = 0, count = 0 }
    self.step[key], records[#records + 1] = record, record
  end
  record.time, record.count = record.time + time, record.count + count
end

-- Moves the time that the C API has measured for its callbacks into the records.
local function take_c_time(self)
  local totals = self.totals
  if totals.c_messages == 0 then return end
  add_time(self, C_CALL.name, C_CALL, totals.c_time, totals.c_messages, self.world:now())
  totals.c_time, totals.c_messages = 0, 0
end

--- Measures the callbacks that have returned in the last Activity.PERIOD.
---@return number share the part of the time, from 0 to 1, for which they have held up the event
---  loop or the busiest sender
---@return Call? busiest the callback that contributes most to `share`
---@return number? mean its time per message or call, in ns
function Activity:load()
  local now, busiest = self.world:now(), nil
  local span, common, times, totals, counts = PERIOD - STEP, 0, {}, {}, {}
  for _, record in ipairs(self.records) do
    local key, name = record.key, record.call.name
    if record.at >= now - PERIOD then
      span = math.max(span, now - record.at)
      times[key] = (times[key] or 0) + record.time
      totals[name] = (totals[name] or 0) + record.time
      counts[name] = (counts[name] or 0) + record.count
      if key == name then common = common + record.time end
      if not busiest or times[key] > times[busiest.key] then busiest = record end
    end
  end
  if not busiest then return 0 end
  local share, call = math.max(common, times[busiest.key]) / span, busiest.call
  return math.min(share, 1), call, totals[call.name] / counts[call.name]
end

local function describe(call, place)
  place = place or errors.definition(call.f)
  return ("the %s%s"):format(call.name, place and " at " .. place or "")
end

--- Describes the handlers if they are too busy.
---@return string? text
function Activity:describe_overload()
  local share, busiest, mean = self:load()
  if share < BUSY_SHARE then return nil end
  local place
  for _, call in ipairs(self.calls) do
    if call.slot and busiest.slot then place = place or errors.suspended_at(call.co) end
  end
  return ("%s's handlers are busy %.0f %% of the time; %s takes %s per %s"):format(
    self.channel.name, share * 100, describe(busiest, place),
    quantity.short(quantity.duration(mean), 3), busiest.slot and "message" or "call")
end

-- ---- The log ------------------------------------------------------------------------------------

local function log(self, event, text)
  timeline.log(self.channel, "warning", event, text)
  self.next_log_at = self.world:now() + C.NEAP_WARNING_INTERVAL_SECONDS * 1e9
end

-- Logs a warning if the handlers are too busy, and one if callbacks have made no progress for
-- PERIOD. The second warning names only the oldest such callback that is new since the last check.
local function check(self)
  local now, oldest = self.world:now(), nil
  if now < self.next_log_at then return end
  local overload = self:describe_overload()
  if overload then log(self, "handler_busy", overload) end
  for _, call in ipairs(self.calls) do
    if now - call.idle_since >= PERIOD and not call.is_logged then
      oldest, call.is_logged = oldest or call, true
    end
  end
  if not oldest then return end
  log(self, "handler_suspended", ("%s has not returned for %.0f s"):format(
    describe(oldest, errors.suspended_at(oldest.co)), (now - oldest.idle_since) / 1e9))
end

-- ---- Callbacks ----------------------------------------------------------------------------------

-- Called when a callback returns or yields. If it has run for long without a yield, the loop is
-- about to notice that it was blocked, and needs the callback's name for its warning.
local function name_if_blocking(world, call, now)
  local time = (now or world:now()) - math.max(call.since, world.call_resumed_at)
  if time < BLOCKED_LAG then return end
  ffi.copy(world.pointer.blocked_by, describe(call):sub(1, C.NEAP_BLOCKED_BY_SIZE - 1))
end

--- Creates the records of a channel. Slow callbacks are logged only on a real network, because
--- the timer would change the run of a simulation.
---@param channel neap.Channel
---@return table activity
function Activity.new(channel)
  local world = channel[PRIVATE].world
  local self = setmetatable({
    channel = channel, private = channel[PRIVATE], world = world,
    totals = channel[PRIVATE].pointer.activity, -- valid while the channel has its pointer
    calls = {}, -- the running Calls, oldest first
    records = {}, -- the time of the callbacks that have returned, oldest first; see add_time
    step = {}, step_at = 0, -- the records of the current step by key, and when it began
    next_log_at = 0,
    awaited_count = 0, -- at the last Activity:find_awaited
  }, Activity)
  world.on_call_yield = name_if_blocking
  self.timer = not world.is_sim and world:start_timer(STEP, function()
    take_c_time(self)
    check(self)
    return STEP
  end)
  return self
end

--- Stops the timer, because the channel has closed.
function Activity:close()
  if self.timer then self.timer.wake() end
end

--- Notes that a callback starts.
---@param call Call must have `co`
function Activity:enter(call)
  local now = self.world:now()
  call.since, call.idle_since, call.is_logged = now, now, false
  self.calls[#self.calls + 1] = call
  local by_coroutine = self.world.calls
  call.outer, by_coroutine[call.co] = by_coroutine[call.co], call
end

--- Notes that a callback has returned.
---@param call Call
---@param count integer the number of messages, or 1 for another callback
function Activity:leave(call, count)
  local calls, world, pointer = self.calls, self.world, self.private.pointer
  local index = #calls
  while calls[index] ~= call do index = index - 1 end
  table.remove(calls, index)
  world.calls[call.co] = call.outer
  if not pointer then return end
  local now = world:now()
  name_if_blocking(world, call, now)
  local has_yielded = (world.suspended_since[call.co] or -1) >= call.since
  if has_yielded and not call.slot then return end
  local key = has_yielded and not pointer.stack_is_ordered and call.slot or call.name
  add_time(self, key, call, now - call.since, count, now)
end

local function end_call(self, call, ...)
  self:leave(call, 1)
  return ...
end

--- Runs `call.f` as a callback, and returns the results of errors.pcall.
---@param call Call
---@param ... any the arguments
function Activity:call(call, ...)
  call.co = call.co or coroutine.running()
  self:enter(call)
  return end_call(self, call, errors.pcall(call.f, ...))
end

--- Marks the callbacks of a coroutine as waiting for the leave.
---@param co thread
function Activity:excuse(co)
  for _, call in ipairs(self.calls) do
    if call.co == co then call.is_excused = true end
  end
end

local function is_awaited(call)
  if call.is_excused then return false end
  if not call.slot then return call.is_event or call.is_transfer end
  return not call.retired and C.neap_bind_in_flight_is_early(call.in_flight, call.slot)
end

--- Finds the handlers for which a leave waits before it confirms. The C channel counts services.
---@return string? text describes the oldest
---@return number progress_at the latest time at which one of them has shown progress
function Activity:find_awaited()
  local oldest, count, progress_at = nil, 0, 0
  for _, call in ipairs(self.calls) do
    local is_call_awaited = is_awaited(call)
    if is_call_awaited or not call.slot then
      progress_at = math.max(progress_at, call.progress_at or 0)
    end
    if is_call_awaited then
      oldest, count = oldest or call, count + 1
      if call.idle_since < math.huge then progress_at = math.max(progress_at, call.idle_since) end
    end
  end
  if count < self.awaited_count then progress_at = self.world:now() end
  self.awaited_count = count
  return oldest and describe(oldest, errors.suspended_at(oldest.co)) .. " has not returned",
    progress_at
end

--- Counts an error of the application, and adds its first line and its place to the timeline.
---@param text string with its traceback
function Activity:note_error(text)
  if not self.private.pointer then return end
  self.totals.handler_errors = self.totals.handler_errors + 1
  timeline.add_error(self.channel, "handler_error", text)
end

return Activity
