-- The application of one member in the sweep, in the simulator and in a real process alike.
--
-- The members are m1 to mN. The last one sends, so that it is not the coordinator. The one before
-- it is the target: it gets the unicasts, and is the bad member if there is only one. Further
-- senders are m1, m2 and so on.

local keys = require "neap.base.keys"
local neap = require "neap"

local Member = {}
Member.__index = Member

local BATCH_BYTES = 32000 -- Sent per call without pauses, which saves CPU time.
local FILLER = "x"
local LAYERS = { mcast = "nakack", ucast = "unicast", raft = "raft" }

--- Returns the names of the senders.
function Member.senders(point)
  local names = { "m" .. point.members }
  for index = 2, point.senders do names[index] = "m" .. index - 1 end
  return names
end

--- Returns the name of the target.
function Member.target(point) return "m" .. point.members - 1 end

--- Returns the name of the reliable layer that carries the point's messages.
function Member.layer(point) return LAYERS[point.cast] end

-- Returns the name of the point's stack, and its parameters by layer.
local function stack_of(point, seed)
  local reliable = { loss_tolerance = point.tolerance and point.tolerance / 100 or nil }
  local settings = { [Member.layer(point)] = reliable }
  if point.cast == "raft" then
    local voters = {}
    for index = 1, point.members do voters[index] = "m" .. index end
    reliable.voters = table.concat(voters, ",")
    reliable.snapshot_bytes = "1GB" -- This application has no state.
    return "raft", settings
  end
  reliable.retransmission = point.mode
  if point.transport == "udp" then return "lan", settings end
  settings.tcpping = { initial_hosts = seed }
  return "tcp", settings
end

--- Creates a member. The caller joins with `member.options`, and sets `member.channel`.
---@param with table parameters by layer, which replace those of the shipped stack
---@param seed string the host of m1
function Member.new(point, name, with, seed)
  local member = setmetatable({ point = point, name = name, bytes = {}, delays = {}, size = 0,
    offered = 0, sending = 0 }, Member)
  local bytes, on = member.bytes, {}
  function on.message(msg)
    bytes[msg.from] = (bytes[msg.from] or 0) + msg.len
    local due = msg.from ~= name and msg.body:byte() ~= FILLER:byte() and msg.body:match "^%d+"
    if due then table.insert(member.delays, (neap.now() - tonumber(due)) / 1e9) end
  end
  function on.view(view)
    if member.size == point.members then member.excluded = member.excluded or view.left[1] end
    member.size = math.max(member.size, #view.members)
  end
  local stack, settings = stack_of(point, seed)
  if stack == "raft" then on.view = nil end
  for layer, values in pairs(with) do
    settings[layer] = settings[layer] or {}
    for parameter, value in pairs(values) do settings[layer][parameter] = value end
  end
  member.options = { stack = stack, name = name, on = on, with = settings }
  return member
end

-- Each message starts with the time at which it was due. A sender that was blocked catches up.
local function send_paced(member, load, options)
  local start = neap.now()
  for index = 1, load.count do
    local due = start + index * load.interval * 1e9
    local wait = due - neap.now()
    if wait >= 1 then neap.sleep(("%.0fns"):format(wait)) end
    local body = ("%.0f"):format(due) .. FILLER:rep(load.size)
    member.offered = member.offered + load.size
    if not member.channel:send(body:sub(1, load.size), options) then return end
  end
end

local function send_unpaced(member, load, options)
  local batch, deadline = {}, neap.now() + (load.seconds or 0) * 1e9
  for index = 1, load.count or math.ceil(BATCH_BYTES / load.size) do
    batch[index] = FILLER:rep(load.size)
  end
  repeat
    member.offered = member.offered + #batch * load.size
    -- A member that is left alone would send without waiting, and virtual time would stop.
  until not member.channel:send_batch(batch, options) or member.excluded or neap.now() >= deadline
end

--- Sends messages of `load.size` bytes. Yields until they are sent.
---@param load table `count` messages, at once or one after each `interval` in seconds; or as many
---  as possible for `seconds`
function Member:send(load)
  local send = load.interval and send_paced or send_unpaced
  self.sending = self.sending + 1
  send(self, load, { to = self.point.cast == "ucast" and Member.target(self.point) or nil })
  self.sending = self.sending - 1
end

--- Returns what the trials read from a member.
---@return table status the `bytes` delivered by sender and the `delays` of the paced messages;
---  `is_sending`, the bytes `offered` to the stack and `sent` by the transport, and the messages
---  `retransmitted` (not for raft); and the first member that was `excluded`
function Member:status()
  local layer, cast = self.channel[Member.layer(self.point)], self.point.cast
  local tail_xmits = cast == "ucast" and layer.tail_xmits or 0
  return { bytes = self.bytes, delays = self.delays, is_sending = self.sending > 0,
    offered = self.offered, sent = self.channel[self.point.transport].bytes_sent,
    retransmitted = cast ~= "raft" and layer.xmit_rsps_sent + tail_xmits, excluded = self.excluded }
end

--- Lists the metrics of the reliable layer that are not 0.
function Member:describe()
  local metrics, words = self.channel.stack:metrics()[Member.layer(self.point)], {}
  for _, name in ipairs(keys.sorted(metrics)) do
    local text = tostring(metrics[name])
    if text:find "[1-9]" then table.insert(words, name .. "=" .. text) end
  end
  return table.concat(words, " ")
end

return Member
