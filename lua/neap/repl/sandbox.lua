-- sandbox: what a chunk at the prompt sees of Lua's libraries.
--
-- Copies, so that what is assigned to them harms nobody but the one who typed it.  What would end
-- the process, take its input or the hook that stops a loop is answered instead; what is loaded
-- from text is not compiled, so that ^C stops it too.
--
-- A prompt that only reads sees less: nothing that reaches files, other programs or the inside of
-- the machine.

local api = require "neap.api"
local core = require "neap.core"
local errors = require "neap.base.errors"

local COPIED = { "string", "table", "math", "bit", "coroutine", "os", "io", "debug" }
local READABLE = { "string", "table", "math", "bit", "coroutine" }
local PLAIN = { "assert", "error", "ipairs", "next", "pairs", "pcall", "rawequal", "rawget",
  "select", "tonumber", "tostring", "type", "unpack", "xpcall", "setmetatable", "rawset",
  "_VERSION" }

local function copy_of(library)
  local copy = {}
  for key, value in next, library do copy[key] = value end -- any order: copied
  return copy
end

local function refused(why) return function() errors.raise("%s", why) end end

-- ---- code from text -----------------------------------------------------------------------------

local function uncompiled(chunk, ...)
  if type(chunk) == "function" then jit.off(chunk, true) end
  return chunk, ...
end

local function loaders(words, env)
  -- Code that has the name of a file of Neap's would count as Neap's own: nothing would stop it.
  function words.load(code, name, _, e)
    name = type(name) == "string" and name:gsub("^@", "=") or name
    return uncompiled(load(code, name, "t", e or env()))
  end
  words.loadstring = words.load
  function words.loadfile(path, _, e) return uncompiled(loadfile(path, "t", e or env())) end
  function words.dofile(path) return assert(words.loadfile(path))() end
end

-- ---- libraries ----------------------------------------------------------------------------------

local INPUT = "the prompt itself reads the input"

-- Those of the user are given as they are, of all others copies.
local function metatables(words)
  local theirs = setmetatable({}, { __mode = "k" })
  function words.setmetatable(t, meta)
    if type(meta) == "table" then theirs[meta] = true end
    return setmetatable(t, meta)
  end
  function words.getmetatable(value)
    if type(value) == "string" then return { __index = words.string } end
    local meta = getmetatable(value)
    return type(meta) == "table" and not theirs[meta] and copy_of(meta) or meta
  end
end

local LOOKING = { getinfo = true, getlocal = true, getupvalue = true, traceback = true,
  gethook = true }

local function is_ours(f)
  local source = debug.getinfo(f, "S").source
  return source:sub(1, 1) ~= "=" and (source:sub(1, #errors.source_prefix) == errors.source_prefix)
    or debug.getinfo(f, "S").what == "C"
end

local function mend(words, session)
  local exit = "this would end the process: quit() ends the prompt"
  words.os.exit = refused(exit)
  words.io.read, words.io.stdin = refused(INPUT), nil
  function words.io.lines(path, ...)
    if path == nil then errors.raise(INPUT) end
    return io.lines(path, ...)
  end
  function words.io.write(...) session.write(...) end
  words.newproxy = refused "a finalizer cannot be stopped"
  for name in next, debug do -- any order: each for itself
    if not LOOKING[name] then
      words.debug[name] = refused(("debug.%s would take the prompt apart"):format(name))
    end
  end
  metatables(words)
  words.debug.getmetatable = words.getmetatable
  function words.setfenv(f, env)
    if type(f) == "number" then return setfenv(f > 0 and f + 1 or f, env) end
    if type(f) == "function" and is_ours(f) then errors.raise("this function is Neap's own") end
    return setfenv(f, env)
  end
  function words.require(name)
    local copied = words[name]
    if type(copied) == "table" and _G[name] == package.loaded[name] then return copied end
    return require(name)
  end
end

-- A handler runs where the error is raised: for the hook that stops a loop, inside of that hook.
local function handled(words)
  function words.xpcall(f, handler, ...)
    return xpcall(f, function(problem)
      if core.guard_interrupted() then return problem end
      return handler(problem)
    end, ...)
  end
end

-- What a chunk with a limit spawns has it, too.
local function spawning(words, session)
  local world = session.world
  if not world or session.limit == 0 then return end
  function words.neap.spawn(f, ...)
    if type(f) ~= "function" then errors.raise("spawn takes a function") end
    session.watch(world:spawn(f, nil, ...))
  end
end

-- print, and io.write, which collects until a line is whole.
local function printing(words, session)
  local rest = ""
  function words.print(...)
    local parts = {}
    for index = 1, select("#", ...) do parts[index] = tostring((select(index, ...))) end
    session.print(rest .. table.concat(parts, "\t"))
    rest = ""
  end
  function session.flush()
    if rest ~= "" then session.write "\n" end
  end
  function session.write(...)
    rest = rest .. table.concat { ... }
    local lines, last = rest:match "^(.*)\n([^\n]*)$"
    if not lines and #rest < 8000 then return end
    session.print(lines or rest)
    rest = last or ""
  end
end

-- The words of a session to begin with.
return function(session)
  local words = {}
  for _, name in ipairs(session.reading and READABLE or COPIED) do
    words[name] = copy_of(_G[name])
  end
  for _, name in ipairs(PLAIN) do words[name] = _G[name] end
  printing(words, session)
  handled(words)
  loaders(words, function() return session.env end)
  if session.reading then
    words.os = { clock = os.clock, date = os.date, time = os.time }
    words.dofile, words.loadfile = nil, nil
    words.getmetatable = function() return nil end
  else
    words.neap = copy_of(api)
    spawning(words, session)
    mend(words, session)
  end
  return words
end
