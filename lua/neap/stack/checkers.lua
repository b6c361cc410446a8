-- promises: a stack with a checker above each layer that promises something.
--
-- A checker is a layer called check_...: what it needs is what it watches.  It stands above the
-- topmost layer that gives one of these words.

local classes = require "neap.stack.classes"
local ffi = require "ffi"
local stacks = require "neap.stack"

local promises = {}

-- Where a state is taken, messages come again that the state has: not for this one.
local UNLESS = { check_fifo = "state" }

local function words_of(class, field)
  local set, list = {}, {}
  local text = class.class[field]
  for word in (text ~= nil and ffi.string(text) or ""):gmatch "([%w_]+)[^%s]*" do
    set[word] = true
    list[#list + 1] = word
  end
  return set, list
end

-- Name and place of the layer above which it watches; nil: not all is given that it watches.
local function place_for(checker, layers)
  local _, needs = words_of(checker, "requires")
  local top
  for _, word in ipairs(needs) do
    local found
    for index = #layers, 1, -1 do
      if words_of(layers[index].class, "provides")[word] then found = index end
    end
    if not found then return nil end
    if not top or found < top then top = found end
  end
  return top
end

local function gives(layers, word)
  for _, layer in ipairs(layers) do
    if words_of(layer.class, "provides")[word] then return true end
  end
  return false
end

-- Does a layer of this stack give that word?
function promises.given(what, word) return gives(stacks.describe(what).layers, word) end

-- The description of a stack (a name, a path, a description, a function), watched.
function promises.watched(what)
  local description = stacks.describe(what)
  local layers, added = description.layers, {}
  for _, layer in ipairs(layers) do added[layer.class.name] = true end
  for _, name in ipairs(classes.names()) do
    local class = name:match "^check_" and not added[name] and classes.find(name)
    local index = class and not (UNLESS[name] and gives(layers, UNLESS[name]))
      and place_for(class, layers)
    if index then
      local below = layers[index].name
      local watched = stacks.describe(function(s)
        return s.extend(description, { s.before(below, s[name] {}) })
      end)
      if #(stacks.problems(watched)) == 0 then description = watched end
      layers = description.layers
    end
  end
  return description
end

return promises
