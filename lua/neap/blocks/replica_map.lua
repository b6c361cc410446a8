-- The linearizable maps of a replica (replica.lua).
--
-- Every replica applies the commands of all maps, whether or not its application uses them. Values
-- are kept in their canonical serialized form, so cas compares tables by content, and a reader
-- cannot change the replica. In commands and results, false stands for an absent value.

local argument = require "neap.base.argument"
local errors = require "neap.base.errors"
local keys = require "neap.base.keys"
local public = require "neap.base.public"
local serialize = require "neap.base.serialize"

local function decode(bytes)
  if bytes then return (serialize.read(bytes)) end
  return nil
end

-- ---- The state machine --------------------------------------------------------------------------

local Maps = {}
Maps.__index = Maps

function Maps.new(log) return setmetatable({ log = log, by_name = {} }, Maps) end

local function contents_of(self, name)
  self.by_name[name] = self.by_name[name] or { values = {}, size = 0, watchers = {} }
  return self.by_name[name]
end

local function notify(self, contents, key, value, previous)
  if value == previous then return end
  for index = 1, #contents.watchers do
    self.log:call(contents.watchers[index], key, decode(value), decode(previous))
  end
end

--- Applies a command. Returns true, or false and the current value if that is not `expected`.
function Maps:apply(_, name, key, value, expected)
  local contents = contents_of(self, name)
  local previous = contents.values[key] or false
  if expected ~= nil and previous ~= expected then return false, previous end
  contents.values[key] = value or nil
  contents.size = contents.size + (value and 1 or 0) - (previous and 1 or 0)
  notify(self, contents, key, value, previous)
  return true
end

function Maps:snapshot(writer)
  local maps = {}
  for name, contents in keys.each(self.by_name) do -- any order: the writer sorts
    if contents.size > 0 then maps[name] = { contents.size, contents.values } end
  end
  writer:put(maps)
end

function Maps.load(_, reader) return reader:get() end

function Maps:restore(maps)
  local old = {}
  for name, contents in keys.each(self.by_name) do -- any order: no callbacks
    old[name], contents.values, contents.size = contents.values, {}, 0
  end
  for name, saved in keys.each(maps) do -- any order: no callbacks
    local contents = contents_of(self, name)
    contents.size, contents.values = saved[1], saved[2]
  end
  for _, name in ipairs(keys.sorted(old)) do
    local contents, before = self.by_name[name], old[name]
    for _, key in ipairs(contents.watchers[1] and keys.sorted(before) or {}) do
      if not contents.values[key] then notify(self, contents, key, nil, before[key]) end
    end
    for _, key in ipairs(contents.watchers[1] and keys.sorted(contents.values) or {}) do
      notify(self, contents, key, contents.values[key], before[key])
    end
  end
end

-- ---- Public methods -----------------------------------------------------------------------------

--- A linearizable map, created by replica:map. Keys are strings. Values are booleans, numbers,
--- strings and tables of these. A key, its value and the expected value of a cas must not exceed
--- 1 MiB together.
---@class neap.SharedMap
local Map = {}
Map.__index = Map

local function encode(operation, name, value)
  if value == nil then return false end
  local bytes, problem = serialize.write(value, name, math.huge) -- The send limits it.
  return bytes or errors.raise("%s: %s", operation, problem)
end

local function write(map, operation, options, key, value, expected)
  argument.typed(operation, "the key", key, "string")
  return map.log:propose(operation, map.log.limit(operation, options),
    { "map", map.name, key, encode(operation, "value", value), expected })
end

--- Returns the value of a key. Yields until the local copy has every write that has completed at
--- any member. Check `code`: the value is nil both for an absent key and after a failure.
---@api shared_map:get
---@param key string
---@param options? neap.ReadOptions
---@return any value a copy
---@return neap.ErrorCode? code as for replica:read
---@return string? detail
function Map:get(key, options)
  argument.typed("get", "the key", key, "string")
  local ok, code, detail = self.log:barrier("get", options)
  if not ok then return nil, code, detail end
  return decode(self.contents.values[key])
end

--- Returns the keys in ascending order. Yields like shared_map:get.
---@api shared_map:keys
---@param options? neap.ReadOptions
---@return string[]|nil keys
---@return neap.ErrorCode? code as for replica:read
---@return string? detail
function Map:keys(options)
  local ok, code, detail = self.log:barrier("keys", options)
  if not ok then return nil, code, detail end
  return keys.sorted(self.contents.values)
end

--- Returns the number of keys. Yields like shared_map:get.
---@api shared_map:size
---@param options? neap.ReadOptions
---@return integer|nil count
---@return neap.ErrorCode? code as for replica:read
---@return string? detail
function Map:size(options)
  local ok, code, detail = self.log:barrier("size", options)
  if not ok then return nil, code, detail end
  return self.contents.size
end

--- Sets a key. Yields until a majority has stored that, and this member has applied it.
---@api shared_map:put
---@param key string
---@param value any not nil
---@param options? neap.WriteOptions
---@return true|nil ok
---@return neap.ErrorCode? code as for replica:submit
---@return string? detail
function Map:put(key, value, options)
  if value == nil then errors.raise "put: the value must not be nil; use remove" end
  return write(self, "put", options, key, value)
end

--- Removes a key, if it is present. Yields like shared_map:put.
---@api shared_map:remove
---@param key string
---@param options? neap.WriteOptions
---@return true|nil ok
---@return neap.ErrorCode? code as for replica:submit
---@return string? detail
function Map:remove(key, options) return write(self, "remove", options, key, nil) end

--- Compares and sets: changes a key only if it has the expected value. Yields like shared_map:put.
---@api shared_map:cas
---@param key string
---@param expected any nil if the key must be absent; tables are compared by content
---@param value any nil removes the key
---@param options? neap.WriteOptions
---@return true|nil ok
---@return neap.ErrorCode? code "mismatch" if the key has another value, or as for replica:submit
---@return string? detail
---@return any current after a mismatch, the value of the key
function Map:cas(key, expected, value, options)
  local ok, code, detail = write(self, "cas", options, key, value,
    encode("cas", "expected", expected))
  if ok ~= false then return ok, code, detail end
  return nil, "mismatch", argument.describe(key) .. " has another value", decode(code)
end

--- Calls a function for each key of the local copy, and then for each change, in the order of the
--- log. A member that restarts or has fallen behind may report old changes, or only their sum.
--- The function must not yield; use neap.spawn for that. Its errors go to the "error" handler.
---@api shared_map:watch
---@param f function called as `f(key, value, previous)`; `value` is nil for a removal, and
---  `previous` is nil for a new key
function Map:watch(f)
  argument.typed("watch", "the argument", f, "function")
  table.insert(self.contents.watchers, errors.with_repl_limit(f))
  local values = self.contents.values
  for _, key in ipairs(keys.sorted(values)) do self.log:call(f, key, decode(values[key]), nil) end
end

public.class(Map, "shared_map", "use shared_map:put(key, value)")

function Map.__tostring(map) return ("map %s of %d keys"):format(map.name, map.contents.size) end

--- Returns the neap.SharedMap with this name.
function Maps:open(name)
  return setmetatable({ log = self.log, name = name, contents = contents_of(self, name) }, Map)
end

return Maps
