-- Records every send, delivery and view of a swarm run and checks the end-to-end guarantees.
--
-- Members are identified by address, so a member that rejoins counts as a new one. A stream is the
-- sequence of multicasts from one address, or of unicasts from one address to another.
--
--   fifo       A receiver delivers a contiguous range of each stream, with intact bodies. For a
--              unicast stream the range starts at the first message.
--   reliable   A message reaches every destination that was in the sender's view when it was sent,
--              provided that both are still members at the end.
--   oob        Out-of-band messages are delivered exactly once, in any order.
--   view       View numbers increase, each id has one member list, and `joined` and `left` are
--              non-empty exactly when members were added or removed.
--
-- A state transfer replaces the requester's multicast history with the provider's. The requester
-- may then lack earlier messages that were sent while the provider was not a member.
--
-- Each loss of unicast connection state allows the stream to repeat or skip messages once. Messages
-- sent before the loss need not be delivered.
--
-- Very short bodies are not unique, so deliveries are matched as sequences of bodies.

local Oracle = {}
Oracle.__index = Oracle

--- Creates an oracle with an empty history.
function Oracle.new()
  return setmetatable({
    members = {}, -- Member records, by address.
    order = {}, -- The member records in order of creation, for deterministic iteration.
    streams = {}, -- Streams of sent messages, both by key and as a list.
    view_lists = {}, -- The member list of each view seen, by coordinator and view number.
    violations = {},
  }, Oracle)
end

local MAX_VIOLATIONS = 20

--- Records a violation, up to MAX_VIOLATIONS. Takes string.format arguments.
function Oracle:fail(format, ...)
  if #self.violations < MAX_VIOLATIONS then
    self.violations[#self.violations + 1] = format:format(...)
  end
end

--- Returns the record of a member, creating it on first use.
function Oracle:member(address, name)
  local member = self.members[address]
  if not member then
    member = { address = address, name = name, views = {}, received = {}, done = {}, started = {},
      past = {} }
    self.members[address] = member
    self.order[#self.order + 1] = member
  end
  member.name = member.name or name
  return member
end

--- Marks a member as crashed or departed. Messages from or to it no longer have to be delivered.
function Oracle:gone(address)
  self:member(address).gone = true
end

local function set_of(list)
  local set = {}
  for _, entry in ipairs(list) do set[entry] = true end
  return set
end

local function difference(before, after)
  local known, list = set_of(before), {}
  for _, entry in ipairs(after) do
    if not known[entry] then list[#list + 1] = entry end
  end
  table.sort(list)
  return table.concat(list, " ")
end

local function sorted(list)
  local copy = { unpack(list) }
  table.sort(copy)
  return table.concat(copy, " ")
end

--- Records and checks a view that a member has installed.
function Oracle:on_view(address, name, view)
  local member = self:member(address, name)
  local number = tonumber(view.id:match "|(%d+)$")
  local key = view.addresses[1] .. "|" .. number
  local list = table.concat(view.addresses, " ")
  local before = member.views[#member.views]
  if self.view_lists[key] and self.view_lists[key] ~= list then
    self:fail("view: %s has a conflicting member list at %s", view.id, name)
  end
  self.view_lists[key] = list
  if before and number <= before.number then
    self:fail("view: %s installed %s after %d", name, view.id, before.number)
  end
  if not set_of(view.addresses)[address] then
    self:fail("view: %s installed %s without being a member", name, view.id)
  end
  if before and #difference(before.addresses, view.addresses) > 0 ~= (#view.joined > 0)
    or before and #difference(view.addresses, before.addresses) > 0 ~= (#view.left > 0) then
    self:fail("view: %s at %s wrongly reports joined (%s), left (%s)", view.id, name,
      sorted(view.joined), sorted(view.left))
  end
  member.views[#member.views + 1] = {
    number = number, id = view.id, addresses = view.addresses, set = set_of(view.addresses),
  }
end

local function view_of(member)
  return member.views[#member.views]
end

local function key_of(from, to, oob)
  return from .. ">" .. (to or "*") .. (oob and " oob" or "")
end

--- Returns the record of a stream, creating it on first use. `to` is nil for multicasts.
function Oracle:stream(from, to, oob)
  local key = key_of(from, to, oob)
  local stream = self.streams[key]
  if not stream then
    stream = { key = key, from = from, to = to, oob = oob, sent = {} }
    self.streams[key] = stream
    self.streams[#self.streams + 1] = stream
  end
  return stream
end

--- Records a message just before it is sent. Blocked sends are queued in order, so the order of
--- these calls is the order of the stream.
---@param message table `body`, `to` (an address), `oob` and `loopback`
---@return table entry set entry.refused = true if the send then fails
function Oracle:on_send(address, name, message)
  local stream = self:stream(address, message.to, message.oob)
  local entry = {
    body = message.body or "", view = view_of(self:member(address, name)),
    loopback = message.loopback, stream = stream, index = #stream.sent + 1,
  }
  stream.sent[entry.index] = entry
  return entry
end

-- Returns the records of the messages in `stream` that may be delivered to `member`, in order.
local function expected(stream, member)
  local entries = {}
  for _, entry in ipairs(stream.sent) do
    if not entry.refused and not (entry.loopback == false and member.address == stream.from) then
      entries[#entries + 1] = entry
    end
  end
  return entries
end

local function label(body)
  return #body > 40 and ("%q.. (%d B)"):format(body:sub(1, 30), #body) or ("%q"):format(body)
end

local function history_of(member, key)
  local received = member.received[key]
  if not received then
    received = { bodies = {}, done = 0, finished = {}, seqnos = {}, has = {} }
    member.received[key] = received
  end
  return received
end

--- Records the start of a message callback, and returns a token to pass to on_done. A state
--- transfer can deliver a message that the transferred state already includes. Such a message is
--- not recorded, and the result is nil.
function Oracle:on_receive(address, name, message)
  local member = self:member(address, name)
  local key = key_of(message.from_address, message.to and address, message.oob)
  local received = history_of(member, key)
  if message.replayed and received.has[message.seqno] then return nil end
  received.bodies[#received.bodies + 1] = message.body or ""
  if not message.to and message.seqno then
    received.seqnos[#received.bodies], received.has[message.seqno] = message.seqno, true
  end
  return { received = received, index = #received.bodies }
end

--- Records that the callback identified by `token` has returned. Accepts nil.
function Oracle:on_done(token)
  if not token then return end
  local received = token.received
  received.finished[token.index] = true
  while received.finished[received.done + 1] do received.done = received.done + 1 end
end

--- Returns a snapshot of the multicasts that a member has received, including those whose callback
--- is still running.
function Oracle:state_of(address)
  local member = self.members[address]
  local state = { received = {}, providers = { address } }
  for key, received in pairs(member.received) do
    if not self.streams[key] or not self.streams[key].to then
      state.received[key] = { bodies = { unpack(received.bodies) },
        seqnos = { unpack(received.seqnos) } }
    end
  end
  for _, provider in ipairs(member.providers or {}) do
    state.providers[#state.providers + 1] = provider
  end
  return state
end

--- Replaces a member's multicast history with a snapshot from Oracle:state_of.
function Oracle:on_state(address, state)
  local member = self.members[address]
  for _, stream in ipairs(self.streams) do
    if not stream.to then
      local before, provided = member.received[stream.key], state.received[stream.key]
      member.past[#member.past + 1] = before and { key = stream.key, received = before }
      member.received[stream.key] = nil
      local received = history_of(member, stream.key)
      received.sent, received.providers = #stream.sent, state.providers
      for index, body in ipairs(provided and provided.bodies or {}) do
        received.bodies[index], received.finished[index] = body, true
        received.seqnos[index], received.has[provided.seqnos[index]] = provided.seqnos[index], true
        received.done = index
      end
    end
  end
  member.providers = state.providers
end

-- Returns true if the message `entry` may be missing from a transferred state. A state can pass
-- through a chain of providers, each of which fetched it from the previous one. The message may be
-- missing if any of them was not in the sender's view when the message was sent.
local function predates_provider(received, entry)
  if not received.providers or entry.index > received.sent then return false end
  for _, provider in ipairs(received.providers) do
    if not entry.view or not entry.view.set[provider] then return true end
  end
  return false
end

local function fits(entries, received, offset)
  for index, body in ipairs(received.bodies) do
    local entry = entries[index + offset]
    if not entry or entry.body ~= body then return false end
  end
  return true
end

-- Returns the smallest offset, at least `first`, at which the received bodies match the stream, or
-- nil if there is none. The offset is positive for a member that joined after the stream began.
local function find_offset(stream, entries, received, member, first)
  local last = #entries - #received.bodies
  local from_start = stream.to or member.address == stream.from and not received.providers
  if from_start then last = math.min(last, 0) end
  for offset = first, last do
    if fits(entries, received, offset) then return offset end
  end
end

--- Returns true if the member at `address` has finished processing the message `entry` and all
--- earlier messages of the same stream. The earlier ones are not required if the stream is out of
--- band or has lost its connection state.
function Oracle:delivered(entry, address)
  local member = self.members[address]
  if not member then return false end
  local received = member.received[entry.stream.key]
  if received and (predates_provider(received, entry) or self:has(entry, member, received)) then
    return true
  end
  for _, past in ipairs(member.past) do
    if past.key == entry.stream.key and self:has(entry, member, past.received) then return true end
  end
  return false
end

--- Returns true if `received`, one record of the deliveries at `member`, shows that the message
--- `entry` has been processed. In an ordered stream, this includes all earlier messages.
function Oracle:has(entry, member, received)
  if entry.stream.oob or entry.stream.losses then
    for index, body in ipairs(received.bodies) do
      if body == entry.body then return received.finished[index] or false end
    end
    return false
  end
  local entries, position = expected(entry.stream, member), nil
  for index, other in ipairs(entries) do
    if other == entry then position = index end
  end
  local before = find_offset(entry.stream, entries, received, member, 0)
  -- `before` is the number of messages sent before the first one that the member received. Bodies
  -- are not unique, so several values may fit; try each of them.
  while position and before do
    if received.done + before >= position then return true end
    before = find_offset(entry.stream, entries, received, member, before + 1)
  end
  return false
end

--- Records that either end has lost the state of the unicast connection from `from` to `to`.
function Oracle:on_table_loss(from, to)
  for _, oob in ipairs { false, true } do
    local stream = self:stream(from, to, oob)
    stream.losses, stream.lost_at = (stream.losses or 0) + 1, #stream.sent
  end
end

-- Describes the first delivery that is out of sequence.
local function describe_break(entries, received)
  local at, before = {}, nil
  for index, entry in ipairs(entries) do at[entry.body] = at[entry.body] or index end
  for index, body in ipairs(received.bodies) do
    local due = before and entries[before + 1]
    local now = due and due.body == body and before + 1 or at[body]
    if not now then return ("#%d was never sent: %s"):format(index, label(body)) end
    if before and now ~= before + 1 then
      return ("#%d was delivered after #%d: %s"):format(now, before, label(body))
    end
    before = now
  end
  return ("%d messages delivered, %d sent"):format(#received.bodies, #entries)
end

local function staying(member, other, entry)
  local final = view_of(member)
  return not member.gone and not other.gone and final and final.set[other.address]
    and entry.view and entry.view.set[other.address]
end

-- Returns the index of the first undelivered message in `entries` for which required(entry) is
-- true, or nil. `received` holds the delivered messages, which start at entries[offset + 1].
local function missing(entries, received, offset, required)
  for index, entry in ipairs(entries) do
    if (index <= offset or index > offset + #received.bodies) and required(entry) then
      return index
    end
  end
end

-- Returns the record of the next message after `entry` whose send did not fail.
local function next_sent(stream, entry)
  local index = entry.index + 1
  while stream.sent[index] and stream.sent[index].refused do index = index + 1 end
  return stream.sent[index]
end

--- Checks FIFO order and reliability of a stream at one member.
function Oracle:check_regular(stream, member)
  local sender = self.members[stream.from]
  local received = member.received[stream.key] or { bodies = {} }
  local entries = expected(stream, member)
  local function required(entry)
    return staying(member, sender, entry) and staying(sender, member,
      entry) and not predates_provider(received, entry)
  end
  local offset, lost = find_offset(stream, entries, received, member, 0), nil
  if not offset then
    self:fail("fifo: %s in stream %s: %s", member.name, stream.key,
      describe_break(entries, received))
    return
  end
  while offset do -- Identical bodies can match at several offsets.
    local index = missing(entries, received, offset, required)
    if not index then return end
    lost = lost or index
    offset = find_offset(stream, entries, received, member, offset + 1)
  end
  self:fail("reliable: %s never received #%d of %s: %s (%d of %d received)", member.name, lost,
    stream.key, label(entries[lost].body), #received.bodies, #entries)
end

--- Checks the deliveries at `member` of a unicast stream whose connection state was discarded. The
--- stream may skip or repeat messages once for each time that this happened.
function Oracle:check_after_reset(stream, member)
  local sender = self.members[stream.from]
  local received = member.received[stream.key] or { bodies = {} }
  local at, jumps, before, seen = {}, 0, nil, {}
  for _, entry in ipairs(stream.sent) do at[entry.body] = entry end
  for _, body in ipairs(received.bodies) do
    local entry = at[body]
    if not entry then
      self:fail("fifo: %s received a message never sent in %s", member.name, stream.key)
      return
    end
    if before and not stream.oob and next_sent(stream, before) ~= entry then jumps = jumps + 1 end
    before, seen[entry] = entry, true
  end
  if jumps > stream.losses then
    self:fail("fifo: %s received %s with %d discontinuities for %d resets", member.name, stream.key,
      jumps,
      stream.losses)
  end
  for index, entry in ipairs(stream.sent) do
    if index > stream.lost_at and not entry.refused and not seen[entry]
      and staying(member, sender, entry) and staying(sender, member, entry) then
      self:fail("reliable: %s never received #%d of %s, sent after the last reset", member.name,
        index, stream.key)
      return
    end
  end
end

--- Checks that a member received each out-of-band message of a stream exactly once.
function Oracle:check_oob(stream, member)
  local sender = self.members[stream.from]
  local received = member.received[stream.key] or { bodies = {} }
  local sent, seen = {}, {}
  local entries = expected(stream, member)
  for _, entry in ipairs(entries) do sent[entry.body] = true end
  for _, body in ipairs(received.bodies) do
    if not sent[body] or seen[body] then
      self:fail("oob: %s received %s in %s: %s", member.name,
        seen[body] and "a duplicate" or "a message never sent", stream.key, label(body))
    end
    seen[body] = true
  end
  for _, entry in ipairs(entries) do
    if not seen[entry.body] and staying(member, sender, entry) and staying(sender, member, entry)
      and not predates_provider(received, entry) then
      self:fail("oob: %s missed a message in %s: %s", member.name, stream.key, label(entry.body))
      return
    end
  end
end

--- Checks every stream at each of its destinations.
function Oracle:check_streams()
  for _, stream in ipairs(self.streams) do
    for _, member in ipairs(self.order) do
      if not stream.to or stream.to == member.address then
        local check = stream.losses and self.check_after_reset
          or stream.oob and self.check_oob or self.check_regular
        check(self, stream, member)
      end
    end
  end
  for _, member in ipairs(self.order) do
    for key in pairs(member.received) do
      if not self.streams[key] then
        self:fail("fifo: %s received messages of unknown stream %s", member.name, key)
      end
    end
  end
end

--- Checks that the last view of each live member contains exactly the addresses in `alive`.
function Oracle:check_final_views(alive)
  local wanted = sorted(alive)
  for _, address in ipairs(alive) do
    local member = self.members[address]
    local view = member and view_of(member)
    if not view then
      self:fail("view: %s never installed a view", member and member.name or address)
    elseif sorted(view.addresses) ~= wanted then
      self:fail("view: %s ended in %s with %d members, expected the %d live members",
        member.name, view.id, #view.addresses, #alive)
    end
  end
end

--- Runs the final checks, given the live addresses. Returns all violations as a list of strings.
function Oracle:verdict(alive)
  self:check_final_views(alive)
  self:check_streams()
  return self.violations
end

return Oracle
