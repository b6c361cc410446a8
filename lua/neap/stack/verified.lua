-- Tells which guarantees the checkers of a simulation have verified.

local C = require "neap.base.cdef"
local attribute = require "neap.runtime.attribute"
local checkers = require "neap.stack.checkers"
local core = require "neap.core"
local ffi = require "ffi"
local guarantees = require "neap.runtime.guarantees"
local introspect = require "neap.runtime.introspect"
local keys = require "neap.base.keys"
local stacks = require "neap.stack"

local verified = {}

-- Returns the running layers of a channel as { name, class, pointer }, or nil if it has no stack.
local function running_layers(channel)
  local layers = {}
  for index, layer in ipairs(introspect.layers(channel)) do
    layers[index] = { name = ffi.string(layer.name), pointer = layer,
      class = { name = ffi.string(layer.class.name), class = layer.class } }
  end
  return layers[1] and layers
end

-- Returns the guarantees that a member's stack provided when it joined, or provides now.
local function provided_by(description, layers)
  local prepared = stacks.prepare(description)
  local provided = keys.set(core.guarantees(prepared.spec, prepared))
  for _, layer in ipairs(layers or {}) do
    for _, name in ipairs(keys.sorted(guarantees.of(layer.class, "provides"))) do
      if C.neap_stack_provides(layer.pointer.stack, name) then provided[name] = true end
    end
  end
  provided.jgroups5, provided.members = nil, nil -- They describe the stack, not a run.
  return provided
end

local function has_evidence(checker, layer)
  if not checker.evidence then return true end
  return layer.pointer ~= nil and attribute.read(layer.pointer,
    C.neap_attr_find(layer.pointer.class, checker.evidence)) > 0
end

-- Updates the result for one guarantee with a member whose stack has `layers`.
local function add_member(result, layers, violated)
  local is_checked = false
  for _, checker in ipairs(checkers.all()) do
    local layer = checkers.find(checker, result.name, layers)
    if layer then
      is_checked, result.checker = true, checker.name
      result.has_evidence = result.has_evidence or has_evidence(checker, layer)
      result.is_violated = result.is_violated or violated[layer.name]
    end
  end
  result.has_gap = result.has_gap or not is_checked
end

--- Tells for each guarantee that the stacks of a run provide whether it was verified. A guarantee
--- has "held" only if every member that provides it has its checker, and none reported a violation.
--- A violation counts against all the guarantees of its checker.
---@param world table a simulation's world
---@param violations { layer: string }[]
---@return { name: string, status: string, checker: string? }[] results sorted by name; `status` is
---  "held", "violated" or "not checked"
function verified.results(world, violations)
  local by_name, violated, list = {}, {}, {}
  for _, violation in ipairs(violations) do violated[violation.layer] = true end
  local function add_stack(description, layers)
    for _, name in ipairs(keys.sorted(provided_by(description, layers))) do
      by_name[name] = by_name[name] or { name = name }
      add_member(by_name[name], layers or description.layers, violated)
    end
  end
  local closed = world.closed_stacks
  for _, kind in ipairs(keys.sorted(closed)) do add_stack(closed[kind]) end
  for _, channel in ipairs(world.open_channels) do
    add_stack(introspect.description(channel), running_layers(channel))
  end
  for index, name in ipairs(keys.sorted(by_name)) do
    local result = by_name[name]
    local status = result.is_violated and "violated"
      or result.has_evidence and not result.has_gap and "held" or "not checked"
    list[index] = { name = name, status = status,
      checker = status ~= "not checked" and result.checker or nil }
  end
  return list
end

return verified
