-- neap: the command.  `build/neap` and the installed `neap` start LuaJIT with this file.

local root, lib = os.getenv "NEAP_ROOT" or ".", os.getenv "NEAP_LIB" or "build/lib"
if not package.path:find(root .. "/lua/?.lua", 1, true) then
  package.path = ("%s/lua/?.lua;%s/lua/?/init.lua;%s"):format(root, root, package.path)
  package.cpath = ("%s/?.so;%s"):format(lib, package.cpath)
end

require "neap.base.aliases" -- Scripts may require a module by its deprecated path.

local command = {}

local VERSION = "0.1" -- as in neap.pc

-- name, arguments, what it does, module, function; more: what help of this one adds.
local COMMANDS = {
  { "run", "[--repl] FILE [ARGS]", "runs a Lua file, arguments in arg", "neap.cli.run",
    more = [[

  --repl   lets `neap repl --attach` in while the file's neap.run runs, as NEAP_REPL=1 does]] },
  { "repl", "[STACK] [--live | --attach]",
    "the prompt: simulated members, a member of a real group, or one that runs",
    "neap.cli.repl", more = [[

  --nodes ann,bob,cho   the simulated members
  --seed 7 --loss 0.1   what happens to packets; equal seeds repeat it
  --live --name ann --group chat   one member of a real group; others may be on this host or network
  --attach [NAME]   the prompt of a running member, by its name or the number of its process, which
                    was started to let one in (neap help run); it looks, with --write it changes too

Lines from a pipe are run one after the other, without a prompt; the code is 1 if one failed.]] },
  { "replay", "FILE [--until TIME] [--stop EVENT] [--report PAGE] [--repl]",
    "plays a kept run again; the prompt where it stands", "neap.cli.replay", more = [[

A run is kept by neap.sim { record = "bug.run" }, sim:record "bug.run", or record "bug.run" at the prompt.

  --until 1.5s                       stands still then
  --stop 'layer = "nakack", seqno = 5'   stands still when that is about to happen
  --report bug.html                  a page about it, for a browser
  --repl                             the prompt, also at the end
  --now                              layers in Lua as they are now, not as they were kept

At the prompt run "10ms" goes on with what was kept; whoever does something else leaves it.
The code is 1 if it comes to another hash, or goes another way.]] },
  { "shrink", "FILE [--out FILE] [--tries N]",
    "a kept run that fails, as a scenario as short as it gets", "neap.cli.shrink", more = [[

What fails is a checker's complaint, an error, or an assertion that ended the run.  Steps, members,
settings of the network, times and sizes are left out or made smaller while it fails the same way.
The scenario goes to FILE_small.lua, or where --out says; neap run repeats it.]] },
  { "check", "STACK...", "all problems of stack files at once", "neap.cli.check" },
  { "show", "STACK", "the effective configuration and where each value comes from",
    "neap.cli.check", "show" },
  { "help", "[WORD]", "a layer, an attribute, a promise, a stack, a command",
    "neap.cli.main", "help" },
  { "sim", "FILE --seeds A..B", "runs a file once per seed", "neap.cli.run", "sim" },
  { "decode", "FILE.pcap [--json]", "a capture as readable lines", "neap.cli.decode" },
  { "dissector", "> neap.lua", "writes a dissector for Wireshark and tshark",
    "neap.cli.dissector", more = [[

It says of each packet what `neap decode` says, and every field can be filtered:

  tshark -X lua_script:neap.lua -r FILE -Y 'neap.nakack.seqno == 5'
  tshark -X lua_script:neap.lua -i lo -Y 'neap.header contains "gms"'

In Wireshark: put it into the folder of personal Lua plugins (Help, About, Folders).]] },
  { "new", "layer NAME", "writes a layer in Lua that runs, and its spec", "neap.cli.new" },
  { "doc", "[--check]", "writes the generated pages", "neap.cli.doc" },
}

-- Of all commands, or of one: nil when there is none of that name.
function command.usage(name)
  local rows = {}
  for _, row in ipairs(COMMANDS) do
    if name == row[1] then
      return ("neap %s %s   %s%s"):format(row[1], row[2], row[3], row.more or "")
    end
    rows[#rows + 1] = { row[1], row[2], row[3] }
  end
  if name then return nil end
  return "neap COMMAND ...\n\n" .. require("neap.doc.help").columns(rows)
end

function command.help(args)
  if not args[1] then io.write(command.usage(), "\n\n") end
  local text, problem = require("neap.doc.help").text(args[1])
  local usage = args[1] and command.usage(args[1])
  if usage then text = usage .. (text and "\n\n" .. text or "") end
  if not text then
    io.stderr:write("neap help: ", problem, "\n")
    return 1
  end
  io.write(text, "\n")
  return 0
end

function command.main(args)
  local name = table.remove(args, 1)
  if not name or name == "-h" or name == "--help" then
    io.write(command.usage(), "\n")
    return name and 0 or 2
  end
  if name == "--version" then
    io.write(("neap %s (%s)\n"):format(VERSION, jit.version))
    return 0
  end
  local names = {}
  for _, row in ipairs(COMMANDS) do
    if row[1] == name and (args[1] == "-h" or args[1] == "--help") then
      io.write(command.usage(name), "\n")
      return 0
    elseif row[1] == name then
      local module = require(row[4])
      return module[row[5] or "main"](args) or 0
    end
    names[#names + 1] = row[1]
  end
  io.stderr:write(("neap: no command '%s'%s\n"):format(name, require("neap.base.suggest").nearest(name, names)))
  return 2
end

package.loaded["neap.cli.main"] = command

local arguments = { ... }
if arguments[1] == "neap.cli.main" then return command end -- It was required.
local ok, code = xpcall(command.main, function(problem)
  problem = tostring(problem)
  -- A mistake in what was asked for; anything else is ours, and comes with the way to it.
  if not problem:find "^[^%s:]+%.lua:%d+: " or not problem:find(root, 1, true) then
    return (problem:gsub("^%?: ", ""))
  end
  return debug.traceback(problem, 2)
end, arguments)
if not ok then
  io.stderr:write("neap: ", tostring(code), "\n")
  code = 1
end
io.stdout:flush()
os.exit(code, true)
