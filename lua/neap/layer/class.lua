-- class: from a layer's table to a class that C understands: attribute rows, header rows and
-- functions.  Everything that C points to is kept in the class for as long as anybody uses it.

local C = require "neap.base.cdef"
local aliases = require "neap.base.aliases"
local event = require "neap.layer.event"
local ffi = require "ffi"
local header = require "neap.layer.header"
local keys = require "neap.base.keys"
local errors = require "neap.base.errors"
local quantity = require "neap.base.quantity"
local suggest = require "neap.base.suggest"

local KINDS = { param = C.NEAP_PARAM, gauge = C.NEAP_GAUGE, counter = C.NEAP_COUNTER }
local LIVE = { no = C.NEAP_NO, now = C.NEAP_NOW, tick = C.NEAP_TICK, timer = C.NEAP_TIMER }
local ATTRS_MAX = C.NEAP_BIND_ATTRS

local FIELDS = {
  "doc", "requires", "requires_above", "provides", "breaks", "peer", "peer_gone", "headers",
  "attrs", "ops",
  "events", "open", "down", "up", "each_down", "each_up", "event", "prepare_op", "end_turn",
  "validate", "changed", "close", "check", "bypass",
}
local WORDS = { doc = true, requires = true, requires_above = true, provides = true,
  breaks = true, bypass = true }
local BYPASS = { up_mcast = C.NEAP_BYPASS_UP_MCAST, up_ucast = C.NEAP_BYPASS_UP_UCAST,
  down_mcast = C.NEAP_BYPASS_DOWN_MCAST, down_ucast = C.NEAP_BYPASS_DOWN_UCAST }
local TABLES = { headers = true, attrs = true, ops = true, events = true }

-- ---- attributes ---------------------------------------------------------------------------------

local function number_of(layer, row, value, what)
  if value == nil then return 0 end
  if row.unit == "ns" or row.unit == "bytes" then
    local number, problem = quantity.read(value, row.unit)
    if not number then errors.raise("%s.%s: %s: %s", layer, row.name, what, problem) end
    return number
  end
  if type(value) ~= "number" then
    errors.raise("%s.%s: %s is a number, not a %s", layer, row.name, what, type(value))
  end
  return value
end

local function type_of(row)
  if row.choices then return C.NEAP_CHOICE end
  if row.real then return C.NEAP_REAL end
  local kind = type(row.default)
  if kind == "boolean" then return C.NEAP_BOOL end
  if kind == "string" and row.unit ~= "ns" and row.unit ~= "bytes" then return C.NEAP_TEXT end
  if kind == "number" and row.default ~= math.floor(row.default) then return C.NEAP_REAL end
  return C.NEAP_NUMBER
end

local function choice_of(layer, row)
  local index = 0
  for word in row.choices:gmatch "%S+" do
    if word == row.default then return index end
    index = index + 1
  end
  errors.raise("%s.%s: the default %s is none of: %s", layer, row.name, tostring(row.default),
    row.choices)
end

-- One row; `c` is its struct neap_attr.
local function attr(layer, row, index, c, methods)
  if rawget(methods, row.name) then
    errors.raise("%s: an attribute cannot be called '%s': layers have a method of that name",
      layer, row.name)
  end
  if type(row.doc) ~= "string" then
    errors.raise("%s.%s needs a doc line", layer, row.name)
  end
  if row.live and not LIVE[row.live] then
    errors.raise("%s.%s: live is no, now, tick or timer, not %s", layer, row.name,
      tostring(row.live))
  end
  for _, field in ipairs { "unit", "words", "choices" } do
    if row[field] ~= nil and type(row[field]) ~= "string" then
      errors.raise("%s.%s: %s is a string, not a %s", layer, row.name, field, type(row[field]))
    end
  end
  row.type = row.kind == "param" and type_of(row) or C.NEAP_NUMBER
  local scale = row.type == C.NEAP_REAL and 1e6 or 1
  c.kind, c.name, c.doc, c.unit = KINDS[row.kind], row.name, row.doc, row.unit or ""
  c.type, c.live = row.type, LIVE[row.live or "no"]
  c.at = ffi.offsetof("struct neap_bind_layer", "values") + 8 * index
  if row.choices then c.choices = row.choices end
  if row.words then c.words = row.words end
  c.or_zero = row.or_zero == true
  if row.type == C.NEAP_CHOICE then
    c.value = choice_of(layer, row)
  elseif row.type == C.NEAP_TEXT then
    c.text = row.default
  elseif row.type == C.NEAP_BOOL then
    c.value = row.default and 1 or 0
  else
    c.value = number_of(layer, row, row.default, "the default") * scale
    c.min = number_of(layer, row, row.min, "min") * scale
    c.max = row.max ~= nil and number_of(layer, row, row.max, "max") * scale or 0
  end
end

local function attrs_of(layer, rows, methods)
  if #rows > ATTRS_MAX then
    errors.raise("%s has %d attributes; a layer in Lua has at most %d", layer, #rows, ATTRS_MAX)
  end
  local list, metrics = ffi.new("struct neap_attr[?]", #rows + 1), {}
  for index, row in ipairs(rows) do
    if type(row) ~= "table" or not KINDS[row.kind] then
      errors.raise("%s: attrs are written param { ... }, gauge { ... } or counter { ... }", layer)
    end
    attr(layer, row, index - 1, list[index - 1], methods)
    if row.kind ~= "param" then metrics[#metrics + 1] = { name = row.name, index = index - 1 } end
  end
  return list, metrics
end

-- ---- the class ----------------------------------------------------------------------------------

local function check_fields(layer, definition)
  if type(definition) ~= "table" then
    errors.raise("neap.layer \"%s\" is followed by a table", layer)
  end
  for _, key in ipairs(keys.sorted(definition)) do
    local known, wanted = false, "function"
    for _, field in ipairs(FIELDS) do known = known or field == key end
    if WORDS[key] then wanted = "string" elseif TABLES[key] then wanted = "table" end
    if not known then
      errors.raise("%s: a layer has no field '%s'%s", layer, tostring(key),
        suggest.choices(tostring(key), FIELDS))
    end
    if type(definition[key]) ~= wanted then
      errors.raise("%s: %s is a %s, not a %s", layer, key, wanted, type(definition[key]))
    end
  end
  if not definition.doc then errors.raise("%s: a layer says in doc what it promises", layer) end
  if definition.up and definition.each_up or definition.down and definition.each_down then
    errors.raise("%s: a direction has one form: the batch or each message", layer)
  end
end

local function pointer(f) return ffi.cast("void *", f) end

local function functions(c, definition)
  c.open, c.close = pointer(C.neap_bind_layer_open), pointer(C.neap_bind_layer_close)
  c.changed, c.peer_gone = pointer(C.neap_bind_layer_changed), pointer(C.neap_bind_layer_peer_gone)
  if definition.up or definition.each_up then c.up = pointer(C.neap_bind_layer_up) end
  if definition.down or definition.each_down then c.down = pointer(C.neap_bind_layer_down) end
  if definition.event then c.event = pointer(C.neap_bind_layer_event) end
  if definition.prepare_op then c.prepare_op = pointer(C.neap_bind_layer_prepare_op) end
  if definition.end_turn then c.end_turn = pointer(C.neap_bind_layer_end_turn) end
  if definition.validate then c.validate = pointer(C.neap_bind_layer_validate) end
  if definition.check then c.check = pointer(C.neap_bind_layer_check) end
end

local function ops_of(layer, ops)
  local names = keys.sorted(ops)
  local list = ffi.new("struct neap_op[?]", #names + 1)
  for index, name in ipairs(names) do
    local op = ops[name]
    if type(op) ~= "table" or type(op.doc) ~= "string" or type(op.run) ~= "function" then
      errors.raise("%s: an operation is written %s = { doc = \"...\", run = function(self) end }",
        layer, tostring(name))
    end
    list[index - 1].name, list[index - 1].doc = name, op.doc
    list[index - 1].run = pointer(C.neap_bind_layer_op)
  end
  return list
end

-- With a header of its own on its messages a layer leaves the common wire format.
local function breaks_of(definition, headers)
  local breaks, own = definition.breaks or "", false
  for _, it in ipairs(headers) do own = own or it.rows ~= nil end
  if not own or breaks:find("jgroups5", 1, true) then return breaks end
  return breaks .. " jgroups5"
end

-- Batches that pass it: "up_mcast down_ucast".
local function bypass_of(layer, words)
  local bits = 0
  for word in (words or ""):gmatch "%S+" do
    word = aliases.resolve(aliases.layer_keys, word)
    if not BYPASS[word] then
      errors.raise("%s: bypass says up_mcast, up_ucast, down_mcast, down_ucast, not '%s'",
        layer, word)
    end
    bits = bit.bor(bits, BYPASS[word])
  end
  return bits
end

-- { name, class (C), definition, rows, metrics, header, headers, ops }.
return function(name, definition, methods)
  definition = aliases.translate(aliases.layer_keys, definition)
  check_fields(name, definition)
  local c = ffi.new "struct neap_class"
  local class = { name = name, class = c, definition = definition, rows = definition.attrs or {} }
  c.name, c.doc, c.abi = name, definition.doc, C.NEAP_ABI
  c.requires, c.requires_above = definition.requires or "", definition.requires_above or ""
  c.provides, c.bypass = definition.provides or "", bypass_of(name, definition.bypass)
  c.size, c.peer_size = ffi.sizeof "struct neap_bind_layer", 8
  class.attrs, class.metrics = attrs_of(name, class.rows, methods)
  c.attrs = class.attrs
  class.header = {}
  if definition.headers then
    class.header, class.headers = header.of(name, definition.headers, definition.doc)
    c.headers = class.headers
  end
  class.breaks = breaks_of(definition, class.header) -- C points to it.
  c.breaks = class.breaks
  class.ops, class.op_names = {}, {}
  if definition.ops then
    class.op_rows = ops_of(name, definition.ops)
    c.ops = class.op_rows
    local readonly = {}
    for _, op in ipairs(keys.sorted(definition.ops)) do
      class.ops[op] = definition.ops[op].run
      class.op_names[#class.op_names + 1] = op
      local declared = aliases.translate(aliases.layer_keys, definition.ops[op])
      if declared.readonly then readonly[#readonly + 1] = op end
    end
    class.readonly = table.concat(readonly, " ") -- C points to it.
    c.readonly = class.readonly
  end
  functions(c, definition)
  event.register(name, definition.events or {})
  return class
end
