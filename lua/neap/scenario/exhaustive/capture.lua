-- Captures a graph of Lua values: tables, metatables, closures and their upvalues.
--
-- Nothing is cloned. A *snapshot* lists the contents of each table and upvalue, and restoring it
-- writes them back into the same objects, so closures and aliases keep working. The *text* of a
-- graph is the same for any two that behave alike, apart from the deadlines of timers.
--
-- A snapshot is a flat list of these entries:
--
--     TABLE, its metatable or false, its number of keys, then each key and its value
--     FUNCTION, the index of an upvalue, its value

local Group = require "neap.scenario.group"
local Timers = require "neap.layer.timer"
local buffer = require "string.buffer"
local clear = require "table.clear"
local ffi = require "ffi"
local keys = require "neap.base.keys"
local message = require "neap.runtime.message"
local quantity = require "neap.base.quantity"

---@class scenario.Snapshot
---@field n integer the length of the list, which may have holes
---@field [integer] any

local capture = {}

local NONE = {}
local IS_KEY = { string = true, number = true, boolean = true }
local MAX_DEPTH = 1000 -- Far below what overflows the stack.

local out, seen, seen_count = buffer.new(), {}, 0
---@type table<any, integer>, scenario.Snapshot
local constants, saved
local code_ids, ids_by_code, code_count = setmetatable({}, { __mode = "k" }), {}, 0

local function decline(what) Group.decline("state that holds " .. what) end

-- Returns a number that all closures of one function have.
local function code_id(f)
  if code_ids[f] then return code_ids[f] end
  local ok, code = pcall(string.dump, f)
  if not ok then decline "a C closure, such as an iterator or a wrapped coroutine" end
  if not ids_by_code[code] then ids_by_code[code], code_count = code_count + 1, code_count + 1 end
  code_ids[f] = ids_by_code[code]
  return code_ids[f]
end

--- Tests whether a value is an FFI object that cannot change: a duration, size or 64-bit integer.
---@param value any
---@return boolean
function capture.is_immutable(value)
  return quantity.is(value) or ffi.istype("int64_t", value) or ffi.istype("uint64_t", value)
end

--- Adds the contents of a table to a snapshot.
---@param snapshot scenario.Snapshot
---@param t table
---@return integer count of its keys
function capture.save_table(snapshot, t)
  local first, at = snapshot.n + 1, snapshot.n + 3
  for key, item in keys.each(t) do -- any order: a copy
    snapshot[at + 1], snapshot[at + 2], at = key, item, at + 2
  end
  local count = (at - first - 2) / 2
  snapshot[first], snapshot[first + 1] = t, debug.getmetatable(t) or false
  snapshot[first + 2], snapshot.n = count, at
  return count
end

--- Adds the value of an upvalue to a snapshot.
---@param snapshot scenario.Snapshot
---@param f function
---@param index integer
---@param value any
function capture.save_upvalue(snapshot, f, index, value)
  local at = snapshot.n
  snapshot[at + 1], snapshot[at + 2], snapshot[at + 3], snapshot.n = f, index, value, at + 3
end

local visit

local function visit_function(f, depth)
  out:put("f", code_id(f), "(")
  for index = 1, math.huge do
    local name, value = debug.getupvalue(f, index)
    if not name then break end
    local variable = debug.upvalueid(f, index)
    if constants[variable] or seen[variable] then
      out:put("u", constants[variable] or -seen[variable], ",")
    else
      seen_count = seen_count + 1
      seen[variable] = seen_count
      capture.save_upvalue(saved, f, index, value)
      visit(value, depth)
    end
  end
end

local function visit_table(t, depth)
  local first, names = saved.n + 4, {}
  for at = first, first + 2 * capture.save_table(saved, t) - 1, 2 do
    local key = saved[at]
    if IS_KEY[type(key)] then
      names[#names + 1] = key
    elseif (constants[key] or 0) >= 0 then
      decline(("a table with a %s as a key"):format(type(key)))
    end
  end
  table.sort(names, keys.precedes)
  out:put "{"
  for index = 1, #names do
    visit(names[index], depth)
    visit(rawget(t, names[index]), depth)
  end
  local metatable = debug.getmetatable(t)
  if not metatable or rawget(metatable, "has_no_contents") then return end -- As for a header.
  if rawget(metatable, "__mode") then decline "a weak table" end
  visit(metatable, depth)
end

function visit(value, depth)
  local kind = type(value)
  if kind == "string" then
    out:put("'", #value, ":", value)
  elseif kind == "number" then
    out:putf("%.17g,", value)
  elseif kind == "boolean" or kind == "nil" then
    out:put(value and "T" or kind == "nil" and "N" or "F")
  elseif constants[value] then
    out:put("@", constants[value], ",")
  elseif seen[value] then
    out:put("^", seen[value], ",")
  elseif kind == "table" or kind == "function" then
    if depth > MAX_DEPTH then decline(("tables that nest over %d deep"):format(MAX_DEPTH)) end
    seen_count = seen_count + 1
    seen[value] = seen_count
    if kind == "function" then
      visit_function(value, depth + 1)
    elseif Timers.is_timer(value) then
      out:put(value.number and "running(" or "stopped(")
      visit(value.f, depth + 1)
    else
      visit_table(value, depth + 1)
    end
    out:put ")"
  elseif capture.is_immutable(value) then
    local number = quantity.is(value) and value.number or value
    out:put("<", tostring(ffi.typeof(value)), tostring(number), ",")
  else
    decline(kind == "thread" and "a coroutine" or ffi.istype(message.box, value) and "a message"
      or ("the %s %s"):format(kind, tostring(value)))
  end
end

--- Captures all that a value reaches. Declines the scenario if it cannot.
---@param root any
---@param numbers? table<any, integer> Objects and upvalues that never change, and are not entered.
---  A key with a negative number is left out of the text, together with its value.
---@return string text
---@return scenario.Snapshot snapshot
function capture.take(root, numbers)
  constants, saved, seen_count = numbers or NONE, { n = 0 }, 0
  clear(seen)
  out:reset()
  visit(root, 0)
  return out:tostring(), saved
end

--- Tests whether the latest capture has entered a table.
---@param t table
---@return boolean
function capture.has_entered(t) return seen[t] ~= nil end

--- Writes a snapshot back into its objects.
---@param snapshot scenario.Snapshot
function capture.restore(snapshot)
  local at = 1
  while at <= snapshot.n do
    local object, second, third = snapshot[at], snapshot[at + 1], snapshot[at + 2]
    at = at + 3
    if type(object) == "function" then
      debug.setupvalue(object, second, third)
    else
      clear(object)
      for index = at, at + 2 * third - 1, 2 do
        rawset(object, snapshot[index], snapshot[index + 1])
      end
      at = at + 2 * third
      if (debug.getmetatable(object) or false) ~= second then
        debug.setmetatable(object, second or nil)
      end
    end
  end
end

local function is_same(a, b) return rawequal(a, b) or a ~= a and b ~= b end

local function has_changed(t, snapshot, at, count)
  for index = at, at + 2 * count - 1, 2 do
    if not is_same(rawget(t, snapshot[index]), snapshot[index + 1]) then return true end
  end
  for _ in keys.each(t) do count = count - 1 end -- any order: only counts
  return count ~= 0
end

--- Finds the first entry of a snapshot whose object has changed since.
---@param snapshot scenario.Snapshot
---@return integer? position in the snapshot
function capture.find_change(snapshot)
  local at = 1
  while at <= snapshot.n do
    local object, second, third = snapshot[at], snapshot[at + 1], snapshot[at + 2]
    if type(object) == "function" then
      local _, value = debug.getupvalue(object, second)
      if not is_same(value, third) then return at end
      at = at + 3
    else
      if not rawequal(debug.getmetatable(object) or false, second) then return at end
      if has_changed(object, snapshot, at + 3, third) then return at end
      at = at + 3 + 2 * third
    end
  end
end

return capture
