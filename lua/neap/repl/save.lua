-- Saves the input of a simulated REPL session as a Lua script or a busted spec (see script.lua).
--
-- The script is verified in a new session before it is written. If the simulation then ends with a
-- different hash, for example because an input was interrupted, the file embeds the recording of
-- the simulation instead.

local Recorder = require "neap.runtime.recorder"
local errors = require "neap.base.errors"
local fs = require "neap.base.fs"
local keys = require "neap.base.keys"
local quantity = require "neap.base.quantity"

local save = {}

-- ---- Running a saved script ---------------------------------------------------------------------

-- Runs the script f in a coroutine until f finishes or blocks. Simulated time cannot advance inside
-- a coroutine, so each function that f passes to session.drive is handed to `serve`, outside the
-- coroutine. Returns the error that f raised (or nil), and whether f finished.
local function run_coroutine(self, f, serve)
  local failure
  local co = coroutine.create(function()
    local ok, err = xpcall(f, errors.traceback)
    if not ok then failure = err end
  end)
  local function resume()
    local outer = self.active_chunk
    self.active_chunk = co
    self.world:resume(co)
    self.active_chunk = outer
  end
  resume()
  while self.request do
    local request = self.request
    self.request = nil
    local ok, err = pcall(serve, request)
    self.request_error = not ok and err or nil
    resume()
  end
  return failure, coroutine.status(co) == "dead"
end

local function call(f) f() end

--- Runs a saved script in a session. Raises an error if the script fails or remains suspended.
---@param self ReplSession
---@param f function The compiled script. It sees the session's globals and two helpers: `try(g)`
---  calls g and ignores its errors, and `meanwhile(g)` starts g without waiting for it to finish.
---@return ReplSession self with its simulation still open
function save.execute(self, f)
  local helpers = {}
  function helpers.try(g) pcall(g) end
  function helpers.meanwhile(g)
    local _, finished = run_coroutine(self, g, self.drive)
    if not finished then self.drive(self.run_due) end
  end
  setfenv(f, setmetatable(helpers, { __newindex = self.env, __index = function(_, name)
    self.names() -- Refreshes the member list, because the script may have called join().
    return self.env[name]
  end }))
  local failure, finished = run_coroutine(self, f, call)
  if failure then error(failure, 0) end
  if not finished then
    errors.raise "script.run: a call is blocked; wrap it in meanwhile(function() ... end)"
  end
  return self
end

-- ---- Generating a script ------------------------------------------------------------------------

-- Commands that do not affect the simulation and are left out of the script.
local LEFT_OUT = keys.set { "help", "examples", "record", "save", "quit", "exit", "mute", "full" }

-- Indents code, unless it may contain a multi-line string whose value would change.
local function indented(text)
  if text:find "%[=*%[" or text:find "\\\n" then return text end
  return "  " .. text:gsub("\n", "\n  ")
end

local function wrapped(before, text, after)
  return ("%s\n%s\n%s"):format(before, indented(text), after)
end

-- Converts one logged REPL input to statements for the saved script. Returns "" if the input can be
-- omitted, or nil if it was interrupted and so cannot be reproduced.
local function to_statements(chunk)
  local text, status = chunk.text:match "^%s*(.-)[%s;]*$", chunk.status
  if text == "" then return "" end
  if LEFT_OUT[text:match "^%a+"] then return "" end
  if status == "stopped" then return nil end
  local statement = loadstring(text)
  -- A bare name such as `ann.nakack` only printed a value, so the script does not need it.
  if not statement and text:match "^[%w_.]+$" then return "" end
  if not statement then text = "local _ = " .. text end
  if status == "failed" then return wrapped("try(function()", text, "end)") end
  if status == "suspended" then return wrapped("meanwhile(function()", text, "end)") end
  if text:find "%f[%w]return%f[%W]" then
    return wrapped("do local _ = (function()", text, "end)() end")
  end
  if text:find "%f[%w]local%f[%W]" or text:find "%-%-" then return wrapped("do", text, "end") end
  return (text:match "^%(" and "; " or "") .. text
end

-- Joins the logged REPL inputs into the body of a script. Returns nil if one was interrupted.
local function body_of(chunks)
  local parts = {}
  for _, chunk in ipairs(chunks) do
    local text = to_statements(chunk)
    if not text then return nil end
    if text ~= "" then parts[#parts + 1] = text end
  end
  return table.concat(parts, "\n")
end

-- Runs the script in a new session and returns whether the simulation ends with the given hash.
local function reproduces(log, body, hash)
  local f = loadstring(body)
  if not f then return false end
  local ok, self = pcall(save.execute, log.new_session(log.options), f)
  if not ok then return false end
  local same = self.sim:hash() == hash
  self.sim:close()
  return same
end

local SCRIPT_TEMPLATE = [[
local script = require "neap.repl.script"

%s script.run(%s, function()
%s
end)
]]

local RECORDING_TEMPLATE = [[
local replay = require "neap.sim.replay"

%s replay.play([%s[
%s]%s]%s)
]]

local FILE_TEMPLATE = [[
-- Saved from a Neap REPL session (%s). Run it with: neap run FILE

%s
assert(session.sim:hash() == %q, "the run differs from the saved session")
session.sim:close()
]]

local SPEC_TEMPLATE = [[
-- Saved from a Neap REPL session (%s). Run it with busted or: neap run FILE

require "busted.runner" ()
%s
describe("a saved REPL session", function()
  it("reproduces the original run without violations", function()
    local session = reproduce()
    assert.equal(%q, session.sim:hash())
    assert.same({}, session.sim:violations())
    session.sim:close()
  end)
end)
]]

-- Embeds a recording in a long string whose closing bracket does not occur in the recording.
local function embed_recording(name, recorder)
  local text, level = recorder:contents(), "=="
  while text:find("]" .. level .. "]", 1, true) do level = level .. "=" end
  return RECORDING_TEMPLATE:format(name, level, text, level,
    recorder:has_code() and ", { trust = true }" or "")
end

--- Writes a session to a file, or raises an error. Call it through session.drive.
---@param self ReplSession its simulation must be recording
---@param path string a name that ends in "_spec.lua" produces a busted spec
---@return "script"|"recording" method how the file reproduces the run
function save.write(self, path)
  local is_spec = path:match "_spec%.lua$" ~= nil
  local hash, log = self.sim:hash(), self.script
  local body = log and body_of(log.chunks)
  local method = body and reproduces(log, body, hash) and "script" or "recording"
  local function generate(prefix)
    if method == "recording" then return embed_recording(prefix, self.world.recorder) end
    return SCRIPT_TEMPLATE:format(prefix, Recorder.text(log.options), indented(body))
  end
  local text
  local when = ("seed %d, at %s"):format(self.sim.seed,
    tostring(quantity.time(self.sim:now())))
  if is_spec then
    local imports, rest = generate("return"):match "^(local [^\n]+\n)\n(.-)\n$"
    local code = ("%s\nlocal function reproduce()\n%s\nend\n"):format(imports, indented(rest))
    text = SPEC_TEMPLATE:format(when, code, hash)
  else
    text = FILE_TEMPLATE:format(when, generate "local session =", hash)
  end
  local ok, err = fs.write_file(path, text)
  if not ok then errors.raise("save: cannot write the session: %s", err) end
  return method
end

return save
