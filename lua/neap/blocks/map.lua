-- A replicated map. Every member holds a full copy; a joiner fetches it by state transfer.
--
--     local prices = neap.map("prices", { stack = "state", name = "ann" })
--     prices:put("tea", "3")                    -- asynchronous
--     prices:put("tea", "4", { rsvp = true })   -- returns when all members have applied it
--
-- Each key is a last-writer-wins register. An entry carries a Lamport timestamp and the writer's
-- address, and the larger (timestamp, address) pair wins, so updates commute and are idempotent. A
-- removal is a tombstone (an entry without a value), retained while an older put may still arrive.
--
-- The last updates of a crashed member may have reached only some survivors. When members leave,
-- the coordinator therefore multicasts its orphans, the entries whose writers are no longer in the
-- view. Members that have newer orphans then multicast theirs. Each orphan is announced once per
-- coordinator: a new coordinator starts over, because its predecessor may have failed halfway.
--
-- A member that rejoins under a new address adopts the group's map and contributes the keys that
-- the group lacks. When two isolated members meet, the one that rejoins may be the one with data.

local PRIVATE = require "neap.runtime.private"
local errors = require "neap.base.errors"
local keys = require "neap.base.keys"

local Map = {}
Map.__index = Map

-- Key of a map's private state.
local REPLICA = setmetatable({}, { __tostring = function() return "(private)" end })

local MIN_TOMBSTONES = 1024 -- This many of the newest removals are remembered, whatever their age.
local TOMBSTONE_TTL = 600e9 -- Time (ns) to remember a removal; far longer than failure detection.
local BATCH_BYTES = 8000 -- Approximate size of a message that carries many entries.
local MAX_ATTEMPTS, RETRY_NS = 100, 100e6 -- Retries of get_state while the provider refuses it.
local STATE_TIMEOUT = "30s" -- Time limit for each get_state attempt.

-- ---- Encoding -----------------------------------------------------------------------------------

-- Format: "STAMP WRITER KEY_SIZE VALUE_SIZE\n", the key, the value. A tombstone has VALUE_SIZE -1.
local function encode(key, entry)
  local value = entry.value
  return ("%.0f %s %d %d\n%s%s"):format(entry.timestamp, entry.writer, #key,
    value and #value or -1, key, value or "")
end

-- Decodes concatenated entries and calls f(key, entry) for each.
local function each_entry(text, f)
  local at = 1
  while at <= #text do
    local timestamp, writer, key_size, value_size, last =
      text:match("^(%d+) (%S+) (%d+) (-?%d+)\n()", at)
    if not timestamp then return end -- Ignore malformed input.
    local from = last + tonumber(key_size)
    local key, size = text:sub(last, from - 1), tonumber(value_size)
    at = from + math.max(size, 0)
    local value = size >= 0 and text:sub(from, at - 1) or nil
    f(key, { timestamp = tonumber(timestamp), writer = writer, value = value })
  end
end

local function newer(a, b)
  return not b or a.timestamp > b.timestamp or (a.timestamp == b.timestamp and a.writer > b.writer)
end

-- ---- Applying updates ---------------------------------------------------------------------------

local function notify(map, key, value, before, writer)
  local replica = map[REPLICA]
  if value == before then return end
  for _, f in ipairs(replica.watchers) do
    local ok, problem = xpcall(f, errors.traceback, key, value, before, writer)
    if not ok then table.insert(replica.problems, problem) end
  end
end

-- Reports errors from map:watch callbacks, which were saved so as not to interrupt an update.
local function report_errors(replica)
  while replica.channel and #replica.problems > 0 do
    replica.channel[PRIVATE].dispatcher:report(table.remove(replica.problems, 1))
  end
end

-- Schedules the expiry of a tombstone, the entry that remembers that a key was removed. Also
-- deletes expired tombstones. Does nothing while joining, because the state transfer then replaces
-- the whole map.
local function add_tombstone(replica, key, entry)
  if not replica.channel then return end
  local tombstones, now = replica.tombstones, replica.channel[PRIVATE].world:now()
  tombstones.last = tombstones.last + 1
  tombstones[tombstones.last] = { key = key, entry = entry, at = now }
  while tombstones.last - tombstones.first >= MIN_TOMBSTONES
    and now - tombstones[tombstones.first].at > TOMBSTONE_TTL do
    local oldest = tombstones[tombstones.first]
    if replica.entries[oldest.key] == oldest.entry then replica.entries[oldest.key] = nil end
    tombstones[tombstones.first], tombstones.first = nil, tombstones.first + 1
  end
end

local function apply(map, key, entry)
  local replica = map[REPLICA]
  local before = replica.entries[key]
  replica.clock = math.max(replica.clock, entry.timestamp)
  if not newer(entry, before) then return end
  replica.entries[key] = entry
  replica.size = replica.size + (entry.value and 1 or 0) - (before and before.value and 1 or 0)
  if not entry.value then add_tombstone(replica, key, entry) end
  notify(map, key, entry.value, before and before.value, entry.writer)
end

-- ---- Orphans ------------------------------------------------------------------------------------

local function members_of(view)
  return keys.set(view.addresses)
end

-- Returns the encoded map entries that this member must multicast because their writers have left
-- the view. An entry is skipped if it is no newer than known[key], the version that the group
-- already has. All entries of departed writers are flagged `announced`, so later calls skip them.
local function orphans(map, known)
  local replica, list = map[REPLICA], {}
  local in_view = members_of(replica.channel:view())
  for _, key in ipairs(keys.sorted(replica.entries)) do
    local entry = replica.entries[key]
    if not in_view[entry.writer] and not entry.announced and newer(entry, known[key]) then
      list[#list + 1] = encode(key, entry)
    end
    entry.announced = not in_view[entry.writer]
  end
  return list
end

local function send_entries(map, prefix, encoded)
  local size, from = 0, 1
  for index = 1, #encoded do
    size = size + #encoded[index]
    if size >= BATCH_BYTES or index == #encoded then
      map[REPLICA].channel:send(prefix .. table.concat(encoded, "", from, index))
      size, from = 0, index + 1
    end
  end
end

-- ---- Incoming messages --------------------------------------------------------------------------

local receive = {}

-- Applies the updates in a "put" message, as sent by map:put and map:remove.
function receive.put(map, text)
  each_entry(text, function(key, entry) apply(map, key, entry) end)
end

-- Applies map entries that member `from` multicast again because their writers have left. Entries
-- from the coordinator are also remembered, so that this member can later send only the entries
-- that the coordinator lacks.
function receive.orphans(map, text, from)
  local replica = map[REPLICA]
  each_entry(text, function(key, entry)
    apply(map, key, entry)
    if from == replica.coordinator then replica.known[key] = entry end
  end)
end

-- Handles the `differences` message. The coordinator sends it after multicasting its orphans, the
-- map entries written by departed members. This member replies by multicasting the orphans that the
-- coordinator lacks or has in an older version.
function receive.differences(map)
  local replica = map[REPLICA]
  local encoded = orphans(map, replica.known)
  replica.known = {}
  send_entries(map, "orphans ", encoded)
end

local function on_message(map, msg)
  local kind, text = (msg.body or ""):match "^(%l+) (.*)$"
  if receive[kind] then receive[kind](map, text, msg.from_address) end
  report_errors(map[REPLICA])
end

-- Fetches the state after a rejoin, because updates may have been missed in the meantime.
local function catch_up(map)
  local replica = map[REPLICA]
  local address = replica.channel.address
  replica.rejoined = true
  local ok, code, detail = map:refresh()
  if ok or not replica.channel:is_open() or replica.channel.address ~= address then return end
  table.insert(replica.problems,
    ("the map may be stale until map:refresh() succeeds: %s (%s)"):format(code, tostring(detail)))
  report_errors(replica)
end

-- Handles a new view. After a rejoin, fetches the map again. If members left, the coordinator
-- multicasts the entries that they wrote, because their last updates may not have reached everyone.
local function on_view(map, view)
  local replica = map[REPLICA]
  local channel = replica.channel
  if replica.address and channel.address ~= replica.address then
    channel[PRIVATE].world:spawn(function() catch_up(map) end)
  end
  replica.address = channel.address
  if view.addresses[1] ~= replica.coordinator then
    replica.coordinator, replica.known = view.addresses[1], {}
    for _, key in ipairs(keys.sorted(replica.entries)) do replica.entries[key].announced = nil end
  end
  if #view.left == 0 or view.addresses[1] ~= channel.address then return end
  send_entries(map, "orphans ", orphans(map, {}))
  channel:send "differences "
end

-- ---- State transfer -----------------------------------------------------------------------------

local function state_text(map)
  local encoded = {}
  local entries = map[REPLICA].entries
  for _, key in ipairs(keys.sorted(entries)) do
    encoded[#encoded + 1] = encode(key, entries[key])
  end
  return table.concat(encoded)
end

-- After a rejoin, restores and multicasts the keys that are in this member's old map, `before`, but
-- not in the group's map. Does nothing if the group may have forgotten old removals, because
-- removed keys could then reappear.
local function contribute_keys(map, before)
  local replica, encoded = map[REPLICA], {}
  if replica.tombstones.last >= MIN_TOMBSTONES then return end
  for _, key in ipairs(keys.sorted(before)) do
    if before[key].value and not replica.entries[key] then
      replica.entries[key], replica.size = before[key], replica.size + 1
      table.insert(encoded, encode(key, before[key]))
    end
  end
  replica.channel[PRIVATE].world:spawn(function() send_entries(map, "put ", encoded) end)
end

-- Replaces all entries with a fetched state and notifies the watchers of the differences.
local function set_state(map, text)
  local replica = map[REPLICA]
  local before = replica.entries
  replica.entries, replica.size, replica.known = {}, 0, {}
  replica.tombstones = { first = 1, last = 0 }
  each_entry(text, function(key, entry)
    replica.clock = math.max(replica.clock, entry.timestamp)
    replica.entries[key] = entry
    if entry.value then
      replica.size = replica.size + 1
    else
      add_tombstone(replica, key, entry)
    end
    notify(map, key, entry.value, before[key] and before[key].value, entry.writer)
  end)
  if replica.rejoined then contribute_keys(map, before) end
  replica.rejoined = false
  for _, key in ipairs(keys.sorted(before)) do
    if not replica.entries[key] then
      notify(map, key, nil, before[key].value, before[key].writer)
    end
  end
  report_errors(replica)
end

-- ---- Public methods -----------------------------------------------------------------------------

local function check_key(key)
  if type(key) ~= "string" then errors.raise("map: key must be a string, got %s", type(key)) end
end

-- Multicasts an update. The local copy changes only when that message is delivered.
local function write(map, key, value, options)
  local replica = map[REPLICA]
  check_key(key)
  if type(options) == "table"
    and (options.to ~= nil or options.loopback == false or options.reliable == false) then
    errors.raise("map: updates must reach every member; remove 'to', 'loopback' and 'reliable'")
  end
  replica.clock = replica.clock + 1
  local entry = { timestamp = replica.clock, writer = replica.channel.address, value = value }
  return replica.channel:send("put " .. encode(key, entry), options)
end

--- Sets a key at all members.
--- The update is asynchronous even at the writer, so an immediate map:get returns the old value.
--- With `rsvp = true`, yields until all members have acknowledged it.
---@api map:put
---@param key string
---@param value string
---@param options? neap.SendOptions except `to`, `loopback` and `reliable`
---@return any ... the results of channel:send
function Map:put(key, value, options)
  if type(value) ~= "string" then
    errors.raise("map: value must be a string, got %s", type(value))
  end
  return write(self, key, value, options)
end

--- Removes a key at all members, asynchronously like map:put.
--- Members remember the removal, so that an older put that arrives late cannot restore the key.
--- They remember every removal for ten minutes, and the last 1024 indefinitely.
---@api map:remove
---@param key string
---@param options? neap.SendOptions except `to`, `loopback` and `reliable`
---@return any ... the results of channel:send
function Map:remove(key, options) return write(self, key, nil, options) end

--- Reads a key from the local copy.
---@api map:get
---@param key string
---@return string|nil value
function Map:get(key)
  check_key(key)
  local entry = self[REPLICA].entries[key]
  return entry and entry.value
end

--- Returns the number of keys in the local copy.
---@api map:size
---@return integer count
function Map:size() return self[REPLICA].size end

--- Iterates over the local copy in key order: `for key, value in map:each() do ... end`.
---@api map:each
---@return function iterator
function Map:each()
  local entries = self[REPLICA].entries
  local sorted, at = keys.sorted(entries), 0
  return function()
    repeat at = at + 1 until at > #sorted or (entries[sorted[at]] and entries[sorted[at]].value)
    if sorted[at] then return sorted[at], entries[sorted[at]].value end
  end
end

--- Registers a function that is called whenever the local copy changes.
---@api map:watch
---@param f function called as `f(key, value, previous, writer_address)`; `value` is nil for a
---  removal, and `previous` is nil for a new key
function Map:watch(f)
  if type(f) ~= "function" then
    errors.raise("watch: the argument must be a function, got %s", type(f))
  end
  table.insert(self[REPLICA].watchers, f)
end

--- Fetches the contents again from another member, and yields until that is done.
--- A member that was excluded does this automatically after rejoining. It then also sends the group
--- the local keys that the group has never seen. That step is skipped once the group has had 1024
--- removals, because old removals may have been forgotten and their keys would reappear.
---@api map:refresh
---@param progress? function as for channel:get_state
---@return true|nil ok
---@return string? code an error code of channel:get_state
---@return string? detail
function Map:refresh(progress)
  local replica = self[REPLICA]
  local world = replica.channel[PRIVATE].world
  local ok, code, detail
  for _ = 1, MAX_ATTEMPTS do
    ok, code, detail = replica.channel:get_state { timeout = STATE_TIMEOUT, progress = progress }
    if ok or code ~= "refused" or not replica.channel:is_open() then break end
    -- The provider may still be fetching the state itself.
    world:wait(world:waiter(), RETRY_NS)
  end
  if ok then return true end
  return nil, code, detail
end

--- Leaves the group gracefully.
---@api map:leave
---@param options? table as for channel:leave
---@return any ... the results of channel:leave
function Map:leave(options) return self[REPLICA].channel:leave(options) end

-- ---- Construction -------------------------------------------------------------------------------

function Map.__tostring(map)
  return ("map of %d entries, %s"):format(map[REPLICA].size, tostring(map[REPLICA].channel))
end

-- Combines the map's channel handlers with those of the application.
local function handlers_of(map, given)
  if type(given) ~= "table" then
    errors.raise("map: option 'on' must be a table of handlers, got %s", type(given))
  end
  local on = {
    message = function(msg) on_message(map, msg) end,
    state = function(text) set_state(map, text) end,
  }
  for _, event in ipairs(keys.sorted(given)) do
    if on[event] or event == "batch" or event == "state_request" then
      errors.raise("map: the '%s' handler is reserved; use option 'watch' to observe changes",
        event)
    end
    on[event] = given[event]
  end
  function on.view(view)
    if map[REPLICA].channel then on_view(map, view) end
    if given.view then given.view(view) end
  end
  return on
end

--- A replicated map, created by neap.map.
---@class neap.Map
---@field channel neap.Channel The underlying channel.

--- Options of neap.map, in addition to those of neap.join. The handlers "message", "batch", "state"
--- and "state_request" are reserved for the map.
---@class neap.MapOptions
---@field watch? function As for map:watch, but also called for the initial contents.
---@field progress? function As for channel:get_state.

--- Implements neap.map, which documents the other parameters and the results.
---@param join function neap.join
return function(join, group, options)
  local map = setmetatable({}, Map)
  local replica = {
    -- `entries` also remembers removed keys. `size` counts only the keys that have a value.
    entries = {}, size = 0,
    clock = 0, -- the highest Lamport timestamp seen
    -- Queue of the removed keys that are still remembered, oldest first.
    tombstones = { first = 1, last = 0 },
    -- When members leave, the coordinator multicasts the entries that they wrote. Those entries are
    -- collected here by key, so that this member does not multicast them again.
    known = {},
    watchers = {},
    problems = {}, -- errors that have not been reported yet
  }
  map[REPLICA] = replica
  if type(options) ~= "table" then
    errors.raise("map: options must be a table, got %s", type(options))
  end
  local given = keys.copy(options)
  if given.watch then map:watch(given.watch) end
  local progress = given.progress
  given.watch, given.progress = nil, nil
  given.on = handlers_of(map, options.on or {})
  local channel, code, detail = join(group, given)
  if not channel then return nil, code, detail end
  if not keys.set(channel.stack:layers()).state_transfer then
    channel:close()
    errors.raise("map: the stack must contain state_transfer; use stack = \"state\"")
  end
  replica.channel, replica.address = channel, channel.address
  map.channel = channel
  local ok
  ok, code, detail = map:refresh(progress)
  if ok then -- Serving the state any earlier could hand an empty map to another joiner.
    channel:on("state_request", function() return state_text(map) end)
    return map
  end
  channel:close()
  return nil, code, detail
end
