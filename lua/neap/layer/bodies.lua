-- Keeps a layer that is optional or has no header from changing bodies.
--
-- Signatures leave such a layer out (csrc/core/signature.h), so a member that lacks it can share
-- the group, and would deliver a changed body as it is. The layer may still create messages with
-- bodies of its own, but not pass them on in place of others. Such a body counts as a replacement
-- if the layer has kept back messages in that direction, and it equals none of their bodies.

local C = require "neap.base.cdef"
local errors = require "neap.base.errors"

local bodies = {}

local FROM_OPTIONAL = C.NEAP_FROM_OPTIONAL --[[@as integer]]

-- Bounds the memory for a layer that drops messages. A collision can only hide a replacement.
local HASH_VALUES = 65536

--- The messages that a layer has taken from one direction and not passed on: those that it is
--- handling, holds or has dropped.
---@class KeptBodies
---@field total integer
---@field counts table<integer,integer> by the hash of the body; 0 if copies have been passed on

--- Sets `created` and `kept` of a new instance, unless its layer may change bodies.
---@param instance LayerInstance
function bodies.open(instance)
  local definition = assert(instance.class.definition)
  if definition.headers and not definition.optional then return end
  instance.created = setmetatable({}, { __mode = "k" })
  instance.kept = { [true] = { total = 0, counts = {} }, [false] = { total = 0, counts = {} } }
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

---@param box table a valid neap.Message
---@return integer
local function hash_body(box) return C.neap_bind_hash(0, 0, box.m.body, box.m.len) % HASH_VALUES end

--- Tests whether an optional layer handles a message that reaches no application.
---@param instance LayerInstance
---@param box table a valid neap.Message
---@return boolean?
local function is_exempt(instance, box)
  return bit.band(box.m.flags, FROM_OPTIONAL) ~= 0 and instance.class.definition.optional
end

--- Returns the method with which the layer has made the body of a message, or of the one that it
--- is a clone of.
---@param instance LayerInstance It must have `created`.
---@param box table a valid neap.Message
---@return "new"|"unpack"|nil
function bodies.origin(instance, box)
  return box.arrival == 0 and box.place >= 0 and instance.created[box] or nil
end

--- Raises a usage error unless the layer may replace the body of a message.
---@param instance LayerInstance
---@param operation string
---@param box table a valid neap.Message
---@param body? string The new body, if it is known.
function bodies.check_change(instance, operation, box, body)
  if not instance.created or bodies.origin(instance, box) or is_exempt(instance, box) then
    return
  end
  if not body or body ~= box.body then refuse(instance, operation) end
end

--- Counts a message of the input batch that the layer has not passed straight on.
---@param instance LayerInstance It must have `kept`.
---@param box table a valid neap.Message
function bodies.keep(instance, box)
  if is_exempt(instance, box) then return end
  local kept, hash = instance.kept[instance.direction > 0], hash_body(box)
  kept.total, kept.counts[hash] = kept.total + 1, (kept.counts[hash] or 0) + 1
end

--- Counts a message that the layer passes on, or raises a usage error if its body could take the
--- place of another. The message that is being handled must have been given to bodies.keep.
---@param instance LayerInstance It must have `kept`.
---@param box table a valid neap.Message
---@param up boolean The direction in which the layer passes it on.
function bodies.pass(instance, box, up)
  local definition, layer = definition_of(instance)
  local origin, kept = bodies.origin(instance, box), instance.kept[up]
  local is_protocol = origin and not up and bit.band(box.m.present, layer.hdr_mask) ~= 0
  if is_protocol or not origin and is_exempt(instance, box) then return end
  local hash = hash_body(box)
  local count = kept.counts[hash]
  if count and count > 0 then
    -- A count of 0 lets the layer repeat its copy while it keeps other messages.
    kept.total, kept.counts[hash] = kept.total - 1, (origin or count > 1) and count - 1 or nil
  elseif origin and not count then
    -- An optional layer can also get a body from its own protocol, whose messages are not counted.
    local is_relayed = origin == "new" and definition.headers and box.m.from ~= layer.stack.self
    if kept.total > 0 or up and is_relayed then refuse(instance, origin) end
  end
end

return bodies
