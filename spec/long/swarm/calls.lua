-- The calls and services of a swarm run. call_oracle.lua compares them with what really ran.

local calls = {}

local SERVICE, FAILURE, RAISED = "work", "overdrawn", "deliberate error in a service"
calls.RAISED = RAISED
local SERVICE_MS = { false, false, 0, 5, 100, 100, 400 } -- With false, a service does not yield.
local STUCK_MS = 8000 -- Longer than the default timeout of a call.

local function run_service(scenario, channel, index, context)
  local request, address = scenario.call_oracle.requests[index], channel.address
  scenario:log("%s starts request %d", channel.name, index)
  scenario:count "services started"
  if context.replayed then scenario.oracle:fail("state: %s got a replay", channel.name) end
  if context.from_address ~= request.stream.from then
    scenario.oracle:fail("call: request %d has the wrong caller at %s", index, channel.name)
  end
  scenario.call_oracle:on_start(address, request)
  if request.ms then scenario:sleep(request.ms * (0.5 + scenario.api_rng:real())) end
  scenario:log("%s ends request %d", channel.name, index)
  scenario.call_oracle:on_end(address, request)
  if request.outcomes[address] == "error" then error(RAISED) end
  if request.outcomes[address] == FAILURE then return nil, FAILURE, "by " .. index end
  return ("%d at %s"):format(index, address)
end

--- Registers a member's services: one with a name, and one for bytes.
function calls.serve(scenario, channel)
  channel:serve(SERVICE, function(args, _, context)
    return run_service(scenario, channel, args.index, context)
  end)
  channel:serve(nil, function(bytes, _, context)
    return run_service(scenario, channel, tonumber(bytes:match "^%d+"), context)
  end)
end

local function draw_request(scenario, view, target)
  local rng, has = scenario.api_rng, scenario.plan.has
  local request = { is_update = target == "all", outcomes = {},
    service = rng:chance(0.03) and "absent" or rng:chance(0.7) and SERVICE or nil,
    ms = rng:chance(0.02) and STUCK_MS or rng:pick(SERVICE_MS),
    mode = target ~= "one" and rng:pick { "all", "all", "first", "majority" } or nil }
  if target == "all" and has.no_loopback and rng:chance(0.2) then request.loopback = false end
  for _, address in ipairs(rng:chance(0.2) and view.addresses or {}) do
    request.outcomes[address] = rng:pick { false, "error", FAILURE }
  end
  if target == "one" then request.to = rng:pick(view.addresses) end
  if target == "a list" then
    local rest = { unpack(view.addresses) }
    request.to = {}
    for index = 1, rng:between(1, #rest) do
      request.to[index] = table.remove(rest, rng:between(1, #rest))
    end
  end
  return request
end

-- Returns the address of a result's member, or nil if its name does not identify one incarnation.
local function address_of(scenario, addresses, result)
  if result.value then return result.value:match " at (.*)" end
  local found
  for _, address in ipairs(addresses) do
    if result.member == address or result.member == scenario.name_of[address] then
      if found then return nil end
      found = address
    end
  end
  return found
end

-- Returns true if a result has what the member's service has returned.
local function is_faithful(request, address, result)
  local outcome = request.outcomes[address]
  if result.status ~= "ran" then return result.code and result.code ~= FAILURE end
  if not outcome then return result.value == ("%d at %s"):format(request.index, address) end
  if outcome == "error" then return result.code == "error" and result.detail:find(RAISED) end
  return result.code == FAILURE and result.detail == "by " .. request.index
end

local function check_results(scenario, request, addresses, results, is_success)
  local answers = 0
  for _, result in ipairs(results) do
    local address = address_of(scenario, addresses, result)
    local text = ("%s, %s"):format(result.status, result.code or "answered")
    scenario:count("call results, " .. text)
    scenario:log("request %d at %s: %s", request.index, result.member or address, text)
    if not result.code then answers = answers + 1 end
    if address then scenario.call_oracle:on_status(address, request, result.status) end
    if address and not is_faithful(request, address, result) then
      scenario.oracle:fail("call: request %d has a wrong result for %s: %s (%s)", request.index,
        result.member, text, result.value or result.detail)
    end
  end
  local needed = ({ first = 1, majority = math.floor(#results / 2) + 1 })[request.mode] or #results
  if #results > 0 and is_success ~= (answers >= needed) then
    scenario.oracle:fail("call: request %d %s with %d of %d answers in mode %s", request.index,
      is_success and "succeeded" or "failed", answers, #results, request.mode)
  end
end

--- Makes a random call and checks its results. Yields.
function calls.call(scenario, name)
  local rng, channel = scenario.api_rng, scenario.channels[name]
  local view, target = channel:view(), rng:pick { "one", "a list", "all", "all", "all" }
  local request = draw_request(scenario, view, target)
  scenario.call_oracle:on_call(channel.address, name, request)
  local padding = (" "):rep(rng:pick { 0, 0, 3000 })
  local args = request.service and { index = request.index, padding } or request.index .. padding
  local options = { mode = request.mode, loopback = request.loopback, timeout = scenario:timeout() }
  scenario:count(("calls to %s, mode %s"):format(target, request.mode or "all"))
  scenario:count(request.service and "calls, named" or "calls, bytes")
  scenario:log("%s calls %s: request %d, timeout %s", name, target, request.index, options.timeout)
  local value, code, _, results = scenario:invoke(name, "call", options.timeout, function()
    return channel:call(request.to, request.service, args, options)
  end)
  if not value and not results then return scenario.call_oracle:on_unsent(request) end
  if target == "one" then
    results = { results or { status = "ran", value = value } }
    return check_results(scenario, request, { request.to }, results, not code)
  end
  check_results(scenario, request, request.to or view.addresses, value or results, value ~= nil)
end

return calls
