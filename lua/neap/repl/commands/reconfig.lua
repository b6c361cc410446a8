-- REPL commands that reconfigure running members: set, show, apply, save, undo, journal and reload.

local Options = require "neap.base.options"
local changes = require "neap.repl.changes"
local classes = require "neap.stack.classes"
local config = require "neap.stack.config"
local errors = require "neap.base.errors"
local ffi = require "ffi"
local format = require "neap.base.format"
local introspect = require "neap.runtime.introspect"
local keys = require "neap.base.keys"
local origin = require "neap.runtime.origin"
local remote = require "neap.repl.commands.remote"

local reconfig = { title = "Send and reconfigure", mutates = true }

reconfig.usage = {
  { "send", "ann:send(\"hello\")", "multicast a message; as a second argument, pass "
    .. "{ to = \"bob\" } for a unicast or { rsvp = true } to wait for acks" },
  { "get_state", "ann:get_state()", "fetch the application state from another member; needs "
    .. "state transfer, as in `neap repl state`",
    example = "ann.stack:layers() -- If this lists state_transfer, try ann:get_state()" },
  { "set", "stable.interval = \"5s\"", "change a parameter of the group" },
  { "set", "bob.stable.interval = \"5s\"", "change a parameter of one member" },
  { "set", "set { stable { interval = \"5s\" } }", "change several parameters atomically; a second "
    .. "argument such as { members = { bob } } selects members" },
  { "show", "show(bob)", "list a member's settings and where they come from", readonly = true },
  { "insert", "ann.stack:insert(discard { up = 0.1 }, { above = \"udp\" })",
    "add a layer to one member; with all = true, to all members" },
  { "remove", "ann.stack:remove \"discard\"", "remove a layer",
    example = "ann.stack:insert(\"dupl\", { above = \"udp\" }); ann.stack:remove \"dupl\"" },
  { "replace", "ann.stack:replace(\"discard\", shuffle {})", "replace a layer by another",
    example = "ann.stack:insert(\"drop\", { above = \"udp\" }); "
      .. "ann.stack:replace(\"drop\", shuffle {})" },
  { "apply", "apply \"tuned.lua\"", "make all members match a stack file; diff \"tuned.lua\" lists "
    .. "the changes first", example = "apply(\"lan\", { members = { bob } })" },
  { "save", "save \"tuned.lua\"", "write a member's running configuration as a stack file",
    example = "save(os.tmpname(), { overwrite = true })" },
  { "undo", "undo()", "revert the latest change; undo(bob) reverts the latest made by bob" },
  { "journal", "journal(ann)", "list a member's configuration changes", readonly = true },
  { "reload", "reload \"my_layer\"", "reload the code of a Lua layer, keeping its state; in a "
    .. "simulation, also restart the members that an error has stopped",
    example = "reload \"fifo_lua\"" },
}

-- Returns the member that made the latest configuration change that can still be undone, or nil.
local function last_changed(session)
  local found, latest
  for _, name in ipairs(session.names()) do
    local member = session.members[name]
    for _, entry in ipairs(not introspect.is_closed(member) and member.stack:journal() or {}) do
      if entry.mine and not entry.undo and not entry.undone and
        (not latest or entry.order > latest) then
        found, latest = member, entry.order
      end
    end
  end
  return found
end

local function undo(session, member)
  if type(member) == "number" then
    errors.raise "undo: only the latest change can be undone; repeat undo(), or assign a value"
  end
  member = member and session.member(member) or last_changed(session)
  if not member then
    return nil, "refused", "there is no configuration change to undo"
      .. (session.sim and "" or " that this process has made; see journal()")
  end
  return changes.undo(session, member)
end

-- Returns a copy of a command's options in which all members are the default.
local function for_all(command, options)
  options = keys.copy(Options.check(command, options, { ["*"] = "any" }))
  if not options.members then options.all = options.all ~= false end
  return options
end

-- Lists the names of the members that a layer's error has stopped.
local function list_stopped(session)
  local names = {}
  for _, name in ipairs(session.names()) do
    if introspect.layer_error(session.members[name]) then table.insert(names, name) end
  end
  return names
end

-- Gives a restarted member the layers that were added to `before`, its old configuration.
local function restore_layers(session, member, before)
  for _, edit in ipairs(config.edits(config.of_channel(member), before)) do
    if edit.layer and origin.is_change(edit.layer.origin) then
      local layer, stack = { edit.layer.class, as = edit.layer.name }, member.stack
      for name, value in keys.each(edit.layer.values) do -- any order: copies the values
        layer[name] = value.secret_text or value.text
      end
      local all, ok, _, detail = edit.layer.origin == "group change"
      if edit.op == "insert" then
        ok, _, detail = stack:insert(layer, { above = edit.target, all = all })
      else
        ok, _, detail = stack:replace(edit.target, layer, { all = all })
      end
      if not ok then
        session.print(("%s now lacks %s: %s"):format(member.name, layer.as, tostring(detail)))
      end
    end
  end
end

-- Starts members of a simulation again, with the layers that they had, and waits for their group.
local function restart(session, names, reason)
  if not names[1] then return end
  session.print(("restarting %s, %s"):format(format.names(names), reason))
  local old = {} -- The configuration of each member.
  for _, name in ipairs(names) do
    local member = session.members[name]
    old[name] = member and introspect.has_stack(member) and config.of_channel(member)
    session.sim:kill(name)
  end
  for _, name in ipairs(names) do
    local ok, _, detail = session.sim:restart(name)
    if not ok then errors.raise("reload: cannot restart %s: %s", name, detail) end
  end
  changes.advance(session, function() return changes.has_formed(session, names) end)
  if not changes.has_formed(session, names) then session.print "no common view yet; see why()" end
  for _, name in ipairs(names) do
    local member = session.members[name]
    if old[name] and member:is_open() then restore_layers(session, member, old[name]) end
  end
end

local function reload(session, name)
  local class = type(name) == "string" and classes.find(name)
  if session.sim and class and class.process then
    require("neap.layer.reload").compile(class) -- A syntax error must not end the programs.
    restart(session, keys.sorted(session.sim.programs), "whose programs each load the layer")
  else
    require("neap.layer.reload")(name)
    if session.sim then restart(session, list_stopped(session), "which an error had stopped") end
  end
  local names = {}
  for _, instance in ipairs(require("neap.layer").instances(name)) do
    local stack = instance.c.layer.stack
    local is_running = stack.world == session.world.pointer and not instance.c.failed
    if is_running then table.insert(names, ffi.string(stack.self.name)) end
  end
  local text = ("reloaded layer '%s'%s"):format(name, names[1] and " on " .. format.names(names)
    or "; no running member of this session is using it")
  local stopped = list_stopped(session)
  if not stopped[1] then return text end
  return ("%s\nstopped by an error: %s; %s"):format(text, format.names(stopped), session.sim
    and "fix it and reload again" or "the program must close the channel and join again")
end

--- Defines the REPL commands of this file by calling `define(name, f)` for each.
function reconfig.register(session, define)
  define("set", function(values, options)
    if type(values) ~= "table" or introspect.is_channel(values) then
      errors.raise("set: write set { stable { interval = \"5s\" } } or stable.interval = \"5s\", "
        .. "or bob.stable.interval = \"5s\" for one member")
    end
    return changes.make(session, session.member(), "set", values, for_all("set", options))
  end)
  define("show", function(member)
    local layer, name = tostring(member):match "^([%w_]+)%.([%w_]+)$"
    if layer and introspect.layer(session.member(), layer) then
      errors.raise("show takes a member; for one value, write show().%s.%s", layer, name)
    end
    return remote.on(session, member or session.used or session.member(), "stack.show")
  end)
  define("apply", function(member, source, options)
    if source == nil or type(source) == "table" and not source.layers then
      member, source, options = nil, member, source
    end
    if member and not options then options = { all = false } end
    return changes.make(session, session.member(member), "apply", source, for_all("apply", options))
  end)
  define("save", function(member, path, options)
    if type(path) ~= "string" then member, path, options = nil, member, path end
    local ok, notes, detail = session.member(member).stack:save(path, options)
    if not ok then return nil, notes, detail end
    return table.concat({ "wrote " .. path, unpack(notes or {}) }, "\n")
  end)
  define("undo", function(member) return undo(session, member) end)
  define("journal", remote.at_member(session, "journal", function(member)
    return session.member(member).stack:journal()
  end))
  define("reload", function(name) return reload(session, name) end)
end

return reconfig
