-- The linearizable maps of a replica (replica.lua).
--
-- Every replica applies the commands of all maps, whether or not its application uses them. Values
-- are kept serialized (map_value.lua), so cas compares tables by content. In commands and results,
-- false stands for an absent value.
--
-- One ByteMap holds all maps. Its keys and values end with a tag, which is a hash of the rest:
--
--     LENGTH ":" NAME KEY   a value of the map NAME, whose name has LENGTH bytes
--     "#" NAME              the number of keys of a map that has any; this value has no tag

local ByteMap = require "neap.replication.byte_map"
local C = require "neap.base.cdef"
local argument = require "neap.base.argument"
local errors = require "neap.base.errors"
local ffi = require "ffi"
local keys = require "neap.base.keys"
local map_value = require "neap.replication.map_value"
local public = require "neap.base.public"
local time_slice = require "neap.base.time_slice"

local decode = map_value.decode

local TAG_BYTES = ByteMap.TAG_BYTES
-- These decide which writes succeed, so all members must have the same.
local DEFAULT_QUOTA = 1e9
local ENTRY_OVERHEAD = 48 -- About what ByteMap and malloc need for an entry.
local SIZE_FORMAT = "%010d" -- With a fixed width, a map's own cost does not change.

ffi.cdef 'int neap_map_memcmp(const void *a, const void *b, size_t len) asm("memcmp");'

local function tag_of(bytes, len) return ByteMap.tag(C.neap_bind_hash(0, 0, bytes, len)) end

-- Compares two stored values without their tags. Release 0.2 hashed values differently, and its
-- stores are still read.
local function is_same(a, b)
  if a == b then return true end
  if type(a) ~= "string" or type(b) ~= "string" or #a ~= #b or #a < TAG_BYTES then return false end
  return ffi.C.neap_map_memcmp(a, b, #a - TAG_BYTES) == 0
end

local function prefix_of(name) return #name .. ":" .. name end

local function encode_key(prefix, key)
  ByteMap.advance_collector(key)
  return prefix .. key .. tag_of(key, #key)
end

local function decode_key(prefix, key)
  ByteMap.advance_collector(key)
  return key:sub(#prefix + 1, -TAG_BYTES - 1)
end

-- ---- The state machine --------------------------------------------------------------------------

local Maps = {}
Maps.__index = Maps

function Maps.new(log)
  return setmetatable({
    log = log, entries = ByteMap.new(TAG_BYTES), quota = DEFAULT_QUOTA,
    spare = nil, -- the entries that a snapshot is loaded into, and then those that they replace
    watchers = {}, -- lists of functions, by the name of their map
    count_drop = map_value.drop_counter(log.world, function(text)
      log.dispatcher:warn { text = text }
    end),
  }, Maps)
end

--- Returns the number of bytes that count towards the quota.
function Maps:usage()
  local count, bytes = self.entries:size()
  return bytes + count * ENTRY_OVERHEAD
end

local function cost(key, value) return value and #key + #value + ENTRY_OVERHEAD or 0 end

-- Returns the number of keys of a map, and the key under which that is stored.
local function size_of(self, name)
  local size_key = encode_key("#", name)
  return tonumber(self.entries:get(size_key) or 0), size_key
end

local function notify(self, watchers, name, key, value, previous)
  if not watchers or is_same(value, previous) then return end
  for index = 1, #watchers do
    self.log:call(watchers[index], decode_key(prefix_of(name), key), decode(value),
      decode(previous))
  end
end

local commands = {}

function commands.set_quota(self, quota)
  self.quota = quota
  return true
end

-- Returns true, false and the current value if that is not `expected`, or nil, code and detail.
function commands.write(self, name, key, value, expected)
  assert(#key >= TAG_BYTES)
  if value and not (type(value) == "string" and map_value.is_valid(value, #value)) then
    self.count_drop(decode_key(prefix_of(name), key))
    return nil, "refused", "the value is malformed"
  end
  local previous = self.entries:get(key)
  if expected ~= nil and not is_same(previous, expected) then return false, previous end
  local growth, size, size_key = cost(key, value) - cost(key, previous), nil, nil
  if (not value) ~= (not previous) then size, size_key = size_of(self, name) end
  if size == 0 then growth = growth + cost(size_key, SIZE_FORMAT:format(1)) end
  if growth > 0 and self.quota > 0 and self:usage() + growth > self.quota then
    return nil, "over quota", ("the maps use %.0f bytes of their quota of %.0f, and this write "
      .. "needs %d more; remove keys, or raise the quota with replica:set_quota")
      :format(self:usage(), self.quota, growth)
  end
  self.entries:set(key, value)
  if size then
    size = size + (value and 1 or -1)
    self.entries:set(size_key, size > 0 and SIZE_FORMAT:format(size))
  end
  notify(self, self.watchers[name], name, key, value, previous)
  return true
end

function Maps:apply(_, command, a, b, c, d) return commands[command](self, a, b, c, d) end

function Maps:freeze()
  local quota, count, each_entry = self.quota, self.entries:size(), self.entries:freeze()
  return function(writer)
    writer:put(quota)
    writer:put(count)
    for key, value in each_entry do
      writer:put(key)
      writer:put(value)
    end
  end
end

function Maps:thaw() self.entries:thaw() end

-- Frees entries in the background, or at once if the member may never run again.
local function discard(self, entries)
  local world = self.log.world
  if not entries then return end
  if world.is_sim or world.finished then return entries:clear() end
  self.log:spawn(time_slice.run, world, entries.clear, entries, time_slice.pause)
end

function Maps:load(reader)
  local entries = ByteMap.new(TAG_BYTES)
  discard(self, self.spare) -- An earlier snapshot may have been abandoned.
  self.spare = entries
  local quota = reader:get()
  for _ = 1, reader:get() do
    local key = reader:get()
    assert(#key >= TAG_BYTES, "it is malformed")
    entries:set(key, reader:get())
  end
  return { entries = entries, quota = quota }
end

-- Tells the watchers how the entries differ from `old`: for each map, the removals come first.
local function notify_differences(self, old)
  local watchers, new, channel = {}, self.entries, self.log.channel
  for name, list in keys.each(self.watchers) do -- any order: only copies
    watchers[name] = keys.copy(list) -- A later watcher starts from the new entries.
  end
  for _, name in ipairs(keys.sorted(watchers)) do
    for key, previous in old:each(prefix_of(name)) do
      if not channel:is_open() then return end -- Both are being freed.
      if not new:get(key) then notify(self, watchers[name], name, key, false, previous) end
      ByteMap.advance_collector(previous) -- With two states, memory is at its peak.
      time_slice.pause()
    end
    for key, value in new:each(prefix_of(name)) do
      if not channel:is_open() then return end
      notify(self, watchers[name], name, key, value, old:get(key))
      ByteMap.advance_collector(value)
      time_slice.pause()
    end
  end
end

function Maps:restore(loaded)
  local old = self.entries
  self.entries, self.quota, self.spare = loaded.entries, loaded.quota, old
  time_slice.run(self.log.world, notify_differences, self, old)
  discard(self, old)
end

--- Frees the contents of all maps.
function Maps:close()
  discard(self, self.entries)
  discard(self, self.spare)
  self.entries = ByteMap.new(TAG_BYTES)
end

-- ---- Public methods -----------------------------------------------------------------------------

--- A map whose operations take effect in one order at all members, even in a partition, where only
--- a majority can use it. It is created by replica:linearizable_map. Keys and values are as in a
--- neap.EventualMap. A key, its value and the expected value of a cas must not exceed 1 MiB
--- together.
---@class neap.LinearizableMap
local Map = {}
Map.__index = Map

local function encode(operation, name, value)
  return map_value.encode(operation, name, value, tag_of)
end

local function write(map, operation, options, key, value, expected)
  map_value.check_key(operation, key)
  key = encode_key(map.prefix, key)
  return map.log:propose(operation, map.log.limit(operation, options),
    { "map", "write", map.name, key, encode(operation, "value", value), expected })
end

--- Returns the value of a key. Yields until the local copy has every write that has completed at
--- any member. Check `code`: the value is nil both for an absent key and after a failure.
---@api linearizable_map:get
---@param key string
---@param options? neap.ReadOptions
---@return any value a copy
---@return neap.ErrorCode? code as for replica:read
---@return string? detail
function Map:get(key, options)
  map_value.check_key("get", key)
  local ok, code, detail = self.log:read_barrier("get", options)
  if not ok then return nil, code, detail end
  return decode(self.maps.entries:get(encode_key(self.prefix, key)))
end

--- Returns the keys in ascending order. Yields like linearizable_map:get.
---@api linearizable_map:keys
---@param options? neap.ReadOptions
---@return string[]|nil keys
---@return neap.ErrorCode? code as for replica:read
---@return string? detail
function Map:keys(options)
  local ok, code, detail = self.log:read_barrier("keys", options)
  if not ok then return nil, code, detail end
  local list = {}
  for key in self.maps.entries:each(self.prefix) do
    list[#list + 1] = decode_key(self.prefix, key)
  end
  return list
end

--- Returns the number of keys. Yields like linearizable_map:get.
---@api linearizable_map:size
---@param options? neap.ReadOptions
---@return integer|nil count
---@return neap.ErrorCode? code as for replica:read
---@return string? detail
function Map:size(options)
  local ok, code, detail = self.log:read_barrier("size", options)
  if not ok then return nil, code, detail end
  return (size_of(self.maps, self.name))
end

--- Sets a key. Yields until a majority has stored that, and this member has applied it.
---@api linearizable_map:put
---@param key string
---@param value any not nil
---@param options? neap.WriteOptions
---@return true|nil ok
---@return neap.ErrorCode? code "over quota" (see replica:set_quota), or as for replica:submit
---@return string? detail
function Map:put(key, value, options)
  map_value.check_present(value)
  return write(self, "put", options, key, value)
end

--- Removes a key, if it is present. Yields like linearizable_map:put.
---@api linearizable_map:remove
---@param key string
---@param options? neap.WriteOptions
---@return true|nil ok
---@return neap.ErrorCode? code as for replica:submit
---@return string? detail
function Map:remove(key, options) return write(self, "remove", options, key, nil) end

--- Compares and sets: changes a key only if it has the expected value. Yields like
--- linearizable_map:put.
---@api linearizable_map:cas
---@param key string
---@param expected any nil if the key must be absent; tables are compared by content
---@param value any nil removes the key
---@param options? neap.WriteOptions
---@return true|nil ok
---@return neap.ErrorCode? code "mismatch" if the key has another value, or as for
---  linearizable_map:put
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
---@api linearizable_map:watch
---@param f neap.MapWatcher
---@return true|nil ok
---@return neap.ErrorCode? code "closed"
---@return string? detail
function Map:watch(f)
  argument.typed("watch", "the argument", f, "function")
  if not self.log.channel:is_open() then return self.log:refuse(true) end
  local watchers = self.maps.watchers
  watchers[self.name] = watchers[self.name] or {}
  table.insert(watchers[self.name], errors.with_repl_limit(f))
  for key, value in self.maps.entries:each(self.prefix) do
    self.log:call(f, decode_key(self.prefix, key), decode(value), nil)
  end
  return true
end

public.refuse(Map, "leave", "a linearizable map is part of its replica; call replica:leave()")
public.class(Map, "linearizable_map",
  "use linearizable_map:put(key, value), or replica:set_quota(size)")

function Map.__tostring(map)
  return ("map %s of %d keys"):format(map.name, (size_of(map.maps, map.name)))
end

--- Returns the neap.LinearizableMap with this name.
function Maps:open(name)
  return setmetatable({ log = self.log, maps = self, name = name, prefix = prefix_of(name) }, Map)
end

return Maps
