-- Counts the latencies of a whole simulated run, from the moment at which the sender's stack
-- accepts a message until another member delivers it.
--
-- As in scenario/meter.lua, a delivery is matched by the id that the simulator carries beside the
-- message (csrc/core/send_ids.h). A message that a layer has rebuilt, as raft does, has no id and
-- is not measured. Latencies are rounded to the three digits that a page shows, which bounds the
-- number of distinct values.

local C = require "neap.base.cdef"
local ffi = require "ffi"
local keys = require "neap.base.keys"

---@class report.Latencies
---@field private world SimWorld
---@field private sends ffi.cdata* the latest sends, in a ring by id
---@field private counts table<table, table<number, integer>> by member and latency
---@field private unmeasured integer
local Latencies = {}
Latencies.__index = Latencies

local MAX_SENDS = 2 ^ 17 -- A message that is overtaken by more is not measured.
local SENDS = ffi.typeof "struct { double time; uint32_t id, member; }[?]"

--- Starts measuring. Members are identified by the collector's records.
---@param world SimWorld
---@return report.Latencies
function Latencies.new(world)
  C.neap_send_ids_start(world.pointer)
  return setmetatable({ world = world, sends = SENDS(MAX_SENDS), counts = {}, unmeasured = 0 },
    Latencies)
end

--- Notes the message that the stack of `member` has just accepted.
---@param member table
function Latencies:on_send(member)
  local world = self.world.pointer --[[@as table]]
  local id = bit.rshift(world.send_ids.last_id, 1) -- Bit 0 is a flag.
  local send = self.sends[id % MAX_SENDS]
  send.time, send.id, send.member = self.world:now(), id, member.index
end

--- Counts a delivery at `member`, unless that has sent the message.
---@param member table
---@param m table a borrowed struct neap_msg pointer
function Latencies:on_deliver(member, m)
  local id = bit.rshift(m.send_id, 1)
  local send = self.sends[id % MAX_SENDS]
  if id == 0 or send.id ~= id then
    self.unmeasured = self.unmeasured + 1
  elseif send.member ~= member.index then
    local latency = tonumber(("%.3g"):format(self.world:now() - send.time)) --[[@as number]]
    local counts = self.counts[member] or {}
    self.counts[member], counts[latency] = counts, (counts[latency] or 0) + 1
  end
end

--- Returns the percentiles of some members' deliveries, by the nearest-rank method.
---@param members table[]
---@return { p50: number, p99: number, count: integer, unmeasured: integer }? figures nil without
---  any latency. `unmeasured` is for all members.
function Latencies:figures(members)
  local counts, total = {}, 0
  for _, member in ipairs(members) do
    for latency, count in keys.each(self.counts[member] or {}) do -- any order: sums
      counts[latency], total = (counts[latency] or 0) + count, total + count
    end
  end
  local figures, rank = { count = total, unmeasured = self.unmeasured }, 0
  for _, latency in ipairs(keys.sorted(counts)) do
    rank = rank + counts[latency]
    if 2 * rank >= total then figures.p50 = figures.p50 or latency end
    if 100 * rank >= 99 * total then figures.p99 = figures.p99 or latency end
  end
  return total > 0 and figures or nil
end

return Latencies
