-- change: what members do, and what they are made of, while they run.

local Options = require "neap.base.options"
local ffi = require "ffi"

local change = { title = "Change", changes = true }

change.rows = {
  { "send", "ann:send(\"hello\")", "to all; { to = \"bob\" }, { rsvp = true, timeout = \"2s\" }" },
  { "get_state", "ann:get_state()", "takes the state of the group, with the stack state",
    example = "ann.stack:layers() -- neap repl state: ann:get_state()" },
  { "set", "ann.stable.interval = \"5s\"", "change one attribute while it runs" },
  { "set", "ann.stack:set { ... }", "several, all or nothing",
    example = "ann.stack:set { stable = { interval = \"5s\" }, fd_all = { timeout = \"20s\" } }" },
  { "set", "set { stable = { interval = \"5s\" } }", "the same at every member of the group" },
  { "undo", "undo()", "takes back the last change; undo(bob): of bob's; journal() lists them" },
  { "journal", "journal(ann)", "who set what, and when", looks = true },
  { "reload", "reload \"my_layer\"", "new code for a layer in Lua, which keeps its state",
    example = "reload \"fifo_lua\"" },
}

-- Whose last change, not taken back so far, is the youngest of all; nil: nobody's.
local function last_changed(session)
  local found, latest
  for _, name in ipairs(session.names()) do
    local member = session.members[name]
    for _, entry in ipairs(member:is_open() and member.stack:journal() or {}) do
      if entry.mine and not entry.undo and not entry.undone and
        (not latest or entry.time >= latest) then
        found, latest = member, entry.time
      end
    end
  end
  return found
end

local function undo(session, member)
  member = member and session.member(member) or last_changed(session)
  if not member then return nil, "refused", "nothing was set that is not taken back" end
  local ok, code, detail = member.stack:undo()
  if not ok then return nil, code, detail end
  return code -- The journal's entry, which says what it is now.
end

-- Whose layer it is that has new code now.
local function reloaded(session, name, count)
  local names = {}
  for _, instance in ipairs(require("neap.layer").instances(name)) do
    local stack = instance.c.layer.stack
    if stack.world == session.world.pointer then
      names[#names + 1] = ffi.string(stack.self.name)
    end
  end
  if count == 0 then return ("%s has new code; nobody has the layer so far"):format(name) end
  return ("%s has new code at %s"):format(name, names[1] and table.concat(names, " ")
    or ("%d members of another group"):format(count))
end

function change.add(session, word)
  word("set", function(shape, options)
    options = Options.check("set", options, { ["*"] = "any" })
    options.all = options.all ~= false
    return session.member().stack:set(shape, options)
  end)
  word("undo", function(member) return undo(session, member) end)
  word("journal", function(member) return session.member(member).stack:journal() end)
  word("reload", function(name)
    local count = require("neap.layer.reload")(name)
    return reloaded(session, name, count)
  end)
end

return change
