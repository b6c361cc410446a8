-- A simulated cluster on the raft stack, with check_raft and a small replicated application.
--
--     local c = raft.new { learners = { "dan" }, raft = { snapshot_bytes = "1kB" } }
--     c:write("ann", "x=1"); c:converge(); c.states.bob.values.x   ->  "1"
--
-- An entry "KEY=VALUE..." sets a key. Every entry also changes `count` and `digest`, so replicas
-- with equal digests have applied the same entries. A cluster has each channel under its name, and:
--
--     sim, names          the simulation and the members that have been started
--     states              by member, the state of its current process
--     warnings, errors    lines "NAME: TEXT"

local checkers = require "neap.stack.checkers"
local keys = require "neap.base.keys"
local neap = require "neap"
local seeds = require "support.seeds"

local raft = {}

local Cluster = {}
Cluster.__index = Cluster

local stacks = {}

local function plain_stack(is_tcp, is_encrypted, hosts)
  return neap.stack(function(s)
    local edits = { "The raft stack over another transport." }
    if hosts then
      table.insert(edits, s.replace("ping", s.tcpping { initial_hosts = hosts }))
      if not is_tcp then table.insert(edits, s.udp { multicast = false, bind_port = 7800 }) end
    end
    if is_tcp then table.insert(edits, s.over_tcp {}) end
    if is_encrypted then table.insert(edits, s.encrypted {}) end
    return s.extend("raft", edits)
  end)
end

local function stack_for(is_tcp, is_encrypted, hosts)
  local key = tostring(is_tcp) .. tostring(is_encrypted) .. tostring(hosts)
  stacks[key] = stacks[key] or checkers.add_to(plain_stack(is_tcp, is_encrypted, hosts))
  return stacks[key]
end

local function apply(state, body, index)
  local key, value = body:match "^(%a+)=(%w+)"
  if key then state.values[key] = value end
  state.count, state.last = state.count + 1, body
  state.digest = (state.digest * 31 + index + #body) % 1000000007
end

-- The padding makes a snapshot span several packets, and differ between members.
local function encode(state, name, padding)
  local words = { name:rep(padding), state.count, state.digest }
  for _, key in ipairs(keys.sorted(state.values)) do
    table.insert(words, key .. "=" .. state.values[key])
  end
  return table.concat(words, " ")
end

local function decode(state, text)
  local padding = text:sub(1, text:find(" ", 1, true) - 1)
  local count, digest = text:match("^ (%d+) (%d+)", #padding + 1)
  assert(padding == padding:sub(1, 3):rep(#padding / 3), "the snapshot is a mixture of two")
  state.count, state.digest, state.values = tonumber(count), tonumber(digest), {}
  for key, value in text:sub(#padding + 1):gmatch "(%a+)=(%w+)" do state.values[key] = value end
end

--- Starts a member, whose name has three letters.
---@param options? table `raft`: its own parameters; `on`: other handlers, or false to omit one;
---  `program(channel, state)`: runs in its process after each start; `replicate`: run the
---  application as the state machine of a neap.Replica, which is `state.replica`; `prepare()`: runs
---  before each join; `extend(machine, state)`: may replace the functions of the application
function Cluster:start(name, options)
  options = options or {}
  local parameters = keys.copy(self.parameters)
  for key, value in pairs(options.raft or {}) do parameters[key] = value end
  table.insert(self.names, name)
  self.sim:start(name, function()
    if options.prepare then options.prepare() end
    local state = { values = {}, count = 0, digest = 0 }
    local filler = options.replicate and "pad" or name -- Replicas must have equal snapshots.
    local machine = {
      apply = function(body, index) apply(state, body, index) end,
      snapshot = function() return encode(state, filler, self.padding) end,
      restore = function(text) decode(state, text) end,
    }
    if options.extend then options.extend(machine, state) end
    local on = {
      warning = function(warning) table.insert(self.warnings, name .. ": " .. warning.text) end,
      error = function(text) table.insert(self.errors, name .. ": " .. text) end,
    }
    if not options.replicate then
      on.state_request, on.state = machine.snapshot, machine.restore
      function on.message(msg) apply(state, msg.body, msg.index) end
    end
    for event, handler in pairs(options.on or {}) do on[event] = handler or nil end
    local function join(voters)
      local with = { raft = keys.copy(parameters) }
      with.raft.voters = voters
      return neap.join(self.group, { stack = self.stack, with = with, on = on })
    end
    local channel, _, detail = self.may_grow and not (options.raft or {}).voters and join ""
    if not channel then channel, _, detail = join(parameters.voters) end
    if not channel then return table.insert(self.errors, name .. ": " .. tostring(detail)) end
    self[name], self.states[name] = channel, state
    if options.replicate then state.replica = neap.assert(neap.replicate(channel, machine)) end
    if options.program then options.program(channel, state) end
  end)
  return self
end

--- Creates a cluster without members.
---@param options? table `voters` (default ann, bob, cho), `raft` (parameters), `tcp`, `encrypted`,
---  `hosts` (initial_hosts, in place of IP multicast), `padding` (of snapshots), `log`, `mtu` (as
---  for neap.sim) and `seed`
function raft.empty(options)
  options = options or {}
  local parameters, seed = keys.copy(options.raft or {}), options.seed or 1
  parameters.voters = table.concat(options.voters or { "ann", "bob", "cho" }, ",")
  return setmetatable({ sim = neap.sim { seed = seed, direct = seed % 2 == 0, log = options.log,
      mtu = options.mtu },
    group = "g",
    stack = stack_for(options.tcp, options.encrypted, options.hosts), parameters = parameters,
    padding = options.padding or 0, names = {}, states = {}, warnings = {}, errors = {} }, Cluster)
end

--- Creates another cluster without members, on the same network and with the same group name. It
--- has no check_raft, which knows one log for each name.
---@param options table `voters` as text; `tcp`, `encrypted` and `hosts` as for raft.empty
function Cluster:neighbour(options)
  local parameters = keys.copy(self.parameters)
  parameters.voters = options.voters
  return setmetatable({ sim = self.sim, group = self.group, parameters = parameters,
    stack = plain_stack(options.tcp, options.encrypted, options.hosts),
    padding = 0, names = {}, states = {}, warnings = {}, errors = {} }, Cluster)
end

--- Lets any member become a voter: waits until the running members have stored their cluster, and
--- restarts them without a list of voters. From now on, only a member without data gets the list.
function Cluster:allow_growth()
  for _, name in ipairs(self.names) do
    self:run_until("a cluster", function() return self:is_up(name) and self[name].raft.ready end)
  end
  self.may_grow = true
  for _, name in ipairs(self.names) do self.sim:restart(name) end
  self:run "1ms":leader()
  return self:run "300ms"
end

--- Creates a cluster of the voters and `options.learners`, and runs until it has a leader.
--- `options.may_grow` calls Cluster:allow_growth.
function raft.new(options)
  options = options or {}
  local self = raft.empty(options)
  for name in self.parameters.voters:gmatch "%a+" do self:start(name, options) end
  for _, name in ipairs(options.learners or {}) do self:start(name, options) end
  self:leader()
  if options.may_grow then return self:allow_growth() end
  return self:run "300ms"
end

--- Returns a test that calls `f(cluster, leader, others...)` with a few seeds, and then closes the
--- cluster. With `options.empty`, no member has been started.
function raft.test(options, f)
  return function()
    seeds.each(3, function(seed)
      options.seed = seed
      local c = options.empty and raft.empty(options) or raft.new(options)
      if options.empty then f(c) else f(c, c:leader()) end
      c:close()
    end)
  end
end

function Cluster:run(time)
  self.sim:run(time)
  return self
end

--- Runs in steps of `step` (default 1 ms) until `condition` returns a true value, and returns that.
--- Raises an error that includes `what` after `limit_ns` (default 30 s).
function Cluster:run_until(what, condition, step, limit_ns)
  local deadline = self.sim:now() + (limit_ns or 30e9)
  while self.sim:now() < deadline do
    local value = condition()
    if value then return value end
    self.sim:run(step or "1ms")
  end
  error("timed out waiting for " .. what, 2)
end

function Cluster:is_up(name) return self[name] ~= nil and self[name]:is_open() end

--- Returns the running member that leads the highest term, if there is one.
function Cluster:find_leader(names)
  local best
  for _, name in ipairs(names or self.names) do
    local layer = self:is_up(name) and self[name].raft
    if layer and layer.role == "leader" and (not best or layer.term > self[best].raft.term) then
      best = name
    end
  end
  return best
end

--- Runs until one of `names` (default: all) leads. Returns its name, followed by the others.
function Cluster:leader(names)
  local leader = self:run_until("a leader", function() return self:find_leader(names) end)
  local all = { leader }
  for _, name in ipairs(names or self.names) do all[#all + 1] = name ~= leader and name or nil end
  return unpack(all)
end

--- Drops the raft messages of a type that match `rule` (see sim:drop). Returns the rule's id.
function Cluster:drop(type, rule)
  rule = keys.copy(rule or {})
  rule.layer, rule.type = "raft", type
  return (self.sim:drop(rule))
end

--- Ends all partitions, and makes a new one between `side` and the other members.
function Cluster:split(side)
  local is_inside, others = keys.set(side), {}
  for _, name in ipairs(self.names) do others[#others + 1] = not is_inside[name] and name or nil end
  self.sim:heal()
  self.sim:partition(side, others)
end

--- Keeps all members except `candidate` from campaigning, until the next call. Nil frees them all.
function Cluster:nominate(candidate)
  for _, id in ipairs(self.nomination or {}) do self.sim:clear(id) end
  self.nomination = {}
  for _, name in ipairs(candidate and self.names or {}) do
    local id = name ~= candidate and self:drop("prevote", { from = name })
    if id then table.insert(self.nomination, id) end
  end
end

--- Runs until `name` leads a higher term than any before, while no other member campaigns.
function Cluster:elect(name)
  self:nominate(name)
  self:run_until(name .. " to lead", function() return self:find_leader() == name end, "500us")
end

function Cluster:set_sync_time(name, time)
  self.sim:set { from = name, to = name, sync_time = time }
end

--- Starts `f` in a coroutine. Returns a table that will receive its results, and then `done`.
function Cluster:spawn(f)
  local results = {}
  self.sim:spawn(function()
    results[1], results[2], results[3] = f()
    results.done = true
  end)
  return results
end

--- Returns true if a warning contains `text`.
function Cluster:has_warned(text)
  return table.concat(self.warnings, "\n"):find(text, 1, true) ~= nil
end

--- Runs until `f`, called in a coroutine, returns. Returns its results.
function Cluster:call(f)
  local results = self:spawn(f)
  self:run_until("a call to return", function() return results.done end, "2ms")
  return unpack(results, 1, 3)
end

--- Sends synchronously, and returns the results.
function Cluster:write(name, body, timeout)
  return self:call(function() return self[name]:send(body, { rsvp = true, timeout = timeout }) end)
end

--- Runs until `names` (default: the running members) have applied all that is committed, and
--- asserts that their states are equal. Returns the number of entries.
function Cluster:converge(names)
  local first
  for _, name in ipairs(names or self.names) do
    if self:is_up(name) then
      local ok, code = self:call(function() return self[name]:read_barrier { timeout = "25s" } end)
      assert(ok, ("the barrier at %s has failed: %s"):format(name, tostring(code)))
      first = first or self.states[name]
      assert(first.digest == self.states[name].digest, "the state differs at " .. name)
    end
  end
  return first.count
end

--- Returns the names of the voters as a member knows them, separated by spaces.
function Cluster:voters(name)
  local voters = {}
  for _, member in ipairs(self[name].raft:status().members) do
    if member.voter then table.insert(voters, member.name) end
  end
  table.sort(voters)
  return table.concat(voters, " ")
end

--- Closes the simulation. Asserts that no error is left in `errors`, and unless `is_unchecked` has
--- been set, that there is no violation.
function Cluster:close()
  local problems = table.concat(self.is_unchecked and {} or self.sim:violations(), "\n")
    .. table.concat(self.errors, "\n")
  self.sim:close()
  assert(problems == "", problems)
end

return raft
