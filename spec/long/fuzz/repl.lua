-- Fuzzer for the REPL, attached to a simulated group.
--
--     luajit spec/long/fuzz/repl.lua FIRST_SEED LAST_SEED LINES_PER_SEED
--
-- Each line is random bytes, random Lua tokens, an endless loop, or an awkward statement that may
-- be truncated or mutated. Afterwards the REPL must still respond and the group must still deliver.
--
-- FFI calls, subprocesses, exponential string patterns and endless finalizers are not covered,
-- because the debug hook that enforces the time limit does not run during them. Neither is
-- sabotage, such as changing the application's metatables: the REPL only prevents accidents.

local fuzz = {}

local LIMIT = 0.02 -- time limit per line, in seconds

fuzz.awkward = {
  "os.exit()", "os.exit(true, true)", "_G.os.exit()", "io.read()", "io.read '*a'",
  "for l in io.lines() do end", "io.stdin:read()", "debug.debug()", "debug.sethook()", "_G = nil",
  "print = nil", "string = nil", "string.format = nil", "table.concat = nil", "math.floor = nil",
  "setfenv(1, {})", "rawset(_G, 'tostring', error)", "collectgarbage 'stop'", "coroutine.yield()",
  "coroutine.yield(1, 2)", "require('os').exit()", "getmetatable('').__index = string.sub",
  "error()", "error(nil)", "error({})", "error(setmetatable({}, { __tostring = error }))",
  "error(print)", "error(('x'):rep(1e6))", "assert(false)", "return", "return return", "...",
  "setmetatable({}, { __tostring = function() return 5 end })",
  "setmetatable({}, { __tostring = function() return {} end })",
  "setmetatable({}, { __tostring = function() error {} end })",
  "setmetatable({}, { __index = error, __newindex = error, __call = error, __len = error })",
  "setmetatable({}, { __metatable = 5, __index = function() error 'i' end })",
  "{ setmetatable({}, { __tostring = error }), setmetatable({}, { __concat = error }) }",
  "t = {} t[t] = t return t", "t = {} for i = 1, 50 do t = { t } end return t",
  "t = {} for i = 1, 1e5 do t[i] = i end return t", "('x'):rep(1e7)",
  "t = {} for i = 1, 300 do t[i] = ('y'):rep(5000) end return t", "('\\0\\1\\255'):rep(1000)",
  "for i = 1, 5000 do print(i) end", "io.write(('z'):rep(1e6))", "print(('\\n'):rep(1e5))",
  "('x'):rep(1e9)", "('x'):rep(1e15)", "table.concat({ 1, {}, 3 })", "string.format('%d', 'x')",
  "local function f() return f() + 1 end return f()", "local function f() f() end f()",
  "coroutine.wrap(function() error 'inside' end)()",
  "xpcall(error, function() error 'again' end)", "pcall(pcall)", "select('#', unpack({}, 1, 1e6))",
  "unpack({}, 1, 1e8)", "table.sort({ 3, 2, 1, 5, 4 }, function() return true end)",
  "load(function() error 'reader' end)", "load(string.dump(function() end))",
  "loadstring(string.dump(print))", "dofile '/no/such/file'", "require 'no.such.module'",
  "ann.nothing", "ann.nakack.nothing", "ann.nakack.sent = 1", "ann.stack.nakack = nil",
  "ann:nothing()", "ann.send()", "ann.stack:set { nakack = 5 }", "ann.stack:set(5)",
  "ann.stable.interval = 'soon'", "ann.nakack:windows({})", "help {}", "help(help)", "help ''",
  "full()", "full(full(full))", "members(members)", "view 'nobody'", "view(5)",
  "stack {}", "ladder { layer = {} }", "drop()", "drop(5)", "hits 'x'", "clear(1e9)", "run()",
  "run 'for ever'", "run(-1)", "loss 'all'", "join {}", "neap.run(function() end)",
  "neap.sim(5)", "neap.sim { seed = -1 }", "undo 'nobody'", "reload()", "reload 'nothing'",
}

local ENDLESS = {
  "while true do end", "repeat until false", "for i = 1, math.huge do end", "::a:: goto a",
  "while true do pcall(error) end", "while true do pcall(function() while true do end end) end",
  "local function f() return f() end f()", "coroutine.wrap(function() while true do end end)()",
  "loadstring 'while true do end' ()", "setmetatable({}, { __index = function() while true do end "
  .. "end }).x()", "xpcall(function() while true do end end, function() while true do end end)",
  "setmetatable({}, { __tostring = function() while true do end end })",
  "while true do coroutine.wrap(function() error 'x' end) end", "while true do ann:view() end",
  "table.sort({ 1, 2, 3 }, function() while true do end end)",
  "('x'):gsub('.', function() while true do end end)",
}

local TOKENS = {
  "and", "do", "else", "end", "false", "for", "function", "goto", "if", "in", "local", "nil", "not",
  "or", "repeat", "return", "then", "true", "until", "while", "+", "-", "*", "/", "%", "^", "#",
  "==", "~=", "<=", "<", "=", "(", ")", "{", "}", "[", "]", ";", ":", ",", ".", "..", "...", "0",
  "1e308", "0x7fffffffffffffffLL", "1e5", "'x'", "\"y\"", "[[z]]", "--", "--[[", "print",
  "tostring", "string.rep", "pairs", "next", "pcall", "error", "setmetatable", "{}", "ann", "bob",
  "ann.nakack", "ann.stack", "x", "t", "f", "math.huge", "coroutine.wrap", "select", "status()",
  "help", "now()", "unpack", "tonumber", "type",
}

-- ---- lines --------------------------------------------------------------------------------------

-- Returns a seeded generator: a function of n that gives an integer from 1 to n.
local function new_random(seed)
  local state = seed * 7919 + 1
  return function(n)
    state = (state * 16807) % 2147483647
    return state % n + 1
  end
end

local function random_bytes(random)
  local parts = {}
  for index = 1, random(60) do parts[index] = string.char(random(256) - 1) end
  local starts = { "", "", "\27LJ\2", "return ", "\27[200~", "\0" }
  return starts[random(#starts)] .. table.concat(parts)
end

local function random_tokens(random)
  local parts = {}
  for index = 1, random(14) do parts[index] = TOKENS[random(#TOKENS)] end
  return table.concat(parts, " ")
end

local function mutate(random, text)
  for _ = 1, random(3) do
    local at = random(#text)
    local new = random(3) == 1 and "" or string.char(random(256) - 1)
    text = text:sub(1, at - 1) .. new .. text:sub(at + random(2))
    if text == "" then text = " " end
  end
  return text
end

local function random_line(random)
  local kind = random(20)
  if kind <= 4 then return random_bytes(random) end
  if kind <= 9 then return random_tokens(random) end
  if kind == 10 then return ENDLESS[random(#ENDLESS)] end
  local text = fuzz.awkward[random(#fuzz.awkward)]
  if kind <= 14 then return text end
  if kind <= 17 then return text:sub(1, random(#text)) end
  return mutate(random, text)
end

-- ---- rounds -------------------------------------------------------------------------------------

-- Checks that a multicast from each member reaches all members. Returns nil or an error message.
local function check(t)
  local counts = {}
  for name, member in pairs(t.members) do -- any order: each member has its own counter
    counts[name] = 0
    member:on("message", function() counts[name] = counts[name] + 1 end)
  end
  for _, member in pairs(t.members) do -- any order: only the totals are checked
    if not member:send "still here" then return "a member cannot send" end
  end
  t.sim:run "2s"
  for name, member in pairs(t.members) do -- any order: independent checks
    if counts[name] ~= 3 then return ("%s received %d of 3 messages"):format(name, counts[name]) end
    if #member:view().members ~= 3 then return name .. " is not in a view of 3 members" end
  end
  if #t.sim:violations() > 0 then return table.concat(t.sim:violations(), "\n") end
end

--- Feeds generated lines to a new REPL session, then checks the session and the group.
---@param seed integer
---@param count integer number of lines
---@return string|nil problem description of the failure, or nil on success
function fuzz.round(seed, count)
  local t = require("support.repl_session").new(nil, { seed = seed })
  local random = new_random(seed)
  t.session.limit = LIMIT
  for n = 1, count do
    local line = random_line(random)
    if os.getenv "FUZZ_TRACE" then io.stderr:write(("%d %q\n"):format(n, line)) end
    local ok, problem = pcall(t.eval, t, line)
    if not ok then return ("seed %d, line %d: %q: %s"):format(seed, n, line, problem) end
    t.session.exiting = nil
  end
  t.session.limit = 0
  local answer = t:eval "return 6 * 7"
  local problem = answer ~= "42" and ("the REPL evaluated 6 * 7 as %s"):format(answer) or check(t)
  t:close()
  return problem and ("seed %d: %s"):format(seed, problem)
end

-- ---- command line ----

local first, last, count = ...
if first == "long.fuzz.repl" then return fuzz end -- Loaded as a module.

package.path = "./spec/?.lua;./lua/?.lua;./lua/?/init.lua;" .. package.path
package.cpath = (os.getenv "NEAP_LIB" or "build/lib") .. "/?.so;" .. package.cpath
local failed = 0
assert(tonumber(first) <= tonumber(last), "the range of seeds is empty")
for seed = tonumber(first), tonumber(last) do
  local problem = fuzz.round(seed, tonumber(count))
  if problem then
    failed = failed + 1
    print(problem)
    print(("reproduce with: luajit spec/long/fuzz/repl.lua %d %d %s"):format(seed, seed, count))
  end
end
print(("%d lines in %d rounds, %d rounds failed"):format((last - first + 1) * count,
  last - first + 1, failed))
os.exit(failed == 0 and 0 or 1)
