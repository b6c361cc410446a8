-- Gives `pairs` and `next` a repeatable order in a process that simulates.
--
-- LuaJIT's own order of string keys differs between processes. The replacements visit booleans,
-- numbers and strings in the order of keys.precedes, and then all other keys in any order.
--
-- The sorted keys of each table are cached. Only a scan shows whether a table has gained keys, so
-- a traversal starts with one. Code that starts many traversals of a large table and finishes none,
-- as `while next(t) do` does, would then take quadratic time. It therefore gets a limited number of
-- scans. Further traversals start without one, and visit the new keys after the known ones. That
-- order is still repeatable, because it depends only on what the program has done with the table.
--
-- Invariant: the known keys of a table change places only if no traversal can be in progress. That
-- is so if it has gained a key since the last one started, as Lua forbids that during a traversal.

local errors = require "neap.base.errors"
local keys = require "neap.base.keys"
local luajit = require "neap.base.luajit"

local order = {}

local raw_next, raw_pairs = luajit.next, luajit.pairs
local WEAK_KEYS, WEAK_VALUES = { __mode = "k" }, { __mode = "v" }

-- These limits are guesses.
local SMALL = 32 -- A table with this many keys is always scanned.
local FREE_SCANS, FREE_KEYS = 4, 10000 -- Their sum may be spent between two finished traversals.

---@class KeyOrder
---@field list any[] the keys, some of which may have been cleared since
---@field size integer the length of `list`, in which the collector can leave holes
---@field index table<any, integer> by key, the position after which a traversal continues
---@field first integer the keys before this position have been seen to be cleared
---@field scanned integer the number of keys that were scanned since a traversal last finished
---@field is_stale boolean a traversal has started since the last scan

-- `== nil` is also true for a null pointer, which is a valid key or value.
local function is_nil(value) return rawequal(value, nil) end

local function append(list, items)
  for _, item in ipairs(items) do list[#list + 1] = item end
end

-- Lists the keys of a table in order. Objects are not compared, as that would call __tostring.
local function sorted_keys(t)
  local list, numbers, strings, objects = {}, {}, {}, {}
  for key in keys.each(t) do -- any order: sorted below
    local kind = type(key)
    local group = kind == "string" and strings or kind == "number" and numbers or objects
    if kind ~= "boolean" then group[#group + 1] = key end
  end
  if not is_nil(rawget(t, false)) then list[1] = false end
  if not is_nil(rawget(t, true)) then list[#list + 1] = true end
  table.sort(numbers)
  table.sort(strings)
  append(list, numbers)
  append(list, strings)
  append(list, objects)
  return list
end

---@return KeyOrder
local function new_order(list, index)
  local size, has_objects = #list, false
  for position, key in ipairs(list) do
    index[key] = position
    has_objects = has_objects or type(key) ~= "string" and type(key) ~= "number"
  end
  if has_objects then -- The cache must not keep a key alive, or through it the table.
    setmetatable(list, WEAK_VALUES)
    setmetatable(index, WEAK_KEYS)
  end
  return { list = list, size = size, index = index, first = 1, scanned = 0, is_stale = false }
end

-- Returns the first position from `start` on whose key is still in the table, and that entry.
local function find_entry(t, known, start)
  for position = start, known.size do
    local key = known.list[position]
    local value = rawget(t, key)
    if not is_nil(value) then return position, key, value end
  end
end

-- ---- The sorted order ---------------------------------------------------------------------------

---@type table<table, KeyOrder>
local cache = setmetatable({}, WEAK_KEYS)

local function is_listed(known, key)
  local position = known.index[key]
  return position and position >= known.first and rawequal(known.list[position], key)
end

local function has_new_keys(t, known)
  for key in keys.each(t) do -- any order: a search
    if not is_listed(known, key) then return true end
  end
  return false
end

-- Puts the new keys after the known ones. A traversal may have reached a key that is cleared, so
-- such a key gets the position of its predecessor.
local function extend(t, known)
  local list, index = {}, {}
  for position = 1, known.size do
    local key = known.list[position]
    if position >= known.first and not is_nil(rawget(t, key)) then list[#list + 1] = key end
    if not is_nil(key) then index[key] = #list end
  end
  for _, key in ipairs(sorted_keys(t)) do
    if not is_listed(known, key) then list[#list + 1] = key end
  end
  return new_order(list, index)
end

-- Brings the cached order of a table up to date, and returns it.
local function scan(t)
  local known = cache[t]
  local scanned = known and known.scanned or 0
  if not known or has_new_keys(t, known) then
    known = known and known.is_stale and extend(t, known) or new_order(sorted_keys(t), {})
    cache[t] = known
  end
  known.scanned, known.is_stale = scanned + known.size, false
  return known
end

local function first_sorted(t)
  local known = cache[t]
  if known and known.size > SMALL and known.scanned > FREE_SCANS * known.size + FREE_KEYS then
    known.is_stale = true
  else
    known = scan(t)
  end
  local position, key, value = find_entry(t, known, known.first)
  if not position and known.is_stale then
    known = scan(t)
    position, key, value = find_entry(t, known, known.first)
  end
  known.first = position or known.size + 1
  if not position then return nil end
  return key, value
end

local function next_sorted(t, previous)
  local known = cache[t]
  if not known or not known.index[previous] then known = scan(t) end
  local start = known.index[previous]
  if not start then return raw_next(t, previous) end -- Raises an error for an invalid key.
  local position, key, value = find_entry(t, known, start + 1)
  if position then return key, value end
  if known.is_stale then
    scan(t)
    return next_sorted(t, previous)
  end
  known.scanned = 0
  return nil
end

-- ---- Permuted orders ----------------------------------------------------------------------------

---@type fun(list: any[])?
local permute
---@type table<table, KeyOrder>?
local permuted

--- Makes a function decide the order of tables, or with nil restores the sorted order. The function
--- gets the sorted keys of a table that has several, and reorders them in place. That order holds
--- until the table gains a key, or this is called again.
---@param f? fun(list: any[])
function order.set_permutation(f) permute, permuted = f, nil end

local function find_permuted(t)
  permuted = permuted or setmetatable({}, WEAK_KEYS)
  if not permuted[t] or has_new_keys(t, permuted[t]) then
    local list = sorted_keys(t)
    if permute and #list > 1 then permute(list) end
    permuted[t] = new_order(list, {})
  end
  return permuted[t]
end

local function advance(t, known, previous)
  local start = is_nil(previous) and 0 or known.index[previous]
  local position, key, value = find_entry(t, known, start + 1)
  if not position then return nil end
  return key, value
end

-- ---- The replacements ---------------------------------------------------------------------------

local function reject(name, value)
  error(("bad argument #1 to '%s' (table expected, got %s)"):format(name, type(value)), 3)
end

--- Replaces `next`. Calls from Neap's own code are never permuted.
---@param t table
---@param key? any
---@return any key
---@return any value
function order.next(t, key)
  if type(t) ~= "table" then reject("next", t) end
  local caller = permute and debug.getinfo(2, "S")
  -- A user's `return next(t)` leaves no frame, but Neap has then called another name than `next`.
  if caller and (debug.getinfo(1, "n").name ~= "next" or not errors.is_internal(caller.source)) then
    local known = not is_nil(key) and permuted and permuted[t] or find_permuted(t)
    if is_nil(key) or known.index[key] then return advance(t, known, key) end
  end
  if is_nil(key) then return first_sorted(t) end
  return next_sorted(t, key)
end

-- A closure in order.pairs itself would keep LuaJIT from compiling any loop that calls it.
local function new_permuted_iterator(t)
  local traversal = find_permuted(t)
  return function(_, key) return advance(t, traversal, key) end
end

--- Replaces `pairs`.
---@param t any a table, or a value whose __pairs this LuaJIT respects
---@return function iterator
---@return any state
---@return any start
order.pairs = function(t)
  if type(t) ~= "table" and not getmetatable(t) then reject("pairs", t) end
  local iterator, state, start = raw_pairs(t)
  if iterator ~= raw_next then return iterator, state, start end
  if not permute then return order.next, state, start end
  return new_permuted_iterator(state), state, start
end

-- Replaces the functions in all local variables and upvalues that can be reached, except Neap's.
local function replace_variables(replacements)
  local queue, is_queued = {}, {}
  local function add(value)
    local kind = type(value)
    if (kind == "table" or kind == "function" or kind == "thread") and not is_queued[value] then
      queue[#queue + 1], is_queued[value] = value, true
    end
  end
  -- A program's own package.path may have led to this file under another name than Neap's others.
  local own_source = debug.getinfo(1, "S").source
  local function is_users(f)
    local info = debug.getinfo(f, "S")
    return info.what ~= "C" and info.source ~= own_source and not errors.is_internal(info.source)
  end
  local function visit_function(f)
    add(debug.getfenv(f))
    for slot = 1, math.huge do
      local name, value = debug.getupvalue(f, slot)
      if not name then return end
      add(value)
      if replacements[value] and is_users(f) then debug.setupvalue(f, slot, replacements[value]) end
    end
  end
  -- The main thread has no value in Lua 5.1, so `thread` is nil for the running one.
  local function visit_frames(thread)
    local function call(f, ...)
      if thread then return f(thread, ...) end
      return f(...) -- A tail call, so that all levels count from visit_frames.
    end
    for level = 0, math.huge do
      local frame = call(debug.getinfo, level, "f")
      if not frame then return end
      add(frame.func)
      for slot = 1, math.huge do
        local name, value = call(debug.getlocal, level, slot)
        if not name then break end
        add(value)
        -- A loop in progress keeps its hidden variable "(for generator)".
        if replacements[value] and keys.is_name(name) and is_users(frame.func) then
          call(debug.setlocal, level, slot, replacements[value])
        end
      end
    end
  end
  is_queued[queue], is_queued[is_queued] = true, true
  add(debug.getregistry())
  visit_frames(nil)
  for _, object in ipairs(queue) do
    if type(object) == "function" then
      visit_function(object)
    elseif type(object) == "thread" then
      visit_frames(object)
    else
      add(debug.getmetatable(object))
      for key, value in keys.each(object) do -- any order: all are visited
        add(key)
        add(value)
      end
    end
  end
end
jit.off(replace_variables, true) -- LuaJIT cannot compile the debug library, and would keep trying.

--- Replaces `pairs` and `next` for the rest of the process: the globals, and the copies that files
--- have made with `local pairs = pairs`. Takes time in proportion to the heap, but only once.
function order.install()
  if rawget(_G, "next") == order.next then return end
  -- The globals may come from an earlier load of this module.
  replace_variables { [raw_next] = order.next, [rawget(_G, "next")] = order.next,
    [raw_pairs] = order.pairs, [rawget(_G, "pairs")] = order.pairs }
  rawset(_G, "next", order.next)
  rawset(_G, "pairs", order.pairs)
  jit.flush() -- Compiled code treats a variable that is never assigned as a constant.
end

return order
