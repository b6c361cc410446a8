-- Checks virtual synchrony and total order from the application's callbacks alone.
--
-- It shares no code or data with the checker layers. Multicasts are identified by their bodies,
-- which must be unique. A member's history is a list of stays, one for each view that it installed.
--
--   same view     A multicast is delivered in one view everywhere: one that its sender installed
--                 while the send was in progress. Each sender's stream has no gaps within a view,
--                 and a sender that installs the next view has delivered its own multicasts.
--   same set      Members that go from one view to the same next view delivered the same multicasts
--                 in it. So did the members that are in the final view.
--   transitional  view.transitional lists exactly the members that come from the same view.
--   survivors     Without partitions, every survivor installs each view that contains it and that
--                 another survivor installs.
--   total order   In a view with a sequencer, those members also delivered in the same order.
--   callbacks     Only one callback runs at a time. Block and unblock alternate, views arrive only
--                 between them, and no member is blocked in the end.
--
-- A transferred state replaces the requester's deliveries with those of the provider, so the same
-- rules require that each multicast is either in the state or delivered after it.

local keys = require "neap.base.keys"

local Synchrony = {}
Synchrony.__index = Synchrony

--- Creates a checker with an empty history.
---@param fail function records a violation; takes string.format arguments
function Synchrony.new(fail)
  return setmetatable({
    fail = fail,
    members = {}, -- By address, and as a list.
    views = {}, -- By key, and as a list. Each has the stays of the members that installed it.
    messages = {}, -- By body.
  }, Synchrony)
end

local function member_of(self, address, name)
  local member = self.members[address]
  if not member then
    member = { address = address, name = name, sent = {} }
    self.members[address] = member
    table.insert(self.members, member)
  end
  return member
end

local function label(message) return ("%q"):format(message.body:match "^.-#%d+" or message.body) end

-- ---- Recording ----------------------------------------------------------------------------------

--- Records that a callback has started. `what` describes it.
function Synchrony:enter(address, name, what)
  local member = member_of(self, address, name)
  if member.running then
    self.fail("callbacks: the %s callback of %s started during its %s callback", what, name,
      member.running)
  end
  member.running = what
end

--- Records that the member's callback has returned.
function Synchrony:leave(address) self.members[address].running = nil end

--- Records a block event, or an unblock event if `is_blocked` is false.
function Synchrony:on_block(address, name, is_blocked)
  local member = member_of(self, address, name)
  if is_blocked == (member.views_in_flush ~= nil) or member.views_in_flush == 0 then
    self.fail("callbacks: %s got %s out of turn", name, is_blocked and "block" or "unblock")
  end
  member.views_in_flush = is_blocked and 0 or nil
end

--- Records a view. Returns its shared record, in which the caller may set `is_total`.
function Synchrony:on_view(address, name, view)
  local member = member_of(self, address, name)
  local number = tonumber(view.id:match "|(%d+)$")
  local key = (view.creator or view.addresses[1]) .. "|" .. number
  local shared = self.views[key]
  if not shared then
    shared = { id = view.id, number = number, addresses = view.addresses, stays = {} }
    self.views[key] = shared
    table.insert(self.views, shared)
  end
  if not member.views_in_flush then
    self.fail("callbacks: %s got view %s without a block event", name, view.id)
  end
  member.views_in_flush = (member.views_in_flush or 0) + 1
  local stay = { member = member, view = shared, previous = member.stay, log = {},
    transitional = keys.set(view.transitional or {}) }
  if member.stay then member.stay.next = stay end
  member.stay, shared.stays[address] = stay, stay
  table.insert(shared.stays, stay)
  return shared
end

--- Records a multicast just before it is sent.
---@return table message pass it to on_sent; set `refused` in it if the send fails
function Synchrony:on_send(address, name, body, loopback)
  local member = member_of(self, address, name)
  local message = { body = body, sender = member, loopback = loopback,
    earliest = member.stay and member.stay.view.number or 0 }
  self.messages[body] = message
  table.insert(member.sent, message)
  return message
end

--- Records that the stack has accepted a multicast in the given view or an earlier one.
function Synchrony.on_sent(_, message, view) message.latest = tonumber(view.id:match "|(%d+)$") end

--- Records the delivery of a multicast.
function Synchrony:on_receive(address, name, body)
  local stay, message = member_of(self, address, name).stay, self.messages[body]
  if not stay or not message then
    return self.fail("same view: %s delivered a multicast %s", name,
      stay and "that was never sent" or "before its first view")
  end
  message.view = message.view or stay.view
  if message.view ~= stay.view then
    self.fail("same view: %s delivered %s in %s, but it was also delivered in %s", name,
      label(message), stay.view.id, message.view.id)
  end
  table.insert(stay.log, message)
end

--- Returns a snapshot of what the member has delivered in its current view.
function Synchrony:state_of(address)
  local stay = self.members[address].stay
  return { view = stay.view, log = { unpack(stay.log) } }
end

--- Replaces a member's deliveries with a snapshot from state_of.
function Synchrony:on_state(address, state)
  local member = self.members[address]
  if state.view.number > member.stay.view.number then
    self.fail("state: %s installed a state from %s in %s", member.name, state.view.id,
      member.stay.view.id)
  end
  local stay = member.stay
  while stay and stay.view.number >= state.view.number do
    stay.log = stay.view == state.view and { unpack(state.log) } or stay.view.number
      > state.view.number and {} or stay.log
    stay = stay.previous
  end
end

-- ---- Checks -------------------------------------------------------------------------------------

-- Returns true if the multicast must be, or may be, in the log of `member`.
local function is_for(message, member)
  return message.loopback ~= false or message.sender ~= member
end

-- Checks the view of each of a member's multicasts, and numbers them within each view.
local function check_sends(self, member)
  local last -- The latest multicast that was delivered anywhere.
  local lost -- The first multicast after `last` that was delivered nowhere.
  for _, message in ipairs(member.sent) do
    local view = message.view
    if view then
      if message.refused or not view.stays[member.address] or view.number < message.earliest
        or view.number > (message.latest or math.huge) or last and view.number < last.view.number
      then
        self.fail("same view: %s was delivered in %s, but not sent in it", label(message), view.id)
      end
      if lost then self.fail("same view: %s was delivered nowhere", label(lost)) end
      message.follows = last and last.view == view and last or nil
      last, lost = message, nil
    elseif not message.refused and message.loopback ~= false then
      lost = lost or message
    end
  end
  local stay = member.stay
  if lost and lost.latest and (member.is_survivor or lost.latest < stay.view.number) then
    self.fail("same view: %s was delivered nowhere", label(lost))
  end
end

-- Checks that a stay has each sender's multicasts once, in order and without gaps.
local function check_streams(self, stay)
  local last, member = {}, stay.member
  stay.set = {}
  for _, message in ipairs(stay.log) do
    local follows = message.follows
    while follows and not stay.set[follows] and not is_for(follows, member) do
      follows = follows.follows
    end
    if last[message.sender] ~= follows or stay.set[message] then
      self.fail("same view: %s delivered %s after %s in %s", member.name, label(message),
        last[message.sender] and label(last[message.sender]) or "nothing", stay.view.id)
    end
    last[message.sender], stay.set[message] = message, true
  end
end

local function check_same_set(self, stay, other)
  for _, message in ipairs(stay.log) do
    if not other.set[message] and is_for(message, other.member) then
      return self.fail("same set: %s delivered %s in %s, but %s did not", stay.member.name,
        label(message), stay.view.id, other.member.name)
    end
  end
end

local function check_same_order(self, stay, other)
  local index = 0
  for _, message in ipairs(stay.log) do
    if other.set[message] then
      repeat index = index + 1 until not other.log[index] or stay.set[other.log[index]]
      if other.log[index] ~= message then
        return self.fail("total order: %s and %s disagree on the position of %s in %s",
          stay.member.name, other.member.name, label(message), stay.view.id)
      end
    end
  end
end

-- Returns the view that followed a stay, "end" for a survivor's last one, or nil after a crash.
local function outcome(stay)
  return stay.next and stay.next.view or stay.member.is_survivor and "end" or nil
end

local function check_pair(self, stay, other)
  local together = stay == other
    or stay.previous ~= nil and other.previous ~= nil and stay.previous.view == other.previous.view
  if together ~= (stay.transitional[other.member.name] or false) then
    self.fail("transitional: %s at %s is wrong about %s", stay.view.id, stay.member.name,
      other.member.name)
  end
  if stay == other or not outcome(stay) then return end
  for _, message in ipairs(other.log) do
    if message.sender == stay.member and not stay.set[message] and message.loopback ~= false then
      return self.fail("same view: %s did not deliver its own %s", stay.member.name, label(message))
    end
  end
  if outcome(stay) ~= outcome(other) then return end
  check_same_set(self, stay, other)
  if stay.view.is_total then check_same_order(self, stay, other) end
end

local function check_survivors(self, view)
  local witness
  for _, stay in ipairs(view.stays) do witness = witness or stay.member.is_survivor and stay end
  for _, address in ipairs(witness and view.addresses or {}) do
    local member = self.members[address]
    if member and member.is_survivor and not view.stays[address] then
      self.fail("survivors: %s installed %s, but %s did not", witness.member.name, view.id,
        member.name)
    end
  end
end

--- Runs the final checks.
---@param alive string[] the addresses of the members that have neither crashed nor left
---@param is_connected boolean true if no live member can have been excluded
function Synchrony:verdict(alive, is_connected)
  for _, address in ipairs(alive) do
    local member = self.members[address] or {}
    member.is_survivor = true
    if member.views_in_flush then self.fail("liveness: %s is still blocked", member.name) end
  end
  for _, member in ipairs(self.members) do check_sends(self, member) end
  for _, view in ipairs(self.views) do
    for _, stay in ipairs(view.stays) do check_streams(self, stay) end
    for _, stay in ipairs(view.stays) do
      for _, other in ipairs(view.stays) do check_pair(self, stay, other) end
    end
    if is_connected then check_survivors(self, view) end
  end
end

return Synchrony
