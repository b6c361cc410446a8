-- The measures that stack:effect, stack:tune, scenario.compare and the charts of a live group show.
--
-- A measure is computed from *totals*, which only increase. A member keeps its own in C
-- (csrc/channel/samples.h), and layers add to them as meaning.lua describes. A comparison sees
-- every message, so it has further totals, such as percentiles (scenario/meter.lua).

local C = require "neap.base.cdef"
local ffi = require "ffi"
local format = require "neap.base.format"
local introspect = require "neap.runtime.introspect"
local keys = require "neap.base.keys"
local shape = require "neap.base.shape"

local measures = {}

--- The increase of `total` in a period, divided by that of `per` if there is one, times `scale`.
---@class Measure
---@field name string
---@field doc string
---@field unit string "ns", "bytes", "%", "/s" or ""
---@field label? string for tables and charts; only the measures that a live member has have one
---@field total? string default: the name
---@field per? string|false
---@field scale? number
---@field maximize? boolean more is better
---@field needs_calls? boolean the tools omit it unless there are calls; release 0.4 lacks it
---@field needs_clock? boolean the members must share a clock
---@field is_continuous? boolean `total` is not a whole number
---@field fraction? number for a percentile as a trial's goal, which one it is
---@field min_count? integer and the number of values that it needs
---@field is_optional? boolean tables and pages omit it unless some run has a value
---@field topic? string the section of a page of plots
---@field heading? string its column in the table of a comparison
---@field in_runs? table|false The fields that differ in a comparison, whose runs all have the same
---  load and so are compared by their counts. False if a comparison lacks the measure.

---@type Measure[]
local ALL = {
  { name = "latency_p50", unit = "ns", topic = "Latency", heading = "p50",
    doc = "Median time from a send to its delivery at another member" },
  { name = "latency_p90", unit = "ns", topic = "Latency", doc = "90th percentile of latency" },
  { name = "latency_p99", unit = "ns", topic = "Latency", heading = "p99",
    doc = "99th percentile of latency" },
  { name = "latency_max", unit = "ns", topic = "Latency", doc = "Slowest delivery" },
  { name = "packets", label = "packets per message", per = "messages", unit = "", topic = "Traffic",
    heading = "packets", doc = "Packets sent and received, per message sent or received",
    in_runs = { total = "packets_sent", per = false,
      doc = "Packets sent by all members; an IP multicast counts once" } },
  { name = "bytes", total = "bytes_sent", unit = "bytes", topic = "Traffic", heading = "bytes",
    doc = "Size of those packets, without IP, UDP and TCP headers" },
  { name = "retransmissions", label = "retransmissions", per = "time", scale = 1e9, unit = "/s",
    topic = "Traffic", heading = "xmits", doc = "Messages sent again",
    in_runs = { per = false, unit = "" } },
  { name = "control", unit = "", topic = "Traffic", heading = "control",
    doc = "Messages of the protocols, such as acks, NAKs, votes and heartbeats" },
  { name = "overhead", unit = "%", topic = "Traffic",
    doc = "Share of the bytes sent that is not the first copy of a message body" },
  { name = "retained_peak", unit = "bytes", topic = "Retained memory", heading = "peak",
    doc = "Most bytes kept for retransmission at one time, by all members together" },
  { name = "retained", label = "retained bytes", total = "retained", per = "time", unit = "bytes",
    topic = "Retained memory", heading = "mean", in_runs = { name = "retained_mean" },
    doc = "Bytes kept for retransmission by all members together, averaged over time" },
  { name = "sent", label = "messages sent", per = "time", scale = 1e9, unit = "/s", maximize = true,
    doc = "Messages that the stacks accepted from the application",
    in_runs = { per = false, unit = "" } },
  { name = "received", label = "messages received", total = "received", per = "time", scale = 1e9,
    unit = "/s", maximize = true, doc = "Deliveries at members other than the sender",
    in_runs = { name = "delivered", per = false, unit = "" } },
  { name = "undelivered", unit = "", doc = "Deliveries still missing at the end" },
  { name = "failed_sends", label = "failed sends", per = "time", scale = 1e9, unit = "/s",
    doc = "Synchronous sends that failed",
    in_runs = { per = false, unit = "", doc = "Sends that returned an error" } },
  { name = "duration", total = "time", unit = "ns", doc = "Length of the measured period" },
  { name = "latency", label = "delivery latency", total = "latency_time", per = "latencies",
    unit = "ns", topic = "Latency", needs_clock = true,
    doc = "Mean time from a send to its delivery at another member" },
  { name = "rsvp_latency", label = "RSVP latency", total = "rsvp_time", per = "rsvps", unit = "ns",
    topic = "Latency", heading = "wait", is_optional = true,
    doc = "Mean duration of a synchronous send" },
  { name = "calls", label = "calls", per = "time", scale = 1e9, unit = "/s", maximize = true,
    needs_calls = true, in_runs = false, doc = "Calls that have ended" },
  { name = "call_latency", label = "call latency", total = "call_time", per = "calls", unit = "ns",
    topic = "Latency", needs_calls = true, in_runs = false, doc = "Mean duration of a call" },
  { name = "failed_calls", label = "failed calls", per = "time", scale = 1e9, unit = "/s",
    needs_calls = true, in_runs = false, doc = "Calls that failed" },
  { name = "repair_time", label = "repair time", per = "repairs", unit = "ns",
    doc = "Mean time from detecting a missing message to receiving it" },
  { name = "acks_received", label = "acks per message sent", per = "sent", unit = "",
    doc = "Acks received, per message sent", in_runs = false },
  { name = "acks_sent", label = "acks per message received", per = "received", unit = "",
    doc = "Acks sent, per message received", in_runs = false },
  { name = "blocked", label = "time blocked", total = "blocked_time", per = "member_time",
    scale = 100, unit = "%", in_runs = false,
    doc = "Share of the time in which a send had to wait, averaged over the members" },
  { name = "cpu", label = "CPU time per message", total = "cpu_time", per = "cpu_messages",
    unit = "ns", topic = "Processor", in_runs = false,
    doc = "CPU time of the members' threads, per message sent or received" },
}

--- The measures that a live member has, by name.
---@type table<string, Measure>
measures.LIVE = {}
for _, measure in ipairs(ALL) do
  if measure.label then measures.LIVE[measure.name] = measure end
end

--- Those of them that need no trial. Members exchange their charts in this order.
---@type Measure[]
measures.SAMPLED = {}
for name in ([[sent received packets acks_received acks_sent retransmissions retained blocked
  repair_time rsvp_latency cpu calls call_latency failed_calls]]):gmatch "%S+" do
  table.insert(measures.SAMPLED, measures.LIVE[name])
end

--- Returns new copies of the measures of a comparison.
---@return Measure[]
function measures.of_runs()
  local list = {}
  for _, measure in ipairs(ALL) do
    if measure.in_runs ~= false then
      local copy = keys.copy(measure)
      for field, value in keys.each(measure.in_runs or {}) do copy[field] = value end -- any order
      copy.in_runs = nil
      table.insert(list, copy)
    end
  end
  return list
end

--- Computes a measure. Returns nil if there was nothing to measure.
---@param measure Measure
---@param totals table<string, number> their increases in a period
---@return number|nil value
function measures.value(measure, totals)
  local total, divisor = totals[measure.total or measure.name], totals[measure.per]
  if not measure.per then return total end
  if not total or (divisor or 0) == 0 then return nil end
  return total / divisor * (measure.scale or 1)
end

--- Returns the least difference that a measure can show in a period in which it has a value.
---@param measure Measure one of a live member
---@param totals table<string, number>
---@return number step
function measures.step(measure, totals)
  if measure.fraction then return totals[measure.total] / C.NEAP_HISTOGRAM_PARTS end
  return measure.is_continuous and 0 or (measure.scale or 1) / totals[measure.per]
end

--- Tests whether the tools show a measure for a period.
---@param measure Measure
---@param totals table<string, number>
---@return boolean
function measures.applies(measure, totals)
  return not measure.needs_calls or (totals.calls or 0) > 0
end

--- Returns a note on what the members of release 0.4 lack.
---@param names string[]
---@return string
function measures.describe_old(names)
  return ("The calls of %s, and any wait there for flow control, are left out: release 0.4 does "
    .. "not measure them."):format(format.names(names))
end

-- ---- The totals of members ----------------------------------------------------------------------

local FIELDS = { "time", "sent", "received", "packets", "acks_sent", "acks_received",
  "retransmissions", "blocked_time", "repair_time", "repairs", "rsvp_time", "rsvps", "latency_time",
  "latencies", "cpu_time", "retained", "failed_sends", "call_time", "calls", "failed_calls" }
-- `member_time` is the sum of the members' times. `cpu_messages` is 0 without a clock for CPU time.
-- `goal_sum` and `goal_count` are those of a trial's goal, if that is a metric.
local TOTALS = { "messages", "member_time", "cpu_messages", "goal_sum", "goal_count",
  unpack(FIELDS) }
local MAX_TOTAL = 2 ^ 128 -- `retained` is a product of bytes and ns, which have 64 bits each.

local sample = ffi.new "struct neap_sampled_totals" --[[@as table]]

--- Reads a sample of an open channel; see neap_samples_read.
---@param channel neap.Channel
---@param back integer 0 for the current totals
---@return table<string, number> totals with the other fields of struct neap_sampled_totals
function measures.read_totals(channel, back)
  introspect.read_sample(channel, back, sample)
  local totals = { set = tonumber(sample.set), view_changes = sample.view_changes,
    view_size = sample.view_size, is_on_trial = sample.is_on_trial }
  for _, name in ipairs(FIELDS) do totals[name] = tonumber(sample[name]) end
  totals.messages, totals.member_time = totals.sent + totals.received, totals.time
  totals.cpu_messages = introspect.world(channel).is_sim and 0 or totals.messages
  return totals
end

--- Returns the increase of each total between two readings.
---@param first table<string, number>
---@param last table<string, number>
---@return table<string, number> totals
function measures.increase(first, last)
  local totals = {}
  for _, name in ipairs(TOTALS) do totals[name] = (last[name] or 0) - (first[name] or 0) end
  return totals
end

local total_shapes = { time = shape.range(1, MAX_TOTAL) } -- measures.sum divides by it.
for _, name in ipairs(TOTALS) do
  total_shapes[name] = total_shapes[name] or shape.range(0, MAX_TOTAL)
end
for _, name in ipairs { "call_time", "calls", "failed_calls" } do -- Release 0.4 lacks them.
  total_shapes[name] = shape.optional(total_shapes[name])
end

--- The shape of a result of measures.increase.
measures.INCREASE = shape.record(total_shapes)

--- Adds up the totals of consecutive periods, or with `is_concurrent` those of several members.
--- The members' periods differ in length, so their totals are first scaled to that of the first.
---@param list table<string, number>[]
---@param is_concurrent? boolean
---@return table<string, number> totals
function measures.sum(list, is_concurrent)
  local sum = {}
  for _, totals in ipairs(list) do
    local weight = is_concurrent and list[1].time / totals.time or 1
    for _, name in ipairs(TOTALS) do sum[name] = (sum[name] or 0) + weight * (totals[name] or 0) end
  end
  if is_concurrent then sum.time = list[1].time end
  return sum
end

-- ---- Formatting ---------------------------------------------------------------------------------

local SUFFIXES = { ns = { "ns", "us", "ms", "s" }, bytes = { "B", "kB", "MB", "GB" } }

--- Formats a value with three significant digits, or more if it is a large count.
---@param value number|nil
---@param unit string
---@return string
function measures.format(value, unit)
  if not value then return "-" end
  if value == math.huge then return unit == "ns" and "never" or "inf" end
  local suffixes, index = SUFFIXES[unit] or { unit }, 1
  while math.abs(value) >= 999.5 and suffixes[index + 1] do
    value, index = value / 1000, index + 1
  end
  return (math.abs(value) >= 100 and "%.0f%s" or "%.3g%s"):format(value, suffixes[index])
end

return measures
