-- The Lua side of channel:leave and channel:close. csrc/channel/leave.c waits for the destinations
-- and records which of them may lack messages. This module adds the sends that are still in the
-- queues of send.lua, and makes the result.

local C = require "neap.base.cdef"
local PRIVATE = require "neap.runtime.private"
local commands = require "neap.channel.commands"
local core = require "neap.core"
local errors = require "neap.base.errors"
local ffi = require "ffi"
local keys = require "neap.base.keys"

local leave = {}

-- In ns. After the queued sends have stalled, the healthy members get this long to confirm.
local LAST_WAIT = 1e9

--- The messages that may be lost. It prints as a sentence.
---@class neap.Losses
---@field missing string[] The destinations that have not confirmed a message; empty with `raft`.
---@field unsent? integer The number of sends that callbacks had queued, and that never left.

--- Returns the code and the detail of a closed channel's losses, or nothing if it has none.
---@param channel neap.Channel
---@return neap.ErrorCode? code
---@return neap.Losses? detail
function leave.read_losses(channel)
  local private = channel[PRIVATE]
  local losses, unsent = private.pointer.losses, private.sender.unsent
  if losses.code == 0 and not unsent or private.accepts_losses then return end
  local missing, is_listed, parts = {}, {}, {}
  local function add_missing(name)
    if not is_listed[name] then table.insert(missing, name) end
    is_listed[name] = true
  end
  for index = 0, losses.count - 1 do add_missing(ffi.string(losses.members[index].name)) end
  if losses.code ~= 0 then
    local text = ffi.new("char[?]", C.NEAP_EVENT_TEXT)
    C.neap_channel_describe_losses(private.pointer, text, C.NEAP_EVENT_TEXT)
    table.insert(parts, ffi.string(text))
  end
  if unsent then
    for _, name in ipairs(keys.sorted(unsent.destinations)) do add_missing(name) end
    table.insert(parts, ("%d queued messages were not sent"):format(unsent.count))
  end
  local code = losses.code ~= 0 and errors.code_name(losses.code) or "closed"
  local detail = { missing = missing, unsent = unsent and unsent.count }
  return code, errors.detail(detail, table.concat(parts, "; "))
end

--- Returns the results of channel:leave for a channel that has closed.
---@param private table
---@return true|nil ok
---@return neap.ErrorCode? code
---@return neap.Losses? detail
function leave.result(private)
  if private.loss_code then return nil, private.loss_code, private.losses end
  return true
end

-- Yields until the sends that flow control has queued are out. Returns false if they have stalled,
-- or `deadline` has passed.
---@param private table
---@param deadline? number
---@return boolean
local function send_queued(private, deadline)
  local sender, world = private.sender, private.world
  if sender:count_queued() == 0 then return true end
  if deadline then return not sender:wait_for_queued(deadline - world:now(), nil, true) end
  return not sender:wait_for_queued(core.stall_limit(world.handle, private.id))
end

--- A channel, with the internal method that a leave needs.
---@class LeavingChannel: neap.Channel
---@field wait_for_close fun(self, limit?: number): true|nil, neap.ErrorCode?, any

--- Leaves the group, and yields until the channel has closed.
---@param channel LeavingChannel
---@param timeout? number for the confirmations, in ns; math.huge for none
---@return any ... as for channel:leave
function leave.run(channel, timeout)
  local private = channel[PRIVATE]
  local world = private.world
  if private.is_leaving and timeout and not private.closed then
    local ok, code, detail = channel:wait_for_close(timeout)
    if ok then return true end
    return nil, code, detail or "an earlier leave is still in progress"
  end
  -- A building block returns a time limit if none of its unconfirmed messages has to arrive.
  local limit = private.on_leave and private.on_leave()
  if limit then private.accepts_losses, timeout = true, math.min(timeout or limit, limit) end
  local deadline = timeout and world:now() + timeout
  private.is_leaving = true
  local has_stalled = channel:is_open() and not send_queued(private, deadline)
  if private.layer_error then
    channel:close()
    return nil, "closed", private.layer_error
  end
  if private.closed then return leave.result(private) end
  if deadline then
    timeout = deadline == math.huge and 0 or math.max(deadline - world:now(), 1)
  elseif has_stalled then
    timeout = LAST_WAIT
  end
  commands.run(private, "leave", { timeout = timeout })
  return channel:wait_for_close()
end

return leave
