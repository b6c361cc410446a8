-- Layer constructors for the REPL, so that a layer is written as in a stack file:
--
--     ann.stack:insert(discard { up = 0.1 }, { above = "udp" })
--
-- It also tells which class a running layer has.

local C = require "neap.base.cdef"
local classes = require "neap.stack.classes"
local keys = require "neap.base.keys"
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

--- The commands drop, delay and dupl share their names with layers. Returns the layer if `params`
--- has at least one key and all its keys are `as` or attributes of the layer; otherwise nil.
---@param name string
---@param params any
---@return table|nil layer
function layers.from_command(name, params)
  if type(params) ~= "table" or next(params) == nil then return nil end
  local class = classes.find(name).class
  for _, key in ipairs(keys.sorted(params)) do
    if key ~= "as" and C.neap_bind_attr_find(class, tostring(key)) == nil then return nil end
  end
  return layers.constructor(name)(params)
end

--- Returns the class name of a running layer, local or remote, or nil for any other value.
---@param value any
---@return string|nil class
function layers.class_of(value)
  value = readonly.unwrap(value)
  return stack_proxy.class_of(value) or remote.class_of(value)
end

return layers
