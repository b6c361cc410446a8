-- install: what `make install` puts into a folder is all that a newcomer needs: the command, a
-- layer of one's own in Lua with its spec, and one in C with its Makefile.

local build = require "support.build"

local function has(text, pattern)
  assert(text:find(pattern), ("no %q in:\n%s"):format(pattern, text))
end

describe("make install", function()
  local pwd = build.run("pwd"):match "%S+"
  local here = (build.scratch:match "^/" and "" or pwd .. "/") .. build.scratch .. "/install"
  local prefix = here .. "/usr"

  -- Installs below DESTDIR, as who makes packages does, and moves it to where it belongs.
  setup(function()
    local text, code = build.run(("rm -rf %s && LD_PRELOAD= make -s -o all install BUILD=%s "
      .. "%s DESTDIR=%s/dest PREFIX=%s && mv %s/dest%s %s"):format(here, build.dir,
      os.getenv "NEAP_SAN" and "SAN=1" or "", here, prefix, here, prefix, prefix))
    assert(code == 0, text)
  end)

  -- A command line that knows nothing of this tree.
  local function run(folder, command)
    return build.run(("cd %s && unset NEAP_LIB NEAP_ROOT LUA_PATH LUA_CPATH && %s"):format(folder,
      command))
  end

  it("has all that a layer in C needs", function()
    local text, code = run(here, ("cp -r %s/examples/11-plugin . && cd 11-plugin && "
      .. "LD_PRELOAD= PKG_CONFIG_PATH=%s/lib/pkgconfig make -s CFLAGS='-std=c11 -Wall -Wextra "
      .. "-Wshadow -Wconversion -Werror -O1'"):format(pwd, prefix))
    assert(code == 0, text)
    text, code = run("/", ("%s/bin/neap run %s/11-plugin/main.lua"):format(prefix, here))
    assert(code == 0, text)
    has(text, "3000.0  o%-+>.*transit sent=3000000000, 6 B")
    has(text, "most +40ms  How long the slowest took so far.")
  end)

  it("has all that the layer in csrc/README.md needs", function()
    local file = assert(io.open "csrc/README.md")
    local page = file:read "*a"
    file:close()
    local block = page:match "```c\n(.-)\n```"
    build.write("install/last/last.c", block .. "\n")
    build.write("install/last/s.lua", "return stack 's' { 'S.', last {}, udp {} }\n")
    local command = page:match "\n`(cc %-O2[^`]*)`"
    local text, code = run(here .. "/last",
      ("export LD_PRELOAD= PKG_CONFIG_PATH=%s/lib/pkgconfig; %s"):format(prefix, command))
    assert(code == 0, text)
    text, code = run("/", ("%s/bin/neap show %s/last/s.lua"):format(prefix, here))
    assert(code == 0, text)
    has(text, "last")
  end)

  it("writes a layer in Lua that runs from any folder, and so does its spec", function()
    local text, code = run(here, ("%s/bin/neap new layer fresh"):format(prefix))
    assert(code == 0, text)
    text, code = run("/", ("timeout 60 %s/bin/neap run %s/fresh_spec.lua"):format(prefix, here))
    assert(code == 0, text)
    has(text, "1 success / 0 failures")
    text, code = run("/", ("printf '%%s\\n' 'run \"3s\"' 'ann:send \"x\"' 'run \"1s\"' "
      .. "'bob.fresh.seen > 10' | %s/bin/neap repl %s/fresh_stack.lua"):format(prefix, here))
    assert(code == 0, text)
    has(text, "true")
  end)
end)
