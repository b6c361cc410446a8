-- world: drives a world in C, and the coroutines that live in it.
--
--     run what is ready -> step (C, until something waits) -> take it, row by row -> again
--
-- C never calls the application.  Everything of the user's runs in coroutines that are resumed
-- here, in the order in which what they waited for happened; nobody from inside another.
--
-- A simulated world may halt in the middle of things (stopping.lua).  Until they are done with
-- nobody is woken whose time has come: that is for later, as if nothing had halted.

local C = require "neap.base.cdef"
local capture = require "neap.runtime.capture"
local core = require "neap.core"
local ffi = require "ffi"
local heap = require "neap.base.heap"
local errors = require "neap.base.errors"

local World = {}
World.__index = World

local FOREVER = math.huge
local COMPLAINTS_MAX = 16 -- errors that are told; of others only the number

-- The world whose coroutine runs right now; nil outside.
local current

-- Coroutines and the tasks they are; the collector may have both.
local tasks = setmetatable({}, { __mode = "k" })

function World.current() return current end

-- ---- making one ---------------------------------------------------------------------------------

local function failed(failures)
  return function(channel, text, layer)
    failures[#failures + 1] = { channel = channel, text = text, layer = layer }
  end
end

function World.new(handle, env)
  local world = setmetatable({
    handle = handle,
    pointer = ffi.cast("struct neap_world *", core.pointer(handle)),
    row = ffi.new "struct neap_row",
    channels = {},    -- by number
    rows = 0, quiet = true, -- taken so far; the last thing was a step that found no work
    recorder = nil, player = nil, -- keeps this run (record.lua); plays a kept one (replay.lua)
    watched = false,  -- there is one of them
    open = 0,         -- channels that are not closed
    ready = {}, first = 1, last = 0, -- what is to be resumed, in order
    sleepers = heap(),
    layer_failures = {},
    complaints = {},  -- errors that nobody handles: the first ones,
    complained = 0,   -- and how many there were
    halted = false,   -- the last drive halted,
    standing = false, -- and C in the middle of things
    traces = {},      -- who takes rows of what moves (trace.lua)
  }, World)
  env[1] = errors.traceback
  env[2] = failed(world.layer_failures)
  return world
end

-- Ends everything in it; twice is fine.  What C had is gone then, and nobody may look at it.
function World:finish()
  if self.driving then errors.raise("this world cannot end from inside: call neap.stop()") end
  if self.finished then return end
  self.finished, self.ended_at = true, self:now()
  for id = 1, self.last_id or 0 do
    if self.channels[id] then self.channels[id]:abandon() end
  end
  local _, lost = capture(self, false)
  if lost then io.stderr:write("neap: ", lost, "\n") end
  core.finish(self.handle)
  self.pointer = nil
end

function World:now()
  return self.ended_at or tonumber(self.pointer.now)
end

-- ---- coroutines ---------------------------------------------------------------------------------

local function push(world, entry)
  world.last = world.last + 1
  world.ready[world.last] = entry
end

-- Resumes now; an error goes to the task's `failed`.
function World:resume(co, ...)
  local before, recorder = current, self.recorder
  local taking = recorder and recorder.taking
  current = self
  local guard = self.guards and self.guards[co] -- Of a prompt whose chunks have a limit.
  local ok, problem
  if guard then ok, problem = guard(co, ...) else ok, problem = coroutine.resume(co, ...) end
  current = before
  if recorder then recorder:came_back(taking) end
  if ok then return end
  local text = errors.traceback(problem):match "^(.-)\nstack traceback:"
  text = debug.traceback(co, text or tostring(problem))
  local task = tasks[co]
  if task and task.failed then
    task.failed(problem, text)
  else
    self:complain(text)
  end
end

-- Runs f in a coroutine when the world is driven next; `failed` gets what it raises.
function World:spawn(f, on_failure, ...)
  local co = coroutine.create(f)
  tasks[co] = { failed = on_failure }
  push(self, { co = co, n = select("#", ...), ... })
  return co
end

-- The same at once, from the driver.
function World:start(f, ...)
  local co = coroutine.create(f)
  tasks[co] = {}
  self:resume(co, ...)
  return co
end

-- Calls f from the driver, not in a coroutine.
function World:defer(f)
  push(self, { f = f })
end

function World:run_ready()
  while self.first <= self.last do
    local entry = self.ready[self.first]
    self.ready[self.first] = nil
    self.first = self.first + 1
    if entry.f then
      entry.f()
    else
      self:resume(entry.co, unpack(entry, 1, entry.n))
    end
  end
  self.first, self.last = 1, 0
end

-- ---- waiting ------------------------------------------------------------------------------------

-- True where waiting is possible: in a coroutine of this world.
function World:may_wait()
  return current == self and coroutine.running() ~= nil
end

local function explain(world, what)
  local where = world.is_sim and "sim:spawn(function() ... end)" or "neap.run or neap.spawn"
  if current and current ~= world then
    errors.raise("%s belongs to another world than this coroutine", what)
  end
  errors.raise("%s waits: call it inside %s", what, where)
end

function World:must_wait(what)
  if not self:may_wait() then explain(self, what) end
end

-- Something to wait for: w = world:waiter(); somebody calls w.wake(...); world:wait(w, limit).
function World:waiter()
  local w = { done = false }
  function w.wake(...)
    if w.done then return end
    w.done, w.n = true, select("#", ...)
    for index = 1, w.n do w[index] = (select(index, ...)) end
    self.sleepers:remove(w)
    if w.co then push(self, { co = w.co, n = 0 }) end
  end
  return w
end

-- Waits for it and returns what it was woken with; after `limit` nanoseconds nil, "timeout".
function World:wait(w, limit)
  if not w.done then
    w.co = coroutine.running()
    if limit and limit < FOREVER then
      w.at = self:now() + limit
      self.sleepers:add(w)
    end
    while not w.done do coroutine.yield() end
  end
  return unpack(w, 1, w.n)
end

-- ---- errors -------------------------------------------------------------------------------------

-- An error that nobody handles: said at once in the real world (by `say`, where a prompt has a line
-- below), raised when driving ends.
function World:complain(text)
  if self.is_sim and core.line_stopped() then return end -- ^C is told now, not by the next run.
  self.complained = self.complained + 1
  if self.complained == 1 then self.complained_at = self:now() end
  if #self.complaints >= COMPLAINTS_MAX then return end
  self.complaints[#self.complaints + 1] = text
  if self.say then
    self.say("neap: " .. text)
  elseif not self.is_sim then
    io.stderr:write("neap: ", errors.trimmed(text), "\n")
  end
end

-- Layers written in Lua that raised: their stacks stand still.
local function layers_that_failed(world)
  while #world.layer_failures > 0 do
    local failure = table.remove(world.layer_failures, 1)
    local channel = world.channels[failure.channel]
    local text = ("layer %s stopped its stack: %s"):format(failure.layer, failure.text)
    if channel then channel:on_layer_failure(text) else world:complain(text) end
  end
end

function World:raise_violations()
  layers_that_failed(self) -- Those that raised when they closed, and nothing came after.
  local complaints = self.complaints
  if #complaints == 0 then return end
  local more = self.complained > 1 and ("\n(and %d more)"):format(self.complained - 1) or ""
  self.complaints, self.complained = {}, 0
  if self.recorder and not self.player then
    self.recorder:failed(complaints[1] .. more, self.complained_at)
  end
  error(complaints[1] .. more, 0)
end

-- ---- driving ------------------------------------------------------------------------------------

-- Takes what waits for the application, in the order in which it rose.
function World:drain()
  while true do
    local pointer = C.neap_bind_next(self.pointer, self.row)
    if pointer == nil then break end
    self.rows, self.quiet = self.rows + 1, false
    local channel = self.channels[pointer.id]
    if self.row.note ~= nil then
      channel:on_note(self.row.note)
    else
      channel:on_messages(self.row.inbox.peer.slot)
    end
    if self.first <= self.last then self:run_ready() end
    if self.player then self.player:gap() end
  end
  if #self.layer_failures > 0 then layers_that_failed(self) end
end

-- The same between drives: nothing else happens.
function World:take()
  self.driving = true
  local ok, problem = pcall(function()
    self:drain()
    self:run_ready()
  end)
  self.driving = false
  if not ok then error(problem, 0) end
end

-- Wakes whoever's time has come; the time of the next.
local function wake_sleepers(world)
  local sleepers, now = world.sleepers, world:now()
  while sleepers[1] and sleepers[1].at <= now do sleepers[1].wake(nil, "timeout") end
  return sleepers[1] and sleepers[1].at or FOREVER
end

local function next_due(world)
  local sleeper = world.sleepers[1]
  return sleeper and sleeper.at or FOREVER
end

local function go_on(world, goal, settle, finished, how)
  local result
  repeat
    world:run_ready()
    if world.player then world.player:gap() end
    if world.stopping or (finished and finished()) then
      result = "stop"
    else
      local due = world.standing and next_due(world) or wake_sleepers(world)
      if world.first > world.last then result = world:step(goal, due, settle, how) end
    end
    if result == "halt" and how.again and not core.line_stopped() then
      world.between = true
      if how.again() then result = nil end
      world.between = false
    end
  until result
  return result
end

-- Drives until the clock shows `goal`, until `finished()`, or until nothing more happens ("idle");
-- `settle`: until only background work is left.  A simulated world also until it halts ("halt"): at
-- a stop; with `how.once` after one thing, unless how.again() says to go on; with `how.steps` and
-- `how.items` at that place.
function World:drive(goal, settle, finished, how)
  if self.finished then errors.raise("this world is closed") end
  if self.driving then errors.raise("this world is being driven already") end
  local recorder = self.recorder
  if recorder then recorder:drive(goal, settle) end
  self.driving, self.stopping = true, false
  local ok, result = pcall(go_on, self, goal, settle, finished, how or {})
  self.halted = result == "halt" or self.between == true -- Where `again` raised it stands, too.
  self.driving, self.between = false, false
  if self.halted and recorder then recorder:halt(core.place(self.handle)) end
  if not ok then error(result, 0) end
  if core.line_stopped() then error("interrupted", 0) end
  return result
end

-- C goes on up to `limit`; what traces have got is shown.
local function run_c(world, limit, settle, how)
  limit = limit < FOREVER and limit or nil
  local outcome = world.is_sim
    and core.run(world.handle, limit, settle, how.once, how.steps, how.items)
    or core.step(world.handle, limit, settle)
  world.standing = outcome == "stop"
  local traces = world.traces
  for index = #traces, 1, -1 do traces[index]:take() end
  return outcome
end

-- The same in pieces where a witness looks (lua/neap/report/collector.lua).
local function step_of_c(world, limit, settle, how)
  local witness = world.collector
  if not witness or limit == FOREVER then return run_c(world, limit, settle, how) end
  while true do
    -- After ^C on to the next thing, where C halts: there may be none for years.
    local piece = core.line_stopped() and limit or math.min(limit, witness.at)
    local outcome = run_c(world, piece, settle, how)
    if world:now() >= witness.at then witness:sample(world:now()) end
    if outcome ~= "time" or piece >= limit then return outcome end
  end
end

-- The application takes what waits for it; that is one thing, and may be the last before a place.
local function visit(world, how)
  world:drain()
  if how.once then return "halt" end
  if not how.steps then return end
  local steps, items = core.place(world.handle)
  if how.steps == steps and how.items == items then return "halt" end
end

-- One step of C; a result when driving is over.
function World:step(goal, due, settle, how)
  local player, recorder = self.player, self.recorder
  if player then due = math.min(due, player:due()) end
  if recorder then recorder:flush() end
  local limit = math.min(goal, due)
  local outcome = step_of_c(self, limit, settle, how)
  self.quiet = outcome ~= "work"
  if outcome == "idle" and player then limit, due = player:idle(limit, due) end
  if outcome == "stop" then
    return "halt"
  elseif outcome == "work" then
    return visit(self, how)
  elseif outcome == "idle" and limit < FOREVER and due < FOREVER then
    -- Nothing but background work before a coroutine wakes: time goes there.
    if recorder then recorder:idle(limit) end
    outcome = step_of_c(self, limit, false, how)
    if outcome == "stop" then return "halt" end
    if outcome == "work" then return visit(self, how) end
    if due > goal then return "time" end
  elseif outcome == "idle" then
    return "idle"
  elseif self:now() >= goal and due > goal then
    return "time"
  end
end

function World:stop()
  if self.watched then self:input { "stop" } end
  self.stopping = true
end

-- The condition of a stop is asked in the middle of a turn (stopping.lua).
function World:not_in_turn()
  if not self.in_turn then return end
  errors.raise "a condition only reads attributes: do this when time has stopped"
end

-- Something comes from outside, in a world that is watched: whoever keeps the run writes it down,
-- and what was kept is left when this is none of it.
function World:input(entry)
  self:not_in_turn()
  local player = self.player
  if player and player.acting > 0 then return end -- It keeps its entry itself.
  if player then player:leave() end
  return self.recorder and self.recorder:add(entry)
end

return World
