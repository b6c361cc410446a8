-- The Lua standard library as REPL input sees it.
--
-- Library tables are copies, so assigning to them does not affect the application. Functions that
-- would exit the process, consume the REPL's input or remove the interrupt hook raise an error.
-- Loaded code is excluded from JIT compilation so that Ctrl-C can interrupt it.
--
-- A read-only session also has no access to files, subprocesses, `require` or the debug library.
--
-- All this protects against accidents, not against hostile input: the client chooses the mode, and
-- a writable session can load the FFI.

local api = require "neap.api"
local core = require "neap.core"
local errors = require "neap.base.errors"
local keys = require "neap.base.keys"
local readonly = require "neap.repl.readonly"
local show = require "neap.repl.show"

local LIBRARIES = { "string", "table", "math", "bit", "coroutine", "os", "io", "debug" }
local READONLY_LIBRARIES = { "string", "table", "math", "bit", "coroutine" }
local BASE_FUNCTIONS = { "error", "ipairs", "next", "pairs", "pcall", "rawequal",
  "rawget", "select", "tonumber", "tostring", "type", "unpack", "xpcall", "setmetatable",
  "rawset", "_VERSION" }

local function refused(message) return function() errors.raise("%s", message) end end

-- ---- Loading code -------------------------------------------------------------------------------

local function without_jit(chunk, ...)
  if type(chunk) == "function" then jit.off(chunk, true) end
  return chunk, ...
end

local function add_loaders(lib, env)
  -- The guard recognizes the code of a session by the metatable of its environment.
  local function own(e)
    return e and setmetatable({}, { __index = e, __newindex = e, is_repl_environment = true })
      or env()
  end
  function lib.load(code, name, _, e) return without_jit(load(code, name, "t", own(e))) end
  lib.loadstring = lib.load
  function lib.setfenv(f, e)
    local is_level = type(f) == "number" and f > 0
    return (setfenv(is_level and f + 1 or f, f == 0 and e or own(e)))
  end
  function lib.loadfile(path, _, e) return without_jit(loadfile(path, "t", own(e))) end
  function lib.dofile(path) return assert(lib.loadfile(path))() end
end

-- ---- Library replacements -----------------------------------------------------------------------

local STDIN_ERROR = "cannot read standard input: the REPL is using it"

local function restrict(lib, session)
  lib.os.exit = refused "os.exit is disabled in the REPL; use quit() to leave"
  lib.io.read, lib.io.stdin = refused(STDIN_ERROR), nil
  function lib.io.lines(path, ...)
    if path == nil then errors.raise(STDIN_ERROR) end
    return io.lines(path, ...)
  end
  function lib.io.write(...) session.write(...) end
  lib.debug.debug = refused(STDIN_ERROR)
  lib.debug.sethook = refused "debug.sethook is disabled in the REPL: Ctrl-C needs the hook"
  lib.newproxy = refused "newproxy is disabled in the REPL: a finalizer's error can end the process"
  function lib.require(name)
    if name == "neap" then return lib.neap end
    local is_copied = type(lib[name]) == "table" and _G[name] == package.loaded[name]
    return is_copied and lib[name] or require(name)
  end
end

-- Makes xpcall skip the user's error handler after an interrupt. The handler would run inside the
-- debug hook, where it could not be interrupted.
local function guard_xpcall(lib)
  function lib.xpcall(f, handler, ...)
    return xpcall(f, function(err)
      if core.guard_interrupted() then return err end
      return handler(err)
    end, ...)
  end
end

-- Applies the session's time limit to coroutines started with neap.spawn, and keeps their errors
-- from the application.
local function guard_spawn(lib, session)
  local world = session.world
  if not world or session.sim and session.limit == 0 then return end
  function lib.neap.spawn(f, ...)
    if type(f) ~= "function" then errors.raise("spawn: expected a function, got %s", type(f)) end
    local function report(_, traceback) session.report_error(traceback) end
    session.guard_coroutine(world:spawn(f, report, ...))
  end
end

-- io.write buffers an incomplete line until it has this many bytes, and then prints it anyway.
local MAX_PARTIAL_LINE = 8000

-- Defines print, session.write (a line-buffered io.write) and session.end_line.
local function add_output(lib, session)
  local partial = ""
  function lib.print(...)
    local parts = {}
    for index = 1, select("#", ...) do parts[index] = show.printed((select(index, ...))) end
    session.print(partial .. table.concat(parts, "\t"))
    partial = ""
  end
  function session.end_line()
    if partial ~= "" then session.write "\n" end
  end
  function session.write(...)
    local ok, text = pcall(table.concat, { ... })
    if not ok then errors.raise "io.write: expected strings and numbers; print shows any value" end
    partial = partial .. text
    local lines, last = partial:match "^(.*)\n([^\n]*)$"
    if not lines and #partial < MAX_PARTIAL_LINE then return end
    session.print(lines or partial)
    partial = last or ""
  end
end

--- Builds the standard library for a session, and adds `write` and `flush` to the session.
---@param session ReplSession
---@return table builtins global functions and libraries by name
return function(session)
  local lib = {}
  for _, name in ipairs(session.readonly and READONLY_LIBRARIES or LIBRARIES) do
    lib[name] = keys.copy(_G[name])
  end
  for _, name in ipairs(BASE_FUNCTIONS) do lib[name] = _G[name] end
  -- The standard assert would show only the code of a failure, without its detail.
  function lib.assert(...)
    local _, code, detail = ...
    return (type(code) == "string" and detail ~= nil and api.assert or assert)(...)
  end
  -- All strings of the process share one metatable, and Lua programmers like to extend it.
  function lib.getmetatable(value)
    if type(value) == "string" then return { __index = lib.string } end
    return not session.readonly and getmetatable(value) or nil
  end
  add_output(lib, session)
  guard_xpcall(lib)
  add_loaders(lib, function() return session.env end)
  if session.readonly then
    lib.os = { clock = os.clock, date = os.date, time = os.time }
    lib.dofile, lib.loadfile, lib.setfenv = nil, nil, nil
    lib.neap = setmetatable({ now = api.now, sleep = api.sleep }, { __index = function(_, name)
      readonly.refuse("neap." .. tostring(name))
    end })
  else
    lib.neap = setmetatable(keys.copy(api), getmetatable(api))
    guard_spawn(lib, session)
    restrict(lib, session)
  end
  return lib
end
