-- session: reads chunks, runs them, prints what comes out.
--
-- A chunk runs in a coroutine of the world, so it may call what waits.  Words that move simulated
-- time cannot run inside that coroutine: they hand a request to the session (session.ask), which
-- does it outside and resumes the chunk.
--
--     chunk --ask--> session: sim:run --> chunk goes on        chunk waits --> prompt, it goes on
--                                                               when time does
--
-- All of it runs under a guard (csrc/bind/interrupt.c): ^C, or a limit in time, ends what loops.

local PRIVATE = require "neap.runtime.private"
local aliases = require "neap.base.aliases"
local complete = require "neap.repl.complete"
local core = require "neap.core"
local errors = require "neap.base.errors"
local reading = require "neap.repl.readonly"
local sandbox = require "neap.repl.sandbox"
local show = require "neap.repl.show"
local suggest = require "neap.base.suggest"

local session = {}

local watch -- defined below

local LINES_MAX = 10000 -- that one chunk prints

-- ---- making one ---------------------------------------------------------------------------------

-- What to say of a name that a chunk before had as a local.
local function gone(self, name)
  return self.locals and self.locals[name]
    and (": a local is gone with the entry that has it; %s = ... stays"):format(name)
end

-- The member that is meant where none is named: the first that is open, if any is.
local function first(self)
  local names = self.names()
  for _, name in ipairs(names) do
    if self.members[name]:is_open() then return self.members[name] end
  end
  return self.members[names[1]]
end

-- The name of a member in another process is not nil, which words would take for the one here.
local function elsewhere(self, name)
  local member = not self.sim and first(self)
  local view = member and member:view()
  for _, other in ipairs(view and view.members or {}) do
    if other == name then
      errors.raise("%s runs elsewhere: on(%q, \"why\"), on(%q, \"nakack\"), diff(%q, %q)", name,
        name, name, name, member.name)
    end
  end
end

-- What a word was given for a member: one, its name, or nothing.
local function member_of(self, given)
  if given == nil then return first(self) or errors.raise "there are no members here" end
  if type(given) == "table" and rawget(given, PRIVATE) then return given end
  if type(given) ~= "string" then errors.raise "that is no member; members() lists them" end
  local names = self.names()
  return self.members[given] or elsewhere(self, given)
    or errors.raise("nobody is called '%s'%s", given, suggest.nearest(given, names))
end

-- Globals of the prompt: locals of a caller, its own words, members, then Lua's; what is unknown is
-- answered when it is near to something.
local function environment(self)
  local env = {}
  self.words, self.base = {}, sandbox(self)
  self.base._G = env
  return setmetatable(env, { __index = function(_, key)
    local found, value
    if self.scope then found, value = self.scope.get(key) end
    if found then return value end
    value = rawget(self.words, key)
    if value == nil then value = self.lent(self.members[key]) end
    if value == nil then value = rawget(self.words, aliases.repl_commands[key]) end
    if value == nil then value = rawget(self.base, key) end
    if value == nil and not self.reading then value = rawget(_G, key) end
    if value ~= nil then return value end
    elsewhere(self, key)
    local close = suggest.nearest(tostring(key), complete.globals(self))
    if close ~= "" then
      errors.raise("nothing is called '%s'%s", tostring(key), gone(self, key) or close)
    end
    return nil
  end, __newindex = function(_, key, value)
    if self.scope and self.scope.set(key, value) then return end
    rawset(self.words, key, value)
  end, __metatable = "the globals of the prompt" })
end

-- Members of a world by name, as they are now: who came last has a name that two had.
local function follow(self)
  local world, found = self.world, {}
  for id = 1, world and world.last_id or 0 do
    local channel = world.channels[id]
    local name = channel and channel.name
    if channel and not self.members[name] then self.order[#self.order + 1] = name end
    if channel and (channel:is_open() or not found[name]) then
      found[name] = channel:is_open()
      self.members[name] = channel
    end
  end
end

local function same(...) return ... end

-- options: world (nil: nothing but Lua), print (of whole lines), sim, limit (seconds that a chunk
-- may hold everything up; 0: none), reading (nothing is changed), scope (locals of a caller),
-- colour.
function session.new(options)
  local self = { members = {}, order = {}, world = options.world, sim = options.sim,
    limit = options.limit or 0, reading = options.reading, scope = options.scope,
    printed = 0, paint = session.painter(options.colour) }
  self.follow = follow
  self.member = function(given) return member_of(self, given) end
  self.names = function()
    follow(self)
    return { unpack(self.order) }
  end
  self.print = function(text)
    local before = self.printed
    self.printed = before + select(2, text:gsub("\n", "")) + 1
    if before >= LINES_MAX then return end
    options.print(text)
    if self.printed >= LINES_MAX then
      options.print(("(more than %d lines; the rest is not shown)"):format(LINES_MAX))
    end
  end
  -- What members hear and see.
  self.tell = function(text)
    if not self.muted then options.print(text) end
  end
  -- Members as a chunk gets them, and what words make of what a chunk gives them.
  self.lent, self.raw = reading.lent, reading.raw
  if not self.reading then self.lent, self.raw = same, same end
  self.env = environment(self)
  self.ask, self.bounded = session.asker(self), session.bounder(self)
  self.watch = function(co)
    if self.limit > 0 and self.world then watch(self, co) end
  end
  return self
end

-- ---- reading ------------------------------------------------------------------------------------

-- An expression, or a statement; nil and the problem, or nil, "more" when it is not finished.
local function compile(text, env)
  local chunk, as_value = load("return " .. text .. "\n", "=prompt", "t", env)
  local problem
  if not chunk then chunk, problem = load(text, "=prompt", "t", env) end
  if not chunk and as_value:find "near '<eof>'$" then problem = as_value end
  if chunk then
    jit.off(chunk, true) -- It may wait, and go on when there is a compiler again.
    return chunk
  end
  if problem:find "near '<eof>'$" then return nil, "more" end
  return nil, problem
end

-- ---- telling ------------------------------------------------------------------------------------

local function pack(...) return { n = select("#", ...), ... } end

-- Locals of the chunks before: who types `local y = 6` and then `y` is told why it is not there.
local function note_locals(self, text)
  self.locals = self.locals or {}
  for names in text:gmatch "%f[%w_]local%s+([%a_][%w_%s,]*)" do
    names = names:gsub("^function%s", "")
    for name in names:gmatch "[%a_][%w_]*" do self.locals[name] = true end
  end
end

-- What may have been meant by a name that nobody knows; "" for one that is known elsewhere.
local function near(self, name)
  if gone(self, name) then return gone(self, name) end
  local known = complete.known(self)
  return suggest.find(name, known) == name and "" or suggest.nearest(name, known)
end

-- A problem as it is read at a prompt: the place says nothing when the chunk is one line, and the
-- way to it nothing when it leads through the prompt alone.
local function problem_text(self, text, problem)
  problem = tostring(problem):gsub("^%?: ", "")
  if not text:find "\n" then problem = problem:gsub("^prompt:1: ", "") end
  local head, trace = problem:match "^(.-)\nstack traceback:\n(.*)$"
  local name = (head or problem):match "attempt to %a+ %a+ '([%w_]+)' %(a nil value%)$"
  head = (head or problem) .. (name and near(self, name) or "")
  local lines = {}
  for line in (trace or ""):gmatch "[^\n]+" do
    local ours = line:find "lua/neap/" and not line:find "lua/neap/layers/"
    if line:find "repl/session" then break end
    if not ours and not line:find "^%s*%[C%]" and not line:find "^%s*%[builtin" then
      lines[#lines + 1] = line
    end
  end
  if not lines[2] then return head end -- One frame: the chunk itself.
  return head .. "\nstack traceback:\n" .. table.concat(lines, "\n")
end

local function is_name(text) return text:match "^%s*[%a_][%w_]*%s*$" end

local function told(self, text, outcome)
  self.flush()
  -- Where time was stopped is said, also by a chunk that does not give it.
  if self.stood and not rawequal(outcome[2], self.stood) then self.print(tostring(self.stood)) end
  self.stood = nil
  if not outcome[1] and core.guard_interrupted() then
    return -- Its end is told by who called it.
  elseif not outcome[1] then
    self.printed = 0
    self.print(self.paint("bad", problem_text(self, text, outcome[2])))
  elseif outcome.n == 2 and outcome[2] == nil and is_name(text) and not text:find "%f[%w]nil%f[%W]"
    then
    local name = text:match "[%w_]+"
    self.print(("nil: nothing is called '%s'%s"):format(name, near(self, name)))
  elseif outcome.n == 2 and outcome[2] == nil and text:match "^[%w_.]+%.[%w_]+$" then
    self.print("nil" .. near(self, text:match "([%w_]+)$"))
  elseif outcome.n > 1 then
    local values = { n = outcome.n - 1 }
    local is_call = load(text) ~= nil and load("return " .. text) ~= nil
    while is_call and values.n > 1 and outcome[values.n + 1] == nil do -- ok, and no detail
      values.n = values.n - 1
    end
    for index = 1, values.n do values[index] = outcome[index + 1] end
    self.print(show.whole(values))
  end
end

-- What came out; a value that cannot be shown is a failure of the chunk, not of the prompt.
local function report(self, text, outcome)
  local ok, problem = xpcall(told, errors.traceback, self, text, outcome)
  self.failed = not (ok and outcome[1])
  if ok or core.guard_interrupted() then return end -- Its end is told by who called it.
  ok, problem = pcall(problem_text, self, text, problem)
  self.print(self.paint("bad", ok and problem or "(an error that cannot be shown)"))
end

-- ---- running ------------------------------------------------------------------------------------

local function resume(self, co)
  if self.world then return self.world:resume(co) end
  coroutine.resume(co)
end

-- Compiled code looks at no hook: what was compiled before is forgotten, and is again afterwards.
local function uncompiled(f, ...)
  local before = jit.status()
  if before then
    jit.flush()
    jit.off()
  end
  local result = pack(f(...))
  if before then jit.on() end
  return unpack(result, 1, result.n)
end

local STOPPED = {
  interrupted = "interrupted",
  late = "stopped: it held the member up for %s s; what waits (neap.sleep) does not",
}

local function stopped_text(self, why) return STOPPED[why]:format(tostring(self.limit)) end

-- Where chunks have a limit in time, so has each part of one that waits, and of a coroutine that it
-- began: the guard, at which the world resumes it.
function watch(self, co)
  local world = self.world
  world.guards = world.guards or setmetatable({}, { __mode = "k" })
  world.guards[co] = function(...)
    if core.guard_active() then return coroutine.resume(...) end -- It is a part of the chunk.
    local _, stopped, ok, problem = uncompiled(core.guard_call, world.handle, self.limit,
      errors.source_prefix, coroutine.resume, ...)
    if not stopped then return ok, problem end
    self.print(self.paint("bad", stopped_text(self, stopped)))
    return true
  end
end

-- An error becomes text while the guard still stands: its __tostring is the user's code, too.
local function as_text(ok, ...)
  if ok then return ... end
  local _, text = pcall(tostring, (...))
  error(type(text) == "string" and text or "(an error that cannot be shown)", 0)
end

-- f as others may call it later, from anywhere: it can be stopped, and may hold nobody up longer
-- than a chunk may.
local function bounded(self, f)
  return function(...)
    local co = coroutine.create(function(...) return as_text(pcall(f, ...)) end)
    local result
    if self.limit > 0 and self.world and not core.guard_active() then
      result = pack(uncompiled(core.guard_call, self.world.handle, self.limit, errors.source_prefix,
        coroutine.resume, co, ...))
      if result[2] then error(stopped_text(self, result[2]), 0) end
      result = pack(unpack(result, 3, result.n))
    else
      result = pack(coroutine.resume(co, ...))
    end
    if not result[1] then error(result[2], 0) end
    if coroutine.status(co) ~= "dead" then errors.raise("this function cannot wait") end
    return unpack(result, 2, result.n)
  end
end

-- A table that is raised is shown by what is in it.
local function traceback(problem)
  local bare = type(problem) == "table" and not getmetatable(problem) and not problem.message
  return errors.traceback(bare and show.value(problem) or problem)
end

-- Runs a chunk to its end, or until it waits for something that needs time; what comes out of it
-- then is printed when it comes.
local function execute(self, text, chunk)
  local outcome, over
  local co = coroutine.create(function()
    outcome = pack(xpcall(chunk, traceback))
    report(self, text, outcome)
    over = true
  end)
  if self.limit > 0 and self.world then watch(self, co) end
  self.last, self.served = co, co
  resume(self, co)
  while not outcome and self.request do
    local request = self.request
    self.request = nil
    local ok, problem = pcall(request)
    self.failure = not ok and problem or nil
    resume(self, co)
  end
  self.served = nil -- Nobody takes its requests from here on.
  if not outcome and self.still then self.still() end
  return over or outcome ~= nil
end

-- Words that everybody tries without parentheses; and ?nakack.
local BARE = { help = "help()", quit = "quit()", exit = "quit()" }

-- In help(bob.nakack.sent) the name is asked about, not its value; unless it is a user's table.
local function path_in_help(self, text)
  local path, head = text:match "^%s*help%s*%(%s*(([%w_]+)[.:][%w_.:]+)%s*%)%s*$"
  local own = path and self.words[head]
  return (own == nil or debug.getmetatable(own)) and path or nil
end

local function meant(self, text)
  local about = text:match "^%s*%?%s*([%w_.:]*)%s*$" or path_in_help(self, text)
  if about then return about == "" and "help()" or ("help %q"):format(about) end
  return BARE[text:match "^%s*(%a+)%s*$"] or text
end

-- What a chunk may have left behind.
local function tidy_up(self)
  collectgarbage "restart"
  if self.world then self.world.on_assign = nil end
  self.request, self.failure, self.driving = nil, nil, nil
end

-- "done", or "more" if the text is not finished.
function session.run(self, text)
  self.printed = 0
  follow(self)
  local chunk, problem = compile(meant(self, text), self.env)
  if not chunk then
    if problem == "more" then return "more" end
    self.print(self.paint("bad", problem_text(self, text, problem)))
    self.failed = true
    return "done"
  end
  self.failed = false
  if self.runs then self.runs(text) end
  if self.world then self.world.on_assign = function(entry) self.print(tostring(entry)) end end
  local ok, stopped, over = uncompiled(core.guard_call, self.world and self.world.handle,
    self.limit, errors.source_prefix, execute, self, text, chunk)
  tidy_up(self)
  note_locals(self, text)
  self.printed = 0 -- How it ended is said, however much it has printed.
  if stopped then
    self.failed = true
    self.print(self.paint("bad", stopped_text(self, stopped)))
  elseif not ok then
    self.failed = true
    self.print(self.paint("bad", tostring(over)))
  elseif not over and self.sim then
    self.print "(it waits, and goes on when time does)"
  elseif not over and not self.patient then
    self.print "(it waits; what comes of it is printed when it comes)"
  end
  if self.ran then
    self.ran(text, stopped and "stopped" or self.failed and "failed" or over and "done" or "waits")
  end
  return "done"
end

-- Does the last chunk still wait?  Where the session is `patient` the next one is not run so long.
function session.waits(self)
  return self.last ~= nil and coroutine.status(self.last) == "suspended"
end

-- For words that keep a function of the user's: session.bounded(f).
function session.bounder(self)
  return function(f) return type(f) == "function" and bounded(self, f) or f end
end

-- For words that move time: does f outside of the chunk's coroutine.
function session.asker(self)
  return function(f)
    if coroutine.running() and not self.driving then
      if coroutine.running() ~= self.served then
        errors.raise "time is moved by the line itself: a coroutine or a callback has neap.sleep"
      end
      self.request = function()
        self.driving = true
        local ok, problem = pcall(f)
        self.driving = false
        if not ok then error(problem, 0) end
      end
      coroutine.yield()
      local failure = self.failure
      self.failure = nil
      if failure then error(failure, 0) end
      return
    end
    f()
  end
end

-- ---- colour -------------------------------------------------------------------------------------

local COLOURS = { bad = "31", faint = "2", prompt = "1" }

-- Text in a colour, where there are any.
function session.painter(on)
  return function(kind, text)
    if not on then return text end
    return ("\27[%sm%s\27[0m"):format(COLOURS[kind], text)
  end
end

return session
