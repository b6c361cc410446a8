-- The local copy of a replicated map: its entries, their encoding, and a hash tree over them.
--
-- The map is an observed-remove set of writes without tombstones (Bieniusa et al. 2012). Each write
-- has a dot (csrc/bind/map_dots.h), and replaces the writes to its key that its member has seen. A
-- removal leaves nothing in their place. The store keeps the set of all dots that it has seen, so a
-- write that is in this set but in no record is obsolete. Concurrent writes to a key remain as
-- siblings, of which the one with the latest timestamp is the value. See map_value.lua for values.
--
-- Members below NEAP_LEVEL_MAP_DOTS have one last-writer-wins register per key (Shapiro et al.
-- 2011), and no dots. While one is in the view, all members write as it does: an entry without a
-- dot supersedes all older ones, and one without a value stays as a tombstone. Tombstones expire
-- only during that time. Such a member gets copies without dots, and may bring them back later. The
-- store therefore notes its last MIN_TOMBSTONES removals, and makes tombstones of them on demand.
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
local NO_WRITER = "-" -- Sorts before all addresses.
local TAG_BYTES = ByteMap.TAG_BYTES
local BYTES, Entry = ffi.typeof "const uint8_t *", ffi.typeof "struct neap_map_entry"
local Bytes, DotRange = ffi.typeof "uint8_t[?]", ffi.typeof "struct neap_dot_range"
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
    entries = ByteMap.new(), -- the records, by key
    seen = ByteMap.new(), -- a set of dots
    counter = 0, -- of this member's last dot
    -- By key, the highest timestamp that a recent removal with a dot has removed. After
    -- MIN_TOMBSTONES removals, the first table replaces the second.
    removals = {}, older_removals = {}, removal_count = 0,
    decoded = Entry(), -- the result of Store:decode
    watchers = {},
    changes = ByteMap.new(), -- the queue of the struct neap_map_change that they have yet to see
    size = 0, -- the number of entries that have a value
    clock = 0, -- the time of this member's last write, made strictly increasing
    pending = {}, -- by key: the timestamp of this member's last write without a dot, until applied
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

--- Appends the children of a node to `nodes`, or the node to `leaves` if it has none.
function Store.expand(node, nodes, leaves)
  if node >= LEAVES then return table.insert(leaves, node) end
  for child = node * FANOUT, (node + 1) * FANOUT - 1 do table.insert(nodes, child) end
end

--- Lists the keys of a leaf that have a record.
---@return string[] keys
function Store:list_keys(leaf)
  local list = {}
  for key in self.leaves:each(ByteMap.tag(leaf)) do table.insert(list, key:sub(TAG_BYTES + 1)) end
  return list
end

--- Returns the encoded ranges of a set of dots.
---@param set table a ByteMap
---@param writer? string the address of the only member whose dots are wanted
---@return string ranges
function Store.encode_dots(set, writer)
  local len = C.neap_dots_encode(set.map, writer, #(writer or ""), nil)
  local buffer = Bytes(len)
  C.neap_dots_encode(set.map, writer, #(writer or ""), buffer)
  return ffi.string(buffer, len)
end

--- Returns a text that is equal for equal stores.
function Store:checksum()
  local seen = Store.encode_dots(self.seen)
  return ("%.0f %.0f"):format(self.hashes[Store.ROOT] or 0, C.neap_bind_hash(0, 0, seen, #seen))
end

-- ---- Entries ------------------------------------------------------------------------------------

local function read_entry(stored)
  local entry = Entry()
  C.neap_map_entry_read(entry, stored)
  return entry
end

--- Returns the first sibling of `key`, or nil.
function Store:find(key)
  local stored = C.neap_byte_map_get(self.entries.map, key, #key)
  return stored ~= nil and read_entry(stored) or nil
end

--- Iterates over the siblings of `key`, newest first. Each is valid only until the next.
function Store:each_sibling(key)
  local entry, is_first = self:find(key), true
  return function()
    if not entry or not is_first and not C.neap_map_entry_next(entry) then return nil end
    is_first = false
    return entry
  end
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

-- Returns the highest timestamp that a recent removal of `key` has removed, or 0.
local function find_removal(self, key)
  return self.removals[key] or self.older_removals[key] or 0
end

--- Returns a new entry that wins over all that this store has seen for `key`. Does not store it.
--- The entry borrows the arguments.
---@param value? string|ffi.cdata* serialized, without a tag; nil for a removal
---@param len integer its size
---@param has_dot boolean
---@return ffi.cdata* entry
---@return ffi.cdata* record that of the key, for Store:encode; may be NULL
---@return number? previous_pending for Store:abandon
function Store:new_entry(key, writer, view, value, len, has_dot)
  local now, entry = physical_time(self.world), Entry()
  ByteMap.advance_collector(len)
  local record, pending = C.neap_byte_map_get(self.entries.map, key, #key), self.pending[key]
  C.neap_map_entry_read(entry, record)
  local last = math.max(record ~= nil and entry.timestamp or self.forgotten_timestamp, pending or 0,
    find_removal(self, key))
  local was_corrected = self.clock > now + MAX_SKEW
  self.clock = was_corrected and now or math.max(self.clock + 1, now)
  if has_dot then -- The timestamp after `last` is that of the tombstone that it may leave.
    self.counter = self.counter + 1
    entry.counter, entry.timestamp = self.counter, math.max(last + 2, self.clock)
  else
    set_pending(self, key, math.max(last + 1, self.clock))
    entry.counter, entry.timestamp = 0, self.pending[key]
  end
  entry.view, entry.written_at = view, self.world:now()
  entry.writer.at, entry.writer.len, entry.key.at, entry.key.len = writer, #writer, key, #key
  entry.value.at, entry.value.len, entry.lacks_tag = value, len, value ~= nil
  return entry, record, pending
end

--- Forgets a decoded result of Store:new_entry that was never sent.
---@return boolean has_left_gap whether later dots exist, so that its own had to be marked as seen
function Store:abandon(key, entry, previous_pending)
  if entry.counter == 0 then
    if self.pending[key] == entry.timestamp then set_pending(self, key, previous_pending) end
  elseif entry.counter == self.counter then
    self.counter = self.counter - 1
  else
    return C.neap_dots_add(self.seen.map, DotRange(entry.run, entry.counter, entry.counter))
  end
  return false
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

--- Tests whether this store has neither seen `entry` nor has one that supersedes it.
---@param is_register boolean whether it comes from a member that has no dots. It may then be a copy
---  of a sibling, without the dot.
function Store:lacks(entry, is_register)
  if entry.counter > 0 then return not C.neap_dots_has(self.seen.map, entry.run, entry.counter) end
  for sibling in self:each_sibling(Store.text(entry.key)) do
    local is_outdated = C.neap_map_entry_compare(entry, sibling) <= 0
    if is_outdated and (is_register or sibling.counter == 0) then return false end
  end
  return true
end

--- Tests whether `entry` could be a put whose removal this store has forgotten.
function Store:may_restore(entry)
  return entry.counter == 0 and entry.written_at <= self.forgotten_until and entry.value.at ~= nil
    and not self:find(Store.text(entry.key))
end

-- Records that an entry has added or removed a key, or has left it with a tombstone.
local function index_key(self, entry, leaf)
  local key = Store.text(entry.key)
  if entry.key_change ~= 0 then
    self.leaves:set(ByteMap.tag(leaf) .. key, entry.key_change > 0 and "")
  end
  if entry.is_key_tombstone then
    self.tombstones[key] = self:find(key).written_at
  elseif self.tombstones[key] then
    self.tombstones[key] = nil
  end
  self.size = self.size + entry.count_change
end

local function note_removal(self, key, timestamp)
  self.removals[key] = math.max(find_removal(self, key), timestamp)
  self.removal_count = self.removal_count + 1
  if self.removal_count < MIN_TOMBSTONES then return end
  if next(self.older_removals) then self.forgotten_until = self.world:now() end
  self.removals, self.older_removals, self.removal_count = {}, self.removals, 0
end

--- Applies a decoded entry, unless its value is malformed.
---@return boolean has_changed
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
  if not C.neap_map_entry_store(entry, self.entries.map, self.seen.map, self.changes.map,
    #self.watchers) then
    return false
  end
  local leaf = leaf_of(entry)
  add_to_hashes(self.hashes, leaf, entry.hash_change)
  if entry.count_change ~= 0 or entry.is_key_tombstone then index_key(self, entry, leaf) end
  if entry.has_removed then note_removal(self, Store.text(entry.key), entry.previous_timestamp) end
  if entry.timestamp > self.plausible_until then check_skew(self, entry) end
  return true
end

--- Stores a tombstone if a recent removal of `key` has removed a write as late as `since`.
---@return boolean has_changed
function Store:add_tombstone(key, since)
  local timestamp = find_removal(self, key)
  if timestamp == 0 or timestamp < since then return false end
  local entry = Entry()
  entry.timestamp, entry.written_at = timestamp + 1, self.world:now()
  entry.writer.at, entry.writer.len, entry.key.at, entry.key.len = NO_WRITER, #NO_WRITER, key, #key
  return self:apply(entry) and find_removal(self, key) > 0 -- The second test keeps `key` alive.
end

--- Stores a tombstone for each recently removed key that is still absent.
function Store:add_tombstones()
  for _, removals in ipairs { self.older_removals, self.removals } do
    for _, key in ipairs(keys.sorted(removals)) do
      if not self:find(key) then self:add_tombstone(key, 0) end
    end
  end
end

--- Returns a removal for each write to some keys that another store has seen but no longer holds.
---@param key_list string[]
---@param seen table a ByteMap with dots that the other store has seen
---@param is_live table<number, true> the hashes of the entries that it had at that time or later
---@return string removals encoded
function Store:find_obsolete(key_list, seen, is_live)
  local removals = {}
  for _, key in ipairs(key_list) do
    for entry in self:each_sibling(key) do
      if C.neap_dots_has(seen.map, entry.run, entry.counter)
        and not is_live[C.neap_map_entry_hash(entry)] then
        entry.value.at, entry.value.len = nil, 0
        removals[#removals + 1] = self:encode("", entry)
      end
    end
  end
  return table.concat(removals)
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
---@param record? ffi.cdata* the record whose siblings a new entry replaces
function Store:encode(prefix, entry, record)
  local size = #prefix + C.NEAP_MAP_LINE_MAX + entry.writer.len + entry.key.len + entry.value.len
    + entry.covered.len
  if record ~= nil then -- A dot or a tombstone is no larger than its sibling and the key.
    size = size + C.NEAP_MAP_LINE_MAX + record.key_len + record.value_len
    if size > BUFFER_BYTES then size = size - read_entry(record).value.len end
  end
  local buffer = size <= BUFFER_BYTES and spare_buffer or Bytes(math.max(size, BUFFER_BYTES))
  spare_buffer = false
  ffi.copy(buffer, prefix, #prefix)
  local len = C.neap_map_entry_encode(entry, record, buffer + #prefix, self.world:now())
  local text = ffi.string(buffer, #prefix + len)
  spare_buffer = size <= BUFFER_BYTES and buffer
  return text
end

--- Decodes the entry at an offset of `len` bytes, which the caller must keep alive. The result is
--- valid until the next call.
---@param bytes string|ffi.cdata*
---@param into? ffi.cdata* the entry to fill in, in place of the one that all calls share
---@return ffi.cdata*? entry nil at the end, or if the input is malformed
---@return integer? offset of the next entry
function Store:decode(bytes, offset, len, into)
  local entry = into or self.decoded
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
--- milliseconds ("inf" if there is none), then the entries. With dots, all siblings are included,
--- and the line "dots SIZE" and the seen ranges come first.
---@param has_dots boolean whether the requester knows dots
function Store:snapshot(has_dots)
  local seen = Store.encode_dots(self.seen)
  local encoded = { has_dots and ("dots %d\n"):format(#seen) .. seen or "",
    ("%.0f\n"):format((self.world:now() - self.forgotten_until) / MS) }
  for _, entry in self.entries:each("", read_entry) do
    if not has_dots then entry.counter = 0 end
    repeat encoded[#encoded + 1] = self:encode("", entry)
    until not has_dots or not C.neap_map_entry_next(entry)
  end
  return table.concat(encoded)
end

--- Combines the result of another store's `snapshot` with this store.
function Store:merge_snapshot(text)
  local size, start = text:match "^dots (%d+)\n()"
  local ranges = size and text:sub(start, start + size - 1) or ""
  local age, at = text:match("^(%d*)%a*\n()", (start or 1) + #ranges)
  if not age then return end
  local forgotten_until = self.world:now() - (tonumber(age) or math.huge) * MS
  self.forgotten_until = math.max(self.forgotten_until, forgotten_until)
  local own_keys, is_live, seen = {}, {}, ByteMap.new()
  for key in self.entries:each("", read_entry) do own_keys[#own_keys + 1] = key end
  for entry in self:each_decoded(text, at - 1) do
    if own_keys[1] then is_live[C.neap_map_entry_hash(entry)] = true end
    self:apply(entry)
  end
  C.neap_dots_add_encoded(seen.map, ranges, #ranges)
  for removal in self:each_decoded(self:find_obsolete(own_keys, seen, is_live), 0) do
    self:apply(removal)
  end
  C.neap_dots_add_encoded(self.seen.map, ranges, #ranges)
end

return Store
