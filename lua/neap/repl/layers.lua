-- Layer constructors for the REPL, so that a layer is written as in a stack file:
--
--     ann.stack:insert(discard { up = 0.1 }, { above = "udp" })
--
-- The commands drop and delay hide the constructors of those layers, which are written as in
-- a script instead: `{ "delay", up = "30ms" }`.
--
-- This module also tells which class a running layer has.

local classes = require "neap.stack.classes"
local readonly = require "neap.repl.readonly"
local remote = require "neap.debug.remote"
local stack_proxy = require "neap.channel.stack_proxy"
local stacks = require "neap.stack"

local layers = {}

local function describe(layer)
  return ("layer %s; pass it to stack:insert or stack:replace"):format(layer.name)
end

local Layer = { __tostring = describe }

--- Returns the constructor of the layer class `name`, or nil if there is no such class.
---@param name any
---@return table|nil constructor
function layers.constructor(name)
  local class = type(name) == "string" and classes.find(name)
  if not class then return nil end
  return setmetatable({}, {
    __call = function(_, params) return setmetatable(stacks.layer(class, params), Layer) end,
    __tostring = function() return describe(class) end,
    help_topic = name,
  })
end

--- Returns the class name of a running layer, local or remote, or nil for any other value.
---@param value any
---@return string|nil class
function layers.class_of(value)
  value = readonly.unwrap(value)
  return stack_proxy.class_of(value) or remote.class_of(value)
end

return layers
