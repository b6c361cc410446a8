-- Builds the packet for sim:inject from header fields, using the headers' declarations.

local C = require "neap.base.cdef"
local Field = require "neap.wire.field"
local Recorder = require "neap.runtime.recorder"
local dissect = require "neap.wire.dissect"
local errors = require "neap.base.errors"
local ffi = require "ffi"
local introspect = require "neap.runtime.introspect"
local keys = require "neap.base.keys"
local serialize = require "neap.base.serialize"
local slice = require "neap.wire.slice"
local suggest = require "neap.base.suggest"
local validators = require "neap.layer.validators"
local value_names = require "neap.wire.value_names"

local inject = {}

local MAX_HEADER_BYTES = require("neap.layer.header").MAX_BYTES
local NOT_HEADERS = keys.set { "from", "to", "body" }
local OPAQUE_TYPES = keys.set { "str", "utf", "ascii", "bytes", "value" }

-- Returns a copy of a field's value in which addresses replace the names of members.
local function resolve(addresses, type_name, value)
  if OPAQUE_TYPES[type_name] then return value end
  if type(value) ~= "table" then return addresses[value] or value end
  local item, copy = slice.item_type(type_name), {}
  for key, part in keys.each(value) do -- any order: a copy
    local part_type = item and item.types[1] or ""
    if item and item.names and type(part) == "table" then
      part = keys.copy(part)
      for index, name in ipairs(item.names) do
        part[name] = resolve(addresses, item.types[index], part[name])
      end
    else
      part = resolve(addresses, part_type, part)
    end
    copy[item and item.key and resolve(addresses, item.key, key) or key] = part
  end
  return copy
end

-- Returns the fields for one declaration, or nil if it has no such type or lacks one of them.
local function fit(declaration, given)
  local fields, declared = keys.copy(given), {}
  local enums = value_names[declaration.protocol] or {}
  for _, field in ipairs(declaration.fields) do
    declared[field.name] = true
    for _, entry in ipairs(enums[field.name] or {}) do
      if given[field.name] == entry.name then fields[field.name] = entry.value end
    end
  end
  if type(given.type) == "string" and given.type == declaration.label then
    fields.type = nil
  elseif type(given.type) == "string" and declaration.type_names then
    fields.type = nil
    for number, name in keys.each(declaration.type_names) do -- any order: the names are unique
      if name == given.type then fields.type = number end
    end
    if not fields.type then return nil end
  end
  return keys.unknown(fields, declared) == nil and fields or nil
end

local function find_declaration(layer, given)
  local layers, offered = {}, {}
  for _, list in ipairs { dissect.user_headers(), dissect.headers() } do
    for _, declaration in ipairs(list) do
      layers[#layers + 1] = declaration.name
      if declaration.name == layer then
        local fields, names = fit(declaration, given), {}
        if fields then return declaration, fields end
        names[1] = declaration.label and ("type = %q"):format(declaration.label)
        for _, field in ipairs(declaration.fields) do names[#names + 1] = field.name end
        offered[("{ %s }"):format(table.concat(names, ", "))] = true
      end
    end
  end
  if not next(offered) then
    errors.raise("inject: '%s' is neither an option nor a layer with a header%s", tostring(layer),
      suggest.nearest(tostring(layer), layers))
  end
  errors.raise("inject: no header of %s has this type and these fields; expected %s", layer,
    table.concat(keys.sorted(offered), " or "))
end

local function build_header(layer, given, addresses)
  if type(given) ~= "table" then
    errors.raise("inject: expected 'from', 'to', 'body', 'bytes' or a layer's header fields, got "
      .. "%s = %s", tostring(layer), type(given))
  end
  local declaration, fields = find_declaration(layer, given)
  local size = 0
  for _, field in ipairs(declaration.fields) do
    Recorder.text(fields[field.name]) -- Raises an error if the value contains itself.
    local value = resolve(addresses, field.type, fields[field.name])
    if value ~= nil then
      local problem, path = validators[field.type](value)
      if problem then errors.raise("inject: %s.%s%s %s", layer, field.name, path or "", problem) end
      if OPAQUE_TYPES[field.type] or type(value) == "table" and field.type ~= "seq2" then
        size = size + #Field.content(field.type, value)
      end
    elseif field.type == "ip" then
      value = "0.0.0.0:0" -- This type cannot be null.
    end
    fields[field.name] = value
  end
  if size > MAX_HEADER_BYTES then
    errors.raise("inject: the header of %s has %d bytes; the maximum is %d", layer, size,
      MAX_HEADER_BYTES)
  end
  return { protocol = declaration.protocol, class = declaration.class, fields = fields }
end

--- Encodes a packet with one message. Raises a usage error if an option is invalid.
---@param world table the simulation's world
---@param from string the sender's name
---@param to? string the destination's name
---@param options table as for sim:inject
---@return string bytes
function inject.packet(world, from, to, options)
  local channels, addresses = {}, {}
  for _, channel in ipairs(world:list_channels()) do
    if not introspect.is_closed(channel) then
      channels[channel.name], addresses[channel.name] = channel, channel.address
    end
  end
  for _, name in ipairs { from, to } do
    if not channels[name] then
      errors.raise("inject: unknown member '%s'%s; other hosts can only send 'bytes'", name,
        suggest.nearest(name, keys.sorted(channels)))
    end
  end
  options = serialize.with_body(options, "inject")
  local headers = {}
  for _, layer in ipairs(keys.sorted(options)) do
    if not NOT_HEADERS[layer] and layer ~= "tp" then
      headers[#headers + 1] = build_header(layer, options[layer], addresses)
    end
  end
  headers[#headers + 1] =
    build_header("tp", options.tp or { cluster = channels[from].group }, addresses)
  local wire = ffi.gc(C.neap_wire_world(world.pointer), C.neap_wire_free)
  local ok, result = pcall(dissect.encode, { version = C.NEAP_WIRE_VERSION, messages = { {
    type = options.body and "bytes" or "empty", flags = 0, src = addresses[from],
    dest = addresses[to], body = options.body, headers = headers } } }, wire)
  if not ok then errors.raise("inject: %s", (result:gsub("^.-:%d+: ", ""))) end
  return result
end

return inject
