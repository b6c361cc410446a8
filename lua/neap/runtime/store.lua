-- Stores for Lua layers and applications. csrc/core/store.h describes their guarantees.

local C = require "neap.base.cdef"
local Options = require "neap.base.options"
local argument = require "neap.base.argument"
local errors = require "neap.base.errors"
local ffi = require "ffi"
local public = require "neap.base.public"

--- A member's durable, ordered map from strings to strings; see self:open_store and
--- neap.open_store. Keys have 1 to 255 bytes and are ordered by their bytes, so pad numbers, as in
--- `("log/%016d"):format(index)`. Reads see all earlier writes. The writes between two calls of
--- store:sync form a batch, and batches become durable atomically and in order.
---
--- A failure of the disk is permanent. Writes are then ignored, and reads return
--- `nil, code, detail`. A sync also fails if a file of the store was deleted, moved or replaced.
---@class neap.Store
local Store = {}
Store.__index = Store

local Slice = ffi.typeof "struct neap_slice"
local entry = ffi.new "struct neap_store_entry"

local function slice(operation, what, text)
  return Slice(argument.typed(operation, what, text, "string"), #text)
end

local function bounds(operation, from, to)
  return slice(operation, "the lower bound", from or ""),
    slice(operation, "the upper bound", to or "")
end

local function pointer(store, operation)
  return store.c or errors.raise("%s: the store '%s' is closed", operation, store.name)
end

local function text_of(bytes) return ffi.string(bytes.at, bytes.len) end

-- Returns `nil, code, detail` if the store has failed, and otherwise nil.
local function failure(store)
  if store.c.code == 0 then return nil end
  return nil, errors.code_name(store.c.code),
    ("the store '%s' has failed: %s"):format(store.name, ffi.string(store.c.error.text))
end

local function wake_waiters(store)
  local waiters = store.waiters
  store.waiters = {}
  for _, waiter in ipairs(waiters) do waiter.wake() end
end

local function found_entry(store, found)
  if not found then return failure(store) end
  return text_of(entry.key), text_of(entry.value)
end

--- Sets the value of a key.
---@api store:put
---@param key string
---@param value string at most 64 MiB
function Store:put(key, value)
  local c = pointer(self, "put")
  local key_bytes, value_bytes = slice("put", "the key", key), slice("put", "the value", value)
  argument.integer("put", "the length of the key", #key, 1, C.NEAP_STORE_KEY_MAX + 1)
  argument.integer("put", "the length of the value", #value, 0, C.NEAP_STORE_VALUE_MAX + 1)
  C.neap_store_put(c, key_bytes, value_bytes)
  self.has_unsynced = true
end

--- Removes a key, if it exists.
---@api store:remove
---@param key string
function Store:remove(key)
  C.neap_store_remove(pointer(self, "remove"), slice("remove", "the key", key))
  self.has_unsynced = true
end

--- Removes the keys that are at least `from` and less than `to`.
---@api store:remove_range
---@param from? string default: from the first key
---@param to? string default: up to and including the last key
function Store:remove_range(from, to)
  C.neap_store_remove_range(pointer(self, "remove_range"), bounds("remove_range", from, to))
  self.has_unsynced = true
end

--- Returns the value of a key.
---@api store:get
---@param key string
---@return string|nil value
function Store:get(key)
  if not C.neap_store_get(pointer(self, "get"), slice("get", "the key", key), entry.value) then
    return failure(self)
  end
  return text_of(entry.value)
end

--- Returns the entry with the lowest key in a range, which is given as for store:remove_range.
---@api store:first
---@param from? string
---@param to? string
---@return string|nil key
---@return string? value
function Store:first(from, to)
  local c, low, high = pointer(self, "first"), bounds("first", from, to)
  return found_entry(self, C.neap_store_first(c, low, high, entry))
end

--- Like store:first, for the highest key.
---@api store:last
---@param from? string
---@param to? string
---@return string|nil key
---@return string? value
function Store:last(from, to)
  local c, low, high = pointer(self, "last"), bounds("last", from, to)
  return found_entry(self, C.neap_store_last(c, low, high, entry))
end

--- Iterates over the entries in a range, in order. The store may be changed meanwhile. Raises an
--- error if the store has failed.
---
---     for key, value in store:each("log/", "log0") do print(key, value) end
---@api store:each
---@param from? string
---@param to? string
---@return (fun(): string, string) iterator
function Store:each(from, to)
  pointer(self, "each")
  return function(_, previous)
    local key, value, detail = self:first(previous and previous .. "\0" or from, to)
    if detail then errors.raise("each: %s", detail) end
    return key, value
  end
end

--- Ends the current batch of writes, and makes it durable.
--- For an application, it yields until then. For a layer, it returns at once and calls `f(self)`
--- later, in the order of the syncs, unless the store fails or is closed before.
---@api store:sync
---@param f? fun(self: neap.Layer) only for a layer
---@return true|nil ok for an application
---@return neap.ErrorCode? code "system" if the disk has failed, or "closed"
---@return string? detail
function Store:sync(f)
  local c, world = pointer(self, "sync"), self.world
  if not world then
    if f ~= nil then argument.typed("sync", "the callback", f, "function") end
    self.callbacks[tonumber(C.neap_store_sync(c))] = f
    self.has_unsynced = false
    return
  end
  if f ~= nil then errors.raise "sync: an application's sync yields, and takes no callback" end
  world:check_can_wait "sync"
  local batch = C.neap_store_sync(c)
  self.has_unsynced = false
  while C.neap_store_synced(c) < batch do
    if c.code ~= 0 then return failure(self) end
    local waiter = world:waiter()
    if not world.is_sim then table.insert(self.waiters, waiter) end
    world:wait(waiter, world.is_sim and math.max(tonumber(c.poll_at) - world:now(), 0) or nil)
    if not self.c then return nil, "closed", "the store was closed during the sync" end
  end
  return true
end

--- Closes the store, unless it is closed. Fails if that discards writes since the last sync.
--- A layer's stores are closed with the layer, and an application's at the end of neap.run, which
--- then fails likewise.
---@api store:close
---@return true|nil ok
---@return neap.ErrorCode? code "closed"
---@return string? detail
function Store:close()
  if not self.c then return true end
  C.neap_store_close(ffi.gc(pointer(self, "close"), nil))
  self.c = false
  wake_waiters(self)
  for index, other in ipairs(self.siblings) do
    if other == self then table.remove(self.siblings, index) end
  end
  if not self.has_unsynced then return true end
  return nil, "closed",
    ("the store '%s' has lost the writes since its last sync; call store:sync"):format(self.name)
end

public.class(Store, "store", "use store:put(key, value)")

function Store:__tostring() return ("store '%s'"):format(self.name) end

local store = {}

-- Opens a store with the C function `open`, and adds it to the list `siblings`.
local function open_with(open, siblings, name, options, is_read_only)
  argument.typed("open_store", "the name", name, "string")
  for _, text in ipairs { name, options.directory } do
    if text:find "%z" then errors.raise("open_store: '%s' has a NUL byte", text) end
  end
  local spec = ffi.new("struct neap_store_spec", name, options.directory)
  spec.is_read_only = is_read_only or false
  local result, err = ffi.new "struct neap_store *[1]", ffi.new "struct neap_error"
  local code = open(spec, result, err)
  if code == C.NEAP_CONFIG then errors.raise("open_store: %s", ffi.string(err.text)) end
  if code < 0 then return nil, errors.code_name(code), ffi.string(err.text) end
  local self = setmetatable({ c = result[0], name = name, siblings = siblings, waiters = {},
    reported = 0 }, Store)
  table.insert(siblings, self)
  return self
end

--- Implements neap.open_store.
---@param world World
function store.open_for_application(world, name, options, is_read_only)
  options = Options.check("open_store", options, { directory = "string" })
  local process = world.is_sim and world.owner
  if world.is_sim and not process then
    errors.raise "open_store: must be called in a member's handler or program; see sim:start"
  end
  local self, code, detail = open_with(function(...)
    return C.neap_store_open_for_application(world.pointer, process and process.name or "", ...)
  end, (process or world).stores, name, options, is_read_only)
  if not self then return nil, code, detail end
  self.world, world.owners[self] = world, world.owner
  ffi.gc(self.c, C.neap_store_close) -- For a world that is garbage collected.
  return self
end

--- Implements self:open_store.
---@param instance LayerInstance
function store.open_for_layer(instance, name, options)
  options = Options.check("open_store", options, { directory = "string", failed = "function" })
  local function open(...) return C.neap_bind_store_open(instance.c, ...) end
  local self, _, detail = open_with(open, instance.stores, name, options)
  if not self then errors.raise("%s", detail) end
  self.callbacks, self.failed = {}, options.failed
  return self
end

local function notify(self, instance)
  local synced = self.c and tonumber(C.neap_store_synced(self.c))
  while self.c and self.reported < synced do
    self.reported = self.reported + 1
    local f = self.callbacks[self.reported]
    self.callbacks[self.reported] = nil
    if f then f(instance.object) end
  end
  if not self.c or self.c.code == 0 or self.has_reported_failure then return end
  local _, _, detail = failure(self)
  self.has_reported_failure = true
  if not self.failed then error(detail, 0) end
  self.failed(instance.object, detail)
end

--- Runs the callbacks that are due for the stores of a layer.
---@param instance LayerInstance
function store.notify(instance)
  for _, self in ipairs { unpack(instance.stores) } do notify(self, instance) end
end

--- Wakes the coroutines that wait for an application's real stores, if those have made progress.
---@param stores neap.Store[]
function store.wake_all(stores)
  for _, self in ipairs(stores) do
    local synced = tonumber(C.neap_store_synced(self.c))
    if synced > self.reported or self.c.code ~= 0 then wake_waiters(self) end
    self.reported = synced
  end
end

--- Closes the stores that end with a run, and gives the run an error for each that loses writes.
---@param run Run
function store.close_with(run)
  local world = run.world
  for _, self in ipairs { unpack(world.stores) } do
    if world.owners[self] == run or not world.runs[2] then
      local ok, _, detail = self:close()
      if not ok then world:report_error(detail, nil, run) end
    end
  end
end

--- Tests whether a value is a neap.Store.
function store.is_store(value) return getmetatable(value) == Store end

--- Closes the stores in a list, which removes them from it.
---@param stores neap.Store[]
function store.close_all(stores)
  while stores[1] do stores[1]:close() end
end

return store
