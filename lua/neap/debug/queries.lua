-- The read-only commands of the REPL that a member can answer about itself, by their names. The
-- REPL asks a member in another process for the text of the result; see remote.lua.

local attribute = require "neap.runtime.attribute"
local classes = require "neap.stack.classes"
local config = require "neap.stack.config"
local format = require "neap.base.format"
local why = require "neap.debug.why"

---@type table<string, fun(member: neap.Channel, argument: any): any>
local queries = {}

--- Returns the names of a member's layers, as a list that prints with their changed parameters.
function queries.stack(member)
  local names, rows = member.stack:layers(), {}
  for index, name in ipairs(names) do
    local layer, changed = attribute.layer(member, name) --[[@as table]], {}
    local running = config.of_layer(layer)
    for _, parameter in ipairs(config.parameters(layer.class)) do
      local value = config.value(running, parameter)
      if not config.is_equal(value, parameter.default) then
        table.insert(changed, parameter.name .. "=" .. value.text)
      end
    end
    table.sort(changed)
    if running.variant then
      table.insert(changed, 1, ("(%s)"):format(classes.describe_code(running.variant)))
    end
    rows[index] = { name, table.concat(changed, " ") }
  end
  local text = names[1] and format.columns(rows, 80):gsub(" +%f[\n%z]", "") or "no layers"
  return setmetatable(names, { __tostring = function() return text end })
end

for _, name in ipairs { "blocked", "not_purged", "not_joined", "settings", "no_state", "flush",
  "message" } do
  queries["why." .. name] = why[name]
end

return queries
