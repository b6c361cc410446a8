-- Validation of option tables.
--
-- A schema maps each option name to the Lua types it accepts, separated by "|", or to "any" if
-- the caller validates the value itself. Every option may be omitted. The entry "*", if present,
-- applies to all names that are not listed. The type "list" is a table without holes or names.
--
--     options = Options.check("get_state", options, { from = "any", progress = "function" })
--
-- Checking valid options allocates nothing, because channel:send() does it for every message.

--- The parent of the classes that annotate option tables. The language server accepts any key in a
--- table constructor, so the undeclared ones get a type that no value has.
---@class NeapStrict
---@field [string] "unknown option"

local argument = require "neap.base.argument"
local errors = require "neap.base.errors"
local keys = require "neap.base.keys"
local suggest = require "neap.base.suggest"

local Options = {}

local function types_of(schema, name)
  return schema[name] or type(name) == "string" and schema["*"]
end

local function accepts(types, value)
  if not types then return false end
  return types == "any" or types == type(value) or types:find(type(value), 1, true) ~= nil
end

-- The complete check. It works in key order, so that the message is the same in every run.
local function check_in_order(operation, options, schema, hint)
  for _, name in ipairs(keys.sorted(options)) do
    local types = types_of(schema, name)
    if not types and type(name) == "number" then
      errors.raise("%s: item %s of the options (%s) has no name; write NAME = VALUE", operation,
        name, argument.describe(options[name]))
    elseif not types then
      -- Skip the schema's integer keys, which sort first and are not option names.
      local names = { unpack(keys.sorted(schema), #schema + 1) }
      errors.raise("%s: unknown option '%s'%s%s", operation, tostring(name),
        suggest.choices(name, names), hint and not suggest.find(name, names) and "; " .. hint or "")
    elseif type(options[name]) == "table" and types:find "list" then
      argument.list(operation, ("option '%s'"):format(name), options[name])
    elseif not accepts(types, options[name]) then
      errors.raise("%s: option '%s' must be a %s, got %s", operation, name,
        types:gsub("|", " or "), type(options[name]))
    end
  end
end

--- Checks the names and types of options. Raises a usage error at the application's line.
---@param operation string name of the function, used as the prefix of error messages
---@param options table? the caller's argument
---@param schema table<string, string> accepted types by option name, such as "string|table"
---@param hint? string added to the error for an unknown option that is no misspelling
---@return table options the same table, or a new empty one if `options` is nil
function Options.check(operation, options, schema, hint)
  if options == nil then return {} end
  if type(options) ~= "table" then
    errors.raise("%s: options must be a table, got %s", operation, type(options))
  end
  for name, value in keys.each(options) do -- any order: errors are reported in key order
    if not accepts(types_of(schema, name), value) then
      check_in_order(operation, options, schema, hint)
      break
    end
  end
  return options
end

return Options
