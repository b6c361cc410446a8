-- Describes the causes of a Lua layer's changes of state, such as "timer 'retry' fires". The report
-- of a failed scenario shows them in its timeline (states.lua).
--
-- The layer cannot tell a duplicated message from its original, and never sees a lost one.
-- causes.read_log therefore finds duplicates and losses afterwards, in the packet log.

local Timers = require "neap.layer.timer"
local dissect = require "neap.wire.dissect"
local ffi = require "ffi"
local format = require "neap.base.format"
local header = require "neap.layer.header"
local wire_format = require "neap.wire.format"

local causes = {}

--- If a timeline is too long to print, rows with a lower rank are kept first (explain.lua):
---   DECISIVE  a fault, a duplicate, a message from before its sender's restart, a message that a
---             fault rule has dropped, or a delivery
---   GAUGE     a change of a gauge
---   OTHER     any other change of a layer's state
---   LOSS      any other lost message
---   FINAL     a request that a workload makes after the schedule
causes.DECISIVE, causes.GAUGE, causes.OTHER, causes.LOSS, causes.FINAL = 1, 2, 3, 4, 5

local MAX_HEADER_BYTES, MAX_BODY_BYTES = 100, 30

local function message_text(names, hdr, from)
  local text = wire_format.layer_message(names, hdr)
  return ("%s from %s"):format(format.printable(text, MAX_HEADER_BYTES), from)
end

--- Describes a timer that fires, or a message of the current batch.
---@param instance LayerInstance
---@param item neap.LayerTimer|neap.Message
---@param names table<string, string> the members' names by address
---@return string text
function causes.describe(instance, item, names)
  if Timers.is_timer(item) then return ("timer '%s' fires"):format(Timers.name(item)) end
  local body = wire_format.table_body(item.body, item.literal)
    or ('"%s"'):format(format.printable(item.body or "", MAX_BODY_BYTES))
  if instance.direction < 0 then return "is asked to send " .. body end
  local layer, from = instance.c.layer, names[item.from] or item.from
  local hdr = header.find(instance.header, layer, item.m)
  if not hdr then return ("gets %s from %s"):format(body, from) end
  local decoded = dissect.header(hdr.declaration, ffi.cast("char *", item.m) + layer.at[hdr.index])
  return "gets " .. message_text(names, decoded, from)
end

--- Says that a message is from before a restart of its sender, which has a new address since.
---@param item neap.LayerTimer|neap.Message
---@param names table<string, string> the members' names by address
---@param members table<string, { addresses: string[] }> by name; the present address is the last
---@return string|nil note nil for any other message, and for a timer
function causes.restart_note(item, names, members)
  local address = not Timers.is_timer(item) and item.m.from ~= nil and item.from_address
  local name = names[address]
  local addresses = name and members[name].addresses or {}
  for index = 1, #addresses - 1 do
    if addresses[index] == address then
      local count = #addresses - index
      return ("sent before %s's %s"):format(name,
        count == 1 and "restart" or ("last %d restarts"):format(count))
    end
  end
end

-- Manual mode holds each packet until a step delivers it, so a reliable layer below gets no ack and
-- retransmits. Steps can deliver only the first packet with each seqno (sim/manual.lua). The log
-- has the others as "not delivered", although the receiver has not missed a message.
local function is_held_retransmission(seen, packet, message, hdr)
  local reliable = message.unicast or message.nakack
  if not (reliable and reliable.seqno) then return false end
  local key = ("%s %s %s %s %s %s")
    :format(hdr.name, message.src, packet.to, message.dest, reliable.conn_id, reliable.seqno)
  local was_seen = seen[key]
  seen[key] = true
  return was_seen and packet.lost == "not delivered"
end

--- Finds the arrivals and losses of messages that have a header of a watched layer.
---@param sim neap.Sim
---@param is_watched table<string, true> by the name of a layer
---@param names table<string, string> the members' names by address
---@return table<string, boolean[]> arrivals The keys are "TIME MEMBER CAUSE", where CAUSE is as
---  from causes.describe. Each list has one boolean per arrival: originals first, as false, and
---  then duplicates, as true.
---@return table[] losses Rows of a timeline. If a link loses one kind of message several times in a
---  row for the same reason, only the first loss gets a row, unless a fault rule is the reason.
function causes.read_log(sim, is_watched, names)
  local arrivals, losses, last_fates, seen = {}, {}, {}, {}
  local function add(packet, hdr)
    local text = message_text(names, hdr, packet.from)
    local flow = table.concat({ packet.from, packet.to, hdr.name, hdr.label }, " ")
    local is_by_rule = packet.lost == "dropped by a rule"
    if not packet.lost then
      local key = ("%d %s gets %s"):format(packet.arrives, packet.to, text)
      arrivals[key] = arrivals[key] or {}
      table.insert(arrivals[key], packet.duplicate and #arrivals[key] + 1 or 1, packet.duplicate)
    elseif is_by_rule or last_fates[flow] ~= packet.lost then
      table.insert(losses, { time = packet.sent, kind = "misses", members = { packet.to },
        text = ("%s (%s)"):format(text, packet.lost),
        rank = is_by_rule and causes.DECISIVE or causes.LOSS })
    end
    last_fates[flow] = packet.lost
  end
  local function add_messages(packet)
    for _, message in ipairs(packet.to and packet.messages or {}) do
      for _, hdr in ipairs(message.headers) do
        if is_watched[hdr.name] and not is_held_retransmission(seen, packet, message, hdr) then
          add(packet, hdr)
        end
      end
    end
  end
  for _, packet in ipairs(next(is_watched) and sim:log() or {}) do
    if packet.removed then add_messages(packet.removed) end
    add_messages(packet)
  end
  return arrivals, losses
end

return causes
