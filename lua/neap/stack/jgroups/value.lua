-- Converts the text of a JGroups attribute to a Lua expression.
--
-- The text can refer to variables as ${name}, ${name:default} or ${first,second:default}. Each
-- becomes a call of env(). A shell cannot set a name such as jgroups.bind_addr, so it is changed to
-- JGROUPS_BIND_ADDR. Text without variables is parsed during the import. Other text is parsed by
-- the same function when the stack is loaded, through from_jgroups().

local input = require "neap.base.input"
local netif = require "neap.base.netif"
local quantity = require "neap.base.quantity"

---@class import.Value
---@field code string a Lua expression
---@field default? string|number|boolean its result if no variable is set; nil if that is an error
---@field is_constant? boolean true if it reads no variable

local value = {}

-- ---- Types ----

-- A number without a unit is in milliseconds or bytes. JGroups reads only the first letter of a
-- size's unit, so 1KiB is 1000 bytes.
local TIME_UNITS = { [""] = 1e6, ms = 1e6, s = 1e9, m = 60e9, h = 3600e9, d = 86400e9 }
local SIZE_UNITS = { [""] = 1, k = 1e3, m = 1e6, g = 1e9 }

local function decimal(text) return tonumber(text:match "^%+?[%d.][%d.eE+-]*$") end

local function scaled(text, units)
  local digits, suffix = text:lower():match "^(.-)%s*(%a*)$"
  local number, unit = decimal(digits), units[suffix] or units[suffix:sub(1, 1)]
  number = number and unit and math.floor(number * unit + 0.5)
  return number and number < 2 ^ 62 and number or nil
end

-- Rewrites the rules of a bind_addr in the shorter form of find_address. Returns nil and an error
-- for a rule that it lacks.
local function address_rules(text)
  local rules = {}
  for _, rule in ipairs(input.list(text)) do
    rule = rule:match "^%[(.*)%]$" or rule
    local keyword = rule:lower() == "localhost" and "loopback" or rule:lower()
    if netif.is_scope(keyword) then
      rule = keyword
    elseif not (netif.is_ip(rule) or rule:find ":") then
      return nil, ("host names such as '%s' are not supported; use an IP address"):format(rule)
    end
    rules[#rules + 1] = rule:match "^match%-interface:([%w_-]+)$" or rule
  end
  local ok, problem = netif.parse_rules(table.concat(rules, ","))
  return ok and table.concat(rules, ","), problem
end

-- Returns 6 if any of the addresses or rules in a list is for IPv6, and otherwise 4.
local function ip_version(text)
  return text:gsub("match%-address:", ""):gsub("match%-[^,]*", ""):find ":" and 6 or 4
end

-- `parse` returns the value in a stack file, or nil if the text is invalid.
local TYPES = {
  text = { parse = tostring },
  upper = { parse = string.upper },
  address_rules = { parse = address_rules },
  ip_version = { parse = ip_version },
  host = { parse = function(text) return (text:gsub("^[^[]*:.*", "[%0]")) end },
  integer = { expected = "a number", parse = function(text) return scaled(text, SIZE_UNITS) end },
  real = { expected = "a number", parse = decimal },
  boolean = { expected = "true or false",
    parse = function(text) return ({ ["true"] = true, ["false"] = false })[text:lower()] end },
  time = { expected = "a time such as 1500 or 1.5s",
    parse = function(text)
      local ns = scaled(text, TIME_UNITS)
      return ns and tostring(quantity.time(ns))
    end },
  size = { expected = "a size such as 60000 or 60K",
    parse = function(text)
      local bytes = scaled(text, SIZE_UNITS)
      return bytes and tostring(quantity.size(bytes))
    end },
}

--- Converts text without variables from the syntax of JGroups to the value of a parameter.
---@param kind string a key of TYPES
---@param text string
---@param fallback? string|number|boolean as in JGroups, the result for blank text
---@return string|number|boolean|nil value
---@return string? error
function value.parse(kind, text, fallback)
  if not TYPES[kind] then return nil, ("unknown type '%s'"):format(kind) end
  text = input.trim(text)
  if text == "" and fallback ~= nil then return fallback end
  local result, problem = TYPES[kind].parse(text)
  if result ~= nil then return result end
  return nil, problem or ("expected %s, got '%s'"):format(TYPES[kind].expected, text)
end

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
---@param subject import.Value
---@param expected number|boolean the value of `subject` that selects `if_equal`
---@param if_equal string
---@param otherwise string
---@return import.Value
function value.choose(subject, expected, if_equal, otherwise)
  local default = subject.default == expected and if_equal or otherwise
  if subject.is_constant then return value.constant(default) end
  return { default = default,
    code = ("(%s == %s and %q or %q)"):format(subject.code, expected, if_equal, otherwise) }
end

--- Returns the expression for value.parse.
---@param kind string
---@param text import.Value
---@param fallback? import.Value
---@return import.Value? value nil if the default of `text` is invalid
---@return string? error
function value.convert(kind, text, fallback)
  local default, problem
  if text.default then
    default, problem = value.parse(kind, text.default, fallback and fallback.default)
  end
  if problem then return nil, problem end
  if text.is_constant then return value.constant(default) end
  return { default = default, code = ("from_jgroups(%q, %s%s)"):format(kind, text.code,
    fallback and ", " .. fallback.code or "") }
end

-- ---- Variables ----

local function environment_name(name)
  name = name:gsub("^env%.", "") -- The prefix with which application servers read the environment.
  return name:find "^[%a_][%w_]*$" and name or (name:upper():gsub("%W", "_"))
end

local function parse_variable(body)
  local names, default = body:match "^([^:]*):(.*)$"
  local variable = { names = {}, default = default and input.trim(default) }
  for _, name in ipairs(input.list(names or body)) do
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

--- Converts the text of an attribute.
---@param text string
---@param kind string as for value.parse
---@param fallback? import.Value the value of an absent attribute. As in JGroups, it also applies if
---  the text is empty, or is one variable that is unset and has no default.
---@return import.Value? value nil without an error if the text is empty and there is no fallback
---@return string? error
function value.read(text, kind, fallback)
  local parts = split(input.trim(text))
  if not parts then return nil, ("malformed or nested variable in '%s'"):format(text) end
  if #parts == 0 then return fallback end
  local only = parts[1]
  if #parts == 1 and type(only) == "table" and (only.default or "") == "" then
    if kind == "text" then return value.env(only.names, fallback) end
    return value.convert(kind, value.env(only.names, fallback and value.constant ""), fallback)
  end
  for index, part in ipairs(parts) do
    parts[index] = type(part) == "string" and value.constant(part)
      or value.env(part.names, part.default and value.constant(part.default))
  end
  if kind == "text" then return value.concat(parts) end
  return value.convert(kind, value.concat(parts))
end

return value
