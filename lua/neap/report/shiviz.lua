-- shiviz: packets of a simulated run as a log for ShiViz, which draws what happened before what.
--
--     local text = require "neap.report.shiviz" (sim)     the last 1000 packets on links
--
--     sends nakack msg seqno=5, 2 B
--     ann {"ann":12,"bob":7}
--     gets nakack msg seqno=5, 2 B
--     bob {"ann":12,"bob":8}
--
-- Two lines an event, as ShiViz reads them unless told otherwise.  Clocks are counted here: a
-- packet brings its sender's along.  What was lost was sent, and nobody got it.

local json = require "neap.base.json"

local EVENTS = 1000 -- ShiViz draws all that it is given
local TEXT_MAX = 160 -- bytes

-- Hosts are told apart by blanks.
local function host(name) return (name:gsub("%s", "_")) end

local function words(row)
  local text = row.text:gsub("%c", " ")
  return #text > TEXT_MAX and text:sub(1, TEXT_MAX) .. "..." or text
end

-- Sends and arrivals in the order of time; of what is at the same time, what comes is first.
local function events_of(rows)
  local events, before = {}, nil
  for index, row in ipairs(rows) do
    local same = before and row.multicast and before.row.multicast and before.row.sent == row.sent
      and before.row.from == row.from and before.row.bytes == row.bytes and not row.duplicate
    if not same then
      before = { time = row.sent, kind = 2, index = index, row = row, host = host(row.from) }
      events[#events + 1] = before
    end
    if row.arrives and row.to ~= row.from then
      local time = math.max(row.arrives, row.sent + 1) -- Without latency, too, sent before.
      events[#events + 1] = { time = time, kind = 1, index = index, row = row,
        host = host(row.to), of = before }
    end
  end
  table.sort(events, function(a, b)
    if a.time ~= b.time then return a.time < b.time end
    if a.kind ~= b.kind then return a.kind < b.kind end
    return a.index < b.index
  end)
  return events
end

local function copied(clock, names)
  local copy = {}
  for _, name in ipairs(names) do copy[name] = clock[name] end
  return copy
end

-- options: events, how many packets on links at most.
return function(sim, options)
  local log, rows, lines = sim:log(), {}, {}
  local most = options and options.events or EVENTS
  for index = math.max(1, #log - most + 1), #log do rows[#rows + 1] = log[index] end
  local clocks, names = {}, {}
  for _, event in ipairs(events_of(rows)) do
    local clock = clocks[event.host]
    if not clock then
      clock = {}
      clocks[event.host] = clock
      names[#names + 1] = event.host
    end
    for _, name in ipairs(event.of and event.of.clock and names or {}) do
      local there = event.of.clock[name]
      if there then clock[name] = math.max(clock[name] or 0, there) end
    end
    clock[event.host] = (clock[event.host] or 0) + 1
    if not event.of then event.clock = copied(clock, names) end
    lines[#lines + 1] = (event.of and "gets " or "sends ") .. words(event.row)
    lines[#lines + 1] = event.host .. " " .. json.encode(clock)
  end
  return table.concat(lines, "\n") .. "\n"
end
