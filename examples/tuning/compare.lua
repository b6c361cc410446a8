-- Ack or nak, and which STABLE interval? Compares them for a given loss rate and group size.
--
--     neap run examples/tuning/compare.lua [LOSS [MEMBERS [OUTPUT]]]
--
-- LOSS is a probability (default 0.02) and MEMBERS defaults to 5. The results are also written to
-- OUTPUT.csv and OUTPUT.html (default "compare"). Edit the workload and the memory budget to
-- resemble your application.

local scenario = require "neap.scenario"

local loss, size = tonumber(arg[1] or 0.02), tonumber(arg[2] or 5)
local output = arg[3] or "compare"
local MEMORY_BUDGET = 1e6 -- Bytes that the group may keep for retransmission.
if not (loss and size and size >= 2) then
  io.stderr:write "usage: tuning/compare.lua [LOSS, from 0 to 1 [MEMBERS, at least 2 [OUTPUT]]]\n"
  os.exit(2)
end

local result = scenario.compare {
  ("Ack or nak for %g members with %g %% loss"):format(size, loss * 100),
  members = size, net = { loss = loss, latency = "1ms", jitter = "200us" },
  workload = { senders = 2, rate = 200, size = "500B", duration = "6s" },
  grid = {
    { "nakack.retransmission", { "ack", "nak" } },
    { "stable.interval", { "100ms", "1s", "20s" } },
  },
  seeds = 3, csv = output .. ".csv", html = output .. ".html",
}
print(result)
print(("wrote %s.csv and %s.html\n"):format(output, output))

-- A configuration that lost messages or failed is not a candidate, however good its figures are.
local candidates = {}
for _, cell in ipairs(result.cells) do
  if cell.failed + cell.undelivered + cell.failed_sends == 0 then table.insert(candidates, cell) end
end
if #candidates == 0 then return print "No configuration delivered every message." end

local function names_of(cells)
  local names = {}
  for index, cell in ipairs(cells) do
    names[index] = cell.settings["nakack.retransmission"] .. " " .. cell.settings["stable.interval"]
  end
  return table.concat(names, ", ")
end

-- Returns the cell with the lowest median, followed by those that are not clearly worse: they are
-- within 5 % of it, or their ranges over the seeds overlap.
local function lowest(cells, measure)
  local best = cells[1]
  for _, cell in ipairs(cells) do
    if cell.median[measure] < best.median[measure] then best = cell end
  end
  local list = { best }
  for _, cell in ipairs(cells) do
    local is_close = cell.median[measure] <= 1.05 * best.median[measure]
      or cell.min[measure] <= best.max[measure]
    if cell ~= best and is_close then table.insert(list, cell) end
  end
  return list
end

for _, goal in ipairs { { "latency_p99", "Lowest p99 latency" }, { "packets", "Fewest packets" },
  { "retained_peak", "Least memory" } } do
  local best = lowest(candidates, goal[1])
  print(("%s: %s"):format(goal[2],
    #best == #result.cells and "no clear difference" or names_of(best)))
end

local affordable = {}
for _, cell in ipairs(candidates) do
  if cell.max.retained_peak <= MEMORY_BUDGET then table.insert(affordable, cell) end
end
if #affordable == 0 then return print "No configuration stays within the memory budget." end
local choice = lowest(lowest(affordable, "latency_p99"), "packets")[1]
print(("Within %g MB of memory, and by latency and then by packets, the figures favour %s.")
  :format(MEMORY_BUDGET / 1e6, names_of { choice }))
