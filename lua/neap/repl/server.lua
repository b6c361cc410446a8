-- door: where prompts are attached to a process with members.
--
-- A Unix socket in the user's runtime directory, by the number of the process, which only its owner
-- can open.  Chunks run here, in the member's process, between its turns; none may hold it up
-- longer than a limit.  Without --write a prompt only looks (reading.lua).
--
-- The door is opened for a world, not for a channel: what is typed sees all that the process has.

local complete = require "neap.repl.complete"
local core = require "neap.core"
local frames = require "neap.repl.frames"
local session = require "neap.repl.session"
local words = require "neap.repl.commands"

local Door = {}
Door.__index = Door

local LIMIT = 2 -- seconds, unless who opens it says otherwise
local CLIENTS_MAX = 8
local PIECE = 1000000 -- bytes of what is printed, for a frame

function Door.folder() return core.unix_socket_dir() end

-- nil, and it is told, where there can be none: the members go on without it.
function Door.open(world, limit)
  local folder, why = core.unix_socket_dir()
  local path = folder and ("%s/%d"):format(folder, core.pid())
  local fd
  if path then fd, why = core.unix_listen(path) end
  if not fd then
    io.stderr:write(("neap: no prompt can be attached: %s\n"):format(why))
    return nil
  end
  local door = setmetatable({ world = world, fd = fd, path = path, clients = {},
    limit = type(limit) == "number" and limit / 1e9 or LIMIT }, Door)
  door.watch = core.unix_watch(world.handle, fd)
  world.repl_server = door
  return door
end

local function names_of(world)
  local names = {}
  for id = 1, world.last_id or 0 do
    local channel = world.channels[id]
    if channel and channel:is_open() then names[#names + 1] = channel.name end
  end
  return table.concat(names, " ")
end

-- ---- clients ------------------------------------------------------------------------------------

local function drop(door, client)
  if client.gone then return end
  client.gone = true
  -- Later: a trace whose line could not be said is at work now.
  if client.session then door.world:defer(client.session.end_traces) end
  core.unix_unwatch(client.watch)
  core.unix_close(client.fd)
  for index, other in ipairs(door.clients) do
    if other == client then return table.remove(door.clients, index) end
  end
end

local function say(door, client, kind, text)
  if client.gone then return end
  if not frames.write(client.fd, kind, text) then drop(door, client) end
end

-- What is printed, in pieces that a frame can take.
local function say_all(door, client, text)
  for at = 1, #text, PIECE do say(door, client, "print", text:sub(at, at + PIECE - 1)) end
end

local answers = {}

function answers.hello(door, client, text)
  local mode = text:match "^%l+"
  client.session = session.new { world = door.world, limit = door.limit, reading = mode ~= "write",
    print = function(line) say_all(door, client, line .. "\n") end,
    colour = text:find " colour" ~= nil }
  client.session.patient = text:find " piped" ~= nil
  words.add(client.session)
  say(door, client, "hello", names_of(door.world))
end

local function done(door, client, result)
  client.waits = client.session.patient and session.waits(client.session)
  if client.waits then return end
  if result == "done" and client.session.over then
    result = "over"
  elseif result == "done" and client.session.failed then
    result = "failed"
  end
  say(door, client, "done", result)
end

function answers.run(door, client, text) done(door, client, session.run(client.session, text)) end

function answers.complete(door, client, text)
  local ok, found = pcall(complete.at, client.session, text)
  local lines = {}
  if ok and found then
    lines[1] = found.word
    for index, word in ipairs(found.words) do
      lines[index + 1] = ("%s\t%s\t%s"):format(word, found.shown[index], found.notes[index] or "")
    end
  end
  say(door, client, "found", table.concat(lines, "\n"))
end

local function listen(door, client)
  local bytes = frames.read(client.fd, client.bytes)
  if not bytes then return drop(door, client) end
  client.bytes = bytes
  while not client.gone do
    local kind, text, rest = frames.first(client.bytes)
    if kind == nil then return end
    local answer = kind and answers[kind]
    if not answer or (kind ~= "hello") ~= (client.session ~= nil) then return drop(door, client) end
    client.bytes = rest
    answer(door, client, text)
  end
end

-- What members see, for all who are attached.
local function tell(door, text)
  for index = #door.clients, 1, -1 do
    local session_of = door.clients[index].session
    if session_of then session_of.tell(text) end
  end
end

function Door:view(channel, view)
  tell(self, ("%s   view %s { %s }"):format(channel.name, view.id,
    table.concat(view.members, " ")))
end

function Door:warning(channel, text)
  tell(self, ("%s   warning: %s"):format(channel.name, text))
end

-- One too many is sent away: left waiting, it would wake the world without end.
local function let_in(door)
  local fd = core.unix_wait(door.fd, 0) and core.unix_accept(door.fd)
  if not fd then return end
  if #door.clients < CLIENTS_MAX then
    return table.insert(door.clients, { fd = fd, bytes = "",
      watch = core.unix_watch(door.world.handle, fd) })
  end
  core.unix_close(fd)
end

-- For who drives the world: lets in who waits, and answers what was asked.
function Door:serve()
  for index = #self.clients, 1, -1 do
    if self.clients[index].waits then done(self, self.clients[index], "done") end
  end
  if not core.unix_was_readable() then return end
  for index = #self.clients, 1, -1 do
    if self.clients[index] then listen(self, self.clients[index]) end
  end
  let_in(self)
end

function Door:close()
  while self.clients[1] do drop(self, self.clients[1]) end
  core.unix_unwatch(self.watch)
  core.unix_close(self.fd, self.path)
  self.world.repl_server = nil
end

return Door
