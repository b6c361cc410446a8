-- Index of the running instances of Lua layers, by the address of their C struct.
--
-- The references are weak: an instance is kept alive by its world.

local ffi = require "ffi"
local keys = require "neap.base.keys"

local running = {}

local instances = setmetatable({}, { __mode = "v" })

local function key_of(pointer)
  return tonumber(ffi.cast("uintptr_t", ffi.cast("void *", pointer)))
end

--- Registers an instance that is being opened.
---@param instance table
function running.add(instance) instances[key_of(instance.c)] = instance end

--- Unregisters a closed instance, whose address may be reused before it is garbage collected.
---@param instance table
function running.remove(instance) instances[key_of(instance.c)] = nil end

--- Finds the instance that implements a layer.
---@param pointer ffi.cdata* struct neap_layer
---@return table|nil instance nil if the layer is written in C
function running.find(pointer) return instances[key_of(pointer)] end

--- Lists the running instances of a layer class, in the order in which they were opened.
---@param name string class name
---@return table[] instances
function running.of_class(name)
  local list = {}
  for _, instance in keys.each(instances) do -- any order: sorted below
    if instance.class.name == name then list[#list + 1] = instance end
  end
  table.sort(list, function(a, b) return a.number < b.number end)
  return list
end

return running
