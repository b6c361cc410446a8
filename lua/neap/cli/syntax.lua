-- The command-line syntax and help texts of all subcommands, declared with argparse.
--
-- No input is ignored. Empty values and repeated options are errors in every command. An option
-- that applies to only one mode of its command is declared with only_with or not_with.

local argparse = require "argparse"
local core = require "neap.core"
local names = require "neap.sim.names"
local quantity = require "neap.base.quantity"

local syntax = {}

local parser = argparse("neap", "Run, simulate and debug programs that use group communication.")
  :command_target "command":help_max_width(100)
parser:flag("--version", "Print the version and exit.")

local commands = {} -- by name, and as a list

local function add_command(name, summary, details)
  -- argparse sets args[target] for the chosen command. The default target, the command's name,
  -- could collide with an option of the same name.
  commands[name] = parser:command(name, summary, details):target(name .. "_command")
  table.insert(commands, commands[name])
  return commands[name]
end

-- Adds an option whose value `parse` converts. It returns nil unless the text is `expected`.
local function add_option(command, name, description, expected, parse)
  return command:option(name, description):convert(function(text)
    return parse(text) or nil, ("option '%s' must be %s, got '%s'"):format(name, expected, text)
  end)
end

-- This function and the next return the last two arguments of add_option.
local function integer_from(min)
  return "an integer of at least " .. min, function(text)
    local number = tonumber(text)
    return number and number % 1 == 0 and number >= min and number < 2 ^ 53 and number
  end
end

local function member_names()
  return "different member names, as in ann,bob", function(text)
    local list, seen = require("neap.base.input").list(text), {}
    for _, name in ipairs(list) do
      if seen[name] then return nil end
      seen[name] = true
    end
    return list[1] and text
  end
end

local function names_or_count()
  local expected, parse_names = member_names()
  return ("%s, or a count from 1 to %d"):format(expected, names.MAX_COUNT), function(text)
    if not tonumber(text) then return parse_names(text) end
    local list = names.first(tonumber(text))
    return list and table.concat(list, ",")
  end
end

local function parse_time(text) return tonumber((quantity.read(text, "ns"))) end

local function parse_probability(text)
  local number = tonumber(text)
  return number and number >= 0 and number <= 1 and number
end

--- The options that have an effect only if the option `mode` is given (`is_needed`), or is not.
--- They have no argparse default, which could not be told from a given value.
---@type { command: string, option: string, mode: string, is_needed: boolean }[]
syntax.mode_rules = {}

local function add_mode_rules(command, mode, options, is_needed)
  for _, option in ipairs(options) do
    table.insert(syntax.mode_rules,
      { command = command._name, option = option, mode = mode, is_needed = is_needed })
  end
end

local function only_with(command, mode, options) add_mode_rules(command, mode, options, true) end
local function not_with(command, mode, options) add_mode_rules(command, mode, options, false) end

-- Adds the options that declarations.lua implements.
local function add_declaration_options(command, action)
  action = action or "Decode the headers of"
  command:option("--stack", action .. " the user-defined layers in this stack. May be "
    .. "repeated."):count "*":target "stacks":argname "<stack>"
  command:option("--layer", action .. " the layer in this Lua file or plug-in. May be "
    .. "repeated."):count "*":target "layers":argname "<file>"
end

local run = add_command("run", "Run a Lua script that uses Neap.",
  "Options go before the file. After `neap run -- FILE`, all arguments are the script's own.")
run:flag("--repl", "Allow `neap repl --attach` while the script is in neap.run(). Equivalent to "
  .. "setting NEAP_REPL=1.")
run:option("--metrics", "Serve Prometheus metrics over HTTP while the script is in neap.run(). The "
  .. "default address is 127.0.0.1. Equivalent to setting NEAP_METRICS."):argname "<[address:]port>"
run:argument("file", "The script.")
run:argument("args", "Passed to the script in `arg` and `...`."):args "*"

local repl = add_command("repl", "Start a REPL for a simulated or live group.", [[
By default the members are simulated, and time advances only on commands such as run "1s".
Piped input is executed line by line; the exit status is 1 if any line fails.

Only the owner of a process and root can attach to it. A service of another user needs the path
of its socket, which it logs with NEAP_LOG=info. With --write, the session reads the program's
global variables, and changes one as package.loaded._G.NAME. Input runs on the program's event loop.
If it allocates 256 MB or does not yield for two seconds, it is aborted, but a function of the
program runs to its end, even if the input has called it. Its errors do not stop the program.

In a process with several groups, a command that reads covers them all. One that changes something
needs --group, the command `use "GROUP"`, or a member that is in only one of them.

`profile` samples the CPU time of a whole process with LuaJIT's profiler, and discards compiled
code before and after. A process runs one at a time, and none while the program uses the
profiler, or inside nginx, the C API or neap.start. It ends within 5 s if the REPL dies.

For a member in another process, commands other than `view` return text. After `use`,
`diff(ann)` compares ann with the chosen member.]])
repl:argument("target", "A stack name or file (default: lan). With --attach, a member name, a "
  .. "process id, or the path of a socket (with a slash)."):args "?"
repl:group("Simulated group",
  add_option(repl, "--nodes", "The number of members, or their names, separated by commas. The "
    .. "default is ann,bob,cho.", names_or_count()),
  repl:option("--program", "Run this Lua file as each member, like `neap run FILE NAME`. It "
    .. "chooses the stack and the group."):argname "<file>",
  repl:flag("--manual", "Hold the messages and timers of your own Lua layer, until you deliver or "
    .. "fire them."),
  add_option(repl, "--seed", "Random seed. The same seed reproduces a run.", integer_from(0)),
  add_option(repl, "--loss", "Probability of losing a packet, from 0 to 1.",
    "a number from 0 to 1", parse_probability),
  repl:flag("--no-checkers", "Do not insert the layers that verify the stack's guarantees. By "
    .. "default, the simulation stops at a violation and prints it."))
repl:group("Live group",
  repl:flag("--live", "Join a group on the real network as one member."),
  repl:option("--name", "Name of the member. The default is me."),
  repl:option("--group", "Name of the group. The default is chat. With --attach, it chooses one "
    .. "of the groups of the process."))
repl:group("Running process",
  repl:flag("--attach", "Connect to a process that was started with `neap run --repl`."),
  repl:flag("--write", "Allow changes. Without this option the session is read-only, which "
    .. "prevents accidents but is not access control."))
not_with(repl, "--attach", { "--live", "--name", "--nodes", "--seed", "--loss", "--no-checkers" })
not_with(repl, "--live", { "--nodes", "--seed", "--loss", "--no-checkers" })
not_with(repl, "--program", { "--live", "--attach", "--group" })
not_with(repl, "--manual", { "--live", "--attach", "--program", "--loss" })
only_with(repl, "--live", { "--name" })
only_with(repl, "--attach", { "--write" })

local replay = add_command("replay", "Replay a recorded simulation.", [[
To record, use neap.sim { record = "bug.run" }, sim:record "bug.run" or the REPL command record.
When the replay stops early, a REPL opens. There, run "10ms" continues the replay, and any command
that changes the group abandons the rest of the recording.
The exit status is 1 if the replay diverges from the recording.]])
replay:argument("file", "The recording.")
add_option(replay, "--until", "Stop at this simulated time, for example 1.5s.",
  "a time such as 1.5s", parse_time):argname "<time>"
replay:option("--stop", "Stop at a breakpoint, for example 'layer = \"nakack\", seqno = 5'.")
  :argname "<condition>"
replay:option("--report", "Write an HTML report to this file."):argname "<file>"
add_option(replay, "--events", "With --report: draw the latest N packets, counted per receiver "
  .. "(default: 20000, at most 200000).", integer_from(1))
replay:flag("--repl", "Open the REPL at a scenario's violation, or else at the end.")
replay:flag("--now", "Use the current source of Lua layers instead of the recorded source.")
replay:flag("--trust", "Run the Lua layers and plug-ins in the recording. They can do anything "
  .. "that you can. Without this option, a recording that contains code is refused.")

add_command("check", "Validate stacks, and say what they lack.", [[
Given two stacks, it also says whether they can share a group. The exit status is 1 only if a stack
is invalid. A stack file is a Lua program, and this command runs it.]])
  :argument("stack", "A stack name or file."):args "+":target "stacks"

local history = add_command("history", "Check that a history of operations is linearizable.", [[
The exit status is 1 if it is not, 2 if it is invalid or no operation has succeeded, and 3 if a
limit or a torn record leaves it undecided. The guide is examples/guides/19-testing.md.]])
history:argument("file", "A part of the history, in JSON Lines."):args "+":target "files"
history:option("--model", "register, lock, or a Lua file that returns a model."):default "register"
history:option("--timeout", "Limit of processor time (default: 60s)."):argname "<time>"
history:option("--memory", "Limit of memory (default: 1GB)."):argname "<size>"

add_command("show", "Print every parameter of a stack and where it is set.")
  :argument("stack", "A stack name or file.")

local GROUP_TO_CHANGE = "The group to change. Required if the member is in several."
local GROUP_TO_SHOW = "Only this group. By default, all groups of the process are shown."

local apply = add_command("apply", "Make running members match a stack file.", [[
The process must have been started with `neap run --repl`. It runs the file, with its own
environment. If a change is invalid or needs a restart, none is made and the exit status is 1.]])
apply:argument("file", "A stack name or file.")
apply:argument("member", "The member that applies it, or its process id or socket, as for "
  .. "`neap repl --attach`. Not needed if there is only one process."):args "?"
apply:option("--group", GROUP_TO_CHANGE):argname "<name>"
apply:mutex(apply:flag("--all", "Change every member of the group, instead of only that one."),
  add_option(apply, "--members", "Change the members of these names, separated by commas.",
    member_names()):argname "<names>")
apply:flag("--dry-run", "List the changes and when each would take effect, take the members' "
  .. "votes, and say whether restarts can roll the file out. Change nothing.")

local tune = add_command("tune", "Find the best settings for a running group.", [[
The process must have been started with `neap run --repl`. All members try each combination of the
values under their own load, and end with the settings that they had. The exit status is 1 if there
is no verdict.]])
tune:argument("words", "A member, as for `neap repl --attach`, unless there is only one process. "
  .. "Then settings, such as nakack.retransmission for all its choices, or "
  .. "stable.interval=20s,200ms. By default, these two are tried."):args "*"
  :argname "[<member>] <setting>"
tune:option("--group", GROUP_TO_CHANGE):argname "<name>"
tune:option("--goal", "What to minimize, such as packets (the default), latency, "
  .. "rsvp_latency.p99, call.SERVICE.p99, cpu, retained or a metric."):argname "<measure>"
tune:flag("--maximize", "Look for the highest value of the goal.")
add_option(tune, "--rounds", "How often each combination is measured (default: 12).",
  integer_from(2)):argname "<n>"
tune:option("--slot", "For how long each time (default: 1s)."):argname "<time>"
tune:option("--csv", "Write the measurements to this file."):argname "<file>"
tune:option("--html", "Write a page of plots to this file."):argname "<file>"

local status = add_command("status", "Show the state of all members of a running group.", [[
The process must have been started with `neap run --repl`. It asks the other members.
The exit status is 1 if that process cannot be reached.]])
status:argument("target", "A member, or its process id or socket, as for `neap repl --attach`. Not "
  .. "needed if there is only one process."):args "?"
status:option("--group", GROUP_TO_SHOW):argname "<name>"
status:flag("--json", "Print an array with an object for each member, in seconds and bytes.")

local timeline = add_command("timeline", "Show what has happened in a running group.", [[
It lists views and their reasons, suspicions, merges, blocked loops, changes and warnings, in UTC.
The process must have been started with `neap run --repl`. It asks the other members.
The exit status is 1 if that process cannot be reached.]])
timeline:argument("target", "As for `neap status`."):args "?"
timeline:option("--group", GROUP_TO_SHOW):argname "<name>"
timeline:option("--member", "Only what concerns this member."):argname "<name>"
timeline:option("--since", "Only what has happened within this time, such as 10min.")
  :argname "<time>"
timeline:option("--kind", "Only entries of this kind, such as view or setting. May be repeated.")
  :count "*":target "kinds"
timeline:flag("--json", "Print an object with the entries, and the members that did not answer.")

local doctor = add_command("doctor", "Check that this host can run a stack, and list groups.", [[
It checks the interface, multicast, ports, MTU, socket buffers, keys and seeds, and says what to
change. It joins no group and only listens for members, so it can miss one that is idle.
The exit status is 1 if it finds a problem. Warnings do not count.]])
doctor:argument("stack", "A stack name or file (default: lan)."):args "?"
add_option(doctor, "--listen", "How long to listen for groups.", "a time from 100ms to 1h",
  function(text)
    local ns = parse_time(text)
    return ns and ns >= 1e8 and ns <= 3600e9 and ns
  end):default "4s":argname "<time>"

local import = add_command("import", "Print a JGroups XML configuration as a Lua stack.", [[
A member with that stack can join the JGroups cluster. Included files must be next to the file.
An unsupported protocol is an error. This command needs the Lua module lxp (lua-expat).

${shop.hosts} becomes the environment variable SHOP_HOSTS; a name of only letters, digits and _
stays as it is. Values have the syntax of JGroups, so 20000, 1m, 8M and True mean what they mean
to a JVM. With an IPv6 bind_addr, the default multicast groups are IPv6 too. FD_ALL, FD_ALL2 and
VERIFY_SUSPECT become the parameter `protocol` of fd_all and verify_suspect. FD_SOCK is left
out, so the file needs one of the FD_ALL protocols too.]])
import:argument("file", "The XML file.")
add_option(import, "--jgroups", "The JGroups version of the cluster, for example 5.4.12. The "
  .. "default is the version that the file declares, or else 5.5.6.",
  "a JGroups version such as 5.4.12", function(text)
  return text:match "^%d+%.%d+%.%d+$" or text:match "^(%d+%.%d+%.%d+)%.%a%w*$"
end):argname "<version>"

local new = add_command("new", "Create a layer in Lua or C from a template.", [[
Writes NAME.lua, NAME_spec.lua and NAME_stack.lua to the current directory. A c-layer has NAME.c and
NAME.mk instead of NAME.lua, and builds against this Neap, whether it is installed or not.
A protocol is a layer with fixed members and durable state, whose spec is a fault search.
With --from, the layer is a variant of a built-in one, with src/ and a Makefile.]])
local template = new:argument("kind", "The kind of template."):argname "{layer,protocol,c-layer}"
template:convert(function(text) -- argparse 0.6 has no `choices`.
  if text == "layer" or text == "protocol" or text == "c-layer" then return text end
  return nil, "argument 'kind' must be one of 'layer', 'protocol', 'c-layer'"
end)
new:argument("name", "Lower-case letters, digits and underscores.")
new:option("--from", "Copy the C sources of a built-in layer, to change them."):argname "<layer>"

add_command("keygen", "Add a new key to a key file for the encrypt layer.", [[
Creates the file with mode 0600 or appends to it, and prints the id of the new key. Existing keys
are never changed. Give every member a copy, and name it in NEAP_KEY_FILE.]])
  :argument("file", "The key file.")

local recover = add_command("recover", "Start a new raft cluster from one member's log.", [[
Use it if a majority of the voters has lost its storage, or to restore a backup. The member must be
stopped, and becomes the only voter. Confirmed entries can be lost.

While a majority works, replace a voter instead: start it with a new directory, and call
raft:remove_voter and then raft:add_voter at the leader. To back up a running member, use:

  (umask 077 && sqlite3 DIRECTORY/raft.db "VACUUM INTO 'BACKUP/raft.db'")

The guide is examples/guides/13-operating-raft.md.]])
recover:argument("directory", "The member's data directory, or one with a backup called raft.db.")
recover:flag("--force", "Recover. Otherwise it only describes the log, and the exit status is 1.")

local decode = add_command("decode", "Print the packets in a capture file.", [[
The exit status is 1 if a packet is damaged or incomplete, or a link type is unknown.

The summary, like that of `neap report`, counts every frame. Those of other protocols,
connections without data, and fragments that were captured twice are no errors. Missing TCP
bytes are, and so are frames that are truncated by the snapshot length, that lack an IP
fragment, or whose TCP packet has a gap or lies partly outside the capture. The known link types
are Ethernet, Linux cooked, raw IP, BSD loopback and NFLOG.

Fragments expire as in Linux: after 30 s for IPv4 and 60 s for IPv6, and for IPv4 also after 64
other fragments from the same host. Checksums are not verified. A datagram whose first bytes are
damaged counts as another protocol, unless earlier packets have used both its endpoints.]])
decode:argument("file", "A pcap or pcapng file.")
decode:mutex(decode:flag("--json", "Print one JSON object per packet."),
  decode:flag("--ladder", "Draw the packets of the busiest group as a ladder diagram."))
add_declaration_options(decode)

local report = add_command("report", "Draw an HTML report from captures or incident files.", [[
The report of incident files (NEAP_INCIDENTS) has their merged timeline, and charts of the members.
That of captures has the views, NAKs, traffic and a space-time diagram of one Neap or JGroups group.
Given one capture per host, it also shows transit times and losses; the clocks need not agree.
A truncated or corrupt file gives a warning, and a report of the part that is readable.
The exit status is 1 if the report omits incomplete packets or frames of an unknown link type.

A member writes at most one incident file in 5 s, except for a failed layer, and none in a
simulation. Its directory keeps the newest 100 files, which are JSON of at most 2 MiB. The
report corrects the hosts' clocks by the views that the files have in common, and charts each
member's newest file. A damaged file is skipped. By default, it draws the newest file's group.]])
report:argument("file", "A pcap or pcapng file, or an incident file.")
  :args "+":target "files"
report:option("--out -o", "Output file (default: NAME.html for NAME.pcap)."):argname "<file>"
report:option("--group", "Name of the group (default: the one with the most packets).")
report:option("--title", "Title of the page.")
add_option(report, "--events", "Number of arrows in the diagram, which shows the latest "
  .. "packets (default: 20000). The other sections cover all packets.", integer_from(1))
add_option(report, "--until", "End the diagram at this time after the first packet, for example "
  .. "1.5s.", "a time such as 1.5s", parse_time):argname "<time>"
add_declaration_options(report)

local dissector = add_command("dissector", "Print a dissector for Wireshark and tshark.", [[
Every header field can be used in a display filter:

  neap dissector > neap.lua
  tshark -X lua_script:neap.lua -r FILE -Y 'neap.nakack.seqno == 5'
  tshark -X lua_script:neap.lua -i lo -Y 'neap.header contains "gms"'

For Wireshark, copy the file to the personal Lua plugin directory (Help > About > Folders).]])
add_declaration_options(dissector)

local editor = add_command("editor", "Set up lua-language-server for this directory.", [[
Writes .luarc.json, unless it exists. An editor then completes and checks stack files and programs.
For a layer of your own or a renamed one, it writes NAME.d.lua. Repeat that after a change.]])
add_declaration_options(editor, "Write definitions for")

add_command("help", "Describe a command, layer, attribute, guarantee, stack or function.")
  :argument("topic", "For example nakack, stable.interval or send."):args "?"

-- ---- Rules for all commands ---------------------------------------------------------------------

-- An empty value usually comes from a shell variable that is not set.
local function reject_empty(element, kind)
  local convert = element._convert or tostring
  element:convert(function(text)
    if text ~= "" then return convert(text) end
    return nil, ("%s '%s' must not be empty"):format(kind, element._name)
  end)
end

-- argparse has no accessors for the declarations, so this reads its fields.
for _, command in ipairs(commands) do
  for _, option in ipairs(command._options) do reject_empty(option:overwrite(false), "option") end
  for _, argument in ipairs(command._arguments) do
    if argument._name ~= "args" then reject_empty(argument, "argument") end
  end
end

-- Returns the option, other than --help, that a word such as "--metrics=80" names in a command.
local function find_option(command, word)
  for _, option in ipairs(command._options) do
    if option._name == word:match "^%-%-[^=]*" then return option end
  end
end

-- The arguments after a script's name belong to the script, even if they look like options. Returns
-- a command line that has them behind "--", or nil and an error if one is probably meant for Neap.
-- Nothing after a "--" is interpreted.
local function protect_script_arguments(argv)
  local options, script, is_value, is_literal = { argv[1] }, {}, false, false
  for index = 2, #argv do
    local word = argv[index]
    local own = find_option(run, word)
    if word == "--" and not script[1] then return argv end
    is_literal = is_literal or word == "--"
    if is_literal then
      table.insert(script, word)
    elseif is_value or not script[1] and word:find "^%-" then
      table.insert(options, word)
      is_value = own and own._maxargs > 0 and word == own._name
    elseif own then
      return nil, ("'%s' is an option of `neap run`, and goes before the script; to pass it to the "
        .. "script, write -- before %s"):format(word, script[1])
    else
      table.insert(script, word)
    end
  end
  table.insert(options, "--")
  for _, word in ipairs(script) do table.insert(options, word) end
  return options
end

-- argparse does not say which argument is one too many, so this finds where parsing first fails.
local function name_surplus_argument(argv, problem)
  for count = 1, #argv do
    if select(2, parser:pparse { unpack(argv, 1, count) }) == problem then
      return ("%s: '%s' is not expected"):format(problem, argv[count])
    end
  end
end

local function check_modes(args)
  local function is_given(option) return args[option:sub(3):gsub("%-", "_")] ~= nil end
  for _, rule in ipairs(syntax.mode_rules) do
    local applies = rule.command == args.command and is_given(rule.option)
    if applies and is_given(rule.mode) ~= rule.is_needed then
      local text = rule.is_needed and "option '%s' has no effect without '%s'; give both or neither"
        or "option '%s' has no effect with '%s'; omit one of them"
      return nil, text:format(rule.option, rule.mode)
    end
  end
  return args
end

local function parse(command, argv)
  if argv[1] == "--version" and not argv[2] then
    io.write(("neap %s (%s)\n"):format(core.version, jit.version))
    os.exit(0)
  end
  if command == run then
    local problem
    argv, problem = protect_script_arguments(argv)
    if not argv then return nil, problem end
  end
  local ok, result = parser:pparse(argv)
  if argv[1] == "--version" or ok and result.version then
    return nil, "option '--version' takes no command or argument"
  end
  if ok then return check_modes(result) end
  return nil, result == "too many arguments" and name_surplus_argument(argv, result) or result
end

--- Parses a command line. --help and --version print their output and exit the process.
---@param argv string[] the arguments, without the program name
---@return table? args the values by name; `command` is the name of the subcommand
---@return string? error a message followed by a usage line
function syntax.parse(argv)
  local name = argv[1]
  local args, problem = parse(commands[name], argv)
  if args then return args end
  for _, word in ipairs(name == "check" and argv or {}) do
    if find_option(history, word) then problem = word .. " is an option of `neap history`" end
  end
  local layer, parameter, value = table.concat(argv, " "):match "([%l_]+)%.([%l_]+)=(%S+)"
  if layer then
    problem = ("%s\nTo set a parameter, write %s { %s = %q } in a stack file, or %s.%s = %q at the "
      .. "REPL."):format(problem, layer, parameter, value, layer, parameter, value)
  end
  return nil, ("neap%s: %s\n%s"):format(commands[name] and " " .. name or "", problem,
    (commands[name] or parser):get_usage())
end

--- Returns the help text of a subcommand, or the list of subcommands.
---@param name? string
---@return string? text nil if there is no such subcommand
function syntax.help(name)
  if not name then return parser:get_help() end
  return commands[name] and commands[name]:get_help()
end

--- Returns the argparse objects of the subcommands, in the order of the help text.
---@return table[] commands
function syntax.commands() return { unpack(commands) } end

return syntax
