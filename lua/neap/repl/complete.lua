-- complete: what Tab offers.
--
--     found = complete.at(session, text)   { word, words, shown, notes }, or nil
--
-- `word` is the end of the text that one of `words` takes the place of; `shown` is how they stand
-- in a list, `notes` what is said of them there.  Names of globals, members, layers, attributes and
-- operations; inside a string also of topics and files.
--
-- Tables are looked at raw, and not for ever: no code of the user's is called.

local attrs = require "neap.channel.stack_proxy"
local core = require "neap.core"
local keys = require "neap.base.keys"
local reference = require "neap.doc.reference"

local complete = {}

local WORDS_MAX, KEYS_MAX = 200, 5000

local LUA = { "and", "break", "do", "else", "elseif", "end", "false", "for", "function", "goto",
  "if", "in", "local", "nil", "not", "or", "repeat", "return", "then", "true", "until", "while" }
local CHANNEL = { "address", "close", "flush_sent", "get_state", "is_open", "leave", "name", "on",
  "send", "stack", "view" }
local STACK = { "applied", "journal", "layers", "metrics", "set", "undo" }

-- ---- names --------------------------------------------------------------------------------------

-- String keys of a table, as they come.
local function learn_keys(t, into)
  local count = 0
  for key in next, t do -- any order: sorted by who asks
    count = count + 1
    if count > KEYS_MAX then break end
    if type(key) == "string" and key:match "^[%a_][%w_]*$" then into[#into + 1] = key end
  end
end

-- Names that mean something by themselves.
function complete.globals(session)
  local list = session.names()
  learn_keys(session.words, list)
  learn_keys(session.base, list)
  if session.scope then session.scope.learn(list) end
  if not session.reading then learn_keys(_G, list) end
  table.sort(list)
  return list
end

-- All names that make sense at the prompt, to compare a misspelt one with.
function complete.known(session)
  local list, seen = {}, {}
  local function learn(names)
    for _, name in ipairs(names) do
      if not seen[name] then list[#list + 1] = name end
      seen[name] = true
    end
  end
  learn(session.names())
  learn(keys.sorted(session.words))
  learn(CHANNEL)
  learn(STACK)
  for _, name in ipairs(session.names()) do learn(session.members[name].stack:layers()) end
  return list
end

-- ---- finding ------------------------------------------------------------------------------------

local Found = {}
Found.__index = Found

local function finder(word, from)
  return setmetatable({ word = word, prefix = word:sub(from), base = word:sub(1, from - 1),
    words = {}, shown = {}, notes = {}, seen = {} }, Found)
end

function Found:add(name, note, tail)
  if name:sub(1, #self.prefix) ~= self.prefix or self.seen[name] then return end
  if #self.words >= WORDS_MAX then return end
  self.seen[name] = true
  local n = #self.words + 1
  self.words[n], self.shown[n], self.notes[n] = self.base .. name .. (tail or ""), name, note
end

function Found:all(names)
  for _, name in ipairs(names) do self:add(name) end
end

local function add_attributes(found, class, methods)
  local layer = reference.layer(class)
  if not layer then return end
  for _, attr in ipairs(methods and {} or layer.attrs) do
    found:add(attr.name, ("%s%s"):format(attr.kind, attr.unit ~= "" and ", " .. attr.unit or ""))
  end
  for _, op in ipairs(layer.ops) do found:add(op.name, "operation") end
end

local function add_table(found, t)
  local names, meta = {}, debug.getmetatable(t)
  learn_keys(t, names)
  local index = type(meta) == "table" and rawget(meta, "__index")
  if type(index) == "table" then learn_keys(index, names) end
  table.sort(names)
  for _, name in ipairs(names) do
    if not name:match "^__" then found:add(name) end
  end
end

-- What stands behind `name` at the prompt, without calling anything.
local function value_of(session, name)
  if session.scope then
    local there, value = session.scope.get(name)
    if there then return value end
  end
  local value = rawget(session.words, name)
  if value == nil then value = session.members[name] end
  if value == nil then value = rawget(session.base, name) end
  if value == nil and not session.reading then value = rawget(_G, name) end
  return value
end

local function is_channel(value)
  return type(value) == "table" and type(rawget(value, "stack")) == "table"
    and attrs.is_stack(rawget(value, "stack"))
end

-- Members, their stacks and layers are known; anything else is a table or has no parts.
local function step(value, name)
  if is_channel(value) then
    if name == "stack" then return rawget(value, "stack") end
    return rawget(value, "stack")[attrs.layer](name)
  elseif attrs.is_stack(value) then
    return value[attrs.layer](name)
  elseif type(value) == "table" and not attrs.class_of(value) then
    return rawget(value, name)
  elseif type(value) == "string" then
    return string[name]
  end
end

local function add_parts(found, value, methods)
  if is_channel(value) then
    found:all(CHANNEL)
    if not methods then found:all(rawget(value, "stack"):layers()) end
  elseif attrs.is_stack(value) then
    found:all(STACK)
    if not methods then found:all(value:layers()) end
  elseif attrs.class_of(value) then
    add_attributes(found, attrs.class_of(value), methods)
  elseif type(value) == "table" then
    add_table(found, value)
  elseif type(value) == "string" then
    add_table(found, string)
  end
end

-- ---- strings ------------------------------------------------------------------------------------

-- The text from the quote on that is open at the end, and what stands before it; nil outside.
local function open_string(text)
  local at, quote, from = 1, nil, nil
  while at <= #text do
    local c = text:sub(at, at)
    if quote and c == "\\" then
      at = at + 1
    elseif quote then
      if c == quote then quote = nil end
    elseif c == "\"" or c == "'" then
      quote, from = c, at
    elseif text:find("^%-%-", at) then
      at = text:find("\n", at, true) or #text
    end
    at = at + 1
  end
  if quote then return text:sub(from + 1), text:sub(1, from - 1) end
end

local function add_topics(found, session)
  found:all(require("neap.repl.commands").names(session))
  local layer = found.prefix:match "^([%w_]+)[.]"
  if layer then
    local inner = finder(found.word, #layer + 2)
    add_attributes(inner, layer)
    return inner
  end
  found:all(reference.layer_names())
  for _, guarantee in ipairs(reference.guarantees()) do found:add(guarantee.name) end
  for _, row in ipairs(require("neap.repl.examples").topics()) do found:add(row[1]) end
  return found
end

local function add_files(found, word)
  local folder, name = word:match "^(.*/)([^/]*)$"
  local inner = finder(word, #word - #(name or word) + 1)
  local list = core.line_files(folder or ".")
  table.sort(list)
  for _, file in ipairs(list) do
    if name ~= "" and name ~= nil or word ~= "" or not file:match "^%." then inner:add(file) end
  end
  for n, text in ipairs(inner.words) do
    local m = #found.words + 1
    found.words[m], found.shown[m] = text, inner.shown[n]
  end
end

local function in_string(session, word, before)
  local found = finder(word, 1)
  local call = before:match "([%a_]+)%s*%(?%s*$"
  if call == "help" or call == "examples" then return add_topics(found, session) end
  if call == "reload" then
    for _, name in ipairs(reference.layer_names()) do
      local layer = reference.layer(name)
      if layer.lua then found:add(name) end
    end
    return found
  end
  found:all(session.names())
  add_files(found, word)
  return found
end

-- ---- the word at the end ------------------------------------------------------------------------

function complete.at(session, text)
  local inside, before = open_string(text)
  if inside then return in_string(session, inside, before) end
  local word = text:match "[%a_][%w_.:]*$" or ""
  if text:match "[%w_.:]*$" ~= word then return nil end -- A number, or the end of an expression.
  local base = word:match "^(.*[.:])[%w_]*$"
  local found = finder(word, #(base or "") + 1)
  if not base then
    found:all(complete.globals(session))
    found:all(LUA)
    table.sort(found.words)
    found.shown = found.words
    return found
  end
  local value
  for name in base:gmatch "[%w_]+" do
    if value == nil then value = value_of(session, name) else value = step(value, name) end
    if value == nil then return nil end
  end
  add_parts(found, value, base:sub(-1) == ":")
  return found
end

return complete
