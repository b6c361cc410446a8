-- The unreliable messages of a swarm run, and their checks.
--
-- Any of them may be lost. One that arrives must be intact, come from its sender and reach only its
-- destination, and at most once unless the network duplicates packets. The scenario's final checks
-- require that every send has returned, and that frag holds no fragment of a lost message.
--
-- All choices come from a generator of its own, so a plan without `has.unreliable` is not affected.

local Rng = require "long.swarm.rng"

local Unreliable = {}
Unreliable.__index = Unreliable

local PREFIX = "\0unreliable " -- No other body starts like this.
local BURSTS = 8 -- Per member.

--- Creates the workload of a scenario.
function Unreliable.new(scenario)
  return setmetatable({ scenario = scenario, rng = Rng.new(scenario.plan.seed + 0.96875),
    count = 0, sent = {} }, Unreliable) -- `sent` is indexed by body.
end

--- Returns true if a delivered message belongs to this workload.
function Unreliable.owns(message) return message.body and message.body:sub(1, #PREFIX) == PREFIX end

-- Every part of a body depends on the message and on its position, so fragments cannot be mixed up.
local function new_body(label, size)
  local parts = { PREFIX }
  for index = 1, math.ceil(size / 100) do
    parts[index + 1] = ("%-99s\n"):format(label .. " " .. index)
  end
  return table.concat(parts)
end

local function send(self, name)
  local scenario, rng = self.scenario, self.rng
  local channel = scenario.channels[name]
  local is_unicast = scenario.plan.always_total or rng:chance(0.4)
  local options = { reliable = false, oob = rng:chance(0.3),
    to = is_unicast and rng:pick(channel:view().addresses) or nil }
  self.count = self.count + 1
  local body = new_body(name .. " " .. self.count, rng:pick { 1, 1, 1000, 1000, 5000, 20000 })
  local entry = { from = channel.address, to = options.to, receivers = {} }
  self.sent[body] = entry
  local ok, code, detail = scenario:invoke(name, "unreliable send", nil, function()
    return channel:send(body, options)
  end)
  entry.refused = not ok
  if not ok and not scenario.EXPECTED_ERRORS[code] then
    scenario.oracle:fail("unreliable: unexpected error at %s: %s (%s)", name, code, detail)
  end
end

--- Starts a coroutine that sends bursts from a member while is_running() holds and faults occur.
function Unreliable:start(name, is_running)
  local scenario, rng = self.scenario, self.rng
  local max_pause_ms = 2000 * (scenario.plan.fault_seconds or 4) / BURSTS
  scenario.sim:spawn(function()
    for _ = 1, BURSTS do
      scenario:sleep(rng:real() * max_pause_ms)
      for _ = 1, rng:between(1, 6) do
        if scenario.recovering or not is_running() then return end
        if scenario.channels[name]:view() and not scenario.paused[name] then send(self, name) end
      end
    end
  end)
end

-- Returns what is wrong with the delivery of a message at `address`, or nil.
local function find_problem(self, address, message)
  local entry = self.sent[message.body]
  if not entry then return "a corrupt message" end
  if entry.refused then return "a message whose send has failed" end
  if entry.from ~= message.from_address then return "a message with the wrong sender" end
  if entry.to and entry.to ~= address then return "a unicast to another member" end
  local may_repeat = (self.scenario.plan.net.duplicate or 0) > 0
  if entry.receivers[address] and not may_repeat then return "a duplicate" end
  entry.receivers[address] = true
end

--- The message callback of member `name` for the messages of this workload. It may sleep.
function Unreliable:on_message(name, message)
  local scenario = self.scenario
  local problem = find_problem(self, scenario.channels[name].address, message)
  if problem then
    scenario.oracle:fail("unreliable: %s has delivered %s: %s", name, problem,
      message.body:match("[%w ]*%w", #PREFIX + 1))
  end
  scenario:count "unreliable messages delivered"
  if scenario.plan.has.slow_callbacks and self.rng:chance(0.05) then
    scenario:sleep(self.rng:pick { 5, 200, 1200 })
  end
end

return Unreliable
