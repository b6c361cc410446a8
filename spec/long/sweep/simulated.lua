-- A testbed in the simulator: the group of one point, on its network. See trials.lua for the
-- methods of a testbed.
--
-- Each member has a downlink with the point's capacity, which all senders share. On a shared
-- medium, all have the same one. If only one member is bad, the others are on a fast LAN.

local Member = require "long.sweep.member"
local neap = require "neap"
local points = require "long.sweep.points"

local Simulated = {}
Simulated.__index = Simulated

local LAN_LATENCY, ETHERNET_MTU = "100us", "1472B"
local FOUNDING_SECONDS, JOIN_SECONDS = 3, 60
local LOG_SIZE = 500000
local DATA_TYPES = { nakack = { "msg", "xmit_rsp", "parity" }, unicast = { "data" } }

local function duration(seconds) return ("%.0fns"):format(seconds * 1e9) end

local function size(bytes) return ("%.0fB"):format(bytes) end

-- The seed depends only on the point, so that the point's name reproduces a run.
local function seed_of(point)
  local seed = 0
  for char in points.name(point):gmatch "." do seed = (seed * 31 + char:byte()) % 2 ^ 31 end
  return seed
end

-- Calls f(from, to, index of to) for each link that has the point's properties.
local function each_bad_link(bed, f)
  for from = 1, bed.point.members do
    for to = 1, bed.point.members do
      local a, b = "m" .. from, "m" .. to
      if a ~= b and (bed.point.links ~= "one" or a == bed.target or b == bed.target) then
        f(a, b, to)
      end
    end
  end
end

local function set_bad_links(bed, settings)
  if bed.point.links ~= "one" then return bed.sim:set(settings) end
  each_bad_link(bed, function(from, to)
    bed.sim:set(points.with(settings, { from = from, to = to }))
  end)
end

local function form_group(bed, with)
  for index = 1, bed.point.members do
    local member = Member.new(bed.point, "m" .. index, with, "m1")
    member.channel = assert(bed.sim:join("sweep", member.options))
    bed.members[member.name] = member
    if index == 1 then bed:run(FOUNDING_SECONDS) end
  end
  for _, member in pairs(bed.members) do
    while member.size < bed.point.members and bed:now() < JOIN_SECONDS do bed:run(0.5) end
    assert(member.size == bed.point.members, "the group did not form")
  end
  bed:run(3 * points.round_trip(bed.point))
end

-- The leader is the first sender, because the proposals of the others cross one more link.
local function form_raft_cluster(bed, with)
  for index = 1, bed.point.members do
    local member = Member.new(bed.point, "m" .. index, with)
    bed.members[member.name] = member
    bed.sim:start(member.name, function()
      member.channel = assert(neap.join("sweep", member.options))
    end)
  end
  bed:run(JOIN_SECONDS)
  local leader = tonumber(bed.members.m1.channel.raft.leader:match "%d+")
  for index = 1, bed.point.senders do
    bed.senders[index] = "m" .. (leader + index - 2) % bed.point.members + 1
  end
  bed.target = "m" .. (leader - 2) % bed.point.members + 1
end

local function add_path(bed)
  local point = bed.point
  set_bad_links(bed, { jitter = duration(point.jitter / 1000), loss_burst = point.burst })
  bed.sim:set { tcp_window = size(points.tcp_window(points.with(point, { mbit = 0 }))) }
  if point.mbit > 0 then
    set_bad_links(bed, { capacity = size(points.capacity(point)),
      queue = point.policer == 0 and size(points.queue(point)) or nil,
      policer = size(point.policer * 1000), tcp_window = size(points.tcp_window(point)) })
    each_bad_link(bed, function(from, to, index)
      bed.sim:set { from = from, to = to, bottleneck = point.links == "shared" and 1 or index }
    end)
  end
  if points.late(point) == 0 then return end
  local layer = Member.layer(point)
  for _, from in ipairs(bed.senders) do
    for _, type in ipairs(DATA_TYPES[layer]) do
      bed.sim:delay { from = from, to = point.links == "one" and bed.target or nil, layer = layer,
        type = type, by = duration(points.late(point)) }
    end
  end
end

--- Forms the group of a point. The path then has its delays and its capacity, but no faults yet.
---@param options table stack parameters in `with`, and `observes` to use Simulated:packets
function Simulated.open(point, options)
  local bed = setmetatable({ point = point, members = {}, senders = Member.senders(point),
    target = Member.target(point) }, Simulated)
  bed.sim = neap.sim { seed = seed_of(point), checking = false, direct = true, mtu = ETHERNET_MTU,
    latency = LAN_LATENCY, log = options.observes and LOG_SIZE or 0 }
  set_bad_links(bed, { latency = duration(point.rtt / 2000) })
  local form = point.cast == "raft" and form_raft_cluster or form_group
  form(bed, options.with or {})
  add_path(bed)
  return bed
end

function Simulated:now() return self.sim:now() / 1e9 end

function Simulated:run(seconds) self.sim:run(duration(seconds)) end

function Simulated:send(name, load) self.sim:spawn(Member.send, self.members[name], load) end

function Simulated:status(name) return self.members[name]:status() end

function Simulated:set_faults(loss, reorder)
  set_bad_links(self, { loss = loss / 100, reorder = reorder / 100 })
end

function Simulated:cut(both_ways)
  local sender = self.senders[1]
  each_bad_link(self, function(from, to)
    if from == sender or both_ways and to == sender then self.sim:cut { from = from, to = to } end
  end)
end

function Simulated:heal() self.sim:heal() end

function Simulated:observe() self.observed_since = self.sim:now() end

function Simulated:packets()
  local log, list, since = self.sim:log(), {}, self.observed_since
  assert(log[1].sent <= since, "the packet log is too small")
  for _, packet in ipairs(log) do
    -- An IP multicast has an entry for each destination.
    if packet.sent >= since and (not packet.multicast or packet.to == self.senders[1]) then
      table.insert(list, packet)
    end
  end
  return list
end

function Simulated:describe(name) return self.members[name]:describe() end

function Simulated:close() self.sim:close() end

return Simulated
