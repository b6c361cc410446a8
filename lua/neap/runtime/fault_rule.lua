-- What the tools say about a rule of drop, delay or duplicate, simulated or live.

local format = require "neap.base.format"
local introspect = require "neap.runtime.introspect"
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

--- Returns a warning if a rule has a body, which the network does not see in a member's multicasts.
---@param match table
---@param members neap.Channel[]
---@return string? warning
function fault_rule.body_warning(match, members)
  for _, member in ipairs(match.body and members or {}) do
    if introspect.has_stack(member) and introspect.layer(member, "raft") then
      return "raft sends multicasts inside its log entries, so 'body' matches only unicasts"
    end
  end
  return nil
end

return fault_rule
