-- The replicated map of a swarm run. A map needs a channel of its own, so the members form a second
-- group, which shares their hosts and therefore their crashes, pauses and network faults.
--
-- Each replica writes shared keys, which conflict, and keys that only it writes. In the end all
-- replicas must be equal, and each private key of a survivor must have the value last written.

local keys = require "neap.base.keys"
local neap = require "neap"

local maps = {}

local WRITES = 25 -- Average number of writes per replica.
local PRIVATE_KEYS, SHARED_KEYS = 8, 4

local function open(scenario, name)
  local with = scenario.plan.with_of[name]
  local stack = scenario.describe_stack(scenario.plan.map_stack)
  local map, code, detail = neap.eventual_map("map", { stack = stack, name = name,
    with = {
      udp = not with.tcpping and { group = "239.7.7.8:7601" } or nil,
      tcpping = with.tcpping and scenario.plan.map_with_of[name].tcpping,
      fd_all = with.fd_all, merge = with.merge,
      nakack = { retransmission = with.nakack.retransmission },
    },
    on = {
      view = function(view) scenario:log_view(name .. " (map)", view) end,
      warning = function(warning) scenario:log("%s (map) warns: %s", name, warning.text) end,
      error = function(text) scenario.oracle:fail("map: error at %s: %s", name, text) end,
    } })
  if not map and code ~= "no answer" and not scenario.EXPECTED_ERRORS[code] then
    scenario.oracle:fail("map: %s cannot join: %s (%s)", name, code, tostring(detail))
  end
  return map
end

local function write(scenario, replica)
  local rng, map = scenario.rng, replica.map
  local private = rng:chance(0.6)
  local key = private and ("%s %d"):format(replica.id, rng:between(1, PRIVATE_KEYS))
    or "shared " .. rng:between(1, SHARED_KEYS)
  local value = rng:chance(0.8) and ("%s at %.3f"):format(replica.id, scenario.sim:now() / 1e9)
  local ok
  if value then ok = map:put(key, value) else ok = map:remove(key) end
  if not ok then return end
  scenario:count "map writes"
  if private then replica.written[key] = value end
end

--- Runs a member's replica, which writes until the faults end. Yields.
---@param is_running function returns false once the member has crashed or left
function maps.run(scenario, name, is_running)
  local replica = { id = ("%s/%.0f"):format(name, scenario.sim:now() / 1e6), written = {} }
  scenario.replicas[name] = replica
  while is_running() and not (replica.map and scenario.faults_ended) do
    if replica.map then
      write(scenario, replica)
    elseif not scenario.paused[name] and scenario.offline ~= name then
      replica.map = open(scenario, name)
    end
    scenario:sleep(scenario.rng:real() * scenario.plan.fault_seconds * 2000 / WRITES)
  end
  replica.finished = true
  if not is_running() and replica.map and replica.map.channel:is_open() then replica.map:leave() end
end

--- Checks the replicas of the live members at the end of a run.
---@param names string[] the live members
---@param replicas table by name: `map`, `finished`, and `written`, in which false is a removal
---@return string|nil problem
function maps.check(names, replicas)
  local expected = {}
  for _, name in ipairs(names) do
    if not replicas[name].finished then return name .. " is still joining or writing" end
    local map = replicas[name].map
    for _, key in ipairs(map:keys() or {}) do expected[key] = expected[key] or map:get(key) end
  end
  for _, name in ipairs(names) do
    for key, value in pairs(replicas[name].written) do expected[key] = value end
  end
  for _, name in ipairs(names) do
    local map = replicas[name].map
    local view = map.channel:view()
    if not view or #view.members ~= #names then return name .. " did not end in the common view" end
    for _, key in ipairs(keys.sorted(expected)) do
      if map:get(key) ~= (expected[key] or nil) then
        return ("'%s' is %s at %s, expected %s"):format(key, map:get(key) or "absent", name,
          expected[key] or "absent")
      end
    end
  end
end

return maps
