-- Helpers for table keys.
--
-- The order of a table differs between processes. Code whose behaviour depends on the order of
-- iteration uses keys.sorted() instead, so that a seed reproduces a simulation.

local luajit = require "neap.base.luajit" -- Makes traversals safe on a faulty LuaJIT.

local keys = {}

local next = luajit.next

--- LuaJIT's own `next`. A simulation replaces the global one with a slower one (sim/order.lua).
keys.next = next

--- Iterates over a table in any order, like `pairs`. All code in lua/ uses this instead.
---
--- LuaJIT emits a special instruction, ITERN, for a loop that names `pairs` or `next`. When a trace
--- that starts at ITERN fails its first type check, Debian 12's LuaJIT enters it again and again
--- until it decides to compile a side trace. It compiles nothing during a finalizer, so there the
--- loop spins forever (fixed in LuaJIT commit 119fd1fa). Neap's code also runs in finalizers, its
--- own and the application's. Under another name, the loop uses the generic ITERC.
---@param t table
---@return function next
---@return table t
function keys.each(t) return next, t end

--- Tests whether the key `a` comes before `b` in the result of keys.sorted.
---@return boolean
function keys.precedes(a, b)
  local kind = type(a)
  if kind ~= type(b) then return kind < type(b) end -- "boolean" < "number" < "string"
  if kind == "string" or kind == "number" then return a < b end
  return tostring(a) < tostring(b)
end

--- Returns the keys of a table, sorted by type name and then by value.
---@param t table
---@return any[]
function keys.sorted(t)
  local list = {}
  for key in keys.each(t) do list[#list + 1] = key end -- any order: sorted below
  table.sort(list, keys.precedes)
  return list
end

--- Returns the alphabetically first key of `t` that is not in `known`, or nil if there is none.
---@param t table
---@param known table<any, any> set of valid keys
---@return any
function keys.unknown(t, known)
  local found
  for key in keys.each(t) do -- any order: the smallest unknown key is the same in every order
    if not known[key] and (found == nil or tostring(key) < tostring(found)) then found = key end
  end
  return found
end

--- Returns a shallow copy of a table, without its metatable.
---@param t table
---@return table
function keys.copy(t)
  local copy = {}
  for key, value in keys.each(t) do copy[key] = value end -- any order: a copy
  return copy
end

--- Copies a value and the tables in it, without their metatables unless `with_metatables` is set.
---@param value any must not contain cycles
---@param with_metatables? boolean
---@return any
function keys.deep_copy(value, with_metatables)
  if type(value) ~= "table" then return value end
  local copy = {}
  for key, item in keys.each(value) do -- any order: a copy
    copy[key] = keys.deep_copy(item, with_metatables)
  end
  return with_metatables and setmetatable(copy, getmetatable(value)) or copy
end

--- Compares two values, and tables by their contents. NaN equals NaN. One must be free of cycles.
---@return boolean
function keys.deep_equal(a, b)
  if rawequal(a, b) then return true end
  if type(a) ~= type(b) then return false end
  if type(a) == "cdata" then return tostring(a) == tostring(b) end -- == takes -1 for 2^64 - 1.
  if type(a) ~= "table" then return a ~= a and b ~= b end
  for key, item in keys.each(a) do -- any order: all must be equal
    local other = rawget(b, key)
    if not rawequal(item, other) and not keys.deep_equal(item, other) then return false end
  end
  for key in keys.each(b) do -- any order: all must be present
    if rawequal(rawget(a, key), nil) then return false end
  end
  return true
end

--- Converts a list to a set.
---@param list any[]
---@return table<any, true>
function keys.set(list)
  local set = {}
  for _, key in ipairs(list) do set[key] = true end
  return set
end

--- Lists one field of each record of a list, in the same order.
function keys.pluck(records, field)
  local values = {}
  for index, record in ipairs(records) do values[index] = record[field] end
  return values
end

--- Returns the first record of a list that has a given `name`, and its index.
function keys.find_named(records, name)
  for index, record in ipairs(records) do
    if record.name == name then return record, index end
  end
end

--- Lua's reserved words.
keys.KEYWORDS = { "and", "break", "do", "else", "elseif", "end", "false", "for",
  "function", "goto", "if", "in", "local", "nil", "not", "or", "repeat", "return", "then", "true",
  "until", "while" }
local RESERVED = keys.set(keys.KEYWORDS)

--- Tests whether a key is a valid Lua identifier, so that it can be written as `t.key`.
---@param key any
---@return boolean
function keys.is_name(key)
  return type(key) == "string" and key:find "^[%a_][%w_]*$" ~= nil and not RESERVED[key]
end

return keys
