-- Adds checker layers to a stack, to verify its guarantees while it runs.
--
-- A checker is a registered layer named check_*. Its `requires` lists the guarantees that it
-- verifies. It is inserted directly above the topmost layer that provides one of them, except for
-- those in AT_TOP.

local classes = require "neap.stack.classes"
local ffi = require "ffi"
local stacks = require "neap.stack"

local checkers = {}

-- Maps a checker layer to a guarantee that conflicts with it. The checker is not added to stacks
-- that provide the guarantee. State transfer can redeliver multicasts, which check_fifo would
-- report as duplicates.
local OMIT_WITH = { check_fifo = "state" }

-- The checkers that observe the application and so belong at the top, each with the guarantees for
-- which it is added. check_total is idle until the stack provides "total", and a stack that
-- provides "sync" can gain a sequencer at run time.
local AT_TOP = { check_sync = { "sync" }, check_total = { "total", "sync" } }

-- Returns the guarantee names in a layer class's `provides` or `requires`, as a set and as a list.
-- Conditions are dropped: "stable(mode=nak)" counts as "stable".
local function guarantees_of(class, field)
  local set, list = {}, {}
  local text = class.class[field]
  for guarantee in (text ~= nil and ffi.string(text) or ""):gmatch "([%w_]+)[^%s]*" do
    set[guarantee] = true
    list[#list + 1] = guarantee
  end
  return set, list
end

local function provides(layers, guarantee)
  for _, layer in ipairs(layers) do
    if guarantees_of(layer.class, "provides")[guarantee] then return true end
  end
  return false
end

-- Finds where to insert `checker`, a layer that verifies guarantees such as FIFO order. Returns the
-- index of the layer that will be directly below it, or nil if the stack lacks one of the
-- guarantees.
local function insertion_index(checker, layers)
  if AT_TOP[checker.name] then
    for _, guarantee in ipairs(AT_TOP[checker.name]) do
      if provides(layers, guarantee) then return 1 end
    end
    return nil
  end
  local _, required = guarantees_of(checker, "requires")
  local top
  for _, guarantee in ipairs(required) do
    local found
    for index = #layers, 1, -1 do
      if guarantees_of(layers[index].class, "provides")[guarantee] then found = index end
    end
    if not found then return nil end
    if not top or found < top then top = found end
  end
  return top
end

--- Tests whether any layer of a stack declares that it provides a guarantee.
---@param source string|function|neap.StackDescription
---@param guarantee string
---@return boolean
function checkers.provides(source, guarantee)
  return provides(stacks.describe(source).layers, guarantee)
end

--- Returns a stack with all applicable checkers added. Checkers that are already present or would
--- make the stack invalid are skipped. The argument is not modified.
---@param source string|function|neap.StackDescription
---@return neap.StackDescription
function checkers.add_to(source)
  local description = stacks.describe(source)
  local layers, present = description.layers, {}
  for _, layer in ipairs(layers) do present[layer.class.name] = true end
  for _, name in ipairs(classes.names()) do
    local class = name:match "^check_" and not present[name] and classes.find(name)
    local index = class and not (OMIT_WITH[name] and provides(layers, OMIT_WITH[name]))
      and insertion_index(class, layers)
    if index then
      local below = layers[index].name
      local candidate = stacks.describe(function(s)
        return s.extend(description, { s.before(below, s[name] {}) })
      end)
      if #(stacks.problems(candidate)) == 0 then description = candidate end
      layers = description.layers
    end
  end
  return description
end

return checkers
