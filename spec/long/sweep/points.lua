-- A point of the sweep is a network and its traffic. This module converts between points and their
-- names, and derives quantities from them.

local keys = require "neap.base.keys"

local points = {}

-- Each dimension has its default, followed by any other words. README.md describes them.
local DIMENSIONS = {
  { name = "transport", "udp", "tcp" },
  { name = "cast", "mcast", "ucast", "raft" },
  { name = "mode", "nak", "ack" },
  { name = "links", "all", "one", "shared" },
  { name = "members", 2 },
  { name = "senders", 1 },
  { name = "size", 1000 },
  { name = "mbit", 0 },
  { name = "rtt", 0.2 },
  { name = "queue", 0 },
  { name = "policer", 0 },
  { name = "jitter", 0 },
  { name = "loss", 0 },
  { name = "burst", 0 },
  { name = "reorder", 0 },
  { name = "late", 0 },
  { name = "outage", 0 },
  { name = "rate", 50 },
  { name = "incast", 0 },
  { name = "tolerance", false },
  { name = "seed", false },
}

local MAX_TCP_WINDOW = 4 * 2 ^ 20 -- The default maximum of tcp_wmem in Linux.

-- ---- Names --------------------------------------------------------------------------------------

--- Returns a point's name, such as "udp,mcast,nak,all,rtt=100,loss=5".
function points.name(point)
  local terms = {}
  for _, dimension in ipairs(DIMENSIONS) do
    local value = point[dimension.name]
    if type(value) == "string" then
      table.insert(terms, value)
    elseif value ~= dimension[1] then
      table.insert(terms, ("%s=%.10g"):format(dimension.name, value))
    end
  end
  return table.concat(terms, ",")
end

-- Splits "tcp" or "rtt<100" into the name of a dimension, an operator and a value.
local function read_term(term)
  local name, operator, number = term:match "^(%a+)([=<>])([%d.e]+)$"
  for _, dimension in ipairs(DIMENSIONS) do
    if keys.set(dimension)[term] then return dimension.name, "=", term end
    if dimension.name == name and type(dimension[1]) ~= "string" and tonumber(number) then
      return name, operator, tonumber(number)
    end
  end
  error(("sweep: unknown term '%s'; see spec/long/sweep/README.md"):format(term), 0)
end

--- Returns the point with this name. Omitted dimensions have their defaults.
function points.parse(text)
  local point = {}
  for _, dimension in ipairs(DIMENSIONS) do point[dimension.name] = dimension[1] end
  for term in text:gmatch "[^, ]+" do
    local name, operator, value = read_term(term)
    if operator ~= "=" then error(("sweep: a point cannot have '%s'"):format(term), 0) end
    point[name] = value
  end
  point.members = math.max(point.members, point.senders + 1)
  if point.policer + point.queue + point.incast > 0 and point.mbit == 0 then
    error("sweep: policer, queue and incast need mbit in " .. text, 0)
  end
  if point.cast == "raft" and not points.matches(point, { "udp", "nak", "all", "late=0" }) then
    error("sweep: raft cannot have tcp, ack, one, shared or late in " .. text, 0)
  end
  return point
end

--- Tests whether a point satisfies all terms of a list such as { "udp", "loss=0", "rtt<100" }.
function points.matches(point, terms)
  for _, term in ipairs(terms) do
    local name, operator, value = read_term(term)
    local actual = point[name]
    if not actual then return false end
    if not (operator == "=" and actual == value or operator == "<" and actual < value
      or operator == ">" and actual > value) then
      return false
    end
  end
  return true
end

--- Returns a copy of a point with some values replaced.
function points.with(point, changes)
  local copy = keys.copy(point)
  for name, value in pairs(changes) do copy[name] = value end
  return copy
end

-- ---- Derived quantities, in seconds and bytes ---------------------------------------------------

--- Returns the extra delay of data. Nothing overtakes within a TCP connection.
function points.late(point) return point.transport == "udp" and point.late / 1000 or 0 end

--- Returns the mean time from sending data to receiving the answer, on an empty link.
function points.round_trip(point) return (point.rtt + point.jitter) / 1000 + points.late(point) end

--- Returns the capacity in bytes per second, which is infinite without a bottleneck.
function points.capacity(point) return point.mbit > 0 and point.mbit * 125000 or math.huge end

--- Returns the size of the bottleneck's queue. The default is one round trip, but at least 5 ms and
--- some twenty packets.
function points.queue(point)
  if point.queue > 0 then return point.queue * 1000 end
  return math.floor(math.max(32000, point.mbit * 125 * math.max(point.rtt, 5)))
end

--- Returns the window of a TCP connection. Like a kernel's, it is just enough to fill the path and
--- the queue.
function points.tcp_window(point)
  if point.mbit == 0 then return MAX_TCP_WINDOW end
  local one_way = (point.rtt / 2 + point.jitter) / 1000
  local window = points.capacity(point) * one_way + points.queue(point)
  return math.min(MAX_TCP_WINDOW, window)
end

--- Returns how often a message must be sent to reach all its receivers.
function points.copies(point)
  local is_repeated = point.cast == "raft" or point.cast == "mcast" and point.transport == "tcp"
  return is_repeated and point.members - 1 or 1
end

return points
