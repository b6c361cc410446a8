-- Ready-made workloads: the requests of an application, and the checks of what the stack delivers.
--
-- A request is the body of a multicast, so a failing run is an ordinary schedule of sends. Safety
-- is checked at each delivery. Once the faults have ended, a workload first waits for the requests
-- so far, because further ones could hide a fault. It then makes new ones, which a stack that has
-- stalled, or that never did anything, cannot answer.
--
-- A restarted member has a new channel. A channel that is still open at the end is therefore a
-- correct process in the sense of Cachin, Guerraoui and Rodrigues, "Introduction to Reliable and
-- Secure Distributed Programming", 2011, where the properties below are defined.

--- One run of a workload.
---@class scenario.Workload
---@field draw fun(self, random: neap.Random, channel: neap.Channel): string? the next request
---@field on_join fun(self, channel: neap.Channel)
---@field on_send fun(self, channel: neap.Channel, body: string): table?, string? Returns a record,
---  in which the caller sets `is_refused` if the stack refuses the send, or nil and an error code.
---@field on_delivery fun(self, channel: neap.Channel, body: string)
---@field finish fun(self, await: function): table? Returns a failure or nil, as does `await(f)`,
---  which runs the simulation until `f(self)` no longer returns the subject of a failure.

local Recorder = require "neap.runtime.recorder"
local argument = require "neap.base.argument"
local introspect = require "neap.runtime.introspect"
local is_equal = require("neap.debug.linearizability.values").is_equal
local keys = require "neap.base.keys"
local lua_layer = require "neap.layer"
local wire_format = require "neap.wire.format"

local function quote(body) return wire_format.table_body(body) or argument.describe(body) end

-- ---- Common to all workloads --------------------------------------------------------------------

local Workload = {}

local function extend(base) return setmetatable({}, { __index = base }) end

function Workload.open() end
function Workload.on_delivery() end

function Workload:on_join(channel)
  self.members[channel] = { first_request = #self.requests + 1, delivered = {} }
end

-- Returns a value that no other request has. The final requests have their own series, so that they
-- are the same when a schedule repeats the requests that a search has drawn.
function Workload:new_value(prefix)
  self.value_counts[prefix] = (self.value_counts[prefix] or 0) + 1
  return prefix .. self.value_counts[prefix]
end

function Workload:draw() return self:new_value "m" end

function Workload:on_send(channel, body)
  if self.by_body[body] then
    error(("workload '%s': the bodies must be distinct, but %s is sent twice")
      :format(self.run.spec.workload, quote(body)), 0)
  end
  self.by_body[body] = { channel = channel, body = body }
  table.insert(self.requests, self.by_body[body])
  return self.by_body[body]
end

function Workload:fail(subject, format, ...)
  self.run.fail("workload", subject, format:format(...))
end

-- Returns the request with this body. Fails if there is none.
function Workload:find_request(channel, body)
  return self.by_body[body]
    or self:fail("a value is delivered that no member has sent", "%s delivers %s", channel.name,
      quote(body))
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

function Workload:send(channel, body)
  local run = self.run
  run.activity:start_step { "send", channel.name, body, at = run.sim:now() - run.start,
    is_generated = true, is_final = true }
end

function Workload:send_at_all()
  for _, channel in ipairs(self:running_channels()) do self:send(channel, self:new_value "last") end
end

-- ---- Reliable broadcast -------------------------------------------------------------------------

local Broadcast = extend(Workload)

function Broadcast:on_delivery(channel, body)
  local delivered = self.members[channel].delivered
  if self:find_request(channel, body) and delivered[body] then
    self:fail("a value is delivered twice", "%s delivers %s again", channel.name, quote(body))
  end
  delivered[body] = true
end

function Broadcast:find_missing()
  local channels = self:running_channels()
  for index, request in ipairs(self.requests) do
    local holder, lacking
    for _, channel in ipairs(channels) do
      if self.members[channel].delivered[request.body] then
        holder = channel
      elseif index >= self.members[channel].first_request then
        lacking = channel
      end
    end
    local is_sender_correct = self:is_running(request.channel) and not request.is_refused
    if lacking and (holder or is_sender_correct) then
      return "a value does not reach every member", ("%s lacks %s from %s%s"):format(lacking.name,
        quote(request.body), request.channel.name,
        holder and ", which " .. holder.name .. " has delivered" or "")
    end
  end
end

function Broadcast:finish(await)
  local failure = await(self.find_missing)
  if failure then return failure end
  self:send_at_all()
  return await(self.find_missing)
end

-- ---- One agreed log -----------------------------------------------------------------------------

local Log = extend(Workload)

-- A protocol may drop proposals, for example while it has no leader. The backoff is a guess.
local MIN_RETRY_NS, MAX_RETRY_NS = 100e6, 2e9

function Log:open() self.entries, self.highest = {}, {} end -- `highest` is by member name.

function Log:on_delivery(channel, body)
  local request, member = self:find_request(channel, body), self.members[channel]
  if not request then return end
  local highest = self.highest[channel.name] or 0
  -- After a restart, a member may repeat entries, but it must not skip any.
  local index = member.index and member.index + 1
    or math.min(request.index or math.huge, highest + 1)
  local entry = self.entries[index]
  if entry and entry ~= request then
    self:fail("the members' logs differ", "entry %d is %s at %s, but was %s at %s", index,
      quote(body), channel.name, quote(entry.body), entry.first_at)
  elseif not entry and request.index then
    self:fail("a value is in the log twice", "%s delivers %s as entry %d, but it is entry %d",
      channel.name, quote(body), index, request.index)
  elseif not entry then
    self.entries[index], request.index, request.first_at = request, index, channel.name
  end
  member.index, self.highest[channel.name] = index, math.max(highest, index)
end

function Log:find_lagging()
  for _, channel in ipairs(self:running_channels()) do
    local count = self.members[channel].index or self.highest[channel.name] or 0
    if count < #self.entries then
      return "a member does not catch up with the log",
        ("%s has delivered %d of %d entries"):format(channel.name, count, #self.entries)
    end
  end
end

-- The new values come first, because a new leader may need one to commit its predecessor's entries.
-- They cannot hide a difference, since each entry is compared when it is delivered.
function Log:finish(await)
  local first, retry_at, backoff = #self.requests + 1, 0, MIN_RETRY_NS
  local function find_stall()
    for index = first, #self.requests do
      if self.requests[index].index then return nil end
    end
    if self.run.sim:now() >= retry_at then
      self:send_at_all()
      retry_at, backoff = self.run.sim:now() + backoff, math.min(2 * backoff, MAX_RETRY_NS)
    end
    return "the log takes no new entries",
      ("it has %d, although all members keep sending values"):format(#self.entries)
  end
  return await(find_stall) or await(self.find_lagging)
end

-- ---- Consensus on one value ---------------------------------------------------------------------

local Consensus = extend(Workload)

function Consensus:on_delivery(channel, body)
  self.decision = self.decision or { body = body, name = channel.name }
  self.members[channel].has_decided = true
  if self:find_request(channel, body) and body ~= self.decision.body then
    self:fail("two values are chosen", "%s delivers %s, but %s has delivered %s", channel.name,
      quote(body), self.decision.name, quote(self.decision.body))
  end
end

function Consensus:find_undecided()
  for _, request in ipairs(self.requests) do
    local channel = request.channel
    if self:is_running(channel) and not request.is_refused
      and not self.members[channel].has_decided then
      return "a proposer does not decide",
        ("%s has proposed %s, and delivered nothing"):format(channel.name, quote(request.body))
    end
  end
end

-- Some protocols need a proposal from every member, so there is no wait before the last ones.
function Consensus:finish(await)
  local has_proposed = {}
  for _, request in ipairs(self.requests) do
    if not request.is_refused then has_proposed[request.channel] = true end
  end
  for _, channel in ipairs(self:running_channels()) do
    if not has_proposed[channel] then self:send(channel, self:new_value "last") end
  end
  return await(self.find_undecided)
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

function Convergence:open() self.removable = {} end

function Convergence:draw(random)
  if self.removable[1] and random:chance(REMOVE_SHARE) then
    return "remove " .. table.remove(self.removable, random:between(1, #self.removable))
  end
  table.insert(self.removable, self:new_value "m")
  return "add " .. self.removable[#self.removable]
end

function Convergence:on_send(channel, body)
  local request = Workload.on_send(self, channel, body)
  request.verb, request.element = body:match "^(%a+) (.*)"
  request.had_element = request.verb == "remove" and contains(read(channel), request.element)
  return request
end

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

-- ---- Clients with one request at a time ---------------------------------------------------------

local Client = extend(Workload)

-- Returns the member's request that has no answer yet, or nil.
function Client:outstanding(channel)
  local request = self.members[channel].request
  return request and not request.is_refused and channel:is_open() and request or nil
end

function Client:on_delivery(channel, body)
  local request = self:outstanding(channel)
  self.members[channel].request = nil
  if request then return self:on_answer(channel, request, body) end
  self:fail("an answer has no request", "%s delivers %s", channel.name, quote(body))
end

function Client:find_unanswered()
  for _, channel in ipairs(self:running_channels()) do
    local request = self:outstanding(channel)
    if request then
      return "a request gets no answer",
        ("%s has sent %s"):format(channel.name, quote(request.body))
    end
  end
end

-- ---- Mutual exclusion ---------------------------------------------------------------------------

local Mutex = extend(Client)

function Mutex:draw(_, channel)
  if channel == self.holder then return "release" end
  return not self:outstanding(channel) and "acquire" or nil
end

function Mutex:on_send(channel, body)
  if body ~= self:draw(nil, channel) then return nil, "refused" end
  local request = { body = body }
  if body == "release" then self.holder = nil else self.members[channel].request = request end
  return request
end

function Mutex:on_answer(channel)
  if self.holder and self.holder:is_open() then
    self:fail("two members hold the lock", "%s gets it before %s has released it", channel.name,
      self.holder.name)
  end
  self.holder = channel
end

function Mutex:finish(await)
  local function release_until_idle()
    if not (self.holder and self.holder:is_open()) then return self:find_unanswered() end
    self:send(self.holder, "release")
    return "a request gets no answer", self.holder.name .. " got the lock too late"
  end
  local failure = await(release_until_idle)
  if failure then return failure end
  for _, channel in ipairs(self:running_channels()) do self:send(channel, "acquire") end
  return await(release_until_idle)
end

-- ---- A linearizable register --------------------------------------------------------------------

local Register = extend(Client)

function Register:draw(random, channel)
  if self:outstanding(channel) then return nil end
  return random:chance(0.5) and "read" or "write " .. self:new_value "m"
end

function Register:on_send(channel, body)
  local value = body:match "^write (.+)"
  if self:outstanding(channel) or not value and body ~= "read" then return nil, "refused" end
  local operation = self.run.history:invoke { client = channel.name,
    op = value and "write" or "read", value = value }
  self.members[channel].request = { body = body, operation = operation }
  return self.members[channel].request
end

function Register.on_answer(_, _, request, body)
  request.operation:ok(request.body == "read" and body ~= "" and body or nil)
end

function Register:finish(await)
  local function ask(channels, body)
    for _, channel in ipairs(channels) do self:send(channel, body) end
    return await(self.find_unanswered)
  end
  local all = self:running_channels()
  return await(self.find_unanswered) or ask(all, "read")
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
  self.run, self.members, self.requests, self.by_body, self.value_counts = run, {}, {}, {}, {}
  self:open()
  return self
end

return workloads
