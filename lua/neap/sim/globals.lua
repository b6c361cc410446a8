-- Creates the global variables of a simulated program (program.lua).
--
-- All programs of a simulation run in one Lua state, but must behave like separate processes. Each
-- therefore gets its own globals, and its own copy of the standard library, in which time, random
-- numbers and standard output are simulated. It also loads its own copies of Lua modules. Neap's
-- modules and modules written in C are shared, and so are `pairs` and `next` (order.lua).

local Random = require "neap.sim.random"
local errors = require "neap.base.errors"
local ffi = require "ffi"
local fs = require "neap.base.fs"
local keys = require "neap.base.keys"

local SHARED = { "_VERSION", "assert", "collectgarbage", "error", "gcinfo", "getmetatable",
  "ipairs", "newproxy", "next", "pairs", "pcall", "rawequal", "rawget", "rawlen", "rawset",
  "select", "setfenv", "setmetatable", "tonumber", "tostring", "type", "unpack", "xpcall" }
local LIBRARIES = { "bit", "coroutine", "debug", "ffi", "io", "jit", "math", "os", "package",
  "string", "table" }
local START_TIME = 1735689600 -- The result of os.time when a simulation starts: 2025-01-01, UTC.
local RANDOM_RANGE = 2 ^ 31 - 1 -- The number of states of a neap.Random.

-- The entry in package.loaded of a module that is running or has raised an error. As in LuaJIT, a
-- program clears the entry to try again.
local LOADING = newproxy()

local function refused(call, reason)
  return function() errors.raise("%s cannot be simulated: %s", call, reason) end
end

-- ---- Modules ------------------------------------------------------------------------------------

-- Compiles a Lua module for a program. Returns nil if the module is shared or missing.
local function search_files(env, name)
  if name:match "^[^.]*" == "neap" or package.preload[name] then return nil end
  local path = package.searchpath(name, env.package.path)
  if path then
    local chunk, problem = env.loadfile(path)
    return chunk or error(fs.encoding_error(path) or problem, 0)
  end
  for _, search in ipairs(package.loaders) do -- A custom loader may search other directories.
    local chunk = search(name)
    local is_file = type(chunk) == "function" and debug.getinfo(chunk, "S").what == "main"
    if is_file then return setfenv(chunk, env) end
  end
end

-- All programs share the FFI's C types, and LuaJIT refuses to define a type twice. A program's
-- ffi.cdef therefore skips a text that any program has already declared with the same arguments.
local is_declared = {}

local function declare_once(text, ...)
  local parts = { tostring(text) }
  for _, value in ipairs { ... } do
    local part = tostring(type(value) == "cdata" and ffi.typeof(value) or value)
    -- An anonymous type is shown with a number, which differs between the programs.
    table.insert(parts, (part:gsub("(%l) %d+", "%1")))
  end
  local declaration = table.concat(parts, "\0")
  if not is_declared[declaration] then ffi.cdef(text, ...) end
  is_declared[declaration] = true
end

local function set_metatype(...)
  local ok, result = pcall(ffi.metatype, ...)
  return ok and result or errors.raise("ffi.metatype: %s; simulated processes share named C types, "
    .. "so pass an anonymous struct from ffi.typeof", result)
end

-- A program may add a function to its copy of `string`, and call it as s:name(). All strings share
-- one metatable, so Lua looks for that method in the real `string` table. This function is the
-- __index of that table, and continues the search in the `string` of the calling function.
local function find_string_method(_, name)
  local library = rawget(getfenv(2), "string")
  if type(library) == "table" then return rawget(library, name) end
end

local function add_modules(env, script)
  local loaded = { _G = env }
  for _, name in ipairs(LIBRARIES) do
    -- The real library may gain functions later, as from require "table.new"; hence the __index.
    loaded[name] = setmetatable(keys.copy(require(name)), { __index = require(name) })
    if name ~= "ffi" then env[name] = loaded[name] end
  end
  if not getmetatable(string) then setmetatable(string, { __index = find_string_method }) end
  loaded.ffi.cdef, loaded.ffi.metatype = declare_once, set_metatype
  env.package.loaded = loaded
  env.package.path = package.path .. ";" .. script:gsub("[^/]*$", "?.lua", 1)
  env.package.preload = { luv = refused("luv", "it uses the real clock and network") }
  env.package.loaders = {
    function(name) return env.package.preload[name] end,
    function(name) return search_files(env, name) end,
  }
  function env.load(code, name, mode, other) return load(code, name, mode, other or env) end
  env.loadstring = env.load
  function env.loadfile(path, mode, other) return loadfile(path, mode, other or env) end
  function env.dofile(path) return assert(env.loadfile(path))() end
  function env.require(name)
    if rawequal(loaded[name], LOADING) then
      errors.raise("loop or previous error loading module '%s'", name)
    end
    if loaded[name] then return loaded[name] end
    local chunk
    for _, search in ipairs(env.package.loaders) do
      if type(chunk) ~= "function" then chunk = search(name) end
    end
    if type(chunk) ~= "function" then return require(name) end
    loaded[name] = LOADING
    local module = chunk(name)
    if module ~= nil then loaded[name] = module end
    if rawequal(loaded[name], LOADING) then loaded[name] = true end
    return loaded[name]
  end
end

-- ---- Input and output ---------------------------------------------------------------------------

local function add_io(env, program)
  local terminal = {}
  function terminal:write(...)
    local values = { ... }
    for index = 1, select("#", ...) do
      local value, kind = values[index], type(values[index])
      local is_buffer = kind == "userdata" and getmetatable(value) == "buffer"
      if kind ~= "string" and kind ~= "number" and not is_buffer then
        errors.raise("bad argument #%d to 'write' (string expected, got %s)", index, kind)
      end
      program:write(tostring(value))
    end
    return self
  end
  function terminal.flush() return true end
  terminal.setvbuf, terminal.close = terminal.flush, terminal.flush
  env.print = function(...)
    local parts = {}
    for index = 1, select("#", ...) do parts[index] = tostring((select(index, ...))) end
    terminal:write(table.concat(parts, "\t"), "\n")
  end
  local no_input = "a simulated process has no standard input"
  env.io.stdout, env.io.stderr = terminal, terminal
  env.io.stdin = setmetatable({}, { __index = refused("io.stdin", no_input) })
  env.io.read, env.io.input = refused("io.read", no_input), refused("io.input", no_input)
  function env.io.lines(path, ...)
    if not path then refused("io.lines()", no_input)() end
    return io.lines(path, ...)
  end
  env.io.output = refused("io.output", "use io.stdout, or a file from io.open")
  function env.io.write(...) return terminal:write(...) end
  function env.io.close(file) return (file or terminal):close() end
end

-- ---- Time and randomness ------------------------------------------------------------------------

local function add_time(env, process)
  local function now() return START_TIME + math.floor(process:now() / 1e9) end
  local started = process:now()
  function env.os.clock() return (process:now() - started) / 1e9 end
  function env.os.time(date) return date and os.time(date) or now() end
  function env.os.date(format, time) return os.date(format, time or now()) end
end

local function add_random(env, process)
  local seed = (process.world.seed + process.world:now()) % RANDOM_RANGE
  for byte in process.name:gmatch "." do seed = (seed * 257 + byte:byte()) % RANDOM_RANGE end
  local random = Random.new(seed)
  function env.math.randomseed(number) random = Random.new(math.floor(number) % RANDOM_RANGE) end
  function env.math.random(low, high)
    local fraction = random:below(RANDOM_RANGE) / RANDOM_RANGE
    if not low then return fraction end
    if not high then low, high = 1, low end
    return low + math.floor(fraction * (high - low + 1))
  end
end

--- Creates the globals of a program.
---@param program Program
---@param arg table the value of `arg`, with the path of the program at index 0
---@return table globals
return function(program, arg)
  local env = { arg = arg }
  env._G = env
  for _, name in ipairs(SHARED) do env[name] = rawget(_G, name) end
  env.module = refused("module", "it sets the globals of all processes; return a table instead")
  function env.getfenv(f)
    if f == 0 then return env end
    return getfenv(f) -- A tail call, so that levels count from the caller.
  end
  add_modules(env, arg[0])
  function env.os.exit(status) program:exit(status) end
  add_io(env, program)
  add_time(env, program.process)
  add_random(env, program.process)
  return env
end
