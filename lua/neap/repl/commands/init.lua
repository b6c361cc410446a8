-- The registry of REPL commands, and the general commands help, full, mute and quit.
--
-- Each other file in this directory returns a group of commands:
--
--     title       the group's heading in help "commands"
--     usage       a list of { name, synopsis, description }; a command may have several entries
--     register    function(session, define); calls define(name, f) for each command
--     simulated   true if the commands need a simulation; may also be set on one usage entry
--     mutates     true if read-only sessions reject the commands, except entries marked `readonly`
--
-- The specs run every synopsis in a session with the members ann, bob and cho on the lan stack. An
-- entry whose synopsis cannot run there provides an `example` instead.
--
-- In a session with several groups, a command that mutates needs one of them, and any other is
-- repeated for each (groups.lua). GROUP_RULES has the exceptions.
--
-- A command must advance time inside session.drive(f), because the simulator cannot run in the
-- coroutine of a REPL input. A user function that is stored for later must be wrapped with
-- session.guarded(f), which enforces the time limit of the session.

local argument = require "neap.base.argument"
local changes = require "neap.repl.changes"
local classes = require "neap.stack.classes"
local groups = require "neap.repl.groups"
local guide = require "neap.repl.guide"
local errors = require "neap.base.errors"
local introspect = require "neap.runtime.introspect"
local keys = require "neap.base.keys"
local public = require "neap.base.public"
local layers = require "neap.repl.layers"
local readonly = require "neap.repl.readonly"
local show = require "neap.repl.show"
local task = require "neap.repl.task"
local time_slice = require "neap.base.time_slice"

local commands = {}

-- The groups of REPL commands, in the order in which help lists them.
local GROUPS = {
  require "neap.repl.commands.inspect",
  require "neap.repl.commands.why",
  require "neap.repl.commands.timeline",
  require "neap.repl.commands.code",
  require "neap.repl.commands.remote",
  require "neap.repl.commands.watch",
  require "neap.repl.commands.reconfig",
  require "neap.repl.commands.tune",
  require "neap.repl.commands.time",
  require "neap.repl.commands.trace",
  require "neap.repl.commands.report",
  require "neap.repl.commands.faults",
  require "neap.repl.commands.manual",
  require "neap.repl.commands.record",
}

local GENERAL = {
  register = function() end,
  title = "General",
  usage = {
    { "help", "help \"nakack\"",
      "describe a command, layer, attribute (\"stable.interval\"), guarantee (\"view\") or "
        .. "function (\"flush_sent\"); ?nakack is a shorthand" },
    { "full", "full(view(bob))", "print a value without truncating it" },
    { "mute", "mute()", "stop printing incoming messages, views and warnings; mute(false) "
      .. "prints them again" },
    { "quit", "quit()", "leave the REPL (or press Ctrl-D)" },
  },
}

-- The commands that concern the session or the process ("none"), that list the groups themselves
-- ("none" too), that give the same result in "any" group, or that write a file about "one".
local GROUP_RULES = { help = "none", full = "none", mute = "none", quit = "none", use = "none",
  watch = "none", locals = "none", reload = "none", hits = "none", status = "none",
  timeline = "none", tasks = "any", profile = "any", report = "one" }
-- In a simulation, these concern the whole network.
local NETWORK_COMMANDS = keys.set { "trace", "ladder", "follow", "packet_buffer", "report", "drop",
  "delay", "duplicate", "rules", "clear" }

local INTRODUCTION = [[
Type Lua expressions or statements. Each member is a variable that holds its
channel; the examples use ann and bob. Tab completes names, Ctrl-R searches the
history and Ctrl-C interrupts.]]

-- The input that help() shows, in the form of a group.
local FIRST_STEPS = {
  usage = {
    { "send", "ann:send \"hello\"", "multicast a message" },
    { "run", "run \"30ms\"", "advance simulated time", simulated = true },
    { "status", "status()", "show all members at a glance" },
    { "stack", "stack(ann)", "list the layers; ann.nakack shows one" },
    { "set", "stable.interval = \"5s\"", "change the group; bob.stable... one member" },
    { "drop", "drop { to = \"bob\" }", "lose messages, until clear()" },
    { "ladder", "ladder()", "draw recent packets" },
    { "why", "why()", "show what is stuck, and the cause" },
  },
}

commands.groups = { GENERAL, unpack(GROUPS) }

-- Returns the help entries of a command group. Omits simulation-only commands in a live session.
local function group_usage(session, group)
  local entries = {}
  for _, entry in ipairs(group.usage) do
    if session.sim or not (group.simulated or entry.simulated) then table.insert(entries, entry) end
  end
  return entries
end

local function all_usage(session)
  local entries = {}
  for _, group in ipairs(commands.groups) do
    for _, entry in ipairs(group_usage(session, group)) do entries[#entries + 1] = entry end
  end
  return entries
end

--- Lists the commands that are available in a session.
---@param session ReplSession
---@return string[] names in the order of help "commands"
function commands.names(session)
  local names, seen = {}, {}
  for _, entry in ipairs(all_usage(session)) do
    if not seen[entry[1]] then names[#names + 1] = entry[1] end
    seen[entry[1]] = true
  end
  return names
end

local function format_usage(entries)
  local columns = {}
  for index, entry in ipairs(entries) do columns[index] = { entry[2], entry[3] } end
  return guide.lines(columns)
end

local function overview(session)
  return table.concat({ INTRODUCTION, format_usage(group_usage(session, FIRST_STEPS)),
    "help \"TOPIC\" or ?TOPIC takes a name in any case, or text to search for:", (guide.text()) },
    "\n\n")
end

local function list_commands(session)
  local parts = {}
  for _, group in ipairs(commands.groups) do
    local entries = group_usage(session, group)
    if entries[1] then parts[#parts + 1] = group.title .. "\n\n" .. format_usage(entries) end
  end
  return table.concat(parts, "\n\n")
end

local function find_usage(entries, name)
  local found = {}
  for _, entry in ipairs(entries) do
    local subcommand = entry[2]:match("^" .. entry[1] .. "%.[%w_]+")
    if entry[1] == name or subcommand == name then found[#found + 1] = entry end
  end
  return found
end

local MIN_KEYWORD = 4 -- Shorter words, such as "top" or "man", match unrelated lines of help.
local MAX_MATCHES = 3

-- Returns advice for an input that begins with `word` and makes no sense: the usage of the command
-- of that name, or a pointer to the help of a layer that the input names. Failing both, returns the
-- first lines of help that have the word, and the commands to start with.
local function advise(session, word)
  local usage = all_usage(session)
  local entries = find_usage(usage, word)
  if entries[1] then return "Usage:\n" .. format_usage(entries) end
  if find_usage(all_usage { sim = true }, word)[1] then return word .. " requires a simulation" end
  for name in (session.input or ""):lower():gmatch "[%w_]+" do
    if layers.find_owner(session, name) then
      return ("%s is a layer; see ?%s, or ?set for how to change it"):format(name, name)
    end
  end
  for _, entry in ipairs(#word >= MIN_KEYWORD and usage or {}) do
    local has_word = (entry[2] .. " " .. entry[3]):lower():find("%f[%w]" .. word)
    if has_word and #entries < MAX_MATCHES then table.insert(entries, entry) end
  end
  local start = ("Type Lua, such as status(), why(), locals() or %s; see help(), or quit()")
    :format(session.sim and 'run "1s"' or "tasks()")
  return entries[1] and ("Related:\n%s\n%s"):format(format_usage(entries), start) or start
end

-- Converts the argument of help() to a topic name. Accepts a string, the number of a JGroups issue,
-- a layer or a command.
local function topic_of(topic)
  if type(topic) == "string" or type(topic) == "number" then return tostring(topic) end
  local name = type(topic) == "table" and guide.name_of(topic)
  return name or errors.raise("help: expected a topic such as \"nakack\", got %s", type(topic))
end

-- Returns the classes that `member`, or else the session's first member, runs, by their names. They
-- are not the registered ones if it has a variant.
local function running_classes(session, member)
  local running = {}
  member = session.members[member] or session.members[session.names()[1]]
  for _, layer in ipairs(member and introspect.layers(member) or {}) do
    local class = classes.of_layer(layer)
    if class and class.variant then running[class.name] = class end
  end
  return running
end

-- Returns the text of help(topic): the usage of the REPL command of that name, if there is one,
-- followed by the reference documentation of the topic.
local function help_for(session, topic)
  if topic == nil then return overview(session) end
  if session.is_member(topic) or introspect.is_channel(topic) then topic = "channel" end
  local class_name, class = layers.class_of(topic)
  topic = topic_of(topic)
  local member, part = topic:match "^([%w_]+)[.:](.+)$"
  local running = class and { [class_name] = class } or running_classes(session, member)
  if session.members[member] then topic = part:gsub("^stack%.", "") end
  local name = topic:lower()
  if name == "commands" then return list_commands(session) end
  local entries = find_usage(all_usage(session), name)
  -- A subcommand such as stop.when must not be looked up as layer.attribute.
  if entries[1] and entries[1][1] ~= name then return format_usage(entries) end
  local text, err = guide.text(topic, #entries > 0, commands.names(session), running)
  if #entries > 0 then return format_usage(entries) .. (text and "\n\n" .. text or "") end
  if text then return text end
  errors.raise("%s", err)
end

local function is_mutating(name)
  for _, group in ipairs(commands.groups) do
    for _, entry in ipairs(group.usage) do
      if entry[1] == name and group.mutates and not entry.readonly then return true end
    end
  end
  return false
end

-- Returns a function that calls the command `f` for the groups that its arguments concern.
local function for_groups(session, name, f)
  local is_simulated = not find_usage(all_usage {}, name)[1]
  local rule = GROUP_RULES[name] or is_mutating(name) and "one" or "each"
  if rule == "none" or is_simulated or session.sim and NETWORK_COMMANDS[name] then return f end
  return function(...)
    local subject, count, arguments = ..., select("#", ...), { ... }
    if name == "clear" and subject ~= nil then return f(...) end -- An id is unambiguous.
    if rule == "one" or name == "packet_buffer" and subject ~= nil then
      return groups.within(session, groups.only(session, name, subject), f, ...)
    end
    local list = groups.of(session, subject)
    if rule == "any" or not list[2] then return groups.within(session, list[1], f, ...) end
    return groups.each(session, list, function() return f(unpack(arguments, 1, count)) end)
  end
end

-- Defines a command as a callable table, so that typing only its name prints its usage. If a layer
-- has the same name, as for delay, the command also stands for that layer.
local function define_command(session, name, f)
  f = for_groups(session, name, public.wrap(name, f))
  -- An input such as `set { ... }; run "1s"` discards the result.
  local function note_failure(...)
    local result, code, detail = ...
    if result == nil and type(code) == "string" and is_mutating(name) then
      session.command_failure = { command = name, code = code, detail = detail }
    end
    return ...
  end
  if session.readonly and is_mutating(name) then
    f = function() readonly.refuse(name .. "(...)") end
  end
  session.globals[name] = setmetatable({}, {
    __call = function(_, ...)
      if layers.is_layer_call(name, ...) then return layers.of_group(session, name)(...) end
      if session.used and not session.readonly and is_mutating(name) then
        local target = session.unwrap(...)
        local is_named = introspect.is_channel(target) or session.is_member(target)
        if not is_named then changes.check_unnamed(session, name) end
      end
      return note_failure(f(session.unwrap(...)))
    end,
    __index = function(_, key)
      if layers.find_owner(session, name) then return layers.of_group(session, name)[key] end
    end,
    __tostring = function() return format_usage(find_usage(all_usage(session), name)) end,
    help_topic = name,
  })
end

-- Makes subcommands such as why.blocked check their arguments and, in a read-only session, receive
-- channels instead of proxies, as top-level commands do. Also rejects assignments to their fields.
local function wrap_subcommands(session, name)
  local parts = public.module(session.globals[name], name, ("see help %q"):format(name))
  local meta = getmetatable(parts)
  local reject = meta.__newindex
  function meta.__newindex(_, key, value)
    -- This must be a tail call, because `reject` lets Neap's own code through.
    if not layers.find_owner(session, name) then return reject(parts, key, value) end
    layers.of_group(session, name)[key] = value
  end
  for key, f in keys.each(parts) do -- any order: independent
    if type(f) == "function" then
      local command = name == "why" and for_groups(session, name, f) or f
      parts[key] = function(...) return command(session.unwrap(...)) end
    end
  end
end

--- Defines all commands in a session. Without a simulation, the commands that need one raise an
--- error that says so.
---@param session ReplSession
function commands.register(session)
  local defined = {}
  local function define(name, f)
    define_command(session, name, f)
    table.insert(defined, name)
  end
  for _, group in ipairs(commands.groups) do
    for _, entry in ipairs(group.usage) do
      if not session.sim and (group.simulated or entry.simulated) then
        local function refuse()
          errors.raise("%s requires a simulation; run neap repl without --live or --attach",
            entry[1])
        end
        session.globals[entry[1]] = setmetatable({}, { __call = refuse, __index = refuse,
          __tostring = refuse })
      end
    end
    if session.sim or not group.simulated then group.register(session, define) end
  end
  define("help", function(topic)
    if session.sim or not session.world then return help_for(session, topic) end
    -- The first topic has all of Neap's source read, which takes too long for one turn.
    return task.run(session, "help", time_slice.run, session.world, help_for, session, topic)
  end)
  define("full", show.full)
  define("mute", function(on)
    session.muted = on == nil or argument.typed("mute", "the argument", on, "boolean")
  end)
  define("quit", function() session.exiting = true end)
  for _, name in ipairs(defined) do wrap_subcommands(session, name) end
  session.globals.exit = session.globals.quit
  session.advise = function(word) return advise(session, word:lower()) end
end

return commands
