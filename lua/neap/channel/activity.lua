-- Keeps track of a channel's running callbacks and of their errors, for channel:status, why and the
-- log. The totals are metrics of the C channel; see csrc/channel/activity.h.

local C = require "neap.base.cdef"
local PRIVATE = require "neap.runtime.private"
local errors = require "neap.base.errors"
local keys = require "neap.base.keys"

local Activity = {}
Activity.__index = Activity

--- The period, in ns, over which rates and the share of handler time are taken. A callback that
--- stays suspended for all of it is logged.
Activity.PERIOD = 5e9

--- Logs a callback that has been suspended for that long. debug/init.lua sets it.
---@type fun(channel: neap.Channel)?
Activity.log_suspended = nil

local CHECK_INTERVAL = 1e9 -- In ns; how often suspended callbacks are looked for.
local MAX_ERROR_BYTES = 200

--- A callback that has started. For messages, it is the sender's worker in deliver.lua.
---@class Call
---@field co thread
---@field f? function the application's function
---@field name? string for example '"view" handler'
---@field since? number when it started, in ns
---@field number? integer increases with each start

--- Creates the records of a channel.
---@param channel neap.Channel
---@return table activity
function Activity.new(channel)
  return setmetatable({
    channel = channel, private = channel[PRIVATE], world = channel[PRIVATE].world,
    calls = {}, last_number = 0, -- the running Calls that have a name, by number
    is_watching = false,
    -- The function of the longest recent call, its duration, and when it returned.
    slowest = false, slowest_time = 0, slowest_at = 0,
    last_error = nil, -- `{ text, at }`
  }, Activity)
end

-- Logs the callbacks that have been suspended for too long. Returns the time until the next check,
-- or 0 if no callback is running.
local function check_suspended(self)
  if self.private.closed then return 0 end
  local totals, since = self.private.pointer.activity, math.huge
  if totals.running > 0 then since = tonumber(totals.running_since) end
  for _, call in ipairs(self.private.state:running_handlers()) do
    since = math.min(since, call.since)
  end
  self.is_watching = since < math.huge
  if not self.is_watching then return 0 end
  -- This test keeps a healthy service from loading the code that writes the record.
  local is_overdue = self.world:now() - since >= Activity.PERIOD
  if is_overdue and Activity.log_suspended then Activity.log_suspended(self.channel) end
  return CHECK_INTERVAL
end

--- Makes sure that a callback that is running now is logged if it stays suspended. A simulation has
--- no timer for that, because a timer would change the run.
function Activity:watch()
  if self.is_watching or self.world.is_sim then return end
  self.is_watching = true
  self.timer = self.world:start_timer(CHECK_INTERVAL, function() return check_suspended(self) end)
end

--- Stops the timer, because the channel has closed.
function Activity:close()
  if self.timer then self.timer.wake() end
end

--- Notes that a callback starts.
---@param call Call
function Activity:enter(call)
  local pointer = self.private.pointer
  call.since = pointer and C.neap_activity_enter(pointer) or self.world:now()
  self.world.functions[call.co] = call.f
  if not call.name then return end
  self.last_number = self.last_number + 1
  call.number, self.calls[self.last_number] = self.last_number, call
  self:watch()
end

--- Notes that a callback has returned.
---@param call Call
function Activity:leave(call)
  local pointer = self.private.pointer
  if call.number then self.calls[call.number] = nil end
  if not pointer then return end
  local now = C.neap_activity_leave(pointer)
  if now - call.since >= self.slowest_time or now - self.slowest_at > Activity.PERIOD then
    self.slowest, self.slowest_time, self.slowest_at = call.f, now - call.since, now
  end
end

--- Lists the running callbacks other than those for messages, oldest first.
---@return Call[] calls
function Activity:running()
  local list = {}
  for index, number in ipairs(keys.sorted(self.calls)) do list[index] = self.calls[number] end
  return list
end

--- Counts the error of a callback, and keeps its first line.
---@param text string
---@param callback function|false its place is added if the text has none
function Activity:note_error(text, callback)
  local pointer = self.private.pointer
  if not pointer then return end
  pointer.activity.handler_errors = pointer.activity.handler_errors + 1
  text = text:sub(1, MAX_ERROR_BYTES):match "^[^\n]*"
  local place = not text:find ":%d+: " and errors.definition(callback)
  self.last_error = { text = place and ("%s (in the function at %s)"):format(text, place) or text,
    at = self.world:now() }
end

return Activity
