-- Faults that a swarm run adds on a stack with `encrypt`: key rotations, and an attacker who
-- records packets and sends them again. check_sealed reports any packet that is accepted twice.
-- The channels of the maps keep one key.

local encryption = {}

local LOG_PACKETS = 32 -- The attacker records some of this many recent packets at a time.
local MAX_RECORDED = 100
local ATTACKER = "mallory"

-- A run depends on the ids of its keys, so they cannot be generated afresh.
local KEYS = {}
for line in io.lines "spec/support/fixtures/swarm.keys" do
  KEYS[#KEYS + 1] = line:match "^%x+ .*"
end

local function id_of(index) return KEYS[index]:match "^%x+" end

-- ---- Key rotation ----

-- Replaces the contents of the key file, which all members share, with a range of KEYS.
local function write_keys(scenario, first, last, is_reversed)
  local file = assert(io.open(scenario.plan.key_file, "w"))
  for index = first, last do
    file:write(KEYS[is_reversed and first + last - index or index], "\n")
  end
  file:close()
  scenario.oldest_key, scenario.newest_key = first, last
end

-- Returns the live members for whose encrypt layer `test` is true.
local function members_where(scenario, test)
  local names = {}
  for _, name in ipairs(scenario:alive()) do
    if test(scenario.channels[name].stack.encrypt) then names[#names + 1] = name end
  end
  return names
end

local function reload(scenario, name)
  if scenario.paused[name] then return end
  local ok, code, detail = scenario.channels[name].stack.encrypt:reload()
  if not ok then scenario.oracle:fail("keys: reload at %s: %s (%s)", name, code, detail) end
end

-- Returns true if no slow link still holds packets that were sealed with an earlier key. Yields.
local function has_drained(scenario)
  for _, name in ipairs(scenario.plan.has.slow_links and scenario:alive() or {}) do
    if scenario.paused[name] or not scenario:is_alive(name)
      or not scenario.channels[name]:flush_sent() then
      return false
    end
  end
  return true
end

-- Takes the next step of a rotation: add a key, load it at each member, use it, remove the old key,
-- and unload it at each member. Other faults happen between and during the steps.
local function rotate(scenario, name)
  local oldest, newest = scenario.oldest_key, scenario.newest_key
  local outdated = members_where(scenario, function(encrypt)
    local ids = encrypt:status().keys
    return ids[1] ~= id_of(oldest) or ids[#ids] ~= id_of(newest)
  end)
  local behind = members_where(scenario, function(e) return e.key_in_use ~= id_of(newest) end)
  local common = scenario:common_view()
  if outdated[1] then
    reload(scenario, scenario.rng:pick(outdated))
  elseif oldest == newest then
    if KEYS[newest + 1] then write_keys(scenario, oldest, newest + 1) end
  elseif behind[1] or not common or common.id ~= scenario.key_view then
    -- The old key must stay until one view of all members has agreed on the new one. Otherwise a
    -- merge could bring the old key back into use.
    local view = scenario.channels[name]:view()
    if view and scenario:set(name, { encrypt = { key_id = id_of(newest) } }, { all = true }) then
      scenario:on_fault("keys changed", ("%s to %s"):format(name, id_of(newest)))
      if has_drained(scenario) then scenario.key_view = view.id end
    end
  else
    scenario:on_fault("keys removed", id_of(oldest))
    write_keys(scenario, newest, newest)
  end
end

-- Takes the next step of a rotation by restarts: add a key at either end of the file, restart each
-- member, remove the old key, and restart each again.
local function rotate_by_restarts(scenario)
  local oldest, newest = scenario.oldest_key, scenario.newest_key
  local outdated = members_where(scenario, function(encrypt)
    local ids = table.concat(encrypt:status().keys, " ")
    return encrypt.keys ~= newest - oldest + 1 or not ids:find(id_of(newest))
  end)
  if outdated[1] then
    local name = scenario.rng:pick(outdated)
    if not scenario:can_crash(name) then return end
    scenario:crash(name)
    scenario.crashed = scenario.crashed - 1 -- It does not count towards the limit.
    scenario:restart(name)
  elseif oldest < newest then
    scenario:on_fault("keys removed, by restarts", id_of(oldest))
    write_keys(scenario, newest, newest)
  elseif KEYS[newest + 1] then
    scenario:on_fault("keys added, by restarts", id_of(newest + 1))
    write_keys(scenario, oldest, newest + 1, scenario.rng:chance(0.5))
  end
end

-- ---- Replays ----

local function record(scenario)
  local recorded, log = scenario.recorded, scenario.sim:log()
  for _ = 1, math.min(#log, 4) do
    local at = #recorded < MAX_RECORDED and #recorded + 1 or scenario.rng:between(1, MAX_RECORDED)
    recorded[at] = scenario.rng:pick(log)
  end
end

-- Sends recorded packets to their receivers or to another member, often from their senders' hosts.
local function replay(scenario, name)
  local rng = scenario.rng
  record(scenario)
  for _ = 1, math.min(#scenario.recorded, rng:between(1, 8)) do
    local packet = rng:pick(scenario.recorded)
    scenario.sim:inject { bytes = packet.bytes, from = rng:pick { packet.from, ATTACKER },
      to = rng:pick { packet.to ~= "" and packet.to or name, name } }
    scenario:count "packets replayed"
  end
end

-- ---- Plans ----

local key_file -- The same in each run of a process, because `apply` sends its path.

--- Adds the faults to a plan, and creates the file plan.key_file, which swarm.try removes.
function encryption.add(plan, rng)
  key_file = key_file or os.tmpname()
  plan.key_file, plan.log = key_file, LOG_PACKETS
  local rotation = plan.has.restarts and rng:chance(0.5) and rotate_by_restarts or rotate
  for _, fault in ipairs { { "rotations", rotation }, { "replays", replay } } do
    local kind, inject = unpack(fault)
    plan.has[kind] = rng:chance(0.7)
    table.insert(plan.faults, { kind = kind, inject = inject })
    if plan.has[kind] then table.insert(plan.kinds, kind) end
  end
  function plan.prepare(scenario)
    scenario.recorded = {}
    write_keys(scenario, 1, 1)
  end
end

return encryption
