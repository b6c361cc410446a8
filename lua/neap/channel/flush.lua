-- Implements channel:flush_group. The C channel tracks the requests and applies their time
-- limits; see csrc/channel/flush.c.

local C = require "neap.base.cdef"
local Handle = require "neap.channel.handle"
local Options = require "neap.base.options"
local PendingSend = require "neap.channel.pending_send"
local commands = require "neap.channel.commands"
local errors = require "neap.base.errors"
local keys = require "neap.base.keys"
local quantity = require "neap.base.quantity"

local flush = {}

local OPTIONS = { timeout = "any" }

local function on_flush_done(handle, payload)
  if payload.code == 0 then return handle:finish(true) end
  local missing = keys.pluck(PendingSend.read_outcomes(payload.missing), "name")
  handle:finish(nil, errors.code_name(payload.code), errors.detail { missing = missing })
end

--- Implements channel:flush_group, which documents the options and results.
---@param private table the channel's private state
function flush.run(private, options)
  options = Options.check("flush_group", options, OPTIONS)
  local limit = options.timeout and tonumber(quantity.ns(options.timeout))
  private.world:check_can_wait "flush_group"
  local refusal = private.dispatcher:wait_refusal "a flush"
  refusal = refusal or private.state and private.state:flush_refusal()
  if refusal then return nil, "refused", refusal end
  -- A callback's send has reported success even if it is still queued, so the flush must follow it.
  if private.sender.outbox_bytes > 0 then
    -- The sends may be waiting for a member that hangs, which a preliminary flush excludes.
    if not private.pointer.is_blocked then commands.run(private, "flush", { timeout = limit }) end
    local began, wait = private.world:now(), limit or C.NEAP_FLUSH_TIMEOUT_SECONDS * 1e9
    local timed_out = private.sender:wait_for_queued(wait > 0 and wait or nil, "all", limit ~= nil)
    if limit and limit > 0 then limit = math.max(began + limit - private.world:now(), 1) end
    if timed_out then limit = 1 end
    if timed_out and not private.pointer.is_blocked then
      return nil, "timeout", errors.detail { missing = timed_out }
    end
  end
  return Handle.await(private, { on_flush_done = on_flush_done },
    commands.run(private, "flush", { timeout = limit }))
end

return flush
