-- No command-line input is ignored. Most cases derive from the declarations in cli/syntax.lua.

local build = require "support.build"
local has = require("support.expect").has_all
local syntax = require "neap.cli.syntax"

local SAMPLES = { "1", "2", "1s", "5.4.12", "layer" } -- Every option and argument accepts one.

local function sample(element)
  for _, text in ipairs(SAMPLES) do
    if not element._convert or element._convert(text) then return text end
  end
  error("add a valid value for " .. element._name .. " to SAMPLES")
end

local function word_for(option)
  return option._name .. (option._maxargs > 0 and "=" .. sample(option) or "")
end

-- Returns a command line with the given options, the required options and all arguments.
local function line(command, ...)
  local argv = { command._name, ... }
  for _, option in ipairs(command._options) do
    if option._mincount > 0 then table.insert(argv, word_for(option)) end
  end
  for _, argument in ipairs(command._arguments) do table.insert(argv, sample(argument)) end
  return argv
end

local function rejects(argv, ...)
  local args, problem = syntax.parse(argv)
  assert(not args, "accepted: " .. table.concat(argv, " "))
  has(problem:match "[^\n]*", ...)
end

for _, command in ipairs(syntax.commands()) do
  describe("neap " .. command._name, function()
    local options, words = { unpack(command._options, 2) }, {} -- The first is --help.
    for _, option in ipairs(options) do words[option._name] = word_for(option) end

    it("rejects surplus and empty arguments", function()
      local argv, last = line(command), command._arguments[#command._arguments]
      assert(syntax.parse(argv))
      table.insert(argv, "surplus")
      if not last or last._maxargs == 1 then rejects(argv, "'surplus' is not expected") end
      for index, argument in ipairs(command._arguments) do
        argv = line(command)
        argv[#argv - #command._arguments + index] = ""
        if argument._name ~= "args" then rejects(argv, argument._name, "empty") end
      end
    end)

    it("rejects unknown, repeated, empty and malformed options", function()
      rejects(line(command, "--unknown"), "--unknown")
      for _, option in ipairs(options) do
        local name = option._name
        if option._maxcount == 1 then
          rejects(line(command, words[name], words[name]), name, "1 time")
        end
        rejects(line(command, name .. "="), name)
        if type(option._convert(sample(option))) ~= "string" then
          for _, text in ipairs { "x", "-1", "-1s", "nan", "inf", "1.5", "1,2" } do
            rejects(line(command, name .. "=" .. text), name, text)
          end
        end
      end
    end)

    it("uses or rejects an option after the arguments", function()
      for _, option in ipairs(options) do
        local argv = line(command)
        table.insert(argv, words[option._name])
        local args, problem = syntax.parse(argv)
        if problem then has(problem:match "[^\n]*", option._name) end
        if args then assert.same(syntax.parse(line(command, words[option._name])), args) end
      end
    end)

    it("rejects options of another mode", function()
      for _, rule in ipairs(syntax.mode_rules) do
        if rule.command == command._name then
          local with = line(command, assert(words[rule.option]), (assert(words[rule.mode])))
          rejects(rule.is_needed and line(command, words[rule.option]) or with, rule.option,
            rule.mode)
          if rule.is_needed then assert(syntax.parse(with)) end
        end
      end
    end)

    it("has code that reads each option", function()
      local source = build.read(package.searchpath(command._name, "lua/neap/cli/?.lua;"
        .. "lua/neap/cli/?/init.lua"))
      for _, helper in ipairs { "neap.cli.declarations", "neap.repl.simulated" } do
        if source:find(helper, 1, true) then
          source = source .. build.read("lua/" .. helper:gsub("%.", "/") .. ".lua")
        end
      end
      source = source:gsub("options", "args"):gsub('%["(%a+)"%]', ".%1")
      for _, option in ipairs(options) do
        has(source, "args." .. (option._target or option:_get_default_target()))
      end
    end)
  end)
end

it("each mode of neap repl accepts only the options that it uses", function()
  local function accepted(mode)
    local names = {}
    for _, command in ipairs(syntax.commands()) do
      for index, option in ipairs(command._name == "repl" and command._options or {}) do
        if index > 1 and syntax.parse { "repl", word_for(option), mode } then
          table.insert(names, option._name)
        end
      end
    end
    return table.concat(names, " ")
  end
  assert.equal("--group --write", accepted "--attach")
  assert.equal("--name --group", accepted "--live")
  assert.equal("--nodes --program --manual --seed --loss --no-checkers --live --group --attach",
    accepted())
end)

it("--version stands alone", function()
  rejects({ "--version", "x" }, "--version")
  rejects({ "show", "lan", "--version" }, "--version")
end)

it("a list of members is not empty, and has no duplicates", function()
  assert.equal("ann bob", syntax.parse({ "repl", "--nodes", "ann bob" }).nodes)
  for _, names in ipairs { ",", "ann,ann" } do
    rejects({ "repl", "--nodes", names }, names)
    rejects({ "apply", "lan", "--members", names }, names)
  end
end)

it("--nodes takes a count", function()
  assert.equal("ann,bob,cho,dee,eve", syntax.parse({ "repl", "--nodes", "5" }).nodes)
  assert.matches(",jon,m11,m12$", syntax.parse({ "repl", "--nodes", "12" }).nodes)
  for _, count in ipairs { "0", "2.5", "100000" } do
    rejects({ "repl", "--nodes", count }, "a count from 1 to 256")
  end
end)

describe("input that turns out to have no effect #slow", function()
  local function fails(environment, arguments, ...)
    local text, code = build.run(("%s $LIMIT %s %s </dev/null"):format(environment, build.neap,
      arguments))
    assert(code ~= 0, environment .. arguments .. ": " .. text)
    has(text, ...)
  end

  it("fails a script or a replay", function()
    local recording = build.write("syntax/one.run", "")
    local script = build.write("syntax/one.lua", ([[
      local sim = require("neap").sim { seed = 1, record = %q }
      sim:join("g", { stack = "lan", name = "ann" })
      sim:run "2s"]]):format(recording))
    fails("", "run --repl " .. script, "'--repl' had no effect")
    fails("", "run --metrics 9464 " .. script, "'--metrics' had no effect")
    fails("", "run " .. script .. " --repl", "an option of `neap run`")
    local replay = "replay " .. recording
    fails("", replay .. [[ --stop 'member = "anm"']], "did you mean 'ann'")
    fails("", replay .. [[ --stop 'layer = "nakak"']], "did you mean 'nakack'")
    fails("", replay .. " --report /dev/null/x.html", "/dev/null/x.html")
  end)

  it("is reported for each variable in the manual #real", function()
    local script = build.write("syntax/variables.lua", [[
      local neap = require "neap"
      require("neap.scenario.runner").seeds_of()
      require("neap.scenario.saved_case").read "title"
      neap.run(function()
        neap.assert(neap.join("variables", { stack = arg[1], name = "ann" })):close()
      end)]])
    local stacks = { NEAP_DATA_DIR = "raft", NEAP_VOTERS = "raft", NEAP_KEY_FILE = "secure",
      NEAP_HOSTS = "tcp", NEAP_JGROUPS_VERSION = "jgroups_udp" }
    -- As in PATH, the directories of NEAP_LAYERS need not exist. LuaJIT checks its own options.
    -- The command sets NEAP_COMMAND, and only libneap and a template read the last two.
    local is_exempt = { NEAP_LAYERS = true, NEAP_LUAJIT = true, NEAP_COMMAND = true,
      NEAP_ROOT = true, NEAP_MEMBERS = true }
    for name in require("support.doc.manual").roff():gmatch "\n%.B (NEAP_[%u_]+)" do
      if not is_exempt[name] then
        local value = name == "NEAP_VOTERS" and "ann,ann" or "/dev/null/["
        fails(("NEAP_VOTERS=ann NEAP_DATA_DIR=%s/syntax %s='%s'"):format(build.scratch, name,
          value), ("run %s %s"):format(script, stacks[name] or "lan"), value:match "[^,]*")
      end
    end
  end)
end)
