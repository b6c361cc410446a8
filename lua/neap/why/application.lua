-- Finds what is wrong with a member's application: callbacks that are suspended, fail or are slow,
-- and an event loop that was blocked. why, channel:status and the log share these texts.

local Activity = require "neap.channel.activity"
local C = require "neap.base.cdef"
local Snapshot = require "neap.why.snapshot"
local errors = require "neap.base.errors"
local ffi = require "ffi"
local introspect = require "neap.runtime.introspect"
local text = require "neap.why.text"

local application = {}

local PERIOD = Activity.PERIOD
-- A member whose handlers take this share of the time cannot absorb twice its load.
local BUSY_SHARE = 0.5

--- For how many ns a past fault is reported: enough to notice an alert and attach a REPL.
application.RECENT_NS = 300e9

-- ---- Suspended callbacks ------------------------------------------------------------------------

--- Describes an item of Snapshot:running_callbacks.
---@return string text
function application.describe_callback(channel, callback)
  local place = errors.suspended_at(callback.co)
  return ("%s's %s has not returned for %s%s"):format(channel.name,
    callback.name or "callback for " .. text.message(callback.message), text.elapsed(callback.age),
    place and "; it is suspended at " .. place or "")
end

local logged = setmetatable({}, { __mode = "k" }) -- By coroutine, the start of the logged callback.

--- Logs the oldest callback that has been suspended for Activity.PERIOD and is not logged yet.
---@param channel neap.Channel
function application.log_suspended(channel)
  local world = introspect.world(channel)
  for _, callback in ipairs(Snapshot.of(world):running_callbacks(channel)) do
    if callback.age >= PERIOD and logged[callback.co] ~= callback.since then
      logged[callback.co] = callback.since
      return world.logger:write("warning", "handler_suspended",
        application.describe_callback(channel, callback), channel)
    end
  end
end

-- ---- Rates --------------------------------------------------------------------------------------

-- Returns the current totals of the channel's history, and those of about PERIOD ago.
local function read_period(snapshot, channel)
  local first, last = snapshot:history_sample(channel, 0), snapshot:history_sample(channel, 0)
  local start = tonumber(last.time) - PERIOD
  for back = 1, math.huge do
    local sample = snapshot:history_sample(channel, back)
    if not sample then break end
    local gap = start - tonumber(sample.time)
    if gap > C.NEAP_HISTORY_INTERVAL then
      -- The stack took no turn between the end of that sample's interval and the next sample, so
      -- only the handler time can have changed.
      first.time = start
      first.handler_time = math.min(tonumber(first.handler_time),
        tonumber(sample.handler_time) + gap)
      break
    end
    first = sample
    if gap >= 0 then break end
  end
  return first, last
end

--- Returns a member's figures for the last Activity.PERIOD, as in a neap.StatusRow.
---@param channel neap.Channel must not be closed
---@return table figures
function application.rates(snapshot, channel)
  local first, last = read_period(snapshot, channel)
  local function increase(name) return tonumber(last[name] - first[name]) end
  local seconds, handler_seconds = math.max(increase "time", 1) / 1e9, increase "handler_time" / 1e9
  return {
    sent_per_second = increase "sent" / seconds,
    received_per_second = increase "received" / seconds,
    retransmissions_per_second = increase "retransmissions" / seconds,
    handler_share = math.min(handler_seconds / seconds, 1),
    handler_seconds = increase "handled" > 0 and handler_seconds / increase "handled" or nil,
  }
end

-- ---- Findings -----------------------------------------------------------------------------------

local function find_errors(snapshot, channel, max_age)
  local totals, activity = snapshot:activity(channel)
  local last = activity.last_error
  if not last or snapshot.now - last.at >= max_age then return nil end
  local count = tonumber(totals.handler_errors)
  return { cause = "handler error", text = ("%s's handlers have raised %s, the latest %s ago: %s")
    :format(channel.name, text.count(count, "error"), text.elapsed(snapshot.now - last.at),
      last.text) }
end

local function find_busy(snapshot, channel)
  local totals, activity = snapshot:activity(channel)
  if snapshot.now - tonumber(totals.opened_at) < PERIOD then return nil end
  local rates = application.rates(snapshot, channel)
  if rates.handler_share < BUSY_SHARE or not rates.handler_seconds then return nil end
  local place = errors.definition(activity.slowest)
  return { cause = "slow callback",
    text = ("%s's handlers are busy %.0f %% of the time, %s per message%s"):format(channel.name,
      rates.handler_share * 100, text.elapsed(rates.handler_seconds * 1e9),
      place and "; the slowest is at " .. place or "") }
end

local function find_block(snapshot, channel)
  local activity = snapshot:activity(channel)
  local age = snapshot.now - tonumber(activity.block_ended_at)
  if activity.block_length == 0 or age >= application.RECENT_NS then return nil end
  local code = ffi.string(activity.blocked_by)
  return { text = ("%s's event loop was blocked for %s, until %s ago%s"):format(channel.name,
    text.elapsed(activity.block_length), text.elapsed(age), code ~= "" and ", by " .. code or "") }
end

--- Reports a local member's recent errors, busy handlers and blocked event loop. These need not
--- have stalled anything. A block has no `cause`, because it is over.
---@param max_error_age? number in ns; the default is application.RECENT_NS
---@return Finding[] findings
function application.findings(snapshot, channel, max_error_age)
  local findings = { find_errors(snapshot, channel, max_error_age or application.RECENT_NS) }
  findings[#findings + 1] = find_busy(snapshot, channel)
  findings[#findings + 1] = find_block(snapshot, channel)
  return findings
end

return application
