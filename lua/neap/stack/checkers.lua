-- Adds checker layers to a stack. verified.lua tells which guarantees of a run they have verified.
--
-- A checker is a layer that verifies guarantees while the stack runs. BUILT_IN lists those that
-- come with Neap, and neap.guarantee declares others.

local classes = require "neap.stack.classes"
local core = require "neap.core"
local errors = require "neap.base.errors"
local guarantees = require "neap.runtime.guarantees"
local keys = require "neap.base.keys"
local native = require "neap.stack.native"
local stacks = require "neap.stack"
local suggest = require "neap.base.suggest"

local checkers = {}

-- Each entry lists the guarantees that the checker `name` verifies. The checker goes directly above
-- their topmost provider, if the stack provides them all. The other fields are exceptions:
--
--   above      The guarantees that determine the position instead.
--   at_top     The checker observes the application, and is added for any of these guarantees.
--   unless     The checker is not added to a stack that provides this guarantee.
--   above_any  Like `above`, but one of these guarantees is enough.
--   instead_of The checker is added only if the stack lacks this other checker.
--   switches   The checker has a parameter for each guarantee, which turns its check on.
--   evidence   A counter of the checker. While it is 0, the checker has not verified anything.
local BUILT_IN = {
  { name = "check_fifo", "mcast_fifo", "mcast_reliable", "ucast_fifo", "ucast_reliable" },
  { name = "check_order", "mcast_fifo", "mcast_reliable", "ucast_fifo", "ucast_reliable",
    instead_of = "check_fifo", above_any = { "mcast_fifo", "ucast_fifo" }, switches = true },
  { name = "check_frag", "frag" },
  { name = "check_raft", "consensus", evidence = "delivered" },
  { name = "check_rsvp", "rsvp", unless = "filter" },
  { name = "check_sealed", "sealed" },
  { name = "check_settings", "settings" },
  { name = "check_stable", "stable", above = { "mcast_reliable", "digest" } },
  { name = "check_state", "state", at_top = { "state" } },
  { name = "check_sync", "sync", at_top = { "sync" }, unless = "filter" },
  -- A stack that provides "sync" can gain a sequencer at run time. Until then, check_total is idle.
  { name = "check_total", "total", at_top = { "total", "sync" }, evidence = "compared",
    unless = "filter" },
  { name = "check_view", "view" },
}

--- Lists the built-in checkers and those of neap.guarantee.
---@return table[] checkers as in BUILT_IN; the latter have `is_custom` and a `directory`
function checkers.all()
  local list = keys.copy(BUILT_IN)
  for _, guarantee in ipairs(guarantees.defined) do
    if guarantee.checker then
      list[#list + 1] = { name = guarantee.checker, guarantee.name, is_custom = true,
        directory = guarantee.directory }
    end
  end
  return list
end

-- ---- Insertion ----------------------------------------------------------------------------------

-- Returns the index of the topmost layer that provides a guarantee, or nil.
local function find_provider(layers, guarantee)
  for index, layer in ipairs(layers) do
    if guarantees.of(layer.class, "provides")[guarantee] then return index end
  end
end

-- Returns the index of the layer that goes directly below a checker, or nil if the checker does not
-- apply to the stack.
local function insertion_index(checker, layers)
  if checker.unless and find_provider(layers, checker.unless) then return nil end
  for _, guarantee in ipairs(checker.at_top or {}) do
    if find_provider(layers, guarantee) then return 1 end
  end
  if checker.instead_of and stacks.find_class(layers, checker.instead_of) then return nil end
  local top = math.huge
  if checker.above_any then
    for _, guarantee in ipairs(checker.above_any) do
      top = math.min(top, find_provider(layers, guarantee) or top)
    end
    return top < math.huge and top or nil
  end
  for _, guarantee in ipairs(checker.above or checker) do
    local index = find_provider(layers, guarantee)
    if not index then return nil end
    top = math.min(top, index)
  end
  return top
end

--- Tests whether any layer of a stack declares that it provides a guarantee.
---@param source string|function|neap.StackDescription
---@param guarantee string
---@return boolean
function checkers.provides(source, guarantee)
  return find_provider(stacks.describe(source).layers, guarantee) ~= nil
end

--- Finds a checker in a stack, if it is in a position from which it verifies `guarantee`.
---@param checker table an element of checkers.all()
---@param guarantee string
---@param layers table[] top first, each with its `class`
---@return table|nil layer
function checkers.find(checker, guarantee, layers)
  local index = keys.set(checker)[guarantee] and stacks.find_class(layers, checker.name)
  local provider = find_provider(layers, guarantee) or math.huge
  return index and (checker.above or index < provider) and layers[index] or nil
end

-- Returns the parameters of a checker that goes above the layer at `index`.
local function settings_of(checker, description, index)
  if not checker.switches then return {} end
  local below = stacks.describe(function(s)
    return s.stack "below" { "The layers below a checker.", unpack(description.layers, index) }
  end)
  local spec, _, anchors = native.build(below, function() end)
  local provided = keys.set(core.guarantees(spec, anchors)) -- `spec` points into `anchors`.
  local settings = {}
  for _, guarantee in ipairs(checker) do settings[guarantee] = provided[guarantee] or false end
  local above = guarantees.of(description.layers[index].class, "requires_above")
  settings.has_links = above.members and not find_provider(description.layers, "view")
  return settings
end

-- Returns a copy of a stack with a checker at `index`, or nil if a built-in checker does not fit.
local function insert(description, checker, index)
  local class = classes.find(checker.name) or classes.find_file(checker.name, checker.directory)
    or errors.raise("guarantee %s: no layer called '%s'%s", checker[1], checker.name,
      suggest.nearest(checker.name, classes.names()))
  local layer = stacks.layer(class, settings_of(checker, description, index))
  local candidate = stacks.describe(function(s)
    return s.extend(description, { s.before(description.layers[index].name, layer) })
  end)
  local problem = stacks.problems(candidate)[1]
  if not problem then return candidate end
  if checker.is_custom then
    errors.raise("guarantee %s: cannot insert its checker: %s", checker[1], problem)
  end
end

-- Returns a stack with the applicable checkers for which `is_wanted` is true, and their names.
local function add(description, is_wanted)
  local added = {}
  for _, checker in ipairs(checkers.all()) do
    local layers = description.layers
    local index = not stacks.find_class(layers, checker.name) and insertion_index(checker, layers)
    local checked = index and is_wanted(checker) and insert(description, checker, index)
    if checked then description, added[checker.name] = checked, true end
  end
  return description, added
end

--- Returns a stack with all applicable checkers added. Checkers that are already present are
--- skipped, and so are built-in ones whose requirements the stack does not meet. Raises an error if
--- a checker of neap.guarantee cannot be inserted. The argument is not modified, and is returned
--- as it is if it is invalid.
---@param source string|function|neap.StackDescription
---@return neap.StackDescription description
function checkers.add_to(source)
  local description = stacks.describe(source)
  if stacks.problems(description)[1] then return description end
  return (add(description, function() return true end))
end

--- Like checkers.add_to, for interactive use. It omits the built-in checkers that have a header, so
--- that the packets stay the same, and stack:layers() and traces will not show the added layers.
--- Raises an error that lists the problems of an invalid stack.
---@param source string|function|neap.StackDescription
---@return neap.StackDescription description
function checkers.add_hidden(source)
  local unchecked = stacks.prepare(source).description
  local description, added = add(unchecked, function(checker)
    return checker.is_custom or classes.find(checker.name).class.headers == nil
  end)
  if next(added) then description.hidden, description.unchecked = added, unchecked end
  return description
end

return checkers
