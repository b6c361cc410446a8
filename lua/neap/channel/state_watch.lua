-- Detects a deadlock between a state provider's callback and the requester.
--
-- The requester runs no services until it has the state, and at times delivers no multicasts. If
-- the transfer waits for a callback that has called the requester, or has sent it a synchronous
-- multicast, neither can continue.

local C = require "neap.base.cdef"
local PRIVATE = require "neap.runtime.private"
local errors = require "neap.base.errors"
local ffi = require "ffi"
local keys = require "neap.base.keys"
local message = require "neap.runtime.message"

local StateWatch = {}

-- A wait counts if two successive checks see it. The interval (ns) leaves time for the reply to a
-- request that preceded the fetch, and is well below the default timeouts of calls and sends.
local INTERVAL = 1e9

-- Adds the waiters of the calls that lack the reply of `address` to `waits`, by coroutine.
local function add_calls(waits, private, address)
  for _, waiting in ipairs(private.rpc and private.rpc:list_pending() or {}) do
    for index = 0, waiting.call.count - 1 do
      local result = waiting.call.results[index]
      if result.code == C.NEAP_CALL_PENDING and ffi.string(result.address) == address then
        waits[waiting.waiter.co] = waiting.waiter
      end
    end
  end
end

-- Does the same for the synchronous multicasts that lack the ack of the member `name`, or of the
-- provider, which delivers no multicasts either.
local function add_multicasts(waits, private, name, provider)
  for _, handle in keys.each(private.requests) do -- any order: the result is a set
    local missing = handle.entry and not handle.entry.to and keys.set(handle.missing)
    if missing and (missing[name] or missing[provider]) then
      for _, waiter in ipairs(handle.waiters) do
        if not waiter.done then waits[waiter.co] = waiter end
      end
    end
  end
end

--- Starts to check whether a callback waits for the requester of the state.
---@param channel neap.Channel the provider
---@param requester string the requester's address
---@param is_awaited fun(call: Call): any tests whether the transfer waits for a running callback
---@param holds_multicasts boolean true if the requester delivers no multicasts
---@param on_deadlock fun(reason: string) called at most once; must not yield
---@return table timer waking it stops the checks
function StateWatch.start(channel, requester, is_awaited, holds_multicasts, on_deadlock)
  local private, previous = channel[PRIVATE], {}
  return private.world:start_timer(INTERVAL, function()
    local peer = not private.closed and private.by_address[requester]
    if not peer then return 0 end
    local name, waits = message.name(peer), {}
    add_calls(waits, private, requester)
    if holds_multicasts then add_multicasts(waits, private, name, channel.name) end
    for _, call in ipairs(private.activity.calls) do
      if waits[call.co] and waits[call.co] == previous[call.co] and is_awaited(call) then
        local place = errors.suspended_at(call.co)
        on_deadlock(("the %s at %s waits for %s's state transfer to end%s"):format(call.name,
          channel.name, name, place and ", in " .. place or ""))
        return 0
      end
    end
    previous = waits
    return INTERVAL
  end)
end

return StateWatch
