-- Members join and fetch the state under load, while handlers and state callbacks yield.
--
-- In the end, every replica must have applied each update once. A get_state may fail only if a
-- state callback has failed, or if a handler of the provider waits for the requester.

local Replica = require "long.swarm.edges.replica"

local states = { name = "states", stacks = { "state", "state", "tcp", "secure", "vsync", "total" } }

local MAX_ATTEMPTS = 10
local MAX_WAITS = 3 -- Of handlers for a requester; later attempts can then succeed.
local LOAD_TIME = 3
local QUIET_TIME = 20 -- With no handler running for so long, all updates have been delivered.

function states.plan(plan, rng)
  local choices = plan.choices
  Replica.plan(choices, rng)
  choices.founders = rng:between(math.max(1, plan.count - 2), plan.count - 1)
  choices.updates = rng:pick { 10, 40, 120 }
  choices.share_of_calls = rng:pick { 0, 0.3, 1 }
  choices.applies = rng:pick { "before", "between", "after" } -- Relative to the handler's yields.
  choices.handler_delay = rng:pick { 0, 0.001, 0.05, 0.2 }
  choices.long_delay = rng:pick { 0, 0, 2, 12, 30 } -- Of about two updates, at some members.
  if rng:chance(0.2) then choices.waits_by = rng:pick { "call", "unicast", "multicast" } end
  -- With ordered delivery, a handler cannot wait for a synchronous send.
  if choices.waits_by and (plan.stack == "vsync" or plan.stack == "total") then
    choices.waits_by = "call"
  end
end

local Workload = {}
Workload.__index = Workload

function Workload:wait_for_requester(provider)
  local run, kind, channel = self.run, self.run.choices.waits_by, provider.channel
  for _, requester in ipairs(self.replicas) do
    if requester.is_fetching and self.waits < MAX_WAITS then
      self.waits = self.waits + 1
      run:count "handlers that waited for the requester"
      run:log("%s waits for %s by a %s", provider.name, requester.name, kind)
      local _, code
      if kind == "call" then
        _, code = channel:call(requester.name, "ping", nil, { timeout = run.rng:pick { 0, "5s" } })
      elseif kind == "unicast" then
        _, code = channel:send("ping", { rsvp = true, to = requester.name })
      else
        _, code = channel:send("ping", { rsvp = true, loopback = false })
      end
      run:log("the wait of %s ends: %s", provider.name, type(code) == "string" and code or "ok")
    end
  end
end

-- The handler of multicasts and of calls.
function Workload:handle(replica, id)
  local run, choices = self.run, self.run.choices
  local delay = choices.handler_delay * run.rng:real()
  if self.is_slow[id] and run.rng:chance(0.6) then
    delay = choices.long_delay
    if delay >= 12 then run:count "handlers that took 12 s or more" end
  end
  local delay_before = ({ before = 0, between = delay / 2, after = delay })[choices.applies]
  self.running = self.running + 1
  run.sleep(delay_before)
  replica:apply(id)
  if choices.waits_by and replica == self.replicas[1] then self:wait_for_requester(replica) end
  run.sleep(delay - delay_before)
  self.running, self.handled_at = self.running - 1, run:now()
  return true
end

function Workload:join(replica)
  replica:join(function(msg)
    local id = tonumber(msg.body)
    if id then self:handle(replica, id) end
  end)
  replica.channel:serve("update", function(id) return self:handle(replica, id) end)
  replica.channel:serve("ping", function() return true end)
end

function Workload:update(id)
  local run, sender = self.run, self.run.rng:pick(self.replicas)
  if not sender.channel then sender = self.replicas[1] end
  for _, replica in ipairs(self.replicas) do
    if replica.is_fetching then run:count "updates during a get_state" end
  end
  if run.rng:chance(run.choices.share_of_calls) then
    run:count "calls to all"
    -- It fails if a joiner skips it, because its state includes the update.
    sender.channel:call(nil, "update", id, { timeout = 0 })
  else
    run:count "multicasts"
    assert(sender.channel:send(tostring(id)))
  end
end

function Workload:fetch(replica)
  local run = self.run
  for _ = 1, MAX_ATTEMPTS do
    if self.running > 0 then run:count "get_state while a handler was suspended" end
    local ok, problem = replica:fetch()
    if replica.automatic_problem and self.waits == 0 then
      run:fail("needless failure", "%s", replica.automatic_problem)
    end
    if ok then return end
    if problem and self.waits == 0 then
      run:fail("needless failure", "get_state of %s: %s", replica.name, problem)
    end
    run.sleep(run.rng:pick { 0, 1 })
  end
  run:fail("no state", "get_state of %s has failed %d times", replica.name, MAX_ATTEMPTS)
end

function Workload:check(replica, last_id)
  for id = 1, last_id do
    local count = replica.applied[id] or 0
    if count ~= 1 then
      self.run:fail(count == 0 and "missed" or "applied twice", "%s has update %d %d times",
        replica.name, id, count)
    end
  end
end

function states.run(run)
  local choices, rng = run.choices, run.rng
  local self = setmetatable({ run = run, replicas = Replica.new_group(run, choices.founders),
    running = 0, handled_at = 0, is_slow = {}, waits = 0 }, Workload)
  run:form(choices.founders, function(_, index) self:join(self.replicas[index]) end)
  local last_id = Replica.INITIAL_UPDATES + choices.updates
  for id = Replica.INITIAL_UPDATES + 1, last_id do
    self.is_slow[id] = rng:chance(2 / choices.updates)
    -- Some updates come late, for the transfers that slow handlers have delayed.
    run:spawn(rng:real() * LOAD_TIME * rng:pick { 1, 1, 1, 10 }, function() self:update(id) end)
  end
  for index = choices.founders + 1, #run.names do
    run:spawn(rng:real() * LOAD_TIME / 2, function()
      self:join(self.replicas[index])
      run.sleep(rng:pick { 0, 0, 0.05, 1 })
      self:fetch(self.replicas[index])
    end)
  end
  if not run:finish "the updates and get_state" then return end
  self.handled_at = run:now()
  run:await("the handlers", function()
    return self.running == 0 and run:now() > self.handled_at + QUIET_TIME
  end)
  for _, replica in ipairs(self.replicas) do
    if replica.has_state then self:check(replica, last_id) end
  end
end

return states
