-- The table `on` of a layer: a handler for each kind of message.
--
-- The handlers run inside the iterator of an upward batch, which returns only the other messages.
-- All messages are thus processed in their order, whether the layer has `up`, `each_up` or neither.

local errors = require "neap.base.errors"
local header = require "neap.layer.header"
local keys = require "neap.base.keys"
local layer_api = require "neap.layer.instance"
local suggest = require "neap.base.suggest"

local handlers = {}

local next_message = layer_api.next_message

--- Raises a usage error unless `on` has exactly one function for each kind.
---@param class LayerClass
---@param on table
function handlers.check(class, on)
  local layer, kinds = class.name, class.kinds
  if #kinds == 0 then
    errors.raise("%s: 'on' needs named headers, as in headers = { { \"ping\", \"seq\" } }", layer)
  end
  local unknown = keys.unknown(on, keys.set(kinds))
  if unknown ~= nil then
    errors.raise("%s: 'on' has a handler for '%s', which is not in 'headers'%s", layer,
      tostring(unknown), suggest.choices(unknown, kinds))
  end
  for _, kind in ipairs(kinds) do
    if type(on[kind]) ~= "function" then
      errors.raise("%s: on.%s must be a function that handles this kind of message, got %s", layer,
        kind, type(on[kind]))
    end
  end
end

--- Sets the fingerprint of an instance: a hash of what must be the same at every member.
---@param instance LayerInstance
function handlers.open(instance)
  local signature = instance.class.has_derived_ids and instance.class.headers_signature or ""
  instance.fingerprint = header.hash(signature .. table.concat(instance.members or {}, ","))
end

-- Counts a dropped message, and warns whenever the count has doubled.
local function reject(instance, m, reason)
  local count = (instance.rejected or 0) + 1
  instance.rejected = count
  if m.replayed or bit.band(count, count - 1) ~= 0 then return end
  instance.object:warn(("dropped a message from '%s', %s (%d so far)")
    :format(m.from, reason, count))
end

-- Returns the fields of a header as a table, which a handler can change, store or send on.
local function read_fields(hdr, layer, m)
  local decoded = hdr.get(m, layer.at[hdr.index])
  if type(decoded) == "table" then return decoded end
  local fields = {}
  for _, name in ipairs(hdr.names) do fields[name] = decoded[name] end
  return setmetatable(fields, { __index = decoded, has_no_contents = true }) -- Reports typos.
end

handlers.read_fields = read_fields

--- Handles the layer's own messages up to the next one that is for `up` or `each_up`.
---@param instance LayerInstance
---@return neap.Message|nil m nil at the end of the batch
function handlers.next_unhandled(instance)
  local on, layer = instance.class.definition.on, instance.c.layer
  for m in next_message, instance do
    local hdr = header.find(instance.header, layer, m.m)
    if not hdr then return m end
    local fingerprint = hdr.declaration.has_fingerprint and header.fingerprint(hdr, layer, m.m)[0]
    if instance.ranks and not instance.ranks[m.from] then
      reject(instance, m, "which is not in 'members'")
    elseif fingerprint and fingerprint ~= 0 and fingerprint ~= instance.fingerprint then
      local part = instance.ranks and "members" or "headers"
      reject(instance, m, ("whose '%s' differ; use the same at every member"):format(part))
    elseif on then
      on[hdr.name](instance.object, m.from, read_fields(hdr, layer, m.m), m)
    else
      return m
    end
  end
end

return handlers
