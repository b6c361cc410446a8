-- Finds the reliable messages of a scenario that have not reached the application.
--
-- A checker sees a loss only as a gap, and only at its own position in the stack. This observer
-- compares what `send` has accepted with what the handlers receive, so it also notices a layer that
-- stops delivering. A message is identified by its sender and body.
--
-- A message is due at another member if the two had the same view when it was sent, and both stacks
-- provide reliability. It stops being due if either member closes or installs a view without the
-- other, or one that reunites them. No multicast is due at a member that has installed a state,
-- which may take its place.

local C = require "neap.base.cdef"
local argument = require "neap.base.argument"
local introspect = require "neap.runtime.introspect"
local keys = require "neap.base.keys"
local sends = require "neap.scenario.sends"
local wire_format = require "neap.wire.format"

local Deliveries = {}
Deliveries.__index = Deliveries

local GUARANTEES = { multicast = "mcast_reliable", unicast = "ucast_reliable" }

--- Creates a scenario.Observer for one run.
function Deliveries.new()
  -- `members` has the newest record for each name. A record's `due` lists, for each key, the
  -- messages that the member has yet to receive. `messages` has those of all members, oldest first.
  -- Once the caller sets `ignores_sends`, no further messages become due.
  return setmetatable({ members = {}, messages = {} }, Deliveries)
end

local function key_of(from, kind, body) return from .. kind .. (body or "") end

local function provides(channel, guarantee)
  local layer = introspect.transport(channel)
  return layer ~= nil and C.neap_stack_provides(layer.stack, guarantee)
end

local function is_reliable(channel, kind) return provides(channel, GUARANTEES[kind]) end

local function view_id(channel)
  local view = channel:is_open() and channel:view()
  return view and view.id
end

-- Records a message that is about to be sent. Returns one entry for each receiver.
local function expect(self, sender, body, to)
  local kind, view, entries = to and "unicast" or "multicast", view_id(sender), {}
  if self.ignores_sends or not view or not is_reliable(sender, kind) then return entries end
  local key = key_of(sender.address, kind, body)
  for _, name in ipairs(keys.sorted(self.members)) do
    local member = self.members[name]
    local receiver = member.channel
    local is_addressed = not to or to == name or to == receiver or to == receiver.address
    if is_addressed and receiver ~= sender and view_id(receiver) == view
      and is_reliable(receiver, kind) then
      local entry = { sender = sender, receiver = receiver, kind = kind, body = body,
        from = sender.address, to = receiver.address }
      member.due[key] = member.due[key] or {}
      table.insert(member.due[key], entry)
      table.insert(self.messages, entry)
      table.insert(entries, entry)
    end
  end
  return entries
end

--- Starts observing the sends of a channel that has just been opened.
function Deliveries:on_join(channel)
  self.members[channel.name] = { channel = channel, due = {} }
  sends.observe(channel, function(body, options, is_table)
    if options.reliable == false then return nil end
    local entries = expect(self, channel, body, options.to)
    for _, entry in ipairs(entries) do entry.is_table = is_table end
    return function(ok)
      for _, entry in ipairs(entries) do
        entry.is_accepted, entry.is_settled = ok, entry.is_settled or not ok
      end
    end
  end)
end

--- Settles the oldest matching message that is due at the member `name`.
function Deliveries:on_delivery(name, msg)
  local member, kind = self.members[name], msg.to_address and "unicast" or "multicast"
  local due = member and member.due[key_of(msg.from_address, kind, msg.body)] or {}
  while due[1] do
    local entry = table.remove(due, 1)
    if not entry.is_settled then
      entry.is_settled = true
      return
    end
  end
end

--- Settles the messages between the member `name` and those from which it has been separated.
function Deliveries:on_view(name, view)
  local part_of, remaining = keys.set(view.addresses), {}
  for _, part in ipairs(view.parts or {}) do
    for _, address in ipairs(part.addresses) do part_of[address] = part end
  end
  for _, entry in ipairs(self.messages) do
    local is_separated = part_of[entry.from] ~= part_of[entry.to]
    if is_separated and (entry.sender.name == name or entry.receiver.name == name) then
      entry.is_settled = true
    end
    if not entry.is_settled then table.insert(remaining, entry) end
  end
  self.messages = remaining
end

-- Tests whether a channel is in a group, and takes messages rather than a state.
local function is_receiving(channel, kind)
  if not view_id(channel) then return false end
  local layer = keys.set(channel.stack:layers()).state_transfer and channel.stack.state_transfer
  local has_state = introspect.handler(channel, "state")
    and (provides(channel, "state") or provides(channel, "consensus"))
    and (not layer or layer.states_received > 0)
  return (kind == "unicast" or not has_state)
    and (introspect.handler(channel, "message") or introspect.handler(channel, "batch"))
end

--- Describes the oldest message that is still due, if any.
---@return string? kind "multicast" or "unicast"
---@return string? text
function Deliveries:first_missing()
  for _, entry in ipairs(self.messages) do
    if entry.is_accepted and not entry.is_settled and view_id(entry.sender)
      and is_receiving(entry.receiver, entry.kind) then
      return entry.kind, ("%s has not received %s's %s %s, although the stack provides %s"):format(
        entry.receiver.name, entry.sender.name, entry.kind,
        entry.is_table and wire_format.table_body(entry.body) or argument.describe(entry.body),
        GUARANTEES[entry.kind])
    end
  end
end

return Deliveries
