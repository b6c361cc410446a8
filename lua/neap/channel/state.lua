-- The application side of state transfer. Connects channel:get_state and the "state" and
-- "state_request" handlers to the C channel, which does the bookkeeping.
--
-- The requester runs the steps that csrc/channel/fetch.c says are due, each in its own coroutine.
--
-- On state_request, the provider waits until the C channel has paused the multicasts and no handler
-- is running for one (csrc/channel/pause.c). The pause lasts until its own handler has returned.

local C = require "neap.base.cdef"
local Options = require "neap.base.options"
local PRIVATE = require "neap.runtime.private"
local StateWatch = require "neap.channel.state_watch"
local commands = require "neap.channel.commands"
local core = require "neap.core"
local errors = require "neap.base.errors"
local ffi = require "ffi"
local message = require "neap.runtime.message"
local quantity = require "neap.base.quantity"

local State = {}
State.__index = State

local NO_HANDLER_DELAY = 1e9 -- A snapshot waits this long (ns) for a handler without a warning.
-- A member that is alone fails a fetch only after this time (ns, a guess). A loop of retries would
-- otherwise stop the clock of a simulation, and with it the merge that brings a provider back.
local ALONE_DELAY = 100e6
local LEAVING_REASON = "the state provider is leaving"
local HANDLER_FIELDS = { begin = "function", chunk = "function", commit = "function",
  abort = "function" }

--- The stream to which a "state_request" handler writes the state.
---@class neap.StateWriter
---@field write fun(self: neap.StateWriter, bytes: string): ... Appends to the state, and yields for
---  flow control. The member gets no multicasts meanwhile. Returns true, or nil, "closed" and a
---  detail once the transfer has ended.
---@field size fun(self: neap.StateWriter, bytes: integer) Announces the total size, which only
---  serves the requester's reports of progress.

--- A "state" handler that receives the state in chunks. All of its functions may yield.
--- `begin`, `chunk` and `commit` fail the transfer by raising an error or returning nil, reason.
---@class neap.StateReceiver
---@field begin? fun(from: string) Called first, with the provider's name.
---@field chunk? fun(text: string, done: integer, total: integer) Gets the next bytes of the
---  state, which can be those of several writes, or part of one.
---@field commit? fun() Called after the last chunk.
---@field abort? fun(reason: string) Called instead of `commit` if the transfer fails or restarts.

--- Options of channel:get_state.
---@class neap.StateOptions: NeapStrict
---@field from? string Name or address of the provider. Default: the first other member of the view.
---  This member's own name keeps the local state, and declares it valid.
---@field timeout? neap.DurationLike Time limit for the whole transfer, including the handlers. A
---  `commit` that has been called by then still installs the state. By default, or with 0, only the
---  time without progress at the provider is limited, by state_transfer.stall_timeout.
---@field progress? fun(done: integer, total: integer) Called after each chunk, in bytes; `total` is
---  0 if unknown.
local OPTIONS = { from = "any", timeout = "any", progress = "function" }

--- Creates the state transfer endpoint of a channel.
---@param channel neap.Channel
---@return table state
function State.new(channel)
  return setmetatable({
    channel = channel, private = channel[PRIVATE], world = channel[PRIVATE].world,
    request = nil, -- The get_state that has not returned: { waiter, progress }.
    chunks = {}, -- The state so far, if the handler is a function.
    is_advancing = false, -- See `advance`.
    awaits_message_handler = false, -- The automatic fetch is repeated once one is set.
    loading = nil, -- The name of the requester's handler that has not returned.
    step = nil, -- The struct neap_fetch_step for which it runs.
    loader = nil, -- The coroutine of that step.
    event_waiters = {}, -- Woken by every event; see wait_for_event.
  }, State)
end

--- Raises a usage error if a "state" handler is a table with invalid fields.
---@param handler any
function State.check_handler(handler)
  if type(handler) == "table" then Options.check('on("state")', handler, HANDLER_FIELDS) end
end

-- Returns a Call for channel/activity.lua.
local function new_call(name, f)
  return { name = ('"%s" handler'):format(name), f = f, is_transfer = true }
end

--- Sends a reply to the state_transfer layer.
---@param name string event name
---@param request_id integer
---@param reason? string the reason for a refusal (state_stop)
---@return integer code 0 or a negative error code
function State:send_event(name, request_id, reason)
  return commands.run(self.private, "state_event",
    { event = name, request_id = request_id, reason = reason })
end

local function wait_for_event(self)
  local waiter = self.world:waiter()
  table.insert(self.event_waiters, waiter)
  self.world:wait(waiter)
end

local function wake_event_waiters(self)
  for _ = 1, #self.event_waiters do table.remove(self.event_waiters, 1).wake(true) end
end

-- Takes the results of Activity:call for a handler that provides or installs state. Reports a
-- failure, and returns nil and its description for get_state. Else returns true and the result.
local function check_results(self, call, ok, result, reason, detail)
  local text = ok and not result and reason ~= nil
    and ("the %s has failed: %s"):format(call.name, errors.describe(reason))
  if ok and not text then return true, result end
  if text and detail ~= nil then text = text .. ": " .. errors.describe(detail) end
  self.private.dispatcher:report(text or result, call.f)
  return nil, text or nil
end

-- ---- Provider -----------------------------------------------------------------------------------

-- Sends `text`, and yields while flow control holds it back. Fails if the transfer was cancelled.
local function write(self, session, text)
  local offset = 0
  while not session.stopped and not self.private.closed do
    local accepted = commands.run(self.private, "state_write", { request_id = session.request_id,
      bytes = text, offset = offset, total_bytes = tonumber(session.total) })
    session.stopped = accepted < 0 -- The event state_stop may still be on its way.
    if session.stopped then break end
    offset = offset + accepted
    session.call.idle_since = offset == #text and self.world:now() or math.huge
    if offset == #text then return true end
    session.waiter = self.world:waiter()
    self.world:wait(session.waiter)
    session.waiter = nil
  end
  return nil, "closed", "the state transfer has ended"
end

local function new_writer(self, session)
  local out = {}
  function out.write(_, chunk, surplus)
    if type(surplus) == "string" then
      errors.raise "out:write: expected one string, got several; join them with '..'"
    end
    if type(chunk) ~= "string" then
      errors.raise("out:write: expected a string, got %s", type(chunk))
    end
    self.world:check_can_wait "out:write"
    return write(self, session, chunk)
  end
  -- Announces the total size, for the requester's progress reports.
  function out.size(_, bytes)
    if type(bytes) == "string" or not tonumber(bytes) or bytes < 0 then
      errors.raise("out:size: expected a non-negative number of bytes, got %s", tostring(bytes))
    end
    session.total = bytes
  end
  return out
end

local function digest(self, kind, request_id)
  return commands.run(self.private, "digest", { event = kind, request_id = request_id })
end

--- Tells the layer that the running "state_request" handler has a copy of the state, so that a raft
--- layer delivers further entries. Otherwise that happens when the handler returns.
function State:end_reading() digest(self, "state_read_end", self.session.request_id) end

local restrictions = setmetatable({}, { __mode = "k" }) -- See State.restrict.

--- Limits a "state_request" handler to some requesters. The others are told that there is none.
---@param handler function
---@param is_allowed fun(address: string): boolean may yield
function State.restrict(handler, is_allowed) restrictions[handler] = is_allowed end

-- Ends the transfer `request_id` if a callback that `is_awaited` accepts waits for the requester.
local function watch(self, request_id, requester, is_awaited, holds_multicasts)
  return StateWatch.start(self.channel, requester, is_awaited, holds_multicasts, function(reason)
    self:send_event("state_stop", request_id, reason)
  end)
end

-- Yields until the state may be read. Returns false if the transfer has ended instead.
local function begin_reading(self, session)
  local private, timer, code = self.private, nil, nil
  local function is_awaited(call) return call.slot or private.services.running[call.co] end
  while not private.closed and not session.stopped do
    code = digest(self, "state_read_begin", session.request_id)
    if code ~= C.NEAP_WOULD_BLOCK then break end
    timer = timer or watch(self, session.request_id, session.requester, is_awaited, session.at_view)
    wait_for_event(self)
  end
  if timer then timer.wake() end
  return code == 0
end

local function serve(self, session, handler)
  local is_allowed = not restrictions[handler] or restrictions[handler](session.requester)
  if self.private.closed or session.stopped then return end
  if not is_allowed then
    self:send_event("state_stop", session.request_id, State.no_handler_reason(self.channel.name))
    return
  end
  if not begin_reading(self, session) then return end
  local timer = watch(self, session.request_id, session.requester,
    function(call) return call == session.call end, true)
  local ok, result, reason, detail =
    self.private.activity:call(session.call, new_writer(self, session))
  timer.wake()
  if self.private.closed or session.stopped then return end
  ok, result = check_results(self, session.call, ok, result, reason, detail)
  if not ok then
    self:send_event("state_stop", session.request_id,
      result or "the state_request handler raised an error")
    return
  end
  if result ~= nil and type(result) ~= "string" then
    self.private.dispatcher:report(
      ("the state_request handler must return a string or nil, got %s"):format(type(result)),
      handler)
    self:send_event("state_stop", session.request_id,
      "the state_request handler did not return a string")
    return
  end
  digest(self, "state_read_end", session.request_id)
  if result then
    session.total = #result
    write(self, session, result)
  end
  -- A write without data ends the state.
  if not session.stopped then self:send_event("state_write", session.request_id) end
end

--- Returns the detail with which get_state fails if the provider has no "state_request" handler.
---@param name string the provider's name
---@return string detail
function State.no_handler_reason(name)
  return ("the provider %s has no state_request handler"):format(name)
end

local function on_request(self, payload)
  if self.private.pointer.stack == nil then return end -- It closed while the request was queued.
  local handler = self.private.handlers.state_request
  -- A building block that hands over its contents may be waiting for this very fetch.
  local is_late = not self.private.find_owed
    and C.neap_channel_is_late_fetch(self.private.pointer, payload.requested_at)
  local refusal = not handler and State.no_handler_reason(self.channel.name)
    or is_late and LEAVING_REASON
    or self.private.dispatcher.is_held and "the state provider is aborting a transfer of its own"
  if refusal then
    self:send_event("state_stop", payload.request_id, refusal)
    return
  end
  local session = { request_id = payload.request_id, total = 0, at_view = payload.at_view,
    call = new_call("state_request", handler),
    requester = payload.peer ~= nil and message.address(payload.peer) or nil }
  self.session = session
  self.world:start(serve, self, session, handler)
end

local function on_credit(self, payload)
  local session = self.session
  if not session or session.request_id ~= payload.request_id then return end
  if session.waiter then session.waiter.wake(true) end
end

local function on_stop(self, payload)
  local session = self.session
  if not session or session.request_id ~= payload.request_id then return end
  session.stopped, session.call.idle_since = true, math.huge
  if session.waiter then session.waiter.wake(true) end
end

-- ---- Requester ----------------------------------------------------------------------------------

-- Calls an optional application function. Has the results of check_results.
local function try(self, name, f, ...)
  if not f then return true end
  local call = new_call(name, f)
  self.loading = name
  local ok, result, reason, detail = self.private.activity:call(call, ...)
  self.loading = nil
  if name == "progress" or name == "abort" then reason = nil end -- They install no state.
  return check_results(self, call, ok, result, reason, detail)
end

local function call(self, name, ...)
  local handler = self.private.handlers.state
  return try(self, name, type(handler) == "table" and handler[name], ...)
end

--- Returns an explanation if the caller is a handler that loads the state, for which calls wait.
---@param what string describes a call that includes this member
---@return string? reason
function State:call_refusal(what)
  if not self.loading or self.loader ~= coroutine.running() then return nil end
  if self.private.closed or self.private.has_consensus then return nil end
  if self.private.pointer.fetch.phase == C.NEAP_FETCH_IDLE then return nil end
  return ('%s in the "%s" handler would wait for the state to be installed; use neap.spawn')
    :format(what, self.loading)
end

--- Returns an explanation if the caller is a handler of a transfer, for which a flush may wait.
---@return string? reason
function State:flush_refusal()
  local co, session = coroutine.running(), self.session
  if self.loader ~= co and not (session and session.call.co == co) then return nil end
  return "a handler of a state transfer cannot wait for a flush, which may wait for the transfer; "
    .. "use neap.spawn"
end

-- The action for each step, by enum neap_fetch_action. Has the results of check_results.
local actions = {}

actions[C.NEAP_FETCH_DRAIN] = function(self, step)
  if self.private.dispatcher:drain() then return true end
  local fetch = not self.private.closed and self.private.pointer.fetch
  self.awaits_message_handler = fetch and fetch.is_automatic and fetch.attempt == step.attempt
  return nil, "messages are waiting for a handler; set one before get_state"
end

actions[C.NEAP_FETCH_BEGIN] = function(self)
  return call(self, "begin", ffi.string(self.private.pointer.fetch.provider))
end

actions[C.NEAP_FETCH_CHUNK] = function(self, step)
  local fetch, text = self.private.pointer.fetch, ffi.string(step.data, step.len)
  local done, total = tonumber(fetch.bytes), tonumber(step.total_bytes)
  local request = not fetch.is_automatic and self.request
  if type(self.private.handlers.state) == "function" then
    table.insert(self.chunks, text)
  else
    local ok, reason = call(self, "chunk", text, done, total)
    if not ok then return nil, reason end
  end
  if request and not try(self, "progress", request.progress, done, total) then
    request.progress = nil
  end
  return true
end

actions[C.NEAP_FETCH_COMMIT] = function(self)
  local handler, chunks = self.private.handlers.state, self.chunks
  self.chunks = {}
  if type(handler) ~= "function" then return call(self, "commit") end
  return try(self, "state", handler, table.concat(chunks))
end

actions[C.NEAP_FETCH_ABORT] = function(self, step)
  self.chunks = {}
  return call(self, "abort", ffi.string(step.reason))
end

local function report_automatic_failure(self, detail)
  local dispatcher = self.private.dispatcher
  if self.awaits_message_handler then
    dispatcher:warn { text = "cannot fetch the state until a message handler is set" }
  else
    dispatcher:report("cannot fetch the state after joining: " .. detail)
  end
end

-- Handles the step END.
local function report_end(self, step)
  local detail, request = ffi.string(step.reason), self.request
  if step.request_id == 0 then return self.world:start(report_automatic_failure, self, detail) end
  if not request then return end -- A replay has made it.
  self.request = nil
  local fetch = self.private.pointer.fetch
  if step.code == 0 then
    local from = fetch.provider[0] ~= 0 and ffi.string(fetch.provider) or nil
    return request.waiter.wake(true, { from = from, bytes = tonumber(fetch.bytes) })
  end
  if step.is_overdue and self.loading then
    detail = detail .. (' in %s\'s "%s" handler'):format(self.channel.name, self.loading)
  end
  if step.is_overdue and fetch.phase == C.NEAP_FETCH_COMMITTING then
    detail = detail .. "; the state is still being installed"
  end
  request.waiter.wake(nil, step.code, detail)
end

local advance

local function report_done(self, step, failure)
  if rawequal(self.step, step) then self.step, self.loader = nil, nil end
  commands.run(self.private, "fetch_done",
    { action = tonumber(step.action), attempt = step.attempt, failure = failure })
end

local function run_step(self, step)
  local is_handler = step.action ~= C.NEAP_FETCH_DRAIN
  if is_handler then self.step, self.loader = step, coroutine.running() end
  local ok, reason = actions[tonumber(step.action)](self, step)
  if not is_handler or rawequal(self.step, step) then -- See State:excuse.
    report_done(self, step, not ok and (reason or "the state handler raised an error") or nil)
  end
  advance(self)
  if self.private.closed then self.world:defer(function() self.channel:destroy() end) end
end

-- True if the steps are not run here: libneap's callbacks take them, or a recording has them.
local function is_passive(self)
  local pointer = self.private.pointer
  return not pointer or pointer.fetch.is_for_c_api or self.world.player ~= nil
end

-- Starts the steps that are due. Does not yield. A step that returns at once calls this function
-- again, and leaves the next one to the loop, so that the coroutines do not nest.
function advance(self)
  if self.is_advancing or is_passive(self) then return end
  self.is_advancing = true
  while true do
    local step = commands.run(self.private, "fetch_next", {})
    if not step then break end
    if step.action == C.NEAP_FETCH_END then
      report_end(self, step)
    else
      self.world:start(run_step, self, step)
    end
  end
  self.is_advancing = false
  -- After a failure, the layer releases its multicasts, but they must not meet a half-loaded state.
  if not self.private.closed then
    self.private.dispatcher:hold(self.private.pointer.fetch.must_abort)
  end
end

--- Goes on as if the state handler in a coroutine had returned, if there is one; see leave.excuse.
--- A provider's transfer ends.
---@param co thread
function State:excuse(co)
  local session, step = self.session, self.loader == co and self.step
  if session and session.call.co == co then
    session.stopped = true
    self:send_event("state_stop", session.request_id, LEAVING_REASON)
  elseif step then
    -- If the state handler has returned, the caller is the "error" handler that it has caused.
    report_done(self, step, not self.loading and "the state handler has failed" or nil)
    self.world:defer(function()
      self.is_advancing = false -- After os.exit, the loop that has started the step never resumes.
      advance(self)
    end)
  end
end

--- Tells the C channel that the "state" handler has been set or removed.
function State:on_handler_set()
  if is_passive(self) then return end
  commands.run(self.private, "state_handler", { is_set = self.private.handlers.state ~= nil })
end

--- Continues a transfer that has found messages without a handler. Call it once messages are taken
--- from the inboxes again.
function State:on_messages_taken()
  wake_event_waiters(self)
  if not self.awaits_message_handler then return end
  self.awaits_message_handler = false
  self:on_handler_set()
end

--- Declares the local state valid, so that no automatic fetch starts. Does not yield.
function State:keep() commands.run(self.private, "keep_state", {}) end

-- A snapshot arrives unasked, possibly before the application has set its handlers.
local function warn_if_handler_stays_unset(self)
  self.world:start_timer(NO_HANDLER_DELAY, function()
    if self.private.closed or self.private.handlers.state then return 0 end
    self.private.dispatcher:warn { text = "entries cannot be delivered, because a snapshot must "
      .. "be installed first and there is no state handler" }
    return 0
  end)
end

local provider_events = { state_request = on_request, state_credit = on_credit,
  state_stop = on_stop }

--- Passes a state transfer event to the code that provides the state or to the code that fetches
--- it, depending on `kind`.
---@param kind string event name
---@param payload? ffi.cdata* borrowed; only for the provider's events
function State:on_event(kind, payload)
  -- When a recorded simulation is replayed, the application's state handlers do not run. Their
  -- responses come from the recording.
  if self.world.player then return end
  if kind == "state_begin" and not self.private.handlers.state then
    warn_if_handler_stays_unset(self)
  end
  local f = provider_events[kind] or advance
  f(self, payload)
  wake_event_waiters(self)
end

-- Tests whether the transfer `request_id` waits for messages that have yet to get their first
-- handler. They get one or are discarded in bounded time; see csrc/channel/handler_wait.c.
local function awaits_first_handler(self, request_id)
  local pointer = not self.private.closed and self.private.pointer
  return pointer and pointer.provide.is_active and pointer.provide.request_id == request_id
    and pointer.handler_wait.state == C.NEAP_HANDLER_AWAITED
end

--- Answers a drain event once the callbacks have processed all deliverable messages.
---@param payload ffi.cdata* borrowed
function State:on_drain(payload)
  if self.world.player then return end
  local barrier_id, request_id = tonumber(payload.barrier_id), payload.request_id
  if request_id ~= 0 and not self.private.handlers.state_request then
    self:send_event("state_stop", request_id, State.no_handler_reason(self.channel.name))
  end
  local timer = payload.peer ~= nil and watch(self, request_id,
    message.address(payload.peer), function(it) return not it.is_transfer end, true)
  self.world:start(function()
    local ok = self.private.dispatcher:drain()
    while not ok and awaits_first_handler(self, request_id) do
      wait_for_event(self)
      ok = self.private.dispatcher:drain()
    end
    if timer then timer.wake() end
    local code = ok and 0 or C.NEAP_TIMEOUT
    commands.run(self.private, "drained", { barrier_id = barrier_id, code = code })
  end)
end

-- Returns an error code and detail if the Lua side is not ready for a transfer.
local function refusal(self)
  if self.private.closed then return "closed", "the channel is closed" end
  if self.private.layer_error then return "closed", self.private.layer_error end
  if self.private.pointer.fetch.is_for_c_api then
    return "refused", "the C program fetches this member's state"
  end
  if self.channel.state_transfer and not self.private.handlers.state then
    return "refused", "no state handler is registered: set one with on(\"state\", f)"
  end
  local reason = self.private.dispatcher:wait_refusal "get_state"
  if reason then return "refused", reason end
  if self.private.dispatcher:current() then
    return "refused", "get_state in a message callback would wait for itself; use neap.spawn"
  elseif self.private.services:in_service() then
    return "refused", "get_state in a service would wait for itself; use neap.spawn"
  end
end

--- Implements channel:get_state, which documents the parameters and results.
function State:get(options)
  options = Options.check("get_state", options, OPTIONS)
  local limit = tonumber(quantity.ns(options.timeout or 0))
  local code, detail = refusal(self)
  if code then return nil, code, detail end
  if self.channel.state_transfer then self.world:check_can_wait "get_state" end -- Else refused.
  local peer
  if options.from ~= nil then
    peer, code, detail = self.private.sender:peer(options.from)
    if not peer then return nil, code, detail end
  end
  local id, reason = commands.run(self.private, "get_state",
    { to = peer, timeout = limit > 0 and limit or nil })
  if id < 0 then return errors.failure(id, reason) end
  if id == 0 then return true, { from = peer and self.channel.name, bytes = 0 } end
  local waiter, deadline = self.world:waiter(), limit > 0 and self.world:now() + limit or math.huge
  local is_alone = self.private.pointer.stack.view.count == 1
  self.request = { waiter = waiter, progress = options.progress }
  local ok, result, text = self.world:wait(waiter)
  if ok then
    result.from = result.from or peer and self.channel.name
    return ok, result
  end
  local delay = is_alone and math.min(ALONE_DELAY, deadline - self.world:now()) or 0
  if delay > 0 then self.world:wait(self.world:waiter(), delay) end
  return errors.failure(result, text)
end

--- Tests whether the member has founded its group, fetched a state or declared its own valid.
---@return boolean
function State:has_state()
  return not self.private.closed and self.private.pointer.fetch.has_state
end

--- Describes the fetch that is in progress.
---@return { from: string?, bytes: integer }? status nil if there is none
function State:status()
  local fetch = not self.private.closed and self.private.pointer.fetch
  if not fetch or fetch.phase == C.NEAP_FETCH_IDLE then return nil end
  local from = fetch.provider[0] ~= 0 and ffi.string(fetch.provider) or nil
  return { from = from, bytes = tonumber(fetch.bytes) }
end

--- Implements stack:applied, which documents the results.
function State:applied()
  if self.private.closed then return errors.failure "closed" end
  local found = ffi.cast("struct neap_digest *", core.applied(self.world.handle, self.private.id))
  if found == nil then return nil, "refused", "the stack has no layer that provides digests" end
  local positions = {}
  for index = 0, found.count - 1 do
    local entry = found.entries[index]
    local address, name = message.address(entry.peer), ffi.string(entry.peer.name)
    local newest = C.neap_channel_find_member(self.private.pointer, name)
    local has_name = newest ~= nil and message.address(newest) == address
    positions[has_name and name or address] = quantity.exact(entry.delivered)
  end
  C.neap_digest_unref(found)
  return positions
end

--- Ends incoming and outgoing state transfers, because the stack has closed, failed or restarted.
---@param code string "closed", or "reset" for a restart
---@param detail string the explanation that a pending channel:get_state returns
function State:end_transfers(code, detail)
  local session = self.session
  self.session = nil
  if session then
    session.stopped, session.call.idle_since = true, math.huge
    if session.waiter then session.waiter.wake(true) end
  end
  if code == "closed" and not is_passive(self) then -- A failed layer leaves the stack open.
    commands.run(self.private, "fetch_stop", { reason = detail })
  end
  advance(self)
  wake_event_waiters(self)
end

return State
