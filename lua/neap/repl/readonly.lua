-- Read-only proxies for channels, stacks and layers, used by sessions attached without --write.
--
-- A proxy exposes views, attributes and the operations that a layer declares `readonly`. Any other
-- method, and any assignment, raises an error. A proxy never returns the object that it wraps.

local exposed = require "neap.channel.exposed"
local introspect = require "neap.runtime.introspect"
local keys = require "neap.base.keys"
local stack_proxy = require "neap.channel.stack_proxy"
local reference = require "neap.stack.reference"
local errors = require "neap.base.errors"

local readonly = {}

--- Raises the error for an action that read-only access does not allow.
---@param action string for example "ann:send()"
---@param reason? string default: that the session is read-only
function readonly.refuse(action, reason)
  errors.raise("%s is not allowed: %s", action,
    reason or "this REPL is read-only; attach with --write to make changes")
end

-- Maps each proxy to the object that it wraps, which the proxy's metatable keeps alive.
local targets = setmetatable({}, { __mode = "kv" })

local function new_proxy(value, label, reason, index, class)
  local proxy = setmetatable({}, {
    __index = index,
    __newindex = function(_, name)
      readonly.refuse(("setting %s.%s"):format(label, tostring(name)), reason)
    end,
    __tostring = function() return tostring(value) end,
    __metatable = false,
    help_topic = class,
  })
  targets[proxy] = value
  return proxy
end

local function refused_method(label, method, reason)
  return function() readonly.refuse(("%s:%s()"):format(label, method), reason) end
end

local function wrap_layer(layer, name, reason)
  local class = stack_proxy.class_of(layer)
  local definition = reference.layer(stack_proxy.class_of(layer))
  return new_proxy(layer, name, reason, function(_, key)
    for _, op in ipairs(definition and definition.ops or {}) do
      if op.name == key and op.readonly then
        return function(_, argument) return layer[key](layer, argument) end
      elseif op.name == key then
        return refused_method(name, key, reason)
      end
    end
    return layer[key]
  end, class)
end

local STACK_GETTERS = keys.set { "layers", "metrics", "journal", "applied", "effect", "diff",
  "show" }
local STACK_METHODS = keys.set(stack_proxy.METHODS)

local function wrap_stack(channel, reason)
  local stack = channel.stack
  return new_proxy(stack, "stack", reason, function(_, key)
    if STACK_GETTERS[key] then
      return function(_, ...) return stack[key](stack, ...) end
    elseif STACK_METHODS[key] then
      return refused_method("stack", key, reason)
    end
    return wrap_layer(stack[key], key, reason) -- stack[key] raises an error for an unknown layer.
  end)
end

local GETTERS = { view = true, is_open = true, status = true }
local FIELDS = { name = true, address = true, group = true }

--- Returns a read-only proxy for a channel.
---@param channel any a value that is not a channel is returned unchanged
---@param reason? string the explanation to give when the proxy rejects an action
---@return any
function readonly.wrap(channel, reason)
  if not introspect.is_channel(channel) then return channel end
  return new_proxy(channel, channel.name, reason, function(_, key)
    if FIELDS[key] then return channel[key] end
    if GETTERS[key] then -- User code must not modify the channel's own view table.
      return function() return keys.deep_copy(channel[key](channel), true) end
    end
    if key == "timeline" then return function(_, options) return channel:timeline(options) end end
    if key == "stack" then return wrap_stack(channel, reason) end
    local value = channel[key]
    if exposed.has(channel, key) then return value end -- A copy.
    if type(value) == "function" then return refused_method(channel.name, key, reason) end
    if stack_proxy.class_of(value) then return wrap_layer(value, key, reason) end
    return nil
  end)
end

--- Returns its arguments with each proxy replaced by the object that it wraps.
---@param ... any
---@return any ...
function readonly.unwrap(...)
  local args = { n = select("#", ...), ... }
  for index = 1, args.n do args[index] = targets[args[index]] or args[index] end
  return unpack(args, 1, args.n)
end

return readonly
