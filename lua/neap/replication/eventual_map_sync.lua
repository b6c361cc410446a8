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
--     request            items                     the reply ("ack") selects
--     "sum" (checksum)   nodes and their hashes    the nodes whose hashes differ
--     "ver" (version)    keys and their versions   the entries that the neighbor lacks
--     "add"              complete entries          nothing
--
-- Requests are idempotent and are repeated until they are answered, because a connection reset
-- loses unicasts. The neighbor keeps no state, so any member may fail at any step. A request can
-- take arbitrarily long to transmit, so timeouts follow the progress of the unicast layer, and a
-- request is not repeated while that layer still holds it.
--
-- Invariant: for each entry of an earlier view, each neighbor has it or a newer one, or a push to
-- that neighbor is running or due. Once views stop changing, all replicas therefore become equal.
--
-- Source: anti-entropy (Demers et al. 1987) with hash trees, as in Dynamo (DeCandia et al. 2007).

local C = require "neap.base.cdef"
local PRIVATE = require "neap.runtime.private"
local Store = require "neap.replication.eventual_map_store"
local ffi = require "ffi"
local keys = require "neap.base.keys"
local serialize = require "neap.base.serialize"

local Sync = {}
Sync.__index = Sync

local BYTES = ffi.typeof "const uint8_t *"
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
    has_early_entry = false, -- an entry of the current view arrived by push, before its multicast
    neighbors = {}, -- by address
    neighbor_list = {},
    last_request_id = 0,
    deferred = {}, -- by address: the last request that arrived before Sync:start
  }, Sync)
end

-- All messages have a header of the same size, so an entry that fitted a "put" also fits an "add".
local function message(kind, id, text) return ("%s%06x "):format(kind, id) .. text end
local PUT = message("put", 0, "")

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

local function push_keys(self, neighbor, key_list)
  local store = self.store
  local function encode(key, version_only)
    local entry = store:find(key)
    if entry and version_only then entry.value.at, entry.value.len = nil, 0 end
    return entry and store:encode("", entry)
  end
  offer(self, neighbor, "ver", key_list, function(key) return encode(key, true) end,
    function(lacking) offer(self, neighbor, "add", lacking, encode) end)
end

local function push_nodes(self, neighbor, nodes)
  local hashes = self.store.hashes
  local function encode(node)
    local hash = hashes[node]
    -- Even a member without entries must find out whether its neighbor has a map.
    if not hash and not neighbor.has_answered then hash = 0 end
    return hash and ("%d %.0f\n"):format(node, hash)
  end
  offer(self, neighbor, "sum", nodes, encode, function(differing)
    local children, key_list = {}, {}
    for _, node in ipairs(differing) do self.store:expand(node, children, key_list) end
    push_nodes(self, neighbor, children)
    push_keys(self, neighbor, key_list)
  end)
end

local function run_pushes(self, neighbor)
  while neighbor.push_due do
    neighbor.push_due = false
    push_nodes(self, neighbor, { Store.ROOT })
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

-- `pusher` is the address of the member that has pushed the entry, or nil for a multicast.
local function apply(self, entry, pusher)
  if not self.store:apply(entry) or not pusher and self.is_synchronous then return end
  local writer = Store.text(entry.writer)
  local is_current = entry.view == self.view_number and self.members[writer]
  if not is_current then self:push_to_neighbors { [pusher or writer] = true } end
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
    table.insert(flags, node and hashes[tonumber(node)] ~= tonumber(hash) and "1" or "0")
  end
end

function answer.ver(self, text, flags)
  for entry in self.store:each_decoded(text, 0) do
    table.insert(flags, self.store:lacks(entry) and "1" or "0")
  end
end

function answer.add(self, text, _, from)
  for entry in self.store:each_decoded(text, 0) do
    if self.store:may_restore(entry) then warn_restored(self, Store.text(entry.key), from) end
    apply(self, entry, from)
  end
end

--- Applies a message if it is an update, and returns whether it is. It is not copied to a string.
---@param msg neap.Message
---@return boolean is_update
function Sync:on_update(msg)
  local bytes, len = msg.data, msg.len
  if len < #PUT or ffi.string(bytes, #PUT) ~= PUT then return false end
  local entry = self.store:decode(bytes, #PUT, len)
  if not entry then return true end
  apply(self, entry)
  -- Pushed tombstones do not count. Two members could otherwise expire them and push them to each
  -- other forever.
  if entry.value.at == nil then self.store:count_removal() end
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

--- Multicasts an update, and applies it once channel:send has accepted it. Returns the results of
--- channel:send.
---@param value? string|ffi.cdata* from serialize.lend, which is given back; nil for a removal
---@param len integer its size
function Sync:write(key, value, len, options)
  local entry, previous_pending =
    self.store:new_entry(key, self.channel.address, self.view_number, value, len)
  local body = self.store:encode(PUT, entry)
  serialize.give_back(value)
  local ok, code, detail = self.channel:send(body, options)
  if ok and self.store.pending[key] then
    local bytes = ffi.cast(BYTES, body) + #PUT -- Only `body` still has the value.
    C.neap_map_entry_decode(entry, bytes, #body - #PUT, entry.written_at)
    apply(self, entry)
  elseif not ok and code == "would block" then -- After other errors, it may still be delivered.
    self.store:abandon(key, entry, previous_pending)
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
      address = address, is_mute = false,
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
  for index, address in ipairs(addresses) do self.members[address] = view.members[index] end
  self.addresses = addresses
  -- Tombstones that only some members have expired would count as differences. A merge, however,
  -- needs all that are left, until its pushes have finished.
  if not view.merged and not is_pushing(self) then self.store:expire_tombstones() end
  self.is_synchronous = view.transitional ~= nil
  local is_in_sync = self.is_synchronous and delivered and not delivered.merged
    and #delivered.transitional + #delivered.joined == #delivered.members
    and not self.has_early_entry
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
