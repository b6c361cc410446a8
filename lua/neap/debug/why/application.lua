-- Finds what is wrong with a member's application: callbacks that are suspended, fail or are slow,
-- an event loop that was blocked, and members that were excluded. Both `why` and channel:status
-- report these findings; member.lua defines the class Finding.

local Activity = require "neap.channel.activity"
local C = require "neap.base.cdef"
local errors = require "neap.base.errors"
local ffi = require "ffi"
local keys = require "neap.base.keys"
local quantity = require "neap.base.quantity"
local text = require "neap.debug.why.text"

local application = {}

local RECENT_NS = C.NEAP_RECENT_SECONDS * 1e9

--- Reports the callbacks that have made no progress for Activity.PERIOD. Calls of the same handler
--- that are suspended at the same line share one finding.
---@param limit? number in ns; replaces Activity.PERIOD for message callbacks and for the handlers
---  of a state transfer
---@return Finding[] findings
function application.suspended(snapshot, channel, limit)
  local findings, by_place = {}, {}
  for _, call in ipairs(snapshot:activity(channel).calls) do
    local age = snapshot.now - call.idle_since
    if age >= ((call.slot or call.is_transfer) and limit or Activity.PERIOD) then
      local place, message = errors.suspended_at(call.co), snapshot:message_of(call)
      local key = call.name .. (place or "")
      if not by_place[key] then
        local try = message and "move slow work out of %s's callback with neap.spawn"
          or "find out what %s's handler is waiting for"
        by_place[key] = { cause = "slow callback", try = try:format(channel.name), count = 0,
          text = ("%s's %s has not returned for %s%s"):format(channel.name,
            message and "callback for " .. text.message(message) or call.name, text.elapsed(age),
            place and "; it is suspended at " .. place or "") }
        findings[#findings + 1] = by_place[key]
      end
      by_place[key].count = by_place[key].count + 1
    end
  end
  for _, finding in ipairs(findings) do
    if finding.count > 1 then
      finding.text = ("%s (the oldest of %d)"):format(finding.text, finding.count)
    end
  end
  return findings
end

local function find_overload(snapshot, channel)
  local line = snapshot:activity(channel):describe_overload()
  return line and { text = line, cause = "slow callback", try = ("tasks %q"):format(channel.name) }
end

local function find_errors(snapshot, channel)
  local last = snapshot:activity(channel).last_error
  if not last or snapshot.now - last.at >= RECENT_NS then return nil end
  return { cause = "handler error", text = ("%s has raised %s, the latest %s ago: %s"):format(
    channel.name, text.count(snapshot:handler_errors(channel), "error"),
    text.elapsed(snapshot.now - last.at), last.text) }
end

-- Reports the worst recent block of the event loop. The loop is running again, so the block cannot
-- explain a current stall, and the finding has no `cause`.
local function find_blocked_loop(snapshot, channel)
  local lag = snapshot:worst_lag(channel)
  if lag.length < C.NEAP_BLOCKED_LAG then return nil end
  local handler = ffi.string(lag.blocked_by)
  local age = snapshot.now - tonumber(lag.ended_at)
  local line = ("%s's event loop was blocked for %s, until %s ago%s"):format(channel.name,
    quantity.short(quantity.time(lag.length), 3), text.elapsed(age),
    handler ~= "" and ", by " .. handler or "")
  return { text = line, age = age }
end

--- Reports a local member's busy handlers, recent errors and blocked event loop, even if no message
--- is delayed.
---@return Finding[] findings
function application.findings(snapshot, channel)
  local findings = { find_overload(snapshot, channel) }
  findings[#findings + 1] = find_errors(snapshot, channel)
  local block = find_blocked_loop(snapshot, channel)
  -- A single callback that blocks the loop also makes the handlers look busy for Activity.PERIOD.
  -- During that time the block is the better explanation, so it comes first.
  if block and block.age < Activity.PERIOD then
    table.insert(findings, 1, block)
  else
    findings[#findings + 1] = block
  end
  return findings
end

--- Reports the members that the channel has recently excluded, and that have not come back.
---@return Finding[] findings
function application.exclusions(snapshot, channel)
  local findings, reasons, is_member = {}, {}, keys.set((channel:view() or {}).members or {})
  for _, decision in ipairs(snapshot:inspect(channel, "gms", "decisions")) do
    local name, action, age = decision.member, decision.action, tonumber(decision.age.ns)
    if action == "suspected" or action == "cut_off" then reasons[name] = decision.reason end
    if action == "excluded" and age < RECENT_NS and not is_member[name] then
      local view, joined_age = snapshot:view_change(channel, "joined", name)
      if not view or joined_age > age then
        findings[#findings + 1] = { text = ("%s excluded %s %s ago: %s"):format(channel.name, name,
          text.elapsed(age), reasons[name] or decision.reason) }
      end
    end
  end
  return findings
end

return application
