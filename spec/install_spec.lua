-- Checks that an installed Neap works without the source tree: the command, Lua layers and their
-- specs, and C plug-ins built with pkg-config.

local build = require "support.build"

local function assert_matches(text, pattern)
  assert(text:find(pattern), ("expected %q in the output:\n%s"):format(pattern, text))
end

describe("make install", function()
  local pwd = require("lfs").currentdir()
  local root, prefix

  -- Stage the files under DESTDIR and then move them to the prefix, as a package manager would.
  setup(function()
    root = build.temp_dir()
    prefix = root .. "/usr"
    local text, code = build.run(("LD_PRELOAD= make -s -o all install BUILD=%s "
      .. "%s DESTDIR=%s/dest PREFIX=%s && mv %s/dest%s %s"):format(build.dir,
      os.getenv "NEAP_SAN" and "SAN=1" or "", root, prefix, root, prefix, prefix))
    assert(code == 0, text)
  end)
  teardown(function() build.run("rm -rf " .. root) end)

  -- Runs a command without the environment variables that point into the source tree.
  local function run(dir, command)
    return build.run(("cd %s && unset NEAP_LIB NEAP_ROOT LUA_PATH LUA_CPATH && %s"):format(dir,
      command))
  end

  it("builds and loads the example plug-ins", function()
    local text, code = run(root, ("cp -r '%s'/examples/11-plugin . && cd 11-plugin && "
      .. "LD_PRELOAD= PKG_CONFIG_PATH=%s/lib/pkgconfig make -s CFLAGS='-std=c11 -Wall -Wextra "
      .. "-Wshadow -Wconversion -Werror -O1'"):format(pwd, prefix))
    assert(code == 0, text)
    text, code = run("/", ("%s/bin/neap run %s/11-plugin/main.lua"):format(prefix, root))
    assert(code == 0, text)
    assert_matches(text, "3000.0  o%-+>.*transit sent=3000000000, 6 B")
    assert_matches(text, "max +40ms  Highest latency measured%.")

    text, code = run("/", ("%s/bin/neap run %s/11-plugin/template_test.lua"):format(prefix, root))
    assert(code == 0, text)
    assert_matches(text, "template: ok")
  end)

  it("builds and loads the plug-in shown in csrc/README.md", function()
    local file = assert(io.open "csrc/README.md")
    local page = file:read "*a"
    file:close()
    local block = page:match "```c\n(.-)\n```"
    build.write("install/last/last.c", block .. "\n")
    build.write("install/last/s.lua", "return stack 's' { 'S.', last {}, udp {} }\n")
    build.run(("cp -r %s/install/last %s"):format(build.scratch, root))
    local command = page:match "\n[ `]*(cc %-O2[^`\n]*)"
    local text, code = run(root .. "/last",
      ("export LD_PRELOAD= PKG_CONFIG_PATH=%s/lib/pkgconfig; %s"):format(prefix, command))
    assert(code == 0, text)
    text, code = run("/", ("%s/bin/neap show %s/last/s.lua"):format(prefix, root))
    assert(code == 0, text)
    assert_matches(text, "last")
  end)

  it("generates a Lua layer, stack and spec that run from any directory", function()
    local text, code = run(root, ("%s/bin/neap new layer fresh"):format(prefix))
    assert(code == 0, text)
    text, code = run("/", ("timeout 60 %s/bin/neap run %s/fresh_spec.lua"):format(prefix, root))
    assert(code == 0, text)
    assert_matches(text, "1 success / 0 failures")
    text, code = run("/", ("printf '%%s\\n' 'run \"3s\"' 'ann:send \"x\"' 'run \"1s\"' "
      .. "'bob.fresh.seen > 10' | %s/bin/neap repl %s/fresh_stack.lua"):format(prefix, root))
    assert(code == 0, text)
    assert_matches(text, "true")
  end)
end)
