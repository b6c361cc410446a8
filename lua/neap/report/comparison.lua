-- Formats the statistics of several simulations side by side, as text.
--
--     local compare = require "neap.report.compare"
--     print(compare { { "nak", nak_sim }, { "ack", ack_sim } })
--
--                              nak         ack
--     delivered              10803       10803
--     retransmissions          157         131
--     latency p99            5.9ms       5.7ms
--
-- Latencies cover only the messages whose first transmission is still in the packet log.

local delays = require "neap.report.delays"
local errors = require "neap.base.errors"
local keys = require "neap.base.keys"
local packets = require "neap.report.packets"
local quantity = require "neap.base.quantity"

local TIME_RESOLUTION = 1e5 -- Nanoseconds; times are rounded to 0.1 ms.
local LABEL_FORMAT, CELL_FORMAT = "%-16s", "%12s"

local function format_time(ns)
  return tostring(quantity.time(math.floor(ns / TIME_RESOLUTION + 0.5) * TIME_RESOLUTION))
end

local function sorted_latencies(sim)
  local deliveries = delays.read(sim.world.collector, packets.read(sim:log(), sim.world, sim.hosts))
  local latencies = {}
  -- `deliveries` is a flat array with four numbers per delivery; the fourth is the latency.
  for i = 4, #deliveries, 4 do latencies[#latencies + 1] = deliveries[i] end
  table.sort(latencies)
  return latencies
end

local function format_percentile(sorted, fraction)
  if #sorted == 0 then return "-" end
  return format_time(sorted[math.max(1, math.ceil(fraction * #sorted))])
end

-- Returns the statistics of one simulation as a list of { label, value }.
local function statistics(sim)
  local collector, counts, lost = sim.world.collector, sim:counts(), 0
  for _, reason in ipairs(keys.sorted(counts.lost)) do lost = lost + counts.lost[reason] end
  local latencies = sorted_latencies(sim)
  return {
    { "seed", sim.seed },
    { "hash", sim:hash():sub(1, 8) },
    { "virtual time", format_time(sim:now()) },
    { "messages sent", collector:total "sent" },
    { "delivered", collector:total "delivered" },
    { "retransmissions", collector:total "retransmissions" },
    { "NAKs sent", collector:total "xmit_requests" },
    { "packets sent", counts.sent },
    { "packets lost", lost },
    { "latency p50", format_percentile(latencies, 0.5) },
    { "latency p99", format_percentile(latencies, 0.99) },
    { "violations", #sim:violations() },
  }
end

--- Formats a table with one column per run. Raises an error if `runs` is empty or malformed.
---@param runs table[] `{ title, sim }` pairs; each simulation needs the option `report`
---@return string text
return function(runs)
  if type(runs) ~= "table" or runs[1] == nil then
    errors.raise("compare: expected a non-empty list of { title, sim } pairs, got %s",
      type(runs) == "table" and "a table without list elements" or type(runs))
  end
  local heading, lines = LABEL_FORMAT:format "", {}
  for index, run in ipairs(runs) do
    local sim = type(run) == "table" and run[2]
    if type(sim) ~= "table" or not sim.world or not sim.world.collector then
      errors.raise("compare: run %d must be { title, sim }, with a sim created by "
        .. "neap.sim { report = true }", index)
    end
    heading = heading .. CELL_FORMAT:format(tostring(run[1]):sub(1, 12))
    for i, statistic in ipairs(statistics(sim)) do
      lines[i] = (lines[i] or LABEL_FORMAT:format(statistic[1])) .. CELL_FORMAT:format(statistic[2])
    end
  end
  return heading .. "\n" .. table.concat(lines, "\n")
end
