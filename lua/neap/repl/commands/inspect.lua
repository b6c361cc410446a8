-- REPL commands that show the members of the session, their views and their stacks.

local attribute = require "neap.runtime.attribute"
local classes = require "neap.stack.classes"
local config = require "neap.stack.config"
local format = require "neap.base.format"
local keys = require "neap.base.keys"
local status = require "neap.debug.status"
local task = require "neap.repl.task"

local inspect = { title = "Inspect" }

inspect.usage = {
  { "status", "status()", "list the members with their views, message rates, handler time and "
    .. "errors, loop lag and Lua heap" },
  { "view", "view(bob)", "show bob's view, its current list of group members" },
  { "stack", "stack(bob)", "list bob's layers from top to bottom, with the parameters that "
    .. "differ from their defaults" },
  { "layer", "ann.nakack", "show a layer's parameters, metrics and operations" },
  { "windows", "bob.nakack:windows()", "show bob's retransmission window for each sender" },
}

-- Returns the status of the session's members, which may be closed, and of all that share a group
-- with an open channel of this process.
local function show_status(session)
  local channels = {}
  for index, name in ipairs(session.names()) do channels[index] = session.members[name] end
  if not channels[1] then session.member() end -- Raises the error for a session without members.
  for _, channel in ipairs(session.world.open_channels) do
    if session.members[channel.name].group ~= channel.group then table.insert(channels, channel) end
  end
  if session.sim then return status.of(channels) end
  return task.run(session, "status", status.of, channels)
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

--- Defines the REPL commands status, view and stack by calling `define(name, f)` for each.
function inspect.register(session, define)
  local resolve = session.member
  define("status", function() return show_status(session) end)
  define("view", function(member) return keys.deep_copy(resolve(member):view(), true) end)
  define("stack", function(member) return stack(resolve(member)) end)
end

return inspect
