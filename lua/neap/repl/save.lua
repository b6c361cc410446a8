-- Saves the input of a simulated REPL session as a Lua script or a busted spec (see script.lua).
--
-- The script is run in a new session before it is written. If that does not reproduce the hash, for
-- example because a chunk was interrupted, the file embeds the recording of the run instead.

local Record = require "neap.runtime.recorder"
local aliases = require "neap.base.aliases"
local fs = require "neap.base.fs"
local keys = require "neap.base.keys"
local errors = require "neap.base.errors"
local quantity = require "neap.base.quantity"

local save = {}

-- ---- running ------------------------------------------------------------------------------------

-- Runs f in a coroutine of the session's world, with what it asks for, until it ends or waits.
-- `serve`: does a request.  What it raised, or nil.
local function follow(self, f, serve)
  local failed
  local co = coroutine.create(function()
    local ok, problem = xpcall(f, errors.traceback)
    if not ok then failed = problem end
  end)
  local function resume()
    local outer = self.served
    self.served = co
    self.world:resume(co)
    self.served = outer
  end
  resume()
  while self.request do
    local request = self.request
    self.request = nil
    local ok, problem = pcall(serve, request)
    self.failure = not ok and problem or nil
    resume()
  end
  return failed, coroutine.status(co) == "dead"
end

local function call(f) f() end

-- The session, whose sim is open, when f has been done.
function save.execute(self, f)
  local words = {}
  function words.try(g) pcall(g) end
  function words.meanwhile(g)
    local _, over = follow(self, g, self.ask)
    if not over then self.ask(self.still) end
  end
  setfenv(f, setmetatable(words, { __newindex = self.env, __index = function(_, name)
    self.names() -- Who has joined since.
    return self.env[name]
  end }))
  local failed, over = follow(self, f, call)
  if failed then error(failed, 0) end
  if not over then errors.raise "a part of it waits: write meanwhile(function() ... end)" end
  return self
end

-- ---- writing ------------------------------------------------------------------------------------

-- Nothing comes of doing these again.
local LEFT_OUT = keys.set { "help", "examples", "record", "save", "quit", "exit", "mute", "full" }

-- Each line further in, unless a line may be part of a string.
local function indented(text)
  if text:find "%[=*%[" or text:find "\\\n" then return text end
  return "  " .. text:gsub("\n", "\n  ")
end

local function wrapped(before, text, after)
  return ("%s\n%s\n%s"):format(before, indented(text), after)
end

-- A chunk as a part of a function; nil when it cannot be done again, "" when it need not.
local function part(chunk)
  local text, how = chunk.text:match "^%s*(.-)[%s;]*$", chunk.how
  if text == "" then return "" end
  if LEFT_OUT[aliases.resolve(aliases.repl_commands, text:match "^%a+")] then return "" end
  if how == "stopped" then return nil end
  local statement = loadstring(text)
  if not statement and text:match "^[%w_.]+$" then return "" end -- It only looked.
  if not statement then text = "local _ = " .. text end
  if how == "failed" then return wrapped("try(function()", text, "end)") end
  if how == "waits" then return wrapped("meanwhile(function()", text, "end)") end
  if text:find "%f[%w]return%f[%W]" then
    return wrapped("do local _ = (function()", text, "end)() end")
  end
  if text:find "%f[%w]local%f[%W]" or text:find "%-%-" then return wrapped("do", text, "end") end
  return (text:match "^%(" and "; " or "") .. text
end

-- The body of the function; nil when a chunk cannot be done again.
local function body_of(chunks)
  local parts = {}
  for _, chunk in ipairs(chunks) do
    local text = part(chunk)
    if not text then return nil end
    if text ~= "" then parts[#parts + 1] = text end
  end
  return table.concat(parts, "\n")
end

-- Does it come to the same end?
local function proven(log, body, hash)
  local f = loadstring(body)
  if not f then return false end
  local ok, self = pcall(save.execute, log.new_session(log.options), f)
  if not ok then return false end
  local same = self.sim:hash() == hash
  self.sim:close()
  return same
end

local BY_HAND = [[
local script = require "neap.repl.script"

%s script.run(%s, function()
%s
end)
]]

local KEPT = [[
local replay = require "neap.sim.replay"

%s replay.play [%s[
%s]%s]
]]

local LUA = [[
-- Saved at the prompt of neap, %s: neap run FILE does it again.

%s
assert(session.sim:hash() == %q, "it comes out otherwise")
session.sim:close()
]]

local SPEC = [[
-- Saved at the prompt of neap, %s: a spec for busted, also for neap run FILE.

require "busted.runner" ()
%s
describe("a session at the prompt", function()
  it("comes out as it did", function()
    local its = again()
    assert.equal(%q, its.sim:hash())
    assert.same({}, its.sim:violations())
    its.sim:close()
  end)
end)
]]

-- In brackets that do not end inside of it.
local function kept_text(name, text)
  local level = "=="
  while text:find("]" .. level .. "]", 1, true) do level = level .. "=" end
  return KEPT:format(name, level, text, level)
end

-- Writes the session into a file; the way it is done again: "typed" or "kept".
function save.write(self, path)
  local is_spec = path:match "_spec%.lua$" ~= nil
  local hash, log = self.sim:hash(), self.script
  local body = log and body_of(log.chunks)
  local way = body and proven(log, body, hash) and "typed" or "kept"
  local function told(name)
    if way == "kept" then return kept_text(name, self.world.recorder:contents()) end
    return BY_HAND:format(name, Record.text(log.options), indented(body))
  end
  local text
  local when = ("seed %d, at %s"):format(self.sim.seed,
    tostring(quantity.time(self.sim:now())))
  if is_spec then
    local head, rest = told("return"):match "^(local [^\n]+\n)\n(.-)\n$"
    local again = ("%s\nlocal function again()\n%s\nend\n"):format(head, indented(rest))
    text = SPEC:format(when, again, hash)
  else
    text = LUA:format(when, told "local session =", hash)
  end
  local ok, problem = fs.write_file(path, text)
  if not ok then errors.raise("the session cannot be saved: %s", problem) end
  return way
end

return save
