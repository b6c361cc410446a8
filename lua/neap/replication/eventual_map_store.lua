-- The local copy of a replicated map: its entries, their encoding, and a hash tree over them.
--
-- Each key is a last-writer-wins register (Shapiro et al. 2011). An entry has these fields:
--
--     timestamp, writer   its version: a timestamp and an address; the larger pair wins
--     view                number of the view in which it was written
--     written_at          when it was written, on the local clock; sent to others as an age
--     value               nil in a tombstone, which keeps an older put from restoring the key
--
-- Entries are kept in a ByteMap, as a HEAD, the writer and the value. Here and in messages, a value
-- is serialized (map_value.lua), and its tag is taken from its timestamp.
--
-- Timestamps come from a hybrid logical clock (Kulkarni et al. 2014) for each key, here a single
-- number: the wall-clock or virtual time in microseconds, raised if necessary above the key's last
-- timestamp. Causality and convergence therefore do not depend on the hosts' clocks, and a clock
-- that is ahead affects only the keys that its host has written.
--
-- The hash of its key assigns an entry to a leaf of the tree. The hash of a node is the sum of the
-- hashes of the versions below it. Node 1 is the root, and the children of node n start at
-- n * FANOUT.

local ByteMap = require "neap.replication.byte_map"
local C = require "neap.base.cdef"
local ffi = require "ffi"
local keys = require "neap.base.keys"
local map_value = require "neap.replication.map_value"

local Store = { ROOT = 1 }
Store.__index = Store

local MIN_TOMBSTONES = 1024 -- This many of the newest removals are remembered, whatever their age.
local TOMBSTONE_TTL = 600e9 -- Time (ns) to remember a removal; far longer than failure detection.
local FANOUT = 32
local LEAVES = FANOUT ^ 3 -- With a million keys, a leaf has about as many entries as a node.
local HASH_RANGE = 2 ^ 52 -- The sum of two hashes is exact in a Lua number.
local MAX_DIGITS = 15 -- A decimal integer of this length is exact in a Lua number.
-- A timestamp may be this many microseconds (142 years) ahead. Under a fixed limit, one entry at
-- the limit would make all later writes invalid.
local MAX_AHEAD = 2 ^ 52
-- A timestamp that is this many microseconds ahead causes a warning.
local MAX_SKEW = 5e6
local MS = 1e6
local TAG_BYTES = ByteMap.TAG_BYTES
local HEAD = ffi.new "struct { double timestamp, view, written_at, writer_len; }"
local HEAD_BYTES = ffi.sizeof(HEAD)

--- Creates an empty store.
---@param world table provides the time
---@param on_change function called as `f(key, entry, previous_entry)` after each accepted entry
---@param on_skew function called as `f(key, writer, seconds)` for a timestamp that is far ahead
---@param on_malformed function called as `f(key)` for an entry whose value is malformed
---@return table store
function Store.new(world, on_change, on_skew, on_malformed)
  return setmetatable({
    world = world, on_change = on_change, on_skew = on_skew, on_malformed = on_malformed,
    entries = ByteMap.new(),
    size = 0, -- the number of entries that have a value
    clock = 0, -- the time of this member's last write, made strictly increasing
    pending = {}, -- by key: the timestamp of this member's last write, until that is applied
    forgotten_timestamp = 0, -- the highest timestamp of an expired tombstone
    plausible_until = 0, -- timestamps up to this one need no look at the clock
    next_warning = 0,
    tombstones = {}, -- the entries without a value, by key
    removals_until_expiry = MIN_TOMBSTONES,
    forgotten_until = -math.huge, -- the latest written_at of an expired tombstone
    hashes = {}, -- by node; nil for an empty one
    leaves = ByteMap.new(), -- has each key, after the tag of its leaf
  }, Store)
end

-- ---- Hash tree ----------------------------------------------------------------------------------

local function hash(text, number) return C.neap_bind_hash(0, number, text, #text) end

local function hash_version(entry) return entry and hash(entry.writer, entry.timestamp) or 0 end

-- Updates the hashes from the leaf of `key` up to the root. Either entry may be nil.
local function index_key(self, key, entry, before)
  local node = LEAVES + hash(key, 0) % LEAVES
  local difference = hash_version(entry) - hash_version(before)
  if not (entry and before) then self.leaves:set(ByteMap.tag(node) .. key, entry and "") end
  while node >= Store.ROOT do
    local sum = ((self.hashes[node] or 0) + difference) % HASH_RANGE
    self.hashes[node] = sum ~= 0 and sum or nil
    node = math.floor(node / FANOUT)
  end
end

--- Appends a node's non-empty children to `nodes`, or the keys of a leaf to `key_list`.
function Store:expand(node, nodes, key_list)
  if node >= LEAVES then
    for key in self.leaves:each(ByteMap.tag(node)) do
      table.insert(key_list, key:sub(TAG_BYTES + 1))
    end
    return
  end
  for child = node * FANOUT, (node + 1) * FANOUT - 1 do
    if self.hashes[child] then table.insert(nodes, child) end
  end
end

-- ---- Entries ------------------------------------------------------------------------------------

local function pack_entry(entry)
  HEAD.timestamp, HEAD.view, HEAD.written_at = entry.timestamp, entry.view, entry.written_at
  HEAD.writer_len = #entry.writer
  return ffi.string(HEAD, HEAD_BYTES) .. entry.writer .. (entry.value or "")
end

local function unpack_entry(bytes)
  if not bytes then return nil end
  ffi.copy(HEAD, bytes, HEAD_BYTES)
  local writer_end = HEAD_BYTES + HEAD.writer_len
  return { timestamp = HEAD.timestamp, view = HEAD.view, written_at = HEAD.written_at,
    writer = bytes:sub(HEAD_BYTES + 1, writer_end),
    value = writer_end < #bytes and bytes:sub(writer_end + 1) or nil }
end

--- Returns a copy of the entry for `key`, or nil.
function Store:find(key) return unpack_entry(self.entries:get(key)) end

--- Tests whether two entries have the same value, or both none. Either entry may be nil.
function Store.have_same_value(a, b)
  a, b = a and a.value, b and b.value
  if not a or not b then return a == b end
  return #a == #b and a:sub(1, -TAG_BYTES - 1) == b:sub(1, -TAG_BYTES - 1)
end

--- Iterates in order over the keys that have a value, and their stored values.
function Store:each()
  local iterator = self.entries:each ""
  return function()
    for key, bytes in iterator do
      local value = unpack_entry(bytes).value
      ByteMap.advance_collector(value)
      if value then return key, value end
    end
  end
end

-- Returns the wall-clock or virtual time in microseconds.
local function physical_time(world)
  return math.floor(world.wall_clock and world.wall_clock() * 1e6 or world:now() / 1e3)
end

local function is_newer(a, b)
  return not b or a.timestamp > b.timestamp or (a.timestamp == b.timestamp and a.writer > b.writer)
end

--- Returns a new entry that wins over all that this store has seen for `key`. Does not store it.
function Store:new_entry(key, writer, view, value)
  local stored, pending = self:find(key), self.pending[key]
  local last = math.max(stored and stored.timestamp or self.forgotten_timestamp, pending or 0)
  local now = physical_time(self.world)
  local was_corrected = self.clock > now + MAX_SKEW
  self.clock = was_corrected and now or math.max(self.clock + 1, now)
  self.pending[key] = math.max(last + 1, self.clock)
  ByteMap.advance_collector(value)
  value = value and value .. ByteMap.tag(self.pending[key]) or nil
  return { timestamp = self.pending[key], writer = writer, view = view,
    written_at = self.world:now(), value = value, previous_pending = pending }
end

--- Forgets a result of Store:new_entry that could not be sent.
function Store:abandon(key, entry)
  if self.pending[key] == entry.timestamp then self.pending[key] = entry.previous_pending end
end

local function check_skew(self, key, entry, before)
  local now = physical_time(self.world)
  self.plausible_until = now + MAX_SKEW
  -- A writer that has only outbid the previous entry is not to blame.
  if entry.timestamp <= math.max(now, before and before.timestamp or 0) + MAX_SKEW then return end
  if self.world:now() < self.next_warning then return end
  self.next_warning = self.world:now() + C.NEAP_WARNING_INTERVAL_SECONDS * 1e9
  self.on_skew(key, entry.writer, (entry.timestamp - now) / 1e6)
end

--- Tests whether `entry` is newer than the stored entry for `key`.
function Store:lacks(key, entry) return is_newer(entry, self:find(key)) end

--- Tests whether `entry` could be a put whose removal this store has forgotten.
function Store:may_restore(key, entry)
  return entry.value and not self:find(key) and entry.written_at <= self.forgotten_until
end

--- Stores an entry unless it is outdated or its value is malformed.
---@return boolean stored
function Store:apply(key, entry)
  if entry.value and not map_value.is_valid(entry.value) then
    self.on_malformed(key)
    return false
  end
  local before = self:find(key)
  if (self.pending[key] or math.huge) <= entry.timestamp then self.pending[key] = nil end
  if not is_newer(entry, before) then return false end
  local previous = before and before.value
  self.entries:set(key, pack_entry(entry))
  index_key(self, key, entry, before)
  self.tombstones[key] = not entry.value and entry or nil
  self.size = self.size + (entry.value and 1 or 0) - (previous and 1 or 0)
  if entry.timestamp > self.plausible_until then check_skew(self, key, entry, before) end
  self.on_change(key, entry, before)
  return true
end

--- Deletes the expired tombstones. The choice does not depend on their order of arrival, so equal
--- replicas that do this at the same time stay equal.
function Store:expire_tombstones()
  local tombstones, oldest = self.tombstones, self.world:now() - TOMBSTONE_TTL
  local list = keys.sorted(tombstones)
  local remaining = #list
  table.sort(list, function(a, b)
    return is_newer(tombstones[a], tombstones[b])
      or not is_newer(tombstones[b], tombstones[a]) and a < b
  end)
  for index = MIN_TOMBSTONES + 1, #list do
    local key = list[index]
    if tombstones[key].written_at < oldest then
      self.forgotten_until = math.max(self.forgotten_until, tombstones[key].written_at)
      self.forgotten_timestamp = math.max(self.forgotten_timestamp, tombstones[key].timestamp)
      index_key(self, key, nil, tombstones[key])
      self.entries:set(key, nil)
      tombstones[key] = nil
      remaining = remaining - 1
    end
  end
  self.removals_until_expiry = math.max(remaining, MIN_TOMBSTONES)
end

--- Counts a new removal, and expires tombstones whenever their number may have doubled.
function Store:count_removal()
  self.removals_until_expiry = self.removals_until_expiry - 1
  if self.removals_until_expiry == 0 then self:expire_tombstones() end
end

-- ---- Encoding -----------------------------------------------------------------------------------

--- Encodes an entry as "TIMESTAMP WRITER VIEW AGE_MS KEY_SIZE VALUE_SIZE\n", the key and the value.
--- A tombstone has VALUE_SIZE -1. The age has a fixed width, so that an entry that fitted into a
--- message once always does.
---@param version_only? boolean omit the value
function Store:encode(key, entry, version_only)
  local value = not version_only and entry.value
  return ("%.0f %s %.0f %012.0f %d %d\n%s%s"):format(entry.timestamp, entry.writer, entry.view,
    (self.world:now() - entry.written_at) / MS, #key, value and #value or -1, key, value or "")
end

--- Iterates over the keys and entries encoded in `text`. Stops at malformed input.
---@param at? integer position of the first entry
function Store:decode(text, at)
  local now, max_timestamp = self.world:now(), physical_time(self.world) + MAX_AHEAD
  return function()
    local timestamp, writer, view, age, key_size, value_size, key_at =
      text:match("^(%d+) (%S+) (%d+) (%d+) (%d+) (-?%d+)\n()", at)
    if not timestamp or tonumber(timestamp) > max_timestamp then return end
    if math.max(#view, #age) > MAX_DIGITS then return end
    local value_at, size = key_at + tonumber(key_size), tonumber(value_size)
    at = value_at + math.max(size, 0)
    if at > #text + 1 then return end
    return text:sub(key_at, value_at - 1), { timestamp = tonumber(timestamp), writer = writer,
      view = tonumber(view), written_at = now - tonumber(age) * MS,
      value = size >= 0 and text:sub(value_at, at - 1) or nil }
  end
end

--- Encodes the store for a state transfer: a line with the age of the last forgotten removal in
--- milliseconds ("inf" if there is none), then the entries.
function Store:snapshot()
  local encoded = { ("%.0f\n"):format((self.world:now() - self.forgotten_until) / MS) }
  for key, bytes in self.entries:each "" do
    encoded[#encoded + 1] = self:encode(key, unpack_entry(bytes))
  end
  return table.concat(encoded)
end

--- Applies the result of another store's `snapshot`.
function Store:merge_snapshot(text)
  local age, at = text:match "^(%d*)%a*\n()"
  if not age then return end
  local forgotten_until = self.world:now() - (tonumber(age) or math.huge) * MS
  self.forgotten_until = math.max(self.forgotten_until, forgotten_until)
  for key, entry in self:decode(text, at) do self:apply(key, entry) end
end

return Store
