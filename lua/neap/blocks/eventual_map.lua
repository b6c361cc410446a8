-- A replicated map. Every member holds a full copy; a joiner fetches it by state transfer
-- (eventual_map_loader.lua).
--
--     local prices = neap.eventual_map("prices", { stack = "state", name = "ann" })
--     prices:put("tea", "3")                    -- asynchronous
--     prices:put("tea", "4", { rsvp = true })   -- waits for the members to apply it
--
-- An update is a multicast. Updates commute and are idempotent (eventual_map_store.lua), so
-- replicas that have received the same updates are equal. After a crash or a partition they have
-- not, and eventual_map_sync.lua then copies the entries that differ. A replica is only ever
-- combined with another, never replaced, so a member cannot lose its entries to members that have
-- none.

local Loader = require "neap.blocks.eventual_map_loader"
local PRIVATE = require "neap.runtime.private"
local Store = require "neap.blocks.eventual_map_store"
local Sync = require "neap.blocks.eventual_map_sync"
local World = require "neap.runtime.world"
local errors = require "neap.base.errors"
local keys = require "neap.base.keys"
local public = require "neap.base.public"

--- A replicated map, created by neap.eventual_map.
---@class neap.EventualMap
---@field channel neap.Channel The underlying channel.
local Map = {}
Map.__index = Map

-- Key of a map's private state.
local REPLICA = setmetatable({}, { __tostring = function() return "(private)" end })

-- ---- Watchers -----------------------------------------------------------------------------------

local function notify(map, key, entry, previous_entry)
  local replica = map[REPLICA]
  if not replica.watchers[1] then return end
  local value, before = Store.value_of(entry), Store.value_of(previous_entry)
  if value == before then return end
  for _, f in ipairs(replica.watchers) do
    local ok, problem = errors.pcall(f, key, value, before, entry.writer)
    if not ok and not errors.report_to_repl(f, problem) then
      table.insert(replica.problems, problem)
    end
  end
end

-- Reports errors from eventual_map:watch callbacks, which were saved so as not to interrupt an
-- update.
local function report_errors(replica)
  while replica.channel and #replica.problems > 0 do
    replica.channel[PRIVATE].dispatcher:report(table.remove(replica.problems, 1))
  end
end

-- ---- Public methods -----------------------------------------------------------------------------

local function check_key(key)
  if type(key) ~= "string" then
    errors.raise("eventual_map: key must be a string, got %s", type(key))
  end
end

-- Multicasts an update. The local copy changes only when that message is delivered.
local function write(map, key, value, options)
  local replica = map[REPLICA]
  check_key(key)
  if type(options) == "table"
    and (options.to ~= nil or options.loopback == false or options.reliable == false) then
    errors.raise("eventual_map: updates must reach every member; remove 'to', "
      .. "'loopback' and 'reliable'")
  end
  return replica.sync:write(key, value, options)
end

--- Sets a key at all members.
--- The update is asynchronous even at the writer, so an immediate eventual_map:get returns the old
--- value. With `rsvp = true`, yields until each member has acknowledged it or has left the view, so
--- it can succeed with no copy but the local one. To count the copies, add `wait = false`, and read
--- the handle's `acked` after handle:wait. A member that has no map acknowledges too.
---@api eventual_map:put
---@param key string
---@param value string
---@param options? neap.SendOptions except `to`, `loopback` and `reliable`
---@return any ... the results of channel:send
function Map:put(key, value, options)
  if type(value) ~= "string" then
    errors.raise("eventual_map: value must be a string, got %s", type(value))
  end
  return write(self, key, value, options)
end

--- Removes a key at all members, asynchronously like eventual_map:put.
--- Members remember the removal, so that an older put that arrives late cannot restore the key.
--- They remember every removal for ten minutes, and the last 1024 indefinitely. If a partition
--- outlasts that, the merge can restore the key, and causes a warning.
---@api eventual_map:remove
---@param key string
---@param options? neap.SendOptions except `to`, `loopback` and `reliable`
---@return any ... the results of channel:send
function Map:remove(key, options) return write(self, key, nil, options) end

--- Reads a key from the local copy.
---@api eventual_map:get
---@param key string
---@return string|nil value
function Map:get(key)
  check_key(key)
  return Store.value_of(self[REPLICA].store:find(key))
end

--- Returns the number of keys in the local copy.
---@api eventual_map:size
---@return integer count
function Map:size() return self[REPLICA].store.size end

--- Iterates over the local copy in key order: `for key, value in eventual_map:each() do ... end`.
---@api eventual_map:each
---@return function iterator
function Map:each() return self[REPLICA].store:each() end

--- Registers a function that is called whenever the local copy changes.
---@api eventual_map:watch
---@param f function called as `f(key, value, previous, writer_address)`; `value` is nil for a
---  removal, and `previous` is nil for a new key
function Map:watch(f)
  if type(f) ~= "function" then
    errors.raise("watch: the argument must be a function, got %s", type(f))
  end
  table.insert(self[REPLICA].watchers, errors.with_repl_limit(f))
end

--- Fetches the contents of another member and combines them with the local copy. Yields until that
--- is done. Replicas converge without this call, also after a crash or a partition.
---@api eventual_map:refresh
---@param progress? function as for channel:get_state
---@return true|nil ok
---@return neap.ErrorCode? code an error code of channel:get_state
---@return string? detail
function Map:refresh(progress) return self[REPLICA].loader:refresh(progress) end

--- Leaves the group gracefully. Unless `wait` is false, first yields while this member is handing
--- over entries that others lack, for example just after a merge. If the handover makes no progress
--- for 8 s, leaves anyway, with a warning that names the member. Other unicasts from that member
--- can extend this to a minute or two.
---@api eventual_map:leave
---@param options? { wait?: boolean, [string]: "unknown option" }
---  as for channel:leave
---@return any ... the results of channel:leave
function Map:leave(options)
  local replica = self[REPLICA]
  if type(options) ~= "table" or options.wait ~= false then replica.sync:drain() end
  replica.sync:stop()
  return replica.channel:leave(options)
end

public.class(Map, "eventual_map", "use eventual_map:put(key, value)")

-- ---- Construction -------------------------------------------------------------------------------

function Map.__tostring(map)
  return ("map of %d entries, %s"):format(map:size(), tostring(map[REPLICA].channel))
end

-- Combines the map's channel handlers with those of the application.
local function handlers_of(map, given)
  if type(given) ~= "table" then
    errors.raise("eventual_map: option 'on' must be a table of handlers, got %s", type(given))
  end
  local replica, on = map[REPLICA], {}
  function on.message(msg)
    local body, from = msg.body or "", msg.from_address
    if not replica.loader:on_message(body, from) then replica.sync:on_message(body, from) end
    report_errors(replica)
  end
  function on.state(text)
    replica.store:merge_snapshot(text)
    replica.sync:push_to_neighbors()
    report_errors(replica)
  end
  for _, event in ipairs(keys.sorted(given)) do
    if on[event] or event == "batch" or event == "state_request" then
      errors.raise("eventual_map: the '%s' handler is reserved; use option 'watch' to observe "
        .. "changes", event)
    end
    on[event] = given[event]
  end
  function on.view(view)
    replica.loader:on_view()
    replica.sync:on_view(view)
    if given.view then given.view(view) end
  end
  return on
end

--- Options of neap.eventual_map, in addition to those of neap.join. The handlers "message",
--- "batch", "state" and "state_request" are reserved for the map.
---@class neap.EventualMapOptions: neap.JoinOptions
---@field watch? function As for eventual_map:watch, but also called for the initial contents.
---@field progress? function As for channel:get_state.

--- Implements neap.eventual_map, which documents the other parameters and the results.
---@param join function neap.join
return function(join, group, options)
  local map = setmetatable({}, Map)
  local world = World.current()
  local function warn(text, peer)
    map.channel[PRIVATE].dispatcher:warn { text = text, peer = peer }
  end
  local function on_skew(key, writer, seconds)
    if not map.channel then return end
    local name = map[REPLICA].sync.members[writer]
    warn(("map: %s wrote %q with a timestamp %.0f s ahead of this host's clock; synchronize the "
      .. "clocks, or an earlier write may win"):format(name or writer, key:sub(1, 40), seconds),
      name)
  end
  local store = Store.new(world, function(...) notify(map, ...) end, on_skew)
  local replica = {
    store = store, sync = Sync.new(world, store), loader = Loader.new(world, warn),
    watchers = {},
    problems = {}, -- errors that have not been reported yet
  }
  map[REPLICA] = replica
  if type(options) ~= "table" then
    errors.raise("eventual_map: options must be a table, got %s", type(options))
  end
  local given = keys.copy(options)
  if given.watch then map:watch(given.watch) end
  local progress = given.progress
  given.watch, given.progress = nil, nil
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
  local ok
  ok, code, detail = replica.loader:load(progress)
  if ok then -- Serving the state any earlier could hand an empty map to another joiner.
    channel:on("state_request", function() return store:snapshot() end)
    replica.sync:start()
    return map
  end
  channel:close()
  return nil, code, detail
end
