-- The program of bob, the member that stops, in a simulated or a real process. The lines that it
-- exchanges with the others are described in run.lua.
--
--     member.lua bob ROW DIRECTORY [BOARD]

local Board = require "support.stopping.board"
local PRIVATE = require "neap.runtime.private"
local join = require "support.stopping.join"
local neap = require "neap"
local rows = require "support.stopping.rows"

local _, text, directory, shared_board = ...
local row, board = rows.parse(text), shared_board or Board.new(directory .. "/board")
row.directory = directory

local PADDING = (" "):rep(8000)
local STATE_CHUNKS = 20 -- More than state_transfer.window_bytes.
local MAX_SENDS = 20000
local channel, block, other_channel
local on, has_entered = {}, false

local function post_result(ok, code, detail)
  board:post(ok and "result ok" or ("result %s: %s"):format(code, tostring(detail)))
end

-- Sends a message that has to arrive if the leave succeeds.
local function send(id)
  local ok, code, detail
  if row.has_map then ok, code, detail = block:put(id, true)
  else ok, code, detail = channel:send(id) end
  if ok then board:post("sent " .. id) end
  return ok, code, detail
end

-- ---- Ways to stop -------------------------------------------------------------------------------

local WAYS = { stop = neap.stop }
function WAYS.leave() post_result(channel:leave()) end
function WAYS.leave_later() assert(channel:leave { wait = false }) end
function WAYS.map_leave() post_result(block:leave()) end
WAYS.replica_leave = WAYS.map_leave
function WAYS.exit() os.exit(0) end
function WAYS.sigterm()
  local ffi = require "ffi"
  ffi.cdef "int raise(int signal);"
  assert(ffi.C.raise(15) == 0)
end

-- Stops, if `caller` is that of the row and has been asked to.
local function enter(caller)
  if caller ~= row.caller or has_entered or not board:has "provoke" then return end
  has_entered = true
  board:post "entered"
  board:await "go"
  if row.is_raft and row.work == "backlog" then
    local last = tonumber(board:list("committed")[1])
    board:await("the commit", function() return channel.raft.commit_index >= last end)
  end
  if row.way ~= "replica_leave" then neap.assert(send "last") end
  board:post "stopping"
  WAYS[row.way]()
end

-- Keeps a handler running until after the stop has begun.
local function outlast_stop()
  if not board:has "working" then board:post "working" end
  board:await "stopping"
  neap.sleep "20ms"
end

-- ---- Handlers -----------------------------------------------------------------------------------

local function handle(msg)
  local id = msg.body:match "^%S+"
  if id == "stop" then return enter(on.batch and "on_batch" or "on_message") end
  if not id:find "^job" then return end
  if row.work == "backlog" then outlast_stop() end
  board:post("handled " .. id)
  local ok, code = send("answer-" .. id)
  -- An error after "closed" is only a warning, but it would skip the rest of a batch.
  assert(ok or on.batch and code == "closed", code)
end

local function handle_all(list)
  for _, msg in ipairs(list) do handle(msg) end
end

local function provide(out)
  if not board:has "ready" or row.has_slow_requester then return PADDING:rep(STATE_CHUNKS) end
  neap.assert(out:write(PADDING))
  if row.is_raft then board:post "working" end
  if row.caller == "on_state_request" then
    if row.work == "provide" then board:post "working" end
    enter "on_state_request"
  elseif row.caller ~= "on_state" then
    outlast_stop()
  end
  for _ = 1, row.is_raft and 0 or STATE_CHUNKS - 1 do
    if not out:write(PADDING) then return end
  end
end

local function on_chunk()
  if not board:has "ready" and not row.is_raft then return end
  if row.caller ~= "on_state" then return row.work == "fetch" and outlast_stop() end
  if row.work == "fetch" or row.is_raft then board:post "working" end
  enter "on_state"
end

for _, event in ipairs { "view", "block", "unblock", "leader", "writable", "warning" } do
  if row.caller == "on_" .. event then on[event] = function() enter(row.caller) end end
end
if row.caller == "on_error" then
  function on.warning(warning) assert(warning.text ~= "provoked", "provoked") end
  function on.error(problem)
    if problem:find "provoked" then return enter "on_error" end
    board:post("error " .. problem:gsub("\n", " "))
  end
end

local options = { on = on }
if row.way == "replica_leave" then
  function options.apply() end
  function options.restore() end
  function options.snapshot()
    if board:has "ready" then board:post "working" end
    local state = {} -- Large enough to be encoded and stored in several steps.
    for index = 1, 200 do state[index] = PADDING end
    return state
  end
  options.compare = false
elseif not row.has_map then
  if row.caller == "on_batch" then on.batch = handle_all else on.message = handle end
  if row.stack ~= "lan" and row.stack ~= "links" then
    on.state_request, on.state = provide, { chunk = on_chunk }
  end
end

-- ---- Starting the work, and provoking the caller ------------------------------------------------

local WORK = {}

function WORK.sync_send()
  for index = 1, MAX_SENDS do
    local id, ok = "sync" .. index
    if index == 2 then board:post "working" end
    if row.has_map then ok = block:put(id, true, { rsvp = true })
    elseif block then ok = block:submit(id)
    else ok = channel:send(id, { rsvp = true }) end
    if not ok then break end
    board:post("sent " .. id)
  end
  board:post "returned"
end

function WORK.fetch()
  channel:get_state { from = "ann" }
  board:post "returned"
end

-- Writes to the map in a partition.
function WORK.handover()
  local function has_members(count) return #channel:view().members == count end
  local count = #channel:view().members
  channel.discard.up, channel.discard.down = 1, 1
  channel.fd_all.interval, channel.fd_all.timeout = "100ms", "300ms"
  board:await("a partition", function() return has_members(1) end)
  channel.fd_all.timeout = "8s"
  for index = 1, 50 do neap.assert(send("owed" .. index)) end
  channel.discard.up, channel.discard.down = 0, 0
  board:await("a merge", function() return has_members(count) end)
  board:post "working"
end

local PROVOKE = {}
function PROVOKE.program() enter "program" end
function PROVOKE.other_group() neap.assert(other_channel:send "stop") end
function PROVOKE.on_warning() channel[PRIVATE].dispatcher:warn { text = "provoked" } end
PROVOKE.on_error = PROVOKE.on_warning
function PROVOKE.on_state()
  if row.work ~= "fetch" and not row.is_raft then channel:get_state { from = "ann" } end
end
function PROVOKE.on_writable()
  local send_options = { to = row.has_views and "cho" or nil, block = false }
  for _ = 1, MAX_SENDS do
    if not channel:send("fill" .. PADDING, send_options) then return end
  end
  error "the window did not fill"
end

local function run_after(line, f)
  neap.spawn(function()
    board:await(line)
    if f then f() end
  end)
end

neap.run(function()
  channel, block = join(row, "bob", options)
  if row.has_views then
    channel:serve("stop", function() enter "on_service" end)
    channel:serve("work", function()
      outlast_stop()
      neap.assert(send "from-service")
      return "done"
    end)
    if on.state then neap.assert(channel:get_state { from = "bob" }) end
  end
  if row.has_map then
    block:watch(function(key)
      if key:find "^job" then board:post("handled " .. key) end
      if key == "stop" then enter "watcher" end
    end)
  end
  if row.caller == "other_group" then
    other_channel = neap.assert(neap.join("other", { stack = "lan", name = "bob",
      with = { gms = { join_timeout = "20ms" }, udp = { group = "239.7.7.8:7601" } },
      on = { message = function() enter "other_group" end } }))
  end
  run_after("work", WORK[row.work])
  run_after("provoke", PROVOKE[row.caller])
  board:post "joined"
  board:await("the close", function() return not channel:is_open() end)
  if not row.way:find "leave" then return end
  if row.way == "leave_later" then post_result(channel:leave()) end
  board:await("the result", function() return board:list("result")[1] end)
  if row.work == "sync_send" or row.work == "fetch" then board:await "returned" end
  if other_channel then neap.assert(other_channel:leave()) end
end)
if not row.way:find "leave" then post_result(true) end
