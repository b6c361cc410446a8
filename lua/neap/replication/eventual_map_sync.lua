-- The protocol of the replicated map: multicast updates, and the reconciliation of replicas.
--
-- An update that was written in the current view reaches all members by multicast, or else the
-- view changes. Any other entry may be missing somewhere, because its writer crashed or was in
-- another partition. Such entries spread by pushes between neighbors. The coordinator's
-- neighbors are all other members, and their only neighbor is the coordinator. A member pushes
-- after every view, and whenever it learns of an entry that was not written in the current view.
--
-- With virtual synchrony, the members that stay together have delivered the same updates, even
-- those of a writer that crashed. A view without a merge then causes pushes only to new neighbors.
--
-- A member need not have a map: it may be a monitoring tool. A neighbor is "mute" if it has never
-- answered, and a request has made no progress for MUTE_TIMEOUT after its arrival, or
-- ARRIVAL_TIMEOUT before. If the coordinator is mute, the next member of the view takes its role as
-- well, and so on, until an older one does answer.
--
-- A push descends the hash tree of eventual_map_store.lua where the replicas differ, so equal
-- replicas exchange one hash:
--
--     request             items                       the reply ("ack") selects
--     "cmp" (compare)     the checksum of the store   it, if it differs
--     "ctx" (context)     the dots seen so far        nothing
--     "sum" (checksum)    nodes and their hashes      the nodes whose hashes differ
--     "dot"               keys and their versions     the entries that the neighbor lacks
--     "new"               complete entries            nothing
--     "del" (delete)      leaves and their entries    nothing
--     "end"               none                        the push, if it must be repeated
--
-- On "del", the neighbor drops the writes that are in the context but not in the leaf. Their
-- successors have arrived by then, so a replaced key is never absent. Only on "end" does it count
-- the context as seen, because it then has all of those writes that are still live. A member
-- without dots gets just "sum", and "ver" and "add" in place of "dot" and "new". While one is in
-- the view, an update is a "put" instead of a "set".
--
-- Requests are idempotent and are repeated until they are answered, because a connection reset
-- loses unicasts. The neighbor's store is valid after each, so any member may fail. A request can
-- take arbitrarily long to transmit, so timeouts follow the progress of the unicast layer, and a
-- request is not repeated while that layer still holds it.
--
-- Invariant: for each entry of an earlier view, each neighbor has it or a newer one, or a push to
-- that neighbor is running or due. Once views stop changing, all replicas therefore become equal.
--
-- Source: anti-entropy (Demers et al. 1987) with hash trees, as in Dynamo (DeCandia et al. 2007).

local ByteMap = require "neap.replication.byte_map"
local C = require "neap.base.cdef"
local PRIVATE = require "neap.runtime.private"
local Store = require "neap.replication.eventual_map_store"
local core = require "neap.core"
local ffi = require "ffi"
local keys = require "neap.base.keys"
local serialize = require "neap.base.serialize"

local Sync = {}
Sync.__index = Sync

local BATCH_BYTES = 48000 -- Size limit of a request with several items; fits a datagram.
-- Limits (ns) of the time until a request is repeated. Both are guesses.
local MIN_RETRY, MAX_RETRY = 250e6, 30e9
local STALL_ROUND_TRIPS = 4 -- Added to each timeout for lack of progress. A guess.
local REQUEST_IDS = 16 ^ 6 -- A request id has six hexadecimal digits.
-- Time (ns) to wait for a first request to arrive. It is the default of fd_all.timeout, so that a
-- neighbor outlasts the outages that the view does.
local ARRIVAL_TIMEOUT = 8e9
local MUTE_TIMEOUT = 1.5e9 -- Time (ns) to wait for a first reply once the request has arrived.

--- Creates the protocol's state. The caller sets the field `channel` once it has joined.
---@return table sync
function Sync.new(world, store)
  return setmetatable({
    world = world, store = store,
    running = false,
    view_number = 0, members = {}, -- the current view; `members` has the names by address
    addresses = {}, -- of the current view, oldest first
    is_synchronous = false, -- the stack has virtual synchrony
    is_mixed = false, -- the view has a Neap member that knows no dots
    pushes = {}, -- by address: the `context` of the last push to this member, and `is_outdated`
    has_early_entry = false, -- an entry of the current view arrived by push, before its multicast
    neighbors = {}, -- by address
    neighbor_list = {},
    last_request_id = 0,
    deferred = {}, -- by address: the last request that arrived before Sync:start
  }, Sync)
end

-- All messages have a header of the same size, so an entry that fitted an update also fits a push.
local function message(kind, id, text) return ("%s%06x "):format(kind, id) .. text end
local PUT, SET = message("put", 0, ""), message("set", 0, "")

--- Tests whether the member with this address knows dots.
function Sync.has_dots(address)
  return select(3, core.member_traits(address)) >= C.NEAP_LEVEL_MAP_DOTS
end

-- ---- Pushing ------------------------------------------------------------------------------------

local function is_active(self, neighbor)
  return self.neighbors[neighbor.address] == neighbor and self.channel:is_open()
end

local function set_mute(self, neighbor, is_mute)
  if is_mute == neighbor.is_mute or not is_active(self, neighbor) then return end
  neighbor.is_mute = is_mute
  self:choose_neighbors()
end

-- Returns the state of the unicast connections with a neighbor: the highest seqnos `acked` and
-- `sent`, the numbers of new messages `queued` for the congestion window and `received`, and `rtt`.
-- Waiting retransmissions do not count, because they come and go even if none of them arrives.
local function read_connection(self, neighbor)
  local unicast = is_active(self, neighbor) and self.channel:view() and self.channel.unicast
  local window = unicast and unicast:windows():get(neighbor.address) or {}
  local send, receive, congestion = window.send or {}, window.receive, window.congestion or {}
  local rtt = congestion.rtt or window.rtt
  return {
    acked = send.low or 0, sent = send.high or 0, queued = send.queued or 0,
    received = receive and receive.received - receive.missing or 0, rtt = rtt and rtt.ns or 0,
  }
end

-- Checks the progress of the current request. Returns whether the unicast layer still holds it, and
-- the time without progress, less a few round trips.
local function poll(self, neighbor)
  local now, before, after = self.world:now(), neighbor.connection, read_connection(self, neighbor)
  local in_transit = after.acked < math.min(neighbor.last_seqno, after.sent + after.queued)
  local has_progressed
  if in_transit then -- Acks alone would not do: no fragment is acked until all have arrived.
    has_progressed = after.acked ~= before.acked or after.queued ~= before.queued
      or after.sent ~= before.sent and before.sent < neighbor.last_seqno
  elseif neighbor.attempts == 1 then -- The reply may be queued behind the neighbor's own requests.
    has_progressed = after.acked ~= before.acked or after.received ~= before.received
  end
  if has_progressed then neighbor.progress_at = now end
  if in_transit then neighbor.in_transit_at = now end
  neighbor.connection = after
  -- Unrelated unicasts from the neighbor look like progress, so their effect must be limited.
  if now - neighbor.in_transit_at >= MAX_RETRY then return false, math.huge end
  return in_transit, now - neighbor.progress_at - STALL_ROUND_TRIPS * after.rtt
end

-- Sends a request and yields until it is answered. Returns the reply, which is empty if the member
-- has ceased to be a neighbor.
local function request(self, neighbor, kind, text)
  local world, retry, must_send = self.world, MIN_RETRY, true
  self.last_request_id = (self.last_request_id + 1) % REQUEST_IDS
  neighbor.request_id, neighbor.reply, neighbor.attempts = self.last_request_id, nil, 0
  while is_active(self, neighbor) do
    neighbor.waiter = world:waiter()
    if must_send then
      neighbor.last_seqno = math.huge
      self.channel:send(message(kind, neighbor.request_id, text), { to = neighbor.address })
      neighbor.in_transit_at, neighbor.attempts = world:now(), neighbor.attempts + 1
      if neighbor.attempts == 1 then neighbor.progress_at = world:now() end
    end
    world:wait(neighbor.waiter, retry)
    if neighbor.reply then
      neighbor.has_answered = true
      set_mute(self, neighbor, false)
      return neighbor.reply
    end
    local in_transit, idle = poll(self, neighbor)
    local connection = neighbor.connection
    neighbor.last_seqno = math.min(neighbor.last_seqno, connection.sent + connection.queued)
    if not neighbor.has_answered and idle >= (in_transit and ARRIVAL_TIMEOUT or MUTE_TIMEOUT) then
      set_mute(self, neighbor, true)
    end
    must_send = not in_transit and idle > 0
    if idle > 0 then retry = math.min(2 * retry, MAX_RETRY) end
  end
  return ""
end

-- Sends `encode(item)` for all items, in as many requests as needed, skipping those for which it
-- is nil. Calls `on_selected` with the items that each reply selects.
local function offer(self, neighbor, kind, items, encode, on_selected)
  local at = 1
  while at <= #items and is_active(self, neighbor) do
    local batch, texts, size, selected = {}, {}, 0, {}
    while at <= #items do
      local text = encode(items[at])
      if text then
        if size > 0 and size + #text > BATCH_BYTES then break end
        batch[#batch + 1], texts[#texts + 1], size = items[at], text, size + #text
      end
      at = at + 1
    end
    local reply = size > 0 and request(self, neighbor, kind, table.concat(texts)) or ""
    for index in reply:gmatch "()1" do selected[#selected + 1] = batch[index] end
    if on_selected then on_selected(selected) end
  end
end

-- Pushes the entries of some leaves. For one that is replaced meanwhile, it pushes the key's value.
local function push_leaves(self, neighbor, leaves)
  local store, has_dots, writes, lines = self.store, neighbor.has_dots, {}, {}
  for index, leaf in ipairs(leaves) do
    local words = { leaf }
    for _, key in ipairs(store:list_keys(leaf)) do
      for entry in store:each_sibling(key) do
        local hash = C.neap_map_entry_hash(entry)
        writes[#writes + 1], words[#words + 1] = { key = key, hash = hash }, ("%.0f"):format(hash)
        if not has_dots then break end
      end
    end
    lines[index] = table.concat(words, " ") .. "\n"
  end
  local function encode(write, version_only)
    local entry = store:find(write.key)
    while has_dots and entry and C.neap_map_entry_hash(entry) ~= write.hash do
      if not C.neap_map_entry_next(entry) then
        entry = store:find(write.key)
        break
      end
    end
    if not entry then return nil end
    if version_only then entry.value.at, entry.value.len = nil, 0 end
    if not has_dots then entry.counter = 0 end
    return store:encode("", entry)
  end
  offer(self, neighbor, has_dots and "dot" or "ver", writes,
    function(write) return encode(write, true) end,
    function(lacking) offer(self, neighbor, has_dots and "new" or "add", lacking, encode) end)
  if has_dots then offer(self, neighbor, "del", lines, tostring) end
end

local function push_nodes(self, neighbor, nodes)
  local hashes = self.store.hashes
  local function encode(node)
    local hash = hashes[node]
    -- With dots, an empty node may stand for removals. And even a member without entries must find
    -- out whether its neighbor has a map.
    if not hash and (neighbor.has_dots or not neighbor.has_answered) then hash = 0 end
    return hash and ("%d %.0f\n"):format(node, hash)
  end
  offer(self, neighbor, "sum", nodes, encode, function(differing)
    local children, leaves = {}, {}
    for _, node in ipairs(differing) do Store.expand(node, children, leaves) end
    push_nodes(self, neighbor, children)
    push_leaves(self, neighbor, leaves)
  end)
end

local function push(self, neighbor)
  if not neighbor.has_dots then return push_nodes(self, neighbor, { Store.ROOT }) end
  if request(self, neighbor, "cmp", self.store:checksum()) ~= "1" then return end
  local ranges = Store.encode_dots(self.store.seen)
  local step = BATCH_BYTES - BATCH_BYTES % C.NEAP_DOT_RANGE_BYTES
  for at = 1, #ranges, step do request(self, neighbor, "ctx", ranges:sub(at, at + step - 1)) end
  push_nodes(self, neighbor, { Store.ROOT })
  if request(self, neighbor, "end", "") == "1" then neighbor.push_due = true end
end

local function run_pushes(self, neighbor)
  while neighbor.push_due do
    neighbor.push_due = false
    push(self, neighbor)
  end
  neighbor.pushing = false
end

-- Tests whether a push is running, other than to a mute neighbor, where it never ends.
local function is_pushing(self)
  for _, neighbor in ipairs(self.neighbor_list) do
    if neighbor.pushing and not neighbor.is_mute then return true end
  end
  return false
end

--- Schedules a push to each neighbor.
---@param except? table has the addresses of the members that need none as its keys
function Sync:push_to_neighbors(except)
  for _, neighbor in ipairs(self.neighbor_list) do
    if not (except and except[neighbor.address]) then
      if not neighbor.pushing then self.world:spawn(run_pushes, nil, self, neighbor) end
      neighbor.push_due, neighbor.pushing = true, true
    end
  end
end

-- ---- Receiving ----------------------------------------------------------------------------------

--- Spreads entries that have arrived late, and that other members may lack. A third member may have
--- seen them removed. If it is pushing to this one, it may be past their leaves, so it must repeat.
---@param source? string the address of a member that has them
function Sync:spread(source)
  for address, incoming in keys.each(self.pushes) do -- any order: independent flags
    incoming.is_outdated = incoming.is_outdated or address ~= source
  end
  self:push_to_neighbors(source and { [source] = true })
end

-- Passes on what a push has told about writes that are obsolete.
local function relay_removals(self, pusher)
  self.has_early_entry = true
  self:push_to_neighbors { [pusher] = true }
end

-- `pusher` is the address of the member that has pushed the entry, or nil for a multicast.
local function apply(self, entry, pusher)
  if not self.store:apply(entry) then return end
  if self.is_mixed and entry.counter > 0 then
    if entry.has_removed then self.store:add_tombstone(Store.text(entry.key), 0) end
    return self:spread()
  end
  if not pusher and self.is_synchronous then return end
  if pusher and not entry.is_stored then return relay_removals(self, pusher) end
  local writer = Store.text(entry.writer)
  local is_current = entry.view == self.view_number and self.members[writer]
  if not is_current then self:spread(pusher or writer) end
  if is_current and pusher then self.has_early_entry = true end
end

local function warn_restored(self, key, from)
  if self.warned_in_view == self.view_number then return end
  self.warned_in_view = self.view_number
  self.channel[PRIVATE].dispatcher:warn { peer = self.members[from],
    text = ("map: a partition lasted longer than removals are remembered; removed keys may have "
      .. "returned, such as %q from %s"):format(key:sub(1, 40), self.members[from] or from) }
end

-- The handlers of requests. They append "1" to `flags` for a selected item, and "0" for another.
local answer = {}

function answer.sum(self, text, flags)
  local hashes = self.store.hashes
  for line in text:gmatch "[^\n]+" do
    local node, hash = line:match "^(%d+) (%d+)$"
    table.insert(flags, node and (hashes[tonumber(node)] or 0) ~= tonumber(hash) and "1" or "0")
  end
end

local function select_lacking(self, text, flags, is_register)
  for entry in self.store:each_decoded(text, 0) do
    table.insert(flags, self.store:lacks(entry, is_register) and "1" or "0")
  end
end

function answer.dot(self, text, flags) select_lacking(self, text, flags, false) end

function answer.ver(self, text, flags) select_lacking(self, text, flags, true) end

function answer.add(self, text, _, from)
  for entry in self.store:each_decoded(text, 0) do
    if entry.counter == 0 and self.store:add_tombstone(Store.text(entry.key), entry.timestamp) then
      self:spread() -- The entry is a copy of a write that was removed here, and has lost its dot.
    end
    if self.store:may_restore(entry) then warn_restored(self, Store.text(entry.key), from) end
    apply(self, entry, from)
  end
end

answer.new = answer.add

function answer.cmp(self, text, flags, from)
  local differs = text ~= self.store:checksum()
  self.pushes[from] = differs and { context = ByteMap.new(), is_outdated = false } or nil
  table.insert(flags, differs and "1" or "0")
end

function answer.ctx(self, text, _, from)
  if self.pushes[from] then C.neap_dots_add_encoded(self.pushes[from].context.map, text, #text) end
end

function answer.del(self, text, _, from)
  local store, incoming = self.store, self.pushes[from]
  if not incoming then return end
  for line in text:gmatch "[^\n]+" do
    local leaf, is_live = line:match "^%d+", {}
    for hash in line:gmatch " (%d+)" do is_live[tonumber(hash)] = true end
    local key_list = leaf and store:list_keys(tonumber(leaf)) or {}
    local removals = store:find_obsolete(key_list, incoming.context, is_live)
    for removal in store:each_decoded(removals, 0) do apply(self, removal, from) end
  end
end

answer["end"] = function(self, _, flags, from)
  local incoming = self.pushes[from]
  table.insert(flags, incoming and not incoming.is_outdated and "0" or "1")
  if not incoming then return end
  local ranges = Store.encode_dots(incoming.context)
  incoming.context:clear()
  if C.neap_dots_add_encoded(self.store.seen.map, ranges, #ranges) then
    relay_removals(self, from)
  end
end

-- Applies the write in an update, and the tombstone that may follow it.
local function apply_update(self, bytes, len, into)
  local entry, offset = self.store:decode(bytes, #PUT, len, into)
  if not entry then return end
  apply(self, entry)
  local is_removal = entry.value.at == nil
  local tombstone = offset < len and self.store:decode(bytes, offset, len, into)
  if tombstone and self.store:apply(tombstone) and self.is_mixed then self:spread() end
  return is_removal
end

--- Applies a message if it is an update, and returns whether it is. It is not copied to a string.
---@param msg neap.Message
---@return boolean is_update
function Sync:on_update(msg)
  local bytes, len = msg.data, msg.len
  local header = len >= #PUT and ffi.string(bytes, #PUT)
  if header ~= SET and header ~= PUT then return false end
  -- Pushed tombstones do not count. Two members could otherwise expire them and push them to each
  -- other forever.
  if apply_update(self, bytes, len) and self.is_mixed then self.store:count_removal() end
  return true
end

local function on_reply(self, id, text, from)
  local neighbor = self.neighbors[from]
  if not neighbor or neighbor.request_id ~= id then return end
  neighbor.reply = text
  neighbor.waiter.wake()
end

--- Handles any other message from the member with the address `from`. Ignores a malformed one.
function Sync:on_message(body, from)
  local kind, id, text = body:match "^(%l%l%l)(%x%x%x%x%x%x) (.*)$"
  if kind == "ack" then return on_reply(self, tonumber(id, 16), text, from) end
  if not answer[kind] then return end
  if self.running then
    local flags = {}
    answer[kind](self, text, flags, from)
    self.channel:send(message("ack", tonumber(id, 16), table.concat(flags)), { to = from })
  elseif self.channel and self.channel[PRIVATE].by_address[from] then
    -- A joiner that answered now would get the whole map twice, by push and by state transfer.
    self.deferred[from] = body
  end
end

-- ---- Writing ------------------------------------------------------------------------------------

-- Returns the dots of the current members that this one has seen. Multicasts are not in causal
-- order, so a removal can reach a member whose value of the key is one that the remover has seen
-- replaced. These dots let that member drop the value at once, without waiting for its successor.
local function encode_members_dots(self)
  local list = {}
  for index, address in ipairs(self.addresses) do
    list[index] = Store.encode_dots(self.store.seen, address)
  end
  return table.concat(list)
end

--- Multicasts an update, and applies it once channel:send has accepted it. Returns the results of
--- channel:send.
---@param value? string|ffi.cdata* from serialize.lend, which is given back; nil for a removal
---@param len integer its size
function Sync:write(key, value, len, options)
  local store, has_dot = self.store, not self.is_mixed
  local covered = has_dot and not value and encode_members_dots(self) or ""
  self.covered = covered -- The entry only borrows it.
  local entry, record, previous_pending =
    store:new_entry(key, self.channel.address, self.view_number, value, len, has_dot)
  entry.covered.at, entry.covered.len = covered, #covered
  local body = store:encode(has_dot and SET or PUT, entry, record)
  serialize.give_back(value)
  local ok, code, detail = self.channel:send(body, options)
  if ok then
    apply_update(self, body, #body, entry)
  elseif code == "would block" or code == "too big" or type(detail) == "table"
    and detail.sent == false then -- After other errors, it may still be delivered.
    if store:abandon(key, store:decode(body, #PUT, #body, entry), previous_pending) then
      self:push_to_neighbors()
    end
  end
  if body and code == nil then return ok end -- The first test keeps `body` alive.
  if detail == nil then return ok, code end
  return ok, code, detail
end

-- ---- Views --------------------------------------------------------------------------------------

-- Replaces the set of neighbors. Pushes to those that remain continue, and the others end.
local function set_neighbors(self, addresses)
  local previous, previous_list = self.neighbors, self.neighbor_list
  self.neighbors, self.neighbor_list = {}, {}
  for index, address in ipairs(addresses) do
    local neighbor = previous[address] or {
      address = address, has_dots = Sync.has_dots(address), is_mute = false,
      connection = {}, progress_at = self.world:now(), -- as of the last poll
      in_transit_at = self.world:now(), -- when the unicast layer last held the current request
      last_seqno = math.huge, -- upper bound on the unicast seqnos of the current request
    }
    self.neighbors[address], self.neighbor_list[index] = neighbor, neighbor
  end
  for _, neighbor in ipairs(previous_list) do
    if neighbor.waiter and not self.neighbors[neighbor.address] then neighbor.waiter.wake() end
  end
end

--- Sets the neighbors, and pushes to them. They are the older members up to the first that is not
--- mute, or all other members if there is no such member.
---@param except? table as for Sync:push_to_neighbors
function Sync:choose_neighbors(except)
  local addresses, is_older = {}, true
  for _, address in ipairs(self.addresses) do
    if address == self.channel.address then
      is_older = false
    else
      table.insert(addresses, address)
      local neighbor = self.neighbors[address]
      if is_older and not (neighbor and neighbor.is_mute) then break end
    end
  end
  set_neighbors(self, addresses)
  self:push_to_neighbors(except)
end

--- Starts the pushes for the channel's current view.
---@param delivered? neap.View the argument of the view callback
function Sync:on_view(delivered)
  local view = self.running and self.channel:view()
  if not view then return end
  local addresses = view.addresses
  self.view_number, self.members = tonumber(view.number), {}
  local store, pushes, was_mixed = self.store, self.pushes, self.is_mixed
  self.addresses, self.is_mixed, self.pushes = addresses, false, {}
  for index, address in ipairs(addresses) do
    self.members[address], self.pushes[address] = view.members[index], pushes[address]
    local is_neap = core.member_traits(address) > 0
    self.is_mixed = self.is_mixed or is_neap and not Sync.has_dots(address)
  end
  -- Tombstones that only some members have expired would count as differences. A merge, however,
  -- needs all that are left, until its pushes have finished.
  if self.is_mixed and not view.merged and not is_pushing(self) then store:expire_tombstones() end
  if self.is_mixed and not was_mixed then store:add_tombstones() end
  self.is_synchronous = view.transitional ~= nil
  local is_in_sync = self.is_synchronous and delivered and not delivered.merged
    and #delivered.transitional + #delivered.joined == #delivered.members
    and not self.has_early_entry and self.is_mixed == was_mixed
  self.has_early_entry = false
  self:choose_neighbors(is_in_sync and self.neighbors or nil)
end

--- Starts pushing and answering, once the store has its initial contents.
function Sync:start()
  local deferred = self.deferred
  self.running, self.deferred = true, {}
  self:on_view()
  for _, from in ipairs(keys.sorted(deferred)) do self:on_message(deferred[from], from) end
end

--- Lists the members to which a push is running. A mute one that has acked the request has no map,
--- unless it is in `has_map`. It is then still fetching that.
---@param has_map table<string, true> by address
---@return string[] names
---@return number progress_at the time of the latest progress of those pushes
function Sync:find_owed(has_map)
  local names, progress_at = {}, 0
  for _, neighbor in ipairs(self.neighbor_list) do
    if neighbor.pushing then
      local in_transit, idle = poll(self, neighbor)
      if in_transit or not neighbor.is_mute or has_map[neighbor.address] then
        table.insert(names, self.members[neighbor.address])
        local is_first = neighbor.attempts == 1 and idle < math.huge -- Repeating is no progress.
        if is_first then progress_at = math.max(progress_at, neighbor.progress_at) end
      end
    end
  end
  return names, progress_at
end

--- Ends all pushes.
function Sync:stop()
  self.running = false
  set_neighbors(self, {})
end

return Sync
