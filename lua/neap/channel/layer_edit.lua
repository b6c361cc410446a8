-- Changes the layers of a running stack: stack:insert, stack:remove and stack:replace.
--
-- The arguments are checked here and become an edit. C validates the resulting stack and applies a
-- local edit at once (csrc/config/stack_edit.h). The journal keeps each edit with its inverse,
-- which stack:undo turns into an edit again.

local C = require "neap.base.cdef"
local Options = require "neap.base.options"
local classes = require "neap.stack.classes"
local errors = require "neap.base.errors"
local exposed = require "neap.channel.exposed"
local introspect = require "neap.runtime.introspect"
local ffi = require "ffi"
local keys = require "neap.base.keys"
local reconfig = require "neap.channel.reconfig"
local redact = require "neap.base.redact"
local stacks = require "neap.stack"
local suggest = require "neap.base.suggest"

local layer_edit = {}

---@class LayerEdit
---@field op string "insert", "remove" or "replace"
---@field target string the layer to remove or replace, or the neighbor of the one to insert
---@field below? boolean insert below `target` instead of above it
---@field layer? table the new layer, as an element of a stack description's `layers`
---@field native ffi.cdata* the struct neap_stack_edit; valid as long as this table is referenced

local OPS = { insert = C.NEAP_EDIT_INSERT, remove = C.NEAP_EDIT_REMOVE,
  replace = C.NEAP_EDIT_REPLACE }

local OPTIONS = { all = "boolean", timeout = "any", wait = "boolean" }
local INSERT_OPTIONS = { all = "boolean", timeout = "any", wait = "boolean", above = "string",
  below = "string" }

-- ---- Arguments ----------------------------------------------------------------------------------

local function find_class(op, name)
  return classes.find(name) or classes.find_file(name, false)
    or errors.raise("%s: no layer called '%s'%s", op, redact.name(name),
      suggest.nearest(name, classes.names()))
end

--- Converts any of the forms of a layer that stack:insert accepts to a layer of a description.
function layer_edit.layer_of(op, given)
  if type(given) == "string" then return stacks.layer(find_class(op, given), {}) end
  if type(given) ~= "table" then
    errors.raise("%s: expected a layer such as \"drop\" or { \"discard\", up = 0.1 }, got %s", op,
      type(given))
  end
  if type(given[1]) == "string" then
    local params = keys.copy(given)
    params[1] = nil
    return stacks.layer(find_class(op, given[1]), params)
  end
  if not classes.is_class(given.class) then
    errors.raise("%s: a table must start with the layer's name, as in { \"discard\", up = 0.1 }",
      op)
  end
  return given.settings and given or stacks.layer(given.class, {})
end

-- Like layer_of, for a layer that the application names.
local function new_layer(channel, op, given)
  local layer = layer_edit.layer_of(op, given)
  local stack_dir = introspect.description(channel).directory or false
  local problem = classes.check_hides_no_file(layer.class, stack_dir)
  if problem then errors.raise("%s: %s", op, problem) end
  if exposed.has(channel, layer.name) then
    errors.raise("%s: %s exposes '%s'; give the layer another name", op, channel.name, layer.name)
  end
  if layer.class.process then -- The caller may have named another process's copy.
    layer = keys.copy(layer)
    layer.class = classes.find(layer.class.name, introspect.world(channel).processes[channel.name])
  end
  return layer
end

local function check_options(op, options)
  options = Options.check(op, options, op == "insert" and INSERT_OPTIONS or OPTIONS)
  reconfig.check_options(op, { all = options.all, timeout = options.timeout, wait = options.wait })
  return keys.copy(options)
end

--- Builds an edit from the fields of a LayerEdit. Raises an error if its layer's parameters are
--- invalid.
---@return LayerEdit edit
function layer_edit.new(op, target, below, layer)
  if type(target) ~= "string" or target:find "%z" then
    errors.raise("%s: expected the name of a layer, got %s", op,
      type(target) == "string" and ("%q"):format(target) or type(target))
  end
  local native = ffi.new "struct neap_stack_edit"
  local edit = { op = op, target = target, below = below or nil, layer = layer, native = native }
  native.op, native.target, native.below = OPS[op], target, below or false
  if layer then
    edit.prepared = stacks.prepare_layer(layer)
    native.layer = edit.prepared.spec.layers[0]
  end
  return edit
end

-- ---- Applying -----------------------------------------------------------------------------------

local function submit(channel, edit, options)
  if edit.layer then -- The group's layers get their origin in C.
    edit.layer = keys.copy(edit.layer)
    edit.layer.origin, edit.native.layer.origin = "member change", C.NEAP_ORIGIN_MEMBER
  end
  return reconfig.apply_step(channel, { edits = { edit } }, options)
end

--- Implements stack:insert, which documents the parameters and results.
function layer_edit.insert(channel, layer, options)
  options = check_options("insert", options)
  layer = new_layer(channel, "insert", layer)
  if (options.above == nil) == (options.below == nil) then
    errors.raise "insert: give exactly one of the options 'above' and 'below'"
  end
  local edit = layer_edit.new("insert", options.above or options.below, options.below ~= nil, layer)
  return submit(channel, edit, options)
end

--- Implements stack:remove, which documents the parameters and results.
function layer_edit.remove(channel, name, options)
  return submit(channel, layer_edit.new("remove", name), check_options("remove", options))
end

--- Implements stack:replace, which documents the parameters and results.
function layer_edit.replace(channel, name, layer, options)
  local edit = layer_edit.new("replace", name, false, new_layer(channel, "replace", layer))
  return submit(channel, edit, check_options("replace", options))
end

return layer_edit
