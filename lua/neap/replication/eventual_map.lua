-- An eventually consistent map. Every member holds a full copy; a joiner fetches it by state
-- transfer (eventual_map_loader.lua).
--
--     local prices = neap.eventual_map("prices", { stack = "state", name = "ann" })
--     prices:put("tea", 3)                    -- asynchronous
--     prices:put("tea", 4, { rsvp = true })   -- waits for the members to apply it
--
-- An update is a multicast. Updates commute and are idempotent (eventual_map_store.lua), so
-- replicas that have received the same updates are equal. After a crash or a partition they have
-- not, and eventual_map_sync.lua then copies the entries that differ. A replica is only ever
-- combined with another, never replaced, so a member loses only the entries that the other has
-- seen replaced or removed.

local C = require "neap.base.cdef"
local Loader = require "neap.replication.eventual_map_loader"
local Options = require "neap.base.options"
local PRIVATE = require "neap.runtime.private"
local Store = require "neap.replication.eventual_map_store"
local Sync = require "neap.replication.eventual_map_sync"
local World = require "neap.runtime.world"
local argument = require "neap.base.argument"
local errors = require "neap.base.errors"
local ffi = require "ffi"
local keys = require "neap.base.keys"
local map_value = require "neap.replication.map_value"
local public = require "neap.base.public"
local quantity = require "neap.base.quantity"
local serialize = require "neap.base.serialize"

--- A map whose copies become equal once the members can communicate, created by neap.eventual_map.
--- It has the methods of a neap.LinearizableMap, except for `cas`, which cannot be safe without
--- consensus. Keys are strings. Values are booleans, numbers, strings, 64-bit integers, durations,
--- sizes and tables of these. They are copied, so changing a table does not change the map.
---@class neap.EventualMap
---@field channel neap.Channel The underlying channel.
local Map = {}
Map.__index = Map

-- Key of a map's private state.
local REPLICA = setmetatable({}, { __tostring = function() return "(private)" end })
local BYTES, CHANGE = ffi.typeof "const uint8_t *", ffi.typeof "const struct neap_map_change *"

-- ---- Watchers -----------------------------------------------------------------------------------

local function call_watcher(replica, f, key, value, previous)
  local ok, problem = errors.pcall(f, key, value, previous)
  if not ok and not errors.report_to_repl(f, problem) then
    table.insert(replica.problems, problem)
  end
end

-- Reports the errors of watchers, which were saved so as not to interrupt an update.
local function report_errors(replica)
  while #replica.problems > 0 do
    replica.channel[PRIVATE].dispatcher:report(table.remove(replica.problems, 1), false)
  end
end

-- Passes the oldest change to its next watcher, unless it was queued after the time `last` of the
-- queue. Returns whether another call may be due. A watcher that was added later than a change has
-- seen its value. The interpreter may run what follows the decoding, so that needs no FFI calls.
local function notify_next(replica, changes, last)
  if not replica.next_watcher then
    C.neap_byte_map_remove_first(changes)
    replica.next_watcher = 1
  end
  local first, index = changes.first[0], replica.next_watcher
  if first == nil or tonumber(first.added_at) > last then return false end
  local change = ffi.cast(CHANGE, first.bytes + first.key_len)
  local watcher = replica.store.watchers[index]
  local bytes, key_len, value_len = ffi.cast(BYTES, change.bytes), change.key_len, change.value_len
  local previous_len = watcher.takes_previous and change.previous_len or 0
  replica.next_watcher = index < change.watcher_count and index + 1
  local has_more = replica.next_watcher or first.forward[0] ~= nil
  local key, value = ffi.string(bytes, key_len), map_value.decode_at(bytes, key_len, value_len)
  local previous = map_value.decode_at(bytes, key_len + value_len, previous_len)
  call_watcher(replica, watcher.f, key, value, previous)
  return has_more
end

local function notify_all(replica, changes, last)
  repeat until not notify_next(replica, changes, last)
end

-- Watchers run in the channel's handlers, and never inside a put. A local change therefore waits,
-- at the longest until its multicast is delivered, so flow control bounds the queue.
local function notify(replica)
  local changes = replica.store.changes.map
  local last = tonumber(changes.changes) -- What the watchers write waits for a later message.
  -- Most messages cause one call, which LuaJIT compiles only if it enters no loop.
  if notify_next(replica, changes, last) then notify_all(replica, changes, last) end
  if replica.problems[1] then report_errors(replica) end
end

-- ---- Public methods -----------------------------------------------------------------------------

--- Options of the methods that write to a neap.EventualMap. `timeout` and `wait` require `rsvp`.
---@class neap.EventualWriteOptions: NeapStrict
---@field rsvp? boolean|"reception"|"completion"|"delivery" Yield until each member has acknowledged
---  the write or has left the view, as in neap.SendOptions. The results are then those of
---  channel:send, and the write can succeed with no copy but the local one. A member that has no
---  map acknowledges if its own handler returns.
---@field wait_for? "all"|"majority"|integer As in neap.SendOptions.
---@field timeout? neap.DurationLike As in neap.SendOptions.
---@field wait? boolean If false, return a neap.Handle, whose `acked` lists the acknowledgements.
---@field block? boolean If false, return "would block" instead of waiting for capacity.

--- Options of the methods that read from a neap.EventualMap, which never wait.
---@class neap.EventualReadOptions: NeapStrict
---@field timeout? neap.DurationLike A time limit, which is always met.
---@field stale? true Every read is stale, so false is an error.

local WRITE_OPTIONS = { rsvp = "any", wait_for = "any", timeout = "any", wait = "boolean",
  block = "boolean" }
local READ_OPTIONS = { timeout = "any", stale = "boolean" }

local function write(map, operation, options, key, value)
  map_value.check_key(operation, key)
  if options ~= nil then
    Options.check(operation, options, WRITE_OPTIONS)
    if options.timeout ~= nil and not options.rsvp then
      errors.raise("%s: option 'timeout' requires option 'rsvp', because an eventual map does not "
        .. "wait for other members otherwise", operation)
    end
    -- A write that the send rejects would leave a gap in the dots of this member.
    local ok, code, detail = map[REPLICA].channel[PRIVATE].sender:check(options)
    if not ok then return nil, code, detail end
  end
  local sync = map[REPLICA].sync
  if type(value) == "nil" then return sync:write(key, nil, 0, options) end
  local bytes, len = serialize.lend(value, "", "value", math.huge) -- The send checks the size.
  if not bytes then errors.raise("%s: %s", operation, len) end
  return sync:write(key, bytes, len, options)
end

-- Checks the options of a read. Returns the store, or nil, code and detail.
local function store_for(map, operation, options)
  if options ~= nil then
    Options.check(operation, options, READ_OPTIONS)
    if options.timeout ~= nil then quantity.ns(options.timeout) end
    if options.stale == false then
      errors.raise("%s: an eventual map reads only its local copy; for stale = false, use "
        .. "replica:linearizable_map", operation)
    end
  end
  local replica = map[REPLICA]
  if not replica.channel:is_open() then return errors.failure "closed" end
  return replica.store
end

--- Sets a key at all members. Of concurrent puts to a key, the latest wins.
--- The local copy has the write when this returns. Without `rsvp`, it yields only for capacity.
---@api eventual_map:put
---@param key string
---@param value any not nil
---@param options? neap.EventualWriteOptions
---@return true|neap.Handle|nil ok a handle if `wait` is false
---@return neap.ErrorCode|neap.SendResult|nil code as for channel:send
---@return string|neap.SendResult|nil detail
function Map:put(key, value, options)
  map_value.check_present(value)
  return write(self, "put", options, key, value)
end

--- Removes a key at all members, like eventual_map:put.
--- It removes only the writes that this member has seen, so a concurrent put survives it. Those
--- that it removes never return, however long another member was away.
---@api eventual_map:remove
---@param key string
---@param options? neap.EventualWriteOptions
---@return true|neap.Handle|nil ok a handle if `wait` is false
---@return neap.ErrorCode|neap.SendResult|nil code as for channel:send
---@return string|neap.SendResult|nil detail
function Map:remove(key, options) return write(self, "remove", options, key, nil) end

--- Returns the value of a key in the local copy, which can miss other members' writes. Does not
--- yield. Check `code`: the value is nil both for an absent key and after a failure.
---@api eventual_map:get
---@param key string
---@param options? neap.EventualReadOptions
---@return any value a copy
---@return neap.ErrorCode? code "closed"
---@return string? detail
function Map:get(key, options)
  map_value.check_key("get", key)
  local store, code, detail = store_for(self, "get", options)
  if not store then return nil, code, detail end
  local entry = store:find(key)
  return map_value.decode(entry and Store.text(entry.value))
end

--- Returns the keys of the local copy in ascending order. Does not yield.
---@api eventual_map:keys
---@param options? neap.EventualReadOptions
---@return string[]|nil keys
---@return neap.ErrorCode? code "closed"
---@return string? detail
function Map:keys(options)
  local store, code, detail = store_for(self, "keys", options)
  if not store then return nil, code, detail end
  local list = {}
  for key in store:each() do list[#list + 1] = key end
  return list
end

--- Returns the number of keys in the local copy. Does not yield.
---@api eventual_map:size
---@param options? neap.EventualReadOptions
---@return integer|nil count
---@return neap.ErrorCode? code "closed"
---@return string? detail
function Map:size(options)
  local store, code, detail = store_for(self, "size", options)
  if not store then return nil, code, detail end
  return store.size
end

--- Calls a function for each key of the local copy, and then for each change. Members may see
--- concurrent changes in different orders, or only the one that wins. Just after a view, they may
--- also miss a value that was soon replaced.
--- The function must not yield; use neap.spawn for that. Its errors go to the "error" handler.
---@api eventual_map:watch
---@param f neap.MapWatcher
---@return true|nil ok
---@return neap.ErrorCode? code "closed"
---@return string? detail
function Map:watch(f)
  argument.typed("watch", "the argument", f, "function")
  local replica = self[REPLICA]
  if not replica.channel:is_open() then return errors.failure "closed" end
  local info = debug.getinfo(f, "u")
  table.insert(replica.store.watchers,
    { f = errors.with_repl_limit(f), takes_previous = info.isvararg or info.nparams >= 3 })
  local names, values = {}, {} -- Copied first, because `f` may write.
  for key, entry in replica.store:each() do
    names[#names + 1], values[#values + 1] = key, Store.text(entry.value)
  end
  for index, key in ipairs(names) do
    call_watcher(replica, f, key, map_value.decode(values[index]), nil)
  end
  report_errors(replica)
  return true
end

--- Leaves the group, like channel:leave and the end of neap.run. Each of them first hands over the
--- entries that other members lack, for example just after a merge. If that stalls, it fails with
--- "timeout", and `missing` names those members.
---@api eventual_map:leave
---@param options? { wait?: boolean, timeout?: neap.DurationLike, [string]: "unknown option" }
---  as for channel:leave
---@return any ... the results of channel:leave
function Map:leave(options) return self[REPLICA].channel:leave(options) end

public.refuse(Map, "cas", "an eventual map cannot do this safely, because two members could both "
  .. "find the expected value and succeed; use replica:linearizable_map (see neap.replicate)")
public.class(Map, "eventual_map", "use eventual_map:put(key, value)")

-- ---- Construction -------------------------------------------------------------------------------

function Map.__tostring(map)
  return ("map of %d keys, %s"):format(map[REPLICA].store.size, tostring(map[REPLICA].channel))
end

local RESERVED = keys.set { "message", "batch", "state", "state_request" }

-- Combines the map's channel handlers with those of the application.
local function handlers_of(map, given)
  if type(given) ~= "table" then
    errors.raise("eventual_map: option 'on' must be a table of handlers, got %s", type(given))
  end
  local replica, on = map[REPLICA], {}
  function on.message(msg)
    if not replica.sync:on_update(msg) then
      local body, from = msg.body or "", msg.from_address
      if not replica.loader:on_message(body, from) then replica.sync:on_message(body, from) end
    end
    notify(replica)
  end
  function on.state(text)
    replica.store:merge_snapshot(text)
    replica.sync:spread()
    notify(replica)
  end
  for _, event in ipairs(keys.sorted(given)) do
    if RESERVED[event] then
      errors.raise("eventual_map: the '%s' handler is reserved; use map:watch to observe changes",
        event)
    end
    on[event] = given[event]
  end
  return on
end

--- Options of neap.eventual_map, in addition to those of neap.join. The handlers "message",
--- "batch", "state" and "state_request" are reserved for the map, also in channel:on.
---@class neap.EventualMapOptions: neap.JoinOptions
---@field progress? fun(done: integer, total: integer) As for channel:get_state.

--- Implements neap.eventual_map, which documents the other parameters and the results.
---@param join function neap.join
return function(join, group, options)
  local map = setmetatable({}, Map)
  local world = World.current()
  local function warn(text, peer)
    if not map.channel then return end
    map.channel[PRIVATE].dispatcher:warn { text = text, peer = peer }
  end
  local function on_skew(key, writer, seconds)
    local name = map[REPLICA].sync.members[writer]
    warn(("map: %s wrote %q with a timestamp %.0f s ahead of this host's clock; synchronize the "
      .. "clocks, or an earlier write may win"):format(name or writer, key:sub(1, 40), seconds),
      name)
  end
  local store = Store.new(world, on_skew, map_value.drop_counter(world, warn))
  local replica = {
    store = store, sync = Sync.new(world, store), loader = Loader.new(world, warn),
    next_watcher = 1, -- of the oldest change in the store's queue; false once all have seen it
    problems = {}, -- errors that have not been reported yet
  }
  map[REPLICA] = replica
  if type(options) ~= "table" then
    errors.raise("eventual_map: options must be a table, got %s", type(options))
  end
  local given = keys.copy(options)
  local progress = given.progress
  given.progress = nil
  given.on = handlers_of(map, options.on or {})
  local channel, code, detail = join(group, given)
  if not channel then return nil, code, detail end
  if not channel:is_open() then
    channel:close() -- A layer's error may have stopped it.
    return nil, "closed", "the channel was closed while joining"
  end
  if not keys.set(channel.stack:layers()).state_transfer then
    channel:close()
    errors.raise("eventual_map: the stack must contain state_transfer; use stack = \"state\"")
  end
  replica.channel, replica.sync.channel, replica.loader.channel = channel, channel, channel
  map.channel = channel
  local private = channel[PRIVATE]
  function private.on_view(view)
    replica.loader:on_view()
    replica.sync:on_view(view)
  end
  local ok
  ok, code, detail = replica.loader:load(progress)
  if ok then -- Serving the state any earlier could hand an empty map to another joiner.
    channel:on("state_request", function()
      return store:snapshot(Sync.has_dots(private.state.session.requester or ""))
    end)
    private.reserved = RESERVED
    replica.sync:start()
    function private.find_owed() return replica.sync:find_owed(replica.loader.has_map_protocol) end
    function private.on_close() replica.sync:stop() end
    return map
  end
  channel:close()
  return nil, code, detail
end
