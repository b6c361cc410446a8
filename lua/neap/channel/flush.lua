-- Implements channel:flush_group. The C channel tracks the requests and applies their time
-- limits; see csrc/channel/flush.c.

local C = require "neap.base.cdef"
local Options = require "neap.base.options"
local errors = require "neap.base.errors"
local ffi = require "ffi"
local keys = require "neap.base.keys"
local quantity = require "neap.base.quantity"
local require_lazily = require "neap.base.lazy"

---@module "neap.channel.pending_send"
local PendingSend = require_lazily "neap.channel.pending_send"

local flush = {}

local OPTIONS = { timeout = "any" }
local DEFAULT_TIMEOUT = bit.bnot(0ULL)

--- Asks the C channel for a flush. Never yields.
---@param private table the channel's private state
---@param limit? number deadline in nanoseconds from now, 0 for none, or nil for the default
---@return integer result a request id or a negative error code
---@return string? reason
function flush.start(private, limit)
  if private.closed or private.layer_error then return C.NEAP_CLOSED, private.layer_error end
  private.world:input { "flush", private.label, limit }
  local reason = ffi.new "const char *[1]"
  local id = tonumber(C.neap_channel_flush(private.pointer, limit or DEFAULT_TIMEOUT, reason))
  return id, reason[0] ~= nil and ffi.string(reason[0]) or nil
end

--- Implements channel:flush_group, which documents the options and results.
---@param private table the channel's private state
function flush.run(private, options)
  options = Options.check("flush_group", options, OPTIONS)
  local limit = options.timeout and tonumber(quantity.ns(options.timeout))
  private.world:check_can_wait "flush_group"
  local refusal = private.dispatcher:wait_refusal "a flush"
  if refusal then return nil, "refused", refusal end
  -- A callback's send has reported success even if it is still queued, so the flush must follow it.
  if private.sender.outbox_bytes > 0 then
    -- The sends may be waiting for a member that hangs, which a preliminary flush excludes.
    if not private.pointer.is_blocked then flush.start(private, limit) end
    local began, wait = private.world:now(), limit or C.NEAP_FLUSH_TIMEOUT_SECONDS * 1e9
    local timed_out = private.sender:wait_for_queued(wait > 0 and wait or nil, "all", limit ~= nil)
    if limit and limit > 0 then limit = math.max(began + limit - private.world:now(), 1) end
    if timed_out then limit = 1 end
    if timed_out and not private.pointer.is_blocked then
      return nil, "timeout", errors.detail { missing = timed_out }
    end
  end
  local id, reason = flush.start(private, limit)
  if id < 0 then return errors.failure(id, reason) end
  private.pending_flushes[id] = private.world:waiter()
  return private.world:wait(private.pending_flushes[id])
end

--- Wakes the caller of channel:flush_group.
---@param private table the channel's private state
---@param payload ffi.cdata* of a flush_done event; borrowed
function flush.on_done(private, payload)
  local waiter = private.pending_flushes[payload.request_id]
  if not waiter then return end
  private.pending_flushes[payload.request_id] = nil
  if payload.code == 0 then return waiter.wake(true) end
  local missing = {}
  for index, member in ipairs(PendingSend.read_outcomes(payload.missing)) do
    missing[index] = member.name
  end
  waiter.wake(nil, errors.code_name(payload.code), errors.detail { missing = missing })
end

--- Fails all pending flushes, because the stack has closed, failed or restarted.
---@param private table the channel's private state
---@param code string
---@param detail? string
function flush.fail_pending(private, code, detail)
  for _, id in ipairs(keys.sorted(private.pending_flushes)) do
    private.pending_flushes[id].wake(nil, code, detail)
  end
  private.pending_flushes = {}
end

return flush
