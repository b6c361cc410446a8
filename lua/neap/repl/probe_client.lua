-- The REPL's side of a profile, and of a trace at a member in another process. It polls a probe
-- (debug/probe.lua), whose replies it does not trust.

local errors = require "neap.base.errors"
local format = require "neap.base.format"
local introspect = require "neap.runtime.introspect"
local keys = require "neap.base.keys"
local probe = require "neap.debug.probe"
local quantity = require "neap.base.quantity"
local remote = require "neap.debug.remote"
local sampler = require "neap.debug.sampler"
local shape = require "neap.base.shape"
local task = require "neap.repl.task"
local time_slice = require "neap.base.time_slice"
local trace = require "neap.debug.trace"

local probe_client = {}

local POLL_INTERVAL = 200e6 -- Nanoseconds; short enough for a trace to seem live.
local TIMEOUT = "10s" -- The member may well be blocked by a slow handler.

local function check_duration(kind, duration)
  if duration <= probe.MAX_TIME[kind] then return duration end
  errors.raise("%s: the duration must be above 0 and at most %s", kind,
    tostring(quantity.time(probe.MAX_TIME[kind])))
end

local function new_asker(channel, name)
  return function(request)
    if name == channel.name then return probe.answer(channel, request) end
    return remote.ask(channel, name, { "probe", request }, TIMEOUT)
  end
end

local function open(ask, request) return shape.number(ask(request), "the reply") end

-- Calls step(id) at intervals and after `duration`, and closes the probe. Ends early if the
-- coroutine is cancelled. After an error, the probe is left to expire.
local function poll(world, ask, id, duration, step)
  local deadline = world:now() + duration
  repeat
    local delay = math.max(math.min(POLL_INTERVAL, deadline - world:now()), 1)
    local is_active = pcall(time_slice.run, world, time_slice.wait, world, world:waiter(), delay)
    if not is_active then break end
    local is_last = world:now() >= deadline
    step(id)
  until is_last
  pcall(ask, { close = id })
end

-- Runs `f` as the task of a command, and names the member in its error.
local function run(session, kind, name, f)
  local ok, result = pcall(task.run, session, kind, f)
  if not ok then errors.raise("%s at %s: %s", kind, name, errors.first_line(result)) end
  return result
end

--- Profiles the process of a member. Yields or runs the event loop.
---@param session table a ReplSession
---@param name string
---@param time neap.DurationLike
---@return string text
function probe_client.profile(session, name, time)
  local channel = session.is_remote(name) and session.member() or session.member(name)
  local duration, ask = check_duration("profile", quantity.limit(time)), new_asker(channel, name)
  return run(session, "profile", name, function()
    local id, figures = open(ask, { open = "profile" }), nil
    poll(session.world, ask, id, duration, function() figures = ask { read = id } end)
    return name .. ": " .. sampler.format(figures, session.sim ~= nil)
  end)
end

-- A seqno or view number that is too large for a Lua number is a string.
local function read_serial(value, path)
  return (type(value) == "string" and shape.text or shape.number)(value, path)
end

local text, number = shape.optional(shape.text), shape.optional(shape.number)
local serial = shape.optional(read_serial)
local read_event = shape.record { time = shape.number, text = shape.text, kind = shape.text,
  member = text, layer = text, label = text, header = text, type = text, from = text, to = text,
  coordinator = text, turn = number, count = number, bytes = number, seqno = serial, last = serial,
  view = serial }
local read_events = shape.record { events = shape.cut_list(read_event, probe.EVENTS_PER_REPLY),
  dropped = shape.number }

--- Starts a trace at a member in another process. Yields or runs the event loop until it has begun.
---@param session table a ReplSession
---@param options table as for trace.new; `member` is a name
---@param owned table<neap.Trace, true> gets the trace at once, so that it can be stopped
---@return neap.Trace
function probe_client.trace(session, options, owned)
  local world, channel, name = session.world, session.member(), options.member
  local filter, ask = keys.copy(options), new_asker(channel, name)
  filter.where, filter.print, filter.count, filter.time = nil, nil, nil, nil
  filter.from, filter.to = introspect.name_of(filter.from), introspect.name_of(filter.to)
  local source, duration, poller, pending, is_over = {}, 0, nil, nil, false
  function source.tap_open(_, _, _, limit)
    duration = check_duration("trace", limit)
    return true
  end
  function source.tap_take() return pending, is_over, 0 end
  function source.tap_close() if poller then time_slice.cancel(poller) end end
  local t = trace.new(world, options, source) --[[@as table]]
  t.start_time, t.full = 0, true -- It ends at `count`, instead of counting the rest.
  owned[t] = true
  local function show(events)
    pending = not t.ended and events
    t:print_buffered()
    pending = nil
  end
  local function fetch(id)
    for _ = 1, probe.MAX_EVENTS / probe.EVENTS_PER_REPLY do
      local reply = read_events(ask { read = id }, "reply")
      show(reply.events)
      if t.shown >= t.count then
        t.failed = ("printed %s (raise 'count')"):format(format.count(t.shown, "event"))
        show {}
      end
      if t.ended then return end
      if reply.dropped > 0 then
        t.show(("trace %d: %s dropped %s; narrow the filter"):format(t.id, name,
          format.count(reply.dropped, "event")))
      end
      if #reply.events < probe.EVENTS_PER_REPLY then return end
    end
  end
  local function follow(id)
    local ok, problem = pcall(poll, world, ask, id, duration, fetch)
    is_over, t.failed = true, not ok and name .. ": " .. errors.first_line(problem) or nil
    show {}
  end
  return run(session, "trace", name, function()
    local layers = channel.stack:layers()
    local client = { channel.name, channel.stack[layers[#layers]]:status().physical_address }
    local ok, id = pcall(open, ask, { open = "trace", filter = filter, client = client })
    if not ok then
      t:stop()
      error(id, 0)
    end
    poller = world:spawn(follow, nil, id)
    if t.ended then source.tap_close() end
    return t
  end)
end

return probe_client
