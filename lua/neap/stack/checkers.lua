-- Adds checker layers to a stack, and tells which guarantees of a run they have verified.
--
-- A checker is a layer that verifies guarantees while the stack runs. BUILT_IN lists those that
-- come with Neap, and neap.guarantee declares others.

local C = require "neap.base.cdef"
local PRIVATE = require "neap.runtime.private"
local attribute = require "neap.runtime.attribute"
local classes = require "neap.stack.classes"
local core = require "neap.core"
local errors = require "neap.base.errors"
local ffi = require "ffi"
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
--   fallback   The checker is added for either kind of FIFO order, if the stack lacks this other
--              checker. It has a parameter for each guarantee that turns its check on.
--   evidence   A counter of the checker. While it is 0, the checker has not verified anything.
local BUILT_IN = {
  -- State transfer can redeliver multicasts, which check_fifo would report as duplicates.
  { name = "check_fifo", "mcast_fifo", "mcast_reliable", "ucast_fifo", "ucast_reliable",
    unless = "state" },
  { name = "check_order", "mcast_fifo", "mcast_reliable", "ucast_fifo", "ucast_reliable",
    unless = "state", fallback = "check_fifo" },
  { name = "check_frag", "frag" },
  { name = "check_rsvp", "rsvp" },
  { name = "check_sealed", "sealed" },
  { name = "check_settings", "settings" },
  { name = "check_stable", "stable", above = { "mcast_reliable", "digest" } },
  { name = "check_state", "state" },
  { name = "check_sync", "sync", at_top = { "sync" } },
  -- A stack that provides "sync" can gain a sequencer at run time. Until then, check_total is idle.
  { name = "check_total", "total", at_top = { "total", "sync" }, evidence = "compared" },
  { name = "check_view", "view" },
}

-- Returns BUILT_IN and the checkers of neap.guarantee. Only the latter have a `directory`.
local function all_checkers()
  local list = keys.copy(BUILT_IN)
  for _, guarantee in ipairs(guarantees.defined) do
    if guarantee.checker then
      list[#list + 1] = { name = guarantee.checker, guarantee.name,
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

local function find_class(layers, name)
  for index, layer in ipairs(layers) do
    if layer.class.name == name then return index end
  end
end

-- Returns the index of the layer that goes directly below a checker, or nil if the checker does not
-- apply to the stack.
local function insertion_index(checker, layers)
  if checker.unless and find_provider(layers, checker.unless) then return nil end
  for _, guarantee in ipairs(checker.at_top or {}) do
    if find_provider(layers, guarantee) then return 1 end
  end
  if checker.fallback then
    local top = math.min(find_provider(layers, "mcast_fifo") or math.huge,
      find_provider(layers, "ucast_fifo") or math.huge)
    return not find_class(layers, checker.fallback) and top < math.huge and top or nil
  end
  local top = math.huge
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

-- Returns the parameters of a checker that goes above the layer at `index`.
local function settings_of(checker, description, index)
  if not checker.fallback then return {} end
  local below = stacks.describe(function(s)
    return s.stack "below" { "The layers below a checker.", unpack(description.layers, index) }
  end)
  local settings, spec, _, anchors = {}, native.build(below, function() end)
  local provided = keys.set(core.guarantees(spec, anchors)) -- `spec` points into `anchors`.
  for _, guarantee in ipairs(checker) do settings[guarantee] = provided[guarantee] or false end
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
  if checker.directory then
    errors.raise("guarantee %s: cannot insert its checker: %s", checker[1], problem)
  end
end

-- Returns a stack with the applicable checkers for which `is_wanted` is true, and their names.
local function add(description, is_wanted)
  local added = {}
  for _, checker in ipairs(all_checkers()) do
    local layers = description.layers
    local index = not find_class(layers, checker.name) and insertion_index(checker, layers)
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
  local description, added = add(stacks.prepare(source).description, function(checker)
    return checker.directory or classes.find(checker.name).class.headers == nil
  end)
  if next(added) then description.hidden = added end
  return description
end

-- ---- Results ------------------------------------------------------------------------------------

-- Returns the running layers of a channel as { name, class, pointer }, or nil if it has no stack.
local function running_layers(pointer)
  local layers = {}
  while pointer and C.neap_bind_layer_at(pointer, #layers) ~= nil do
    local layer = C.neap_bind_layer_at(pointer, #layers)
    layers[#layers + 1] = { name = ffi.string(layer.name), pointer = layer,
      class = { name = ffi.string(layer.class.name), class = layer.class } }
  end
  return layers[1] and layers
end

-- Returns the guarantees that a member's stack provided when it joined, or provides now.
local function provided_by(description, layers)
  local prepared = stacks.prepare(description)
  local provided = keys.set(core.guarantees(prepared.spec, prepared))
  for _, layer in ipairs(layers or {}) do
    for _, name in ipairs(keys.sorted(guarantees.of(layer.class, "provides"))) do
      if C.neap_bind_provides(layer.pointer, name) then provided[name] = true end
    end
  end
  provided.jgroups5 = nil -- It describes the wire format, not the behaviour in a run.
  return provided
end

-- Returns the layer of `checker` if it is in a position from which it verifies `guarantee`.
local function verifying_layer(checker, guarantee, layers)
  local index = keys.set(checker)[guarantee] and find_class(layers, checker.name)
  local provider = find_provider(layers, guarantee) or math.huge
  return index and (checker.above or index < provider) and layers[index] or nil
end

local function has_evidence(checker, layer)
  if not checker.evidence then return true end
  return layer.pointer ~= nil and attribute.read(layer.pointer,
    C.neap_bind_attr_find(layer.pointer.class, checker.evidence)) > 0
end

-- Updates the result for one guarantee with a member whose stack has `layers`.
local function add_member(result, layers, violated)
  local is_checked = false
  for _, checker in ipairs(all_checkers()) do
    local layer = verifying_layer(checker, result.name, layers)
    if layer then
      is_checked, result.checker = true, checker.name
      result.has_evidence = result.has_evidence or has_evidence(checker, layer)
      result.is_violated = result.is_violated or violated[layer.name]
    end
  end
  result.has_gap = result.has_gap or not is_checked
end

--- Tells for each guarantee that the stacks of a run provide whether it was verified. A guarantee
--- has "held" only if every member that provides it has its checker, and none reported a violation.
--- A violation counts against all the guarantees of its checker.
---@param world table a simulation's world
---@param violations { layer: string }[]
---@return { name: string, status: string, checker: string? }[] results sorted by name; `status` is
---  "held", "violated" or "not checked"
function checkers.results(world, violations)
  local by_name, violated, list = {}, {}, {}
  for _, violation in ipairs(violations) do violated[violation.layer] = true end
  for _, id in ipairs(keys.sorted(world.descriptions)) do
    local description, channel = world.descriptions[id], world.channels[id]
    local layers = running_layers(channel and channel[PRIVATE].pointer)
    for _, name in ipairs(keys.sorted(provided_by(description, layers))) do
      by_name[name] = by_name[name] or { name = name }
      add_member(by_name[name], layers or description.layers, violated)
    end
  end
  for index, name in ipairs(keys.sorted(by_name)) do
    local result = by_name[name]
    local status = result.is_violated and "violated"
      or result.has_evidence and not result.has_gap and "held" or "not checked"
    list[index] = { name = name, status = status,
      checker = status ~= "not checked" and result.checker or nil }
  end
  return list
end

return checkers
