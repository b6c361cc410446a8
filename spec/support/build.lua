-- Paths of the build under test, and helpers to write scratch files and run commands.
--
--     local text, code = build.run(build.neap .. " run " .. build.write("x.lua", "print(1)"))
--
-- NEAP_LIB is the directory that contains neap/core.so; its parent is the build directory.
-- NEAP_SCRATCH names the scratch subdirectory, so that parallel test runs do not share files.

local build = {}

-- The neap command makes NEAP_LIB absolute. The path of the tree may contain spaces, whereas a path
-- within it needs no quoting.
local function relative(path)
  local tree = path:find "^/" and require("lfs").currentdir() .. "/" or "./"
  return path:sub(1, #tree) == tree and path:sub(#tree + 1) or path
end

build.lib = relative(os.getenv "NEAP_LIB" or "build/lib")
build.dir = (build.lib:gsub("/lib/?$", ""))
build.neap = build.dir .. "/neap"
build.scratch = build.dir .. "/" .. (os.getenv "NEAP_SCRATCH" or "spec")

--- The command of a C compiler whose output can be linked with the build under test.
build.cc = os.getenv "NEAP_SAN" and "gcc -fsanitize=address,undefined" or os.getenv "CC" or "cc"

--- Writes a file in the scratch directory, creating parent directories as needed.
---@return string path
function build.write(name, text)
  local path = build.scratch .. "/" .. name
  os.execute("mkdir -p " .. path:match "^(.*)/")
  local file = assert(io.open(path, "wb"))
  file:write(text)
  file:close()
  return path
end

--- Returns the contents of a file. Raises an error if it cannot be read.
function build.read(path)
  local file = assert(io.open(path, "rb"))
  local text = file:read "*a"
  file:close()
  return text
end

--- Returns `text` as one word of a shell command.
function build.quote(text) return "'" .. text:gsub("'", [['\'']]) .. "'" end

--- Removes the warning of a faulty LuaJIT from a program's output, which is then the same on all.
---@return string text
function build.without_luajit_warning(text)
  return (text:gsub("%f[^\n%z][^\n]*this LuaJIT miscompiles[^\n]*; install [^\n]*\n", ""))
end

local LIMIT = "prlimit --cpu=300:310" -- Not wall time, because a busy machine must not fail a spec.

--- Runs a shell command and waits for it to exit. In the command, the prefix `$LIMIT` ends a
--- program after five minutes of CPU time.
---@return string output stdout and stderr combined, without the warning of a faulty LuaJIT
---@return integer exit_code
function build.run(command)
  local pipe = assert(io.popen(("LIMIT='%s'; { %s\n} 2>&1; echo rc=$?"):format(LIMIT, command)))
  local text, code = pipe:read("*a"):match "^(.*)rc=(%d+)%s*$"
  pipe:close()
  return build.without_luajit_warning(text), tonumber(code)
end

--- Compiles C files and links them with the engine's objects, unless the result is up to date.
---@param name string of the result, in the build directory
---@param files string a shell pattern for the sources and their headers
---@param flags string further compiler options
---@return string path
function build.link(name, files, flags)
  local path = build.dir .. "/" .. name
  -- The list comes from the sources, because the build keeps the objects of files that are gone.
  local engine = ("base schema core config reliable wire channel debug"):gsub("%a+", "csrc/%0/*.c")
  local objects = build.run("echo " .. engine):gsub("csrc/(%S+)%.c\n?", build.dir .. "/obj/%1.o")
  local is_current = ("test -x %s && ! find %s %s -newer %s | grep -q .")
    :format(path, files, objects, path)
  local link = ("%s -std=c23 -D_GNU_SOURCE -O1 -g -Icsrc %s "
    .. "-o %s.new $(ls %s | grep c$) %s -lsodium -lm && mv %s.new %s")
    :format(build.cc, flags, path, files, objects, path, path)
  -- The lock is needed because specs run in parallel.
  local output, code = build.run(("env -u LD_PRELOAD flock %s.lock sh -c '%s || { %s; }'")
    :format(path, is_current, link))
  assert(code == 0, output)
  return path
end

--- Returns a shell command that runs a target such as "install" on the build under test, without
--- rebuilding it. The linker cache of the machine is left alone.
---@param arguments string the target and variables
function build.make(arguments)
  -- An inherited PREFIX, such as the /usr that perf exports, would install onto the machine.
  return ("env -u PREFIX LD_PRELOAD= make -s -o all BUILD=%s %s LDCONFIG=true %s"):format(build.dir,
    os.getenv "NEAP_SAN" and "SAN=1" or "", arguments)
end

--- A prefix for a shell command by which root runs it as the user nobody. A change of user would
--- otherwise clear the signal that ends the command when its parent dies.
build.unprivileged = "setpriv --reuid=65534 --regid=65534 --clear-groups --pdeathsig keep "

--- Creates an empty temporary directory, which the caller removes. It is outside the source tree,
--- because the path of the tree may contain spaces or be too long for a Unix socket.
---@return string path an absolute path that needs no quoting in a shell command
function build.temp_dir()
  local path = os.tmpname()
  assert(os.remove(path))
  assert(require("lfs").mkdir(path))
  return path
end

--- Writes Lua source to a scratch file and runs it in a new process with this process's module
--- paths and JIT mode. Returns the same values as build.run.
function build.script(name, text)
  local path = build.write(name, ("package.path, package.cpath = %q, %q\n%s"):format(package.path,
    package.cpath, text))
  return build.run(("luajit %s %s"):format(jit.status() and "" or "-joff", path))
end

return build
