-- The REPL command `timeline`.

local groups = require "neap.repl.groups"
local json = require "neap.base.json"
local keys = require "neap.base.keys"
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

local function read(session, member, options)
  local channel = session.member(member)
  if session.sim then return channel:timeline(options) end
  return task.run(session, "timeline", time_slice.run, session.world, channel.timeline, channel,
    options)
end

-- Encodes the timelines of several groups like that of one. Entries and notes name their group.
---@param parts GroupPart[]
local function encode_parts(parts)
  local entries, missing, notes = {}, {}, {}
  for _, part in ipairs(parts) do
    local timeline = part[1] or { missing = {}, notes = { part[3] } }
    for _, entry in ipairs(timeline) do entries[#entries + 1], entry.group = entry, part.group end
    for _, name in ipairs(keys.sorted(timeline.missing)) do missing[name] = true end
    for _, note in ipairs(timeline.notes) do table.insert(notes, part.group .. ": " .. note) end
  end
  return json.encode({ entries = entries, missing = keys.sorted(missing), notes = notes }, 13)
end

--- Defines the REPL command `timeline` by calling `define(name, f)`.
---@param session ReplSession|table
---@param define fun(name: string, f: function)
function group.register(session, define)
  define("timeline", function(member, options)
    if options == nil and public.is_plain(member) then member, options = nil, member end
    local result = groups.each(session, groups.of(session, member), function()
      return read(session, member, options)
    end)
    local parts = groups.parts(result)
    if parts then getmetatable(result).methods.json = function() return encode_parts(parts) end end
    return result
  end)
end

return group
