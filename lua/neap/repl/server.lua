-- The REPL server, which lets `neap repl --attach` connect to a running process.
--
-- The server listens on a Unix socket in the user's runtime directory. The socket is named after
-- the pid and is accessible to its owner only. Each client gets its own session with all channels
-- of the world, read-only unless the client passed --write. Input runs on the application's event
-- loop between turns, so it is subject to a time limit. frames.lua describes the protocol.

local commands = require "neap.repl.commands"
local complete = require "neap.repl.complete"
local core = require "neap.core"
local frames = require "neap.repl.frames"
local introspect = require "neap.runtime.introspect"
local live_rules = require "neap.repl.live_rules"
local session = require "neap.repl.session"
local show = require "neap.repl.show"

local Server = {}
Server.__index = Server

local DEFAULT_TIME_LIMIT = 2 -- Seconds that a client's code may block the event loop.
local CLIENTS_MAX = 8
local PRINT_FRAME_BYTES = 1000000 -- Output bytes per frame; must be below the limit in frames.lua.

--- Starts listening and sets `world.repl_server`. On failure, prints a warning to standard error
--- so that the application can continue without a REPL.
---@param world table a real world
---@param limit? number|true time limit for client code in nanoseconds; default: 2 seconds
---@return table|nil server
function Server.open(world, limit)
  local directory, err = core.unix_socket_dir()
  local path = directory and directory .. "/" .. core.unix_socket_name()
  local fd
  if path then fd, err = core.unix_listen(path) end
  if not fd then
    io.stderr:write(("neap: cannot start the REPL server: %s\n"):format(err))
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
  local names = {}
  for _, channel in ipairs(world:list_channels()) do
    if not introspect.is_closed(channel) then names[#names + 1] = channel.name end
  end
  return table.concat(names, " ")
end

-- ---- Clients ------------------------------------------------------------------------------------

local function disconnect(server, client)
  if client.closed then return end
  client.closed = true
  -- Defer stopping the client's traces. If sending trace output has failed, the event loop is still
  -- iterating over world.traces, so no trace may be removed from that list now.
  if client.session then
    server.world:defer(client.session.end_traces)
    session.interrupt(client.session)
  end
  core.unix_unwatch(client.watch)
  core.unix_close(client.fd)
  for index, other in ipairs(server.clients) do
    if other == client then return table.remove(server.clients, index) end
  end
end

local function send(server, client, kind, text)
  if client.closed then return end
  if not frames.write(client.fd, kind, text) then disconnect(server, client) end
end

-- Sends output, or the text of other frames of `kind`, split into as many frames as needed.
local function send_output(server, client, text, kind)
  for at = 1, #text, PRINT_FRAME_BYTES do
    send(server, client, kind or "print", text:sub(at, at + PRINT_FRAME_BYTES - 1))
  end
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
    print = function(line) send_output(server, client, line .. "\n") end,
    colour = text:find " colour" ~= nil }
  client.session.sequential = text:find " piped" ~= nil
  if text:find " redraw" then
    function client.session.width() return tonumber(text:match " width=(%d+)") end
    function client.session.redraw(frame)
      send(server, client, "frame", frame:sub(1, PRINT_FRAME_BYTES):match "^.*\n" or "")
    end
  end
  function client.session.send_file(path, contents)
    send_output(server, client, contents, "data")
    send(server, client, "file", path)
  end
  commands.register(client.session)
  send(server, client, "hello", names_of(server.world))
  remind_of_rules(server, client)
end

-- Tells a REPL client that its input has been evaluated, by sending a `done` frame. If the client
-- has to wait for code that is still suspended, sends nothing; Server:serve tries again later.
local function send_done(server, client, result)
  client.awaiting_done = session.is_busy(client.session)
  if client.awaiting_done then return end
  if result == "done" and client.session.exiting then
    result = "quit"
  elseif result == "done" and client.session.failed then
    result = "failed"
  end
  send(server, client, "done", result)
end

function handlers.run(server, client, text)
  session.interrupt(client.session) -- A session has at most one watch.
  send_done(server, client, session.run(client.session, text))
  if client.awaiting_done and client.session.foreground then
    send(server, client, "watching", "")
  end
end

function handlers.interrupt(server, client)
  session.interrupt(client.session)
  if client.awaiting_done then send_done(server, client, "done") end
end

function handlers.detach(server, client)
  remind_of_rules(server, client)
  send(server, client, "done", "quit")
end

function handlers.complete(server, client, text)
  local ok, found = pcall(complete.at, client.session, text)
  local lines = {}
  if ok and found then
    lines[1] = found.word
    for index, word in ipairs(found.words) do
      lines[index + 1] = ("%s\t%s\t%s"):format(word, found.labels[index],
        found.details[index] or "")
    end
  end
  send(server, client, "found", table.concat(lines, "\n"))
end

local function receive(server, client)
  local bytes = frames.read(client.fd, client.bytes)
  if not bytes then return disconnect(server, client) end
  client.bytes = bytes
  while not client.closed do
    local kind, text, rest = frames.parse(client.bytes)
    if kind == nil then return end
    local handler = kind and handlers[kind]
    -- A client must send `hello` exactly once, as its first frame.
    local in_order = (kind == "hello") == (client.session == nil)
    if not handler or not in_order then return disconnect(server, client) end
    client.bytes = rest
    handler(server, client, text)
  end
end

-- Prints a notification on all clients.
local function broadcast(server, text)
  for index = #server.clients, 1, -1 do
    local client = server.clients[index]
    if client.session then client.session.notify(text) end
  end
end

--- Notifies the clients that a channel has installed a view.
---@param channel table
---@param view neap.View
function Server:on_view(channel, view)
  broadcast(self, show.view(channel.name, view))
end

--- Forwards a channel's warning to the clients.
---@param channel table
---@param text string
function Server:on_warning(channel, text)
  broadcast(self, show.warning(channel.name, text))
end

-- Accepts a pending connection. A connection over the limit is accepted and closed, because it
-- would wake the event loop continuously if it stayed in the backlog.
local function accept(server)
  local fd = core.unix_wait(server.fd, 0) and core.unix_accept(server.fd)
  if not fd then return end
  if #server.clients < CLIENTS_MAX then
    return table.insert(server.clients, { fd = fd, bytes = "",
      watch = core.unix_watch(server.world.handle, fd) })
  end
  core.unix_close(fd)
end

--- Handles pending REPL requests and connections. Called from the application's event loop.
function Server:serve()
  for index = #self.clients, 1, -1 do
    if self.clients[index].awaiting_done then send_done(self, self.clients[index], "done") end
  end
  if not core.unix_was_readable() then return end
  for index = #self.clients, 1, -1 do
    if self.clients[index] then receive(self, self.clients[index]) end
  end
  accept(self)
end

--- Disconnects all clients and removes the socket.
function Server:close()
  while self.clients[1] do disconnect(self, self.clients[1]) end
  core.unix_unwatch(self.watch)
  core.unix_close(self.fd, self.path)
  self.world.repl_server = nil
  self.world:remove_observer(self)
end

return Server
