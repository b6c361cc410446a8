-- The Lua half of libneap. csrc/api/neap.c implements each function of csrc/neap.h by calling its
-- counterpart here, and turns a raised error into NEAP_E_INVALID. None of these functions yields.
--
-- Each `struct neap` has its own Lua state, so the state of an instance is kept in module locals.

local C = require "neap.base.cdef"
local Channel = require "neap.channel"
local PRIVATE = require "neap.runtime.private"
local core = require "neap.core"

require "neap.debug.remote" -- Lets other members inspect the channels of this process.

local embed = {}

local world, notify
local members = {} -- channels, by the id that C assigned

--- Creates the event loop. Must be called once, before any other function.
---@param callback function called from `step` with a member id, the name of a field of
---  struct neap_callbacks, and the arguments for that callback
function embed.start(callback)
  world, notify = require("neap.runtime.real").new(), callback
end

--- Returns the descriptor that an external event loop polls for readability.
---@return integer fd
function embed.fd() return core.loop_fd(world.handle) end

--- Returns how long an external event loop may sleep before it must call `step`.
---@return integer milliseconds -1 if there is no limit
function embed.wait()
  if world.first <= world.last then return 0 end -- A coroutine is ready to run.
  local due = math.min(core.loop_next(world.handle), world.sleepers[1] and world.sleepers[1].at
    or math.huge)
  if due == math.huge then return -1 end
  return math.max(0, math.ceil((due - world:now()) / 1e6))
end

local function handlers(id)
  return {
    message = function(msg) notify(id, "message", msg.from, msg.to, msg.body, msg.oob) end,
    view = function(view) notify(id, "view", view.id, view.members) end,
    writable = function() notify(id, "writable") end,
  }
end

--- Opens a channel and starts joining a group. Raises an error if an argument is invalid.
---@param id integer identifies the member in later calls and in callbacks
---@param group string
---@param stack string stack name or path of a stack file
---@param name? string member name
---@return true|nil ok
---@return string|nil error
function embed.join(id, group, stack, name)
  local channel, code, detail = Channel.open(world, group, { stack = stack, name = name,
    on = handlers(id) })
  if not channel then return nil, ("%s: %s"):format(code, tostring(detail)) end
  members[id] = channel
  -- Report "closed" when the channel closes, whatever the cause.
  world:spawn(function()
    local private = channel[PRIVATE]
    -- The channel may have closed or failed before this coroutine first runs.
    if not private.closed and not private.layer_error then
      local waiter = world:waiter()
      table.insert(private.leavers, waiter)
      world:wait(waiter)
    end
    if private.layer_error then channel:close() end -- A failed stack does not close itself.
    local reason = private.layer_error or private.join_failure and private.join_failure.reason
    notify(id, "closed", reason or "left")
    members[id] = nil
  end)
  return true
end

local NO_LOOPBACK = C.NEAP_SEND_NO_LOOPBACK
local MAX_REQUEST_ID = 2147483646 -- Request ids are returned as positive C ints.
local last_request_id = 0

local function next_request_id()
  last_request_id = last_request_id % MAX_REQUEST_ID + 1
  return last_request_id
end

-- Calls the C `done` callback when a synchronous send completes. Returns the request id.
local function watch_send(id, handle)
  local request_id = next_request_id()
  world:spawn(function()
    local ok, code, detail = handle:wait()
    local missing = detail and detail.missing and table.concat(detail.missing, " ") or ""
    notify(id, "done", request_id, ok and "" or code, missing)
  end)
  return request_id
end

--- Sends a message without blocking.
---@param id integer member id
---@param to? string destination name; nil to multicast
---@param body? string
---@param flags integer bitwise OR of enum neap_send_flags
---@return integer|nil result 0, or a request id if NEAP_SEND_RSVP is set
---@return string|nil code error code of channel:send
---@return any detail
function embed.send(id, to, body, flags)
  local channel = members[id]
  if not channel then return nil, "closed" end
  local function has(flag) return bit.band(flags, flag) ~= 0 end
  local options = { to = to, oob = has(C.NEAP_SEND_OOB), loopback = not has(NO_LOOPBACK),
    reliable = not has(C.NEAP_SEND_UNRELIABLE), block = false }
  if has(C.NEAP_SEND_RSVP) then options.rsvp, options.wait = true, false end
  local result, code, detail = channel:send(body, options)
  if not result then return nil, code, detail end
  return has(C.NEAP_SEND_RSVP) and watch_send(id, result) or 0
end

-- Resolves "layer.attribute" to the layer's proxy object and the attribute name.
local function resolve(id, path)
  local layer, name = path:match "^([%w_]+)%.([%w_]+)$"
  if not layer then error(("invalid attribute '%s': expected layer.attribute"):format(path), 0) end
  if not members[id] then error(("cannot access %s: the member is closed"):format(path), 0) end
  return members[id].stack[layer], name
end

--- Sets a parameter at this member. Raises an error if the change is rejected.
---@param id integer member id
---@param path string "layer.parameter"
---@param value string
function embed.set(id, path, value)
  local layer, name = resolve(id, path)
  layer[name] = tonumber(value) or value
end

--- Starts changing a parameter at all members. The C `done` callback receives the outcome.
---@param id integer member id
---@param path string "layer.parameter"
---@param value string
---@return integer|nil request_id
---@return string|nil code error code of stack:set
---@return any detail
function embed.set_all(id, path, value)
  local _, name = resolve(id, path)
  local changes = { [path:match "^[%w_]+"] = { [name] = tonumber(value) or value } }
  local ok, pending, reason = members[id].stack:set(changes, { all = true, wait = false })
  if not ok then return nil, pending, reason end
  local request_id = next_request_id()
  world:spawn(function()
    local applied, code, detail = pending:wait()
    local missing = type(detail) == "table" and table.concat(detail.missing, " ") or detail or ""
    notify(id, "done", request_id, applied and "" or code, applied and "" or missing)
  end)
  return request_id
end

--- Reads a parameter or metric. Raises an error if it does not exist.
---@param id integer member id
---@param path string "layer.attribute"
---@return string value
function embed.get(id, path)
  local layer, name = resolve(id, path)
  return tostring(layer[name])
end

--- Starts leaving the group. Does nothing if the member is closed.
---@param id integer member id
function embed.leave(id)
  if members[id] then members[id]:leave { wait = false } end
end

--- Closes a member without notifying the group. Does nothing if it is already closed.
---@param id integer member id
function embed.close(id)
  if members[id] then members[id]:close() end
end

--- Runs the event loop until an event has been reported to C or the timeout expires.
---@param milliseconds integer
---@return boolean open true if any member is still open
function embed.step(milliseconds)
  local notified = false
  local callback = notify
  notify = function(...)
    notified = true
    return callback(...)
  end
  local ok, err = pcall(function()
    world:drive(world:now() + milliseconds * 1e6, false, function() return notified end)
  end)
  notify = callback
  if not ok then error(err, 0) end
  return world.open_channels > 0
end

--- Closes all members and frees the event loop.
function embed.finish()
  world:finish()
end

return embed
