-- The guarantees that the application has defined with neap.guarantee.
--
-- C holds the names of all guarantees, because it validates the stacks. This module adds what only
-- Lua needs: the current description and the name of the checker.

local C = require "neap.base.cdef"
local Options = require "neap.base.options"
local errors = require "neap.base.errors"
local ffi = require "ffi"
local public = require "neap.base.public"

local guarantees = {}

--- The definitions `{ name, doc, checker, directory }`, as a list and by name. `directory` is that
--- of the defining file.
guarantees.defined = {}

--- Returns the guarantees that a layer class names. Conditions are dropped, so "stable(mode=nak)"
--- counts as "stable".
---@param class LayerClass
---@param field string "provides", "requires", "requires_above", "conflicts" or "breaks"
---@return table<string, true> set
function guarantees.of(class, field)
  local set, text = {}, class.class[field]
  for name in (text ~= nil and ffi.string(text) or ""):gmatch "([%w_]+)%S*" do set[name] = true end
  return set
end

local function checker_name(name, checker)
  if checker == nil or type(checker) == "string" then return checker end
  if type(rawget(checker, "class")) == "table" then return checker.class.name end
  errors.raise("guarantee %s: 'checker' must be a layer, as in checker = neap.layer \"check_%s\" "
    .. "{ ... }, got a plain table", name, name)
end

--- The argument of neap.guarantee.
---@class neap.GuaranteeDefinition: NeapStrict
---@field doc string What holds above a layer that provides the guarantee.
---@field checker? neap.LayerConstructor|string The layer that verifies it: a result of neap.layer,
---  or a name, which is looked up as in a stack file, starting next to the file that defines the
---  guarantee. Scenarios and the simulated REPL insert it directly above the topmost provider. If
---  it has an operation `check_complete`, a scenario calls that at the end, when no message is in
---  flight.

--- Defines a guarantee, which layers in Lua and C can then provide, require, break or conflict
--- with. Defining it again replaces the definition. With the name of a built-in guarantee, this
--- adds a checker to it. Raises an error if the definition is invalid, or if the process already
--- has 64 guarantees, including the built-in ones.
---
---     neap.guarantee "nonempty" {
---       doc = "no delivered message is empty",
---       checker = neap.layer "check_nonempty" {
---         doc = "Checks that no delivered message is empty.",
---         each_up = function(self, m)
---           if m.body == "" then self:violation("%s's message is empty", m.from) end
---           self:pass_up(m)
---         end,
---       },
---     }
---@api neap.guarantee
---@param name string A letter followed by letters, digits or underscores.
---@return fun(definition:neap.GuaranteeDefinition) define
function guarantees.define(name)
  if type(name) ~= "string" or not name:match "^%a[%w_]*$" or #name >= C.NEAP_NAME_MAX then
    errors.raise("neap.guarantee: the name must be an identifier of at most %d characters, "
      .. "got '%s'", C.NEAP_NAME_MAX - 1, tostring(name))
  end
  local directory = debug.getinfo(2, "S").source:match "^@(.*/)" or ""
  return function(definition, ...)
    local operation = "guarantee " .. name
    public.check_count(operation, 1, definition, ...)
    definition = Options.check(operation, definition, { doc = "string", checker = "string|table" })
    if not definition.doc then errors.raise("%s: the definition must have a 'doc'", operation) end
    local checker = checker_name(name, definition.checker)
    if not C.neap_guarantee_define(name, definition.doc) then
      errors.raise("%s: the process already has the maximum number of guarantees", operation)
    end
    local defined = guarantees.defined
    if not defined[name] then
      defined[name] = { name = name }
      table.insert(defined, defined[name])
    end
    defined[name].doc, defined[name].checker = definition.doc, checker
    defined[name].directory = directory
  end
end

return guarantees
