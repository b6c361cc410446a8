-- Measures the latency, traffic and retained memory of one run of a scenario.
--
-- The measured period starts with the schedule, after the group has formed. It ends when the
-- schedule is over and every message has been delivered, or when the drain time has passed.
--
-- Latency runs from the application's call of `send`, so it includes the wait for backpressure. A
-- delivery is matched with the oldest pending message that has the same sender and body, which
-- works on any stack and needs neither seqnos nor the packet log.
--
-- Attributes are read after every simulation step instead of being sampled. Peaks and means are
-- therefore exact, and the counts of a member that crashes are kept.
--
-- Invariant: the meter only observes, so it does not change the run.

local C = require "neap.base.cdef"
local ffi = require "ffi"
local introspect = require "neap.runtime.introspect"
local keys = require "neap.base.keys"
local meaning = require "neap.runtime.meaning"
local sends = require "neap.scenario.sends"

local Meter = {}
Meter.__index = Meter

--- The built-in measures. `unit` is "ns", "bytes", "%" or "". `topic` is a section of the HTML
--- page. The text table has only the measures with a `heading`.
Meter.MEASURES = {
  { name = "latency_p50", unit = "ns", topic = "Latency", heading = "p50",
    doc = "Median time from a send to its delivery at another member" },
  { name = "latency_p90", unit = "ns", topic = "Latency",
    doc = "90th percentile of latency" },
  { name = "latency_p99", unit = "ns", topic = "Latency", heading = "p99",
    doc = "99th percentile of latency" },
  { name = "latency_max", unit = "ns", topic = "Latency", doc = "Slowest delivery" },
  { name = "packets", unit = "", topic = "Traffic", heading = "packets",
    doc = "Packets sent by all members; an IP multicast counts once" },
  { name = "bytes", unit = "bytes", topic = "Traffic", heading = "bytes",
    doc = "Size of those packets, without IP, UDP and TCP headers" },
  { name = "retransmissions", unit = "", topic = "Traffic", heading = "xmits",
    doc = "Messages sent again" },
  { name = "control", unit = "", topic = "Traffic", heading = "control",
    doc = "Messages of the protocols, such as acks, NAKs, votes and heartbeats" },
  { name = "overhead", unit = "%", topic = "Traffic",
    doc = "Share of the bytes sent that is not the first copy of a message body" },
  { name = "retained_peak", unit = "bytes", topic = "Retained memory", heading = "peak",
    doc = "Most bytes kept for retransmission at one time, by all members together" },
  { name = "retained_mean", unit = "bytes", topic = "Retained memory", heading = "mean",
    doc = "Bytes kept for retransmission by all members together, averaged over time" },
  { name = "sent", unit = "", doc = "Messages that the stacks accepted from the application" },
  { name = "delivered", unit = "", doc = "Deliveries at members other than the sender" },
  { name = "undelivered", unit = "", doc = "Deliveries still missing at the end" },
  { name = "failed_sends", unit = "", doc = "Sends that returned an error" },
  { name = "duration", unit = "ns", doc = "Length of the measured period" },
}

local UINT64, BYTES = ffi.typeof "const uint64_t *", ffi.typeof "const char *"

--- Creates a meter, which is a scenario.Observer for one run.
---@param counters string[] further counters to total, as "layer.attribute"
function Meter.new(counters)
  return setmetatable({
    counters = keys.set(counters),
    members = {}, latest = {}, -- records of all channels; the newest record by member name
    totals = setmetatable({}, { __index = function() return 0 end }),
    latencies = {}, pending = 0, sent = 0, payload = 0, failed_sends = 0,
    retained = 0, retained_peak = 0, retained_integral = 0,
  }, Meter)
end

-- ---- Attributes ---------------------------------------------------------------------------------

-- Lists the offsets of the attributes to read from a layer. Reading them through runtime/attribute
-- would convert each value at every simulation step, which is too slow.
local function new_source(meter, layer_name, class)
  local source = { class = class }
  local function add(attr, total)
    if total then table.insert(source, { at = attr.at, total = total, last = 0 }) end
  end
  for _, each in ipairs((meaning.attributes(class))) do
    local path, attr = layer_name .. "." .. each.name, each.attr
    add(attr, each.adds_to)
    add(attr, meter.counters[path] and attr.kind ~= C.NEAP_PARAM and attr.type == C.NEAP_NUMBER
      and path)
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

local function key_of(from, is_unicast, body)
  return from .. (is_unicast and ">" or "*") .. (body or "")
end

local function is_addressed(member, to)
  return to == member.channel or to == member.channel.name or to == member.channel.address
end

-- A multicast is owed to the initial members, even across a partition, and to a later member once
-- the sender has seen it in a view.
local function is_receiver(member, sender, to)
  if member == sender or member.is_closed then return false end
  if to ~= nil then return is_addressed(member, to) end
  local view = not (member.is_initial and sender.is_initial) and sender.channel:view()
  return not view or keys.set(view.addresses)[member.channel.address] ~= nil
end

local function add_pending(meter, member, count)
  member.pending, meter.pending = member.pending + count, meter.pending + count
end

-- Records that a send starts now. Returns the message, which lists its receivers.
local function begin_send(meter, sender, body, to)
  local message = { time = meter.sim:now(), bytes = #body,
    key = key_of(sender.channel.address, to, body), is_local = to and is_addressed(sender, to) }
  for _, member in ipairs(meter.members) do
    if is_receiver(member, sender, to) then
      member.queues[message.key] = member.queues[message.key] or {}
      table.insert(member.queues[message.key], message)
      table.insert(message, member)
      add_pending(meter, member, 1)
    end
  end
  return message
end

local function dequeue(meter, member, key, index)
  local queue = member.queues[key]
  local message = table.remove(queue, index)
  if not queue[1] then member.queues[key] = nil end
  add_pending(meter, member, -1)
  return message
end

-- Records the outcome of a send. A message that was never sent is no longer expected anywhere.
local function end_send(meter, message, ok, code, detail)
  if not ok then meter.failed_sends = meter.failed_sends + 1 end
  -- A synchronous send can time out after its message has been sent.
  if ok or code == "timeout" and not (detail and detail.sent == false) then
    if message.is_local then return end
    meter.sent, meter.payload = meter.sent + 1, meter.payload + message.bytes
    return
  end
  for _, member in ipairs(message) do
    for index, other in ipairs(member.queues[message.key] or {}) do
      if other == message then dequeue(meter, member, message.key, index) end
    end
  end
end

--- Records the latency of a message that the member `name` has received.
function Meter:on_delivery(name, msg)
  local member, key = self.latest[name], key_of(msg.from_address, msg.to_address, msg.body)
  if not (self.is_running and member.queues[key]) then return end
  table.insert(self.latencies, self.sim:now() - dequeue(self, member, key, 1).time)
end

-- ---- Observing a run ----------------------------------------------------------------------------

--- Starts observing a channel that has just been opened.
function Meter:on_join(channel)
  local member = { channel = channel, sources = {}, queues = {},
    pending = 0, is_initial = not self.sim }
  table.insert(self.members, member)
  self.latest[channel.name] = member
  sends.observe(member.channel, function(body, options)
    if not self.is_running then return nil end
    local message = begin_send(self, member, body, options.to)
    return function(...) end_send(self, message, ...) end
  end)
end

--- Starts the measured period.
---@param sim neap.Sim
function Meter:start_period(sim)
  self.sim, self.is_running, self.start, self.time = sim, true, sim:now(), sim:now()
  self:on_step()
  for _, name in ipairs(keys.sorted(self.totals)) do self.totals[name] = nil end
end

--- Reads the attributes of all members. Must be called after every simulation step.
function Meter:on_step()
  if not self.is_running then return end
  local now, retained, turn = self.sim:now(), 0, tonumber(self.sim.world.pointer.turn)
  for _, member in ipairs(self.members) do
    if not member.is_closed and member.channel:is_open() then
      if turn ~= member.turn then -- Attributes change only when a stack runs.
        member.turn, member.retained = turn, read_member(self, member)
      end
      retained = retained + member.retained
    elseif not member.is_closed then -- Nothing is owed to a member that has left or crashed.
      member.is_closed, member.queues = true, {}
      add_pending(self, member, -member.pending)
    end
  end
  self.retained_integral = self.retained_integral + self.retained * (now - self.time)
  self.time, self.retained = now, retained
  self.retained_peak = math.max(self.retained_peak, retained)
end

--- Tests whether every message has been delivered.
function Meter:is_drained() return self.pending == 0 end

--- Ends the measured period.
function Meter:end_period()
  self:on_step()
  self.is_running = false
end

--- Returns the value of each measure and counter by name. A latency is nil if there was nothing to
--- deliver. Undelivered messages count as infinitely late, so that loss never improves a latency.
---@return table<string, number>
function Meter:values()
  local latencies, totals, duration = self.latencies, self.totals, self.time - self.start
  table.sort(latencies)
  local function percentile(percent) -- The nearest-rank method.
    local rank = math.ceil((#latencies + self.pending) * percent / 100)
    return rank > 0 and (latencies[rank] or math.huge) or nil
  end
  local data_messages = self.sent + totals.data_sent - totals.data_replaced
  local bytes = totals.bytes_sent
  local values = {
    latency_p50 = percentile(50), latency_p90 = percentile(90), latency_p99 = percentile(99),
    latency_max = percentile(100),
    packets = totals.packets_sent, bytes = bytes, retransmissions = totals.retransmissions,
    -- Accepted messages may still wait in a pacer when the drain time ends, hence the bound.
    control = math.max(0, totals.messages_sent - data_messages - totals.retransmissions),
    overhead = bytes > 0 and 100 * (1 - self.payload / bytes) or nil,
    retained_peak = self.retained_peak,
    retained_mean = duration > 0 and self.retained_integral / duration or self.retained,
    sent = self.sent, delivered = #latencies, undelivered = self.pending,
    failed_sends = self.failed_sends, duration = duration,
  }
  for _, name in ipairs(keys.sorted(self.counters)) do values[name] = totals[name] end
  return values
end

return Meter
