-- Descriptions of layers and guarantees as plain tables, for help, completion and generated pages.
--
-- They are read from the same declarations that the engine uses, for C and Lua layers alike.

local C = require "neap.base.cdef"
local attribute = require "neap.runtime.attribute"
local classes = require "neap.stack.classes"
local ffi = require "ffi"
local guarantees = require "neap.runtime.guarantees"
local to_text = require "neap.base.to_text"

local reference = {}

--- The ways in which a layer can relate to a guarantee such as FIFO order, for example by providing
--- or requiring it. `field` is the key in doc.Layer. `label` is the heading in the layer's help
--- text, and `inverse` is the heading in the guarantee's help text.
reference.RELATIONS = {
  { field = "provides", label = "Provides", inverse = "Provided by" },
  { field = "requires", label = "Requires", inverse = "Required by" },
  { field = "requires_above", label = "Requires above", inverse = "Required from above by" },
  { field = "conflicts", label = "Conflicts below", inverse = "Not allowed below" },
  { field = "breaks", label = "Breaks", inverse = "Broken by" },
}

local KINDS = { [C.NEAP_PARAM] = "param", [C.NEAP_GAUGE] = "gauge", [C.NEAP_COUNTER] = "counter" }
local TYPES = { [C.NEAP_NUMBER] = "number", [C.NEAP_BOOL] = "bool", [C.NEAP_CHOICE] = "choice",
  [C.NEAP_TEXT] = "text", [C.NEAP_REAL] = "real" }
local VISIBILITY = { [C.NEAP_COMMON] = "common", [C.NEAP_ADVANCED] = "advanced",
  [C.NEAP_HIDDEN] = "hidden" }
local UINT64_MAX = 18446744073709551615ULL

local text = ffi.new "char[128]"

local function str(pointer)
  return pointer ~= nil and ffi.string(pointer) or nil
end

local function quantity(number, unit)
  C.neap_quantity_text(number, unit, text, ffi.sizeof(text))
  return ffi.string(text)
end

local function default_of(decl)
  if decl.type == C.NEAP_BOOL and not decl.secret then return decl.value ~= 0 and "on" or "off" end
  return attribute.text(decl, ffi.new("struct neap_value",
    { number = decl.value, real = tonumber(decl.value) / 1e6, text = decl.text }))
end

-- Lists the alternatives of a choice or a boolean, or the keywords of a number.
local function named_values(decl)
  local names = decl.type == C.NEAP_BOOL and { "on", "off" } or {}
  local list = str(decl.type == C.NEAP_CHOICE and decl.choices or decl.words) or ""
  for name in list:gmatch "([^%s=]+)%S*" do names[#names + 1] = name end
  return names
end

local function range_of(decl)
  local names = named_values(decl)
  if decl.type == C.NEAP_CHOICE or decl.type == C.NEAP_BOOL then
    return table.concat(names, " | ")
  end
  if decl.type == C.NEAP_TEXT then return "text" end
  if decl.type == C.NEAP_REAL then
    return ("%s .. %s"):format(to_text(tonumber(decl.min) / 1e6), to_text(tonumber(decl.max) / 1e6))
  end
  local range
  if decl.max ~= 0 and decl.max ~= UINT64_MAX then
    range = quantity(decl.min, decl.unit) .. " .. " .. quantity(decl.max, decl.unit)
  else
    range = "at least " .. quantity(decl.min, decl.unit)
  end
  if decl.or_zero then range = "0 or " .. range end
  if #names > 0 then range = range .. " | " .. table.concat(names, " | ") end
  return range
end

--- Lists the constraints that a layer class declares between parameters.
---@param class ffi.cdata* struct neap_class
---@return neap.Constraint[]
function reference.constraints(class)
  local result = {}
  while class.constraints ~= nil and class.constraints[#result].lower ~= nil do
    local decl = class.constraints[#result]
    result[#result + 1] = { lower = str(decl.lower), upper = str(decl.upper),
      reason = str(decl.reason) }
  end
  return result
end

-- Returns a sentence for each constraint on the parameter `name`, to append to its description.
local function constraints_text(constraints, name)
  local sentences = ""
  for _, c in ipairs(constraints) do
    if c.lower == name then sentences = ("%s Must not exceed `%s`."):format(sentences, c.upper) end
    if c.upper == name then sentences = ("%s Must be at least `%s`."):format(sentences, c.lower) end
  end
  return sentences
end

--- Describes the attributes of a layer class.
---@param class ffi.cdata* struct neap_class
---@return table[] attrs as in doc.Layer
function reference.attributes(class)
  local result, index, constraints = {}, 0, reference.constraints(class)
  while class.attrs ~= nil and class.attrs[index].kind ~= 0 do
    local decl = class.attrs[index]
    local attr = { name = str(decl.name), kind = KINDS[decl.kind], type = TYPES[decl.type],
      unit = str(decl.unit) or "", doc = str(decl.doc) or "",
      live = ffi.string(C.neap_live_text(decl.live)) }
    if attr.kind == "param" then
      attr.default, attr.range = default_of(decl), range_of(decl)
      attr.values = named_values(decl)
      attr.visibility, attr.is_list = VISIBILITY[decl.visibility], decl.is_list
    elseif decl.type == C.NEAP_CHOICE or decl.type == C.NEAP_BOOL then
      attr.values = named_values(decl)
    end
    attr.doc = attr.doc .. constraints_text(constraints, attr.name)
    result[#result + 1] = attr
    index = index + 1
  end
  return result
end

--- Describes the operations of a layer class.
---@param class ffi.cdata* struct neap_class
---@return table[] ops as in doc.Layer
function reference.operations(class)
  local result, index = {}, 0
  while class.ops ~= nil and class.ops[index].name ~= nil do
    local name = str(class.ops[index].name)
    local readonly = (" %s "):format(str(class.readonly) or ""):find(" " .. name .. " ", 1, true)
    result[#result + 1] = { name = name, doc = str(class.ops[index].doc),
      readonly = readonly ~= nil }
    index = index + 1
  end
  return result
end

---@class doc.Layer
---@field name string
---@field doc string
---@field variant? string describes the file, if the layer is a variant
---@field lua boolean whether the layer is written in Lua
---@field provides string The guarantees that the layer provides, separated by spaces. The fields
---  `requires`, `requires_above`, `conflicts` and `breaks` have the same format.
---@field attrs table[] each has the strings `name`, `kind`, `type`, `unit`, `doc` and `live`;
---  parameters also have `default`, `range`, `visibility`, `is_list` and the named `values`
---@field ops { name: string, doc: string, readonly: boolean }[]

--- Describes a layer, loading it from the layer search path if necessary.
---@param name string
---@param found? LayerClass the class that a stack has under this name, which may be a variant
---@return doc.Layer? layer nil if no layer has this name
function reference.layer(name, found)
  found = found or classes.find(name) or classes.find_file(name)
  if not found then return nil end
  local class = found.class
  return { name = found.name, variant = found.variant and classes.describe_code(found.variant),
    doc = str(class.doc) or "", requires = str(class.requires) or "",
    requires_above = str(class.requires_above) or "", provides = str(class.provides) or "",
    conflicts = str(class.conflicts) or "", breaks = str(class.breaks) or "",
    attrs = reference.attributes(class), ops = reference.operations(class),
    lua = found.factory ~= nil }
end

--- Returns the names of the built-in layers and of all layers loaded so far.
---@return string[]
function reference.layer_names() return classes.names() end

--- Returns the parameters that a layer shows to users: the common ones, then the advanced ones.
---@param layer doc.Layer
---@return table[] common elements of `layer.attrs`
---@return table[] advanced
function reference.parameters(layer)
  local lists = { common = {}, advanced = {}, hidden = {} }
  for _, attr in ipairs(layer.attrs) do
    if attr.kind == "param" then table.insert(lists[attr.visibility], attr) end
  end
  return lists.common, lists.advanced
end

--- Returns the first sentence of an attribute's description.
---@param attr table an element of `attrs` in doc.Layer
---@return string
function reference.summary(attr) return attr.doc:match "^(.-%.) " or attr.doc end

--- Lists the common parameters of several layers, each with the first sentence of its description.
---@param names string[] layer names
---@return { layer: string, name: string, default: string, summary: string }[]
function reference.common_parameters(names)
  local result = {}
  for _, name in ipairs(names) do
    for _, attr in ipairs((reference.parameters(reference.layer(name)))) do
      result[#result + 1] = { layer = name, name = attr.name, default = attr.default,
        summary = reference.summary(attr) }
    end
  end
  return result
end

--- Returns the value that a stack definition gives to a layer's parameter. The last setting wins.
---@param layer table an element of `layers` in a stack description
---@param name string
---@return string? value nil if the parameter is not set; masked if it is secret
---@return string? location "file:line" of the setting
function reference.setting(layer, name)
  local attr = C.neap_attr_find(layer.class.class, name)
  local mask = attr ~= nil and attr.secret and attribute.MASK
  for index = #layer.settings, 1, -1 do
    local setting = layer.settings[index]
    if setting.name == name then return mask or to_text(setting.value), setting.at end
  end
end

--- Returns all guarantees that a layer can provide or require, in the order of their declaration.
---@return { name: string, doc: string, duties: string[], checker: string? }[] `checker` is from
---  neap.guarantee
function reference.guarantees()
  local result, index, texts = {}, 0, ffi.new "const char *[2]"
  local name = C.neap_bind_guarantee(index, texts)
  while name ~= nil do
    local defined, duties = guarantees.defined[ffi.string(name)] or {}, {}
    for duty in (str(texts[1]) or ""):gmatch "[^\n]+" do table.insert(duties, duty) end
    result[#result + 1] = { name = ffi.string(name), doc = defined.doc or str(texts[0]),
      duties = duties, checker = defined.checker }
    index = index + 1
    name = C.neap_bind_guarantee(index, texts)
  end
  return result
end

--- Tests whether a layer's list of guarantees contains `name`. Ignores any condition on the layer's
--- parameters, such as "(force=false)", that follows the name.
---@param list string for example "view stable(force=false)"
---@param name string
---@return boolean
function reference.has_guarantee(list, name)
  for term in list:gmatch "%S+" do
    if term:match "^[%w_]+" == name then return true end
  end
  return false
end

-- Turns "x=1,y!=0" into "x = 1 and y is not 0".
local function conditions_text(list)
  return (list:gsub("!=", " is not "):gsub("=", " = "):gsub(",", " and "))
end

--- Formats a layer's list of guarantees for help text. Parentheses after a guarantee give the
--- parameter values under which it applies. Adjacent guarantees with equal conditions are grouped.
---
---     a b(x=1,y!=0) c(x=1,y!=0)  -->  a, b c (if x = 1 and y is not 0)
---@param list string
---@return string
function reference.format_guarantees(list)
  local groups, last = {}, nil
  for term in list:gmatch "%S+" do
    local name, conditions = term:match "^([%w_]+)%(?([^)]*)"
    if conditions == last then
      local group = groups[#groups]
      group[#group + 1] = name
    else
      groups[#groups + 1] = { name, conditions = conditions }
    end
    last = conditions
  end
  local out = {}
  for index, group in ipairs(groups) do
    local names = table.concat(group, " ")
    out[index] = group.conditions == "" and names
      or ("%s (if %s)"):format(names, conditions_text(group.conditions))
  end
  return table.concat(out, ", ")
end

return reference
