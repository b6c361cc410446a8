-- Tests the C API (csrc/neap.h) with the cases in the C files of this directory; see harness.h.
-- In the `sanitizers` pass, they and libneap are built with ASan and UBSan.

local build = require "support.build"
local namespace = require "support.namespace"
local source = require "project.source"

local FILES = { "arguments", "messages", "callbacks", "loop", "management", "state", "flush",
  "calls", "raft", "guest", "values", "services" }
local IS_QUICK = { arguments = true, callbacks = true }
local HEADER = source.code "csrc/neap.h"
local LIBNEAP = ("-L%s -lneap -Wl,-rpath,\"$PWD\"/%s"):format(build.lib, build.lib)
if build.lib:find "^/" then LIBNEAP = ("-L%s -lneap -Wl,-rpath,%s"):format(build.lib, build.lib) end

local function run(command)
  local text, code = build.run(command)
  assert(code == 0, ("exit status %d\n%s"):format(code, text))
  return text
end

-- Returns the path of the program.
local function compile(name, arguments)
  local path = build.write("api/" .. name, "")
  run(("env -u LD_PRELOAD %s -std=gnu23 -g -pthread -Icsrc -o %s %s")
    :format(build.cc, path, arguments))
  return path
end

local function case_files()
  return "spec/core/api/" .. table.concat(FILES, ".c spec/core/api/") .. ".c"
end

describe("the C API #real", function()
  local program, home

  setup(function()
    program = compile("cases", ("spec/core/api/harness.c %s %s"):format(case_files(), LIBNEAP))
    home = build.temp_dir()
    namespace.enter()
  end)
  teardown(function()
    namespace.leave()
    if home then build.run("rm -rf " .. home) end
  end)

  for path in case_files():gmatch "%S+" do
    local tag = IS_QUICK[path:match "(%w+)%.c$"] and "" or " #slow"
    for name in source.read(path):gmatch "\nCASE%(([%w_]+)%)" do
      it(name:gsub("_", " ") .. tag, function()
        run(("HOME=%s XDG_RUNTIME_DIR=%s NEAP='timeout 60 %s' timeout 120 %s %s")
          :format(home, home, build.neap, program, name))
      end)
    end
  end

  it("has a case that calls each function #slow", function()
    local called, count = run("nm -uP " .. program), 0
    for name in HEADER:gmatch "\nNEAP_API [^(]-([%w_]+)%(" do
      assert(("\n" .. called):find("\n" .. name .. "[ @]"), name .. " is never called")
      count = count + 1
    end
    assert.equal(select(2, HEADER:gsub("\nNEAP_API ", "")), count)
    assert.is_true(count > 0)
  end)

  it("has a case that expects each error code #slow", function()
    local cases = run("cat " .. case_files())
    assert.matches("NEAP_E_TIMEOUT =", HEADER)
    for code in HEADER:gmatch "(NEAP_E_[%w_]+) =" do
      assert(cases:find(code .. "[,)]"), code .. " is never expected")
    end
  end)
end)

describe("libneap", function()
  it("exports the functions of neap.h with its version, and the others as private", function()
    local version = ("NEAP_%s.%s"):format(HEADER:match "NEAP_VERSION_MAJOR (%d+)",
      HEADER:match "NEAP_VERSION_MINOR (%d+)")
    local expected, public = {}, {}
    for name in HEADER:gmatch "\nNEAP_API [^(]-([%w_]+)%(" do expected[name] = version end
    local symbols = run(("nm -DP --defined-only %s/libneap.so"):format(build.lib))
    for symbol in ("\n" .. symbols):gmatch "\n(%S+) [^A]" do -- The type A marks a version.
      local name, found = symbol:match "^(neap_[%w_]+)@@(.+)$"
      assert(name, symbol .. " is exported")
      if found ~= "NEAP_PRIVATE" then public[name] = found end
    end
    assert.same(expected, public)
  end)
end)

describe("a program with another Lua #real #slow", function()
  local libneap = build.lib .. "/libneap.so"
  -- The outcome if that Lua is in the global scope when Neap starts.
  local IF_GLOBAL = os.getenv "NEAP_SAN" and "beside the Lua in .*uses a sanitizer" or "^works\n$"

  local function host(libraries, arguments)
    local program = compile("host", "spec/core/api/host.c -Wl,--no-as-needed " .. libraries)
    return run(("timeout 60 %s %s"):format(program, arguments))
  end

  for _, version in ipairs { "5.1", "5.2", "5.4" } do
    local lua = ("liblua%s.so.0"):format(version)

    it(("works if it links %s before or after libneap"):format(version), function()
      assert.matches(IF_GLOBAL, host(("-l:%s %s"):format(lua, LIBNEAP), "neap"))
      assert.matches(IF_GLOBAL, host(("%s -l:%s"):format(LIBNEAP, lua), "neap"))
    end)

    it(("works if it loads %s with dlopen before or after neap_new"):format(version), function()
      assert.matches(IF_GLOBAL, host(LIBNEAP, ("global:%s neap"):format(lua)))
      assert.matches(IF_GLOBAL, host("", ("global:%s local:%s neap"):format(lua, libneap)))
      assert.equal("works\n", host(LIBNEAP, ("local:%s neap"):format(lua)))
      assert.equal("works\n", host(LIBNEAP, "neap global:" .. lua))
      assert.equal("works\n", host("", ("global:%s neap local:%s"):format(libneap, lua)))
    end)
  end

  it("works if it contains Lua as a static library", function()
    assert.matches(IF_GLOBAL,
      host(LIBNEAP .. " -rdynamic -Wl,-u,luaL_openlibs -l:liblua5.2.a -lm", "neap"))
  end)

  it("works if that Lua is LuaJIT", function()
    assert.equal("works\n", host("$(pkg-config --libs luajit) " .. LIBNEAP, "neap"))
  end)

  it("gets an error if it has already mixed that Lua with LuaJIT", function()
    assert.matches("beside the Lua in .*liblua5%.2.*, because the program has loaded both",
      host("-llua5.2 $(pkg-config --libs luajit) " .. LIBNEAP, "neap"))
  end)
end)
