-- Checks that the success of a synchronous send or of flush_sent is true.
--
-- Every addressed member has the message, or a state that contains it, or is listed in `left`.
-- For the level "delivery", the callbacks show this at the moment of success. At the lower levels
-- the message may still be inside the stack, where check_rsvp looks for it at that moment. This
-- module then requires that it reaches the application in the end.

local keys = require "neap.base.keys"

local Confirmations = {}
Confirmations.__index = Confirmations

--- Creates the checker of a scenario.
function Confirmations.new(scenario)
  return setmetatable({ scenario = scenario, oracle = scenario.oracle,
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

--- Checks a success. Yields.
---@param sender string
---@param entry table the confirmed message, from Oracle:on_send
---@param view neap.View the sender's view at the call
---@param level "reception"|"completion"|"delivery"
---@param result neap.SendResult
function Confirmations:check(sender, entry, view, level, result)
  local oracle, left, departed = self.oracle, { unpack(result.left) }, {}
  for index, address in ipairs(view.addresses) do
    if is_addressed(entry, address) and not oracle:delivered(entry, address) then
      local target = { entry = entry, address = address, level = level, view = view,
        name = self.scenario.name_of[address] or view.members[index] }
      if take(left, target) then
        table.insert(departed, target)
      elseif level == "delivery" then
        report(self, target, "has not delivered it")
      else
        table.insert(self.undelivered, target)
      end
    end
  end
  for _, target in ipairs(level == "delivery" and departed or {}) do
    check_departure(self, sender, target, result)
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
