-- look: who is here, what they believe, what they are made of.

local format = require "neap.base.format"
local reading = require "neap.repl.readonly"

local look = { title = "Look" }

look.rows = {
  { "members", "members()", "who is here, and what they believe" },
  { "view", "view(bob)", "the group as bob sees it" },
  { "stack", "stack(bob)", "the layers of bob, top first" },
  { "layer", "ann.nakack", "a layer's attributes, counters and operations" },
  { "windows", "bob.nakack:windows()",
    "each sender's stream: low, applied, received, gaps, bytes, mode" },
}

-- Everybody: names, in the order of joining.
local function members(session)
  local list = {}
  for index, name in ipairs(session.names()) do
    local member = session.members[name]
    local view = member:view()
    list[index] = { name = name, view = (view and view.id or "none")
      .. (member:is_open() and "" or ", gone"),
      members = view and format.names(view.members) or "",
      coordinator = view and view.coordinator or "" }
  end
  return list
end

function look.add(session, word)
  local given = session.member
  word("members", function() return members(session) end)
  word("view", function(member) return reading.copied(given(member):view()) end)
  word("stack", function(member) return given(member).stack:layers() end)
end

return look
