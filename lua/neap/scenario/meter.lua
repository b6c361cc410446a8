-- Measures the latency, traffic and retained memory of one run of a scenario.
--
-- The measured period starts with the schedule, after the group has formed. It ends when the
-- schedule is over, the measured messages have been delivered and the schedule's synchronous sends
-- have returned, or when the drain time has passed.
--
-- A message is measured if its send began during the schedule, or in the handler of a measured
-- message. Only the first kind can count as undelivered, because replies may never end. Any other
-- message is only traffic: it counts as sent, like its packets, if that happens within the period.
--
-- Latency runs from the application's call of `send`, so it includes the wait for backpressure.
-- matcher.lua finds the send of each delivery.
--
-- Attributes are read after every simulation step instead of being sampled. Peaks and means are
-- therefore exact, and the counts of a member that crashes are kept.
--
-- Invariant: the meter only observes, so it does not change the run.

local C = require "neap.base.cdef"
local Matcher = require "neap.scenario.matcher"
local ffi = require "ffi"
local introspect = require "neap.runtime.introspect"
local keys = require "neap.base.keys"
local meaning = require "neap.runtime.meaning"
local sends = require "neap.scenario.sends"

local Meter = {}
Meter.__index = Meter

-- The codes with which a synchronous send can fail after its message has been sent.
local LATE_FAILURES = { timeout = true, ["too few"] = true, ["no answer"] = true, reset = true }
local SUM_AT = ffi.offsetof("struct neap_histogram", "sum")
local COUNT_AT = ffi.offsetof("struct neap_histogram", "count")

local ZERO_BY_DEFAULT = { __index = function() return 0 end }
local UINT64, BYTES = ffi.typeof "const uint64_t *", ffi.typeof "const char *"

--- Creates a meter, which is a scenario.Observer for one run.
---@param counters string[] further counters to total, as "layer.attribute"
function Meter.new(counters)
  return setmetatable({
    counters = keys.set(counters),
    members = {}, latest = {}, -- records of all channels; the newest record by member name
    totals = setmetatable({}, ZERO_BY_DEFAULT),
    matcher = Matcher.new(),
    awaited = 0, -- missing deliveries of measured messages
    pending = 0, -- those of them whose send began during the schedule
    synchronous = {}, -- the synchronous sends of the schedule that may not have returned
    -- By coroutine, a function that tests whether it is still handling a measured message.
    handlers = {},
    latencies = {}, sent = 0, payload = 0, failed_sends = 0,
    retained = 0, retained_peak = 0, retained_integral = 0,
  }, Meter)
end

-- ---- Attributes ---------------------------------------------------------------------------------

-- Lists the offsets of the attributes to read from a layer. Reading them through runtime/attribute
-- would convert each value at every simulation step, which is too slow.
local function new_source(meter, layer_name, class)
  local source = { class = class }
  local function add(at, total)
    if total then table.insert(source, { at = at, total = total, last = 0 }) end
  end
  for _, each in ipairs((meaning.attributes(class))) do
    local path, attr = layer_name .. "." .. each.name, each.attr
    add(attr.at, not attr.is_histogram and each.adds_to)
    add(attr.at + SUM_AT, each.adds_to == "repair_time" and "repair_time")
    add(attr.at + COUNT_AT, each.adds_to == "repair_time" and "repairs")
    add(attr.at, meter.counters[path] and attr.kind ~= C.NEAP_PARAM and attr.type == C.NEAP_NUMBER
      and path)
  end
  return source
end

-- Likewise for the waits of synchronous sends, which the channel times from the call of `send`.
local function new_wait_source()
  local source = {}
  for index, total in ipairs { "rsvp_time", "rsvps" } do
    source[index] = { at = ffi.offsetof("struct neap_sampled_totals", total), total = total,
      last = 0 }
  end
  return source
end

-- Adds the increase of a layer's counters to `totals`. Returns the bytes that it retains.
local function read_layer(layer, source, totals)
  local retained = 0
  for _, attr in ipairs(source) do
    local value = tonumber(ffi.cast(UINT64, ffi.cast(BYTES, layer) + attr.at)[0])
    if attr.total == "retained_bytes" then
      retained = retained + value
    elseif value ~= attr.last then
      -- A counter that has decreased has started again from 0, as it does when a member rejoins.
      if value < attr.last then attr.last = 0 end
      totals[attr.total], attr.last = totals[attr.total] + value - attr.last, value
    end
  end
  return retained
end

-- Reads the layers that a member has now, because a schedule can insert, replace and remove them.
-- Returns the bytes that the member retains.
local function read_member(meter, member)
  local retained = 0
  for _, layer in ipairs(introspect.layers(member.channel)) do
    local name = ffi.string(layer.name)
    local source = member.sources[name]
    if not source or source.class ~= layer.class then
      source = new_source(meter, name, layer.class)
      member.sources[name] = source
    end
    retained = retained + read_layer(layer, source, meter.totals)
  end
  return retained
end

-- ---- Messages -----------------------------------------------------------------------------------

local function is_addressed(member, to)
  return to == member.channel or to == member.channel.name or to == member.channel.address
end

-- In the measured period, a multicast is owed to the initial members, even across a partition.
-- Otherwise it is owed to a member that the sender has in its view, if the stack has views.
local function is_receiver(meter, member, sender, to)
  if member == sender or member.is_closed then return false end
  if to ~= nil then return is_addressed(member, to) end
  local ignores_view = meter.start or not introspect.has_membership(sender.channel)
  local view = not (ignores_view and member.is_initial and sender.is_initial)
    and sender.channel:view()
  return not view or keys.set(view.addresses)[member.channel.address] ~= nil
end

-- Adds `count` to the deliveries of `send` that a member is missing.
local function add_pending(meter, member, send, count)
  if not send.is_measured or member.is_closed then return end
  member.awaited, meter.awaited = member.awaited + count, meter.awaited + count
  if not send.is_scheduled then return end
  member.pending, meter.pending = member.pending + count, meter.pending + count
end

-- Records that a send starts now, and returns its scenario.Send.
local function begin_send(meter, sender, body, options)
  local to, now = options.to, meter.world:now()
  local is_scheduled = meter.is_running and now <= meter.schedule_end
  local is_handling = meter.is_running and meter.handlers[coroutine.running() or false]
  local send = { time = now, sender = sender, pending = {},
    to = type(to) == "table" and to.address or to,
    is_scheduled = is_scheduled, is_measured = is_scheduled or is_handling and is_handling() }
  for _, member in ipairs(meter.members) do
    if is_receiver(meter, member, sender, to) then
      send.pending[member] = true
      add_pending(meter, member, send, 1)
    end
  end
  meter.matcher:add(send, sender.channel.address, body)
  if is_scheduled and options.rsvp then table.insert(meter.synchronous, send) end
  return send
end

-- Records the outcome of a send. A message that was never sent is no longer expected anywhere.
local function end_send(meter, send, ok, code, detail)
  if meter.has_ended then return end
  send.has_returned, send.handle = true, type(ok) == "table" and ok
  if ok then return end
  if send.is_measured then meter.failed_sends = meter.failed_sends + 1 end
  if LATE_FAILURES[code] and not (detail and detail.sent == false) then return end
  for _, member in ipairs(meter.members) do
    if send.pending[member] then add_pending(meter, member, send, -1) end
  end
  Matcher.withdraw(send)
end

--- Identifies the message that a stack has just accepted. The meter is an observer of the world.
function Meter:on_send(channel, _, to, body)
  if self.has_ended then return end
  self.accepted_at = self.world:now()
  self.matcher:accept(self.world.pointer.send_ids.last_id, channel.address, to, body or "")
end

--- Records the latency of a message that the member `name` has received.
function Meter:on_delivery(name, msg)
  if self.has_ended then return end
  local member = self.latest[name]
  local send, was_pending = self.matcher:match(member, msg)
  if not (send and send.is_measured) then return end
  self.handlers[coroutine.running()] = introspect.watch_callback(member.channel)
  if not was_pending then return end
  add_pending(self, member, send, -1)
  table.insert(self.latencies, self.world:now() - send.time)
end

-- ---- Observing a run ----------------------------------------------------------------------------

--- Starts observing a channel that has just been opened.
function Meter:on_join(channel)
  if not self.world then
    self.world = introspect.world(channel)
    self.world:add_observer(self)
    C.neap_send_ids_start(self.world.pointer)
  end
  local member = { channel = channel, sources = {}, awaited = 0, pending = 0,
    waits = new_wait_source(), is_initial = not self.start }
  table.insert(self.members, member)
  self.latest[channel.name] = member
  sends.observe(member.channel, function(body, options)
    if self.has_ended then return nil end
    local send = begin_send(self, member, body, options)
    return function(...) end_send(self, send, ...) end
  end)
end

--- Starts the measured period.
---@param sim neap.Sim
---@param schedule_end number the time of the schedule's last step
function Meter:start_period(sim, schedule_end)
  self.world, self.schedule_end = sim.world, schedule_end
  self.is_running, self.start, self.time = true, sim:now(), sim:now()
  C.neap_send_ids_start(sim.world.pointer)
  sim.world.pointer.send_ids.messages, sim.world.pointer.send_ids.bytes = 0, 0
  self:on_step()
  for _, name in ipairs(keys.sorted(self.totals)) do self.totals[name] = nil end
end

--- Reads the attributes of all members. Must be called after every simulation step.
function Meter:on_step()
  if not self.is_running then return end
  local now, retained, turn = self.world:now(), 0, tonumber(self.world.pointer.turn)
  local accepted = self.world.pointer.send_ids
  self.sent, self.payload = tonumber(accepted.messages), tonumber(accepted.bytes)
  for _, member in ipairs(self.members) do
    if not member.is_closed and member.channel:is_open() then
      if turn ~= member.turn then -- Attributes change only when a stack runs.
        member.turn, member.retained = turn, read_member(self, member)
      end
      retained = retained + member.retained
      read_layer(introspect.pointer(member.channel).samples.totals, member.waits, self.totals)
    elseif not member.is_closed then -- Nothing is owed to a member that has left or crashed.
      member.is_closed = true
      self.awaited, self.pending = self.awaited - member.awaited, self.pending - member.pending
    end
  end
  self.retained_integral = self.retained_integral + self.retained * (now - self.time)
  self.time, self.retained = now, retained
  self.retained_peak = math.max(self.retained_peak, retained)
end

local function is_complete(send)
  return send.sender.is_closed or send.has_returned and (not send.handle or send.handle.result)
end

--- Tests whether the measured messages have been delivered, and the synchronous sends are complete.
function Meter:is_drained()
  local list = self.synchronous
  while list[1] and is_complete(list[#list]) do table.remove(list) end
  return self.awaited == 0 and not list[1]
end

--- Tests whether a stack has accepted a message at this instant, and may have yet to send it.
function Meter:is_sending() return self.accepted_at == self.world:now() end

--- Ends the measured period.
function Meter:end_period()
  self:on_step()
  self.is_running, self.has_ended = false, true
end

--- Returns the totals for runtime/measures.lua, and the counters. Undelivered messages count as
--- infinitely late, so that loss never improves a latency.
---@return table<string, number>
function Meter:all_totals()
  local latencies, totals = self.latencies, setmetatable(keys.copy(self.totals), ZERO_BY_DEFAULT)
  table.sort(latencies)
  local count, sum = #latencies + self.pending, self.pending > 0 and math.huge or 0
  for _, latency in ipairs(latencies) do sum = sum + latency end
  local function percentile(percent) -- The nearest-rank method.
    return count > 0 and (latencies[math.ceil(count * percent / 100)] or math.huge)
  end
  totals.latency_p50, totals.latency_p90 = percentile(50), percentile(90)
  totals.latency_p99, totals.latency_max = percentile(99), percentile(100)
  totals.latency_time, totals.latencies = sum, count
  local data_messages = self.sent + totals.data_sent - totals.data_replaced
  -- Accepted messages may still wait in a pacer when the drain time ends, hence the bound.
  totals.control = math.max(0, totals.messages_sent - data_messages - totals.retransmissions)
  totals.overhead = totals.bytes_sent > 0 and 100 * (1 - self.payload / totals.bytes_sent)
  totals.retained_peak, totals.retained = self.retained_peak, self.retained_integral
  totals.sent, totals.received, totals.undelivered = self.sent, #latencies, self.pending
  totals.failed_sends, totals.time = self.failed_sends, self.time - self.start
  return totals
end

return Meter
