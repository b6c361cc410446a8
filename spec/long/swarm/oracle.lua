-- Records every send, delivery and view of a run and checks the end-to-end guarantees.
--
-- Members are identified by address, so a restarted member counts as a new one. A stream is the
-- sequence of multicasts from one address, or of unicasts from one address to another.
--
--   fifo       A receiver delivers each stream in order, with intact bodies and no duplicates. A
--              unicast stream starts at its first message. Each merge that reunites the two members
--              allows one gap, of messages that were sent before that merge.
--   reliable   A message reaches every destination that stays with the sender from the view in
--              which it was sent until the end.
--   oob        Out-of-band messages are delivered exactly once, in any order.
--   view       View numbers increase, each id has one member list, and `joined` and `left` are
--              non-empty exactly when members were added or removed.
--   merge      The parts of a view are the same everywhere and contain each member once. Members
--              that come from the same view are in the same part, and strangers are not. With
--              virtual synchrony, the first part also has the members that join in that view.
--
-- A state transfer replaces the requester's multicast history with the provider's. The requester
-- may then lack earlier messages that were sent while the provider was not a member, but it must
-- have had them before the transfer.
--
-- Each loss of unicast connection state allows the stream to repeat or skip messages once. Messages
-- sent before a loss at the sender need not be delivered.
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
    views = {}, -- What is known about each view at all members, by creator and view number.
    merges = 0,
    overlapping_merges = 0, -- Merges in which a member was reunited with one in its own view.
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
    member = { address = address, name = name, views = {}, received = {}, past = {},
      reunions = {} } -- By address: the numbers of the views that reunited this member with it.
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

local function parts_text(view)
  local texts = {}
  for index, part in ipairs(view.parts or {}) do
    texts[index] = table.concat(part.addresses, " ")
  end
  return table.concat(texts, " | ")
end

-- Checks the parts of a merged view at a member whose previous view was `before`. `shared` is the
-- view's entry in oracle.views. Returns the set of addresses in other parts than the member's.
local function check_merge(oracle, member, view, before, shared)
  local part_of, listed, reunited, names = {}, {}, {}, {}
  for index, part in ipairs(view.parts) do
    for _, address in ipairs(part.addresses) do
      part_of[address], listed[#listed + 1] = index, address
    end
  end
  if sorted(listed) ~= sorted(view.addresses) then
    oracle:fail("merge: the parts of %s do not contain each member once", view.id)
  end
  if not before then return reunited end
  shared.came_from[member.address] = before.shared
  for index, address in ipairs(view.addresses) do
    local name = view.members[index]
    if part_of[address] ~= part_of[member.address] then
      reunited[address], names[#names + 1] = true, name
      if shared.came_from[address] == before.shared then
        oracle:fail("merge: %s separates %s and %s, which both come from %s", view.id, member.name,
          name, before.id)
      end
      if before.set[address] and not shared.overlapping then
        shared.overlapping, oracle.overlapping_merges = true, oracle.overlapping_merges + 1
      end
    elseif not before.set[address] and not (view.transitional and part_of[address] == 1) then
      oracle:fail("merge: %s puts %s in one part with the stranger %s", view.id, member.name, name)
    end
  end
  if sorted(names) ~= sorted(view.reunited) then
    oracle:fail("merge: %s at %s reports reunited (%s), expected (%s)", view.id, member.name,
      sorted(view.reunited), sorted(names))
  end
  return reunited
end

--- Records and checks a view that a member has installed.
function Oracle:on_view(address, name, view)
  local member = self:member(address, name)
  local number = tonumber(view.id:match "|(%d+)$")
  local key = (view.creator or view.addresses[1]) .. "|" .. number
  local list, parts = table.concat(view.addresses, " "), parts_text(view)
  local before = member.views[#member.views]
  local shared = self.views[key]
  if not shared then
    shared = { list = list, came_from = {} }
    self.views[key] = shared
  end
  if shared.list ~= list then
    self:fail("view: %s has a conflicting member list at %s", view.id, name)
  end
  -- A joiner has merged with nobody, so its first view need not have the parts.
  if before and not shared.parts then
    shared.parts, self.merges = parts, self.merges + (view.merged and 1 or 0)
  elseif before and shared.parts ~= parts then
    self:fail("merge: %s has different parts at %s", view.id, name)
  end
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
  local reunited = view.merged and check_merge(self, member, view, before, shared) or {}
  -- By address: the number of the view since which that member has been in every view.
  local since = {}
  for _, other in ipairs(view.addresses) do
    since[other] = before and before.since[other] or number
    if reunited[other] then
      member.reunions[other] = member.reunions[other] or {}
      table.insert(member.reunions[other], number)
    end
  end
  member.views[#member.views + 1] = { number = number, id = view.id, addresses = view.addresses,
    set = set_of(view.addresses), since = since, shared = shared }
end

local function view_of(member)
  return member.views[#member.views]
end

-- Returns true if a merge reunited `member` with `address` after the message `entry` was sent.
local function reunited_after(member, address, entry)
  local numbers = member.reunions[address]
  return numbers ~= nil and numbers[#numbers] > entry.view.number
end

--- Returns true if `address` has been in every view of the sender since it sent `entry`.
function Oracle:always_in_view(entry, address)
  local since = entry.view and view_of(self.members[entry.stream.from]).since[address]
  return since ~= nil and since <= entry.view.number
end

--- Returns true if a merge has reunited `address` and the sender of `entry` since it was sent.
function Oracle:was_split(entry, address)
  local sender = self.members[entry.stream.from]
  return reunited_after(sender, address, entry)
    or reunited_after(self:member(address), sender.address, entry)
end

local function key_of(from, to, oob)
  return from .. ">" .. (to or "*") .. (oob and " oob" or "")
end

--- Returns the record of a stream, creating it on first use. `to` is nil for multicasts.
function Oracle:stream(from, to, oob)
  local key = key_of(from, to, oob)
  local stream = self.streams[key]
  if not stream then
    stream = { key = key, from = from, to = to, oob = oob, sent = {},
      copies = {} } -- The number of messages with each body.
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
  stream.copies[entry.body] = (stream.copies[entry.body] or 0) + 1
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
    received = { bodies = {}, done = 0, finished = {}, seqnos = {}, views = {} }
    member.received[key] = received
  end
  return received
end

--- Records the start of a message callback, and returns a token to pass to on_done.
function Oracle:on_receive(address, name, message)
  local member = self:member(address, name)
  local key = key_of(message.from_address, message.to and address, message.oob)
  local received = history_of(member, key)
  if message.replayed then self:fail("state: %s got a replay", name) end
  received.bodies[#received.bodies + 1] = message.body or ""
  received.views[#received.bodies] = view_of(member)
  if not message.to and message.seqno then
    received.seqnos[#received.bodies] = message.seqno
  end
  return { received = received, index = #received.bodies }
end

--- Records that the callback identified by `token` has returned.
function Oracle:on_done(token)
  local received = token.received
  received.finished[token.index] = true
  while received.finished[received.done + 1] do received.done = received.done + 1 end
end

--- Returns a snapshot of the multicasts that a member has received, including those whose callback
--- is still running.
function Oracle:state_of(address)
  local member = self.members[address]
  local state = { received = {}, providers = { member } }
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
        received.seqnos[index] = provided.seqnos[index]
        received.done = index
      end
    end
  end
  member.providers = state.providers
end

-- Returns true if the message `entry` may be missing from a transferred state. A state can pass
-- through a chain of providers, each of which fetched it from the previous one. The message may be
-- missing if any of them was separated from the sender when or after the message was sent.
local function predates_provider(received, entry)
  if not received.providers or entry.index > received.sent then return false end
  for _, provider in ipairs(received.providers) do
    if not entry.view or not entry.view.set[provider.address]
      or reunited_after(provider, entry.stream.from, entry) then
      return true
    end
  end
  return false
end

-- Returns the ascending numbers of the merged views that each allow one gap in a member's history.
local function allowed_gaps(oracle, stream, member, received)
  local set, numbers = {}, {}
  local function add(at, other)
    for _, number in ipairs(at.reunions[other] or {}) do set[number] = true end
  end
  add(member, stream.from)
  -- Either end can reset a unicast connection, and a state has the gaps of its providers.
  local sender = oracle.members[stream.from] -- nil if it crashed before its first view
  if stream.to and sender then add(sender, member.address) end
  for _, provider in ipairs(received.providers or {}) do add(provider, stream.from) end
  for number in pairs(set) do numbers[#numbers + 1] = number end
  table.sort(numbers)
  return numbers
end

-- Matches the first `count` deliveries in `received` with `entries`, the messages that were sent.
-- No entry in the set `required` may be skipped. Since bodies can repeat, all possible matches are
-- followed at once. Returns the highest position reached and, if a delivery fits nowhere, its body.
local function match(oracle, stream, member, received, entries, count, required)
  local gaps = allowed_gaps(oracle, stream, member, received)
  local from_start = stream.to or member.address == stream.from and not received.providers
  local positions, next_required = {}, { [#entries] = math.huge }
  for index = #entries, 1, -1 do
    local body = entries[index].body
    positions[body] = positions[body] or {}
    table.insert(positions[body], index)
    next_required[index - 1] = required[entries[index]] and index or next_required[index]
  end
  -- Returns how many of `gaps` are used up after moving between two positions, or nil if illegal.
  -- If `installed` is given, later views do not count.
  local function step(from, to, used, installed)
    if to <= from or to > next_required[from] then return nil end
    if to == from + 1 or from == 0 and not from_start then return used end
    local view = entries[to - 1].view
    for index = used + 1, #gaps do
      if installed and gaps[index] > installed.number then return nil end
      if not view or view.number < gaps[index] then return index end
    end
  end
  local states, highest = { [0] = 0 }, 0 -- The fewest gaps used, by position.
  for index = 1, count do
    local following, reached = {}, nil
    local installed = not stream.to and not received.providers and received.views[index]
    for _, to in ipairs(positions[received.bodies[index]] or {}) do
      for from, used in pairs(states) do
        local now = step(from, to, used, installed)
        if now then following[to], reached = math.min(now, following[to] or now), reached or to end
      end
    end
    if not reached then return highest, received.bodies[index] end
    states, highest = following, reached
  end
  return highest
end

--- Returns true if the member at `address` has finished processing the message `entry` and all
--- earlier messages of the same stream. The earlier ones are not required if the stream is out of
--- band or has lost its connection state.
function Oracle:delivered(entry, address)
  local member = self.members[address]
  if not member then return false end
  local received = member.received[entry.stream.key]
  if received and self:has(entry, member, received) then return true end
  for _, past in ipairs(member.past) do
    if past.key == entry.stream.key and self:has(entry, member, past.received) then return true end
  end
  return false
end

--- Returns true if `received`, one record of the deliveries at `member`, shows that the message
--- `entry` has been processed. In an ordered stream, this includes all earlier messages.
function Oracle:has(entry, member, received)
  local stream = entry.stream
  if stream.oob or stream.losses or stream.copies[entry.body] == 1 then
    for index = #received.bodies, 1, -1 do
      if received.bodies[index] == entry.body and received.finished[index] then
        return stream.oob or stream.losses ~= nil or index <= received.done
      end
    end
    return false
  end
  local entries = expected(stream, member)
  local position = match(self, stream, member, received, entries, received.done, { [entry] = true })
  return position > 0 and entries[position].index >= entry.index
end

--- Records that either end has lost the state of the unicast connection from `from` to `to`.
function Oracle:on_table_loss(from, to, is_at_receiver)
  for _, oob in ipairs { false, true } do
    local stream = self:stream(from, to, oob)
    stream.losses = (stream.losses or 0) + 1
    stream.lost_at = is_at_receiver and (stream.lost_at or 0) or #stream.sent
  end
end

-- Describes the delivery of `body`, which is out of sequence after entries[position].
local function describe_break(entries, position, body)
  for index, entry in ipairs(entries) do
    if entry.body == body then
      return ("#%d was delivered after #%d: %s"):format(index, position, label(body))
    end
  end
  return label(body) .. " was never sent"
end

local function describe_stream(oracle, stream)
  return ("%s's%s %s"):format(oracle.members[stream.from].name, stream.oob and " oob" or "",
    stream.to and "unicasts" or "multicasts")
end

-- Returns true if the message `entry` must be in `received`, the final history of `member`.
local function is_required(oracle, entry, member, received)
  local sender, final = oracle.members[entry.stream.from], view_of(member)
  return not member.gone and not sender.gone and final and final.set[sender.address]
    and oracle:always_in_view(entry, member.address)
    and not reunited_after(sender, member.address, entry)
    and not (predates_provider(received, entry) and oracle:delivered(entry, member.address))
end

Oracle.is_required, Oracle.predates_provider = is_required, predates_provider

-- Returns the record of the next message after `entry` whose send did not fail.
local function next_sent(stream, entry)
  local index = entry.index + 1
  while stream.sent[index] and stream.sent[index].refused do index = index + 1 end
  return stream.sent[index]
end

--- Checks FIFO order and reliability of a stream at one member.
function Oracle:check_regular(stream, member)
  local received = member.received[stream.key] or { bodies = {} }
  local entries = expected(stream, member)
  local required, count = {}, #received.bodies
  for _, entry in ipairs(entries) do
    required[entry] = is_required(self, entry, member, received)
  end
  local position, misfit = match(self, stream, member, received, entries, count, required)
  if misfit then
    local last, body = match(self, stream, member, received, entries, count, {})
    if body then
      return self:fail("fifo: %s in %s: %s", member.name, describe_stream(self, stream),
        describe_break(entries, last, body))
    end
  end
  for index = position + 1, #entries do
    local entry = entries[index]
    if required[entry] then
      return self:fail("reliable: %s never received #%d of %s, sent in %s: %s (%d of %d received)",
        member.name, index, describe_stream(self, stream), entry.view.id, label(entry.body), count,
        #entries)
    end
  end
  if misfit then
    self:fail("reliable: %s skipped some of %s", member.name, describe_stream(self, stream))
  end
end

--- Checks the deliveries at `member` of a unicast stream whose connection state was discarded. The
--- stream may skip or repeat messages once for each time that this happened.
function Oracle:check_after_reset(stream, member)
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
  if jumps > stream.losses + #allowed_gaps(self, stream, member, received) then
    self:fail("fifo: %s received %s with %d discontinuities for %d resets", member.name,
      describe_stream(self, stream), jumps, stream.losses)
  end
  for index, entry in ipairs(stream.sent) do
    if index > stream.lost_at and not entry.refused and not seen[entry]
      and is_required(self, entry, member, received) then
      self:fail("reliable: %s never received #%d of %s, sent after the last reset", member.name,
        index, describe_stream(self, stream))
      return
    end
  end
end

--- Checks that a member received each out-of-band message of a stream exactly once.
function Oracle:check_oob(stream, member)
  local received = member.received[stream.key] or { bodies = {} }
  local sent, seen = {}, {}
  local entries = expected(stream, member)
  for _, entry in ipairs(entries) do sent[entry.body] = true end
  for _, body in ipairs(received.bodies) do
    if not sent[body] or seen[body] then
      self:fail("oob: %s received %s in %s: %s", member.name,
        seen[body] and "a duplicate" or "a message never sent", describe_stream(self, stream),
        label(body))
    end
    seen[body] = true
  end
  for _, entry in ipairs(entries) do
    if not seen[entry.body] and is_required(self, entry, member, received) then
      self:fail("oob: %s missed a message in %s: %s", member.name, describe_stream(self, stream),
        label(entry.body))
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
