-- The local copy of a replicated map: its entries, their encoding, and a hash tree over them.
--
-- Each key is a last-writer-wins register (Shapiro et al. 2011). An entry without a value is a
-- tombstone, which keeps an older put from restoring the key. See map_value.lua for values.
--
-- Entries are kept in a ByteMap. Here an entry is a struct neap_map_entry (csrc/bind/map_entry.h),
-- which borrows its bytes: one from the store is valid until the store changes, and a decoded one
-- as long as its message.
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
-- A timestamp may be this many microseconds (142 years) ahead. Under a fixed limit, one entry at
-- the limit would make all later writes invalid.
local MAX_AHEAD = 2 ^ 52
-- A timestamp that is this many microseconds ahead causes a warning.
local MAX_SKEW = 5e6
local MS = 1e6
local TAG_BYTES = ByteMap.TAG_BYTES
local BYTES, Entry = ffi.typeof "const uint8_t *", ffi.typeof "struct neap_map_entry"
local Bytes = ffi.typeof "uint8_t[?]"
local BUFFER_BYTES = 16384 -- A longer entry is encoded in a buffer of its own.
local spare_buffer -- Store:encode takes it, so a finalizer that interrupts it gets another.

--- Creates an empty store.
---@param world table provides the time
---@param on_skew function called as `f(key, writer, seconds)` for a timestamp that is far ahead
---@param on_malformed function called as `f(key)` for an entry whose value is malformed
---@return table store
function Store.new(world, on_skew, on_malformed)
  return setmetatable({
    world = world, on_skew = on_skew, on_malformed = on_malformed,
    entries = ByteMap.new(),
    decoded = Entry(), -- the result of Store:decode
    watchers = {},
    changes = ByteMap.new(), -- the queue of the struct neap_map_change that they have yet to see
    size = 0, -- the number of entries that have a value
    clock = 0, -- the time of this member's last write, made strictly increasing
    pending = {}, -- by key: the timestamp of this member's last write, until that is applied
    pending_count = 0,
    forgotten_timestamp = 0, -- the highest timestamp of an expired tombstone
    plausible_until = 0, -- timestamps up to this one need no look at the clock
    next_warning = 0,
    tombstones = {}, -- the written_at of the entries without a value, by key
    removals_until_expiry = MIN_TOMBSTONES,
    forgotten_until = -math.huge, -- the latest written_at of an expired tombstone
    hashes = {}, -- by node; nil for an empty one
    leaves = ByteMap.new(), -- has each key, after the tag of its leaf
  }, Store)
end

-- ---- Hash tree ----------------------------------------------------------------------------------

local function leaf_of(entry)
  return LEAVES + C.neap_bind_hash(0, 0, entry.key.at, entry.key.len) % LEAVES
end

-- Adds to the hashes from a node up to the root. LuaJIT would not compile a short loop into the
-- caller's trace, so this is a recursion.
local function add_to_hashes(hashes, node, difference)
  local sum = ((hashes[node] or 0) + difference) % HASH_RANGE
  hashes[node] = sum ~= 0 and sum or nil
  if node > Store.ROOT then return add_to_hashes(hashes, math.floor(node / FANOUT), difference) end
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

local function read_entry(stored)
  local entry = Entry()
  C.neap_map_entry_read(entry, stored)
  return entry
end

--- Returns the entry for `key`, or nil.
function Store:find(key)
  local stored = C.neap_byte_map_get(self.entries.map, key, #key)
  return stored ~= nil and read_entry(stored) or nil
end

--- Returns a copy of the key, the writer or the value of an entry; nil for a tombstone's value.
---@param slice ffi.cdata* struct neap_slice
---@return string? text
function Store.text(slice) return slice.at ~= nil and ffi.string(slice.at, slice.len) or nil end

--- Iterates in order over the keys that have a value, and their entries.
function Store:each()
  local iterator = self.entries:each("", read_entry)
  return function()
    for key, entry in iterator do
      if entry.value.len > 0 then return key, entry end
    end
  end
end

-- Returns the wall-clock or virtual time in microseconds.
local function physical_time(world)
  return math.floor(world.wall_clock and world.wall_clock() * 1e6 or world:now() / 1e3)
end

local function set_pending(self, key, timestamp)
  self.pending_count = self.pending_count + (timestamp and 1 or 0) - (self.pending[key] and 1 or 0)
  self.pending[key] = timestamp
end

--- Returns a new entry that wins over all that this store has seen for `key`. Does not store it.
--- The entry borrows the arguments.
---@param value? string|ffi.cdata* serialized, without a tag; nil for a removal
---@param len integer its size
---@return ffi.cdata* entry
---@return number? previous_pending for Store:abandon
function Store:new_entry(key, writer, view, value, len)
  local now = physical_time(self.world)
  local stored, pending = self:find(key), self.pending[key]
  local last = math.max(stored and stored.timestamp or self.forgotten_timestamp, pending or 0)
  local was_corrected = self.clock > now + MAX_SKEW
  self.clock = was_corrected and now or math.max(self.clock + 1, now)
  set_pending(self, key, math.max(last + 1, self.clock))
  ByteMap.advance_collector(len)
  local entry = Entry()
  entry.timestamp, entry.view, entry.written_at = self.pending[key], view, self.world:now()
  entry.writer.at, entry.writer.len, entry.key.at, entry.key.len = writer, #writer, key, #key
  if value then entry.value.at, entry.value.len, entry.lacks_tag = value, len, true end
  return entry, pending
end

--- Forgets a result of Store:new_entry that could not be sent.
function Store:abandon(key, entry, previous_pending)
  if self.pending[key] == entry.timestamp then set_pending(self, key, previous_pending) end
end

local function check_skew(self, entry)
  local now = physical_time(self.world)
  self.plausible_until = now + MAX_SKEW
  -- A writer that has only outbid the previous entry is not to blame.
  if entry.timestamp <= math.max(now, entry.previous_timestamp) + MAX_SKEW then return end
  if self.world:now() < self.next_warning then return end
  self.next_warning = self.world:now() + C.NEAP_WARNING_INTERVAL_SECONDS * 1e9
  self.on_skew(Store.text(entry.key), Store.text(entry.writer), (entry.timestamp - now) / 1e6)
end

--- Tests whether `entry` is newer than the stored entry for its key.
function Store:lacks(entry)
  local stored = C.neap_byte_map_get(self.entries.map, entry.key.at, entry.key.len)
  return stored == nil or C.neap_map_entry_compare(entry, read_entry(stored)) > 0
end

--- Tests whether `entry` could be a put whose removal this store has forgotten.
function Store:may_restore(entry)
  return entry.written_at <= self.forgotten_until and entry.value.at ~= nil
    and not self:find(Store.text(entry.key))
end

-- Records an entry that has added or removed a key, or is a tombstone.
local function index_key(self, entry, leaf)
  local key = Store.text(entry.key)
  if entry.is_new_key then self.leaves:set(ByteMap.tag(leaf) .. key, "") end
  if entry.value.at == nil then
    self.tombstones[key] = entry.written_at
  elseif not entry.is_new_key then
    self.tombstones[key] = nil
  end
  self.size = self.size + entry.count_change
end

--- Stores an entry unless it is outdated or its value is malformed.
---@return boolean stored
function Store:apply(entry)
  local value = entry.value
  if value.at ~= nil and not map_value.is_valid(value.at, value.len) then
    self.on_malformed(Store.text(entry.key))
    return false
  end
  local key = self.pending_count > 0 and Store.text(entry.key)
  if key and (self.pending[key] or math.huge) <= entry.timestamp then
    set_pending(self, key, nil)
  end
  if not C.neap_map_entry_store(entry, self.entries.map, self.changes.map, #self.watchers) then
    return false
  end
  local leaf = leaf_of(entry)
  add_to_hashes(self.hashes, leaf, entry.hash_change)
  if entry.count_change ~= 0 or value.len == 0 then index_key(self, entry, leaf) end
  if entry.timestamp > self.plausible_until then check_skew(self, entry) end
  return true
end

local function forget_tombstone(self, key)
  local entry = assert(self:find(key))
  local leaf = leaf_of(entry)
  self.forgotten_until = math.max(self.forgotten_until, entry.written_at)
  self.forgotten_timestamp = math.max(self.forgotten_timestamp, entry.timestamp)
  add_to_hashes(self.hashes, leaf, -C.neap_map_entry_hash(entry))
  self.leaves:set(ByteMap.tag(leaf) .. key, nil)
  self.entries:set(key, nil)
  self.tombstones[key] = nil
end

-- Sorts keys by their versions, newest first.
local function sort_by_version(self, list)
  local timestamps = {}
  for _, key in ipairs(list) do timestamps[key] = self:find(key).timestamp end
  table.sort(list, function(a, b)
    if timestamps[a] ~= timestamps[b] then return timestamps[a] > timestamps[b] end
    local order = C.neap_map_entry_compare(self:find(a), self:find(b))
    return order > 0 or order == 0 and a < b
  end)
end

--- Deletes the expired tombstones. The choice does not depend on their order of arrival, so equal
--- replicas that do this at the same time stay equal.
function Store:expire_tombstones()
  local list, oldest, has_expired = {}, self.world:now() - TOMBSTONE_TTL, false
  for key, written_at in keys.each(self.tombstones) do -- any order: sorted if it matters
    list[#list + 1], has_expired = key, has_expired or written_at < oldest
  end
  local remaining = #list
  if has_expired then sort_by_version(self, list) end
  for index = MIN_TOMBSTONES + 1, #list do
    if self.tombstones[list[index]] < oldest then
      forget_tombstone(self, list[index])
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

--- Returns `prefix` and the encoding of an entry (csrc/bind/map_entry.h).
function Store:encode(prefix, entry)
  local size = #prefix + C.NEAP_MAP_LINE_MAX + entry.writer.len + entry.key.len + entry.value.len
  local buffer = size <= BUFFER_BYTES and spare_buffer or Bytes(math.max(size, BUFFER_BYTES))
  spare_buffer = false
  ffi.copy(buffer, prefix, #prefix)
  local len = C.neap_map_entry_encode(entry, buffer + #prefix, self.world:now())
  local text = ffi.string(buffer, #prefix + len)
  spare_buffer = size <= BUFFER_BYTES and buffer
  return text
end

--- Decodes the entry at an offset of `len` bytes, which the caller must keep alive. The result is
--- valid until the next call.
---@param bytes string|ffi.cdata*
---@return ffi.cdata*? entry nil at the end, or if the input is malformed
---@return integer? offset of the next entry
function Store:decode(bytes, offset, len)
  local entry = self.decoded
  local size = C.neap_map_entry_decode(entry, ffi.cast(BYTES, bytes) + offset, len - offset,
    self.world:now())
  local is_ahead = entry.timestamp > self.plausible_until
  if size == 0 or is_ahead and entry.timestamp > physical_time(self.world) + MAX_AHEAD then
    return nil
  end
  return entry, offset + size
end

--- Iterates over the entries encoded in `text`. Stops at malformed input.
---@param offset integer of the first entry
function Store:each_decoded(text, offset)
  local entry
  return function()
    entry, offset = self:decode(text, offset, #text)
    return entry
  end
end

--- Encodes the store for a state transfer: a line with the age of the last forgotten removal in
--- milliseconds ("inf" if there is none), then the entries.
function Store:snapshot()
  local encoded = { ("%.0f\n"):format((self.world:now() - self.forgotten_until) / MS) }
  for _, entry in self.entries:each("", read_entry) do
    encoded[#encoded + 1] = self:encode("", entry)
  end
  return table.concat(encoded)
end

--- Applies the result of another store's `snapshot`.
function Store:merge_snapshot(text)
  local age, at = text:match "^(%d*)%a*\n()"
  if not age then return end
  local forgotten_until = self.world:now() - (tonumber(age) or math.huge) * MS
  self.forgotten_until = math.max(self.forgotten_until, forgotten_until)
  for entry in self:each_decoded(text, at - 1) do self:apply(entry) end
end

return Store
