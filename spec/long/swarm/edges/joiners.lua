-- Members call the services of members that are fetching the state. Transfers are slow, and some
-- fail, time out or lose their provider.
--
-- An answer must come from a whole state. A service must not run if its status is "not run", and
-- must run once if it is "ran".

local Replica = require "long.swarm.edges.replica"

local joiners = { name = "joiners", stacks = { "state", "tcp", "secure", "vsync", "total" } }

local MAX_ATTEMPTS = 10
local LATE_RUN_TIME = "60s" -- A request that is still under way has run after this.

function joiners.plan(plan, rng)
  local choices = plan.choices
  Replica.plan(choices, rng)
  choices.founders = rng:between(math.max(1, plan.count - 2), plan.count - 1)
  choices.calls = rng:pick { 10, 30, 80 }
  choices.call_interval = rng:pick { 0.002, 0.05, 0.5 }
  choices.service_delay = rng:pick { 0, 0, 0.01, 0.5 }
  choices.first_timeout = rng:pick { 0, 0, 0, "20ms", "1s" } -- Of get_state.
  choices.fetches = rng:pick { 1, 1, 2 }
  if choices.founders > 1 and rng:chance(0.3) then
    choices.crash_after = rng:pick { 0.01, 0.5, 2 }
  end
end

local Workload = {}
Workload.__index = Workload

-- Returns the number of updates in the state, as text. Outside of get_state, it is up to the
-- application to refuse while it has no state.
function Workload:serve(replica, id)
  local run, call = self.run, self.calls[tonumber(id)]
  -- A new state that lacks a call to all members is followed by that call, even if it ran before.
  local ran_at_install = call.ran_at_install[replica.name]
  if ran_at_install and (call.to or ran_at_install == replica.installs) then
    run:fail("ran twice", "call %s at %s", id, replica.name)
  end
  call.ran_at_install[replica.name] = replica.installs
  if not replica.has_state and not replica.is_fetching then return nil, "no state" end
  run.sleep(run.choices.service_delay)
  local count = 0
  for _, times in pairs(replica.applied) do count = count + times end
  return replica.has_state and tostring(count) or count .. " of an unfinished state"
end

function Workload:join(replica)
  replica:join(function() end)
  local function serve(id) return self:serve(replica, id) end
  replica.channel:serve("count", serve)
  replica.channel:serve(nil, serve)
  replica.channel:serve("ready", function() return true end)
end

function Workload:call(joiner)
  local run, rng = self.run, self.run.rng
  -- The first founder may crash.
  local caller = self.replicas[rng:between(run.choices.crash_after and 2 or 1, #self.replicas)]
  if not caller.channel then return end
  local call = { id = #self.calls + 1, ran_at_install = {}, joiner = joiner.name,
    met_transfer = joiner.is_fetching }
  self.calls[call.id] = call
  local kind = rng:pick { "one", "one", "list", "all" }
  call.to = ({ one = joiner.name, list = { joiner.name, run.names[1] } })[kind]
  local options = { timeout = rng:pick { false, false, 0, "100ms" } or nil,
    mode = kind ~= "one" and rng:pick { "all", "all", "first" } or nil }
  local service = rng:chance(0.7) and "count" or nil
  local value, code, _, results = caller.channel:call(call.to, service, tostring(call.id), options)
  if kind ~= "one" then
    call.results = value or results or {}
  else
    call.results = { value and { member = joiner.name, status = "ran", value = value } or results }
  end
  run:log("call %d of %s to %s (%s) returns %s", call.id, caller.name, joiner.name, kind,
    code or "ok")
  if call.met_transfer then run:count(("calls to %s during a get_state"):format(kind)) end
end

function Workload:check(call, result)
  local run, has_run = self.run, call.ran_at_install[result.member] ~= nil
  if result.value and result.value ~= tostring(Replica.INITIAL_UPDATES) then
    run:fail("wrong answer", "%s answered call %d with %s", result.member, call.id, result.value)
  end
  if result.status == (has_run and "not run" or "ran") then
    run:fail("wrong status", "call %d at %s is reported as '%s' (%s)", call.id, result.member,
      result.status, result.code)
  end
  if call.met_transfer and result.member == call.joiner then
    run:count(("status '%s' during a get_state"):format(result.status))
  end
end

function Workload:fetch(joiner, timeout)
  local run = self.run
  for attempt = 1, MAX_ATTEMPTS do
    if joiner:fetch { timeout = attempt == 1 and timeout or nil } then return end
    -- Retries are refused while the state of an attempt that timed out is still being installed.
    run.sleep(attempt > MAX_ATTEMPTS / 2 and 2 or run.rng:pick { 0, 1 })
  end
  run:fail("no state", "get_state of %s has failed %d times", joiner.name, MAX_ATTEMPTS)
end

function Workload:run_joiner(joiner)
  local run, choices = self.run, self.run.choices
  self:join(joiner)
  for index = 1, choices.calls do
    run:spawn((index - 1) * choices.call_interval, function() self:call(joiner) end)
  end
  if choices.crash_after and joiner == self.replicas[#self.replicas] then
    run:spawn(choices.crash_after, function()
      run:log("%s crashes", run.names[1])
      run:count "crashes of the provider"
      run.sim:kill(run.names[1])
    end)
  end
  run.sleep(run.rng:pick { 0, 0, 0.01 })
  for _ = 1, choices.fetches do
    self:fetch(joiner, choices.first_timeout)
    run.sleep(0.1)
  end
  local value, code = self.replicas[choices.founders].channel:call(joiner.name, "ready", nil,
    { timeout = 0 })
  if not value then run:fail("no answer", "from %s after get_state: %s", joiner.name, code) end
end

function joiners.run(run)
  local founders = run.choices.founders
  local self = setmetatable({ run = run, replicas = Replica.new_group(run, founders), calls = {} },
    Workload)
  run:form(founders, function(_, index) self:join(self.replicas[index]) end)
  for index = founders + 1, #run.names do
    run:spawn(run.rng:pick { 0, 0.1 }, function() self:run_joiner(self.replicas[index]) end)
  end
  if not run:finish "the calls and get_state" then return end
  run.sim:run(LATE_RUN_TIME)
  for _, call in ipairs(self.calls) do
    for _, result in ipairs(call.results) do self:check(call, result) end
  end
end

return joiners
