-- Event definitions, read from the descriptor tables in C (see csrc/core/events.def).
--
-- The channel uses this module to access payloads in place. neap.layer.event builds on it to
-- convert events to and from tables.

local C = require "neap.base.cdef"
local ffi = require "ffi"

local events = {}

-- Field types by number and by name: { id, name, cname, ctype }.
events.types = {}
for id = 0, C.NEAP_EVT_COUNT - 1 do
  local name = ffi.string(C.neap_bind_event_type_name(id))
  local cname = ffi.string(C.neap_bind_event_ctype(id))
  local info = { id = id, name = name, cname = cname, ctype = ffi.typeof(cname) }
  events.types[id], events.types[name] = info, info
end

-- Builds the FFI type "pointer to the payload struct" from the field offsets. The declaration has
-- no "$" parameters, because busted caches ffi.typeof by its first argument alone.
local function payload_type(fields)
  local members, size = {}, 0
  for index, field in ipairs(fields) do
    local info = events.types[field.type]
    local element, dimension = info.cname:match "^([^[]*)(.*)$"
    members[index] = ("char _pad%d[%d]; %s %s%s;"):format(index, field.offset - size, element,
      field.name, dimension)
    size = field.offset + ffi.sizeof(info.ctype)
  end
  return ffi.typeof("struct { " .. table.concat(members, " ") .. " } *")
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
    builtin = kind < C.NEAP_EVENTS, payload_type = payload_type(fields),
  }
end

local definitions = {} -- Cache, by kind and by name. Definitions never change.

--- Looks up a built-in or registered event.
---@param key integer|string the event's kind or name
---@return table|nil definition `{ kind, name, doc, direction, query, to_application, builtin,
---  fields }`, where each field is `{ name, type, doc, optional, result }`; nil if unknown
function events.describe(key)
  if definitions[key] then return definitions[key] end
  local kind = type(key) == "string" and C.neap_bind_event_find(key) or key
  local c = C.neap_bind_event_describe(kind)
  if c == nil then return nil end
  local definition = read_definition(kind, c)
  definitions[kind], definitions[definition.name] = definition, definition
  return definition
end

--- Lists all events: the built-in ones in declaration order, then the registered ones.
---@return table[] definitions as returned by events.describe
function events.list()
  local list = {}
  while events.describe(#list) do list[#list + 1] = events.describe(#list) end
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
