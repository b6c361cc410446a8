-- Ready-made workloads: the requests of an application in a run or a walk.
--
-- A request is the body of a multicast, so a failing run is an ordinary schedule of sends. Safety
-- is checked at each delivery (checks.lua). Once the faults have ended, a workload first waits for
-- the requests so far, because further ones could hide a fault. It then makes new ones, which a
-- stack that has stalled, or that never did anything, cannot answer.

--- One run of a workload.
---@class scenario.Workload
---@field draw fun(self, random: neap.Random, channel: neap.Channel): string? the next request
---@field on_join fun(self, channel: neap.Channel)
---@field on_send fun(self, channel: neap.Channel, body: string): boolean false if the member must
---  not make this request now
---@field on_refusal fun(self, channel: neap.Channel, body: string) the stack has refused the send
---@field on_delivery fun(self, channel: neap.Channel, body: string)
---@field finish fun(self, await: function): table? Returns a failure or nil, as does `await(f)`,
---  which runs the simulation until `f(self)` no longer returns the subject of a failure.

local Recorder = require "neap.runtime.recorder"
local checks = require "neap.scenario.checks"
local introspect = require "neap.runtime.introspect"
local is_equal = require("neap.debug.linearizability.values").is_equal
local keys = require "neap.base.keys"
local lua_layer = require "neap.layer"

local quote = checks.quote

-- ---- Common to all workloads --------------------------------------------------------------------

local Workload = {}

local function extend(base) return setmetatable({}, { __index = base }) end

function Workload.open() end

function Workload:on_join(channel) self.check:restart(channel.name) end

-- Returns a value that no other request has. The final requests have their own series, so that they
-- are the same when a schedule repeats the requests that a search has drawn.
function Workload:new_value(prefix)
  self.value_counts[prefix] = (self.value_counts[prefix] or 0) + 1
  return prefix .. self.value_counts[prefix]
end

function Workload:draw() return self:new_value "m" end

function Workload:on_send(channel, body)
  if not self.check:accepts(channel.name, body) then return false end
  self.check:send(channel.name, body)
  return true
end

function Workload:on_refusal(channel, body)
  if self.run.channels[channel.name] == channel then self.check:refuse(channel.name, body) end
end

function Workload:on_delivery(channel, body)
  local subject, values = self.check:deliver(channel.name, body)
  if subject then self.run.fail("workload", subject, values) end
end

-- A schedule may leave a member paused, from which nothing can then be expected.
function Workload:is_running(channel)
  return channel:is_open() and not self.run.sim.world.processes[channel.name].paused
end

function Workload:running_channels()
  local channels = {}
  for _, name in ipairs(self.run.names) do
    local channel = self.run.channels[name]
    if self:is_running(channel) then table.insert(channels, channel) end
  end
  return channels
end

function Workload:find_waiting()
  return self.check:find_waiting(keys.pluck(self:running_channels(), "name"))
end

function Workload:send(channel, body)
  local run = self.run
  run.activity:start_step { "send", channel.name, body, at = run.sim:now() - run.start,
    is_generated = true, is_final = true }
end

-- Returns the bodies.
function Workload:send_at_all()
  local bodies = {}
  for index, channel in ipairs(self:running_channels()) do
    bodies[index] = self:new_value "last"
    self:send(channel, bodies[index])
  end
  return bodies
end

-- ---- Reliable broadcast -------------------------------------------------------------------------

local Broadcast = extend(Workload)

function Broadcast:finish(await)
  local failure = await(self.find_waiting)
  if failure then return failure end
  self:send_at_all()
  return await(self.find_waiting)
end

-- ---- One agreed log -----------------------------------------------------------------------------

local Log = extend(Workload)

-- A protocol may drop proposals, for example while it has no leader. The backoff is a guess.
local MIN_RETRY_NS, MAX_RETRY_NS = 100e6, 2e9

function Log:find_lagging()
  local log = self.check
  for _, channel in ipairs(self:running_channels()) do
    local count = log.latest[channel.name] or log.highest[channel.name] or 0
    if count < #log.entries then
      return "a member does not catch up with the log",
        ("%s has delivered %d of %d entries"):format(channel.name, count, #log.entries)
    end
  end
end

-- The new values come first, because a new leader may need one to commit its predecessor's entries.
-- They cannot hide a difference, since each entry is compared when it is delivered.
function Log:finish(await)
  local log, bodies, retry_at, backoff = self.check, {}, 0, MIN_RETRY_NS
  local function find_stall()
    for _, body in ipairs(bodies) do
      if log.indexes[body] then return nil end
    end
    if self.run.sim:now() >= retry_at then
      for _, body in ipairs(self:send_at_all()) do table.insert(bodies, body) end
      retry_at, backoff = self.run.sim:now() + backoff, math.min(2 * backoff, MAX_RETRY_NS)
    end
    return "the log takes no new entries",
      ("it has %d, although all members keep sending values"):format(#log.entries)
  end
  return await(find_stall) or await(self.find_lagging)
end

-- ---- Consensus on one value ---------------------------------------------------------------------

local Consensus = extend(Workload)

-- Some protocols need a proposal from every member, so there is no wait before the last ones.
function Consensus:finish(await)
  for _, channel in ipairs(self:running_channels()) do
    if not self.check.has_proposed[channel.name] then self:send(channel, self:new_value "last") end
  end
  return await(self.find_waiting)
end

-- ---- Convergence --------------------------------------------------------------------------------

local Convergence = extend(Workload)

local REMOVE_SHARE = 0.3 -- Most elements stay, so that a lost one shows.

-- Returns a copy of the result of the topmost operation `read`.
local function read(channel)
  for _, layer in ipairs(introspect.layers(channel)) do
    local instance = lua_layer.instance(layer)
    local operation = instance and instance.class.ops.read
    if operation then return Recorder.plain((operation(instance.object))) end
  end
  error("workload 'convergence': no layer has an operation that returns its value; add "
    .. 'ops = { read = { doc = "...", run = function(self) return ... end } }', 0)
end

local function contains(value, element)
  return type(value) == "table" and (value[element] or keys.set(value)[element])
end

function Convergence:open() self.removable, self.requests, self.by_body = {}, {}, {} end

function Convergence:draw(random)
  if self.removable[1] and random:chance(REMOVE_SHARE) then
    return "remove " .. table.remove(self.removable, random:between(1, #self.removable))
  end
  table.insert(self.removable, self:new_value "m")
  return "add " .. self.removable[#self.removable]
end

function Convergence:on_send(channel, body)
  Workload.on_send(self, channel, body)
  local request = { channel = channel }
  request.verb, request.element = body:match "^(%a+) (.*)"
  request.had_element = request.verb == "remove" and contains(read(channel), request.element)
  self.by_body[body] = request
  table.insert(self.requests, request)
  return true
end

function Convergence:on_refusal(_, body) self.by_body[body].is_refused = true end

-- Describes the first place at which two values differ.
local function describe_difference(a, b, path)
  for _, side in ipairs(type(a) == "table" and type(b) == "table" and { a, b } or {}) do
    for _, key in ipairs(keys.sorted(side)) do
      if not is_equal(a[key], b[key]) then
        return describe_difference(a[key], b[key], ("%s[%s]"):format(path, Recorder.text(key)))
      end
    end
  end
  return path, Recorder.text(a), Recorder.text(b)
end

function Convergence:find_difference()
  local channels = self:running_channels()
  self.value = read(channels[1])
  for index = 2, #channels do
    local other = read(channels[index])
    if not is_equal(self.value, other) then
      local path, first, second = describe_difference(self.value, other, "read()")
      return "the replicas do not converge", ("%s is %s at %s, but %s at %s"):format(path, first,
        channels[1].name, second, channels[index].name)
    end
  end
end

function Convergence:find_wrong_element()
  for _, request in ipairs(self.requests) do
    local element, name = request.element, request.channel.name
    if self:is_running(request.channel) and not request.is_refused then
      local is_present = contains(self.value, element)
      if request.had_element and is_present then
        return "a removed element is in the set", ("%s has removed %s"):format(name, quote(element))
      elseif request.verb == "add" and not is_present
        and not self.by_body["remove " .. element] then
        return "an added element is lost", ("%s has added %s"):format(name, quote(element))
      end
    end
  end
end

function Convergence:finish(await)
  local failure = await(self.find_difference)
  for _, channel in ipairs(self:running_channels()) do
    if failure then return failure end
    local before, element = self.value, self:new_value "last"
    self:send(channel, "add " .. element)
    failure = await(function()
      local subject, values = self:find_difference()
      if subject then return subject, values end
      if is_equal(self.value, before) then
        return "an update has no effect", ("%s has added %s"):format(channel.name, quote(element))
      end
      if contains(self.value, element) then return self:find_wrong_element() end
    end)
  end
  return failure
end

-- ---- Mutual exclusion ---------------------------------------------------------------------------

local Mutex = extend(Workload)

-- Returns the channel that holds the lock, or nil. A hold ends when its channel closes.
function Mutex:holder()
  local channel = self.run.channels[self.check.holder]
  if not channel or channel:is_open() then return channel end
  self.check:restart(channel.name)
end

function Mutex:draw(_, channel) return self.check:requests(channel.name)[1] end

function Mutex:on_delivery(channel, body)
  self:holder()
  Workload.on_delivery(self, channel, body)
end

function Mutex:finish(await)
  local function release_until_idle()
    local holder = self:holder()
    if not holder then return self:find_waiting() end
    self:send(holder, "release")
    return "a request gets no answer", holder.name .. " got the lock too late"
  end
  local failure = await(release_until_idle)
  if failure then return failure end
  for _, channel in ipairs(self:running_channels()) do self:send(channel, "acquire") end
  return await(release_until_idle)
end

-- ---- A linearizable register --------------------------------------------------------------------

local Register = extend(Workload)

function Register:open() self.operations = {} end -- The latest of each member.

function Register:draw(random, channel)
  if self.check.waiting[channel.name] then return nil end
  return random:chance(0.5) and "read" or "write " .. self:new_value "m"
end

function Register:on_send(channel, body)
  if not Workload.on_send(self, channel, body) then return false end
  local value = checks.written_value(body)
  self.operations[channel.name] = self.run.history:invoke { client = channel.name,
    op = value and "write" or "read", value = value }
  return true
end

function Register:on_delivery(channel, body)
  local request = self.check.waiting[channel.name]
  Workload.on_delivery(self, channel, body)
  if not request then return end
  self.operations[channel.name]:ok(request == "read" and body ~= "" and body or nil)
end

function Register:finish(await)
  local function ask(channels, body)
    for _, channel in ipairs(channels) do self:send(channel, body) end
    return await(self.find_waiting)
  end
  local all = self:running_channels()
  return await(self.find_waiting) or ask(all, "read")
    or ask({ all[1] }, "write " .. self:new_value "last") or ask(all, "read")
end

-- ---- Selection ----------------------------------------------------------------------------------

local CLASSES = { broadcast = Broadcast, log = Log, consensus = Consensus,
  convergence = Convergence, mutex = Mutex, register = Register }

local workloads = { NAMES = keys.sorted(CLASSES) }

--- Creates the workload that the scenario of a run names.
---@param run table see runner.run_case
---@return scenario.Workload
function workloads.new(run)
  local self = extend(CLASSES[run.spec.workload])
  self.run, self.check, self.value_counts = run, checks.new(run.spec.workload, true), {}
  self:open()
  return self
end

return workloads
