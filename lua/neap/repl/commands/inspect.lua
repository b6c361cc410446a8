-- REPL commands that show the members of the session, their views and their stacks.

local attribute = require "neap.runtime.attribute"
local classes = require "neap.stack.classes"
local config = require "neap.stack.config"
local format = require "neap.base.format"
local keys = require "neap.base.keys"

local inspect = { title = "Inspect" }

inspect.usage = {
  { "members", "members()", "list the members in this process and their views" },
  { "view", "view(bob)", "show bob's view, its current list of group members" },
  { "stack", "stack(bob)", "list bob's layers from top to bottom, with the parameters that "
    .. "differ from their defaults" },
  { "layer", "ann.nakack", "show a layer's parameters, metrics and operations" },
  { "windows", "bob.nakack:windows()", "show bob's retransmission window for each sender" },
}

-- Returns the name, view and coordinator of each member, in join order.
local function members(session)
  local list = {}
  for index, name in ipairs(session.names()) do
    local member = session.members[name]
    local view = member:view()
    list[index] = { name = name, view = (view and view.id or "none")
      .. (member:is_open() and "" or ", closed"),
      members = view and format.names(view.members) or "",
      coordinator = view and view.coordinator or "" }
  end
  return list
end

-- Returns the names of a member's layers, as a list that prints with their changed parameters.
local function stack(member)
  local names, rows = member.stack:layers(), {}
  for index, name in ipairs(names) do
    local layer, changed = attribute.layer(member, name), {}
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

--- Defines the REPL commands members, view and stack by calling `define(name, f)` for each.
function inspect.register(session, define)
  local resolve = session.member
  define("members", function() return members(session) end)
  define("view", function(member) return keys.deep_copy(resolve(member):view(), true) end)
  define("stack", function(member) return stack(resolve(member)) end)
end

return inspect
