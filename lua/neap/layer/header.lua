-- Headers of Lua layers.
--
-- Each declaration produces a field table, which drives the C encoder, decoder and printer, and an
-- FFI struct type through which Lua accesses the decoded header inside a message. Variable-length
-- fields are slices; their bytes are stored with the message and live as long as it does.

local C = require "neap.base.cdef"
local Field = require "neap.wire.field"
local Options = require "neap.base.options"
local argument = require "neap.base.argument"
local errors = require "neap.base.errors"
local ffi = require "ffi"
local items = require "neap.layer.items"
local keys = require "neap.base.keys"
local quantity = require "neap.base.quantity"
local serialize = require "neap.base.serialize"
local suggest = require "neap.base.suggest"
local to_text = require "neap.base.to_text"
local validators = require "neap.layer.validators"

--- The declaration of a layer's header. The list part contains the fields in wire order, each as
--- `{ name, type, description }`, or as a bare name if it holds any Lua value. If a layer has
--- several headers, its kinds of message, each starts with its name. A message carries one of them,
--- unless the layer has at most 6 headers and each has an `id`.
---
---     headers = { { "seqno", "clong", "assigned by the sender" } }
---     headers = { { "promise", "ballot", "log" }, { "get", { "key", "str" } }, { "heartbeat" } }
---     headers = { { "request", id = 3001, { "key", "str" } }, { "vote", id = 13, class = 56 } }
---
--- A pair of words, such as `{ "vote", "flag" }`, is a kind in a layer with `on` or
--- `fixed_members`. Elsewhere, add a description to mark it as a field. The types are:
---
--- - `value`: a number, string or boolean, or a table of those, nested up to 32 deep.
--- - `flag`: a boolean.
--- - `u8`, `u16`, `u32`, `i8`, `i16`, `i32`, `i64`: an unsigned or signed integer of that width.
--- - `cint`, `clong`: an unsigned integer of up to 32 or 64 bits; small values take less space.
--- - `seq2`: two seqnos, `{ low, high }`.
--- - `bytes`, `ascii`: a string of any bytes. `str`, `utf`: a string of UTF-8 text.
--- - `addr`: a member's address, not its name. Test one that was received with self:rank.
--- - `ip`, `ip_opt`: a string such as "127.0.0.1:7800".
--- - `list`: values of the type `of`, as in `{ "seqnos", "list", of = "clong" }`.
--- - `map`: a table from the type `key` to the type `value`.
---
--- `of`, `key` and `value` name a type from `flag` to `ip_opt`; a key cannot be a `seq2`. `of` and
--- `value` can instead be a list of up to 16 fields, which makes each item a record. Integers from
--- 2^53 are LuaJIT's 64-bit integers. The remaining types are those of the JGroups headers:
---
--- - `addrs`, `addrs32`: a list of addresses.
--- - `view_id`, `view_id_opt`: `{ creator, number }`.
--- - `view`, `view_opt`, `merge_view`: `{ creator, number, members }`, and `parts` after a merge.
--- - `subviews`: a list of views, as in `parts`.
--- - `delta_view`: `{ creator, number, old_creator, old_number, left, joined }`.
--- - `digest`, `digest_opt`: a list of `{ address, delivered, received }`.
--- - `seq2s`: a list of `{ delivered, received }`.
--- - `seqnos`: a list of seqnos, with `first` and `bits` for the range of its bitmap.
--- - `frames`: a list of `{ class, method, file, line }`.
---
--- A type that ends in `_opt` can be nil. A field with `when = { "kind", 1, 3 }` is sent only if
--- the earlier field `kind` is 1 or 3. To use a built-in header, give its ids and no fields.
---@class neap.HeaderDeclaration
---@field id? integer The protocol id on the wire, from 2048 to 32767 for your own headers. By
---  default, the ids follow from the layer's name and all its headers, and change with them.
---@field class? integer The header's class id (its JGroups magic number). Default: `id`.
---@field purpose? string How diagrams show a message with this header: "data", "retransmission",
---  "request", "ack", "announcement", "control" or "heartbeat". It can depend on fields, as in
---  "ack(is_ack) request(type=2,3) data", where the first rule that applies counts.

local header = {}

-- Limit on the total size of a header's variable-length fields. A header is not fragmented, so it
-- must fit one datagram together with the other headers.
local MAX_BYTES = 60000
header.MAX_BYTES = MAX_BYTES
local MAX_ID = 32767 -- Ids are signed 16-bit integers on the wire.
local SLICE, ADDR, SEQ2 = "struct neap_slice", "struct neap_addr", "struct neap_seq2"
local NOT_NULLABLE = keys.set { "ip", "view_id", "view", "merge_view", "subviews", "delta_view",
  "digest", "seq2s", "seqnos", "frames" }

-- Field types by name. `code` is the value in enum neap_field_type.
local TYPES, TYPE_NAMES = {}, {}
for index = 1, C.NEAP_FIELD_TYPE_COUNT do
  local name = ffi.string(C.neap_bind_field_type_name(index - 1))
  TYPES[name] = { code = index - 1, ctype = ffi.string(C.neap_bind_field_ctype(index - 1)) }
  TYPE_NAMES[index] = name
end

-- ---- Fields ----

-- Copies a field's `when` option to its struct neap_field, `c`. With when = { "kind", 1, 3 }, the
-- field is sent only if the earlier field `kind` is 1 or 3.
local function set_condition(layer, field, fields, c)
  local when = field.when
  if not when then return end
  for _, other in ipairs(fields) do
    if other[1] == when[1] then
      c.when_at, c.when_size = other.at, ffi.sizeof(TYPES[other[2]].ctype)
      for index = 2, #when do c.when_mask = bit.bor(c.when_mask, bit.lshift(1, when[index])) end
      return
    end
  end
  errors.raise("%s: header field '%s' depends on '%s', which is not an earlier field", layer,
    field[1], tostring(when[1]))
end

-- Declares the C struct for a list of fields and returns its name. FFI types cannot be redefined
-- or freed, so the name encodes the fields and identical headers share one type.
local function declare_struct(fields)
  local parts, lines = { "struct neap_hdr_" .. #fields }, {}
  for index, field in ipairs(fields) do
    parts[index + 1] = field[2] .. "_" .. field[1] .. (field.item_type or "")
      :gsub("%W", { [":"] = "_is_", [","] = "_and_", ["="] = "_to_" })
    lines[index] = ("%s f_%s;"):format(TYPES[field[2]].ctype, field[1])
  end
  if #fields == 0 then lines[1] = "uint8_t unused;" end
  local struct = table.concat(parts, "__")
  if not pcall(ffi.sizeof, struct) then
    ffi.cdef(("%s { %s };"):format(struct, table.concat(lines, " ")))
  end
  return struct
end

local FIELD_OPTIONS = { "any", "any", "any", of = "any", key = "any", value = "any", when = "any" }

-- Tests for the name of a number, address or string type. The names of the other types, such as
-- "view" and "value", are also common names of fields.
local function is_simple_type(name)
  return TYPES[name] and TYPES[name].code <= C.NEAP_FIELD_bytes
end

-- Validates the declaration of a field. Returns a copy in table form, with `item_type`.
local function parse_field(layer, index, field, may_be_type)
  if may_be_type and is_simple_type(field) then
    errors.raise("%s: header field %d is the type '%s'; write { NAME, %q }, or "
      .. '{ %q, "value" } for a field of that name', layer, index, field, field, field)
  end
  if type(field) == "string" then field = { field, "value" } end
  if type(field) ~= "table" or type(field[1]) ~= "string" or
    not field[1]:match "^[%a_][%w_]*$" then
    errors.raise("%s: header field %d must be an identifier or a table that starts with one, "
      .. 'for example { "seq", "clong" }', layer, index)
  end
  argument.typed(layer, ("the description of header field '%s'"):format(field[1]), field[3] or "",
    "string")
  if not TYPES[field[2]] then
    errors.raise("%s: header field '%s' has unknown type '%s'%s; %s", layer, field[1],
      tostring(field[2]), suggest.nearest(tostring(field[2]), TYPE_NAMES), items.VALUE_HINT)
  end
  Options.check(("%s: header field '%s'"):format(layer, field[1]), field, FIELD_OPTIONS)
  field = keys.copy(field)
  field.item_type = items.type_text(layer, field)
  return field
end

-- Builds the array of struct neap_field, and records each field's offset in field.at.
local function build_fields(layer, fields, struct)
  local c_fields = ffi.new("struct neap_field[?]", #fields + 1)
  for index, field in ipairs(fields) do
    local c = c_fields[index - 1]
    field.at = ffi.offsetof(ffi.typeof(struct), "f_" .. field[1])
    field[3] = field[3] or ""
    c.name, c.doc, c.at, c.type = field[1], field[3], field.at, TYPES[field[2]].code
    c.of = field.item_type
    set_condition(layer, field, fields, c)
  end
  return c_fields
end

-- ---- Accessors ----

-- Returns the name by which neap.wire.field knows a field's type, such as "u8" or "list(u8)".
local function type_name_of(field)
  return field.item_type and ("%s(%s)"):format(field[2], field.item_type) or field[2]
end

-- Returns the bytes of an address that is neither a UUID nor an IP address; see struct neap_addr.
local function raw_slice(addr) return ffi.cast("struct neap_slice *", addr.words) end

local addr_buffer = ffi.new("char[?]", C.NEAP_ADDR_TEXT)

-- Returns an address as neap.wire.field does, in a form that self:put accepts.
local function address_to_lua(addr)
  if addr.kind == C.NEAP_ADDR_NONE then return nil end
  if addr.kind == C.NEAP_ADDR_UUID or addr.kind == C.NEAP_ADDR_IP then
    C.neap_addr_text(addr, addr_buffer)
    return ffi.string(addr_buffer)
  end
  local raw = raw_slice(addr)
  if raw.at == nil then return nil end -- An omitted field is zeroed.
  return Field.addr { kind = addr.kind, at = raw.at, len = raw.len }
end

-- Converts a header field to a Lua value. A 64-bit integer becomes a Lua number if that loses no
-- precision, and otherwise stays cdata.
local function to_lua(field, value)
  local ctype = TYPES[field[2]].ctype
  if ctype == SLICE then
    if value.at == nil then return field.item_type and {} or nil end -- A list is never null.
    return Field.content_of(type_name_of(field), value.at, value.len)
  elseif ctype == ADDR then
    return address_to_lua(value)
  elseif ctype == SEQ2 then
    return { quantity.exact(value.a), quantity.exact(value.b) }
  end
  return type(value) == "cdata" and quantity.exact(value) or value
end

-- Raises a usage error unless `values` has only the fields `names`, each with a valid value.
local function check_values(layer, names, types, values)
  argument.typed("put", "the header's fields", values, "table")
  local unknown = keys.unknown(values, types)
  if unknown ~= nil then
    errors.raise("the header of %s has no field '%s'%s", layer, tostring(unknown),
      suggest.nearest(unknown, names))
  end
  for index = 1, #names do
    local name = names[index]
    if values[name] ~= nil and types[name] ~= "value" then -- Encoding checks a `value`.
      local problem, path = validators[types[name]](values[name])
      if problem then errors.raise("put: header field '%s%s' %s", name, path or "", problem) end
    end
  end
end

-- Writes a valid value to a zeroed field. Returns the bytes of a variable-length value instead of
-- storing them.
local function write_field(layer, hdr, member, field, value)
  local ctype = TYPES[field[2]].ctype
  if field[2] == "value" then
    local bytes, problem = serialize.write(value, field[1])
    return bytes or errors.raise("put: header of %s: field %s", layer, problem)
  elseif ctype == SLICE then
    return Field.content(type_name_of(field), value)
  elseif ctype == ADDR and value:find "^raw:" then
    local encoding = Field.write("addr", value)
    hdr[member].kind = encoding:byte()
    return encoding:sub(2)
  elseif ctype == ADDR then
    C.neap_bind_field_addr_parse(value, hdr[member])
  elseif ctype == SEQ2 then
    hdr[member].a, hdr[member].b = value[1], value[2]
  else
    hdr[member] = value
  end
end

-- Returns the functions that write and read a header's struct, and its field names. Its byte offset
-- in a message differs between protocol stacks, so it is passed on each call.
local function build_accessors(layer, fields, struct, c_fields)
  local ctype, pointer = ffi.typeof(struct), ffi.typeof(struct .. " *")
  local names, members, types, all_scalar = {}, {}, {}, true
  for index, field in ipairs(fields) do
    local name, type_name = field[1], type_name_of(field)
    if members[name] then errors.raise("%s: header field '%s' is declared twice", layer, name) end
    names[index], members[name], types[name] = name, "f_" .. name, type_name
    all_scalar = all_scalar and not TYPES[field[2]].ctype:find "^struct"
  end
  local function member_of(name)
    return members[name] or errors.raise("the header has no field '%s'", tostring(name))
  end
  local Header = {}
  function Header.__index(hdr, name)
    local value = hdr[member_of(name)]
    if type(value) == "cdata" then return quantity.exact(value) end
    return value
  end
  function Header.__tostring(hdr)
    local values = {}
    for index, name in ipairs(names) do values[index] = name .. " = " .. to_text(hdr[name]) end
    return ("{ %s }"):format(table.concat(values, ", "))
  end
  -- Headers with identical fields share an FFI type. Setting its metatable again fails harmlessly.
  pcall(ffi.metatype, ctype, Header)
  local Decoded = { __index = function(_, name) member_of(name) end, has_no_contents = true }

  -- Builds the header outside the message, which therefore does not change if that fails.
  local function encode(m, values)
    local hdr, contents, total = ctype(), {}, 0
    for index, name in ipairs(names) do
      if values[name] ~= nil then
        contents[name] = write_field(layer, hdr, members[name], fields[index], values[name])
        total = total + #(contents[name] or "")
        if total > MAX_BYTES then
          errors.raise("put: header has %d bytes, but the maximum is %d; send field '%s' of %s in "
            .. "parts, or use the message body", total, MAX_BYTES, name, layer)
        end
      elseif NOT_NULLABLE[types[name]] and C.neap_field_present(c_fields + index - 1, hdr) then
        errors.raise("put: header field '%s' is required, because a %s cannot be null", name,
          types[name])
      end
    end
    for _, name in ipairs(names) do
      local slice, bytes = hdr[members[name]], contents[name]
      if bytes then
        if types[name] == "addr" then slice = raw_slice(slice) end
        slice.at, slice.len = C.neap_bind_msg_store_bytes(m, bytes, #bytes), #bytes
      end
    end
    return hdr
  end

  local function put(m, at, values)
    check_values(layer, names, types, values)
    local hdr = ffi.cast(pointer, ffi.cast("char *", m) + at)
    if all_scalar then
      for index = 1, #names do hdr[members[names[index]]] = values[names[index]] or 0 end
    else
      hdr[0] = encode(m, values)
    end
  end

  -- Returns a copy, because the layer may keep it longer than the message.
  local function get(m, at)
    local hdr = ffi.cast(pointer, ffi.cast("char *", m) + at)
    if all_scalar then return ctype(hdr[0]) end
    local decoded = {}
    for index, name in ipairs(names) do
      decoded[name] = to_lua(fields[index], hdr[members[name]])
    end
    return setmetatable(decoded, Decoded)
  end
  return put, get, names
end

-- ---- Declarations ----

-- Converts the C field table of a built-in header to the form used in declarations.
local function builtin_fields(c_fields, count)
  local fields = {}
  for index = 1, count do
    local field = c_fields[index - 1]
    fields[index] = { ffi.string(field.name), TYPE_NAMES[field.type + 1], at = field.at }
  end
  return fields
end

local LUA_TYPES = keys.set { "number", "integer", "string", "boolean", "table" }

-- Tells the fields of one unnamed header, { { "seqno", "clong" } }, from a list of kinds. Raises a
-- usage error if it could be either.
local function is_field_list(layer, list, needs_kinds)
  local are_pairs, has_type, unclear = true, false, nil
  for _, entry in ipairs(list) do
    if type(entry) ~= "table" or type(entry[2]) ~= "string" or entry.id or entry.purpose then
      return false
    end
    if type(entry[3]) == "string" and entry[3]:find "[ .]" or entry.of or entry.key then
      return true
    end
    are_pairs = are_pairs and #entry == 2
    has_type = has_type or TYPES[entry[2]] or LUA_TYPES[entry[2]]
    if not is_simple_type(entry[2]) then unclear = entry end
  end
  if needs_kinds or not are_pairs or #list ~= 1 and not has_type then return false end
  if not unclear then return true end
  local name, word = unpack(unclear)
  errors.raise('%s: { %q, %q } in \'headers\' is ambiguous; write { %q, { %q, "value" } } for a '
    .. 'kind of message, or { %q, TYPE, "A description." } for a field%s', layer, name, word, name,
    word, name, TYPES[word] and "" or suggest.nearest(word, TYPE_NAMES))
end

-- Validates the declaration of a header. Returns its `name`, `id`, `class` and `fields`, and its
-- `signature`, a text of everything that affects its encoding.
local function parse_header(layer, definition, needs_kinds)
  local id, class = definition.id, definition.class or definition.id
  local name = type(definition[1]) == "string" and definition[1] or nil
  if class and not argument.is_integer(id, 0, MAX_ID + 1) then
    errors.raise("%s: header 'id' must be an integer (%d to %d for a custom header), got %s", layer,
      C.NEAP_USER_HEADERS, MAX_ID, tostring(id))
  end
  local fields, schema = {}, { id = "number", class = "number", purpose = "string" }
  local signature = ("%s %s %s"):format(name, id, class)
  for index = 1, table.maxn(definition) do schema[index] = "any" end
  Options.check(layer .. ": header", definition, schema)
  for index = name and 2 or 1, #schema do
    local field = parse_field(layer, #fields + 1, definition[index], index > 2 or not needs_kinds)
    fields[#fields + 1] = field
    signature = ("%s %s:%s:%s"):format(signature, field[1], type_name_of(field),
      serialize.write(field.when))
  end
  return { name = name, id = id, class = class, fields = fields, signature = signature,
    purpose = definition.purpose }
end

--- Returns a polynomial hash of a string, which is never 0, because that means "no fingerprint".
--- Header ids are derived from it, so the formula must not change.
function header.hash(text)
  local hash = 0
  for index = 1, #text do hash = (hash + text:byte(index)) * 48271 % (2 ^ 31 - 1) end
  return hash + 2
end

-- Returns an id with room for all kinds after it. The stack's validation reports a collision.
local function derive_id(text)
  local range = MAX_ID - C.NEAP_USER_HEADERS - C.NEAP_FORMS_MAX
  return C.NEAP_USER_HEADERS + header.hash(text) % range
end

-- Fills in `c`, the struct neap_header of the parsed header `hdr`, and adds the accessors to `hdr`.
local function build_header(layer, hdr, doc, c)
  local name, id, class, fields = hdr.name, hdr.id, hdr.class, hdr.fields
  local known, count = C.neap_known_header(id, class), ffi.new "unsigned[1]"
  local c_fields, custom_fields
  if known ~= nil and #fields == 0 then
    c_fields = C.neap_header_fields(known, count)
    fields = builtin_fields(c_fields, count[0])
    ffi.copy(c, known, ffi.sizeof "struct neap_header")
  elseif id < C.NEAP_EXT_HEADERS then
    errors.raise("%s: header id %d is reserved; custom headers start at %d", layer,
      id, C.NEAP_USER_HEADERS)
  end
  local struct = declare_struct(fields)
  if known == nil or c.name == nil then
    custom_fields = build_fields(layer, fields, struct)
    c.name, c.protocol, c.class = layer, id, class
    c.size, c.doc = ffi.sizeof(ffi.typeof(struct)), doc
    c.dynamic_fields, c.dynamic_count = custom_fields, #fields
    c.label, c.purpose = name, hdr.purpose
  end
  for _, field in ipairs(fields) do
    assert(field.at == ffi.offsetof(ffi.typeof(struct), "f_" .. field[1]), field[1])
  end
  hdr.custom_fields, hdr.declaration = custom_fields, c
  hdr.put, hdr.get, hdr.names = build_accessors(name and ("%s '%s'"):format(layer, name) or layer,
    fields, struct, custom_fields or c_fields)
end

-- Gives each header the `index` of its slot within the layer and its `form` there, as the
-- registry does (csrc/core/registry.h). The first header of each slot links to that of the next.
local function assign_slots(layer, accessors, are_alternatives)
  local first
  for _, hdr in ipairs(accessors) do
    local c = hdr.declaration
    if first and c.fields == first.declaration.fields and (are_alternatives or c.fields ~= nil) then
      c.is_alternative = c.fields == nil
      hdr.index, hdr.forms = first.index, first.forms
    else
      hdr.index, hdr.forms = first and first.index + 1 or 0, {}
      if first then first.next_slot = hdr end
      first = hdr
    end
    hdr.form = #hdr.forms
    table.insert(hdr.forms, hdr)
  end
  if first.index >= C.NEAP_LAYER_HEADERS then
    errors.raise("%s: too many built-in headers; the maximum is %d, and each run of custom headers "
      .. "counts as one", layer, C.NEAP_LAYER_HEADERS)
  end
end

-- Header registries, traces and old messages refer to a header after its layer has gone. Headers
-- are therefore never freed, and all versions of a layer that declare them alike share them.
local built = {} -- By the serialized declaration.

--- Builds the headers of a layer. Raises a usage error if a declaration is invalid.
---@param layer string the layer's name
---@param options neap.LayerDefinition
---@return table accessors one entry per header, by position and by name; owns the field tables
---@return ffi.cdata* headers array of struct neap_header, terminated by a zeroed entry
---@return string signature equal for declarations that have the same encoding
---@return boolean has_derived_ids
function header.build(layer, options)
  local definition, needs_kinds = options.headers, options.on or options.fixed_members
  local is_single = definition.id or is_field_list(layer, definition, needs_kinds)
    or type(definition[1]) == "string" and type(definition[2]) == "table"
  local list = is_single and { definition } or definition
  if #list == 0 or #list > C.NEAP_FORMS_MAX then
    errors.raise("%s: 'headers' must be one header or a list of 1 to %d, such as "
      .. '{ { "ping", "round" }, { "pong" } }, got %s', layer, C.NEAP_FORMS_MAX,
      #list == 0 and next(list) and "a table with names as keys" or #list .. " entries")
  end
  argument.list(layer, "'headers'", list)
  local headers, accessors = ffi.new("struct neap_header[?]", #list + 1), {}
  local signature, are_alternatives = layer, #list > C.NEAP_LAYER_HEADERS
  for index, entry in ipairs(list) do
    if type(entry) ~= "table" then
      errors.raise("%s: header %d must be a table, got %s; write each as { KIND, FIELD, ... }",
        layer, index, type(entry))
    end
    local hdr = parse_header(layer, entry, needs_kinds)
    accessors[index] = hdr
    if #list > 1 and not hdr.name then
      errors.raise("%s: header %d must start with a name, because the layer has several headers",
        layer, index)
    end
    if accessors[hdr.name] then errors.raise("%s: two headers are called '%s'", layer, hdr.name) end
    if hdr.name then accessors[hdr.name] = hdr end
    signature = signature .. "\n" .. hdr.signature
    are_alternatives = are_alternatives or not hdr.id
  end
  local declaration = { layer, options.doc, options.fixed_members or false, accessors }
  local key = assert(serialize.write(declaration))
  if built[key] then return unpack(built[key]) end
  local id, class, has_derived_ids = derive_id(layer), derive_id(signature), false
  for index, hdr in ipairs(accessors) do
    local c = headers[index - 1]
    c.has_fingerprint = not hdr.id or hdr.id >= C.NEAP_USER_HEADERS and options.fixed_members or 0
    c.has_derived_id = not hdr.id
    if not hdr.id then hdr.id, hdr.class, has_derived_ids = id, class + index, true end
    build_header(layer, hdr, options.doc, c)
  end
  assign_slots(layer, accessors, are_alternatives)
  -- `name` and `doc` keep the strings alive to which the C headers point.
  built[key] = { accessors, headers, signature, has_derived_ids, name = layer, doc = options.doc }
  return unpack(built[key])
end

-- ---- Messages ----

--- Returns the header that a message carries in the slot of `hdr`: that one, another kind, or nil.
---@param hdr table an entry of the accessors
---@param layer ffi.cdata* struct neap_layer
---@param m ffi.cdata* struct neap_msg
---@return table? carried
function header.in_slot(hdr, layer, m)
  if bit.band(bit.rshift(m.present, layer.slots[hdr.index]), 1ULL) == 0 then return nil end
  return hdr.forms[ffi.cast("uint8_t *", m)[layer.at[hdr.index] - C.NEAP_SLOT_PREFIX] + 1]
end

--- Returns the first of a layer's headers that a message carries, with one test per slot.
---@param accessors table from header.build
---@param layer ffi.cdata* struct neap_layer
---@param m ffi.cdata* struct neap_msg
---@return table? hdr its fields are hdr.get(m, layer.at[hdr.index])
function header.find(accessors, layer, m)
  local first = accessors[1]
  while first do
    local hdr = header.in_slot(first, layer, m)
    if hdr then return hdr end
    first = first.next_slot
  end
end

local uint32_pointer = ffi.typeof "uint32_t *"

--- Returns a pointer to a header's fingerprint in a message, like neap_slot_fingerprint().
function header.fingerprint(hdr, layer, m)
  return ffi.cast(uint32_pointer, ffi.cast("char *", m) + layer.at[hdr.index]) - 1
end

--- Adds a header to a message, as self:put does.
---@param hdr table an entry of the accessors
---@param layer ffi.cdata* struct neap_layer
---@param m ffi.cdata* struct neap_msg
---@param values table
function header.put(hdr, layer, m, values)
  local carried, at = header.in_slot(hdr, layer, m), layer.at[hdr.index]
  if carried and carried ~= hdr then
    errors.raise("put: a message of kind '%s' cannot also be of kind '%s'; first call "
      .. "self:remove_header(m, %q)", carried.name, hdr.name, carried.name)
  end
  hdr.put(m, at, values)
  m.present = bit.bor(m.present, bit.lshift(1ULL, layer.slots[hdr.index]))
  ffi.cast("uint8_t *", m)[at - C.NEAP_SLOT_PREFIX] = hdr.form
end

return header
