-- channel: one member's handle on a group.
--
-- The world hands it rows, in the order in which they rose: messages go to receiving.lua, notes
-- (views, ends of sends, warning, room, the end) are dealt with here, sends in sending.lua.
--
-- It stays alive as long as it is open, whether anybody refers to it or not.

local C = require "neap.base.cdef"
local Calls = require "neap.channel.rpc"
local Handle = require "neap.channel.pending_send"
local Options = require "neap.base.options"
local PRIVATE = require "neap.runtime.private"
local Receiving = require "neap.channel.deliver"
local Sending = require "neap.channel.send"
local Stack = require "neap.channel.stack_proxy"
local aliases = require "neap.base.aliases"
local changes = require "neap.channel.reconfig"
local State = require "neap.channel.state"
local core = require "neap.core"
local events = require "neap.runtime.events"
local ffi = require "ffi"
local keys = require "neap.base.keys"
local message = require "neap.runtime.message"
local errors = require "neap.base.errors"
local policy = require "neap.channel.policy"
local suggest = require "neap.base.suggest"
local view_of = require "neap.runtime.view"

local Channel = {}


local EVENTS = { "message", "batch", "view", "error", "warning", "writable", "state",
  "state_request", "membership", "decision" }
local OPTIONS = { stack = "any", name = "string", with = "any", on = "table" }

local function code_text(code) return ffi.string(C.neap_bind_code_text(code)) end

-- ---- opening ------------------------------------------------------------------------------------

local function known(list, key, what)
  for _, name in ipairs(list) do
    if name == key then return end
  end
  errors.raise("%s '%s' is not known%s", what, tostring(key), suggest.choices(key, list))
end

local function check_handler(event, handler)
  known(EVENTS, aliases.resolve(aliases.channel_events, event), "the event")
  if handler ~= nil and type(handler) ~= "function" and
    not (event == "state" and type(handler) == "table") then
    errors.raise("on(\"%s\", f) takes a function, not a %s", event, type(handler))
  end
  if event == "state" then State.check_handler(handler) end
end

local function check_options(options)
  options = Options.check("join", options, OPTIONS)
  if options.stack == nil then
    errors.raise("join: option 'stack' is required, as in join(\"group\", { stack = \"lan\" })")
  end
  if options.name and #options.name >= C.NEAP_NAME_MAX then
    errors.raise("join: option 'name' must be at most %d bytes long, got %d",
      C.NEAP_NAME_MAX - 1, #options.name)
  end
  if options.on == nil then return end
  if options.on.message and options.on.batch then
    errors.raise("a message goes to one of the two: on.message or on.batch")
  end
  for _, event in ipairs(keys.sorted(options.on)) do check_handler(event, options.on[event]) end
end

local function refresh_address(channel)
  local pointer = channel[PRIVATE].pointer
  if pointer.stack ~= nil then channel.address = message.address(pointer.stack.self) end
end

-- Opens a channel in this world; it joins as the world is driven.  nil, code, detail when a layer
-- cannot open.
function Channel.open(world, cluster, options)
  if type(cluster) ~= "string" or cluster == "" or #cluster >= C.NEAP_NAME_MAX then
    errors.raise("a group has a name of 1 to %d bytes", C.NEAP_NAME_MAX - 1)
  end
  check_options(options)
  local stacks = require "neap.stack"
  local ready = stacks.ready(options.stack, options.with)
  for _, layer in ipairs(ready.description.layers) do
    if layer.class.maker then
      core.maker(world.handle, layer.class.class, layer.class.maker)
      if world.is_sim and layer.class.headers then
        core.sim_know(world.handle, layer.class.headers)
      end
    end
  end
  local name = options.name or world:default_name()
  local label = world.tracks_input and world:input { "join", name, cluster, ready.description }
    or nil
  local pointer, id = core.open(world.handle, ready.spec, cluster, name)
  if not pointer then return nil, "system", id end

  local channel = setmetatable({ name = name, cluster = cluster }, Channel)
  channel[PRIVATE] = {
    world = world, id = id, description = ready.description, handlers = {},
    label = label and label[2] or name, -- in a run that is kept
    pointer = ffi.cast("struct neap_channel *", pointer),
    views = {}, peers = {}, by_address = {}, tickets = {}, joiners = {}, leavers = {},
  }
  channel[PRIVATE].sending, channel[PRIVATE].calls = Sending.new(channel), Calls.new(channel)
  channel[PRIVATE].receiving = Receiving.new(channel)
  channel[PRIVATE].state = State.new(channel)
  channel.stack = Stack.new(channel)
  refresh_address(channel)
  world.channels[id], world.open_channels, world.last_id = channel, world.open_channels + 1, id
  if world.collector then world.collector:opened(channel) end
  for _, event in ipairs(keys.sorted(options.on or {})) do channel:on(event, options.on[event]) end
  return channel
end

-- Waits until the first view is there.
function Channel.join(world, cluster, options)
  world:check_can_wait "join"
  local channel, code, detail = Channel.open(world, cluster, options)
  if not channel then return nil, code, detail end
  local waiter = world:waiter()
  table.insert(channel[PRIVATE].joiners, waiter)
  local joined
  joined, code, detail = world:wait(waiter)
  if joined then return channel end
  return nil, code, detail
end

-- ---- what users call ----------------------------------------------------------------------------

local methods = {}

-- What is inside the channel that a method was called on.
local function inside_of(channel, method)
  if type(channel) ~= "table" or not channel[PRIVATE] then
    errors.raise("%s is called with a colon: channel:%s(...)", method, method)
  end
  return channel[PRIVATE]
end

-- Of handlers only counts whether messages are taken, and whether there is a policy.
local function watch_handler(inside, event, there)
  if event == "message" or event == "batch" then
    inside.world:input { "takes", inside.label, event, there }
  elseif event == "membership" then
    inside.world:input { "policy", inside.label, there }
  end
end

function methods:on(event, handler)
  local inside = inside_of(self, "on")
  event = aliases.resolve(aliases.channel_events, event)
  check_handler(event, handler)
  if handler and (event == "message" or event == "batch") then
    local other = event == "message" and "batch" or "message"
    if inside.handlers[other] then
      errors.raise("there is a handler for \"%s\": a message goes to one of the two", other)
    end
    inside.world:defer(function()
      if inside.world.tracks_input then inside.world:input { "serve", inside.label } end
      inside.receiving:deliver_waiting()
    end)
  end
  inside.handlers[event] = handler or nil
  if inside.world.tracks_input then watch_handler(inside, event, handler ~= nil) end
  if event == "membership" and inside.pointer then
    C.neap_bind_policy(inside.pointer, handler ~= nil)
  end
end

-- The current view, or nil before the first.
function methods:view()
  return inside_of(self, "view").view
end

function methods:send(body, options)
  return inside_of(self, "send").sending:send(body, options)
end

-- Waits until everybody has what was sent before.
function methods:flush_sent(options)
  return inside_of(self, "flush_sent").sending:flush(options)
end

-- Gets the state of the group from another member; the handler for "state" is given it.
function methods:get_state(options)
  return inside_of(self, "get_state").state:get(options)
end

-- First what was sent before is waited for, as far as the stack can tell and time allows.
local function leave(channel)
  local inside, gms = channel[PRIVATE], channel.gms
  if channel:is_open() and inside.view then
    channel:flush_sent { timeout = gms and gms.leave_timeout or "1s" }
  end
  if inside.closed then return true end
  if inside.world.tracks_input then inside.world:input { "leave", inside.label } end
  core.leave(inside.world.handle, inside.id)
  local waiter = inside.world:waiter()
  table.insert(inside.leavers, waiter)
  return inside.world:wait(waiter)
end

-- Leaves in good order, and waits until that is done; { wait = false }: does not wait.
function methods:leave(options)
  local inside = inside_of(self, "leave")
  if inside.closed then return true end
  if inside.broken then return self:close() end
  if type(options) == "table" and options.wait == false then
    inside.world:spawn(leave, nil, self)
    return true
  end
  inside.world:check_can_wait "leave"
  return leave(self)
end

-- At once, without a goodbye; twice is fine.
function methods:close()
  local inside = inside_of(self, "close")
  if inside.closed then return true end
  if inside.world.tracks_input then inside.world:input { "close", inside.label } end
  core.close(inside.world.handle, inside.id)
  if inside.pointer.state == C.NEAP_CHANNEL_CLOSED then Channel.shut(self) end
  return true
end

function methods:is_open()
  local inside = inside_of(self, "is_open")
  return not inside.closed and inside.pointer.state ~= C.NEAP_CHANNEL_CLOSED
end

-- ---- notes --------------------------------------------------------------------------------------

-- Views, one after the other, in a coroutine of their own.
local function tell_view(channel, view)
  local inside = channel[PRIVATE]
  if not inside.handlers.view then return end
  table.insert(inside.views, view)
  if inside.viewing then return end
  inside.viewing = true
  inside.world:start(function()
    while #inside.views > 0 do
      local next_view = table.remove(inside.views, 1)
      if inside.handlers.view then inside.receiving:call(inside.handlers.view, next_view) end
    end
    inside.viewing = false
  end)
end

local function wake_all(list, ...)
  while #list > 0 do table.remove(list, 1).wake(...) end
end

-- Who can be sent to, by name and by address; the peers live as long as the kept note.
local function learn_peers(channel, pointer)
  local inside = channel[PRIVATE]
  inside.peers, inside.by_address = {}, {}
  for index = 1, pointer.count do
    local peer = pointer.members[index - 1]
    local name, address = message.name(peer), message.address(peer)
    inside.by_address[address] = peer
    local known_peers = inside.peers[name] or {}
    known_peers[#known_peers + 1] = peer
    inside.peers[name] = known_peers
  end
end

-- By event name: function(channel, payload, event). A handler returns true if it keeps the event.
local on_event = {}

function on_event.view(channel, payload, event)
  local inside = channel[PRIVATE]
  inside.view = view_of(payload.view)
  learn_peers(channel, payload.view)
  C.neap_bind_view_keep(inside.pointer, event)
  -- Its own address in this view: the stack may have started over since the view rose.
  for index = 1, payload.view.count do
    local peer = payload.view.members[index - 1]
    if peer.self then channel.address = message.address(peer) end
  end
  wake_all(inside.joiners, true)
  inside.sending:view_changed()
  inside.calls:view_changed()
  if inside.world.collector then inside.world.collector:view(channel, inside.view) end
  if inside.world.repl_server then inside.world.repl_server:view(channel, inside.view) end
  tell_view(channel, inside.view)
  return true
end

function on_event.connect_failed(channel, payload)
  local inside = channel[PRIVATE]
  inside.failure = { code_text(payload.code), ffi.string(payload.reason) }
  wake_all(inside.joiners, nil, inside.failure[1], inside.failure[2])
end

function on_event.disconnected(channel)
  wake_all(channel[PRIVATE].leavers, true)
end

function on_event.closed(channel)
  Channel.shut(channel)
end

function on_event.rsvp_ack(channel, payload)
  local handle = channel[PRIVATE].tickets[payload.request_id]
  if handle then handle:on_acked(message.name(payload.peer), tonumber(payload.elapsed)) end
end

function on_event.rsvp_done(channel, payload)
  local tickets = channel[PRIVATE].tickets
  local handle = tickets[payload.request_id]
  tickets[payload.request_id] = nil
  if not handle then return end
  handle:on_done(payload.code, Handle.found(payload.members))
  if handle.result[2] == "timeout" and keys.set(handle.missing)[channel.name] then
    channel[PRIVATE].sending:warn_no_handler "a synchronous send timed out"
  end
end

function on_event.reconfig_done(channel, payload)
  changes.settled(channel, ffi.string(payload.layer), payload.code,
    Handle.found(payload.missing))
end

function on_event.settings_done(channel, payload)
  changes.agreed(channel, payload)
end

function on_event.warning(channel, payload)
  local inside = channel[PRIVATE]
  local warning = { text = ffi.string(payload.text) }
  if payload.peer ~= nil then warning.peer = message.name(payload.peer) end
  inside.last_warning = warning
  if inside.world.collector then inside.world.collector:warning(channel, warning.text) end
  if inside.world.repl_server then inside.world.repl_server:warning(channel, warning.text) end
  local handler = inside.handlers.warning
  if handler then inside.world:start(function() inside.receiving:call(handler, warning) end) end
end

-- Who is in the group, and why.
function on_event.decision(channel, payload)
  local inside = channel[PRIVATE]
  local handler = inside.handlers.decision
  if not handler then return end
  local decision = { text = ffi.string(payload.text), peer = message.name(payload.peer) }
  inside.world:start(function() inside.receiving:call(handler, decision) end)
end

function on_event.order_view(channel, payload)
  local inside = channel[PRIVATE]
  local handler = inside.handlers.membership
  if not handler then return end -- C has been told that there is none.
  local places = policy.answer(payload, handler, function(text) inside.receiving:report(text) end)
  local number = tonumber(payload.proposal_id)
  if inside.world.tracks_input then
    inside.world:input { "ordered", inside.label, number, places }
  end
  policy.order(inside.pointer, number, places)
end

function on_event.writable(channel, payload)
  channel[PRIVATE].sending:on_room(payload.peer)
end

function on_event.connection_reset(channel, payload)
  if payload.peer ~= nil then channel[PRIVATE].calls:on_reset(message.address(payload.peer)) end
end

for _, name in ipairs(State.EVENTS) do
  on_event[name] = function(channel, payload) channel[PRIVATE].state:on_event(name, payload) end
end

function on_event.drain(channel, payload)
  channel[PRIVATE].state:on_drain(payload.barrier_id)
end

function on_event.resume_delivery(channel)
  channel[PRIVATE].receiving:deliver_waiting()
end

-- Excluded: the stack starts over under a new address, and so do the senders' workers.
function on_event.rejoin(channel)
  channel[PRIVATE].receiving:retire()
  C.neap_bind_view_keep(channel[PRIVATE].pointer, nil)
  channel[PRIVATE].peers, channel[PRIVATE].by_address = {}, {}
  channel[PRIVATE].sending:reset "reset"
  channel[PRIVATE].calls:reset "reset"
  changes.reset(channel, "reset")
  channel[PRIVATE].state:reset "reset"
  refresh_address(channel)
end

function Channel:on_messages(slot)
  self[PRIVATE].receiving:on_messages(slot)
end

function Channel:on_event(event)
  local payload, definition = events.payload(event)
  local kept = on_event[definition.name](self, payload, event)
  if not kept then C.neap_bind_free_event(event) end
end

-- A layer in Lua raised: the stack stands still, so that one can look at it.  Nobody waits for it
-- any more.
function Channel:on_layer_failure(text, layer)
  local inside = self[PRIVATE]
  inside.broken = text
  inside.failed_layer = layer
  inside.sending:reset("closed", text)
  inside.calls:reset("closed", text)
  inside.state:reset("closed", text)
  wake_all(inside.joiners, nil, "closed", text)
  wake_all(inside.leavers, nil, "closed", text)
  inside.receiving:report(text)
end

-- ---- the end ------------------------------------------------------------------------------------

-- The stack is gone.  Whoever waits hears it; the handle of C goes when no callback needs it.
function Channel:shut()
  local inside = self[PRIVATE]
  if inside.closed then return end
  if inside.world.collector then inside.world.collector:ends(self) end
  inside.closed = true
  inside.peers, inside.by_address = {}, {} -- They go with the stack.
  inside.world.open_channels = inside.world.open_channels - 1
  inside.receiving:retire()
  inside.sending:reset "closed"
  inside.calls:reset "closed"
  inside.state:reset "closed"
  wake_all(inside.joiners, nil, "closed", inside.failure and inside.failure[2])
  wake_all(inside.leavers, true)
  changes.reset(self, "closed")
  inside.world:defer(function() Channel.bury(self) end)
end

-- The world ends, and takes the handle of C along.
function Channel:abandon()
  Channel.shut(self)
  self[PRIVATE].world.channels[self[PRIVATE].id] = nil
  self[PRIVATE].pointer = nil
end

function Channel:bury()
  local inside = self[PRIVATE]
  if not inside.closed or inside.receiving.busy > 0 or not inside.pointer then return end
  core.free(inside.world.handle, inside.id)
  inside.world.channels[inside.id] = nil
  inside.pointer = nil
end

-- ---- the object ---------------------------------------------------------------------------------

-- Methods first, then layers: bob.nakack is bob.stack.nakack.
function Channel.__index(channel, key)
  local method = methods[key] or Channel[key]
  if method ~= nil then return method end
  local stack = rawget(channel, "stack")
  return stack and stack[Stack.layer](key) or rawget(channel, aliases.channel_fields[key])
end

function Channel.__tostring(channel)
  local view = channel[PRIVATE].view
  return ("channel %s in %s, %s"):format(channel.name, channel.cluster,
    channel[PRIVATE].closed and "closed" or "view " .. (view and view.id or "none yet"))
end

return Channel
