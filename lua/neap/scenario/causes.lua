-- Describes what a Lua layer is about to handle, for the rows of a timeline (states.lua).
--
-- A layer cannot tell a copy from its original, and never sees a lost message. Both are found
-- afterwards in the packet log.

local Timers = require "neap.layer.timer"
local dissect = require "neap.wire.dissect"
local ffi = require "ffi"
local format = require "neap.base.format"
local header = require "neap.layer.header"
local wire_format = require "neap.wire.format"

local causes = {}

--- The ranks of rows, for a timeline that is too long: first a fault, a message that a rule has
--- hit or a delivery, then the change of a gauge, then any other change, and last other losses.
causes.DECISIVE, causes.GAUGE, causes.OTHER, causes.LOSS = 1, 2, 3, 4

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
  local body = wire_format.table_body(item.body)
    or ('"%s"'):format(format.printable(item.body or "", MAX_BODY_BYTES))
  if instance.direction < 0 then return "is asked to send " .. body end
  local layer, from = instance.c.layer, names[item.from] or item.from
  local hdr = header.find(instance.header, layer, item.m)
  if not hdr then return ("gets %s from %s"):format(body, from) end
  local decoded = dissect.header(hdr.declaration, ffi.cast("char *", item.m) + layer.at[hdr.index])
  return "gets " .. message_text(names, decoded, from)
end

--- Reads the packet log, for the messages with a header of the given layers.
---@param sim neap.Sim
---@param is_watched table<string, true> by the name of a layer
---@param names table<string, string> the members' names by address
---@return table<string, boolean[]> arrivals For each key "TIME MEMBER CAUSE", a list with one
---  boolean per arrival, true for a copy.
---@return table[] losses Rows of a timeline. Consecutive losses of one kind on one link give one.
function causes.read_log(sim, is_watched, names)
  local arrivals, losses, last_fates = {}, {}, {}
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
  for _, packet in ipairs(next(is_watched) and sim:log() or {}) do
    for _, message in ipairs(packet.to and packet.messages or {}) do
      for _, hdr in ipairs(message.headers) do
        if is_watched[hdr.name] then add(packet, hdr) end
      end
    end
  end
  return arrivals, losses
end

return causes
