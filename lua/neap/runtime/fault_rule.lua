-- What the tools say about a rule of drop, delay or duplicate, simulated or live.

local format = require "neap.base.format"
local keys = require "neap.base.keys"
local wire_format = require "neap.wire.format"

local fault_rule = {}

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
