-- The names of enumerated values in headers, from csrc/schema/protocols.c.
--
-- value_names[protocol id][field name] is a list of { value, name }. If the list has `is_bits`, the
-- field is a combination of these values. The Wireshark dissector embeds a copy of this table.

local C = require "neap.base.cdef"
local ffi = require "ffi"

local value_names = {}

local enum = C.neap_field_enums()
while enum.field ~= nil do
  local list, entry = { is_bits = enum.is_bits }, enum.values
  while entry.name ~= nil do
    table.insert(list, { value = entry.value, name = ffi.string(entry.name) })
    entry = entry + 1
  end
  value_names[enum.protocol] = value_names[enum.protocol] or {}
  value_names[enum.protocol][ffi.string(enum.field)] = list
  enum = enum + 1
end

return value_names
