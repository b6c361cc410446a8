-- Paths of the build under test, and helpers to write scratch files and run commands.
--
--     local text, code = build.run(build.neap .. " run " .. build.write("x.lua", "print(1)"))
--
-- NEAP_LIB is the directory that contains neap/core.so; its parent is the build directory.
-- NEAP_SCRATCH names the scratch subdirectory, so that parallel test runs do not share files.

local build = {}

build.lib = ((os.getenv "NEAP_LIB" or "build/lib"):gsub("^%./", ""))
build.dir = (build.lib:gsub("/lib/?$", ""))
build.neap = build.dir .. "/neap"
build.scratch = build.dir .. "/" .. (os.getenv "NEAP_SCRATCH" or "spec")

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

--- Removes the warning of a faulty LuaJIT from a program's output, which is then the same on all.
---@return string text
function build.without_luajit_warning(text)
  return (text:gsub("%f[^\n%z][^\n]*this LuaJIT miscompiles[^\n]*; install [^\n]*\n", ""))
end

--- Runs a shell command and waits for it to exit.
---@return string output stdout and stderr combined, without the warning of a faulty LuaJIT
---@return integer exit_code
function build.run(command)
  local pipe = assert(io.popen(("{ %s\n} 2>&1; echo rc=$?"):format(command)))
  local text, code = pipe:read("*a"):match "^(.*)rc=(%d+)%s*$"
  pipe:close()
  return build.without_luajit_warning(text), tonumber(code)
end

--- Returns a shell command that runs a target such as "install" on the build under test, without
--- rebuilding it. The linker cache of the machine is left alone.
---@param arguments string the target and variables
function build.make(arguments)
  return ("LD_PRELOAD= make -s -o all BUILD=%s %s LDCONFIG=true %s"):format(build.dir,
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
