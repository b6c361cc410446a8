-- The part of a swarm run's workload that goes beyond single sends.
--
-- An operation is f(scenario, name), for a live member that has a view. It may yield. All choices
-- come from scenario.api_rng, so a plan without `has.operations` runs as if there were none.

local Services = require "neap.channel.services"
local calls = require "long.swarm.calls"
local neap = require "neap"
local quantity = require "neap.base.quantity"

local operations = {}

local PER_RUN = 24 -- The average number of operations that operations.start spreads over a run.

-- Runs f through Scenario:invoke, and allows only the error codes that faults explain.
local function attempt(scenario, name, what, timeout, f)
  local ok, code, detail = scenario:invoke(name, what, timeout, f)
  if not ok and not scenario.EXPECTED_ERRORS[code] then
    scenario.oracle:fail("%s: unexpected error at %s: %s (%s)", what, name, code, detail)
  end
  return ok, code
end

--- Calls flush_sent, which confirms the last message of each of the member's streams.
function operations.flush_sent(scenario, name)
  local channel, rng, last = scenario.channels[name], scenario.api_rng, {}
  local view, timeout = channel:view(), scenario:timeout()
  local to = rng:chance(0.3) and rng:pick(view.addresses) or nil
  for _, stream in ipairs(scenario.oracle.streams) do
    if stream.from == channel.address and (not to or stream.to == to) then
      last[#last + 1] = stream.sent[#stream.sent]
    end
  end
  local ok, result = attempt(scenario, name, "flush_sent", timeout, function()
    return channel:flush_sent { to = to, timeout = timeout }
  end)
  for _, entry in ipairs(ok and last or {}) do
    if not entry.refused then
      scenario.confirmations:check(name, entry, view, "completion", result)
    end
  end
end

-- The batch does not wait for capacity, because other sends could then come in between.
local function send_batch(scenario, name)
  local channel, rng, bodies, records = scenario.channels[name], scenario.api_rng, {}, {}
  local to = rng:chance(0.3) and rng:pick(channel:view().addresses) or nil
  for index = 1, rng:between(1, 4) do
    scenario.labels = scenario.labels + 1
    local body = ("%s in a batch #%d"):format(name, scenario.labels)
    bodies[index] = body
    records[index] = { scenario.oracle:on_send(channel.address, name, { body = body, to = to }) }
    if scenario.synchrony and not to then
      table.insert(records[index], scenario.synchrony:on_send(channel.address, name, body))
    end
  end
  attempt(scenario, name, "send_batch", nil, function()
    local ok, code, detail, sent = channel:send_batch(bodies, { to = to, block = false })
    for index = (ok and #bodies or sent) + 1, #bodies do
      for _, record in ipairs(records[index]) do record.refused = true end
    end
    return ok, code, detail
  end)
end

local PATHS = { "address", "address", "view", "applied", "journal", "why", "nakack:windows", "gms" }

--- Reads the status of the group, and inspects another member as neap.debug.remote does.
function operations.inspect(scenario, name)
  local channel, rng = scenario.channels[name], scenario.api_rng
  local to, path, timeout = rng:pick(channel:view().addresses), rng:pick(PATHS), scenario:timeout()
  local rows = channel:status()
  if #rows < #channel:view().members then
    scenario.oracle:fail("status: a member in the view of %s has no row", name)
  end
  attempt(scenario, name, "inspection", timeout, function()
    local value, code, detail = channel:call(to, Services.INSPECT, path, { timeout = timeout })
    if path == "address" and not code and value ~= to then return nil, "wrong address", value end
    return not code, code, detail
  end)
end

local function read_stack(scenario, name)
  local channel = scenario.channels[name]
  local stack = channel.stack
  if #channel:timeline { member = channel, kind = "view" } == 0 then
    scenario.oracle:fail("timeline: no view of %s is on record", name)
  end
  for _, method in ipairs { "show", "journal", "effect", "applied", "metrics" } do
    attempt(scenario, name, method, nil, function() return stack[method](stack) end)
  end
end

-- Changes a parameter that nothing else changes, by set or apply, and sometimes undoes that.
local function reconfigure(scenario, name)
  if scenario.is_reconfiguring then return end
  scenario.is_reconfiguring = true
  local channel, rng = scenario.channels[name], scenario.api_rng
  local stack, method = channel.stack, rng:pick { "set", "set", "apply", "apply", "diff" }
  local values = { leave_timeout = rng:between(2001, 2999) .. "ms" }
  local source = method == "set" and { gms = values }
    or neap.stack(function(s) return s.extend(scenario.plan.stack, { s.gms(values) }) end)
  local options = rng:chance(0.6) and { all = true, timeout = scenario:timeout() } or {}
  if options.all and method ~= "diff" and rng:chance(0.5) then options.wait = false end
  local ok, entry = attempt(scenario, name, method, options.timeout, function()
    local result, code, detail = stack[method](stack, source, options)
    if options.wait == false and type(result) == "table" then return result:wait() end
    return result, code, detail
  end)
  local function is_in_force()
    return quantity.ns(stack.gms.leave_timeout) == quantity.ns(values.leave_timeout)
  end
  -- After a later change, undo would revert that one instead, which may be a key rotation.
  if ok and entry and channel:is_open() and table.remove(stack:journal()).set == entry.set then
    if not is_in_force() then scenario.oracle:fail("%s: no effect at %s", method, name) end
    if rng:chance(0.5) and attempt(scenario, name, "undo", nil, function() return stack:undo() end)
      and channel:is_open() and is_in_force() then
      scenario.oracle:fail("undo: no effect at %s", name)
    end
  end
  scenario.is_reconfiguring = false
end

-- Each operation with its probability. Calls have the rest.
local SHARES = { { operations.flush_sent, 0.12 }, { send_batch, 0.08 },
  { operations.inspect, 0.08 }, { reconfigure, 0.08 }, { read_stack, 0.02 } }

local function draw(rng)
  local rest = rng:real()
  for _, share in ipairs(SHARES) do
    rest = rest - share[2]
    if rest < 0 then return share[1] end
  end
  return calls.call
end

--- Starts an operation at a random member, in a coroutine of its own.
function operations.spawn(scenario, operation)
  scenario.sim:spawn(function()
    local name = scenario.api_rng:pick(scenario:alive())
    if name and not scenario.paused[name] and scenario.channels[name]:view() then
      operation(scenario, name)
    end
  end)
end

--- Starts random operations, three at a time, until the faults end.
function operations.start(scenario)
  local rng = scenario.api_rng
  scenario.sim:spawn(function()
    while not scenario.recovering do
      for _ = 1, 3 do operations.spawn(scenario, draw(rng)) end
      scenario:sleep(rng:real() * 2000 * scenario.plan.fault_seconds / (PER_RUN / 3))
    end
  end)
end

return operations
