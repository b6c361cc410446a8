-- Keeps a layer that is optional or has no header from changing bodies.
--
-- Signatures leave such a layer out (csrc/core/signature.h), so a member that lacks it can share
-- the group, and would deliver a changed body as it is. The layer may still create messages with
-- bodies of its own, but not pass them on in place of others.

local C = require "neap.base.cdef"
local errors = require "neap.base.errors"

local bodies = {}

local FROM_OPTIONAL = C.NEAP_FROM_OPTIONAL --[[@as integer]]

--- Returns the value for LayerInstance.created, which is nil if the layer may change bodies.
---@param class LayerClass
---@return table<neap.Message,boolean>?
function bodies.new_record(class)
  if class.definition.headers and not class.definition.optional then return nil end
  return setmetatable({}, { __mode = "k" })
end

---@param instance LayerInstance
---@return neap.LayerDefinition definition
---@return table layer its struct neap_layer
local function definition_of(instance)
  local c = instance.c --[[@as table]]
  return assert(instance.class.definition), c.layer
end

---@param instance LayerInstance
---@param operation string
local function refuse(instance, operation)
  local definition, layer = definition_of(instance)
  local remedy = 'add a header, such as headers = { { "changed" } }'
  if definition.optional then
    remedy = (definition.headers and "keep its header" or remedy) .. ", and drop 'optional'"
  end
  if C.neap_stack_provides(layer.stack, "consensus") then
    remedy = remedy .. "; a layer above raft can have no header, so change them in the application"
  end
  errors.raise("%s: %s cannot change bodies, because members that lack the layer could share its "
    .. "group and misread them; %s", operation, instance.class.name, remedy)
end

--- Tests whether the layer has made the body of a message, or of the one that it is a clone of.
---@param instance LayerInstance It must have `created`.
---@param box table a valid neap.Message
---@return boolean
function bodies.is_own(instance, box)
  return box.arrival == 0 and box.place >= 0 and instance.created[box] or false
end

--- Raises a usage error unless the layer may replace the body of a message.
---@param instance LayerInstance
---@param operation string
---@param box table a valid neap.Message
---@param body? string The new body, if it is known.
function bodies.check_change(instance, operation, box, body)
  if not instance.created or bodies.is_own(instance, box) then return end
  local reaches_no_application = bit.band(box.m.flags, FROM_OPTIONAL) ~= 0
  if reaches_no_application and instance.class.definition.optional then return end
  if not body or body ~= box.body then refuse(instance, operation) end
end

--- Raises a usage error if a message from self:new could take the place of another.
---@param instance LayerInstance It must have `created`.
---@param box table a valid neap.Message
---@param up boolean The direction in which the layer passes it on.
function bodies.check_pass(instance, box, up)
  if not bodies.is_own(instance, box) or box.m.len == 0 then return end
  local definition, layer = definition_of(instance)
  local follows_input = instance.in_batch and (instance.direction > 0) == up
  local may_replace
  if up then
    may_replace = follows_input or box.m.from ~= layer.stack.self
  elseif definition.optional then -- With a header, it is a message of the layer's protocol.
    may_replace = follows_input and bit.band(box.m.present, layer.hdr_mask) == 0
  else -- The layer can have stored a body in an earlier callback.
    may_replace = definition.down or definition.each_down
  end
  if may_replace then refuse(instance, "new") end
end

return bodies
