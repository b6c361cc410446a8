-- Conversions between the bytes of a message and the table that they may carry, for tools.

local errors = require "neap.base.errors"
local serialize = require "neap.base.serialize"

local body = {}

--- Returns the bytes that channel:send makes of a table, and any other value as it is.
---@param value any
---@param operation? string If given, a table that cannot be sent raises an error with this name.
function body.encode(value, operation)
  if type(value) ~= "table" then return value end
  local bytes, problem = serialize.write_body(value, "body")
  return bytes or operation and errors.raise("%s: %s", operation, problem) or value
end

--- Returns the table that the bytes of a body carry. Returns any other value as it is, including a
--- malformed body.
function body.decode(value)
  return type(value) == "string" and serialize.read_body(value, #value) or value
end

return body
