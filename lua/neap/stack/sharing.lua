-- Decides whether members with two different stacks can share a group.

local core = require "neap.core"
local guarantees = require "neap.runtime.guarantees"
local keys = require "neap.base.keys"
local reference = require "neap.stack.reference"

local sharing = {}

--- A stack as from stack.prepare.
---@class PreparedStack
---@field description LoadedDescription
---@field spec ffi.cdata* struct neap_stack_spec

--- Returns the set of guarantees that a stack gives the application.
---@param prepared PreparedStack
---@return table<string, boolean>
function sharing.provided_by(prepared)
  return keys.set(core.guarantees(prepared.spec, prepared)) -- `spec` points into `prepared`.
end

--- Returns the class names of the layers that declare a guarantee.
---@param description LoadedDescription
---@param guarantee string
---@return string[]
function sharing.providers(description, guarantee)
  local names = {}
  for _, layer in ipairs(description.layers) do
    if guarantees.of(layer.class, "provides")[guarantee] then
      names[#names + 1] = layer.class.name
    end
  end
  return names
end

---@return string|nil
local function default_group()
  for _, attr in ipairs(reference.layer("udp").attrs) do
    if attr.name == "group" then return attr.default end
  end
end

--- Returns the settings that decide whether the packets of two members reach each other.
---@param prepared PreparedStack
---@return string
local function describe_network(prepared)
  local layers, provided = prepared.description.layers, sharing.provided_by(prepared)
  local text = layers[#layers].class.name
  if provided.open_multicast then
    text = ("%s multicast to %s"):format(text,
      reference.setting(layers[#layers], "group") or default_group())
  end
  return provided.sealed and "encrypted " .. text or text
end

--- Lists what keeps members with two stacks apart. Keys and the places where discovery layers look
--- for members are not compared.
---@param a PreparedStack
---@param a_name string
---@param b PreparedStack
---@param b_name string
---@return string[] obstacles empty if they can share a group
function sharing.obstacles(a, a_name, b, b_name)
  local obstacles = { (core.stack_difference(a.spec, a_name, b.spec, b_name)) }
  local a_network, b_network = describe_network(a), describe_network(b)
  if a_network ~= b_network then
    table.insert(obstacles, ("%s uses %s, and %s uses %s"):format(a_name, a_network, b_name,
      b_network))
  end
  local a_discovery = sharing.providers(a.description, "discovery")[1]
  local b_discovery = sharing.providers(b.description, "discovery")[1]
  local is_different = a_discovery and b_discovery and a_discovery ~= b_discovery
  if is_different and a_network == b_network and not sharing.provided_by(a).merge then
    table.insert(obstacles, "they have different discovery layers, and no merge")
  end
  return obstacles
end

return sharing
