-- header: what a layer in Lua puts on its messages, declared by a table.
--
--     headers = { id = 3001, { "seq", "clong", "place" } }            one
--     headers = { { "ask", id = 3001, { "key", "str" } },             several, by name
--                 { "vote", id = 13, class = 56 } }                   one of core/headers
--
-- From it come the rows that C encodes, decodes and prints by, and a struct that Lua reads and
-- writes in the message's head.  Fields of variable length are slices: their bytes lie beside the
-- message's body and live as long (neap_bind_msg_store_bytes).

local C = require "neap.base.cdef"
local ffi = require "ffi"
local keys = require "neap.base.keys"
local errors = require "neap.base.errors"
local quantity = require "neap.base.quantity"
local suggest = require "neap.base.suggest"

local header = {}

local BYTES_MAX = 30000 -- of a header's slices in all: an ascii has at most 32767, a header 65535
local SLICE, ADDR, SEQ2 = "struct neap_slice", "struct neap_addr", "struct neap_seq2"

-- For each field type: its value in enum neap_field_type and its C type.
local FORMS, FORM_NAMES = {}, {}
for index = 1, C.NEAP_FIELD_TYPE_COUNT do
  local name = ffi.string(C.neap_bind_field_type_name(index - 1))
  FORMS[name] = { index - 1, ffi.string(C.neap_bind_field_ctype(index - 1)) }
  FORM_NAMES[index] = name
end

-- ---- fields -------------------------------------------------------------------------------------

local function present_when(layer, field, fields, c)
  local when = field.when
  if not when then return end
  for _, other in ipairs(fields) do
    if other[1] == when[1] then
      c.when_at, c.when_size = other.at, ffi.sizeof(FORMS[other[2]][2])
      for index = 2, #when do c.when_mask = bit.bor(c.when_mask, bit.lshift(1, when[index])) end
      return
    end
  end
  errors.raise("%s: field %s depends on '%s', which is no earlier field", layer, field[1],
    tostring(when[1]))
end

-- The C struct, whose name says what is in it: declared once for the life of the process.
local function struct_of(fields)
  local parts, lines = { "struct neap_head_" .. #fields }, {}
  for index, field in ipairs(fields) do
    parts[index + 1] = field[2] .. "_" .. field[1]
    lines[index] = ("%s f_%s;"):format(FORMS[field[2]][2], field[1])
  end
  if #fields == 0 then lines[1] = "uint8_t unused;" end
  local struct = table.concat(parts, "__")
  if not pcall(ffi.sizeof, struct) then
    ffi.cdef(("%s { %s };"):format(struct, table.concat(lines, " ")))
  end
  return struct
end

local function check_field(layer, index, field)
  if type(field) ~= "table" or type(field[1]) ~= "string" or
    not field[1]:match "^[%a_][%w_]*$" then
    errors.raise("%s: field %d of the header needs a name: { \"seq\", \"clong\", \"doc\" }",
      layer, index)
  end
  if not FORMS[field[2]] then
    errors.raise("%s: the field %s has no form '%s'%s", layer, field[1], tostring(field[2]),
      suggest.nearest(tostring(field[2]), FORM_NAMES))
  end
end

-- Rows for C, from a table.
local function rows_of(layer, fields, struct)
  local rows = ffi.new("struct neap_field[?]", #fields + 1)
  for index, field in ipairs(fields) do
    local c = rows[index - 1]
    field.at = ffi.offsetof(ffi.typeof(struct), "f_" .. field[1])
    field[3] = field[3] or ""
    c.name, c.doc, c.at, c.type = field[1], field[3], field.at, FORMS[field[2]][1]
    present_when(layer, field, fields, c)
  end
  return rows
end

-- ---- reading and writing ------------------------------------------------------------------------

local text = ffi.new("char[?]", C.NEAP_ADDR_TEXT)

-- A field as Lua's value; numbers of 64 bits are plain where they fit.
local function shown(form, value)
  local ctype = FORMS[form][2]
  if ctype == SLICE then
    if value.at == nil then return nil end
    return require("neap.wire.field").content_of(form, value.at, value.len)
  elseif ctype == ADDR then
    if value.kind == 0 then return nil end
    C.neap_bind_addr_text(value, text)
    return ffi.string(text)
  elseif ctype == SEQ2 then
    return { quantity.exact(value.a), quantity.exact(value.b) }
  end
  return type(value) == "cdata" and quantity.exact(value) or value
end

-- Writes one field; how many bytes it has beside the head.
local function put_one(m, head, member, form, given)
  local ctype = FORMS[form][2]
  if ctype == SLICE then
    local slice, bytes = head[member], nil
    if given ~= nil then bytes = require("neap.wire.field").content(form, given) end
    slice.at, slice.len = nil, 0
    if not bytes then return 0 end
    if #bytes > BYTES_MAX then return #bytes end
    slice.at, slice.len = C.neap_bind_msg_store_bytes(m, bytes, #bytes), #bytes
    return #bytes
  elseif ctype == ADDR then
    ffi.fill(head[member], ffi.sizeof(ADDR))
    if given and not C.neap_bind_addr_parse(given, head[member]) then
      errors.raise("'%s' is no address", tostring(given))
    end
  elseif ctype == SEQ2 then
    head[member].a, head[member].b = given and given[1] or 0, given and given[2] or 0
  else
    head[member] = given or 0
  end
  return 0
end

-- put and get for one struct.
local function accessors(fields, struct)
  local pointer = ffi.typeof(struct .. " *")
  local names, members, forms, plain = {}, {}, {}, true
  for index, field in ipairs(fields) do
    local name, form = field[1], field[2]
    names[index], members[name], forms[name] = name, "f_" .. name, form
    plain = plain and not FORMS[form][2]:find "^struct"
  end
  local Head = {}
  function Head.__index(head, name)
    local member = members[name]
    if not member then errors.raise("the header has no field '%s'", tostring(name)) end
    local value = head[member]
    if type(value) == "cdata" then return shown(forms[name], value) end
    return value
  end
  pcall(ffi.metatype, ffi.typeof(struct), Head)
  local function put(m, slot, at, given)
    local place = ffi.cast("char *", m) + at
    local head = ffi.cast(pointer, place)
    m.present = bit.bor(m.present, bit.lshift(1ULL, slot))
    place[-8] = 0
    if plain then
      for index = 1, #names do head[members[names[index]]] = given[names[index]] or 0 end
      return
    end
    local bytes = 0
    for index = 1, #names do
      local name = names[index]
      bytes = bytes + put_one(m, head, members[name], forms[name], given[name])
    end
    if bytes <= BYTES_MAX then return end
    m.present = bit.band(m.present, bit.bnot(bit.lshift(1ULL, slot)))
    errors.raise("a header of %d bytes; at most %d, what is larger goes into the body", bytes,
      BYTES_MAX)
  end
  local function get(m, slot, at)
    if bit.band(bit.rshift(m.present, slot), 1ULL) == 0 then return nil end
    return ffi.cast(pointer, ffi.cast("char *", m) + at)
  end
  return put, get, names
end

-- ---- a layer's headers --------------------------------------------------------------------------

local function known_fields(rows, count)
  local fields = {}
  for index = 1, count do
    local row = rows[index - 1]
    fields[index] = { ffi.string(row.name), FORM_NAMES[row.type + 1], at = row.at }
  end
  return fields
end

-- One header: fills the row `c`.
local function one(layer, definition, doc, c)
  local id, class = definition.id, definition.class or definition.id
  local name = type(definition[1]) == "string" and definition[1] or nil
  if type(id) ~= "number" or id < 0 or id > 32767 or id ~= math.floor(id) then
    errors.raise("%s: headers need an id, yours from %d on: headers = { id = %d, ... }", layer,
      C.NEAP_USER_HEADERS, C.NEAP_USER_HEADERS)
  end
  local fields = {}
  for index = name and 2 or 1, #definition do
    check_field(layer, index - (name and 1 or 0), definition[index])
    fields[#fields + 1] = definition[index]
  end
  local rows, count = ffi.new "const struct neap_field *[1]", ffi.new "unsigned[1]"
  local known = C.neap_bind_known_header(id, class, rows, count)
  local made
  if known ~= nil and #fields == 0 then
    fields = known_fields(rows[0], count[0])
    ffi.copy(c, known, ffi.sizeof "struct neap_header")
  elseif id < C.NEAP_EXT_HEADERS then
    errors.raise("%s: the header id %d is none of the known ones; yours are from %d on", layer,
      id, C.NEAP_USER_HEADERS)
  end
  local struct = struct_of(fields)
  if known == nil or c.name == nil then
    made = rows_of(layer, fields, struct)
    c.name, c.protocol, c.class = layer, id, class
    c.size, c.doc = ffi.sizeof(ffi.typeof(struct)), doc
    c.dynamic_fields, c.dynamic_count = made, #fields
  end
  for _, field in ipairs(fields) do
    assert(field.at == ffi.offsetof(ffi.typeof(struct), "f_" .. field[1]), field[1])
  end
  local put, get, names = accessors(fields, struct)
  return { name = name, rows = made, put = put, get = get, names = names, known = keys.set(names) }
end

-- { by name; the first at 1 }, and the rows for C.
function header.of(layer, definition, doc)
  local list = definition.id and { definition } or definition
  if #list == 0 or #list > C.NEAP_LAYER_HEADERS then
    errors.raise("%s: headers = { id = 2048, ... }, or a list of 1 to %d of them", layer,
      C.NEAP_LAYER_HEADERS)
  end
  local headers, all = ffi.new("struct neap_header[?]", #list + 1), {}
  for index, definition_of_one in ipairs(list) do
    if type(definition_of_one) ~= "table" then
      errors.raise("%s: header %d is no table", layer, index)
    end
    local it = one(layer, definition_of_one, doc, headers[index - 1])
    it.index = index - 1
    all[index] = it
    if #list > 1 and not it.name then
      errors.raise("%s: one of several headers begins with its name", layer)
    end
    if it.name then all[it.name] = it end
  end
  return all, headers
end

return header
