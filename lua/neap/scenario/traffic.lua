-- Expands the option `workload` of scenario.compare into schedule steps.

local Options = require "neap.base.options"
local argument = require "neap.base.argument"
local errors = require "neap.base.errors"
local quantity = require "neap.base.quantity"

local traffic = {}

-- A run keeps a coroutine and a body per message, and a latency per delivery.
local MAX_MESSAGES, MAX_WORKLOAD_BYTES, MAX_DELIVERIES = 200000, 256e6, 5e6

--- Messages that are sent at a constant rate. The senders take turns at equal intervals, and do not
--- slow down if the stack blocks.
---@class neap.Workload: NeapStrict
---@field senders? integer how many members send, counted from the first (default: all)
---@field rate? number messages per second from each sender (default 100)
---@field size? neap.SizeLike size of a message body, at least "8B" (default "1KB")
---@field duration? neap.DurationLike how long to send (default "2s")
---@field unicast? boolean send to the next member instead of multicasting
---@field rsvp? boolean Send synchronously. Each send has its own coroutine, so the rate stays.

local WORKLOAD_OPTIONS = { senders = "number", rate = "number", size = "any", duration = "any",
  unicast = "boolean", rsvp = "boolean" }
local ID_BYTES = 8 -- A body starts with the number of the message, which makes it unique.

--- Validates a workload. Raises an error if it is invalid or too large.
---@param given neap.Workload
---@param members string[]
---@return function add_steps appends the workload's steps to a schedule
function traffic.read(given, members)
  Options.check("workload", given, WORKLOAD_OPTIONS)
  local senders = given.senders or #members
  argument.integer("workload", "senders", senders, 1, #members + 1)
  local rate, size = given.rate or 100, tonumber(quantity.bytes(given.size or "1KB"))
  local duration = quantity.ns(given.duration or "2s")
  if size < ID_BYTES then
    errors.raise("workload.size must be at least %dB, got %s", ID_BYTES, tostring(given.size))
  end
  local count = senders * math.floor(duration * rate / 1e9 + 0.5)
  local max = math.min(MAX_MESSAGES, math.floor(MAX_WORKLOAD_BYTES / size),
    math.floor(MAX_DELIVERIES / #members))
  if not (count >= 1 and count <= max) then
    errors.raise("workload: senders * rate * duration must be from 1 to %d messages for this size "
      .. "and group, got %s", max, count)
  end
  return function(steps)
    local padding = ("."):rep(size - ID_BYTES)
    for n = 0, count - 1 do
      local sender = n % senders + 1
      local to = given.unicast and members[sender % #members + 1] or nil
      table.insert(steps, { "send", members[sender], ("%08d"):format(n) .. padding,
        (to or given.rsvp) and { to = to, rsvp = given.rsvp or nil } or nil,
        at = math.floor(n * 1e9 / (rate * senders)) })
    end
    table.insert(steps, { function() end, at = duration }) -- The schedule ends with its last step.
  end
end

return traffic
