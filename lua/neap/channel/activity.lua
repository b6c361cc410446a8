-- Keeps track of a channel's running callbacks, their time and the application's errors, for
-- channel:status, why and the log. The totals are metrics; see csrc/channel/activity.h.
--
-- The time of a callback counts only if other deliveries have to wait for it. A callback that does
-- not yield holds up the whole event loop. A message callback that yields holds up the later
-- messages of its sender, or of all senders if delivery is ordered. Any other callback that yields,
-- such as an RPC service, counts as holding up nothing.
--
-- A mean over all calls would hide a handler that has just become slow, or is slow only for some
-- messages. The time per call is therefore the median by time: half of the handler's time went into
-- calls that took at least this long.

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
local WARNING_INTERVAL = C.NEAP_WARNING_INTERVAL_SECONDS * 1e9
local BUSY_SHARE = 0.5 -- Handlers that take this share of the time cannot absorb twice their load.
local SLOW_CALL, LONG_RUN = C.NEAP_SLOW_CALL, C.NEAP_LONG_RUN
local SLOW_SERVICE = 100e6 -- In ns; from here on, one that yields is worth mentioning. A guess.
local SLOW_SERVICE_INTERVAL = 60e9 -- Between its records; it may be slow by design.
local C_CALL = { name = "C callback" } -- Stands for all fast calls of the C API's callbacks.
local C_MESSAGES = { name = "C message callback" }

--- A callback that has started. Consecutive messages of one sender are timed together as one Call,
--- and the sender's worker in deliver.lua serves as that Call.
---@class Call
---@field name string for example '"view" handler'
---@field f function the application's function
---@field slot? integer for messages, the sender's index in the peer table
---@field is_service? boolean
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

-- Adds the `time` of `count` messages or calls to the record for `key` and their magnitude in the
-- current step. If only one sender had to wait, `key` is that sender's slot. If all had to, it is
-- the callback's name, and if none, its function.
local function add_record(self, key, call, time, count, now)
  local records = self.records
  if now >= self.step_at + STEP then
    self.step_at, self.step = now, {}
    if not self.timer and records[1] then self:record_slow_calls() end
    while records[1] and records[1].at < now - PERIOD do table.remove(records, 1) end
  end
  local magnitude = time < count * SLOW_CALL and 0 or select(2, math.frexp(time / count))
  local by_key = self.step[magnitude] or {}
  local record = by_key[key]
  if not record then
    record = { key = key, call = call, at = self.step_at, time = 0, count = 0 }
    self.step[magnitude], by_key[key], records[#records + 1] = by_key, record, record
  end
  record.time, record.count = record.time + time, record.count + count
end

local function add_time(self, key, call, time, count, now)
  self.totals.handler_time = self.totals.handler_time + time
  add_record(self, key, call, time, count, now)
end

-- Moves the time that the C API has measured for its callbacks into the records.
local function take_c_time(self)
  local totals, now = self.totals, self.world:now()
  local time, count = totals.c_time, totals.c_messages
  for index = 0, totals.c_slow_count - 1 do
    local slow = totals.c_slow[index]
    local name = ffi.string(slow.name)
    local call = name == "" and C_MESSAGES or { name = name }
    add_time(self, call.name, call, slow.time, slow.count, now)
    time, count = time - slow.time, count - slow.count
  end
  if count > 0 then add_time(self, C_CALL.name, C_CALL, time, count, now) end
  totals.c_time, totals.c_messages, totals.c_slow_count = 0, 0, 0
end

local function is_slower(a, b) return a.time / a.count > b.time / b.count end

-- Returns the time per call of the callback with a name; see the file comment.
local function median_time(records, name)
  local own, remaining = {}, 0
  for _, record in ipairs(records) do
    if record.call.name == name then own[#own + 1], remaining = record, remaining + record.time end
  end
  table.sort(own, is_slower)
  remaining = remaining / 2
  for _, record in ipairs(own) do
    remaining = remaining - record.time
    if remaining <= 0 then return record.time / record.count end
  end
end

--- Measures the callbacks that have returned in the last Activity.PERIOD.
---@param of_waits? boolean measures the slow services that have yielded, instead of the others
---@return number share the part of the time, from 0 to 1, for which they have held up the event
---  loop or the busiest sender
---@return Call? busiest the callback that contributes most to `share`
---@return number? time its time per message or call, in ns
function Activity:load(of_waits)
  local now, busiest = self.world:now(), nil
  local span, common, times, recent = PERIOD - STEP, 0, {}, {}
  for _, record in ipairs(self.records) do
    local key = record.key
    if record.at >= now - PERIOD and (key == record.call.f) == (of_waits or false) then
      table.insert(recent, record)
      span = math.max(span, now - record.at)
      times[key] = (times[key] or 0) + record.time
      if key == record.call.name then common = common + record.time end
      if not busiest or times[key] > times[busiest.key] then busiest = record end
    end
  end
  if not busiest then return 0 end
  local share, call = math.max(common, times[busiest.key]) / span, busiest.call
  return math.min(share, 1), call, median_time(recent, call.name)
end

local function describe(call, place)
  place = place or errors.definition(call.f)
  return ("the %s%s"):format(call.name, place and " at " .. place or "")
end

local function describe_time(call, time, place)
  return ("%s takes %s per %s"):format(describe(call, place),
    quantity.short(quantity.duration(time), 3),
    (call.slot or call == C_MESSAGES) and "message" or "call")
end

--- Describes the handlers if they are too busy.
---@return string? text
---@return Call? busiest
---@return number? time its time per message or call, in ns
function Activity:describe_overload()
  local share, busiest, time = self:load()
  if share < BUSY_SHARE then return nil end
  local place
  for _, call in ipairs(self.calls) do
    if call.slot and busiest.slot then place = place or errors.suspended_at(call.co) end
  end
  return ("%s's handlers are busy %.0f %% of the time; %s"):format(self.channel.name, share * 100,
    describe_time(busiest, time, place)), busiest, time
end

--- Like Activity:describe_overload, for a service whose callers wait for it most of the time,
--- although it yields and so holds up no other callback.
function Activity:describe_slow_service()
  local share, busiest, time = self:load(true)
  if share < BUSY_SHARE then return nil end
  return ("%s keeps its callers waiting: %s"):format(self.channel.name,
    describe_time(busiest, time)), busiest, time
end

-- ---- The log ------------------------------------------------------------------------------------

-- Adds a record about a slow callback to the timeline, if the previous one is older than `interval`
-- or is about another callback or a time that differs by a factor of two. Repetitions have the
-- same topic.
local function record_slow_call(self, event, interval, text, call, time)
  if not text then return end
  local last, now = self.last_slow[event], self.world:now()
  if not (last and last.name == call.name and time < 2 * last.time and time > last.time / 2) then
    last = { name = call.name, time = time, next_at = 0 }
    self.last_slow[event] = last
  end
  if now < last.next_at then return end
  last.next_at = now + interval
  timeline.add(self.channel, "warning", event, text,
    { topic = ("%s %d"):format(call.name, select(2, math.frexp(last.time))) })
end

--- Adds busy handlers and slow services to the timeline.
function Activity:record_slow_calls()
  record_slow_call(self, "handler_busy", WARNING_INTERVAL, self:describe_overload())
  record_slow_call(self, "service_slow", SLOW_SERVICE_INTERVAL, self:describe_slow_service())
end

local function log(self, event, text)
  self.world.logger:write("warning", event, text, self.channel)
  self.next_log_at = self.world:now() + WARNING_INTERVAL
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
  local name = describe(oldest, errors.suspended_at(oldest.co))
  local text = ("%s has not returned for %.0f s"):format(name, (now - oldest.idle_since) / 1e9)
  log(self, "handler_suspended", text)
  timeline.add(self.channel, "warning", "handler_suspended", text, { topic = name })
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
    records = {}, -- the time of the callbacks that have returned, oldest first; see add_record
    step = {}, step_at = 0, -- the current step's records by magnitude and key, and when it began
    single_runs = 0, -- as in struct neap_activity
    last_slow = {}, -- by event; see record_slow_call
    next_log_at = 0,
    awaited_count = 0, -- at the last Activity:find_awaited
  }, Activity)
  world.on_call_yield = name_if_blocking
  self.timer = not world.is_sim and world:start_timer(STEP, function()
    take_c_time(self)
    self:record_slow_calls()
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
  local time = now - call.since
  if has_yielded and not call.slot then
    if not (call.is_service and time >= SLOW_SERVICE) then return end
    return add_record(self, call.f, call, time, 1, now)
  end
  if time >= LONG_RUN or time >= count * SLOW_CALL then
    self.single_runs = C.NEAP_SINGLE_RUNS
  elseif self.single_runs > 0 then
    self.single_runs = self.single_runs - 1
  end
  local key = has_yielded and not pointer.stack_is_ordered and call.slot or call.name
  add_time(self, key, call, time, count, now)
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
