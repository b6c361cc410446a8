-- Generates definitions for lua-language-server from the declarations of layers.
--
-- Each layer becomes a global, as in a stack file, and a field of channels and running stacks. The
-- classes that get such fields are declared in Neap's modules and only extended here, so the
-- definitions of the built-in layers and those of users' layers can be in separate files.

local api = require "neap.repl.help.api"
local attribute = require "neap.runtime.attribute"
local classes = require "neap.stack.classes"
local errors = require "neap.base.errors"
local fs = require "neap.base.fs"
local reference = require "neap.stack.reference"
local stack = require "neap.stack"

local luals = {}

-- The annotations for one layer. Channels and stacks get separate classes for the layer's fields.
--
-- A program may assign a table with only some of the parameters to a layer. The language server
-- accepts that because "(partial)" makes the inherited fields of a class optional.
--
-- A class that inherits from NeapStrict (base/options.lua) rejects undeclared keys. neap.Stack
-- allows any key, so the server would not report a misspelt field of its layers without NeapStrict.
-- neap.Channel allows only declared keys, so its layers do not need it.
local LAYER = [[
---@class NeapParameters.${name}: NeapStrict
${parameters}
---@class NeapArguments.${name}: NeapParameters.${name}
---@field as? string Another name for the layer, which lets a stack contain it twice.

---@class NeapFields.${name}
${fields}
---@class (partial) NeapChannelLayer.${name}: NeapFields.${name}

---@class (partial) NeapStackLayer.${name}: NeapFields.${name}, NeapStrict

---@class (partial) neap.Parameters
${doc}---@field ${name}? NeapParameters.${name}

---@class (partial) neap.Channel
${doc}---@field ${name} NeapChannelLayer.${name}

---@class (partial) neap.Stack
${doc}---@field ${name} NeapStackLayer.${name}

---@alias (partial) neap.LayerName "${name}"
]]

local CONSTRUCTOR = [[

${doc}---@param parameters NeapArguments.${name}
---@return neap.StackLayer
function ${name}(parameters) end
]]

local QUANTITIES = { ns = "neap.Duration", bytes = "neap.Size" }
local LUA_TYPES = { number = "number", real = "number", bool = "boolean", text = "string" }
-- A parameter that accepts "on" or "off" also accepts the corresponding boolean.
local SYNONYMS = { on = "true", off = "false" }

local function comment(text) return "--- " .. text:gsub("\n", "\n--- ") .. "\n" end

local function field(name, type, help)
  return ("%s---@field %s %s\n"):format(comment(help), name, type)
end

-- Returns the type of the values that a parameter accepts.
local function parameter_type(attr)
  local quantity = QUANTITIES[attr.unit]
  local types = { quantity and quantity .. "Like" or LUA_TYPES[attr.type] }
  if attr.is_list then table.insert(types, "(string|false)[]") end
  for _, word in ipairs(attr.values) do
    table.insert(types, ("%q"):format(word))
    types[#types + 1] = SYNONYMS[word] or word:match "^%d+$"
  end
  return table.concat(types, "|")
end

--- Returns the definitions of one layer.
---@param class LayerClass
---@param as? string the name that a stack gives it; unlike the class's name, it is not a global
---@return string
function luals.layer(class, as)
  local layer, parameters, fields = assert(reference.layer(class.name, class)), {}, {}
  for _, attr in ipairs(layer.attrs) do
    local unit = (attr.unit == "" or QUANTITIES[attr.unit]) and "" or (" (%s)"):format(attr.unit)
    if attr.kind == "param" then
      local help = ("%s\n\n- Default: %s\n- Values: %s%s\n- Change: %s"):format(attr.doc,
        attr.default == "" and "empty" or "`" .. attr.default .. "`", attr.range, unit,
        attribute.effect(attr.name, attr.live))
      -- A numeric parameter accepts a number or a string, but always reads as a number. A field has
      -- one type for both directions. With "number|string", the server would warn wherever a
      -- program computes with the value, so the readable field gets the type "any".
      local type = parameter_type(attr)
      table.insert(parameters, field(attr.name .. "?", type:gsub("^number$", "%0|string"), help))
      table.insert(fields, field(attr.name, type:gsub("^number$", "any"), help))
    else
      local type = attr.kind == "gauge" and QUANTITIES[attr.unit] or LUA_TYPES[attr.type]
      local help = ("%s\n\nA %s%s."):format(attr.doc, attr.kind, unit)
      table.insert(fields, field(attr.name, type or "string", help))
    end
  end
  for _, op in ipairs(layer.ops) do
    table.insert(fields, field(op.name, "fun(self, ...): ...", op.doc or ""))
  end
  if layer.lua then table.insert(fields, field("[string]", "any", "The layer's state.")) end
  local values = { name = as or layer.name, doc = comment(layer.doc),
    parameters = table.concat(parameters), fields = table.concat(fields) }
  return ((as and LAYER or LAYER .. CONSTRUCTOR):gsub("${(%a+)}", values))
end

-- Returns the definition of a function of stack files, such as `extend`, from its doc.Entry.
local function stack_function(name, entry)
  local lines, arguments, layer = {}, {}, stack.LAYER_OF_EDIT[name]
  for index, param in ipairs(entry.params) do
    arguments[index] = param.name
    table.insert(lines, ("---@param %s%s %s %s"):format(param.name, param.optional and "?" or "",
      layer and "NeapArguments." .. layer or param.type, param.text))
  end
  table.insert(lines, "---@return " .. entry.returns[1].type)
  if entry.overload then table.insert(lines, "---@overload " .. entry.overload) end
  table.insert(lines, ("function %s(%s) end\n"):format(name, table.concat(arguments, ", ")))
  return comment(entry.text) .. table.concat(lines, "\n")
end

--- Returns a file that defines the functions of stack files and all of Neap's own layers.
---@return string
function luals.built_in()
  local parts = { "---@meta _\n-- Generated from the declarations of Neap's layers.\n" }
  for _, entry in ipairs(api.entries()) do
    local name = entry.name:match "^stackfile%.(.*)"
    if name then table.insert(parts, stack_function(name, entry)) end
  end
  for _, file in ipairs(fs.list(errors.source_prefix:sub(2) .. "layer/builtin")) do
    classes.find(file:match "^[%w_]*") -- A layer in Lua is registered on first use.
  end
  for _, name in ipairs(classes.names()) do table.insert(parts, luals.layer(classes.find(name))) end
  return table.concat(parts, "\n")
end

return luals
