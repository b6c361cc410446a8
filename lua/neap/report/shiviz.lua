-- Exports the packet log of a simulation for ShiViz, a viewer of happened-before graphs.
--
--     local text = require "neap.report.shiviz" (sim)
--
-- Each event takes two lines, in ShiViz's default format:
--
--     sends nakack msg seqno=5, 2 B
--     ann {"ann":12,"bob":7}
--     receives nakack msg seqno=5, 2 B
--     bob {"ann":12,"bob":8}
--
-- The vector clocks are reconstructed from the log. A lost packet has only a send event.

local json = require "neap.base.json"
local packets = require "neap.report.packets"

local DEFAULT_EVENTS = 1000 -- Log entries to export. Small, because ShiViz draws all at once.
local MAX_TEXT_BYTES = 160
local RECEIVE, SEND = 1, 2  -- Event kinds, in the order in which simultaneous events are listed.

-- Replaces whitespace, which ShiViz would take for the end of the host name.
local function host(name) return (name:gsub("%s", "_")) end

local function summary(entry)
  local text = entry.text:gsub("%c", " ")
  return #text > MAX_TEXT_BYTES and text:sub(1, MAX_TEXT_BYTES) .. "..." or text
end

-- Returns the send and receive events in time order. The copies of a multicast share one send.
local function list_events(entries)
  local events, send = {}, nil
  for index, entry in ipairs(entries) do
    if not (send and packets.is_same_multicast(send.entry, entry)) then
      send = { time = entry.sent, kind = SEND, index = index, entry = entry,
        host = host(entry.from) }
      events[#events + 1] = send
    end
    if entry.arrives and entry.to ~= entry.from then
      -- A receive must sort after its send, even on a link with zero latency.
      local time = math.max(entry.arrives, entry.sent + 1)
      events[#events + 1] = { time = time, kind = RECEIVE, index = index, entry = entry,
        host = host(entry.to), send = send }
    end
  end
  table.sort(events, function(a, b)
    if a.time ~= b.time then return a.time < b.time end
    if a.kind ~= b.kind then return a.kind < b.kind end
    return a.index < b.index
  end)
  return events
end

local function copy_clock(clock, names)
  local copy = {}
  for _, name in ipairs(names) do copy[name] = clock[name] end
  return copy
end

--- Formats the end of the packet log as ShiViz input.
---@param sim neap.Sim
---@param options? table `events`: the maximum number of log entries to export (default 1000)
---@return string text
return function(sim, options)
  local log, entries, lines = sim:log(), {}, {}
  local limit = options and options.events or DEFAULT_EVENTS
  for index = math.max(1, #log - limit + 1), #log do entries[#entries + 1] = log[index] end
  local clocks, names = {}, {}
  for _, event in ipairs(list_events(entries)) do
    local clock = clocks[event.host]
    if not clock then
      clock = {}
      clocks[event.host] = clock
      names[#names + 1] = event.host
    end
    for _, name in ipairs(event.send and event.send.clock and names or {}) do
      local sender_count = event.send.clock[name]
      if sender_count then clock[name] = math.max(clock[name] or 0, sender_count) end
    end
    clock[event.host] = (clock[event.host] or 0) + 1
    if not event.send then event.clock = copy_clock(clock, names) end
    lines[#lines + 1] = (event.send and "receives " or "sends ") .. summary(event.entry)
    lines[#lines + 1] = event.host .. " " .. json.encode(clock)
  end
  return table.concat(lines, "\n") .. "\n"
end
