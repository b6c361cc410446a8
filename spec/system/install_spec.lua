-- Checks that an installed Neap works without the source tree: the command, Lua layers and their
-- specs, and C plug-ins built with pkg-config. Also covers `make uninstall` and the rockspec.

local build = require "support.build"

local function assert_matches(text, pattern)
  assert(text:find(pattern), ("expected %q in the output:\n%s"):format(pattern, text))
end

local CLEAN_ENVIRONMENT = "unset NEAP_LIB NEAP_ROOT LUA_PATH LUA_CPATH"

-- Runs a command without the environment variables that point into the source tree.
local function run(dir, command)
  return build.run(("cd %s && %s && %s"):format(dir, CLEAN_ENVIRONMENT, command))
end

-- Returns the output of a command that must succeed.
local function output(dir, command)
  local text, code = run(dir, command)
  assert(code == 0, command .. "\n" .. text)
  return text
end

-- Uses each kind of file that the modules read: a shipped stack, a Lua layer, the assets of a
-- report, the comments behind the help texts, and the sources of the dissector.
local PROGRAM = [[
local neap = require "neap"
local sim, received = neap.sim {}, nil
local ann = sim:join("g", { stack = "state", name = "ann" })
sim:join("g", { stack = "state", on = { message = function(m) received = m.body end } })
sim:run "3s"
ann:send "hello"
sim:run "1s"
sim:report "report.html"
assert(io.open("report.html"):read "*a":find "<style>")
neap.stack(function(s) return s.stack "s" { "S.", s.fifo_lua {}, s.udp {} } end)
assert(require("neap.repl.help").text("channel:send", 100):find "rsvp")
assert(require("neap.cli").main { "dissector" } == 0)
print(received .. " from " .. package.searchpath("neap", package.path))
]]

local function write_file(path, text) assert(require("neap.base.fs").write_file(path, text)) end

-- Runs the spec of the testing guide in a new project under `dir`, with that guide's command.
-- `prefix` is the shell code that precedes the command.
local function run_documented_spec(dir, prefix)
  local guide = build.read "examples/guides/19-testing.md"
  local project = dir .. "/specs"
  output(dir, "mkdir -p specs")
  write_file(project .. "/delivery_spec.lua", guide:match "```lua\n(%-%- delivery_spec.-)```")
  local text = output(project, prefix .. guide:match "```sh\n(busted .-)\n")
  assert_matches(text, "1 success / 0 failures / 0 errors")
end

-- Returns the commands of the service guide that derive the module paths from `variable`.
local function documented_paths(variable)
  local pattern = '```sh\n(export LUA_PATH="%$' .. variable .. ".-)```"
  return assert(build.read("examples/guides/09-services.md"):match(pattern))
end

describe("make install", function()
  local pwd = require("lfs").currentdir()
  local root, prefix

  -- Stage the files under DESTDIR and then move them to the prefix, as a package manager would.
  lazy_setup(function()
    root = build.temp_dir()
    prefix = root .. "/usr"
    output(".", build.make(("install DESTDIR=%s/dest PREFIX=%s"):format(root, prefix)))
    output(root, ("mv dest%s %s"):format(prefix, prefix))
  end)
  lazy_teardown(function() build.run("rm -rf " .. root) end)

  it("prints the version that pkg-config reports #slow", function()
    local version = output(prefix, "PKG_CONFIG_PATH=lib/pkgconfig pkg-config --modversion neap")
    assert_matches(output("/", prefix .. "/bin/neap --version"),
      "^neap " .. version:match "%d+%.%d+%.%d+" .. " ")
  end)

  it("reports the lines of the shipped stack files #once #slow", function()
    local function lines_of(text) return (text:gsub("/[^\n]*/lan%.lua:", ""):gsub(" +", " ")) end
    assert.equal(lines_of(output(".", build.neap .. " show lan")),
      lines_of(output(root, "usr/bin/neap show lan")))
  end)

  it("runs a project's specs with busted and the documented paths #once #slow", function()
    run_documented_spec(root, ("PREFIX=%s\n%s"):format(prefix, documented_paths "PREFIX"))
  end)

  it("is not needed for a project's specs, if the paths name a built tree #once #slow", function()
    output(root, ("mkdir tree && ln -s '%s/lua' '%s/stacks' tree"):format(pwd, pwd))
    output(".", ('ln -s "$(realpath %s)" %s/tree/build'):format(build.dir, root))
    run_documented_spec(root, ("NEAP=%s/tree\n%s"):format(root, documented_paths "NEAP"))
  end)

  it("points an editor to the installed modules and definitions #once #slow", function()
    output(root, "mkdir project && cd project && ../usr/bin/neap editor")
    local settings = require("neap.base.json").decode(build.read(root .. "/project/.luarc.json"))
    assert.same({ prefix .. "/share/lua/5.1" }, settings["workspace.library"])
    assert_matches(build.read(prefix .. "/share/lua/5.1/neap/definitions.lua"), "function nakack")
  end)

  it("rejects a relative directory before it installs anything #slow", function()
    for _, name in ipairs { "PREFIX", "LIBDIR" } do
      local text, code = run(".", build.make(("install DESTDIR=%s/bad/ %s=dir"):format(root, name)))
      assert.equal(2, code)
      assert_matches(text, name .. " must be an absolute path, got 'dir'")
    end
    output(root, "test ! -e bad")
  end)

  it("installs libneap under its SONAME, by which a program finds it #slow", function()
    local soname = output(prefix, "LD_PRELOAD= readelf -d lib/libneap.so"):match "soname: %[(.-)%]"
    assert_matches(soname, "^libneap%.so%.%d")
    assert.equal(soname .. "\n", output(prefix, "readlink lib/libneap.so"))
    assert_matches(output(prefix, "readlink lib/" .. soname), "^libneap%.so%.%d+%.%d+%.%d+\n$")
  end)

  it("runs a C program that was built with pkg-config #real #once #slow", function()
    output(root, ("cc -o embed '%s'/examples/basics/embed.c $(PKG_CONFIG_PATH=%s/lib/pkgconfig "
      .. "pkg-config --cflags --libs neap)"):format(pwd, prefix))
    assert_matches(output(root, "timeout 60 ./embed ann"), "ann: hello from C")
  end)

  it("does not hide a program's headers behind those for plug-ins #once #slow", function()
    output(root, "mkdir -p own/core && echo '#define OWN 0' >own/core/log.h")
    write_file(root .. "/own.c", '#include <neap.h>\n#include "core/log.h"\nint own = OWN;\n')
    output(root, ("cc -fsyntax-only $(PKG_CONFIG_PATH=%s/lib/pkgconfig pkg-config --cflags neap) "
      .. "-Iown own.c"):format(prefix))
  end)

  it("installs a manual page with every command and option #once #slow", function()
    local page = output(prefix, "MANWIDTH=1000 LC_ALL=C man --warnings -M share/man neap")
    assert_matches(page, "^NEAP%(1%)") -- Warnings would come first.
    local commands = output(prefix, "bin/neap --help"):match "\nCommands:(.*)"
    for command in commands:gmatch "\n   (%l+)" do
      local section = assert(page:match("\n   neap " .. command .. "\n(.-)\n ? ? ?%S"), command)
      for option in output(prefix, "bin/neap " .. command .. " --help"):gmatch "\n   (%-%-%l+)" do
        assert(section:find("\n       " .. option, 1, true), command .. " " .. option)
      end
    end
    assert_matches(commands, "\n   run ")
  end)

  it("tells a program on PUC Lua that it needs LuaJIT #once #slow", function()
    local text, code = run("/", ("LUA_PATH='%s/share/lua/5.1/?/init.lua' lua5.1 -l neap -e ''")
      :format(prefix))
    assert.equal(1, code)
    assert_matches(text, "neap needs LuaJIT, but this is Lua 5.1")
  end)

  it("leaves Neap's own frames out of a traceback in the REPL #slow", function()
    write_file(root .. "/input", "function f() ann:send(true) end\nfunction g() f() end\ng()\n")
    local text = run(root, prefix .. "/bin/neap repl <input")
    assert_matches(text, "stack traceback:")
    assert.is_nil(text:find "neap/channel/", text)
  end)

  it("builds and loads the example plug-ins #slow", function()
    local text, code = run(root, ("cp -r '%s'/examples/layers/plugin . && cd plugin && "
      .. "LD_PRELOAD= PKG_CONFIG_PATH=%s/lib/pkgconfig make -s CFLAGS='-std=c11 -Wall -Wextra "
      .. "-Wshadow -Wconversion -Wno-unused-parameter -Werror -O1'"):format(pwd, prefix))
    assert(code == 0, text)
    text, code = run("/", ("%s/bin/neap run %s/plugin/main.lua"):format(prefix, root))
    assert(code == 0, text)
    assert_matches(text, "3000.0  o%-+>.*transit sent=3000000000, 6 B")
    assert_matches(text, "max +40ms  Highest latency measured%.")

    text, code = run("/",
      ("%s/bin/neap run %s/plugin/template_test.lua"):format(prefix, root))
    assert(code == 0, text)
    assert_matches(text, "template: ok")
  end)

  it("builds and loads a plug-in with the command in plugin/plugin.h #slow", function()
    build.run(("mkdir %s/last"):format(root))
    local command = build.read "csrc/plugin/plugin.h":match "cc %-O2[^\n]*"
    local text, code = run(root .. "/last",
      ("%s/bin/neap new c-layer crc && export LD_PRELOAD= PKG_CONFIG_PATH=%s/lib/pkgconfig && %s")
        :format(prefix, prefix, command))
    assert(code == 0, text)
    text, code = run("/", ("%s/bin/neap show %s/last/crc_stack.lua"):format(prefix, root))
    assert(code == 0, text)
    assert_matches(text, "crc")
  end)

  it("generates a Lua layer, stack and spec that run from any directory #slow", function()
    local text, code = run(root, ("%s/bin/neap new layer fresh"):format(prefix))
    assert(code == 0, text)
    text, code = run("/", ("timeout 60 %s/bin/neap run %s/fresh_spec.lua"):format(prefix, root))
    assert(code == 0, text)
    assert_matches(text, "2 successes / 0 failures")
    text, code = run("/", ("printf '%%s\\n' 'run \"3s\"' 'ann:send \"x\"' 'run \"1s\"' "
      .. "'bob.fresh.seen > 10' | %s/bin/neap repl %s/fresh_stack.lua"):format(prefix, root))
    assert(code == 0, text)
    assert_matches(text, "true")
  end)
end)

describe("an installation #once #slow #heavy", function()
  local root
  before_each(function() root = build.temp_dir() end)
  after_each(function() build.run("rm -rf " .. root) end)

  it("under the default prefix is found by luajit and busted", function()
    -- The files are staged first, because the mount hides a compiler in /usr/local.
    output(".", build.make("install DESTDIR=" .. root))
    local private = "unshare --map-root-user --mount sh -ec 'mount --bind " .. root
      .. "/usr/local /usr/local; %s'"
    if select(2, build.run(private:format "true")) ~= 0 then
      pending "no mount namespaces"
      return
    end
    write_file(root .. "/program.lua", PROGRAM)
    local text = output(root,
      private:format "luajit program.lua; neap new layer fresh; busted --lua=luajit fresh_spec.lua")
    assert_matches(text, "hello from /usr/local/share/lua/5.1/neap/init.lua")
    assert_matches(text, "2 successes / 0 failures")
  end)

  it("follows the directory variables, and is readable whatever the umask", function()
    output(".", "umask 077; " .. build.make(("install DESTDIR='%s/a b' PREFIX=/p BINDIR=/b "
      .. "LIBDIR=/l INCLUDEDIR=/i DATADIR=/d MANDIR=/m LUADIR=/lua LUALIBDIR=/so"):format(root)))
    local dest = ("'%s/a b'"):format(root)
    output(dest, "ls l/libneap.so i/neap.h m/man1/neap.1 lua/neap/init.lua so/neap/core.so")
    assert.equal("", output(dest, "find . -mindepth 1 -name p -o ! -perm -004"))
    assert_matches(output(dest, "cat l/pkgconfig/neap.pc"), "libdir=/l\nincludedir=/i\n")
    assert_matches(output("/", dest .. "/b/neap show state"), "state_transfer")
  end)

  it("is removed by make uninstall, which leaves other files alone", function()
    local variables = (" DESTDIR=%s PREFIX=/usr"):format(root)
    output(".", build.make("install" .. variables))
    output(root, "touch usr/lib/libneap_other.so usr/share/lua/5.1/neap/layer/builtin/mine.lua")
    output(".", build.make("uninstall" .. variables))
    assert.equal("usr/lib/libneap_other.so\nusr/share/lua/5.1/neap/layer/builtin/mine.lua\n",
      output(root, "find usr ! -type d -o -path '*neap*' -empty | sort"))
  end)

  it("by luarocks make, into the tree of an ordinary user, has the module and command", function()
    -- The copy includes the object files, to save compiling them again.
    output(".", ("mkdir -p %s/neap/build && cp -a Makefile *.rockspec csrc lua stacks %s/neap && "
      .. "cp -a %s/obj %s/neap/build"):format(root, root, build.dir, root))
    write_file(root .. "/program.lua", PROGRAM)
    local user = "env -u MAKEFLAGS HOME=" .. root .. " USER=nobody "
    if output(".", "id -u") == "0\n" then
      output(root, "chown -R 65534:65534 .")
      user = build.unprivileged .. user
    end
    local luarocks = ("%sluarocks --lua-version 5.1 --tree %s/tree "):format(user, root)
    output(root .. "/neap", luarocks .. "make --deps-mode none") -- Downloads nothing.
    output(root, "rm -r neap")
    local expected = "hello from " .. root .. "/tree/share/lua/5.1/neap/init.lua"
    local paths = build.read "examples/guides/09-services.md":match "```sh\n(rocks%(%).-)```"
      :gsub("luarocks %-%-lua%-version 5%.1 ", luarocks)
    for _, command in ipairs { paths .. user .. "neap run", paths .. user .. "luajit" } do
      assert(output(root, command .. " program.lua"):find(expected, 1, true), command)
    end
    run_documented_spec(root, paths)
    output(root, "grep -q 'function nakack' tree/share/lua/5.1/neap/definitions.lua")
    output(root, luarocks .. "remove neap")
    assert.equal("", output(root, "find tree -path '*neap*' -type f"))
  end)
end)
