-- The label that keeps the installations of a program apart. It becomes a part of the group's name;
-- see csrc/wire/label.h.

local C = require "neap.base.cdef"
local errors = require "neap.base.errors"
local input = require "neap.base.input"

local label = {}

--- Returns the name of a group with NEAP_CLUSTER_LABEL, as in "shop@staging". A name that has this
--- label already stays as it is. Raises an error if the label is invalid or too long.
---@param group string
---@return string name
function label.add_to(group)
  local value = input.variable "NEAP_CLUSTER_LABEL"
  if not value then return group end
  if value:find "[^%w._-]" then
    errors.raise("NEAP_CLUSTER_LABEL may have only letters, digits, '.', '_' and '-', got '%s'",
      value)
  end
  if group:match "@([^@]*)$" == value then return group end
  local name = group .. "@" .. value
  if #name >= C.NEAP_NAME_MAX then
    errors.raise("the group name with NEAP_CLUSTER_LABEL may have at most %d bytes, got %d: '%s'",
      C.NEAP_NAME_MAX - 1, #name, name)
  end
  return name
end

return label
