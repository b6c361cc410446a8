-- words: what the prompt knows beyond Lua.
--
-- A room of words is a file in word/:
--
--     { title = "Time", simulated = true | nil, add = function(session, word) ... end,
--       rows = { { "run", "run \"30ms\"", "lets time pass", example = nil }, ... } }
--
-- A row says how a word is written and what it does; `how`, or the example where `how` cannot stand
-- alone, is typed by a spec into a new session (ann, bob and cho, stack lan).  `simulated`: the
-- room needs simulated members, or a row of it does; `changes`: a prompt that only reads refuses
-- them, unless the row says `looks`.  `add` gives a word its function: word("run", f);
-- session.ask(f) does what moves time outside of the chunk's coroutine; session.bounded(f) is a
-- function of the user's as a word may keep it.
--
-- `help` prints the rows, `help "drop"` those of a word and what the tables say, `examples "drop"`
-- what can be typed; a word without its parentheses prints its own rows.

local examples = require "neap.repl.examples"
local guide = require "neap.repl.guide"
local errors = require "neap.base.errors"
local reading = require "neap.repl.readonly"
local show = require "neap.repl.show"
local suggest = require "neap.base.suggest"

local words = {}

-- As help() shows them.
local ROOMS = {
  require "neap.repl.commands.inspect",
  require "neap.repl.commands.why",
  require "neap.repl.commands.remote",
  require "neap.repl.commands.reconfig",
  require "neap.repl.commands.time",
  require "neap.repl.commands.trace",
  require "neap.repl.commands.report",
  require "neap.repl.commands.faults",
  require "neap.repl.commands.record",
}

local OWN = {
  add = function() end,
  title = "The prompt",
  rows = {
    { "help", "help \"nakack\"",
      "a layer; \"stable.interval\", an attribute; \"view\", a promise; \"flush_sent\", a call; "
        .. "?nakack is the same" },
    { "examples", "examples \"partition\"", "what can be typed; examples() lists the topics" },
    { "full", "full(members())", "all of a value, however deep and long" },
    { "mute", "mute()", "hides what members hear and see; mute(false) shows it" },
    { "quit", "quit()", "or ^D" },
  },
}

words.rooms = { OWN, unpack(ROOMS) }

-- The rows of a room that this session has.
local function rows_in(session, room)
  local rows = {}
  for _, row in ipairs(room.rows) do
    if session.sim or not (room.simulated or row.simulated) then rows[#rows + 1] = row end
  end
  return rows
end

local function rows_of(session)
  local rows = {}
  for _, room in ipairs(words.rooms) do
    for _, row in ipairs(rows_in(session, room)) do rows[#rows + 1] = row end
  end
  return rows
end
words.rows = rows_of

-- Names of all words of this session, in the order of help().
function words.names(session)
  local names, seen = {}, {}
  for _, row in ipairs(rows_of(session)) do
    if not seen[row[1]] then names[#names + 1] = row[1] end
    seen[row[1]] = true
  end
  return names
end

local function shown(rows)
  local columns = {}
  for index, row in ipairs(rows) do columns[index] = { row[2], row[3] } end
  return guide.lines(columns)
end

function words.overview(session)
  local parts = {}
  for _, room in ipairs(words.rooms) do
    local rows = rows_in(session, room)
    if rows[1] then parts[#parts + 1] = room.title .. "\n\n" .. shown(rows) end
  end
  return table.concat(parts, "\n\n")
end

local function rows_called(rows, word)
  local found = {}
  for _, row in ipairs(rows) do
    if row[1] == word or row[2]:match "^[%w_.]+" == word then found[#found + 1] = row end
  end
  return found
end

-- A layer, or the name of one, an attribute, a word of this prompt.
local function topic_of(about)
  if type(about) == "string" then return about end
  local name = type(about) == "table" and guide.name_of(about)
  return name or errors.raise("help takes a word: help \"nakack\"")
end

-- A word's own lines, then what the tables say.
local function help_for(session, about)
  if about == nil then return words.overview(session) end
  about = topic_of(about)
  local member, part = about:match "^([%w_]+)[.:](.+)$"
  if session.members[member] then about = part:gsub("^stack%.", "") end
  local rows = rows_called(rows_of(session), about)
  if rows[1] and rows[1][1] ~= about then return shown(rows) end -- stop.when is no attribute.
  local text, problem = guide.text(about)
  if #rows > 0 then return shown(rows) .. (text and "\n\n" .. text or "") end
  if text then return text end
  errors.raise("%s%s", problem,
    problem:find "did you mean" and "" or suggest.nearest(about, words.names(session)))
end

local function examples_for(session, about)
  if about == nil then return guide.lines(examples.topics()) end
  local rows = type(about) == "string" and rows_called(rows_of(session), about) or {}
  local lines = {}
  for _, row in ipairs(rows) do
    lines[#lines + 1] = ("-- %s\n%s"):format(row[3], row.example or row[2])
  end
  local text = examples.text(tostring(about))
  if text then lines[#lines + 1] = text end
  if lines[1] then return table.concat(lines, "\n\n") end
  local known = words.names(session)
  for _, row in ipairs(examples.topics()) do known[#known + 1] = row[1] end
  errors.raise("there are no examples of '%s'%s", tostring(about), suggest.nearest(about, known))
end

local function changes_something(name)
  for _, room in ipairs(words.rooms) do
    for _, row in ipairs(room.rows) do
      if row[1] == name and not row.looks and (room.changes or row.changes) then return true end
    end
  end
  return false
end

-- A word is called like a function; by itself it says how.
local function word(session, name, f)
  if session.reading and changes_something(name) then
    f = function() reading.refuse(name .. "(...)") end
  end
  session.words[name] = setmetatable({}, {
    __call = function(_, ...) return f(session.raw(...)) end,
    __tostring = function() return shown(rows_called(rows_of(session), name)) end,
    word = name,
  })
end

-- What words consist of (why.blocked) gets members themselves, too.
local function take_raw(session)
  for _, name in ipairs(words.names(session)) do
    local parts = rawget(session.words, name)
    for key, f in next, type(parts) == "table" and parts or {} do -- any order: each for itself
      if type(f) == "function" then parts[key] = function(...) return f(session.raw(...)) end end
    end
  end
end

-- The words of a session.  Time and network of real members are not ours to move.
function words.add(session)
  local function add(name, f) word(session, name, f) end
  for _, room in ipairs(words.rooms) do
    for _, row in ipairs(room.rows) do
      if not session.sim and (room.simulated or row.simulated) then
        local function refuse()
          errors.raise("%s is for simulated members: neap repl without --live or --attach", row[1])
        end
        session.words[row[1]] = setmetatable({}, { __call = refuse, __index = refuse,
          __tostring = refuse })
      end
    end
    if session.sim or not room.simulated then room.add(session, add) end
  end
  if session.reading then take_raw(session) end
  add("help", function(about) return help_for(session, about) end)
  add("examples", function(about) return examples_for(session, about) end)
  add("full", show.full)
  add("mute", function(on) session.muted = on ~= false end)
  add("quit", function() session.over = true end)
  session.words.exit = session.words.quit
end

return words
