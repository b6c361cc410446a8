-- Changes the layers of a running stack: stack:insert, stack:remove and stack:replace.
--
-- The arguments are checked here and become an edit. C validates the resulting stack and applies a
-- local edit at once (csrc/config/stack_edit.h). The journal keeps each edit with its inverse,
-- which stack:undo turns into an edit again.

local C = require "neap.base.cdef"
local Options = require "neap.base.options"
local PRIVATE = require "neap.runtime.private"
local Recorder = require "neap.runtime.recorder"
local classes = require "neap.stack.classes"
local core = require "neap.core"
local errors = require "neap.base.errors"
local ffi = require "ffi"
local keys = require "neap.base.keys"
local quantity = require "neap.base.quantity"
local reconfig = require "neap.channel.reconfig"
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
    or errors.raise("%s: no layer called '%s'%s", op, name, suggest.nearest(name, classes.names()))
end

-- Converts any of the forms of a layer that stack:insert accepts to a layer of a description.
local function layer_of(op, given)
  if type(given) == "string" then return stacks.layer(find_class(op, given), {}) end
  if type(given) == "number" then
    errors.raise("%s: expected a layer, got a number. At the REPL, drop and delay return the "
      .. "id of a new fault rule (see rules()); write their layers as { \"delay\", up = ... }", op)
  elseif type(given) ~= "table" then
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

local function check_options(op, options)
  options = Options.check(op, options, op == "insert" and INSERT_OPTIONS or OPTIONS)
  for _, key in ipairs { "timeout", "wait" } do
    if options[key] ~= nil and not options.all then
      errors.raise("%s: option '%s' requires all = true", op, key)
    end
  end
  if options.timeout then quantity.ns(options.timeout) end -- Raises if it is invalid.
  return options
end

-- Builds an edit. Raises an error if the parameters of its layer are invalid.
local function new_edit(op, target, below, layer)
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

local function record(private, edit, options)
  private.world:input { "edit", private.label, edit.op, edit.target, edit.layer,
    below = edit.below, all = options.all, undo = options.undo,
    timeout = options.timeout and Recorder.plain(options.timeout) }
end

-- Applies an edit. `options` has those of stack:insert, and `undo` and `undoes` as in reconfig.lua.
local function submit(channel, edit, options)
  local private = channel[PRIVATE]
  if options.all and options.wait ~= false then
    private.world:check_can_wait(options.undo and "undo" or edit.op .. " with all = true")
  end
  if not private.pointer then return nil, "closed" end
  if private.layer_error and options.all then return nil, "closed", private.layer_error end
  if private.world.tracks_input then record(private, edit, options) end
  local class = edit.layer and edit.layer.class
  if class and class.factory then
    core.set_layer_factory(private.world.handle, class.class, class.factory)
  end
  if options.all then return require("neap.channel.group_edit").request(channel, edit, options) end
  -- Passing `edit` keeps the memory that edit.native points to alive.
  local code, problem = core.edit(private.world.handle, private.id, edit.native, options.undo, edit)
  if code < 0 then return nil, errors.code_name(code), problem ~= "" and problem or nil end
  return true, reconfig.finish_local(channel, options)
end

--- Implements stack:insert, which documents the parameters and results.
function layer_edit.insert(channel, layer, options)
  options = check_options("insert", options)
  layer = layer_of("insert", layer)
  if (options.above == nil) == (options.below == nil) then
    errors.raise "insert: give exactly one of the options 'above' and 'below'"
  end
  local edit = new_edit("insert", options.above or options.below, options.below ~= nil, layer)
  return submit(channel, edit, options)
end

--- Implements stack:remove, which documents the parameters and results.
function layer_edit.remove(channel, name, options)
  return submit(channel, new_edit("remove", name), check_options("remove", options))
end

--- Implements stack:replace, which documents the parameters and results.
function layer_edit.replace(channel, name, layer, options)
  local edit = new_edit("replace", name, false, layer_of("replace", layer))
  return submit(channel, edit, check_options("replace", options))
end

--- Repeats an edit while a recorded simulation is replayed.
---@param channel neap.Channel
---@param entry table an "edit" entry of a recording
---@param layer? table the entry's layer, as an element of a stack description's `layers`
function layer_edit.replay(channel, entry, layer)
  submit(channel, new_edit(entry[3], entry[4], entry.below, layer),
    { all = entry.all, undo = entry.undo, timeout = entry.timeout, wait = false })
end

--- Reverts a change of layers. The results are those of stack:undo.
---@param channel neap.Channel
---@param entry neap.JournalEntry
function layer_edit.undo(channel, entry)
  if #entry > 1 then
    return nil, "refused", "the last change affected several layers; change them back one by one"
  end
  local inverse, layer = entry[1].inverse, nil
  if inverse.layer then
    if not classes.find(inverse.layer[1]) then
      return nil, "refused", ("the layer '%s' is no longer defined"):format(inverse.layer[1])
    end
    layer = layer_of("undo", inverse.layer)
  end
  return submit(channel, new_edit(inverse.op, inverse.target, inverse.below, layer),
    { all = entry.all or nil, undo = true, undoes = entry.set })
end

return layer_edit
