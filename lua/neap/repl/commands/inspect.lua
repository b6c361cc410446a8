-- REPL commands that show the members of the session, their views and their stacks.

local groups = require "neap.repl.groups"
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

-- The session's closed members get a row too, and so do the simulated programs that have never
-- joined.
local function status_of_group(session, member)
  local names, world = session.names(), session.world
  local programs = keys.sorted(session.sim and session.sim.programs or {})
  if session.is_remote(member) then member = nil end
  local group = (names[1] or not programs[1]) and session.member(member).group or nil
  for _, name in ipairs(programs) do table.insert(names, name) end
  if session.sim then return status.of(world, group, names) end
  return task.run(session, "status", status.of, world, group, names)
end

-- `subject` is a member or the name of a group.
local function show_status(session, subject)
  local list, results = groups.of(session, subject), {}
  if keys.set(session.groups())[subject] then list, subject = { subject }, nil end
  for index = 1, math.max(#list, 1) do
    results[index] = groups.within(session, list[index], status_of_group, session, subject)
  end
  return status.concat(results)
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
