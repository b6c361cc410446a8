-- REPL commands that reconfigure running members: set, undo, journal and reload.

local Options = require "neap.base.options"
local ffi = require "ffi"

local reconfig = { title = "Send and reconfigure", mutates = true }

reconfig.usage = {
  { "send", "ann:send(\"hello\")", "multicast a message; as a second argument, pass "
    .. "{ to = \"bob\" } for a unicast or { rsvp = true } to wait for acks" },
  { "get_state", "ann:get_state()", "fetch the application state from another member; needs "
    .. "state transfer, as in `neap repl state`",
    example = "ann.stack:layers() -- If this lists state_transfer, try ann:get_state()" },
  { "set", "ann.stable.interval = \"5s\"", "change a parameter of one member" },
  { "set", "ann.stack:set { ... }", "change several parameters atomically",
    example = "ann.stack:set { stable = { interval = \"5s\" }, fd_all = { timeout = \"20s\" } }" },
  { "set", "set { stable = { interval = \"5s\" } }", "change parameters on all members" },
  { "insert", "ann.stack:insert(discard { up = 0.1 }, { above = \"udp\" })",
    "add a layer to one member; with all = true, to all members" },
  { "remove", "ann.stack:remove \"discard\"", "remove a layer",
    example = "ann.stack:insert(\"dupl\", { above = \"udp\" }); ann.stack:remove \"dupl\"" },
  { "replace", "ann.stack:replace(\"discard\", shuffle {})", "replace a layer by another",
    example = "ann.stack:insert(\"drop\", { above = \"udp\" }); "
      .. "ann.stack:replace(\"drop\", shuffle {})" },
  { "undo", "undo()", "revert the latest change; undo(bob) reverts the latest made by bob" },
  { "journal", "journal(ann)", "list a member's configuration changes", readonly = true },
  { "reload", "reload \"my_layer\"", "reload the code of a Lua layer, keeping its state",
    example = "reload \"fifo_lua\"" },
}

-- Returns the member that made the latest configuration change that can still be undone, or nil.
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
  if not member then return nil, "refused", "there is no configuration change to undo" end
  local ok, code, detail = member.stack:undo()
  if not ok then return nil, code, detail end
  return code -- On success, `code` holds the journal entry that records the undo.
end

-- Describes the result of reloading `count` instances of the layer `name`.
local function describe_reload(session, name, count)
  local names = {}
  for _, instance in ipairs(require("neap.layer").instances(name)) do
    local stack = instance.c.layer.stack
    if stack.world == session.world.pointer then
      names[#names + 1] = ffi.string(stack.self.name)
    end
  end
  if count == 0 then return ("reloaded layer '%s'; no member is using it"):format(name) end
  return ("reloaded layer '%s' on %s"):format(name, names[1] and table.concat(names, " ")
    or ("%d members of another group"):format(count))
end

--- Defines the REPL commands set, undo, journal and reload by calling `define(name, f)` for each.
function reconfig.register(session, define)
  define("set", function(changes, options)
    options = Options.check("set", options, { ["*"] = "any" })
    options.all = options.all ~= false
    return session.member().stack:set(changes, options)
  end)
  define("undo", function(member) return undo(session, member) end)
  define("journal", function(member) return session.member(member).stack:journal() end)
  define("reload", function(name)
    local count = require("neap.layer.reload")(name)
    return describe_reload(session, name, count)
  end)
end

return reconfig
