-- Tracks the acknowledgements and the result of one synchronous send.

local C = require "neap.base.cdef"
local Handle = require "neap.channel.handle"
local errors = require "neap.base.errors"
local message = require "neap.runtime.message"
local quantity = require "neap.base.quantity"
local waits = require "neap.channel.waits"

--- The details of a finished synchronous send. All lists contain member names.
--- As the detail of a failure, it prints and concatenates as a sentence.
---@class neap.SendResult
---@field acked? string[] Targets that had acknowledged when the send ended, earliest first, even if
---  they have left since. Absent for flush_sent, and on a "raft" stack.
---@field left string[] Targets that left the view, or were cut off, after the call and before they
---  acknowledged. The targets include all members of `channel:view()` at the call, even if the
---  message had to wait and was sent in a later view.
---@field missing? string[] On failure: targets that have not acknowledged.
---@field failed? string[] Targets whose handler has raised an error for the message, or that have
---  discarded it, if any. They have not acknowledged, so they are also in `missing`.
---@field split? string[] Those in `left` that are in another partition, or have returned from one,
---  if any. They may have the message, but lack earlier ones.
---@field ignored_ack_on? string[] Targets that applied their own ack policy instead of the
---  requested one, if any: non-Neap members, and all targets of a multicast that may reach one.
---@field unknown? boolean On a "raft" stack, true if the entry may be committed, now or later.
---@field sent? boolean False if the send timed out while it waited for capacity or a leader.

local PendingSend = Handle.subclass()

-- Returns a copy of `list` without one occurrence of `name`, which several members may have.
local function without(list, name)
  local rest = {}
  for _, other in ipairs(list) do
    if other == name then name = nil else rest[#rest + 1] = other end
  end
  return rest
end

-- Returns the outcomes in `first`, followed by those in `second` that are about other members.
local function combine(first, second)
  local all, seen = {}, {}
  for _, list in ipairs { first, second } do
    for _, outcome in ipairs(list) do
      if not seen[outcome.address] then table.insert(all, outcome) end
      seen[outcome.address] = true
    end
  end
  return all
end

--- Converts the C list that says how a request, such as a synchronous send, ended at each member.
---@param list ffi.cdata* may be NULL
---@return table[] outcomes Each has the member's `name`, `address` and four flags: `left` (it
---  left before it acked), `split` (it is in another partition), `failed` (it has not handled the
---  message) and `ignored_ack_on` (its own configuration, not the sender, decided when it acked).
---@package
function PendingSend.read_outcomes(list)
  local outcomes = {}
  if list == nil then return outcomes end
  for index = 1, list.count do
    local outcome = list.entries[index - 1]
    outcomes[index] = {
      name = message.name(outcome.peer),
      address = message.address(outcome.peer),
      left = outcome.left,
      split = outcome.split,
      failed = outcome.failed,
      ignored_ack_on = outcome.ignored_ack_on,
    }
  end
  return outcomes
end

--- Creates the handle that tracks the acknowledgements of one synchronous send.
---@param sender table the channel's sender (send.lua)
---@param entry table the sender's record of the send
---@param sent_in integer identifies the message callback that made the send; 0 if none did
---@return neap.Handle handle
---@package
function PendingSend.new(sender, entry, sent_in)
  local world = sender.world
  return setmetatable({ world = world, channel = sender.channel, sender = sender, entry = entry,
    sent_in = sent_in, started_at = world:now(), missing = sender:targets(entry), acked = {},
    acked_names = not entry.flush and {} or nil, waiters = {}, result = nil,
    missing_addresses = nil, departures = nil }, PendingSend)
end

--- Returns the result of a send for which the stack has not reported one.
---@param missing string[] names of the targets that have not acknowledged
---@param departures table[] outcomes of those that have left
---@return neap.SendResult result
---@package
function PendingSend.interim_result(missing, departures)
  local result = { missing = missing, left = {} }
  for index, outcome in ipairs(departures) do
    result.left[index], result.missing = outcome.name, without(result.missing, outcome.name)
    if outcome.split then result.split = result.split or {} end
    if outcome.split then table.insert(result.split, outcome.name) end
  end
  return result
end

--- Returns the result so far, as the detail of a failure.
---@param text? string the cause, if it is not a missing confirmation
---@return neap.SendResult result
---@package
function PendingSend:progress(text)
  if self.sender.private.has_consensus then
    return errors.detail({ unknown = true, left = {} },
      text or "the entry is not confirmed; it may be committed, now or later")
  end
  local departures = {}
  for _, outcome in ipairs(self.sender:departures(self.entry)) do
    local has_acked = self.acked[outcome.name] or self.acked[outcome.address]
    if not has_acked then table.insert(departures, outcome) end
  end
  local result = PendingSend.interim_result(self.missing, departures)
  result.acked = self.acked_names and { unpack(self.acked_names) }
  return errors.detail(result, text)
end

--- Records an acknowledgement.
---@param ack ffi.cdata* the payload of an rsvp_ack event; borrowed
---@package
function PendingSend:on_ack(ack)
  local peer, name = ack.peer, message.name(ack.peer)
  local newest = C.neap_channel_find_member(self.sender.private.pointer, name)
  local key = (newest == nil or newest == peer) and name or message.address(peer)
  self.acked[key] = quantity.time(tonumber(ack.elapsed))
  if self.acked_names then table.insert(self.acked_names, name) end
  self.missing = without(self.missing, name)
end

--- Like Handle:finish, and counts the wait.
---@package
function PendingSend:finish(ok, result, detail)
  local entry = self.entry
  if not self.result and not entry.flush then
    -- A multicast that was not sent lists all members as missing.
    local has_names = type(detail) == "table" and (detail.sent ~= false or entry.to)
    local names = has_names and (detail.failed or detail.missing)
    waits.add(self.sender.private, C.NEAP_WAITS_SENDS, entry.started_at, not ok and result or nil,
      names and names[1] or nil)
  end
  Handle.finish(self, ok, result, detail)
end

-- Completes a proposal with the result of the consensus layer.
local function finish_proposal(self, done)
  if done.code < 0 then
    local unsent = done.withdrawn and errors.detail({ sent = false, left = {} },
      "the entry has gone to no leader, and is never committed")
    return self:finish(nil, errors.code_name(done.code), unsent or self:progress())
  end
  self.missing = {}
  self:finish(true, quantity.exact(done.index))
end

--- Completes the send with the stack's result. Members that left do not count as missing.
---@param done ffi.cdata* the payload of an rsvp_done event; borrowed
---@package
function PendingSend:on_rsvp_done(done)
  if self.sender.private.has_consensus then return finish_proposal(self, done) end
  local code, outcomes = done.code, PendingSend.read_outcomes(done.members)
  if self.departures[1] then outcomes = combine(self.departures, outcomes) end
  if code >= 0 and not outcomes[1] then
    self.missing = {}
    return self:finish(true, { acked = self.acked_names, left = {} })
  end
  local result = { acked = self.acked_names, left = {}, split = {}, ignored_ack_on = {},
    failed = {}, missing = {} }
  self.missing_addresses = {} -- for `why`
  for _, outcome in ipairs(outcomes) do
    if outcome.ignored_ack_on then
      table.insert(result.ignored_ack_on, outcome.name)
    elseif outcome.left or outcome.split then
      table.insert(result.left, outcome.name)
    else
      table.insert(result.missing, outcome.name)
      table.insert(self.missing_addresses, outcome.address)
    end
    if outcome.split then table.insert(result.split, outcome.name) end
    if outcome.failed then table.insert(result.failed, outcome.name) end
  end
  self.missing = code < 0 and result.missing or {}
  if #result.split == 0 then result.split = nil end
  if #result.failed == 0 then result.failed = nil end
  if #result.ignored_ack_on == 0 then result.ignored_ack_on = nil end
  if code >= 0 then
    result.missing = nil
    return self:finish(true, result)
  end
  local text = errors.code_name(code)
  local is_unsupported = text == "refused" and self.entry.flush
  local has_left = result.left[1] and not result.missing[1]
  local cause = has_left and table.concat(result.left, ", ") .. " left without confirming"
  if code == C.NEAP_TOO_FEW then
    local needed = self.entry.wait_for and "wait_for is " .. self.entry.wait_for
    cause = ("%s, but only %d can acknowledge%s"):format(needed or "more acks are needed",
      #result.acked + #result.missing, cause and "; " .. cause or "")
  elseif code == C.NEAP_RAISED and result.failed then
    cause = ("the handler has raised an error, or the message was discarded, at %s"):format(
      table.concat(result.failed, ", "))
  end
  errors.detail(result, cause)
  self:finish(nil, text,
    is_unsupported and "flush_sent cannot ask a JGroups member for a confirmation" or result)
end

--- Returns why waiting for the send would deadlock, or nil.
---@package
function PendingSend:refusal(limit)
  return self.sender:deadlock_reason(self.entry, self.sent_in, limit)
end

function PendingSend:__tostring()
  return ("send: %s, missing %s"):format(self.result and "done" or "pending",
    #self.missing > 0 and table.concat(self.missing, " ") or "none")
end

return PendingSend
