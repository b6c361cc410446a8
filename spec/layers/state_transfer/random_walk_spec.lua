-- Randomized test of state transfer under combined faults.
--
-- The seed chooses the configuration, the network faults, the callback delays and up to two
-- disturbances: a join, a crash, a leave, a pause or a competing transfer. In the end all states
-- must be equal, all transfers finished, all barriers open and purging no longer held back. The
-- environment variables SEEDS and FROM set the number of seeds and an offset that is added to each.

local counters = require "support.counters"
local random = require "support.random"
local seeds = require "support.seeds"

-- Returns two seeded generators: between(min, max) for integers and chance(percent) for booleans.
local function new_generators(seed)
  local c = random.new(seed)
  return function(min, max) return min + c:below(max - min + 1) end, function(percent)
    return c:below(100) < percent
  end
end

local function random_options(seed, between, chance)
  return {
    seed = seed, names = { "ann", "bob", "cho" },
    filler = chance(35) and between(1, 400000) or 0,
    delivery_delay = chance(50) and { ann = between(1, 10) .. "ms",
      cho = chance(30) and "1ms" or nil } or nil,
    write_delay = chance(50) and between(1, 20) .. "ms" or nil,
    faults = chance(50) and { loss = 0.1, jitter = "3ms", reorder = 0.1, duplicate = 0.05 } or {},
    with = {
      state_transfer = { mode = chance(50) and "applied" or "barrier", drain_timeout = "1min",
        chunk_size = chance(30) and "1kB" or "16kB",
        window_bytes = chance(30) and "5kB" or "256kB" },
      nakack = { retransmission = chance(50) and "nak" or "ack" },
      stable = { max_bytes = chance(50) and "2kB" or "2MB",
        interval = chance(50) and "200ms" or "20s" },
      fd_all = { timeout = "2s", interval = "300ms" }, verify_suspect = { timeout = "300ms" },
    },
  }
end

local ACTIONS = {
  function(c) -- A new member joins and also requests the state.
    c:join "dee"
    c.sim:spawn(function()
      local neap = require "neap"
      while not c.members.dee:view() do neap.sleep "10ms" end
      c:get("dee", { timeout = "2min" })
    end)
  end,
  function(c) c.sim:kill(c.victim) c.dead[c.victim] = true end,
  function(c) c.members[c.victim]:leave { wait = false } c.dead[c.victim] = true end,
  function(c)
    c.sim:pause(c.victim)
    c.sim:run "500ms"
    c.sim:resume(c.victim)
  end,
  function(c, between) c:get("bob", { timeout = between(20, 400) .. "ms" }) end,
}

-- Returns the members whose states must be equal. dee counts only if it received a state.
local function survivors(c)
  local names = {}
  for _, name in ipairs { "ann", "bob", "cho", "dee" } do
    local member = c.members[name]
    if member and member:is_open() and not c.dead[name] and (name ~= "dee" or c.received.dee) then
      names[#names + 1] = name
    end
  end
  return names
end

local function walk(seed)
  local between, chance = new_generators(seed)
  local c = counters.new(random_options(seed, between, chance))
  c.dead = {}
  for _, name in ipairs { "ann", "bob", "cho" } do
    c:start_sender(name, 80, between(1, 4) .. "ms")
  end
  c.sim:run(between(1, 150) .. "ms")
  local result = c:get("cho", { timeout = "2min" })
  c.victim = chance(70) and "bob" or "ann" -- ann is the first choice of provider.
  for _ = 1, between(0, 2) do
    c.sim:run(between(1, 60) .. "ms")
    local act = between(1, #ACTIONS)
    if not c.dead[c.victim] and not (act == 1 and c.members.dee) then ACTIONS[act](c, between) end
  end
  c:quiesce "30s"
  local names = survivors(c)
  -- Survivors may differ on a departed member's last messages, so ignore its counter.
  for _, state in pairs(c.states) do
    for name in pairs(c.dead) do state[name] = nil end
  end
  c:check(names)
  for _, name in ipairs(names) do
    local layer = c.members[name].state_transfer
    assert(not layer.fetching and not layer.providing and not c.members[name].barrier.closed)
    assert.equal(0, tonumber(c.members[name].nakack.holds))
  end
  return result
end

describe("state transfer under random faults", function()
  it("keeps the states equal in one run", function() walk(1) end)

  it("ends with equal states and no pending transfer or hold #slow", function()
    local succeeded = 0
    seeds.all(tonumber(os.getenv "SEEDS") or 20, function(seed)
      if walk(seed + (tonumber(os.getenv "FROM") or 0)).ok then succeeded = succeeded + 1 end
    end)
    assert(succeeded >= 12, ("only %d transfers succeeded, expected at least 12"):format(succeeded))
  end)
end)
