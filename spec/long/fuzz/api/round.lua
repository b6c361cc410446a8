-- One round of the API fuzzer: a simulated group whose stacks contain two hostile Lua layers, at
-- random positions. The seed selects what the round concentrates on:
--
--   layer        the layer API, from every callback, from operations and from outside
--   messages     dropping, duplicating, delaying, reflecting and rewriting messages
--   events       forging, repeating, dropping and answering events
--   application  the rest of the API, from coroutines, callbacks, layers and the main chunk, and
--                then each method of the closed simulation
--
-- A call may succeed, raise a usage error, or stop the stack. A round fails if the process aborts,
-- hangs or leaks a message, or if an error is raised at a line of Neap instead of the caller's.

local application = require "long.fuzz.api.application"
local errors = require "neap.base.errors"
local keys = require "neap.base.keys"
local layer = require "long.fuzz.api.layer"
local neap = require "neap"
local new_random = require("neap.sim.random").new
local values = require "long.fuzz.api.values"

local KINDS = { "layer", "messages", "events", "application" }
local STACKS = { "lan", "state", "total", "tcp" }
local BUDGET = 500 -- Hostile actions per round. Without a limit, they would feed each other.
local LIVE_INTERVAL = 32 -- One in this many rounds also uses a real network.
local MAX_HANDLES = 8 -- Of each kind.
local MAX_DEPTH = 3 -- Of calls that run the fuzzer's callbacks, which make calls.

local LAYER_CALLS, APPLICATION_CALLS = keys.sorted(layer.calls), keys.sorted(application.calls)
local MESSAGE_FIELDS = { "body", "data", "len", "from", "to", "seqno", "oob", "type" }

local Round = {}
Round.__index = Round

function Round:cover(name) self.covered[name] = true end

--- Decides whether to do something hostile.
function Round:hostile(probability)
  if self.budget <= 0 or not self.random:chance(probability) then return false end
  self.budget = self.budget - 1
  return true
end

function Round:remember(kind, handle)
  local list = self.handles[kind] or {}
  self.handles[kind] = list
  list[#list < MAX_HANDLES and #list + 1 or self.random:between(1, MAX_HANDLES)] = handle
  if kind ~= "event" then self.objects[#self.objects % 64 + 1] = handle end
end

function Round:recall(kind) return self.handles[kind] and self.random:pick(self.handles[kind]) end

-- Records an error that names a line of Neap as its origin.
function Round:check_error(context, problem)
  local text = errors.text(problem):match "[^\n]*"
  if self.verbose then io.stderr:write("  error: ", text:sub(1, 200), "\n") end
  local origin = text:match "^.-stopped its stack: (.*)" or text
  if origin:find "^[^ ]*neap/[%w_/]+%.lua:%d+:" or origin:find "^bad argument" then
    self.problems[#self.problems + 1] = ("%s: %s"):format(context, origin:sub(1, 200))
  end
end

local function find_function(name, object)
  local module, path = name:match "^(%w+)%.(.*)"
  if application.wrappers[name] then return application.wrappers[name] end
  if not module then return object and object[name:match ":(.*)"] end
  local found = application.modules[module]
  for part in path:gmatch "[^.]+" do found = found[part] end
  return found
end

-- Not a tail call, so that usage errors find a frame of the caller.
local function invoke(f, ...)
  local first, second = f(...)
  return first, second
end

function Round:call(name, group, ...)
  local found, f = pcall(find_function, name, (...))
  if not found or type(f) ~= "function" then return end
  self:cover(name)
  if self.verbose then io.stderr:write(name, "\n") end
  local function traced(...)
    if self.verbose then io.stderr:write("  ", values.show { ... }, "\n") end
    return ...
  end
  local mutation = (self.kind == "layer" or self.kind == "application") and 0.5 or 0.05
  local ok, result, state =
    pcall(invoke, f, traced(values.mutate(self.random, self.objects, mutation, ...)))
  if not ok then return self:check_error(name, result) end
  local kind = group.results[name]
  if kind == "iterator" then
    self:remember(kind, function() return result(state) end)
  elseif kind and result and result ~= true then
    self:remember(kind, result)
  end
end

-- Uses the handles that have no documented methods.
local function read_handles(self)
  local m, header, iterator = self:recall "message", self:recall "header", self:recall "iterator"
  pcall(function() return m[self.random:pick(MESSAGE_FIELDS)], tostring(m) end)
  pcall(function() return header.a, header.d end)
  pcall(iterator)
end

function Round:call_layer(object)
  local name = self.random:pick(LAYER_CALLS)
  if self.kind == "events" then name = self.random:pick { "self:event_up", "self:event_down" } end
  if self.random:chance(0.1) then object = self:recall "self" end
  self:call(name, layer, layer.calls[name](self, object))
  if self.random:chance(0.2) then read_handles(self) end
end

function Round:call_application()
  local name = self.random:pick(APPLICATION_CALLS)
  if not self.random:chance(application.rarely[name] or 1) then return end
  self:call(name, application, application.calls[name](self))
end

--- Possibly makes some calls. `object` is the layer whose callback is running, if any.
function Round:act(object)
  if self.depth >= MAX_DEPTH or not self.started or not self:hostile(self.rate) then return end
  self.depth = self.depth + 1
  for _ = 1, self.kind == "events" and 1 or self.random:between(1, 4) do
    if self.kind == "application" then
      self:call_application()
    else
      self:call_layer(object or self:recall "self")
    end
  end
  self.depth = self.depth - 1
end

local function build_stack(self)
  local base = self.random:pick(STACKS)
  for index, entry in ipairs(neap.stack(base).layers) do self.layer_names[index] = entry.name end
  local changes = { "Hostile layers." }
  local constructors = {}
  for index = 1, 3 do
    constructors[index] = neap.layer("fuzz" .. index)(layer.definition(self, index))
  end
  self.spare = constructors[3]
  local above = { self.random:pick(self.layer_names), self.random:pick(self.layer_names) }
  if self.verbose then io.stderr:write(base, ", above ", table.concat(above, " and "), "\n") end
  for index = 1, 3 do table.insert(self.layer_names, "fuzz" .. index) end
  return neap.stack(function(s)
    for index = 1, 2 do changes[index + 1] = s.before(above[index], constructors[index] {}) end
    return s.extend(base, changes)
  end)
end

local function join(self, name)
  local on = { message = self.callback, view = self.callback,
    error = function(problem) self:check_error("callback", problem) end,
    state_request = function() return ("s"):rep(100000) end, state = function() end }
  local channel = self.sim:join("g", { name = name, stack = self.stack, on = on })
  if channel then self:remember("channel", channel) end
end

-- Ordinary use of the group, which makes the layers' callbacks run.
local ACTIVITIES = {
  function(channel) channel:send "multicast" end,
  function(channel) channel:send(("l"):rep(100000)) end,
  function(channel) channel:send_batch { "a", "b", "c" } end,
  function(channel) channel:send("unicast", { to = "bob" }) end,
  function(channel) channel:send("synchronous", { rsvp = true }) end,
  function(channel) channel:get_state() end,
  function(channel) channel:flush_group() end,
  function(channel) channel:packet_buffer("128KiB", { all = true }) end,
  function(channel) channel.stack.fuzz1:act() end,
  function(channel) channel.stack:set({ fuzz1 = { rate = 0.25 } }, { all = true }) end,
  function(channel, self) channel.stack:insert(self.spare {}, { above = "rsvp" }) end,
  function(channel) channel.stack:remove "fuzz3" end,
  function(channel) channel.stack:remove("fuzz2", { all = true }) end,
}

local DISRUPTIONS = {
  function(self) self.sim:kill "cho" end,
  function(self) self:recall "channel":leave() end,
  function(self) self.sim:partition({ "ann" }, { "bob", "cho" }) end,
  function(self) self.sim:heal() end,
  function(self) join(self, "dan") end,
  function(self) require "neap.layer.reload".adopt(self.sim.world,
    neap.layer "fuzz1"(layer.definition(self, 1)).class) end,
}

local function attempt(self, context, f, ...)
  local ok, problem = pcall(invoke, f, ...)
  if not ok then self:check_error(context, problem) end
end

local function step(self)
  local sim, random = self.sim, self.random
  attempt(self, "spawn", sim.spawn, sim, function()
    pcall(random:pick(ACTIVITIES), self:recall "channel", self)
    if random:chance(0.1) then pcall(random:pick(DISRUPTIONS), self) end
  end)
  for _ = 1, self.kind == "application" and 4 or 0 do
    attempt(self, "spawn", sim.spawn, sim, function() self:call_application() end)
    self:call_application()
  end
  self:act()
  attempt(self, "run", sim.run, sim, random:pick { "100us", "5ms", "100ms", "2s" })
end

-- Calls the functions that a simulation refuses, on a lone member with loopback sockets. Their
-- timing is not reproducible, so the first rounds, which api_spec.lua runs, leave this out.
local function call_live(self, seed)
  local channel = assert(neap.join(("fuzz-api-%d"):format(seed), { name = "ann", stack = "lan",
    with = { gms = { join_timeout = "10ms" } }, on = { message = function() end } }))
  self.handles, self.budget, self.is_live = { channel = { channel } }, 0, true
  channel:packet_buffer "128KiB"
  channel:send "multicast"
  for _ = 1, 40 do
    local name = self.random:pick(application.live)
    self:call(name, application, application.calls[name](self))
  end
  channel:close()
end

--- Runs one round.
---@param seed integer
---@param covered table<string, true> receives the names of the functions and callbacks used
---@param verbose? boolean print each call
---@return string[] problems the errors that were raised at a line of Neap
return function(seed, covered, verbose)
  local self = setmetatable({ random = new_random(seed), kind = KINDS[seed % #KINDS + 1],
    covered = covered, verbose = verbose, budget = BUDGET, depth = 0, handles = {}, objects = {},
    layer_names = {}, problems = {} }, Round)
  self.rate = self.random:pick(self.kind == "layer" and { 0.1, 0.5 } or { 0, 0.01, 0.05 })
  self.callback = function(m)
    if type(m) == "cdata" then self:remember("message", m) end
    self:act()
  end
  self.stack = build_stack(self)
  self.sim = neap.sim { seed = seed, log = 100, checking = self.random:chance(0.7),
    loss = self.random:pick { 0, 0.05 } }
  local hostile_join = self.random:chance(0.3) and self.kind ~= "application"
  self.started, self.budget = hostile_join, hostile_join and BUDGET or 0
  for _, name in ipairs { "ann", "bob", "cho" } do
    attempt(self, "join", join, self, name)
    attempt(self, "run", self.sim.run, self.sim, name == "ann" and "2s" or "200ms")
  end
  assert(hostile_join or #self.handles.channel == 3, "the group did not form")
  self.started, self.budget = true, BUDGET
  for _ = 1, self.handles.channel and 40 or 0 do step(self) end
  attempt(self, "run", self.sim.run, self.sim, "15s")
  self.budget = BUDGET / 10
  self.sim:close()
  for _ = 1, self.handles.channel and 20 or 0 do
    self.rate, self.budget = 1, 1
    self:act()
  end
  for _, name in ipairs(self.kind == "application" and APPLICATION_CALLS or {}) do
    local uses_world = name:find "^sim:" or name:find "^why%."
    if uses_world then self:call(name, application, application.calls[name](self)) end
  end
  if (seed + 1) % LIVE_INTERVAL == 0 then neap.run(function() call_live(self, seed) end) end
  return self.problems
end
