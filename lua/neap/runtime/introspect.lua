-- Read-only access to the private state of a channel, for the tools that examine channels: the
-- REPL, why, reports and scenarios. channel/init.lua describes that state.

local C = require "neap.base.cdef"
local PRIVATE = require "neap.runtime.private"
local core = require "neap.core"
local errors = require "neap.base.errors"
local require_lazily = require "neap.base.lazy"

---@module "neap.runtime.result"
local result = require_lazily "neap.runtime.result"

local introspect = {}

--- Tests whether a value is a channel. A proxy for one is not. Calls no metamethods.
---@param value any
---@return boolean
function introspect.is_channel(value)
  return type(value) == "table" and rawget(value, PRIVATE) ~= nil
end

--- Raises a usage error unless `value`, an argument of `operation`, is a channel.
function introspect.check_channel(operation, value)
  if introspect.is_channel(value) then return end
  errors.raise("%s: expected a channel, got %s", operation, type(value))
end

--- Converts an argument that stands for a member to its name.
---@param value any a channel or a proxy for one; anything else is returned unchanged
---@return any name
function introspect.name_of(value) return type(value) == "table" and value.name or value end

--- Returns the channel's world (runtime/world.lua) and its id there.
function introspect.world(channel) return channel[PRIVATE].world, channel[PRIVATE].id end

--- Returns the struct neap_channel, for use with the FFI. Raises an error once it has been freed.
function introspect.pointer(channel)
  return channel[PRIVATE].pointer or errors.raise("%s is closed", channel.name)
end

--- Returns the description of the stack with which the channel was opened.
function introspect.description(channel) return channel[PRIVATE].description end

--- Returns the newest view in the stack, or nil. With ordered delivery, channel:view can be older.
---@return neap.View|nil view
function introspect.newest_view(channel) return channel[PRIVATE].view end

--- Returns the application's handler for an event, or nil.
function introspect.handler(channel, event) return channel[PRIVATE].handlers[event] end

--- Returns the error that has stopped the channel's stack, if any, and the layer that raised it.
---@return string|nil text
---@return string|nil layer
function introspect.layer_error(channel)
  return channel[PRIVATE].layer_error, channel[PRIVATE].failed_layer
end

--- Tests whether the channel has been closed. After a layer's error it is neither open nor closed,
--- because the stopped stack can still be inspected.
---@return boolean
function introspect.is_closed(channel)
  local private = channel[PRIVATE]
  return private.closed or private.pointer.state == C.NEAP_CHANNEL_CLOSED
end

--- Tests whether a channel's leave has begun.
---@param channel neap.Channel
---@return boolean
function introspect.is_leaving(channel) return channel[PRIVATE].is_leaving == true end

--- Tests whether the channel has a stack. It has none once closed, or between attempts to rejoin.
---@return boolean
function introspect.has_stack(channel)
  local pointer = channel[PRIVATE].pointer
  return pointer ~= nil and pointer.stack ~= nil
end

--- Tests whether the channel's stack provides views. Returns false once it is closed.
---@return boolean
function introspect.has_membership(channel)
  local pointer = channel[PRIVATE].pointer
  return pointer ~= nil and pointer.has_membership
end

--- Returns a function that tests whether the calling message callback has yet to return. An
--- observer's `on_deliver` counts as a part of the callback.
---@return fun(): boolean
function introspect.watch_callback(channel)
  local worker = channel[PRIVATE].dispatcher:current()
  local finished = worker.finished
  return function() return worker.finished == finished end
end

--- Counts the changes of the parameters and layers of a channel that has a stack.
function introspect.change_count(channel)
  return tonumber(channel[PRIVATE].pointer.journal.written)
end

--- Tests whether a trial has given some of a channel's parameters temporary values.
---@return boolean
function introspect.is_on_trial(channel)
  return introspect.has_stack(channel) and channel[PRIVATE].pointer.stack.before_trial ~= nil
end

--- Tests whether the caller is a callback for which the channel's deliveries wait.
---@return boolean
function introspect.in_handler(channel) return channel[PRIVATE].dispatcher:current() ~= nil end

--- Stores a sample of an open channel in a struct neap_sampled_totals; see neap_samples_read.
function introspect.read_sample(channel, back, sample)
  return C.neap_samples_read(channel[PRIVATE].pointer, back, sample)
end

--- Returns the `struct neap_layer *` with a name, or nil. It is valid until the stack changes.
function introspect.layer(channel, name)
  local pointer = channel[PRIVATE].pointer
  local layer = pointer and C.neap_bind_layer_of(pointer, name)
  return layer ~= nil and layer or nil
end

--- Returns the bottom layer, like introspect.layer.
function introspect.transport(channel)
  if not introspect.has_stack(channel) then return nil end
  local stack = channel[PRIVATE].pointer.stack
  return stack.layers[stack.count - 1]
end

--- Lists the layers from top to bottom, like introspect.layer. The list is empty without a stack.
---@return ffi.cdata*[] layers
function introspect.layers(channel)
  local pointer, layers = channel[PRIVATE].pointer, {}
  local layer = pointer and C.neap_bind_layer_at(pointer, 0)
  while layer ~= nil do
    layers[#layers + 1] = layer
    layer = C.neap_bind_layer_at(pointer, #layers)
  end
  return layers
end

--- Runs a read-only operation of a C layer, without letting the stack process its queues.
---@param layer string the layer's name
---@param operation string
---@param text? string the operation's argument
---@return any ... as for result.decode
function introspect.inspect(channel, layer, operation, text)
  local private = channel[PRIVATE]
  return result.decode(core.inspect(private.world.handle, private.id, layer, operation, text))
end

return introspect
