-- Probes: traces and profiles that a member runs for a REPL in another process.
--
-- These requests of remote inspection (remote.lua) are tables of the form { "probe", request }:
--
--     { open = "profile" }   starts a probe, and returns its id
--     { open = "trace", filter = FILTER, client = { NAME, PHYSICAL_ADDRESS } }
--     { read = id }          returns the figures so far, or the next events
--     { close = id }
--
-- A probe is a lease, which each read renews. It also ends with its channel, and at a time limit.

local C = require "neap.base.cdef"
local argument = require "neap.base.argument"
local errors = require "neap.base.errors"
local format = require "neap.base.format"
local introspect = require "neap.runtime.introspect"
local keys = require "neap.base.keys"
local sampler = require "neap.debug.sampler"
local serialize = require "neap.base.serialize"
local trace = require "neap.debug.trace"

local probe = {}

--- The longest duration of each kind of probe, in ns.
probe.MAX_TIME = { trace = 600e9, profile = 60e9 }
--- The events that a trace holds, and those in one reply, which fits in a message even on a stack
--- without fragmentation.
probe.MAX_EVENTS, probe.EVENTS_PER_REPLY = 1000, 40

local MAX_OPEN = { trace = 4, profile = 1 } -- Per process. Other taps are left for its own REPLs.
local MAX_FILTER_BYTES = 1000
local MAX_NAME_BYTES = 15 -- Events may have only this much of a member's name.
-- A lease counts ticks, not time, so that it survives the blocked loop that it is meant to explain.
local TICK, LEASE_TICKS = 1e9, 5

-- ---- Kinds of probe -----------------------------------------------------------------------------

-- By kind, a function(world, channel, request) that returns the functions `read` and `stop`.
local openers = {}

function openers.profile(world, _channel, _request) return sampler.start(world) end

local function check_filter(filter)
  local _, problem = serialize.write(argument.typed("trace", "the filter", filter, "table"),
    "filter", MAX_FILTER_BYTES)
  if problem then errors.raise("%s", problem) end
  -- A filter matches whole bodies. With a longer one, a peer could test guesses of the bytes that
  -- the packet buffer omits.
  local body = serialize.to_body(filter.body)
  if type(body) == "string" and #body > C.NEAP_BUFFER_BODY_BYTES then
    errors.raise("'body' may have at most %d bytes at another member, got %d",
      C.NEAP_BUFFER_BODY_BYTES, #body)
  end
end

-- The engine hides the requests and replies of inspection, but not their packets and acks, each of
-- which would cause further reads. Returns a function that tests whether an event may be one.
local function new_polling_test(filter, client)
  local name, address = unpack(argument.typed("trace", "the client", client, "table"), 1, 2)
  name = tostring(name):sub(1, MAX_NAME_BYTES)
  local function is_client(peer)
    return peer and (peer == address or peer:sub(1, MAX_NAME_BYTES) == name)
  end
  return function(event)
    if event.kind == "timer" then return event.layer == "unicast" and not filter.timer end
    local is_ack = event.label == "unicast ack" or event.label == "unicast highest"
    return (is_ack or event.layer == "wire") and (is_client(event.from) or is_client(event.to))
  end
end

-- After MAX_EVENTS, the engine only counts events. The trace is replaced once the client has read
-- them all, so that a flood costs little and the client learns where the gap is.
function openers.trace(world, channel, request)
  local filter = request.filter
  check_filter(filter)
  local is_polling = new_polling_test(filter, request.client)
  local queue, options, start = {}, keys.copy(filter), world:now()
  options.member, options.count, options.time = channel.name, probe.MAX_EVENTS, 0
  options[trace.GROUP] = not world.is_sim and channel.group or nil
  options.print = function(_, event)
    if not event or not filter.internal and is_polling(event) then return end
    event.time = math.max(event.time - start, 0)
    table.insert(queue, event)
  end
  local t = trace.new(world, options) --[[@as table]]
  local function read()
    t:print_buffered()
    if t.ended then errors.raise "a REPL at that member has stopped the trace" end
    local reply = { events = {}, dropped = 0 }
    for index = 1, probe.EVENTS_PER_REPLY do reply.events[index] = table.remove(queue, 1) end
    if not queue[1] and t.shown > probe.MAX_EVENTS / 2 then
      t:stop()
      reply.dropped = t.more
      t = trace.new(world, options) --[[@as table]]
    end
    return reply
  end
  return read, function() t:stop() end
end

-- ---- Leases -------------------------------------------------------------------------------------

-- By world, the open probes by id. They lead back to the world, so only their timers keep such a
-- table alive.
local probes_of = setmetatable({}, { __mode = "kv" })
local last_id = 0

local function open(channel, request)
  local world, kind, count = introspect.world(channel), request.open, 0
  local probes = probes_of[world] or {}
  for _, other in keys.each(probes) do -- any order: counts
    if other.kind == kind then count = count + 1 end
  end
  if count == MAX_OPEN[kind] then
    errors.raise("its process is already running %s; try again later", format.count(count, kind))
  end
  local read, stop = openers[kind](world, channel, request)
  last_id = last_id + 1
  local self = { id = last_id, kind = kind, channel = channel, read = read, idle_ticks = 0 }
  local deadline = world:now() + probe.MAX_TIME[kind] + LEASE_TICKS * TICK
  function self.close()
    probes[self.id] = nil
    world:remove_observer(self)
    self.timer.wake()
    stop()
  end
  function self.on_close(_, closed) if closed == channel then self.close() end end
  self.timer = world:start_timer(TICK, function()
    self.idle_ticks = self.idle_ticks + 1
    if self.idle_ticks < LEASE_TICKS and world:now() < deadline then return TICK end
    self.close()
    return 0
  end)
  probes_of[world], probes[self.id] = probes, self
  world:add_observer(self)
  return self.id
end

--- Answers a request of this process. Raises an error if it is invalid or refused.
---@param channel neap.Channel
---@param request any
---@return any reply
function probe.answer(channel, request)
  argument.typed("probe", "the request", request, "table")
  if openers[request.open] then return open(channel, request) end
  local self = (probes_of[introspect.world(channel)] or {})[request.read or request.close]
  if not self or self.channel ~= channel then errors.raise "it has expired" end
  if not request.read then return self.close() end
  self.idle_ticks = 0
  return self.read()
end

--- Answers a request of another member, if this process allows that.
---@param channel neap.Channel
---@param request any
---@return any reply
function probe.serve(channel, request)
  local world = introspect.world(channel)
  if world.is_guest then
    errors.raise("it runs inside a host program; attach to it to trace it, and use the host's "
      .. "profiler")
  end
  if not world.repl_server then
    errors.raise "its process accepts no REPL; restart it with `neap run --repl` or NEAP_REPL=1"
  end
  return probe.answer(channel, request)
end

return probe
