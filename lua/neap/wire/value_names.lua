-- The names of enumerated values in headers, from csrc/schema/protocols.h.
-- Message types are not among them; see `type_names` in dissect.lua.
--
-- value_names[protocol id][field name] is a list of { value, name }. If the list has `is_bits`, the
-- field is a combination of these values. The Wireshark dissector embeds a copy of this table.

local C = require "neap.base.cdef"
local ffi = require "ffi"

local value_names = {}

-- Returns the list for a struct neap_field that has `values`.
local function read_names(field)
  local list, entry = { is_bits = field.is_bits }, field.values
  while entry.name ~= nil do
    table.insert(list, { value = entry.value, name = ffi.string(entry.name) })
    entry = entry + 1
  end
  return list
end

local hdr, count, index = ffi.new "struct neap_wire_hdr", ffi.new "unsigned[1]", 0
while C.neap_wire_known_header(index, hdr) == 1 do
  local fields = C.neap_header_fields(hdr.header, count)
  for n = 0, count[0] - 1 do
    local field = fields[n]
    if field.values ~= nil and field.values ~= C.neap_header_types(hdr.header) then
      value_names[hdr.protocol] = value_names[hdr.protocol] or {}
      value_names[hdr.protocol][ffi.string(field.name)] = read_names(field)
    end
  end
  index = index + 1
end

return value_names
