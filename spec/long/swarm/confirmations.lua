-- Checks that the success of a synchronous send or of flush_sent is true.
--
-- Every addressed member has the message, or a state that contains it, or is listed in `left`.
-- For the level "delivery", the callbacks show this at the moment of success. At the lower levels
-- the message may still be inside the stack, where check_rsvp looks for it at that moment. This
-- module then requires that it reaches the application in the end.
--
-- A multicast that does not wait for all makes that promise only for the members in `acked`, of
-- which there must be enough.
--
-- A send that waits for delivery lists a member as `failed` only if its callback has raised an
-- error for the message, and then not as `acked`.

local keys = require "neap.base.keys"

local Confirmations = {}
Confirmations.__index = Confirmations

--- Creates the checker of a scenario.
function Confirmations.new(scenario)
  return setmetatable({ scenario = scenario, oracle = scenario.oracle,
    raised = {}, -- by member name and body
    undelivered = {} }, Confirmations) -- Confirmed at a lower level than "delivery".
end

local function is_addressed(entry, address)
  local stream = entry.stream
  if address == stream.from and entry.loopback == false then return false end
  if entry.view and not entry.view.set[address] then return false end
  return not stream.to or stream.to == address
end

-- Removes one mention of a target from a list of names, which its other incarnations may share.
local function take(names, target)
  for index, name in ipairs(names) do
    if name == target.name or name == target.address then return table.remove(names, index) end
  end
end

local function report(self, target, problem)
  local entry = target.entry
  local text = ("rsvp: %s of %q was confirmed in %s, but %s %s"):format(target.level,
    entry.body:sub(1, 24), target.view.id, target.name, problem)
  self.scenario:log("%s", text)
  self.oracle:fail("%s", text)
end

-- Checks that a live member in `result.left` has left the sender's view or was split off. Yields.
local function check_departure(self, sender, target, result)
  local scenario, is_split = self.scenario, keys.set(result.split or {})[target.name]
  if not scenario:is_alive(sender) or not scenario:is_alive(target.name) then return end
  if scenario.channels[target.name].address ~= target.address then return end
  if not scenario:await_views(sender) then return end
  if is_split and not scenario:await_views(target.name) then return end
  if self.oracle:always_in_view(target.entry, target.address)
    and not (is_split and self.oracle:was_split(target.entry, target.address)) then
    report(self, target, "is listed in `left` without having left")
  end
end

-- Returns the least and the most acks that a multicast can need. A majority depends on the view in
-- which it was sent, which is the one of the call or a later one. Yields.
local function acks_needed(self, sender, entry, view, wait_for)
  if wait_for ~= "majority" then return wait_for, wait_for end
  if not self.scenario:await_views(sender) then return 1, math.huge end
  local smallest, largest = #view.addresses, #view.addresses
  for _, later in ipairs(self.oracle.members[entry.stream.from].views) do
    if later.number >= view.number then
      smallest, largest = math.min(smallest, #later.addresses), math.max(largest, #later.addresses)
    end
  end
  return math.floor(smallest / 2) + 1, math.floor(largest / 2) + 1
end

-- Returns true if `acked` lists the target, and cannot mean another incarnation by that name.
local function has_acked(self, acked, target)
  for address, name in pairs(self.scenario.name_of) do -- In any order.
    if name == target.name and address ~= target.address then return acked[target.address] end
  end
  return acked[target.name] or acked[target.address]
end

--- Checks that a multicast that has failed with "too few" could not have got its acks. Yields.
function Confirmations:check_too_few(sender, entry, view, result, wait_for)
  local possible = #result.acked + #result.missing
  if wait_for == "all" or possible >= select(2, acks_needed(self, sender, entry, view, wait_for))
  then
    self.oracle:fail("rsvp: a send of %s with wait_for = %s failed although %d could ack", sender,
      wait_for, possible)
  end
end

--- Notes that a callback raises an error for a list of messages.
function Confirmations:on_raised(name, messages)
  for _, message in ipairs(messages) do
    if not message.replayed then self.raised[name .. " " .. (message.body or "")] = true end
  end
end

--- Checks the lists `failed` and `acked` of a success, or of a failure with "error".
---@param option true|string the option `rsvp`
---@param level string the earliest point at which the receivers can have acked
function Confirmations:check_handlers(entry, option, level, ok, result)
  local body, may_fail = entry.body:sub(1, 24), option == true or option == "delivery"
  if not (ok or result.failed) then self.oracle:fail("rsvp: %q failed at no member", body) end
  for _, name in ipairs(result.failed or {}) do
    if not (may_fail and self.raised[name .. " " .. entry.body]) then
      self.oracle:fail("rsvp: %s of %q failed without an error at %s", level, body, name)
    end
  end
  local is_unique = entry.body:find "#" -- A short body has only a part of its number.
  for _, name in ipairs(level == "delivery" and is_unique and result.acked or {}) do
    if self.raised[name .. " " .. entry.body] then
      self.oracle:fail("rsvp: %s confirmed %q although its callback raised an error", name, body)
    end
  end
end

--- Checks a success. Yields.
---@param sender string
---@param entry table the confirmed message, from Oracle:on_send
---@param view neap.View the sender's view at the call
---@param level "reception"|"completion"|"delivery"
---@param result neap.SendResult
---@param wait_for? "all"|"majority"|integer by default "all"
function Confirmations:check(sender, entry, view, level, result, wait_for)
  local acked = (wait_for or "all") ~= "all" and keys.set(result.acked)
  local oracle, left, departed = self.oracle, { unpack(result.left) }, {}
  for index, address in ipairs(view.addresses) do
    if is_addressed(entry, address) and not oracle:delivered(entry, address) then
      local target = { entry = entry, address = address, level = level, view = view,
        name = self.scenario.name_of[address] or view.members[index] }
      if take(left, target) then
        table.insert(departed, target)
      elseif not acked or has_acked(self, acked, target) then
        if level == "delivery" then
          report(self, target, "has not delivered it")
        else
          table.insert(self.undelivered, target)
        end
      end
    end
  end
  for _, target in ipairs(level == "delivery" and departed or {}) do
    check_departure(self, sender, target, result)
  end
  if acked and #result.acked < acks_needed(self, sender, entry, view, wait_for) then
    oracle:fail("rsvp: a send of %s with wait_for = %s succeeded with %d acks", sender, wait_for,
      #result.acked)
  end
end

-- Returns true if a stack may have had to discard a message that it held: the member has ended, or
-- has lost contact with the sender before the message could be delivered in order.
local function may_have_discarded(oracle, target)
  local entry, member = target.entry, oracle.members[target.address]
  if not member or member.gone then return true end
  return oracle.members[entry.stream.from].gone or entry.index <= (entry.stream.lost_at or 0)
    or not oracle:always_in_view(entry, target.address) or oracle:was_split(entry, target.address)
end

--- Runs the final check.
function Confirmations:check_end()
  for _, target in ipairs(self.undelivered) do
    if not self.oracle:delivered(target.entry, target.address)
      and not may_have_discarded(self.oracle, target) then
      report(self, target, "has never delivered it")
    end
  end
end

return Confirmations
