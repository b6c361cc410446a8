-- The REPL server, which lets `neap repl --attach` connect to a running process.
--
-- The server listens on a Unix socket in the user's runtime directory. The socket is named after
-- the pid and is accessible to its owner only. Each client gets its own session with all channels
-- of the world, read-only unless the client passed --write. Input runs on the application's event
-- loop between turns, so it is subject to a time limit. frames.lua describes the protocol.
--
-- The server never waits for a client. It queues output, and while a queue is full, it discards
-- further output and reads no requests. No error reaches the event loop: see `protect`.

local C = require "neap.base.cdef"
local commands = require "neap.repl.commands"
local complete = require "neap.repl.complete"
local core = require "neap.core"
local errors = require "neap.base.errors"
local frames = require "neap.repl.frames"
local fs = require "neap.base.fs"
local introspect = require "neap.runtime.introspect"
local live_rules = require "neap.repl.live_rules"
local secrets = require "neap.runtime.secrets"
local session = require "neap.repl.session"
local show = require "neap.repl.show"

-- The code outside `protect` must work even if the application reuses the names of these globals.
local os, pcall, table = os, pcall, table

local Server = {}
Server.__index = Server

local DEFAULT_TIME_LIMIT = 2 -- Seconds that a client's code may block the event loop.
local CLIENTS_MAX = 8
local ACCEPT_BACKOFF = 100e6 -- Nanoseconds until a failed accept is tried again. A guess.
local PRINT_FRAME_BYTES = 1000000 -- Output bytes per frame; must be below the limit in frames.lua.
local QUEUE_MAX_BYTES = 32e6 -- Per client. A guess: more than anyone reads in a pager.
local QUEUE_FULL = ("the process discarded output while %d MB were unread; print less at a time")
  :format(QUEUE_MAX_BYTES / 1e6)

-- Returns "PID" for the first server of the process, then "PID.2", "PID.3" and so on.
local function socket_name()
  local number = C.neap_bind_unix_next_number()
  return core.pid() .. (number == 1 and "" or "." .. number)
end

--- Starts listening and sets `world.repl_server`. On failure, prints a warning to standard error
--- so that the application can continue without a REPL.
---@param world table a real world
---@param limit? number|true time limit for client code in nanoseconds; default: 2 seconds
---@return table|nil server
function Server.open(world, limit)
  local directory, err = frames.directory()
  local path = directory and directory .. "/" .. socket_name()
  local fd = path and C.neap_unix_listen(path)
  if not fd or fd < 0 then
    io.stderr:write(("neap: cannot start the REPL server: %s\n")
      :format(err or errors.strerror(-fd)))
    return nil
  end
  local server = setmetatable({ world = world, fd = fd, path = path, clients = {},
    limit = type(limit) == "number" and limit / 1e9 or DEFAULT_TIME_LIMIT }, Server)
  server.watch = core.unix_watch(world.handle, fd)
  world.repl_server = server
  world:add_observer(server)
  world.logger:write("info", "repl", "accepting REPL connections", nil, { socket = path })
  return server
end

local function names_of(world)
  local names, seen = {}, {}
  for _, channel in ipairs(world:list_channels()) do
    if not (introspect.is_closed(channel) or seen[channel.name]) then
      names[#names + 1], seen[channel.name] = frames.name_word(channel.name), true
    end
  end
  return table.concat(names, " ")
end

-- ---- Clients ------------------------------------------------------------------------------------

local function is_full(client) return client.writer.queued_bytes >= QUEUE_MAX_BYTES end

local function update_watch(client)
  local has_output = client.writer.queued_bytes > 0
  if client.closed or has_output == client.has_output then return end
  client.has_output = has_output
  C.neap_real_watch_set_writable(client.watch, has_output)
end

local function send(client, kind, text)
  client.writer:write(kind, text)
  update_watch(client)
end

-- Sends all of `text` in frames of `kind`, or none of it. Returns whether it was sent. Once output
-- has been discarded, so is the rest until the queue is empty, which leaves one gap and not many.
local function send_output(client, kind, text)
  if client.is_discarding and client.has_output then return false end
  client.is_discarding = is_full(client)
  if client.is_discarding then
    send(client, "lost", QUEUE_FULL)
    return false
  end
  for at = 1, #text, PRINT_FRAME_BYTES do
    send(client, kind, text:sub(at, at + PRINT_FRAME_BYTES - 1))
  end
  return true
end

-- Closes the connection. Server:serve ends the session later, when none of its code is running.
local function disconnect(client, reason)
  if client.closed then return end
  if reason then send(client, "print", "the REPL session has ended: " .. reason .. "\n") end
  client.writer:send_queued()
  client.closed = true
  client.writer:close()
  core.unix_unwatch(client.watch)
  fs.close_fd(client.fd)
end

-- Calls f(server, client, ...). An error ends only that client's session.
local function protect(f, server, client, ...)
  local ok, problem = pcall(f, server, client, ...)
  if not ok then disconnect(client, "internal error: " .. errors.text(problem)) end
end

local function end_session(_, client)
  if not client.session then return end
  client.session.is_detached = true
  client.session.end_traces()
  session.interrupt(client.session)
end

-- Fault rules outlive the session that added them, so a user at a terminal is told about them.
local function remind_of_rules(server, client)
  local reminder = not client.session.sequential and live_rules.reminder(server.world)
  if reminder then client.session.print(reminder) end
end

-- Request handlers, by frame kind.
local handlers = {}

function handlers.hello(server, client, text)
  local mode = text:match "^%l+"
  client.session = session.new { world = server.world, limit = server.limit,
    readonly = mode ~= "write",
    print = function(line, is_result)
      send_output(client, is_result and text:find " pager" and "result" or "print", line .. "\n")
    end,
    colour = text:find " colour" ~= nil }
  client.session.sequential = text:find " piped" ~= nil
  if client.session.sequential then client.session.max_lines = math.huge end
  if text:find " redraw" then
    function client.session.width() return tonumber(text:match " width=(%d+)") end
    function client.session.redraw(frame)
      if client.has_output and frame ~= "" then return end -- The next frame replaces this one.
      send(client, "frame", frame:sub(1, PRINT_FRAME_BYTES):match "^.*\n" or "")
    end
  end
  function client.session.send_file(path, contents)
    if send_output(client, "data", contents) then send(client, "file", path) end
  end
  commands.register(client.session)
  send(client, "hello", names_of(server.world))
  remind_of_rules(server, client)
end

-- Tells a REPL client that its input has been evaluated, by sending a `done` frame. If the client
-- has to wait for code that is still suspended, sends nothing; Server:serve tries again later.
local function send_done(client, result)
  client.awaiting_done = session.is_busy(client.session)
  if client.awaiting_done then return end
  if result == "done" and client.session.exiting then
    result = "quit"
  elseif result == "done" and client.session.failed then
    result = "failed"
  end
  if client.used ~= client.session.prompt_name() then
    client.used = client.session.prompt_name()
    send(client, "used", client.used or "")
  end
  send(client, "done", result)
end

function handlers.run(server, client, text)
  session.interrupt(client.session) -- A session has at most one watch.
  if client.awaiting_done then send_done(client, "done") end
  local result = session.run(client.session, text)
  if secrets.may_assign(text) then send(client, "secret", "") end
  if result == "done" and client.session.sequential then
    -- The client may exit on `done`, so first start the coroutines that the input has spawned.
    client.awaiting_done = true
    server.world:defer(function() end)
  else
    send_done(client, result)
  end
  if client.session.foreground and session.is_busy(client.session) then
    send(client, "watching", "")
  end
end

function handlers.interrupt(_, client)
  session.interrupt(client.session)
  if client.awaiting_done then send_done(client, "done") end
end

function handlers.detach(server, client)
  remind_of_rules(server, client)
  send(client, "done", "quit")
end

function handlers.complete(_, client, text)
  local ok, found = pcall(complete.at, client.session, text)
  local lines = {}
  if ok and found then
    lines[1] = found.word
    for index, word in ipairs(found.words) do
      lines[index + 1] = ("%s\t%s\t%s"):format(word, found.labels[index],
        found.details[index] or "")
    end
  end
  send(client, "found", table.concat(lines, "\n"))
end

local function handle_requests(server, client)
  while not client.closed and not is_full(client) do
    local kind, text, rest = frames.parse(client.bytes)
    if kind == nil then return end
    local handler = kind and handlers[kind]
    -- A client must send `hello` exactly once, as its first frame.
    local in_order = (kind == "hello") == (client.session == nil)
    if not handler or not in_order then
      return disconnect(client, "the request is malformed or too long")
    end
    client.bytes = rest
    handler(server, client, text)
  end
end

local function serve_client(server, client, is_ready)
  if client.awaiting_done then send_done(client, "done") end
  if not is_ready or client.closed then return end
  client.writer:send_queued()
  update_watch(client)
  handle_requests(server, client) -- Those that have waited for room in the queue.
  if client.closed or is_full(client) then return end
  client.bytes = not client.writer.is_broken and frames.read(client.fd, client.bytes)
  if not client.bytes then return disconnect(client) end
  handle_requests(server, client)
end

local function notify(_, client, format, channel, value)
  local self = client.session
  if not self or channel.group ~= (self.group or channel.group) then return end
  self.notify(format(self.groups()[2] and channel.group .. "/" .. channel.name or channel.name,
    value))
end

local function broadcast(server, ...)
  for index = 1, #server.clients do protect(notify, server, server.clients[index], ...) end
end

--- Notifies the clients that a channel has installed a view.
---@param channel table
---@param view neap.View
function Server:on_view(channel, view)
  broadcast(self, show.view, channel, view)
end

--- Forwards a channel's warning to the clients.
---@param channel table
---@param text string
function Server:on_warning(channel, text)
  broadcast(self, show.warning, channel, text)
end

-- Stops watching the listener for a while. Without a free descriptor, a connection stays queued and
-- the listener stays readable.
local function back_off(server)
  local world = server.world
  core.unix_unwatch(server.watch)
  server.watch = nil
  world:spawn(function()
    world:wait(world:waiter(), ACCEPT_BACKOFF)
    if world.repl_server == server then server.watch = core.unix_watch(world.handle, server.fd) end
  end)
end

-- Accepts a pending connection. A connection over the limit is accepted and closed, because it
-- would wake the event loop continuously if it stayed in the backlog.
local function accept(server)
  if not server.watch or not C.neap_bind_unix_wait(server.fd, 0) then return end
  local fd = C.neap_unix_accept(server.fd)
  if fd < 0 then return back_off(server) end
  local watch = #server.clients < CLIENTS_MAX and core.unix_watch(server.world.handle, fd)
  if not watch then return fs.close_fd(fd) end
  table.insert(server.clients, { fd = fd, bytes = "", watch = watch, writer = frames.writer(fd) })
end

--- Handles pending REPL requests and connections. Called from the application's event loop.
function Server:serve()
  local is_ready = C.neap_bind_unix_was_ready()
  for index = #self.clients, 1, -1 do
    local client = self.clients[index]
    protect(serve_client, self, client, is_ready)
    if client.closed then protect(end_session, self, table.remove(self.clients, index)) end
  end
  if is_ready then accept(self) end
end

--- Disconnects all clients and removes the socket.
function Server:close()
  for index = 1, #self.clients do
    protect(serve_client, self, self.clients[index], false) -- Sends a `done` that is due.
    disconnect(self.clients[index])
  end
  if self.watch then core.unix_unwatch(self.watch) end
  fs.close_fd(self.fd)
  os.remove(self.path)
  self.world.repl_server = nil
  self.world:remove_observer(self)
end

return Server
