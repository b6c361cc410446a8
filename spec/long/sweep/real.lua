-- A testbed with real processes and sockets, one network namespace each. See trials.lua for the
-- methods of a testbed, and real_member.lua for how the members are controlled.
--
-- Only the target's link is bad: wirefilter delays it, nftables drops its frames, and a token
-- bucket shapes or polices it towards the target. Needs root.

local Member = require "long.sweep.member"
local build = require "support.build"
local capture_reader = require "neap.wire.capture_reader"
local dissect = require "neap.wire.dissect"
local fs = require "neap.base.fs"
local netns = require "support.netns"
local points = require "long.sweep.points"
local serialize = require "neap.base.serialize"

local Real = {}
Real.__index = Real

local JOIN_SECONDS, REPLY_SECONDS = 30, 5
local FRAME_HEADERS = 42 -- Ethernet, IP and UDP, which the simulator's capacity does not count.
local FRAME_PREFIX = 4 -- The length in front of a packet in a TCP stream.

local function path_of(bed, name, suffix) return ("%s/%s.%s"):format(bed.net.dir, name, suffix) end

local function post(bed, name, ...)
  local file = assert(io.open(path_of(bed, name, "commands"), "ab"))
  file:write((assert(serialize.write { ... })))
  file:close()
  bed.posted[name] = (bed.posted[name] or 0) + 1
end

-- Posts a command, and returns the member's status once it has been executed.
local function call(bed, name, ...)
  post(bed, name, ...)
  return bed.net:await(REPLY_SECONDS, function()
    local status = bed:status(name)
    return status.executed == bed.posted[name] and status
  end, name .. " did not answer")
end

local function form_group(bed, names, with)
  local function await_view(name, size)
    bed.net:await(JOIN_SECONDS, function() return bed:status(name).size == size end,
      ("%s has no view of %d"):format(name, size))
  end
  for index, name in ipairs(names) do
    post(bed, name, "join", bed.point, with, bed.net:address "m1")
    bed.net:spawn(name, ("env NEAP_INTERFACE=eth0 %s run spec/long/sweep/real_member.lua %s %s")
      :format(build.neap, bed.net.dir, name))
    await_view(name, index)
  end
  for _, name in ipairs(names) do await_view(name, #names) end
end

--- Like Simulated.open. Raises an error for a point that it cannot reproduce.
function Real.open(point, options)
  assert(point.links == "one", "real sockets: only one member can be bad; add the term 'one'")
  assert(point.burst + point.reorder + point.late == 0,
    "real sockets: burst, reorder and late must be 0")
  local names = {}
  for index = 1, point.members do names[index] = "m" .. index end
  local bed = setmetatable({ point = point, senders = Member.senders(point), names = names,
    posted = {}, target = Member.target(point), net = netns.new(names) }, Real)
  bed.net:delay(bed.target, point.rtt / 2, point.jitter)
  form_group(bed, names, options.with)
  local packet = math.min(math.max(point.size, 1000), 1400)
  bed.mbit = point.mbit * (1 + FRAME_HEADERS / packet)
  if point.mbit > 0 and point.policer == 0 then
    bed.net:limit(bed.target, bed.mbit, points.queue(point))
  end
  bed:run(3 * points.round_trip(point))
  return bed
end

function Real.now() return netns.now() end

function Real.run(_, seconds) netns.sleep(seconds) end

function Real:send(name, load) call(self, name, "send", load) end

function Real:status(name)
  return serialize.read(fs.read_file(path_of(self, name, "status")) or "") or {}
end

function Real:heal()
  self.net:heal()
  if self.point.policer > 0 then -- nftables adds a second's worth to the burst.
    local limit = ("limit rate over %.0f bytes/second burst %.0f bytes")
      :format(self.mbit * 125000, self.point.policer * 1000)
    self.net:cut { to = self.target, matching = limit }
  end
  if self.loss == 0 then return end
  self.net:lose(self.loss, { from = self.target })
  self.net:lose(self.loss, { to = self.target })
end

function Real:set_faults(loss)
  self.loss = loss / 100
  self:heal()
end

function Real:cut(both_ways)
  self.net:cut { to = self.target, matching = "ip saddr " .. self.net:address(self.senders[1]) }
  if both_ways then
    self.net:cut { from = self.target, matching = "ether type != arp" }
  end
end

function Real:observe()
  for _, name in ipairs(self.names) do
    post(self, name, "capture", path_of(self, name, "pcapng"))
  end
end

function Real:packets()
  local list = {}
  for _, name in ipairs(self.names) do call(self, name, "capture", false) end
  for _, name in ipairs(self.names) do
    assert(capture_reader.read_file(path_of(self, name, "pcapng"), function(item)
      if item.kind ~= "packet" or item.direction ~= "sent" then return end
      local bytes = item.bytes:sub(item.transport == "tcp" and FRAME_PREFIX + 1 or 1)
      table.insert(list, { from = name, summaries = dissect.summaries(bytes) })
    end))
  end
  return list
end

function Real:describe(name) return call(self, name, "describe").description end

function Real:close() self.net:close() end

return Real
