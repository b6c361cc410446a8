-- Implements channel:read_barrier. The raft layer applies the time limit.

local C = require "neap.base.cdef"
local Options = require "neap.base.options"
local errors = require "neap.base.errors"
local keys = require "neap.base.keys"
local quantity = require "neap.base.quantity"

local read_barrier = {}

local OPTIONS = { timeout = "any" }
local DEFAULT_TIMEOUT = bit.bnot(0ULL)

--- Asks the C channel for a read barrier. Never yields.
---@param private table the channel's private state
---@param limit? number timeout in nanoseconds, 0 for none, or nil for the layer's setting
---@return integer result a request id or a negative error code
function read_barrier.start(private, limit)
  if private.closed or private.layer_error then return C.NEAP_CLOSED end
  private.world:input { "barrier", private.label, limit }
  return tonumber(C.neap_channel_read_barrier(private.pointer, limit or DEFAULT_TIMEOUT))
end

--- Implements channel:read_barrier, which documents the options and results.
---@param private table the channel's private state
---@param skips_backlog? boolean do not call `private.await_backlog(limit, began)`, with which a
---  replica waits for the entries that it has received but not yet applied
function read_barrier.run(private, options, skips_backlog)
  options = Options.check("read_barrier", options, OPTIONS)
  local limit = options.timeout and tonumber(quantity.ns(options.timeout))
  if not private.has_consensus then return nil, "refused", "the stack has no raft layer" end
  private.world:check_can_wait "read_barrier"
  local refusal = private.dispatcher:wait_refusal "a read barrier"
  if refusal then return nil, "refused", refusal end
  local id = read_barrier.start(private, limit)
  if id < 0 then return errors.failure(id) end
  private.pending_reads[id] = private.world:waiter()
  local began = limit and private.world:now()
  local ok, result, detail = private.world:wait(private.pending_reads[id])
  if not ok then return nil, result, detail end
  if skips_backlog or not private.await_backlog then return true, result end
  local has_ended, code, reason = private.await_backlog(limit, began)
  if not has_ended then return nil, code, reason end
  return true, result
end

--- Wakes the caller of channel:read_barrier. The event must be for a pending read barrier.
---@param private table the channel's private state
---@param payload ffi.cdata* of an rsvp_done event; borrowed
function read_barrier.on_done(private, payload)
  local waiter = private.pending_reads[payload.request_id]
  private.pending_reads[payload.request_id] = nil
  if payload.code == 0 then
    waiter.wake(true, quantity.exact(payload.index))
  else
    waiter.wake(nil, errors.code_name(payload.code),
      "no majority has confirmed the read, or this member has yet to apply earlier entries")
  end
end

--- Fails all pending read barriers, because the stack has closed or failed.
---@param private table the channel's private state
---@param code string
---@param detail? string
function read_barrier.fail_pending(private, code, detail)
  for _, id in ipairs(keys.sorted(private.pending_reads)) do
    private.pending_reads[id].wake(nil, code, detail)
  end
  private.pending_reads = {}
end

return read_barrier
