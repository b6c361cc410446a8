-- Implements channel:read_barrier. The raft layer applies the time limit.

local Handle = require "neap.channel.handle"
local Options = require "neap.base.options"
local commands = require "neap.channel.commands"
local errors = require "neap.base.errors"
local quantity = require "neap.base.quantity"

local read_barrier = {}

local OPTIONS = { timeout = "any" }

local function on_rsvp_done(handle, payload)
  if payload.code == 0 then return handle:finish(true, quantity.exact(payload.index)) end
  handle:finish(nil, errors.code_name(payload.code),
    "no majority has confirmed the read, or this member has yet to apply earlier entries")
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
  local began = limit and private.world:now()
  local ok, result, detail = Handle.await(private,
    { on_rsvp_done = on_rsvp_done, is_barrier = true },
    commands.run(private, "barrier", { timeout = limit }))
  if not ok then return nil, result, detail end
  if skips_backlog or not private.await_backlog then return true, result end
  local has_ended, code, reason = private.await_backlog(limit, began)
  if not has_ended then return nil, code, reason end
  return true, result
end

return read_barrier
