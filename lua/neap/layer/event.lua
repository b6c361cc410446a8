-- Events in Lua layers: conversion between struct neap_event and tables, and registration of the
-- events that a layer declares. Both directions are driven by the event's field descriptors.
--
-- Invariant: all fields are validated before the first reference is taken, so an error leaks none.

--- An event as a layer's `event` handler receives it. It also has the fields that its kind
--- declares; the event reference lists them. A peer is given as the member's name, a duration in
--- nanoseconds, and a digest as a list of `{ name, address, delivered, received }`. An empty text
--- is nil. A message belongs to the event: clone it to keep it or pass it on.
---@class neap.LayerEvent
---@field kind string the event's name, such as "view" or "suspect"
---@field address? string the address of `peer`; for another peer field `x` the key is `x_address`
---@field origin? string the name of the layer that sent the event; nil if the channel sent it
---@field own boolean true if this layer sent the event
---@field query boolean true for a query; to answer it, set its results and return "answer"
---@field answered boolean true if this is the layer's own query coming back
---@field unhandled boolean true if no layer answered the query
---@field [string] any

--- Declares a new kind of event, as an entry of `events` in a layer definition. Any layer can then
--- send and receive it. Several layers may declare the same event if the declarations agree; a
--- declaration cannot be changed while the process runs.
---
---     events = {
---       congested = { doc = "A link is congested.", direction = "up",
---         { "peer", "peer", "The member at the other end." },
---         { "backlog", "u64", "Bytes waiting to be sent." },
---       },
---     }
---
--- As in a header, the list part contains the fields, each as `{ name, type, description }`. Add
--- `optional = true` for a reference that may be nil, `result = true` for a query's result, or
--- `key = true` for the number shown in traces. The types are boolean, int, u32, u64, duration,
--- text, address, peer, digest, members and message.
---@class neap.EventDeclaration: NeapStrict
---@field doc string what the event means
---@field direction? string "up", "down" or "both" (the default); for documentation only
---@field query? boolean true if the event is a query

local C = require "neap.base.cdef"
local Options = require "neap.base.options"
local argument = require "neap.base.argument"
local errors = require "neap.base.errors"
local events = require "neap.runtime.events"
local ffi = require "ffi"
local keys = require "neap.base.keys"
local message = require "neap.runtime.message"
local quantity = require "neap.base.quantity"
local suggest = require "neap.base.suggest"
local view_of = require "neap.runtime.view"

local event = {}

-- Special value of the `index` field in a Lua message object. It marks a message that is carried by
-- an event, and that the layer therefore does not own.
event.IN_EVENT = -2

-- The boolean and numeric fields of struct neap_member_info.
local MEMBER_FLAGS = { "has_joined", "is_coordinator", "left", "split", "failed",
  "ignored_ack_on", "is_exact" }
local MEMBER_NUMBERS = { "view_size", "seqno", "stalled_for", "reached" }

local function address_key(field)
  return field.name == "peer" and "address" or field.name .. "_address"
end

-- ---- From C to Lua ------------------------------------------------------------------------------

local function identity(value) return value end

-- Converters of event fields from C to Lua, by type: f(value, instance). `value` is never NULL.
local readers = {
  boolean = identity, int = identity, u32 = identity,
  u64 = quantity.exact, duration = quantity.exact, peer = message.name, view = view_of,
}

function readers.text(text) return text[0] ~= 0 and ffi.string(text) or nil end
function readers.message(m, instance) return message.box(m, event.IN_EVENT, 0, instance.number) end
function readers.receipts(pointer, instance) return instance.trackers[tostring(pointer)] end
readers.counter = readers.receipts

local address_buffer = ffi.new("char[?]", C.NEAP_ADDR_TEXT)

function readers.address(addr)
  if addr.kind <= C.NEAP_ADDR_NONE then return nil end -- A zeroed address is null too.
  C.neap_addr_text(addr, address_buffer)
  return ffi.string(address_buffer)
end

function readers.digest(digest)
  local list = {}
  for index = 1, digest.count do
    local entry = digest.entries[index - 1]
    list[index] = { name = message.name(entry.peer), address = message.address(entry.peer),
      delivered = quantity.exact(entry.delivered), received = quantity.exact(entry.received) }
  end
  return list
end

function readers.members(members)
  local list = {}
  for index = 1, members.count do
    local entry = members.entries[index - 1]
    local member = { name = message.name(entry.peer), address = message.address(entry.peer),
      physical_addr = readers.address(entry.physical_addr) }
    for _, key in ipairs(MEMBER_FLAGS) do member[key] = entry[key] end
    for _, key in ipairs(MEMBER_NUMBERS) do member[key] = quantity.exact(entry[key]) end
    list[index] = member
  end
  return list
end

--- Converts an event for a layer's handler.
---@param instance table the receiving layer instance
---@param c ffi.cdata* a borrowed struct neap_event
---@return neap.LayerEvent e
---@return table[] handles the event's message handles; invalidate them when the handler returns
function event.read(instance, c)
  local payload, definition = events.payload(c)
  local e = {
    kind = definition.name, query = c.query, answered = c.answered, unhandled = c.unhandled,
    origin = c.origin ~= nil and ffi.string(c.origin.name) or nil,
    own = ffi.cast("void *", c.origin) == ffi.cast("void *", instance.c),
  }
  local handles = {}
  for _, field in ipairs(definition.fields) do
    local value = payload[field.name]
    if value ~= nil then
      e[field.name] = readers[field.type](value, instance)
      if field.type == "peer" then e[address_key(field)] = message.address(value) end
      if field.type == "message" then handles[#handles + 1] = e[field.name] end
    end
  end
  return e, handles
end

-- ---- From Lua to C ------------------------------------------------------------------------------

-- Converters of event fields from Lua to C, by type. f(value, find_peer, unbox) returns the value,
-- or nil and a description of what it expects. A Lua layer cannot set fields of any other type.
local parsers = {}

local function integer_parser(min, limit, expected)
  return function(value)
    if argument.is_integer(value, min, limit) then return value end
    return nil, expected
  end
end

parsers.int = integer_parser(-2 ^ 31, 2 ^ 31, "a 32-bit integer")
parsers.u32 = integer_parser(0, 2 ^ 32, "an unsigned 32-bit integer")
parsers.u64 = integer_parser(0, 2 ^ 64, "an unsigned integer")

function parsers.duration(value)
  if type(value) == "string" or quantity.is(value) then return quantity.ns(value) end
  return parsers.u64(value), "a duration"
end

function parsers.boolean(value)
  if type(value) == "boolean" then return value end
  return nil, "a boolean"
end

function parsers.text(value)
  if type(value) == "string" then return value:sub(1, C.NEAP_EVENT_TEXT - 1) end
  return nil, "a string"
end

function parsers.address(value)
  local addr = ffi.new "struct neap_addr"
  if type(value) == "string" and C.neap_addr_parse(value, addr) then return addr end
  return nil, "an address such as 127.0.0.1:7800"
end

function parsers.peer(value, find_peer) return find_peer(value), "a member" end

function parsers.message(handle, _, unbox)
  if ffi.istype(message.box, handle) and handle.m ~= nil then return unbox(handle) end
  return nil, "a message that has not been passed on or freed"
end

-- Converts a list of per-member tables with convert(item, peer). Returns nil if any is invalid, has
-- a key that is not in the set `known`, or repeats a member.
local function parse_entries(list, known, find_peer, convert)
  if type(list) ~= "table" or #keys.sorted(list) ~= #list then return nil end
  local entries, seen = {}, {}
  for index, item in ipairs(list) do
    local member = type(item) == "table" and keys.unknown(item, known) == nil
      and (item.address or item.name)
    local peer = member and find_peer(member)
    entries[index] = peer and not seen[peer.slot] and convert(item, peer)
    if not entries[index] then return nil end
    seen[peer.slot] = true
  end
  return entries
end

local DIGEST_KEYS = keys.set { "name", "address", "delivered", "received" }
local MEMBER_KEYS = keys.set { "name", "address", "physical_addr", unpack(MEMBER_FLAGS) }
for _, key in ipairs(MEMBER_NUMBERS) do MEMBER_KEYS[key] = true end

function parsers.digest(list, find_peer)
  return parse_entries(list, DIGEST_KEYS, find_peer, function(item, peer)
    local delivered = parsers.u64(item.delivered)
    local received = parsers.u64(item.received or delivered)
    if not (delivered and received and delivered <= received) then return nil end
    local distance = ffi.cast("uint64_t", received) - delivered
    return distance < 2 ^ 63 and { peer, delivered, received }
  end), "a list of { address, delivered, received } with delivered <= received < delivered + 2^63"
end

function parsers.members(list, find_peer)
  return parse_entries(list, MEMBER_KEYS, find_peer, function(item, peer)
    local entry = ffi.new("struct neap_member_info", { peer = peer })
    for _, key in ipairs(MEMBER_FLAGS) do entry[key] = item[key] == true end
    for _, key in ipairs(MEMBER_NUMBERS) do
      local number = parsers.u64(item[key] or 0)
      if not number then return nil end
      entry[key] = number
    end
    if item.physical_addr then
      local addr = parsers.address(item.physical_addr)
      if not addr then return nil end
      entry.physical_addr = addr
    end
    return entry
  end), "a list of members, each with a name or an address and only unsigned numbers"
end

-- Functions that give an event ownership of a field's value, by field type. Each takes a reference
-- or makes a copy. The values are already validated, so these functions cannot fail.
local acquire = { peer = C.neap_bind_peer_ref, message = C.neap_bind_msg_ref }

function acquire.digest(entries)
  local digest = C.neap_digest_new(#entries)
  for _, entry in ipairs(entries) do C.neap_bind_digest_add(digest, unpack(entry)) end
  return digest
end

function acquire.members(entries)
  local list = C.neap_member_list_new(#entries)
  for _, entry in ipairs(entries) do C.neap_bind_member_list_add(list, entry) end
  return list
end

local function parse_field(definition, field, given, find_peer, unbox)
  local parser = parsers[field.type]
  local value = field.type == "peer" and given[address_key(field)] or given[field.name]
  if value == nil and field.optional then return nil end
  if not parser then
    errors.raise("event '%s': a Lua layer cannot create a field of type %s", definition.name,
      field.type)
  end
  if value == nil then
    if not acquire[field.type] then return nil end
    errors.raise("event '%s': field '%s' is required", definition.name, field.name)
  end
  local parsed, expected = parser(value, find_peer, unbox)
  if parsed == nil then
    errors.raise("event '%s': field '%s' must be %s, got %s", definition.name, field.name, expected,
      type(value) == "table" and "an invalid table" or argument.describe(value))
  end
  return parsed
end

-- Copies fields from the table `given` to the C event `c`. If `results` is true, copies the fields
-- that hold a query's answer; otherwise copies all the others.
local function store_fields(c, given, results, find_peer, unbox)
  local payload, definition = events.payload(c)
  local values = {}
  for index, field in ipairs(definition.fields) do
    if field.result == results then
      values[index] = parse_field(definition, field, given, find_peer, unbox)
    end
  end
  for index, field in ipairs(definition.fields) do
    local value, take_reference = values[index], acquire[field.type]
    if value ~= nil and not take_reference then
      payload[field.name] = value
    elseif value ~= nil and payload[field.name] == nil then
      payload[field.name] = take_reference(value)
    end
  end
end

local function definition_named(name)
  local definition = events.describe(tostring(name))
  if definition then return definition end
  local names = keys.pluck(events.list(), "name")
  errors.raise("unknown event '%s'%s", tostring(name), suggest.nearest(name, names))
end

-- Keys that every received event has besides its declared fields. They are also accepted when
-- sending, so that a layer can resend the table that it received.
local COMMON_KEYS = keys.set { "kind", "query", "answered", "unhandled", "origin", "own" }

-- Raises an error if `fields` has a key that the event does not declare.
local function check_names(definition, fields)
  if type(fields) ~= "table" then
    errors.raise("event '%s': fields must be a table, got %s", definition.name, type(fields))
  end
  local names = {}
  for _, field in ipairs(definition.fields) do
    names[#names + 1] = field.name
    if field.type == "peer" then names[#names + 1] = address_key(field) end
  end
  local declared = keys.set(names)
  for _, key in ipairs(keys.sorted(fields)) do
    if not declared[key] and not COMMON_KEYS[key] then
      errors.raise("event '%s': unknown field '%s'%s", definition.name, tostring(key),
        names[1] and suggest.choices(key, names) or "; it has no fields")
    end
  end
end

--- Builds a C event from a table. Raises a usage error if the name or a field is invalid.
---@param name string the event's name
---@param fields table its fields, and `query = true` for a query
---@param find_peer function maps a member's name or address to a borrowed peer
---@param unbox function maps a message of the layer to its struct neap_msg
---@param is_asked? boolean the event is for self:ask_up or self:ask_down
---@return ffi.cdata* c a struct neap_event that owns its references; the caller must send it
function event.write(name, fields, find_peer, unbox, is_asked)
  local definition = definition_named(name)
  check_names(definition, fields)
  if definition.direction == "local" then
    errors.raise("event '%s' is generated by Neap and cannot be sent by a layer", definition.name)
  elseif is_asked and not definition.query then
    errors.raise("event '%s' is not a query", definition.name)
  elseif is_asked and definition.is_queued then
    errors.raise("query '%s' does more than read: send it with { query = true }", definition.name)
  elseif definition.query and not is_asked and fields.query ~= true then
    errors.raise("event '%s' is a query: send it with { query = true }", definition.name)
  end
  if definition.name == "send_filler" and fields.bytes then -- gms allocates all of it at once.
    argument.integer("event 'send_filler'", "field 'bytes'", fields.bytes, 0, 2 ^ 24)
  end
  local c = ffi.new "struct neap_event"
  c.kind, c.query = definition.kind, fields.query == true
  store_fields(c, fields, false, find_peer, unbox)
  return c
end

--- Copies the results that a handler has set into the query. Raises a usage error if the event is
--- not a query or a result is invalid.
---@param c ffi.cdata* the struct neap_event being answered
---@param e neap.LayerEvent the table that the handler received
---@param find_peer function maps a member's name or address to a borrowed peer
---@param unbox function maps a message of the layer to its struct neap_msg
function event.answer(c, e, find_peer, unbox)
  if not c.query then errors.raise("event '%s' is not a query and cannot be answered", e.kind) end
  check_names(events.describe(c.kind), e)
  store_fields(c, e, true, find_peer, unbox)
end

-- ---- Registration -------------------------------------------------------------------------------

local DECLARATION_KEYS = { doc = "string", direction = "string", query = "boolean" }
local FIELD_KEYS = { "string", "string", "string", optional = "boolean", result = "boolean",
  key = "boolean" }
local DIRECTIONS = { up = C.NEAP_EVF_UP, down = C.NEAP_EVF_DOWN,
  both = C.NEAP_EVF_UP + C.NEAP_EVF_DOWN }

-- Returns the named options of an event's declaration, which it checks, and its list of fields.
local function split_declaration(context, declaration)
  if type(declaration) ~= "table" then
    errors.raise("%s: the declaration must be a table, got %s", context, type(declaration))
  end
  local options, fields = keys.copy(declaration), {}
  for index, field in ipairs(declaration) do fields[index], options[index] = field, nil end
  return Options.check(context, options, DECLARATION_KEYS), fields
end

-- Lays the fields out as a C compiler would, so that a plug-in can declare the same event.
local function describe_fields(context, fields)
  local list, size = ffi.new("struct neap_event_field[?]", #fields + 1), 0
  for index, field in ipairs(fields) do
    if type(field) ~= "table" or not (field[1] and field[2]) then
      errors.raise("%s: field %d must be { name, type, description }", context, index)
    end
    Options.check(("%s: field '%s'"):format(context, tostring(field[1])), field, FIELD_KEYS)
    local info = events.types[field[2]] or errors.raise("%s: field '%s' has unknown type '%s'%s",
      context, field[1], field[2], suggest.choices(field[2], keys.sorted(parsers)))
    local c, alignment = list[index - 1], ffi.alignof(info.ctype)
    c.name, c.type, c.doc = field[1], info.id, field[3]
    c.optional, c.is_result = field.optional == true, field.result == true
    c.is_key = field.key == true
    c.offset = math.ceil(size / alignment) * alignment
    size = c.offset + ffi.sizeof(info.ctype)
  end
  return list
end

--- Registers the events of a layer definition. Raises a usage error if a declaration is invalid or
--- conflicts with an existing event.
---@param layer string the layer's name, for error messages
---@param declarations table<string,neap.EventDeclaration>
function event.register(layer, declarations)
  for _, name in ipairs(keys.sorted(declarations)) do
    if type(name) ~= "string" then
      errors.raise("%s: 'events' must map event names to declarations, got the key %s", layer,
        tostring(name))
    end
    local context = ("%s: event '%s'"):format(layer, name)
    local declaration, field_list = split_declaration(context, declarations[name])
    local flags = DIRECTIONS[declaration.direction or "both"] or errors.raise(
      "%s: direction must be 'up', 'down' or 'both', got '%s'", context, declaration.direction)
    if declaration.query then flags = flags + C.NEAP_EVF_QUERY end
    local fields = describe_fields(context, field_list)
    local problem = C.neap_bind_event_register(name, flags, declaration.doc, fields)
    if problem ~= nil then errors.raise("%s: %s", layer, ffi.string(problem)) end
  end
end

return event
