-- Converts the text of a JGroups attribute to a Lua expression.
--
-- The text can refer to variables as ${name}, ${name:default} or ${first,second:default}. Each
-- becomes a call of env(). A shell cannot set a name such as jgroups.bind_addr, so it is changed to
-- JGROUPS_BIND_ADDR.

local quantity = require "neap.base.quantity"

---@class import.Value
---@field code string a Lua expression
---@field default? string|number|boolean its result if no variable is set; nil if that is an error
---@field is_constant? boolean true if it reads no variable

local value = {}

-- ---- Types ----

-- A number without a unit is in milliseconds or bytes. JGroups reads only the first letter of a
-- size's unit, so 1KiB is 1000 bytes. Each unit maps to its factor and to its spelling in Neap.
local TIME_UNITS = { [""] = { 1e6, "ms" }, ms = { 1e6, "ms" }, s = { 1e9, "s" },
  m = { 60e9, "min" }, h = { 3600e9, "h" }, d = { 86400e9 } }
local SIZE_UNITS = { [""] = { 1, "B" }, k = { 1e3, "KB" }, m = { 1e6, "MB" }, g = { 1e9, "GB" } }

local function time_unit(text) return TIME_UNITS[text == "ms" and text or text:sub(1, 1)] end
local function size_unit(text) return SIZE_UNITS[text:sub(1, 1)] end

local function scaled(text, find_unit)
  local digits, suffix = text:lower():match "^(%d*%.?%d+)%s*(%a*)$"
  local unit = digits and find_unit(suffix)
  local number = unit and math.floor(digits * unit[1] + 0.5)
  return number and number < 2 ^ 62 and number or nil
end

-- `parse` returns the value in a stack file, or nil if the text is invalid.
local TYPES = {
  text = { parse = function(text) return text end },
  integer = { expected = "a number", parse = function(text) return scaled(text, size_unit) end },
  real = { expected = "a number",
    parse = function(text) return tonumber(text:match "^%d*%.?%d+$") end },
  boolean = { expected = "true or false",
    parse = function(text) return ({ ["true"] = true, ["false"] = false })[text:lower()] end },
  time = { expected = "a time such as 1500 or 1.5s", find_unit = time_unit,
    parse = function(text)
      local ns = scaled(text, time_unit)
      return ns and tostring(quantity.time(ns))
    end },
  size = { expected = "a size such as 60000 or 60K", find_unit = size_unit,
    parse = function(text)
      local bytes = scaled(text, size_unit)
      return bytes and tostring(quantity.size(bytes))
    end },
}

-- ---- Expressions ----

--- Returns the expression for a constant.
---@param constant string|number|boolean
---@return import.Value
function value.constant(constant)
  local code = type(constant) == "string" and ("%q"):format(constant):gsub("\n", "n")
    or tostring(constant)
  return { code = code, default = constant, is_constant = true }
end

--- Returns an expression that reads the first of the environment variables `names` that is set.
---@param names string[]
---@param default? import.Value
---@return import.Value
function value.env(names, default)
  local code = ("env(%q%s)"):format(names[#names], default and ", " .. default.code or "")
  for index = #names - 1, 1, -1 do
    -- Arguments are evaluated first, so a call that can fail must not be one.
    code = (default and "env(%q, %s)" or "(env(%q, false) or %s)"):format(names[index], code)
  end
  return { code = code, default = default and default.default }
end

--- Concatenates expressions. Adjacent constants are combined.
---@param parts import.Value[]
---@return import.Value
function value.concat(parts)
  local merged, codes, default = {}, {}, ""
  for _, part in ipairs(parts) do
    local last = merged[#merged]
    if last and last.is_constant and part.is_constant then
      merged[#merged] = value.constant(last.default .. part.default)
    elseif part.code ~= '""' then
      table.insert(merged, part)
    end
    default = default and part.default and default .. part.default
  end
  if #merged == 1 then return merged[1] end
  for index, part in ipairs(merged) do codes[index] = part.code end
  return { code = table.concat(codes, " .. "), default = default }
end

--- Returns an expression that chooses between two strings.
---@param condition import.Value a boolean, or the text "true" or "false"
---@param if_true string
---@param if_false string
---@return import.Value
function value.choose(condition, if_true, if_false)
  local default = tostring(condition.default) == "true" and if_true or if_false
  if condition.is_constant then return value.constant(default) end
  return { default = default,
    code = ('tostring(%s) == "true" and %q or %q'):format(condition.code, if_true, if_false) }
end

-- ---- Variables ----

local function trim(text) return (text:match "%S.*" or ""):match "^.*%S" or "" end

local function environment_name(name)
  name = name:gsub("^env%.", "") -- The prefix with which application servers read the environment.
  return name:find "^[%a_][%w_]*$" and name or (name:upper():gsub("%W", "_"))
end

local function parse_variable(body)
  local names, default = body:match "^([^:]*):(.*)$"
  local variable = { names = {}, default = default and trim(default) }
  for name in (names or body):gmatch "[^,%s]+" do
    table.insert(variable.names, environment_name(name))
  end
  return variable.names[1] and variable
end

-- Splits text into strings and { names, default }. Returns nil if a variable is malformed.
local function split(text)
  local parts, at = {}, 1
  while at <= #text do
    local start = text:find("${", at, true) or #text + 1
    if start > at then table.insert(parts, text:sub(at, start - 1)) end
    if start > #text then break end
    local body, after = text:match("^%${([^{}]*)}()", start)
    local variable = body and parse_variable(body)
    if not variable then return nil end
    table.insert(parts, variable)
    at = after
  end
  return parts
end

--- Replaces each variable in `text` with its default.
---@param text string
---@return string? text nil if a variable is malformed or has no default
function value.default_text(text)
  local parts = split(text)
  for index, part in ipairs(parts or {}) do
    if type(part) == "table" and not part.default then return nil end
    parts[index] = type(part) == "table" and part.default or part
  end
  return parts and table.concat(parts)
end

local function read_constant(text, kind)
  local constant, problem = kind.parse(text)
  if constant ~= nil then return value.constant(constant) end
  return nil, problem or ("expected %s, got '%s'"):format(kind.expected, text)
end

-- Converts text that combines variables with each other or with constants.
local function read_parts(parts, kind)
  if kind.find_unit then -- The variables hold plain numbers, so the unit must follow them.
    local last, suffix = parts[#parts], ""
    if type(last) == "string" then parts[#parts], suffix = last:match "^(.-)%s*(%a*)$" end
    local unit = kind.find_unit(suffix:lower())
    if not (unit and unit[2]) then return nil, ("unsupported unit '%s'"):format(suffix) end
    table.insert(parts, unit[2])
  end
  for index, part in ipairs(parts) do
    parts[index] = type(part) == "string" and value.constant(part)
      or value.env(part.names, part.default and value.constant(part.default))
  end
  return value.concat(parts)
end

--- Converts the text of an attribute.
---@param text string
---@param kind "text"|"integer"|"real"|"boolean"|"time"|"size"|table or a table whose function
---  `parse(text)` returns a constant, or nil and an error
---@param fallback? import.Value the value of an absent attribute. As in JGroups, it also applies if
---  the text is empty, or is one variable that is unset and has no default.
---@return import.Value? value nil without an error if the text is empty and there is no fallback
---@return string? error
function value.read(text, kind, fallback)
  kind = TYPES[kind] or kind
  local parts = split(trim(text))
  if not parts then return nil, ("malformed or nested variable in '%s'"):format(text) end
  if #parts == 0 then return fallback end
  if #parts > 1 then return read_parts(parts, kind) end
  local only = parts[1]
  if type(only) == "string" then return read_constant(only, kind) end
  if (only.default or "") == "" then return value.env(only.names, fallback) end
  local default, problem = read_constant(only.default, kind)
  return default and value.env(only.names, default), problem
end

return value
