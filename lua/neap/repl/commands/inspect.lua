-- REPL commands that show the members of the session, their views and their stacks.

local keys = require "neap.base.keys"
local queries = require "neap.debug.queries"
local remote = require "neap.repl.commands.remote"
local status = require "neap.debug.status"
local task = require "neap.repl.task"

local inspect = { title = "Inspect" }

inspect.usage = {
  { "status", "status()", "list the members with their views, message rates, handler time and "
    .. "errors, loop lag and Lua heap; status \"chat\" selects one of several groups" },
  { "view", "view(bob)", "show bob's view, its current list of group members" },
  { "stack", "stack(bob)", "list bob's layers from top to bottom, with the parameters that "
    .. "differ from their defaults" },
  { "layer", "ann.nakack", "show a layer's parameters, metrics and operations" },
  { "windows", "bob.nakack:windows()", "show bob's retransmission window for each sender" },
}

-- Returns the status of a group, which is given by its name or by a member. The session's closed
-- members get a row too, and so do the simulated programs that have never joined.
local function show_status(session, subject)
  local names, world, group = keys.copy(session.names()), session.world, nil
  for _, name in ipairs(keys.sorted(session.sim and session.sim.programs or {})) do
    table.insert(names, name)
  end
  for _, channel in ipairs(world and world.open_channels or {}) do
    if channel.group == subject then group = subject end
  end
  if not group and session.is_remote(subject) then subject = nil end
  local has_only_programs = names[1] and not session.names()[1]
  if not (group or has_only_programs) then group = session.member(subject).group end
  if session.sim then return status.of(world, group, names) end
  return task.run(session, "status", status.of, world, group, names)
end

--- Defines the REPL commands status, view and stack by calling `define(name, f)` for each.
function inspect.register(session, define)
  local resolve = session.member
  define("status", function(subject) return show_status(session, subject) end)
  define("view", remote.at_member(session, "view", function(member)
    return keys.deep_copy(resolve(member):view(), true)
  end))
  define("stack", remote.at_member(session, "stack", function(member)
    return queries.stack(resolve(member))
  end))
end

return inspect
