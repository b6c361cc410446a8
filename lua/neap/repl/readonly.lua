-- reading: members as a prompt that only reads has them.
--
-- Everything can be looked at: views, attributes, counters, and the operations that a class names
-- in `looks`.  What sends, sets, leaves or makes a layer do something is answered with the way to
-- do it.

local aliases = require "neap.base.aliases"
local attrs = require "neap.channel.stack_proxy"
local reference = require "neap.doc.reference"
local errors = require "neap.base.errors"

local reading = {}

local function refuse(what)
  errors.raise("%s changes something, and this prompt only reads: neap repl --attach --write",
    what)
end
reading.refuse = refuse

-- For a prompt that also writes, where it only looks.
function reading.kept_out(problem)
  return (tostring(problem):gsub("and this prompt only reads: neap repl %-%-attach %-%-write",
    "and this only looks"))
end

local behind = setmetatable({}, { __mode = "k" }) -- what a lent object stands for

local function object(value, called, index, class)
  local lent = setmetatable({}, {
    __index = index,
    __newindex = function(_, name)
      refuse(("to set %s.%s"):format(called, tostring(name)))
    end,
    __tostring = function() return tostring(value) end,
    __metatable = false,
    word = class,
  })
  behind[lent] = value
  return lent
end

local function refusing(what) return function() refuse(what) end end

local function layer_of(layer, name)
  local class = attrs.class_of(layer)
  local row = reference.layer(class)
  return object(layer, name, function(_, key)
    key = aliases.resolve(aliases.operations[class], key)
    for _, op in ipairs(row and row.ops or {}) do
      if op.name == key and op.readonly then
        return function(_, argument) return layer[key](layer, argument) end
      elseif op.name == key then
        return refusing(("%s:%s()"):format(name, key))
      end
    end
    return layer[key]
  end, class)
end

local STACK = { layers = true, metrics = true, journal = true, applied = true }
local STACK_CHANGES = { set = true, undo = true }

local function stack_of(channel)
  local stack = channel.stack
  return object(stack, "stack", function(_, key)
    if STACK[key] then
      return function(_, ...) return stack[key](stack, ...) end
    elseif STACK_CHANGES[key] then
      return refusing(("stack:%s()"):format(key))
    end
    return layer_of(stack[key], key) -- What is unknown raises there.
  end)
end

-- What a member itself looks at is not handed out.
local function copied(value)
  if type(value) ~= "table" then return value end
  local copy = setmetatable({}, getmetatable(value))
  for key, part in next, value do copy[key] = copied(part) end -- any order: copied
  return copy
end
reading.copied = copied

local LOOKS = { view = true, is_open = true }
local FIELDS = { name = true, address = true, cluster = true }

-- A channel, or anything else as it is.
function reading.lent(channel)
  if type(channel) ~= "table" or not channel.stack then return channel end
  return object(channel, channel.name, function(_, key)
    if FIELDS[key] then return channel[key] end
    if LOOKS[key] then return function() return copied(channel[key](channel)) end end
    if key == "stack" then return stack_of(channel) end
    local value = channel[key]
    if type(value) == "function" then return refusing(("%s:%s()"):format(channel.name, key)) end
    if attrs.class_of(value) then return layer_of(value, key) end
    return nil
  end)
end

local function raw_of(value)
  local found = type(value) == "table" and behind[value]
  return found or value
end

-- What words of the prompt are given: the members themselves.
function reading.raw(...)
  local given = { n = select("#", ...), ... }
  for index = 1, given.n do given[index] = raw_of(given[index]) end
  return unpack(given, 1, given.n)
end

return reading
