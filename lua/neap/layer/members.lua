-- The members of a layer with `fixed_members`.
--
-- The names come from the parameter `members`. They are sorted, so that a member has the same rank
-- everywhere, in whatever order each stack file lists them.

local C = require "neap.base.cdef"
local errors = require "neap.base.errors"
local input = require "neap.base.input"
local keys = require "neap.base.keys"
local message = require "neap.runtime.message"

local members = {}

--- The fields of `self` that `fixed_members` sets.
members.FIELDS = keys.set { "members", "name", "majority" }

--- Returns a layer's attribute declarations, with the parameter `members` added.
---@param layer string the layer's name
---@param attrs table[] not modified
---@return table[]
function members.declare(layer, attrs)
  for _, attr in ipairs(attrs) do
    if type(attr) == "table" and members.FIELDS[attr.name] then
      errors.raise("%s: fixed_members defines self.%s; rename or remove the attribute", layer,
        attr.name)
    end
  end
  attrs = keys.copy(attrs)
  table.insert(attrs, { kind = "param", name = "members", default = "", is_list = true,
    visibility = "common",
    doc = "Names of all members, separated by commas, and the same at every member." })
  return attrs
end

local function reject(instance, format, ...)
  error(("%s.members " .. format):format(instance.class.name, ...), 0)
end

--- Sets `members` and `ranks` of an instance, and members.FIELDS of its `self`. Raises an error if
--- the parameter is invalid.
---@param instance LayerInstance
function members.open(instance)
  local object, ranks = instance.object, {}
  local own_name = message.name(instance.c.layer.stack.self)
  local names = input.list(object.members)
  if #names == 0 then
    reject(instance, 'is empty; list all members, as in members = { "ann", "bob", "cho" }')
  end
  table.sort(names)
  for rank, name in ipairs(names) do
    if ranks[name] then reject(instance, "has '%s' twice; list each member once", name) end
    if #name >= C.NEAP_NAME_MAX then
      reject(instance, "has '%s', but a name has at most %d bytes", name, C.NEAP_NAME_MAX - 1)
    end
    ranks[name] = rank
  end
  if not ranks[own_name] then
    reject(instance, "lacks this member, '%s'; add it, or join with one of the names %s", own_name,
      table.concat(names, ", "))
  end
  instance.members, instance.ranks = names, ranks
  object.members, object.name = keys.copy(names), own_name
  object.majority = math.floor(#names / 2) + 1
end

return members
