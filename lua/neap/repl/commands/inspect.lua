-- REPL commands that show the members of the session, their views and their stacks.

local format = require "neap.base.format"
local readonly = require "neap.repl.readonly"

local inspect = { title = "Inspect" }

inspect.usage = {
  { "members", "members()", "list the members in this process and their views" },
  { "view", "view(bob)", "show bob's view, its current list of group members" },
  { "stack", "stack(bob)", "list bob's layers from top to bottom" },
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

--- Defines the REPL commands members, view and stack by calling `define(name, f)` for each.
function inspect.register(session, define)
  local resolve = session.member
  define("members", function() return members(session) end)
  define("view", function(member) return readonly.deep_copy(resolve(member):view()) end)
  define("stack", function(member) return resolve(member).stack:layers() end)
end

return inspect
