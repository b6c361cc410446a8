-- The application side of state transfer. Connects channel:get_state and the "state" and
-- "state_request" handlers to the C channel, which does the bookkeeping; see csrc/channel/state.c.
--
-- The requester processes the layer's events in order:
--
--     event           action                                        reply to the layer
--     state_begin     wait for callbacks and services, then `begin` state_consumed
--     state_chunk     `chunk`                                       state_consumed
--     state_end       `commit`                                      state_installed
--     state_aborted   `abort`; the transfer restarts or fails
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
---  This member's own name keeps the local state, and declares it valid after a failed fetch.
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
    -- Events of an incoming transfer that await processing; `busy` while a coroutine handles them.
    queue = {}, busy = false,
    loading = nil, -- The name of the requester's handler that has not returned.
    loader = nil, -- The coroutine that runs it.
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
---@param bytes? number bytes read so far (state_consumed)
---@return integer code 0 or a negative error code
function State:send_event(name, request_id, reason, bytes)
  return commands.run(self.private, "state_event",
    { event = name, request_id = request_id, reason = reason, consumed_bytes = bytes })
end

local function wait_for_event(self)
  local waiter = self.world:waiter()
  table.insert(self.event_waiters, waiter)
  self.world:wait(waiter)
end

-- Yields until the services that are running now have finished, or `has_ended()` is true.
local function await_services(self, has_ended)
  local private = self.private
  if private.closed or has_ended() or private.pointer.calls.unanswered_count == 0 then return end
  self:send_event("state_waiting", 0)
  while not private.closed and not has_ended() and private.pointer.calls.awaited_count > 0 do
    wait_for_event(self)
  end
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
  local refusal = not handler and State.no_handler_reason(self.channel.name)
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
  self.loading, self.loader = name, coroutine.running()
  local ok, result, reason, detail = self.private.activity:call(call, ...)
  self.loading, self.loader = nil, nil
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
  if not self.loader or self.loader ~= coroutine.running() then return nil end
  if not self.fetch or self.fetch.is_snapshot then return nil end
  return ('%s in the "%s" handler would wait for the state to be installed; use neap.spawn')
    :format(what, self.loading)
end

local steps = {}

-- Makes get_state fail. Calls are refused until it returns, or for a moment if its caller has been
-- abandoned, as by Ctrl-C in a REPL.
local function report_failure(self, fetch, code, detail)
  fetch.waiter.wake(nil, code, detail)
  if fetch.is_snapshot then return end
  self.world:start_timer(2 * ALONE_DELAY, function()
    self:send_event("state_failed", fetch.request_id)
    return 0
  end)
end

-- Cancels a transfer that the application cannot accept.
local function fail_fetch(self, fetch, reason)
  reason = reason or "the state handler raised an error"
  if self.fetch == fetch then
    self:send_event("state_cancel", fetch.request_id)
    self.fetch = nil
  end
  fetch.cancelled = true
  report_failure(self, fetch, "refused", reason)
  steps.state_aborted(self, fetch, { text = reason })
end

-- A snapshot arrives unasked, possibly before the application has set its handlers.
local function wait_for_handler(self, fetch)
  local limit = NO_HANDLER_DELAY
  while not self.private.handlers.state and not fetch.cancelled do
    fetch.waiter = self.world:waiter()
    if select(2, self.world:wait(fetch.waiter, limit)) == "timeout" then
      self.private.dispatcher:warn { text = "entries cannot be delivered, because a snapshot must "
        .. "be installed first and there is no state handler" }
      limit = nil
    end
  end
end

--- Lets a snapshot be installed that waits for the "state" handler.
function State:on_handler_set()
  if self.fetch and self.fetch.is_snapshot then self.fetch.waiter.wake(true) end
end

function steps.state_begin(self, fetch, item)
  if fetch.is_snapshot then wait_for_handler(self, fetch) end
  fetch.from, fetch.bytes, fetch.chunks = item.from, 0, {}
  local drained = self.private.dispatcher:drain()
  -- The transfer may have been cancelled or restarted in the meantime.
  local function has_ended() return fetch.cancelled or item.attempt ~= fetch.attempt end
  if drained then await_services(self, has_ended) end
  if has_ended() then return end
  if not drained then
    return fail_fetch(self, fetch, "messages are waiting for a handler; set one before get_state")
  end
  self:send_event("state_consumed", fetch.request_id, nil, 0)
  fetch.begun = true
  local ok, reason = call(self, "begin", item.from)
  if not ok then fail_fetch(self, fetch, reason) end
end

function steps.state_chunk(self, fetch, item)
  fetch.bytes = fetch.bytes + #item.body
  if type(self.private.handlers.state) == "function" then
    fetch.chunks[#fetch.chunks + 1] = item.body
  else
    local ok, reason = call(self, "chunk", item.body, fetch.bytes, item.total)
    if not ok then return fail_fetch(self, fetch, reason) end
  end
  if not try(self, "progress", fetch.progress, fetch.bytes, item.total) then
    fetch.progress = nil
  end
  if item.attempt == fetch.attempt then
    self:send_event("state_consumed", fetch.request_id, nil, fetch.bytes)
  end
end

local function commit(self, fetch)
  local handler = self.private.handlers.state
  if type(handler) ~= "function" then return call(self, "commit") end
  return try(self, "state", handler, table.concat(fetch.chunks))
end

function steps.state_end(self, fetch)
  fetch.is_committing = true
  local ok, reason = commit(self, fetch)
  if not ok then return fail_fetch(self, fetch, reason) end
  if fetch.cancelled then return end -- The stack closed or restarted during the commit.
  self:send_event("state_installed", fetch.request_id)
  if self.fetch == fetch then self.fetch = nil end
  fetch.waiter.wake(true, { from = fetch.from, bytes = fetch.bytes })
end

-- The layer releases its multicasts at once, but they must not meet a half-loaded state.
function steps.state_aborted(self, fetch, item)
  self.private.dispatcher:hold(fetch.begun == true)
  if fetch.begun then call(self, "abort", item.text) end
  self.private.dispatcher:hold(false)
  fetch.begun, fetch.chunks = false, {}
end

function steps.state_failed(self, fetch, item)
  report_failure(self, fetch, item.code, item.text)
end

-- Passes the queued state transfer events to the application's handlers. One coroutine serves all
-- transfers. The `abort` handler of a cancelled transfer thus finishes before the `begin` handler
-- of the next starts, even if it yields.
local function process_queue(self)
  while #self.queue > 0 do
    local item = table.remove(self.queue, 1)
    local obsolete = self.private.closed or item.fetch.cancelled and item.kind ~= "state_aborted"
    -- A failure is always reported, because nothing else wakes the caller of get_state after it.
    if not obsolete or item.kind == "state_failed" then steps[item.kind](self, item.fetch, item) end
  end
  self.busy = false
end

local function enqueue(self, fetch, item)
  item.fetch, item.attempt = fetch, fetch.attempt
  if item.kind == "state_aborted" then -- Discard the queued events of the aborted attempt.
    if fetch.begun then self.private.dispatcher:hold(true) end
    fetch.attempt = fetch.attempt + 1
    for index = #self.queue, 1, -1 do
      local other = self.queue[index]
      if other.fetch == fetch and (other.kind == "state_begin" or other.kind == "state_chunk") then
        table.remove(self.queue, index)
      end
    end
  end
  table.insert(self.queue, item)
  if self.busy then return end
  self.busy = true
  self.world:start(process_queue, self)
end

local function on_requester_event(self, payload, kind)
  if kind == "state_begin" and self.private.has_consensus then
    self.fetch = { request_id = payload.request_id, attempt = 1, waiter = self.world:waiter(),
      is_snapshot = true }
  end
  local fetch = self.fetch
  if not fetch or fetch.request_id ~= payload.request_id then return end
  local item = { kind = kind }
  if kind == "state_begin" then
    item.from = message.name(payload.peer)
  elseif kind == "state_chunk" then
    item.body = ffi.string(payload.msg.body, payload.msg.len)
    item.total = tonumber(payload.total_bytes)
  elseif kind == "state_aborted" or kind == "state_failed" then
    item.text = ffi.string(payload.reason)
    if kind == "state_failed" then item.code = errors.code_name(payload.code) end
  end
  if kind == "state_failed" then self.fetch = nil end
  if item.code ~= "timeout" then return enqueue(self, fetch, item) end
  -- Report a timeout at once, even if a handler or a message callback is still suspended.
  fetch.cancelled = true
  steps.state_failed(self, fetch, item)
end

local provider_events = { state_request = on_request, state_credit = on_credit,
  state_stop = on_stop }

--- Passes a state transfer event to the code that provides the state or to the code that fetches
--- it, depending on `kind`.
---@param kind string event name
---@param payload ffi.cdata* borrowed
function State:on_event(kind, payload)
  -- When a recorded simulation is replayed, the application's state handlers do not run. Their
  -- responses come from the recording.
  if self.world.player then return end
  local f = provider_events[kind] or on_requester_event
  if kind ~= "state_waiting" then f(self, payload, kind) end
  wake_event_waiters(self)
end

--- Answers a drain event once the callbacks have processed all deliverable messages.
---@param payload ffi.cdata* borrowed
function State:on_drain(payload)
  if self.world.player then return end
  local barrier_id = tonumber(payload.barrier_id)
  local timer = payload.peer ~= nil and watch(self, payload.request_id,
    message.address(payload.peer), function(it) return not it.is_transfer end, true)
  self.world:start(function()
    local ok = self.private.dispatcher:drain()
    if timer then timer.wake() end
    local code = ok and 0 or C.NEAP_TIMEOUT
    commands.run(self.private, "drained", { barrier_id = barrier_id, code = code })
  end)
end

-- Returns an error code and detail if the Lua side is not ready for a transfer.
local function refusal(self)
  if self.private.closed then return "closed", "the channel is closed" end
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

-- Ends a fetch that has reached its time limit, and returns the detail for get_state. The limit of
-- the C channel would not do, because it ends when the last chunk arrives.
local function time_out(self, fetch)
  local detail, handler = "the state transfer timed out", self.loading
  if handler then
    detail = detail .. (' in %s\'s "%s" handler'):format(self.channel.name, handler)
  elseif not self.private.closed and self.private.pointer.fetch.waiting_for[0] ~= 0 then
    detail = detail .. ": " .. ffi.string(self.private.pointer.fetch.waiting_for)
  elseif self.fetch == fetch then
    local flush, transfer = self.channel.flush, self.channel.state_transfer
    local awaited = flush and flush:status().waiting_for[1]
      or transfer and transfer:status().provider
    detail = detail .. " waiting for " .. (awaited or "a provider")
  end
  -- The application may have replaced its state already, so the layer must not roll back.
  if fetch.is_committing then return detail .. "; the state is still being installed" end
  if self.fetch == fetch then
    self:send_event("state_cancel", fetch.request_id)
    self.fetch, fetch.cancelled = nil, true
    if fetch.begun then enqueue(self, fetch, { kind = "state_aborted", text = detail }) end
  end
  return detail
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
  local id, reason = commands.run(self.private, "get_state", { to = peer })
  if id < 0 then return errors.failure(id, reason) end
  if id == 0 then return true, { from = peer and self.channel.name, bytes = 0 } end
  local fetch = { request_id = id, chunks = {}, bytes = 0, attempt = 1,
    progress = options.progress, waiter = self.world:waiter() }
  local is_alone = self.private.pointer.stack.view.count == 1
  self.fetch = fetch
  local ok, result, text = self.world:wait(fetch.waiter, limit > 0 and limit or nil)
  if ok then return ok, result end
  if is_alone then
    self.world:wait(self.world:waiter(), math.min(ALONE_DELAY, limit > 0 and limit or math.huge))
  end
  if result == "timeout" and not text then text = time_out(self, fetch) end
  self:send_event("state_failed", id)
  return errors.failure(result, text)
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
---@param code string the error code that a pending channel:get_state returns
---@param detail? string the explanation returned with it
function State:end_transfers(code, detail)
  local fetch, session = self.fetch, self.session
  self.fetch, self.session = nil, nil
  if session then
    session.stopped, session.call.idle_since = true, math.huge
    if session.waiter then session.waiter.wake(true) end
  end
  -- The coroutine that serves the queue may never get to these failures.
  for _, item in ipairs(self.queue) do
    if item.kind == "state_failed" then steps.state_failed(self, item.fetch, item) end
  end
  if fetch then
    fetch.cancelled = true
    if fetch.begun then enqueue(self, fetch, { kind = "state_aborted", text = code }) end
    fetch.waiter.wake(nil, code, detail)
  end
  wake_event_waiters(self)
end

return State
