-- state: from ann:get_state and the handlers "state" and "state_request" to C.
--
--     taker    BEGIN   what came before is waited for, then C hears READY, and `begin`
--              PIECE   `chunk`, one after the other, each may wait; then C hears TOOK
--              WHOLE   `commit`, then C hears SET, and what was held comes
--              BROKEN  `abort`: forget what came; it begins again, or get_state returns
--     giver    ASKED   the digest is taken, and in the same breath the handler is called
--
-- A handler for "state" is a table of these four, or a function that gets the whole text at commit.

local C = require "neap.base.cdef"
local Options = require "neap.base.options"
local PRIVATE = require "neap.runtime.private"
local core = require "neap.core"
local events = require "neap.runtime.events"
local ffi = require "ffi"
local message = require "neap.runtime.message"
local errors = require "neap.base.errors"
local quantity = require "neap.base.quantity"

local State = {}
State.__index = State

-- The events that the channel passes to State:on_event.
State.EVENTS = { "state_begin", "state_chunk", "state_end", "state_aborted", "state_failed",
  "state_request", "state_credit", "state_stop" }
local HANDLER_FIELDS = { begin = "function", chunk = "function", commit = "function",
  abort = "function" }
local OPTIONS = { from = "any", timeout = "any", progress = "function" }

function State.new(channel)
  return setmetatable({
    channel = channel, inside = channel[PRIVATE], world = channel[PRIVATE].world, tickets = 0,
    rows = {}, busy = false, -- what was told of a state, and not worked off yet
    word = ffi.new "struct neap_state_args",
  }, State)
end

-- A handler for "state" as it may be set.
function State.check_handler(handler)
  if type(handler) == "table" then Options.check('on("state")', handler, HANDLER_FIELDS) end
end

-- Tells C; 0 or a negative code.
function State:tell(name, ticket, bytes, time, peer)
  if self.inside.closed then return C.NEAP_REFUSED end
  if self.world.tracks_input then
    self.world:input { "state", self.inside.label, name, ticket, bytes = bytes,
      time = time and tonumber(time), to = peer and message.address(peer) }
  end
  local word = self.word
  word.request_id, word.provider, word.total_bytes = ticket, peer, time or 0
  word.data, word.len = bytes, bytes and #bytes or 0
  return C.neap_bind_state(self.inside.pointer, events.describe(name).kind, word)
end

-- ---- giving -------------------------------------------------------------------------------------

-- Writes one piece as soon as there is room for it; nil when nobody wants it any more.
local function write_piece(self, session, piece)
  while not session.stopped and session.written + #piece > session.room
    and session.written > session.taken do
    session.waiter = self.world:waiter()
    self.world:wait(session.waiter)
  end
  if session.stopped then return nil, "closed" end
  session.written = session.written + #piece
  self:tell("state_write", session.ticket, piece, session.total)
  return true
end

local function write(self, session, text)
  if session.stopped or not self.channel:is_open() then return nil, "closed" end
  local size = tonumber(self.channel.state_transfer.chunk_size.bytes)
  for at = 1, #text, size do
    local ok, code = write_piece(self, session, text:sub(at, at + size - 1))
    if not ok then return nil, code end
  end
  return true
end

local function out_of(self, session)
  local out = {}
  function out.write(_, chunk)
    if type(chunk) ~= "string" then
      errors.raise("out:write takes a string, not a %s", type(chunk))
    end
    return write(self, session, chunk)
  end
  -- How many bytes it is going to be, for who shows progress.
  function out.size(_, bytes)
    if type(bytes) == "string" or not tonumber(bytes) or bytes < 0 then
      errors.raise("out:size takes a number of bytes, not %s", tostring(bytes))
    end
    session.total = bytes
  end
  return out
end

local function digest(self, word, ticket)
  if self.world.tracks_input then self.world:input { "digest", self.inside.label, word, ticket } end
  return core.state_digest(self.world.handle, self.inside.id, events.describe(word).kind, ticket)
end

local function serve(self, session, handler)
  if digest(self, "state_read_begin", session.ticket) < 0 then return end
  local ok, result = xpcall(handler, errors.traceback, out_of(self, session))
  if self.inside.closed or session.stopped then return end
  if not ok then
    self.inside.receiving:report(result)
    self:tell("state_refuse", session.ticket, "its handler for the state failed")
    return
  end
  if result ~= nil and type(result) ~= "string" then
    self.inside.receiving:report(
      ("a handler for \"state_request\" returns a string, not a %s"):format(type(result)))
    self:tell("state_refuse", session.ticket, "its handler gave no state")
    return
  end
  digest(self, "state_read_end", session.ticket)
  if result then
    session.total = #result
    write(self, session, result)
  end
  if not session.stopped then self:tell("state_write_end", session.ticket) end
end

local function asked(self, payload)
  local handler = self.inside.handlers.state_request
  if not handler then
    self:tell("state_refuse", payload.request_id, "it has no handler for \"state_request\"")
    return
  end
  local window = self.channel.state_transfer.window_bytes.bytes
  local session = { ticket = payload.request_id, written = 0, taken = 0, total = 0,
    room = tonumber(window) }
  self.session = session
  self.world:start(serve, self, session, handler)
end

local function room(self, payload)
  local session = self.session
  if not session or session.ticket ~= payload.request_id then return end
  session.room = tonumber(payload.max_bytes)
  session.window = session.window or session.room -- The first is told before anything is taken.
  session.taken = session.room - session.window
  if session.waiter then session.waiter.wake(true) end
end

local function unwanted(self, payload)
  local session = self.session
  if not session or session.ticket ~= payload.request_id then return end
  session.stopped = true
  if session.waiter then session.waiter.wake(true) end
end

-- ---- taking -------------------------------------------------------------------------------------

-- Calls a function of the user's, if there is one; false: it raised.
local function try(self, f, ...)
  if not f then return true end
  local ok, text = xpcall(f, errors.traceback, ...)
  if not ok then self.inside.receiving:report(text) end
  return ok
end

local function call(self, name, ...)
  local handler = self.inside.handlers.state
  return try(self, type(handler) == "table" and handler[name], ...)
end

-- The application cannot take it: whoever waits for it undoes the rest.
local function give_up(fetch, why)
  fetch.over, fetch.broken = true, why or "the handler for the state failed"
  fetch.waiter.wake(nil)
end

local steps = {}

function steps.state_begin(self, fetch, row)
  fetch.from, fetch.bytes, fetch.list = row.from, 0, {}
  local drained = self.inside.receiving:drained()
  -- Given up while callbacks were waited for, or begun anew.
  if fetch.over or row.round ~= fetch.round then return end
  if not drained then
    return give_up(fetch, "messages wait for a handler: set one before the state")
  end
  self:tell("state_ready", fetch.ticket)
  fetch.begun = true
  if not call(self, "begin", row.from) then give_up(fetch) end
end

function steps.state_chunk(self, fetch, row)
  fetch.bytes = fetch.bytes + #row.body
  if type(self.inside.handlers.state) == "function" then
    fetch.list[#fetch.list + 1] = row.body
  elseif not call(self, "chunk", row.body, fetch.bytes, row.total) then
    return give_up(fetch)
  end
  if not try(self, fetch.progress, fetch.bytes, row.total) then fetch.progress = nil end
  if row.round == fetch.round then self:tell("state_consumed", fetch.ticket, nil, fetch.bytes) end
end

local function commit(self, fetch)
  local handler = self.inside.handlers.state
  if type(handler) == "function" then return try(self, handler, table.concat(fetch.list)) end
  return call(self, "commit")
end

function steps.state_end(self, fetch)
  if not commit(self, fetch) then return give_up(fetch) end
  if fetch.over then return end -- The stack went meanwhile; another state may be on its way.
  self:tell("state_installed", fetch.ticket)
  self.fetch = nil
  fetch.waiter.wake(true, { from = fetch.from, bytes = fetch.bytes })
end

function steps.state_aborted(self, fetch, row)
  if fetch.begun then call(self, "abort", row.text) end
  fetch.begun, fetch.list = false, {}
end

function steps.state_failed(self, fetch, row)
  self.fetch = nil
  fetch.waiter.wake(nil, row.code, row.text)
end

-- What was told, in order, in a coroutine of its own: handlers may wait.  One for all of them: the
-- end of what was given up comes before the beginning of what was asked for after it.
local function work(self)
  while #self.rows > 0 do
    local row = table.remove(self.rows, 1)
    local useless = self.inside.closed or row.fetch.over and row.word ~= "state_aborted"
    if not useless then steps[row.word](self, row.fetch, row) end
  end
  self.busy = false
end

local function line_up(self, fetch, row)
  row.fetch, row.round = fetch, fetch.round
  if row.word == "state_aborted" then -- What was not looked at yet is of no use.
    fetch.round = fetch.round + 1
    for index = #self.rows, 1, -1 do
      local other = self.rows[index]
      if other.fetch == fetch and (other.word == "state_begin" or other.word == "state_chunk") then
        table.remove(self.rows, index)
      end
    end
  end
  table.insert(self.rows, row)
  if self.busy then return end
  self.busy = true
  self.world:start(work, self)
end

local function told(self, payload, word)
  local fetch = self.fetch
  if not fetch or fetch.ticket ~= payload.request_id then return end
  local row = { word = word }
  fetch.whole = fetch.whole or word == "state_end" -- From here on it is not given up.
  if word == "state_begin" then
    row.from = message.name(payload.peer)
  elseif word == "state_chunk" then
    row.body = ffi.string(payload.msg.body, payload.msg.len)
    row.total = tonumber(payload.total_bytes)
  elseif word == "state_aborted" or word == "state_failed" then
    row.text = ffi.string(payload.reason)
    if word == "state_failed" then row.code = ffi.string(C.neap_bind_code_text(payload.code)) end
  end
  line_up(self, fetch, row)
end

local words = { state_request = asked, state_credit = room, state_stop = unwanted }

function State:on_event(word, payload)
  if self.world.player then return end -- Whose entries say it all.
  local f = words[word]
  if f then return f(self, payload) end
  told(self, payload, word)
end

-- The barrier below wants to know when callbacks are done with what they have.
function State:on_drain(number)
  if self.world.player then return end
  self.world:start(function()
    local ok = self.inside.receiving:drained()
    if self.inside.closed then return end
    local code = ok and 0 or C.NEAP_TIMEOUT
    if self.world.tracks_input then
      self.world:input { "drained", self.inside.label, tonumber(number), code }
    end
    C.neap_bind_drained(self.inside.pointer, number, code)
  end)
end

-- Why this could not work, or nil.
local function hopeless(self)
  if self.inside.closed then return "closed" end
  if not self.channel.state_transfer then
    return "refused", "the stack has no layer that transfers state"
  end
  if not self.inside.handlers.state then
    return "refused", "there is no handler for it: set one with on(\"state\", f)"
  end
  if self.inside.receiving:current() then
    return "refused", "would wait for its own callback; use neap.spawn"
  end
  if self.fetch then return "refused", "a state is on its way already" end
end

-- True and { from =, bytes = }, or nil, code, detail.
function State:get(options)
  options = options or {}
  Options.check("get_state", options, OPTIONS)
  local limit = tonumber(quantity.ns(options.timeout or 0))
  local code, detail = hopeless(self)
  if code then return nil, code, detail end
  self.world:check_can_wait "get_state"
  local peer
  if options.from ~= nil then
    peer, code, detail = self.inside.sending:peer(options.from)
    if not peer then return nil, code, detail end
    if peer.self then return true, { from = self.channel.name, bytes = 0 } end
  end
  if not self.inside.view then return nil, "not joined" end
  if not peer and #self.inside.view.members == 1 then return true, { bytes = 0 } end
  self.tickets = self.tickets + 1
  local fetch = { ticket = self.tickets, list = {}, bytes = 0, round = 1,
    progress = options.progress, waiter = self.world:waiter() }
  self.fetch = fetch
  self:tell("get_state", fetch.ticket, nil, 0, peer)
  return self:finish(fetch, limit > 0 and limit or nil)
end

-- Waits for the end; what is late is given up, unless the state is being set already.
function State:finish(fetch, limit)
  local result = { self.world:wait(fetch.waiter, limit) }
  if result[2] == "timeout" and fetch.whole and self.fetch == fetch and not fetch.over then
    fetch.waiter = self.world:waiter()
    result = { self.world:wait(fetch.waiter) }
  end
  if self.fetch == fetch then
    self:tell("state_cancel", fetch.ticket)
    self.fetch, fetch.over = nil, true
    local why = fetch.broken or "it took too long"
    if fetch.begun then line_up(self, fetch, { word = "state_aborted", text = why }) end
  end
  if fetch.broken then return nil, "refused", fetch.broken end
  return result[1], result[2], result[3]
end

-- How far each member's multicasts are applied here, by name (by address where there is none, or
-- another of that name); nil: no layer knows.
function State:applied()
  if self.inside.closed then return nil, "closed" end
  local rows = core.applied(self.world.handle, self.inside.id)
  if not rows then return nil, "refused", "the stack has no layer that gives digests" end
  local positions = {}
  for at = 1, #rows, 3 do
    local name = rows[at + 1]
    positions[(name == "" or positions[name]) and rows[at] or name] = rows[at + 2]
  end
  return positions
end

-- The stack is gone: nobody waits any longer.
function State:reset(code, detail)
  local fetch, session = self.fetch, self.session
  self.fetch, self.session = nil, nil
  if session then
    session.stopped = true
    if session.waiter then session.waiter.wake(true) end
  end
  if fetch then
    fetch.over = true
    if fetch.begun then line_up(self, fetch, { word = "state_aborted", text = code }) end
    fetch.waiter.wake(nil, code, detail)
  end
end

return State
