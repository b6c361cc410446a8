-- The origins of parameter values, which C records (csrc/config/origin.h).

local C = require "neap.base.cdef"
local attribute = require "neap.runtime.attribute"
local ffi = require "ffi"

local origin = {}

local NAMES, CODES = {}, {}
for code = C.NEAP_ORIGIN_DEFAULT, C.NEAP_ORIGIN_INITIAL do
  NAMES[code] = ffi.string(C.neap_origin_name(code))
  CODES[NAMES[code]] = code
end

--- Returns the name of an enum neap_origin, or nil for NEAP_ORIGIN_NONE.
function origin.name(code) return NAMES[code] end

--- Returns the enum neap_origin of a name, which may be nil.
function origin.code(name) return CODES[name] or C.NEAP_ORIGIN_NONE end

--- Tests whether values of an origin belong to one member, and outlast its restart.
function origin.is_own(name) return name == "environment" or name == "join option" end

--- Tests whether an origin is a stack file, or a default that a stack file leaves in force.
function origin.is_from_file(name) return name == "file" or name == "default" end

--- Tests whether an origin is a run-time change.
function origin.is_change(name)
  return name == "group change" or name == "member change" or name == "debugging"
end

--- A value and where it comes from.
---@class Assignment
---@field origin? string nil if there is no assignment
---@field text? string the value, or attribute.MASK
---@field secret_text? string the value that `text` masks
---@field source? string the "file:line" or the variable
---@field epoch? integer
---@field incarnation? number
---@field initial? Assignment see config.of_layer
---@field code? string see config.of_description

--- Converts a struct neap_assignment.
---@param c ffi.cdata*
---@param attr? ffi.cdata* its struct neap_attr; not needed for an assignment in the journal
---@return Assignment
function origin.assignment(c, attr)
  local name, source = NAMES[c.origin], c.source ~= nil and ffi.string(c.source) or ""
  if not name then return {} end
  return { origin = name, text = attr and attribute.text(attr, c.value) or ffi.string(c.value.text),
    secret_text = attr and attribute.secret_text(attr, c.value),
    source = source ~= "" and not origin.is_change(name) and source or nil,
    epoch = tonumber(c.epoch), incarnation = c.incarnation ~= 0 and tonumber(c.incarnation) or nil }
end

--- Says where a value comes from, as in "default", "app.lua:3" or "environment MODE".
---@param assignment Assignment
---@return string
function origin.describe(assignment)
  if not assignment.source then return assignment.origin end
  if assignment.origin == "file" then return assignment.source end
  return assignment.origin .. " " .. assignment.source
end

return origin
