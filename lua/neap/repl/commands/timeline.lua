-- The REPL command `timeline`.

local public = require "neap.base.public"
local task = require "neap.repl.task"
local time_slice = require "neap.base.time_slice"

local group = { title = "Look back" }

group.usage = {
  { "timeline", "timeline()", "list what has happened at all members: views and their reasons, "
    .. "suspicions, merges, blocked loops, changes of settings, errors and warnings" },
  { "timeline", "timeline { member = \"bob\", since = \"10min\" }", "only what concerns bob in "
    .. "that time; kind = \"setting\" selects one kind of entry" },
}

--- Defines the REPL command `timeline` by calling `define(name, f)`.
---@param session ReplSession|table
---@param define fun(name: string, f: function)
function group.register(session, define)
  -- In a process with several groups, a member before the options selects one.
  define("timeline", function(member, options)
    if options == nil and public.is_plain(member) then member, options = nil, member end
    local channel = session.member(member)
    if session.sim then return channel:timeline(options) end
    return task.run(session, "timeline", time_slice.run, session.world, channel.timeline, channel,
      options)
  end)
end

return group
