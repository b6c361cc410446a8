-- beside: several runs in numbers, side by side, as text.
--
--     print(beside { { "nak", one }, { "ack", other } })     sims made with { report = true }
--
--                        nak        ack
--     delivered        10803      10803
--     sent again         157        131
--     delay 99 %      5.9 ms     5.7 ms
--
-- Delays are those of messages whose first sending the log still has.

local delays = require "neap.report.delays"
local errors = require "neap.base.errors"
local packets = require "neap.report.packets"
local quantity = require "neap.base.quantity"

local SHOWN = { "sent", "delivered", "again", "asked" }
local NAMES = { sent = "messages sent", again = "sent again", asked = "requests" }
local DIGITS = 1e5 -- ns: times to a tenth of a millisecond

local function time_text(ns)
  return tostring(quantity.time(math.floor(ns / DIGITS + 0.5) * DIGITS))
end

-- The delay that a share of all messages does not exceed; nil without any.
local function delays_of(sim)
  local read = packets.read(sim:log(), sim.world, sim.hosts)
  local lane_of, list = {}, {}
  for index, name in ipairs(read.lanes) do lane_of[name] = index - 1 end
  local rows = delays.read(sim.world.collector, read, lane_of)
  for at = 4, #rows, 4 do list[#list + 1] = rows[at] end
  table.sort(list)
  return function(share)
    return #list > 0 and time_text(list[math.max(1, math.ceil(share * #list))]) or "-"
  end
end

-- The rows of one run: { name, text } each.
local function numbers(sim)
  local witness, counts, lost = sim.world.collector, sim:counts(), 0
  for _, name in ipairs(require("neap.base.keys").sorted(counts.lost)) do
    lost = lost + counts.lost[name]
  end
  local rows = { { "seed", tostring(sim.seed) }, { "hash", sim:hash():sub(1, 8) },
    { "virtual time", time_text(sim:now()) } }
  for _, metric in ipairs(SHOWN) do
    rows[#rows + 1] = { NAMES[metric] or metric, ("%d"):format(witness:total(metric)) }
  end
  rows[#rows + 1] = { "packets sent", ("%d"):format(counts.sent) }
  rows[#rows + 1] = { "packets lost", ("%d"):format(lost) }
  local share = delays_of(sim)
  rows[#rows + 1] = { "delay 50 %", share(0.5) }
  rows[#rows + 1] = { "delay 99 %", share(0.99) }
  rows[#rows + 1] = { "complaints", ("%d"):format(#sim:violations()) }
  return rows
end

return function(runs)
  local columns, lines = {}, {}
  for index, run in ipairs(type(runs) == "table" and runs or {}) do
    local sim = type(run) == "table" and run[2]
    if type(sim) ~= "table" or not sim.world or not sim.world.collector then
      errors.raise("beside takes runs of sims that are watched: "
        .. "{ { \"nak\", neap.sim { report = true } }, ... }")
    end
    columns[index] = { head = tostring(run[1]), rows = numbers(sim) }
  end
  if not columns[1] then errors.raise("beside takes a list of runs") end
  local head = { ("%-14s"):format "" }
  for _, column in ipairs(columns) do head[#head + 1] = ("%12s"):format(column.head:sub(1, 12)) end
  lines[1] = table.concat(head)
  for place, row in ipairs(columns[1].rows) do
    local cells = { ("%-14s"):format(row[1]) }
    for _, column in ipairs(columns) do
      cells[#cells + 1] = ("%12s"):format(column.rows[place][2])
    end
    lines[#lines + 1] = table.concat(cells)
  end
  return table.concat(lines, "\n")
end
