-- What a stack file reads from its host: environment variables and the results of find_address.
--
-- These are the file's "inputs", by the variable's name or the call's text; false means unset. A
-- description keeps them, so that another file can later be evaluated as it would be on that host.
--
-- Inputs are plain strings, with which a file can compute. A setting gets the origin "environment"
-- when its layer is built, if its value is or contains an input. If a layer's table reads an input
-- that none of its values shows, they all get that origin.

local keys = require "neap.base.keys"

local host = {}

local reads -- Those of the stack that is being evaluated, in order.
local substitute -- See host.substitute.

--- Starts recording the inputs of one stack file or function.
---@return fun(inherited?:table):table finish returns them, with those of the stack that it extends
function host.record()
  local outer, own = reads, {}
  reads = own
  return function(inherited)
    local inputs = keys.copy(inherited or {})
    for _, read in ipairs(own) do inputs[read.key] = read.input end
    reads = outer
    return inputs
  end
end

--- Calls f(...), while stack files get their inputs from `lookup`. Returns its first result.
---@param lookup fun(key:string):string|false|nil gives nil to use this host's value
---@param f function
function host.substitute(lookup, f, ...)
  local outer = substitute
  substitute = lookup
  local ok, result = pcall(f, ...)
  substitute = outer
  if not ok then error(result, 0) end
  return result
end

--- Tests whether a stack that has read `inputs` would read others under host.substitute.
---@param inputs table
---@return boolean
function host.would_differ(inputs)
  for _, key in ipairs(substitute and keys.sorted(inputs) or {}) do
    local input = substitute(key)
    if input ~= nil and input ~= inputs[key] then return true end
  end
  return false
end

--- Records that a stack file reads an input.
---@param read table `key`, `input` (this host's value, if any), `default`, `code` (the call as in a
---  stack file), `argument` (the one that may be another input), and `at` ("file:line")
---@return any value
function host.read(read)
  local input = substitute and substitute(read.key)
  if input == nil then input = read.input or false end
  read.input, read.value = input, input or read.default
  if not reads then return read.value end
  local inner = reads[#reads]
  if inner and not inner.is_old and inner.value == read.argument then
    read.code, inner.code, inner.is_used = nil, nil, input ~= false
  end
  table.insert(reads, read)
  return read.value
end

--- Reads an environment variable for a stack file.
---@param name string
---@param default any
---@param at string "file:line"
---@return any value
function host.getenv(name, default, at)
  local literal = type(default) == "string" and ("%q"):format(default) or tostring(default)
  return host.read { key = name, input = os.getenv(name), default = default, argument = default,
    code = ("env(%q%s)"):format(name, default == nil and "" or ", " .. literal), at = at }
end

local function line_of(at) return tonumber(at:match "%d+$") or 0 end

local function attribute_read(read, settings, is_in_table)
  local equal, containing = {}, {}
  for _, setting in ipairs(settings) do
    if rawequal(setting.value, read.value) then table.insert(equal, setting) end
    if read.input and read.input ~= "" and tostring(setting.value):find(read.input, 1, true) then
      table.insert(containing, setting)
    end
  end
  local found = equal[1] and equal or containing[1] and containing
  if is_in_table and #equal == 1 then equal[1].code = read.code end
  if is_in_table then read.is_used, found = found ~= nil, found or settings end
  for _, setting in ipairs(read.input and found or {}) do
    setting.origin, setting.source = "environment", read.key
  end
end

--- Sets `origin` and `source` in those settings of a new layer that come from the host, and `code`
--- in those that are just one call of env or find_address.
---@param settings table[]
---@param at string "file:line" where the layer's table begins
function host.attribute(settings, at)
  for _, read in ipairs(reads or {}) do
    if not read.is_used then
      attribute_read(read, settings, not read.is_old and line_of(read.at) >= line_of(at))
    end
    read.is_old = true
  end
end

return host
