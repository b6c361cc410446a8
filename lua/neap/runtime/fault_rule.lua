-- What the tools say about a rule of drop, delay or duplicate, simulated or live.

local errors = require "neap.base.errors"
local format = require "neap.base.format"
local keys = require "neap.base.keys"
local serialize = require "neap.base.serialize"
local wire_format = require "neap.wire.format"

local fault_rule = {}

--- Returns the options of a new rule with the body as bytes. Raises an error for a predicate.
---@param action string
---@param options any
---@return any options
function fault_rule.options(action, options)
  if type(options) == "table" and type(rawget(options, "where")) == "function" then
    errors.raise("%s: a rule has no 'where'; match from, to, layer, body or header fields", action)
  end
  return serialize.with_body(options, action)
end

--- Formats the options of a rule as `name=value` pairs. A body that carries a table shows as one.
---@param match table with the body as bytes
---@return string text
function fault_rule.text(match)
  local carried, others = wire_format.table_body(match.body), keys.copy(match)
  if not carried then return format.arguments(match) end
  others.body = nil
  return "body=" .. carried .. (next(others) and " " or "") .. format.arguments(others)
end

return fault_rule
