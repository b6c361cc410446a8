-- Makes public functions and objects reject what Lua would ignore: surplus arguments, a dot in
-- place of a colon or the reverse, and assignments to fields that nothing reads.
--
-- Each public module or class calls one function of this file after defining its own. The number
-- of parameters is taken from the function, so one with `...` must check its arguments itself.
-- spec/lua/base/public_spec.lua verifies the result for everything that the Lua API reference
-- lists.

local argument = require "neap.base.argument"
local errors = require "neap.base.errors"
local keys = require "neap.base.keys"

local public = {}

local function max_arguments(f)
  local info = debug.getinfo(f, "u")
  return info.isvararg and math.huge or info.nparams
end

--- Raises a usage error if an argument after the first `max` is not nil.
---@param name string such as "neap.sleep" or "sim:run"
---@param max integer includes a method's `self`
---@param ... any all arguments
function public.check_count(name, max, ...)
  local hidden = name:find ":" and 1 or 0
  max = math.max(max, hidden) -- A method need not declare its `self`.
  for index = max + 1, select("#", ...) do
    local value = select(index, ...)
    if type(value) ~= "nil" then
      errors.raise("%s: surplus argument %d (%s), expected %s; remove it, or if a call returned "
        .. "it, put that call in parentheses", name, index - hidden, argument.describe(value),
        max == hidden and "none" or "at most " .. max - hidden)
    end
  end
end

local check_count = public.check_count

--- Wraps a function so that it rejects surplus arguments. `f` still sees its real caller.
---@param name string
---@param f function
---@param module? table the table that a call with a colon would pass by mistake
---@return function
function public.wrap(name, f, module)
  local max = max_arguments(f)
  return function(...)
    if module and rawequal((...), module) then
      errors.raise("%s must be called with a dot, as in %s(...)", name:match "[^.]*$", name)
    end
    if select("#", ...) > max then check_count(name, max, ...) end
    return f(...)
  end
end

-- LuaJIT abandons a trace after 15 tail calls, and cannot start one in a function with `...`. This
-- wrapper has neither. It is loaded for each method, because closures share their hot counter.
local HOT_WRAPPER = [[
  local f, check_count, name, max = ...
  return function(PARAMETERS, x, y)
    if x ~= nil or y ~= nil then check_count(name, max, PARAMETERS, x, y) end
    local first, second, third = f(PARAMETERS)
    if third ~= nil then return first, second, third end
    if second ~= nil then return first, second end
    return first
  end]]

--- Like public.wrap, for a method that a layer may call many times per message.
---@param name string
---@param f function returns at most three values
---@return function
function public.wrap_hot(name, f)
  local max, parameters = max_arguments(f), {}
  if max == math.huge then return f end
  for index = 1, max do parameters[index] = "p" .. index end
  local source = HOT_WRAPPER:gsub("PARAMETERS", table.concat(parameters, ", "))
  return assert(loadstring(source, errors.source_prefix .. "(wrapper)"))(f, check_count, name, max)
end

local function wrap_all(functions, prefix, wrap)
  for key, f in keys.each(functions) do -- any order: independent
    if type(f) == "function" and not key:find "^__" then functions[key] = wrap(prefix .. key, f) end
  end
end

--- Makes methods reject surplus arguments. They must check their `self` themselves.
---@param methods table
---@param name string what messages call an instance, such as "channel"
---@param wrap? function default public.wrap
function public.methods(methods, name, wrap) wrap_all(methods, name .. ":", wrap or public.wrap) end

-- A program that changes package.path can load some of Neap's modules under another path.
local function is_module(source)
  local stem = source:match "^@.*%f[%w]neap/(.*)%.lua$"
  local name = stem and "neap." .. stem:gsub("/init$", ""):gsub("/", ".")
  return errors.is_internal(source) or package.loaded[name] ~= nil
end

--- Lets only Neap's own code add fields to the tables that have the metatable `meta`.
---@param meta table
---@param name string
---@param remedy? string
---@return table meta
function public.seal(meta, name, remedy)
  local is_own_field = {} -- Avoids debug.getinfo, which is slow and cannot be compiled.
  function meta.__newindex(object, key, value)
    if not is_own_field[key] and not is_module(debug.getinfo(2, "S").source) then
      errors.raise("cannot assign to %s.%s; %s", name, tostring(key),
        remedy or "keep your own data in a table of your own")
    end
    is_own_field[key] = true
    rawset(object, key, value)
  end
  return meta
end

--- Explains why a module or class lacks a function that users are likely to try. Calling it raises
--- a usage error, and it is neither listed nor completed. A table can have one such name.
---@param functions table
---@param name string
---@param reason string
function public.refuse(functions, name, reason)
  local function refuse() errors.raise("%s: %s", name, reason) end
  setmetatable(functions, { __index = function(_, key) return key == name and refuse or nil end })
end

--- Tests whether a value is a table of data, with no metatable except one that only seals it.
---@param value any
---@return boolean
function public.is_plain(value)
  if type(value) ~= "table" then return false end
  local meta = getmetatable(value)
  return meta == nil or type(meta) == "table" and keys.next(meta) == "__newindex"
    and not keys.next(meta, "__newindex")
end

--- Makes the methods of a class reject surplus arguments and a wrong `self`, and seals it.
---@param class table the metatable of the instances
---@param name string what messages call an instance, such as "sim"
---@param remedy? string for an assignment
function public.class(class, name, remedy)
  public.methods(class, name, function(call, method)
    local max = max_arguments(method)
    return function(...)
      if getmetatable((...)) ~= class then argument.reject_self(call) end
      if select("#", ...) > max then check_count(call, max, ...) end
      return method(...)
    end
  end)
  public.seal(class, name, remedy)
end

--- Makes the functions of a module reject surplus arguments and calls with a colon, and seals it.
---@generic T
---@param module T
---@param name string
---@param remedy? string for an assignment
---@return T module
function public.module(module, name, remedy)
  wrap_all(module, name .. ".", function(call, f) return public.wrap(call, f, module) end)
  return setmetatable(module, public.seal(getmetatable(module) or {}, name, remedy))
end

return public
