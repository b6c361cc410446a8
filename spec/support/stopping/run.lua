-- Runs one row of stop_pairs_spec.lua, and checks its outcome.
--
-- The member that stops is bob (member.lua or member.c). This file runs the others: ann gives him
-- work, and cho and dee provoke the callback from which he stops. They share a board with:
--
--     joined, ready      bob has joined; all have
--     work, working      bob is to start his part of the work; the work is in progress
--     provoke, entered   the next call of the row's caller is to stop; that call has begun
--     go, stopping       the caller may stop; it is about to
--     handled ID         bob has handled a message of ann
--     sent ID            bob has sent a message
--     result TEXT        "ok", or the failure of the leave
--
-- The work lasts until after "stopping". All through the leave, ann sends further messages.

local Board = require "support.stopping.board"
local PRIVATE = require "neap.runtime.private"
local build = require "support.build"
local fs = require "neap.base.fs"
local join = require "support.stopping.join"
local keys = require "neap.base.keys"
local neap = require "neap"
local processes = require "support.processes"
local rows = require "support.stopping.rows"

local run = {}

local MEMBER = "spec/support/stopping/member.lua"
local PADDING = (" "):rep(8000)
local STATE_CHUNKS = 20 -- As in the member's program; more than state_transfer.window_bytes.
local MAX_JOBS = 2000

-- ---- The other members --------------------------------------------------------------------------

local function add_member(t, name)
  local row, received = t.row, {}
  local options = { on = {} }
  local function receive(id) received[id] = (received[id] or 0) + 1 end
  if row.way == "replica_leave" then
    options.apply, options.compare = receive, false
    function options.snapshot() return received end
    function options.restore(state)
      for id, count in pairs(state) do received[id] = count end
    end
  elseif not row.has_map then
    function options.on.message(msg) receive(msg.body:match "^%S+") end
  end
  if options.on.message and row.stack ~= "lan" and row.stack ~= "links" then
    function options.on.state() end
    function options.on.state_request() return PADDING:rep(row.is_raft and 1 or STATE_CHUNKS) end
  end
  t.received[name] = received
  t[name], t.blocks[name] = join(row, name, options)
  table.insert(t.channels, t[name])
  if row.has_map then t.blocks[name]:watch(function(key) received[key] = 1 end) end
  if row.has_views and options.on.state then neap.assert(t[name]:get_state { from = name }) end
end

local function write(t, name, id, options)
  if t.row.has_map then return t.blocks[name]:put(id, true, options) end
  if t.blocks[name] then return t.blocks[name]:submit(id) end
  return t[name]:send(id, options)
end

local function await_common_view(t)
  for _, channel in ipairs(t.channels) do
    t.board:await("a common view", function() return #channel:view().members == #t.channels + 1 end)
  end
end

local function fill_log(t, count)
  for _ = 1, count do neap.assert(write(t, "ann", "fill" .. PADDING, { rsvp = true })) end
end

-- ---- Work ---------------------------------------------------------------------------------------

local WORK = {}

function WORK.backlog(t)
  local row, count = t.row, t.row.is_c and 100 or 6
  for index = 1, count do
    local to = row.has_views and index % 2 == 0 and "bob" or nil
    neap.assert(t.ann:send("job" .. index, { to = to }))
    t.confirmed["job" .. index] = "early"
  end
  if row.is_raft then
    local _, index = neap.assert(t.ann:send("end", { rsvp = true }))
    t.board:post("committed " .. index)
  elseif row.has_views then
    neap.assert(t.ann:flush_sent())
  else
    t.board:await("the acks", function()
      return t.received.cho["job" .. count] and t.ann.unicast.unacked == 0
    end)
  end
  t.board:post "working"
end

function WORK.service(t)
  t.start("call", function() return t.ann:call("bob", "work", nil, { timeout = "30s" }) end)
end

function WORK.provide(t)
  for index = 1, t.row.has_map and STATE_CHUNKS or 0 do
    neap.assert(t.blocks.ann:put("big" .. index, PADDING, { rsvp = true }))
  end
  local function progress()
    if not t.row.has_slow_requester or t.board:has "working" then return end
    t.board:post "working"
    t.board:await "stopping"
  end
  t.start("transfer", function() return t.cho:get_state { from = "bob", progress = progress } end)
end

-- The others handle no message until bob stops, so that he still owes them his entries.
function WORK.handover(t)
  for _, channel in ipairs(t.channels) do channel[PRIVATE].dispatcher:hold(true) end
  neap.spawn(function()
    t.board:await "stopping"
    assert(not t.received.ann.owed1, "the handover has ended before the stop")
    for _, channel in ipairs(t.channels) do
      if channel:is_open() then channel[PRIVATE].dispatcher:hold(false) end
    end
  end)
end

function WORK.snapshot(t)
  if t.row.caller ~= "on_state" then fill_log(t, 3) end
end

local function start_work(t)
  t.board:post "work"
  if WORK[t.row.work] then WORK[t.row.work](t) end
  t.board:await "working"
  if t.row.work == "handover" then await_common_view(t) end
end

-- Sends jobs until bob has exited, and notes those that he confirms.
local function send_late_jobs(t)
  for index = 1001, 1000 + MAX_JOBS do
    if t.has_exited() then return end
    local to = not t.row.has_map and index % 2 == 0 and "bob" or nil
    local ok, result = write(t, "ann", "job" .. index, { to = to, rsvp = "completion" })
    if ok and keys.set(result.acked).bob then t.confirmed["job" .. index] = "late" end
    neap.sleep "3ms"
  end
end

-- ---- Callers ------------------------------------------------------------------------------------

local PROVOKE = {}

function PROVOKE.on_message(t)
  neap.assert(t.cho:send("stop", { to = t.row.has_views and "bob" or nil }))
end
PROVOKE.on_batch = PROVOKE.on_message

function PROVOKE.on_view(t) neap.spawn(t.dee.leave, t.dee) end
PROVOKE.on_block, PROVOKE.on_unblock = PROVOKE.on_view, PROVOKE.on_view

function PROVOKE.on_service(t) neap.spawn(t.cho.call, t.cho, "bob", "stop") end

function PROVOKE.watcher(t) neap.assert(t.blocks.cho:put("stop", true)) end

function PROVOKE.on_state_request(t)
  if t.row.is_raft or t.row.work == "provide" then return end
  neap.spawn(t.cho.get_state, t.cho, { from = "bob" })
end

local function provoke(t)
  t.board:post "provoke"
  if PROVOKE[t.row.caller] then PROVOKE[t.row.caller](t) end
end

-- ---- One run ------------------------------------------------------------------------------------

local function form_group(t, start_bob)
  local row, board = t.row, t.board
  add_member(t, "ann")
  add_member(t, "cho")
  if PROVOKE[row.caller] == PROVOKE.on_view then add_member(t, "dee") end
  if row.is_raft and row.caller == "on_state" then
    fill_log(t, 10) -- The log keeps the entries since the last snapshot but one.
    board:await("snapshots", function()
      return t.ann.raft.snapshots_taken > 1 and t.cho.raft.snapshots_taken > 1
    end)
  end
  -- These callbacks run when bob joins.
  if row.caller == "on_leader" or row.is_raft and row.caller == "on_state" then provoke(t) end
  start_bob()
  board:await "joined"
  if row.has_views then
    await_common_view(t)
    neap.assert(write(t, "cho", "hello", { rsvp = true }))
  else
    neap.assert(write(t, "cho", "hello", { rsvp = row.is_raft or nil }))
    board:await("hello", function() return t.received.ann.hello end)
  end
  board:post "ready"
end

local function drive(t, start_bob, add_loss)
  local row, board = t.row, t.board
  form_group(t, start_bob)
  add_loss()
  local is_callback_of_work = row.caller == "on_state" or row.caller == "on_state_request"
  if row.work == "backlog" or row.caller == "on_leader" then
    provoke(t)
    if not row.is_c then board:await "entered" end
    start_work(t)
    board:post "go"
  else
    if is_callback_of_work and row.work ~= "sync_send" then board:post "provoke" end
    start_work(t)
    board:post "go"
    provoke(t)
  end
  board:await "stopping"
  local stopped_at = neap.now()
  if row.has_views then send_late_jobs(t) end
  board:await("the exit", t.has_exited)
  t.stop_time = neap.now() - stopped_at
  board:await("the results of the others", function() return t.pending == 0 end)
  if board:list("result")[1] and not board:has "result ok" then return end
  -- A multicast that is part of a fetched state is not delivered.
  local has_cho_fetched = row.has_views and row.caller == "on_state_request"
  for _, id in ipairs(board:list "sent") do
    board:await(id .. " to arrive", function()
      return t.received.ann[id] and (t.received.cho[id] or has_cho_fetched)
    end)
  end
end

local function check(t)
  local row, board = t.row, t.board
  assert(not board:list("error")[1], "a callback has failed")
  local result = board:list("result")[1] or (row.way == "exit" or row.way == "sigterm") and "ok"
  -- neap_free runs no callback, so it fails if one is due. It must then say so.
  if row.way == "neap_free" and result and result:find "^failed" then return end
  assert(result == "ok", "the leave has failed without a fault")
  assert(t.stop_time < 10e9, ("the stop took %.1f s"):format(t.stop_time / 1e9))
  for _, id in ipairs(keys.sorted(t.confirmed)) do
    assert(board:has("handled " .. id), id .. " was confirmed, but not handled")
    assert(t.confirmed[id] == "late" or board:has("sent answer-" .. id), id .. " has no answer")
  end
  for _, id in ipairs(board:list "sent") do
    assert(t.received.ann[id] == 1, id .. " has arrived twice")
  end
  if row.work == "service" then
    assert(t.results.call[1] == "done", "the call has failed: " .. tostring(t.results.call[2]))
  elseif row.work == "provide" and row.caller ~= "on_state_request" and row.way ~= "neap_free" then
    assert(t.results.transfer[1], "the transfer has failed: " .. tostring(t.results.transfer[3]))
  end
end

local function new_test(text, directory, board)
  local t = { row = rows.parse(text), board = board, channels = {}, blocks = {}, received = {},
    confirmed = {}, results = {}, pending = 0 }
  t.row.directory = directory
  function t.start(name, f)
    t.pending = t.pending + 1
    neap.spawn(function()
      t.results[name] = { f() }
      t.pending = t.pending - 1
    end)
  end
  return t
end

local function conclude(t, ok, problem)
  if ok then ok, problem = pcall(check, t) end
  if ok then return end
  local lines = t.board.lines
  error(("%s: %s\nthe last lines: %s"):format(t.row.text, tostring(problem),
    table.concat(lines, ", ", math.max(1, #lines - 40))), 0)
end

--- Runs a row in the simulator, with 2 % loss. Raises an error if the outcome is wrong.
---@param text string the row
---@param options table for neap.sim
---@return table? entries the recording, if `options` asks for one
function run.simulated(text, options)
  local sim, t = neap.sim(options), new_test(text, "data", Board.new())
  local is_done = false
  function sim.world.on_output(line) t.board:post(line) end
  function t.has_exited() return t.board:has "bob: (exited)" end
  sim:spawn(function()
    drive(t, function() sim:start("bob", MEMBER, text, "data", t.board) end,
      function() sim:set { loss = 0.02 } end)
    is_done = true
  end)
  local ok, problem = pcall(function()
    for _ = 1, 3000 do
      if not is_done then sim:run "100ms" end
    end
    assert(is_done, "the run has not ended")
  end)
  local entries = options.record and sim.world.recorder.entries
  sim:close()
  conclude(t, ok, problem)
  return entries
end

--- Runs a row with bob in a process of his own. Raises an error if the outcome is wrong.
---@param text string the row
---@param c_member? string the path of member.c's program, for the rows that need it
function run.real(text, c_member)
  local directory = build.temp_dir()
  local t = new_test(text, directory, Board.new(directory .. "/board"))
  local function read(name) return fs.read_file(directory .. "/" .. name) or "" end
  function t.has_exited() return tonumber(read "status") end
  local command = t.row.is_c and ("%s %s %s"):format(c_member, text, directory)
    or ("LUA_PATH='spec/?.lua;;' %s run %s bob '%s' %s"):format(build.neap, MEMBER, text, directory)
  local function start_bob()
    os.execute(("D=%s; { ASAN_OPTIONS=detect_leaks=0 %s >$D/output 2>&1 & echo $! >$D/pid; "
      .. "wait $!; echo $? >$D/status; } 2>/dev/null &"):format(directory, command))
  end
  local ok, problem = pcall(neap.run, function()
    local has_ended, failure = pcall(drive, t, start_bob, function() end)
    for _, channel in ipairs(t.channels) do channel:close() end
    assert(has_ended, failure)
    assert(t.has_exited() == 0, "the exit status is " .. read "status")
    neap.stop()
  end)
  if not t.has_exited() then processes.shell("kill -KILL " .. read("pid"):gsub("\n", "")) end
  problem = ("%s\n%s"):format(tostring(problem), read "output")
  t.board:has "result ok"
  t.board.file:close()
  t.board.file = nil
  build.run("rm -r " .. directory)
  conclude(t, ok, problem)
end

return run
