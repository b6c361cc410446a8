-- Matches the deliveries of a run with the sends of the application, for meter.lua.
--
-- A delivery is matched by the id that the simulator carries beside the message
-- (csrc/core/send_ids.h). If a layer has rebuilt the message from its body, as raft does, there is
-- no id. The match is then a guess: the oldest pending message with the same sender and body.

local C = require "neap.base.cdef"
local message = require "neap.runtime.message"

local REWRITTEN = C.NEAP_SEND_ID_REWRITTEN --[[@as integer]]

--- One send of the application. The caller may add fields.
---@class scenario.Send
---@field to? string the name or address of the destination
---@field pending table<table, boolean> For each receiver, true until the delivery, and false if
---  that delivery was guessed.
---@field same_body? table the sends that have the same sender, kind and body

---@class scenario.Matcher
---@field private by_id table<integer, scenario.Send>
---@field private by_body table<string, table<string, table>>
local Matcher = {}
Matcher.__index = Matcher

--- Creates a matcher for one run.
---@return scenario.Matcher
function Matcher.new() return setmetatable({ by_id = {}, by_body = {} }, Matcher) end

-- Returns the list of the sends with this sender, kind and body, oldest first. Its `unsent` has
-- those that the stack has yet to accept. By receiver, `skipped` counts the first, which are done.
local function equal_sends(self, from, is_unicast, body)
  local stream = from .. (is_unicast and ">" or "*")
  self.by_body[stream] = self.by_body[stream] or {}
  local lists = self.by_body[stream]
  lists[body] = lists[body] or { unsent = {}, skipped = {} }
  return lists[body]
end

--- Records a send that begins now.
---@param send scenario.Send
---@param from string the sender's address
---@param body string
function Matcher:add(send, from, body)
  send.same_body = equal_sends(self, from, send.to, body)
  table.insert(send.same_body, send)
  table.insert(send.same_body.unsent, send)
end

--- Gives an id to the send that a stack has just accepted. The sends to one destination are
--- accepted in the order in which they began.
---@param id integer
---@param from string the sender's address
---@param to ffi.cdata*? the destination, a struct neap_peer
---@param body string
function Matcher:accept(id, from, to, body)
  local unsent = equal_sends(self, from, to, body).unsent
  for index, send in ipairs(unsent) do
    if not to or send.to == message.name(to) or send.to == message.address(to) then
      self.by_id[id] = table.remove(unsent, index)
      return
    end
  end
end

--- Forgets a send that has failed.
---@param send scenario.Send
function Matcher.withdraw(send)
  send.pending = {}
  for index, other in ipairs(send.same_body.unsent) do
    if other == send then table.remove(send.same_body.unsent, index) end
  end
end

local function guess(same_body, receiver)
  for index = (same_body.skipped[receiver] or 0) + 1, #same_body do
    same_body.skipped[receiver] = index
    if same_body[index].pending[receiver] then
      same_body[index].pending[receiver] = false
      return same_body[index]
    end
  end
end

--- Finds the send of a message that has been delivered.
---@param receiver table a key of `pending`
---@param msg table the message object
---@return scenario.Send? send nil if it is unknown
---@return boolean was_pending false for a duplicate, and if the message was not owed to `receiver`
function Matcher:match(receiver, msg)
  local same_body = equal_sends(self, msg.from_address, msg.to_address, msg.body or "")
  local rewritten = bit.band(msg.m.send_id, REWRITTEN)
  local send = self.by_id[msg.m.send_id - rewritten]
  if send and send.same_body == same_body then
    local state = send.pending[receiver]
    send.pending[receiver] = nil
    -- If a guess took this send earlier, it was wrong: guess again, for the send that it missed.
    if state or state == nil and rewritten == 0 then return send, state == true end
  end
  send = guess(same_body, receiver)
  return send, send ~= nil
end

return Matcher
