-- Event definitions, read from the descriptor tables in C (see csrc/core/events.def).
--
-- The channel uses this module to access payloads in place. neap.layer.event builds on it to
-- convert events to and from tables.

local C = require "neap.base.cdef"
local ffi = require "ffi"

local events = {}

-- The types that an event field can have, each { id, name, ctype }, indexed by id and by name.
events.types = {}
for id = 0, C.NEAP_EVT_COUNT - 1 do
  local name = ffi.string(C.neap_event_type_name(id))
  local info = { id = id, name = name, ctype = ffi.typeof(ffi.string(C.neap_bind_event_ctype(id))) }
  events.types[id], events.types[name] = info, info
end

-- Builds the FFI type "pointer to the payload struct" from the field offsets. Field names are
-- passed as parameters so that they may be C keywords. The event's name makes the declaration text
-- unique, which is needed because busted caches ffi.typeof by its first argument alone.
local function payload_type(name, fields)
  local members, parameters, size = {}, {}, 0
  for index, field in ipairs(fields) do
    local ctype = events.types[field.type].ctype
    members[index] = ("char _pad%d[%d]; $ $;"):format(index, field.offset - size)
    parameters[2 * index - 1], parameters[2 * index] = ctype, field.name
    size = field.offset + ffi.sizeof(ctype)
  end
  local declaration = ("struct { %s } * /* %s */"):format(table.concat(members, " "), name)
  return ffi.typeof(declaration, unpack(parameters))
end

local function read_definition(kind, c)
  local function has(flag) return bit.band(c.flags, flag) ~= 0 end
  local fields, field = {}, c.fields
  while field.name ~= nil do
    fields[#fields + 1] = {
      name = ffi.string(field.name), type = events.types[field.type].name, offset = field.offset,
      doc = ffi.string(field.doc), optional = field.optional, result = field.is_result,
    }
    field = field + 1
  end
  local up, down = has(C.NEAP_EVF_UP), has(C.NEAP_EVF_DOWN)
  return {
    kind = kind, name = ffi.string(c.name), doc = ffi.string(c.doc), fields = fields,
    direction = up and down and "both" or up and "up" or down and "down" or "local",
    query = has(C.NEAP_EVF_QUERY), to_application = has(C.NEAP_EVF_APP),
    follows_messages = has(C.NEAP_EVF_AFTER_MESSAGES), is_common = has(C.NEAP_EVF_COMMON),
    is_queued = has(C.NEAP_EVF_QUEUED),
    builtin = kind < C.NEAP_EVENTS, payload_type = payload_type(ffi.string(c.name), fields),
  }
end

local definitions = {} -- Cache of the immutable event definitions, by event number and name.

--- Looks up a built-in or registered event.
---@param key integer|string the event's kind or name
---@return table|nil definition `{ kind, name, doc, direction, query, to_application, builtin,
---  follows_messages, is_common, fields }`, where each field is
---  `{ name, type, doc, optional, result }`; nil if unknown
function events.describe(key)
  if definitions[key] then return definitions[key] end
  local kind = type(key) == "string" and C.neap_event_find(key) or key
  local c = C.neap_event_describe(kind)
  if c == nil then return nil end
  local definition = read_definition(kind, c)
  definitions[kind], definitions[definition.name] = definition, definition
  return definition
end

--- Lists all events: the built-in ones in declaration order, then the registered ones.
---@return table[] definitions as returned by events.describe
function events.list()
  local list, kind = {}, 0
  while events.describe(kind) do
    list[kind + 1] = events.describe(kind)
    kind = kind + 1
  end
  return list
end

--- Gives access to an event's fields without copying them.
---@param event ffi.cdata* a struct neap_event
---@return ffi.cdata* payload pointer to the event's payload struct; valid as long as the event
---@return table definition
function events.payload(event)
  local definition = events.describe(event.kind)
  return ffi.cast(definition.payload_type, event.payload), definition
end

return events
