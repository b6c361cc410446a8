-- Every variable of the guide environment.md, as an environment file may leave it, and the
-- directories of stores.

local build = require "support.build"
local has = require("support.expect").has_all
local lfs = require "lfs"

local NEAP = build.quote(lfs.currentdir() .. "/" .. build.neap)

local directory
before_each(function() directory = build.temp_dir() end)
after_each(function() build.run("rm -rf " .. directory) end)

local function run(command) return build.run(("cd %s && %s"):format(directory, command)) end

local function script(code)
  return ("echo %s >t.lua && timeout 20 %s run t.lua")
    :format(build.quote('local neap = require "neap" ' .. code), NEAP)
end

local function on_channel(expression)
  return script(([[neap.run(function()
    local c = neap.join("g", { stack = "bare" }) print(%s) c:close() end)]]):format(expression))
end

local OPEN_STORE = script 'neap.run(function() neap.assert(neap.open_store "s"):close() end)'
local LOG = script 'neap.run(function() neap.log.info "hi" neap.log.error "ho" end)'
  .. " 2>&1 | tr -d 0-9"
local HISTORY = script 'print(require("neap.repl.input_history").open().path)'
local COLOUR = script [[require("neap.core").is_tty = function() return true end
  print(require("neap.repl.reader").colour())]]

-- By variable: a value, and a command whose output shows whether that is in force. A variable that
-- `is_hidden` has no such command.
local PROBES = {
  NEAP_INTERFACE = { "lo", NEAP .. " show lan" },
  NEAP_HOSTS = { "db1,db2", NEAP .. " show tcp" },
  NEAP_KEY_FILE = { "keys", ("%s show secure; %s check lan"):format(NEAP, NEAP) },
  NEAP_VOTERS = { "ann,bob", NEAP .. " show raft" },
  NEAP_JGROUPS_VERSION = { "5.4.13", NEAP .. " show jgroups_tcp" },
  NEAP_MEMBERS = { "ann,bob", ("%s new protocol p && %s show p_stack.lua"):format(NEAP, NEAP) },
  NEAP_CLUSTER_LABEL = { "test", on_channel "c.group" },
  NEAP_DATA_DIR = { "ids", OPEN_STORE .. " && find . -name '*.db'" },
  NEAP_INCIDENTS = { "past", script "neap.run(function() end)" .. " && ls" },
  NEAP_LAYERS = { "lib", ("mkdir lib && (cd lib && %s new layer mine) && %s help mine")
    :format(NEAP, NEAP) },
  NEAP_LOG = { "error", LOG },
  NEAP_LOG_FORMAT = { "json", LOG },
  NEAP_METRICS = { "192.0.2.1:9100", script "neap.run(function() end)" }, -- It cannot be bound.
  NEAP_REPL = { "1", "export NEAP_LOG=info XDG_RUNTIME_DIR=$PWD; " .. LOG },
  NEAP_PACKET_BUFFER = { "true",
    on_channel "c[require('neap.runtime.private')].packet_buffer_bytes" },
  NEAP_SEED = { "7", script "local sim = neap.sim {} print(math.random(1e6)) sim:close()" },
  NEAP_CASE = { "case", script [[print(require("neap.scenario.saved_case").read "title")]] },
  NEAP_LUAJIT = { "-joff", script "print((jit.status()))" },
  NEAP_ROOT = { "missing", ("luajit -e %s"):format(build.quote(([[local ffi = require "ffi"
    ffi.cdef "void *neap_new(void); const char *neap_last_error(void);"
    local C = ffi.load %q print(C.neap_new() ~= nil or ffi.string(C.neap_last_error()))]])
    :format(lfs.currentdir() .. "/" .. build.lib .. "/libneap.so"))) },
  NEAP_COMMAND = { "x", script 'print(os.getenv "NEAP_COMMAND")', is_hidden = true },
  NEAP_LIB = { "x", script 'print(os.getenv "NEAP_LIB")', is_hidden = true },
  XDG_RUNTIME_DIR = { ".", script 'print(require("neap.repl.frames").directory())' },
  XDG_STATE_HOME = { "/state", HISTORY },
  HOME = { "/home", "unset XDG_STATE_HOME; " .. HISTORY },
  PWD = { "/srv", HISTORY, is_hidden = true }, -- The shell of the command replaces a wrong value.
  TMPDIR = { ".", script [[local path = require("neap.base.fs").temp_file()
    print(path:match ".*/") os.remove(path)]] },
  NO_COLOR = { "1", "export TERM=xterm; " .. COLOUR },
  TERM = { "dumb", "unset NO_COLOR; " .. COLOUR },
  XTERM_VERSION = { "1", ("echo 1 + 1 | %s repl bare"):format(NEAP), is_hidden = true },
  PAGER = { "true", ("echo stack\\(\\) | %s repl bare"):format(NEAP), is_hidden = true }, -- A pipe.
}

local function list_documented()
  local names = {}
  for cell in build.read("examples/guides/environment.md"):gmatch "\n| (`[^|]*) |" do
    for name in cell:gmatch "`([%u_]+)`" do table.insert(names, name) end
  end
  assert(#names > 20)
  return names
end

describe("the variable", function()
  for _, name in ipairs(list_documented()) do
    it(name .. " is unset if it is blank, and has no white space #real #slow #once", function()
      local value, command = unpack(PROBES[name] or error "add a probe")
      local function observe(text)
        local setting = text and ("export %s=%s"):format(name, build.quote(text))
          or "unset " .. name
        return { run(("rm -rf ./* && %s && { %s; }"):format(setting, command)) }
      end
      local unset, set = observe(nil), observe(value)
      assert.equal(PROBES[name].is_hidden or false, unset[1] == set[1], unset[1])
      for _, blank in ipairs { "", " \r" } do assert.same(unset, observe(blank)) end
      for _, form in ipairs { "%s\r", "  %s \t" } do
        assert.same(set, observe(form:format(value)))
      end
    end)
  end
end)

describe("an invalid variable", function()
  it("is named in the error #slow", function()
    has(run(("NEAP_HOSTS='a;b' %s check tcp"):format(NEAP)), "NEAP_HOSTS")
    has(run(("NEAP_VOTERS='a;b' %s check raft"):format(NEAP)), "NEAP_VOTERS")
  end)
end)

describe("the directory of a store #real", function()
  local function open_in(path)
    return run(("export NEAP_DATA_DIR=%s NEAP_LOG=info; %s"):format(build.quote(path), OPEN_STORE))
  end

  it("is logged when the store is new, and is the same with a CR", function()
    has(open_in "./ids", ("created the empty store 's' in '%s/ids'"):format(directory))
    assert.same({ "", 0 }, { open_in "ids\r" })
  end)

  it("is refused if it is new and its path has a mistake #slow", function()
    for _, case in ipairs { { '"ids"', "quotes" }, { "'/ids'", "quotes" }, { "~/ids", "expands" },
      { "“ids”", "quotes" }, { "\u{FEFF}/ids", "invisible" },
      { "$HOME/ids", "expands" },
      { "ids\r/a", [['ids\r/a']] }, { "ids\u{A0}", [['ids\u{A0}']] } } do
      has(open_in(case[1]), "refusing the new directory", case[2])
    end
    assert.equal("t.lua\n", (run "ls"))
    has(open_in "o'brien/my data", "created")
    has(open_in "نامه\u{200C}ها", "created")
    run [[mv "o'brien/my data" '"old"']]
    assert.same({ "", 0 }, { open_in '"old"' })
  end)

  it("is not the default for a voter that may found a cluster #slow", function()
    local function join(variables, name)
      return run(("export %s; %s"):format(variables, script(([[neap.run(function()
        local c = neap.assert(neap.join("g", { name = %q, stack = "raft" }))
        if c.name == "ann" then print(c:read_barrier() and c.raft:status().cluster) end
        c:close() end)]]):format(name))))
    end
    local function refuses(...)
      local text, code = join(...)
      has(text, "cannot use the default directory", "NEAP_DATA_DIR (raft.directory)")
      assert.equal(1, code)
    end
    for _, voters in ipairs { "ann", "ann,bob" } do refuses("NEAP_VOTERS=" .. voters, "ann") end
    assert.equal("t.lua\n", (run "ls"))
    assert.same({ "", 0 }, { join("NEAP_VOTERS=ann", "bob") }) -- A learner creates its store.
    refuses("NEAP_VOTERS=bob", "bob")
    local cluster = join("NEAP_VOTERS=ann NEAP_DATA_DIR=neap-data/ann", "ann"):match "^%x+\n$"
    assert.same({ assert(cluster), 0 }, { join("NEAP_VOTERS=ann", "ann") })
  end)

  it("is used whole #slow", function()
    local open = script [[neap.run(function() neap.open_store("s", { directory = "a\0b" }) end)]]
    has(run(open), "NUL")
  end)

  it("is refused beside a store whose path has white space #slow", function()
    has(open_in "a/ids", "created")
    run "mv a 'a '"
    has(open_in "a/ids", "/a /ids'", "move its files to")
    run "mkdir a && cp -a 'a '/ids a"
    has(open_in "a/ids", "exists twice")
    has(open_in "a/other", "created")
  end)

  it("is within neap-data for any name, and so are a group's files in their location #slow",
    function()
      local join = [[neap.run(function()
        neap.assert(neap.join(%q, { name = %q, stack = %q })):leave() end)]]
      has(run("export NEAP_VOTERS=a; " .. script(join:format("g", "..", "raft"))), "'..' cannot be")
      has(run("export NEAP_VOTERS=a; " .. script(join:format("g", "a\r", "raft"))), "white space")
      run [[echo 'return extend("lan", { "",
        replace("ping", file_ping { location = "in" }) })' >s.lua]]
      assert.same({ "", 0 }, { run(script(join:format("../../x", "a", "s.lua"))) })
      assert.equal("./in/__/__/x\n", (run "find . -name x"))
    end)
end)
