-- The swarm for the raft stack: `make long WHAT=swarm STACKS=raft`.
--
-- Each seed draws a transport, a cluster, parameters and a few kinds of fault. Most faults wait for
-- a member to get a certain message or change a metric, and then strike it. Meanwhile clients
-- at all members use a state machine, a map and a lock of neap.replicate. A run fails unless:
--
--   - check_raft finds one log, with each proposal at most once and in order
--   - the history of the map is linearizable
--   - no two members hold the lock at once, and its tokens increase
--   - after the faults, and after a power failure of all members, all have the same state
--   - a state of random shape (shapes.lua) equals that of a model which never restores a snapshot
--   - no member reports an error, such as a difference between replicas
--   - no member has the id or the data of a second cluster with the same group name, or vice versa
--   - the leader stays, and commits, while all disks are slower than the election timeout
--   - a majority then commits, while the other members suffer faults
--   - a member stops when its disk fails, and refuses the storage of another group
--   - after the offline recovery of any member, it commits, with indexes beyond all earlier ones

local C = require "neap.base.cdef"
local Rng = require "long.swarm.rng"
local ffi = require "ffi"
local history = require "neap.history"
local neap = require "neap"
local raft = require "support.raft"
local shapes = require "long.swarm.shapes"

local swarm = {}

local NAMES = { "ann", "bob", "cho", "dan", "eve", "fay" }
-- The voters of a second cluster. Without a list, its process must be refused.
local NEIGHBOURS = { "", "xan", "xan", "xan,abe", "xan,abe,zoe" }
local TIMEOUT_MS = 100 -- The election timeout.
local LEASE_MS = 300
-- Without IP multicast, a member that has a leader searches only every 30 s, and that can be lost.
local SEARCH_LIMIT_NS = 300e9
local LEAVE_LIMIT_NS = 60e9 -- A leave gives up after 25 s without progress, on a slow clock.
local METRICS = { "term", "elections", "commit_index", "snapshots_taken", "snapshots_installed",
  "rewinds", "retransmissions", "follower_lag" }
local RECEIVED = { "prevote", "vote", "vote", "vote_ok", "vote_ok", "append", "ack", "snapshot",
  "propose", "read" }
local PARTITIONS = { "isolate", "split", "cut" }
local OTHER_KINDS = { "restart", "restart", "crash", "blackout", "pause", "wipe", "drift", "delay",
  "disk", "slow_disk", "leave", "voters", "voters", "transfer", "wrong_group" }
local TYPES = { "prevote", "vote", "vote_ok", "append", "ack", "snapshot", "propose", "read_ok",
  "report" }

local function ms(value) return ("%dus"):format(value * 1000) end

-- Returns the initial_hosts for a run without IP multicast, or nil. They are the first voters, or
-- only one member, which may be a learner. A generator of its own leaves the other draws unchanged.
local function draw_hosts(plan)
  local rng = Rng.new(plan.seed * 101)
  if not rng:chance(plan.tcp and 0.6 or 0.3) then return nil end
  if rng:chance(0.5) then return table.concat(NAMES, ",", 1, plan.voters) end
  return NAMES[rng:between(1, plan.count)]
end

local function draw_congestion(rng, parameters)
  parameters.congestion = rng:pick { "auto", "auto", "auto", "off" }
  parameters.loss_tolerance = rng:pick { 0, 0.08, 0.08, 0.6, 1 }
end

local function draw_surroundings(plan)
  local rng = Rng.new(plan.seed * 107)
  plan.shapes = rng:chance(0.5)
  plan.neighbour = rng:chance(0.25) and rng:pick(NEIGHBOURS)
  plan.neighbour_lead = rng:pick { 0.01, 4 } * TIMEOUT_MS
  plan.slow_sync = rng:chance(0.25) and rng:pick { 0.8, 1.5, 3 } * TIMEOUT_MS
  if plan.slow_sync then table.insert(plan.kinds, "slow_disks") end
end

--- Draws the settings of a seed.
function swarm.plan(seed)
  local rng = Rng.new(seed)
  local plan = { seed = seed, rng = rng, has = {}, kinds = { rng:pick(PARTITIONS) }, stack = "raft",
    tcp = rng:chance(0.2), encrypted = rng:chance(0.2), locking = rng:chance(0.4),
    voters = rng:pick { 1, 2, 3, 3, 3, 3, 3, 3, 4, 4, 5, 5 }, padding = rng:pick { 0, 1500 },
    faults = rng:between(4, 20), gap = rng:pick { 15, 80, 300 } }
  plan.count = math.min(#NAMES, plan.voters + rng:between(0, 2))
  for _ = 1, rng:between(0, 4) do table.insert(plan.kinds, rng:pick(OTHER_KINDS)) end
  plan.triggers = {}
  for index = 1, rng:between(1, 4) do
    plan.triggers[index] = rng:chance(0.5) and { metric = rng:pick(METRICS) }
      or { type = rng:pick(RECEIVED) }
  end
  plan.net = { loss = rng:pick { 0, 0, 0.02, 0.15 }, duplicate = rng:pick { 0, 0.1 },
    reorder = rng:pick { 0, 0.1 }, jitter = rng:pick { "0ms", "3ms" },
    sync_time = rng:pick { "200us", "2ms", "15ms" } }
  plan.net.mtu = rng:pick { "1472B", "1472B", "9000B" }
  plan.churn = rng:chance(0.4)
  plan.hosts = draw_hosts(plan)
  if plan.tcp then plan.net.loss = math.min(plan.net.loss, 0.02) end
  plan.with = { heartbeat_interval = ms(TIMEOUT_MS / 5), election_timeout = ms(TIMEOUT_MS),
    snapshot_bytes = rng:pick { "300B", "5kB", "16MB" }, max_sessions = rng:pick { 2, 1024, 1024 } }
  plan.congestion_rng = Rng.new(seed * 103)
  draw_congestion(plan.congestion_rng, plan.with)
  draw_surroundings(plan)
  return plan
end

function swarm.describe(plan)
  return ("%d voters of %d members%s%s%s%s%s%s, loss %s: %s"):format(plan.voters, plan.count,
    plan.hosts and ", initial hosts " .. plan.hosts or "",
    plan.tcp and ", tcp" or "", plan.encrypted and ", encrypted" or "",
    plan.shapes and ", shapes" or "",
    plan.neighbour and (", second cluster '%s'"):format(plan.neighbour) or "",
    plan.churn and ", churn" or "", plan.net.loss, table.concat(plan.kinds, " "))
end

local Run = {}
Run.__index = Run

function Run:note(event, detail)
  self.coverage[event] = (self.coverage[event] or 0) + 1
  if self.plan.verbose then print(self.sim:now() / 1e6, event, detail or "") end
end

function Run:shuffled(except)
  local list = {}
  for _, name in ipairs(self.c.names) do
    local position = self.rng:between(1, #list + 1)
    if name ~= except then table.insert(list, position, name) end
  end
  return list
end

-- ---- Clients ------------------------------------------------------------------------------------

function Run:next_value()
  self.values = self.values + 1
  return tostring(self.values)
end

function Run:submit(replica)
  replica:submit(self:next_value() .. ("."):rep(self.rng:pick { 0, 700, 3000 }))
end

function Run:operate(replica)
  local rng, map = self.rng, replica:linearizable_map "map"
  local options = { timeout = ms(TIMEOUT_MS * rng:between(1, 8)) }
  local op, key = rng:pick { "read", "read", "write", "cas" }, rng:pick { "x", "y" }
  for _ = 1, op == "write" and rng:pick { 0, 0, 1, 6 } or 0 do
    neap.spawn(self.submit, self, replica)
  end
  local value = op ~= "read" and self:next_value() or nil
  local expect = op == "cas" and map:get(key, { stale = true }) or nil
  local operation = self.history:invoke { client = replica.channel.name, op = op, key = key,
    value = value, expect = expect }
  local result, code
  if op == "read" then
    result, code = map:get(key, options)
  elseif op == "cas" then
    result, code = map:cas(key, expect, value, options)
    result = result or false
  else
    code = select(2, map:put(key, value, options))
  end
  self:note(op .. " " .. (code or "ok"))
  if not code or code == "mismatch" then
    operation:ok(result)
  elseif code ~= "unknown" then
    operation:fail()
  end
end

-- Only lock:acquire makes lock:held true, so each overlap begins with one.
function Run:contend(replica)
  local name, lock = replica.channel.name, replica:lock("lock", { lease = ms(LEASE_MS) })
  self.locks[name] = lock
  while not self.is_quiet and lock:acquire() do
    for _, other in ipairs(self.c.names) do
      if other ~= name and self.locks[other] and self.locks[other]:held() then
        error(("both %s and %s hold the lock"):format(other, name))
      end
    end
    assert(lock.token > self.token, "the fencing token has not increased")
    self.token = lock.token
    neap.sleep(ms(LEASE_MS * self.rng:pick { 0.05, 1, 3 }))
    self:note(lock:held() and "lock released" or "lock lost", name)
    lock:release()
  end
  lock:release()
end

function Run:use_map(replica)
  while not self.is_quiet and replica.channel:is_open() do
    self:operate(replica)
    neap.sleep(ms(self.rng:real() * self.plan.gap * 2 + 0.001))
  end
end

function Run:serve(replica)
  assert(replica.channel.group == "g", "a member has accepted the storage of another group")
  if self.plan.locking and not self.is_quiet then neap.spawn(self.contend, self, replica) end
  if self.rng:chance(0.3) then neap.spawn(self.use_map, self, replica) end
  for _ = 1, self.plan.shapes and not self.is_quiet and 3 or 0 do -- Even a short run gets a graph.
    neap.spawn(replica.submit, replica, self:next_value())
  end
  self:use_map(replica)
end

-- ---- Shapes of state ----------------------------------------------------------------------------

-- Adds a graph to a member's state. The model applies each command when the first member does.
function Run:add_graph(machine, state)
  local apply, snapshot, restore = machine.apply, machine.snapshot, machine.restore
  state.graph = {}
  function machine.apply(body, index)
    apply(body, index)
    shapes.apply(state.graph, self.plan.seed + state.digest)
    if state.count <= self.model.count then return end
    self.model.count = state.count
    shapes.apply(self.model.graph, self.plan.seed + state.digest)
  end
  function machine.snapshot()
    neap.sleep(1 + state.count % 7 * 40 .. "ms") -- Like a large state, it makes commands wait.
    return { rest = snapshot(), graph = state.graph }
  end
  function machine.restore(saved)
    restore(saved.rest)
    state.graph = saved.graph
    for feature in pairs(select(2, shapes.describe(state.graph))) do
      self:note("restored " .. feature)
    end
  end
end

function Run:check_graphs()
  local expected = shapes.describe(self.model.graph)
  for _, name in ipairs(self.plan.shapes and self.c.names or {}) do
    assert(shapes.describe(self.c.states[name].graph) == expected, "the graph differs at " .. name)
  end
end

-- ---- A second cluster ---------------------------------------------------------------------------

-- Partitions do not affect its members, so they also reach a member that is cut off from its own.
function Run:start_neighbour()
  local plan = self.plan
  local names = plan.neighbour == "" and "xan" or plan.neighbour
  self.neighbour = self.c:neighbour { voters = plan.neighbour, tcp = plan.tcp,
    encrypted = plan.encrypted, hosts = plan.hosts and plan.hosts .. "," .. names }
  for name in names:gmatch "%a+" do
    self.neighbour:start(name, { replicate = true,
      program = function(_, state) state.replica:submit("neighbour=1", { timeout = 0 }) end })
  end
  self.sim:run(ms(plan.neighbour_lead))
  if plan.neighbour ~= "" then return end
  local refusal = table.remove(self.neighbour.errors) or ""
  assert(refusal:find "no list of voters", "a process without a list of voters has started")
  self.coverage["refused a stray"] = 1
end

function Run:check_separation()
  for _, cluster in ipairs(self.neighbour and { self.neighbour, self.c } or {}) do
    for _, name in ipairs(cluster.names) do
      local status = cluster:is_up(name) and cluster[name].raft:status()
      if status and status.role ~= "founding" then
        local state = cluster.states[name]
        self.owners[status.cluster] = self.owners[status.cluster] or cluster
        assert(self.owners[status.cluster] == cluster, name .. " shares the other cluster's id")
        assert(state.count == 0 or (cluster == self.c) == not state.values.neighbour,
          name .. " has the other cluster's data")
        if cluster[name].raft.foreign > 0 then self.coverage["met a second cluster"] = 1 end
      end
    end
  end
end

-- ---- Faults -------------------------------------------------------------------------------------

local faults = {}

function Run:later(f)
  local delay = ms(TIMEOUT_MS * 10 ^ (self.rng:real() * 1.7 - 1))
  self.sim:spawn(function()
    neap.sleep(delay)
    if not self.is_quiet then f() end
  end)
end

function Run:restart(name) self.sim:restart(name, { silent = self.rng:chance(0.5) }) end

function faults.isolate(self, name)
  self.sim:heal()
  if self.plan.count > 1 then self.sim:partition({ name }, self:shuffled(name)) end
end

function faults.split(self, name)
  local sides = { { name }, {} }
  for _, other in ipairs(self:shuffled(name)) do table.insert(self.rng:pick(sides), other) end
  self.sim:heal()
  if sides[2][1] then self.sim:partition(sides[1], sides[2]) end
end

-- Cuts links one way, which also gives bridges, rings and stars.
function faults.cut(self, name)
  self.sim:heal()
  for _, from in ipairs(self.c.names) do
    for _, to in ipairs(self:shuffled(from)) do
      local is_near = from == name or to == name
      if self.rng:chance(is_near and 0.6 or 0.15) then self.sim:cut { from = from, to = to } end
    end
  end
end

faults.restart = Run.restart

function faults.crash(self, name)
  self.sim:kill(name, { silent = self.rng:chance(0.5) })
  self:later(function() self:restart(name) end)
end

function faults.blackout(self)
  for _, name in ipairs(self.c.names) do self.sim:kill(name, { silent = true }) end
  for _, name in ipairs(self.c.names) do self:restart(name) end
end

function faults.pause(self, name)
  self.sim:pause(name)
  self:later(function() self.sim:resume(name) end)
end

-- Only a lock depends on the rates of clocks.
function faults.drift(self, name)
  self.sim:drift(name, self.rng:pick(self.plan.locking and { 0.9, 1.1 } or { 0.5, 0.9, 1.1, 2 }))
end

function faults.delay(self, name)
  self.delays[#self.delays + 1] = self.sim:delay {
    layer = "raft", type = self.rng:pick(TYPES), times = self.rng:between(1, 10),
    [self.rng:pick { "from", "to" }] = name, by = ms(TIMEOUT_MS * self.rng:between(1, 5)) }
end

function faults.disk(self, name)
  self.sim:fail_disk(name, self.rng:pick { "write", "sync" })
  self.failing[name] = self.c[name]
  self:later(function()
    if not self.c:is_up(name) or self.rng:chance(0.5) then self:restart(name) end
  end)
end

function faults.wrong_group(self, name)
  if not self.c:is_up(name) or self.c[name].raft.commit_index == 0 then return end
  self.misplaced = name
  self:restart(name)
  self:later(function() self:restart(name) end)
end

function faults.slow_disk(self, name)
  self.sim:set { from = name, to = name, sync_time = self.rng:pick { "1ms", "40ms", "200ms" } }
end

function Run:set_sync_times(time)
  for _, name in ipairs(self.c.names) do self.c:set_sync_time(name, time) end
end

function faults.slow_disks(self)
  self:set_sync_times(ms(self.plan.slow_sync))
  if self.rng:chance(0.3) then return end
  self:later(function() self:set_sync_times(self.plan.net.sync_time) end)
end

function faults.leave(self, name)
  if self.c:is_up(name) then
    table.insert(self.leavers, self.c[name])
    self.c[name]:leave { wait = false }
  end
  self:later(function() self:restart(name) end)
end

-- Tries an operation at each member that believes that it leads, even in an old term.
function Run:administer(operation, name, min_voters)
  for _, leader in ipairs(self.c.names) do
    local layer = self.c:is_up(leader) and self.c[leader].raft
    if layer and layer.role == "leader" and #self.c:voters(leader) >= 4 * (min_voters or 1) - 1
      and layer[operation](layer, name) then
      self:note(operation, name .. " at " .. leader)
    end
  end
end

function faults.transfer(self) self:administer("transfer", self.rng:pick(self.c.names)) end

-- One wiped voter must be a minority, so a run with wipes keeps three voters.
function faults.voters(self)
  local name = self.rng:pick(self.c.names)
  if name ~= self.wiped then self:administer("add_voter", name) end
  self:administer("remove_voter", name, self.has_wipes and 4 or 2)
end

-- Replaces the wiped voter step by step, as an operator would. Returns true when that is done.
function Run:replace_wiped()
  local c, name, leader = self.c, self.wiped, self.c:find_leader()
  if not (name and leader and c:is_up(name)) then return not name end
  local status, storage = c[leader].raft:status(), c[name].raft:status().storage
  local is_listed = (c.parameters.voters .. ","):find(name .. ",", 1, true)
  local operation = (is_listed or c.may_grow) and "add_voter" or nil -- Or it stays a learner.
  for _, member in ipairs(status.members) do
    if member.voter and member.name == name then
      operation = member.storage ~= storage and "remove_voter" or nil
    end
  end
  if operation then
    if c[leader].raft[operation](c[leader].raft, name) then self:note(operation, name) end
  elseif not status.changing then
    self.wiped = nil
  end
end

function faults.wipe(self, name)
  if self.wiped or not self.has_wipes then return end
  self.wiped = name
  self.sim:wipe(name)
  self:restart(name)
end

-- Runs until one of the plan's triggers occurs at some member. Returns that, or a random member.
function Run:await_trigger(trigger)
  local sim = self.sim
  if trigger.type then sim:stop_when { layer = "raft", direction = "up", type = trigger.type } end
  for _, name in ipairs(trigger.metric and self.c.names or {}) do
    if self.c:is_up(name) then sim:stop_when { counter = name .. ".raft." .. trigger.metric } end
  end
  local _, _, where = sim:run(ms(self.rng:pick { 0.2, 3, 3, 3 } * TIMEOUT_MS))
  sim:stop_clear()
  sim:run(ms(0.001 + self.rng:pick { 0, 2, 20 } * self.rng:real()))
  return where and self.c[where.member] and where.member
    or self.rng:chance(0.6) and self.c:find_leader() or self.rng:pick(self.c.names)
end

-- Cuts off a leader, perhaps with a follower, soon after its election. A series of these leaves the
-- logs with suffixes of different terms, which the most subtle rules of Raft are about.
function Run:depose()
  local rng, leader = self.rng, self:await_trigger { type = "vote_ok" }
  local side = { leader }
  if self.plan.voters >= 4 and rng:chance(0.5) then side[2] = self:shuffled(leader)[1] end
  self:note("depose", table.concat(side, " "))
  self.c:split(side)
  for _ = 1, self.has_voter_changes and rng:pick { 0, 0, 1, 4 } or 0 do faults.voters(self) end
  for _ = 1, self.c:is_up(leader) and rng:pick { 0, 1, 4 } or 0 do
    self.sim:spawn(function() self:submit(self.c.states[leader].replica) end)
  end
end

function Run:inject_faults()
  for _ = 1, self.plan.faults do
    for _ = 1, self.plan.churn and self.plan.count > 1 and self.rng:between(0, 3) or 0 do
      self:depose()
    end
    local name = self:await_trigger(self.rng:pick(self.plan.triggers))
    local kind = self.rng:pick(self.plan.kinds)
    if self.c:is_up(name) and self.plan.congestion_rng:chance(0.2) then
      self:note("congestion", name)
      draw_congestion(self.plan.congestion_rng, self.c[name].raft)
    end
    self:note(kind, name)
    faults[kind](self, name)
    self.sim:run(ms(self.rng:pick { 0.1, 10, TIMEOUT_MS } * self.rng:real() + 0.001))
    if self.rng:chance(0.2) then self.sim:heal() end
    self:check_separation()
    self:replace_wiped()
  end
end

-- ---- Checks -------------------------------------------------------------------------------------

-- A listed learner may have to wait for the leader's search.
function Run:await_listed_learner()
  local c, name = self.c, self.plan.hosts
  if not name or name:find "," then return end
  c:run_until("the leader to find " .. name,
    function() return c:is_up(name) and c[name].raft.leader ~= "" end, "10ms", SEARCH_LIMIT_NS)
end

-- Voters that are not among the initial hosts can do without those once they have found each other.
function Run:await_addresses(voters)
  local c, transport = self.c, self.plan.tcp and "tcp" or "udp"
  for name in voters:gmatch "%a+" do
    for other in voters:gmatch "%a+" do
      if other ~= name and self.plan.hosts and not self.plan.hosts:find(other) then
        c:run_until(name .. " to find " .. other,
          function() return c[name][transport]:list_addresses():get(other) end, "100ms",
          SEARCH_LIMIT_NS)
      end
    end
  end
end

-- Proposals may still be on their way, so this first waits for those of each member.
function Run:converge()
  local c = self.c
  for _, name in ipairs(c.names) do
    c:run_until("the proposals of " .. name,
      function() return c:is_up(name) and c[name].raft:status().proposals == 0 end, "10ms")
  end
  self:write_at_one_of(c.names)
  c:converge()
  self:check_graphs()
  self:check_separation()
  for _, name in ipairs(c.names) do
    assert(c:voters(name) == c:voters "ann", "the voters differ at " .. name)
  end
end

function Run:write_at_one_of(names)
  local is_done
  -- Proposers that outnumber the sessions can evict each other for ever. The default table has more
  -- sessions than a cluster can have members.
  for _, name in ipairs(self.c.names) do
    if self.c:is_up(name) then self.c[name].raft.max_sessions = 1024 end
  end
  for _, name in ipairs(names) do
    self.sim:spawn(function()
      repeat until is_done or self.c.states[name].replica:submit(self:next_value(), { timeout = 0 })
      is_done = true
    end)
    if names == self.c.names then break end
  end
  self.c:run_until("a write at " .. table.concat(names, " "), function() return is_done end, "10ms")
end

-- Makes the members whose disks fail write something. Returns true when all of them have stopped.
function Run:stop_failing()
  local is_done = true
  for _, name in ipairs(self.c.names) do
    if not self.c:is_up(name) then
      self:restart(name)
    elseif self.failing[name] == self.c[name] then
      is_done = false
      self.sim:spawn(function() self:submit(self.c.states[name].replica) end)
    end
  end
  return is_done
end

function Run:recover()
  local c, sim = self.c, self.sim
  self.is_quiet = true
  for _, name in ipairs(c.names) do
    if c:is_up(name) and c[name].raft.snapshots_installed > 0 then self:note "installed" end
    if c:is_up(name) and c[name].raft.compared_index > 0 then self:note "compared" end
  end
  sim:heal()
  if self.plan.tcp then sim:set { loss = 0 } end -- A loss stalls it for many election timeouts.
  for _, name in ipairs(c.names) do
    sim:resume(name)
    sim:set { from = name, to = name, sync_time = self.plan.net.sync_time }
  end
  for _, leaver in ipairs(self.leavers) do
    c:run_until("a leave", function() return not leaver:is_open() end, "100ms", LEAVE_LIMIT_NS)
  end
  if self.has_disk_faults then
    c:run_until("failing disks to stop their members", function() return self:stop_failing() end,
      "100ms")
  end
  for _, name in ipairs(c.names) do
    if not c:is_up(name) or self.has_disk_faults then self:restart(name) end
  end
  sim:run "1ms"
  self:await_listed_learner()
  c:run_until("the wiped voter to be replaced", function() return self:replace_wiped() end, "10ms")
  self:converge()
  local digest = c.states.ann.digest
  faults.blackout(self)
  sim:run "1ms"
  self:await_listed_learner()
  c:converge()
  assert(c.states.ann.digest == digest, "the state has changed in a power failure")
  self:check_graphs()
end

-- Ends every other reason for an election first.
function Run:check_slow_disks()
  local c, sim = self.c, self.sim
  sim:set { loss = 0 }
  for _, id in ipairs(self.delays) do sim:clear(id) end
  for _, name in ipairs(c.names) do sim:drift(name, 1) end
  sim:run(ms(5 * TIMEOUT_MS)) -- The longest delay.
  self:converge()
  local layer = c[c:leader()].raft
  local term = layer.term
  self:set_sync_times(ms(self.plan.slow_sync))
  for _ = 1, 5 do
    self:write_at_one_of { self.rng:pick(c.names) }
    assert(layer.role == "leader" and layer.term == term, "slow disks have deposed the leader")
    self:note "write on slow disks"
  end
  self:set_sync_times(self.plan.net.sync_time)
  if not self.plan.tcp then sim:set { loss = self.plan.net.loss } end
end

-- Leaves a bare majority connected. The other members keep random links.
function Run:check_majority()
  local c, majority = self.c, {}
  local voters = c:voters((c:leader()))
  self:await_addresses(voters)
  for _, name in ipairs(self:shuffled()) do
    if voters:find(name) and 2 * #majority <= (#voters + 1) / 4 then
      table.insert(majority, name)
    else
      for _, other in ipairs(self:shuffled(name)) do
        if self.rng:chance(0.5) then self.sim:cut { from = name, to = other } end
        if self.rng:chance(0.5) then self.sim:cut { from = other, to = name } end
      end
      if self.rng:chance(0.3) then self.sim[self.rng:pick { "pause", "kill" }](self.sim, name) end
    end
  end
  self.sim:run(ms(self.rng:between(1, 3 * TIMEOUT_MS)))
  self:write_at_one_of(majority)
end

-- Loses all members but one, which becomes a new cluster. check_raft knows only the old one.
function Run:check_offline_recovery()
  local c, name = self.c, self.rng:pick(self.c.names)
  assert(#self.sim:violations() == 0, table.concat(self.sim:violations(), "\n"))
  c.is_unchecked, self.survivor = true, name
  for _, other in ipairs(c.names) do self.sim:kill(other, { silent = true }) end
  self:restart(name)
  c:run_until("the recovered member", function() return c:is_up(name) end)
  self:write_at_one_of { name }
  assert(c[name].raft.applied_index > 2 ^ 32, "the indexes have not advanced in a recovery")
end

-- Runs in a member's process before it joins.
function Run:prepare(name)
  if self.survivor then
    local store = assert(neap.open_store "raft")
    assert(C.neap_bind_raft_recover(store.world.pointer, store.c,
      ffi.new "struct neap_raft_summary", ffi.new "struct neap_error") == 0, "recovery has failed")
    assert(store:sync())
    store:close()
  end
  self.c.group = self.misplaced == name and "other" or "g"
  if self.misplaced == name then self.misplaced = nil end
end

function Run:run()
  local c, plan = self.c, self.plan
  self.sim:set(plan.net)
  if plan.neighbour then self:start_neighbour() end
  for index = 1, plan.count do
    if plan.locking then faults.drift(self, NAMES[index]) end
    c:start(NAMES[index], { replicate = true, prepare = function() self:prepare(NAMES[index]) end,
      extend = plan.shapes and function(...) self:add_graph(...) end,
      program = function(_, state) self:serve(state.replica) end })
  end
  for _ = 1, self.rng:between(0, 3) do -- Founding must survive these too.
    self.sim:run(ms(self.rng:between(1, 20)))
    self:restart(self.rng:pick(c.names))
  end
  self:await_listed_learner()
  c:run_until("all members to join the cluster", function()
    self:check_separation()
    for _, name in ipairs(c.names) do
      if not c:is_up(name) or c[name].raft.commit_index == 0 then return false end
    end
    return true
  end, "5ms")
  if self.has_voter_changes then -- A leader with a list adds only the voters in it.
    c.may_grow = true
    for _, name in ipairs(c.names) do self:restart(name) end
  end
  self:inject_faults()
  self:recover()
  for _, name in ipairs(c.names) do
    assert(c[name].raft.malformed == 0, name .. " has received malformed messages")
  end
  if plan.slow_sync then self:check_slow_disks() end
  self:check_majority()
  self:check_separation()
  if self.neighbour then assert(not self.neighbour.errors[1], self.neighbour.errors[1]) end
  self.coverage.entries, self.coverage.terms = c.states.ann.count, c[c:leader()].raft.term
  neap.assert(self.history:check { model = "register" })
  if self.rng:chance(0.2) then self:check_offline_recovery() end
end

function Run:remove_expected_errors()
  local c = self.c
  for index = #c.errors, 1, -1 do
    if self.has_disk_faults and c.errors[index]:find "its storage has failed"
      or self.coverage.wrong_group and c.errors[index]:find "not to '%a+' in 'other'" then
      table.remove(c.errors, index)
    end
  end
end

--- Runs one seed.
---@return string|nil failure
---@return table plan
---@return table run with `hash` and `coverage`
function swarm.try(seed, verbose)
  local plan = swarm.plan(seed)
  plan.verbose = verbose
  local c = raft.empty { seed = seed, voters = { unpack(NAMES, 1, plan.voters) }, raft = plan.with,
    tcp = plan.tcp, encrypted = plan.encrypted, hosts = plan.hosts, padding = plan.padding }
  local kinds = " " .. table.concat(plan.kinds, " ")
  local run = setmetatable({ plan = plan, rng = plan.rng, c = c, sim = c.sim, coverage = {},
    history = history.new(), values = 0, locks = {}, failing = {}, token = 0, delays = {},
    model = { graph = {}, count = 0 }, owners = {}, -- The cluster of each id.
    has_disk_faults = kinds:find " disk", leavers = {},
    has_voter_changes = kinds:find "voters",
    has_wipes = kinds:find "wipe" and plan.voters >= 3 }, Run)
  local ok, failure = xpcall(run.run, debug.traceback, run)
  for _, name in ipairs(verbose and c.names or {}) do
    print(name, c:is_up(name) and c[name].raft:status() or "down")
  end
  if verbose then print(table.concat(c.warnings, "\n")) end
  run:remove_expected_errors()
  run.hash = c.sim:hash()
  local is_clean, problems = pcall(c.close, c)
  return not is_clean and problems or not ok and failure or nil, plan, run
end

return swarm
