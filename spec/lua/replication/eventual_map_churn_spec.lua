-- Members of a replicated map join, leave and crash for 30 virtual minutes while all of them write.
--
-- The network loses 2 % of the packets. Whenever writing pauses, all replicas must become equal.

local neap = require "neap"
local random = require "support.random"

local NAMES = { "ann", "bob", "cho", "dee", "eve", "fay" }

local function contents(map)
  local entries = {}
  for index, key in ipairs(assert(map:keys())) do entries[index] = key .. "=" .. map:get(key) end
  return table.concat(entries, " ")
end

local function with(mode)
  return { state_transfer = { mode = mode }, stable = { interval = "2s" },
    fd_all = { timeout = "4s", interval = "1s" }, verify_suspect = { timeout = "500ms" } }
end

local Churn = {}
Churn.__index = Churn

function Churn:between(min, max) return min + self.rng:below(max - min + 1) end

function Churn:chance(percent) return self.rng:below(100) < percent end

-- Starts a member that writes random keys. self.maps[name] is "joins" until its map is ready.
function Churn:join(name)
  self.maps[name] = "joins"
  -- A generator of its own keeps the writer's timing from changing the membership schedule.
  local rng = random.new(self:between(1, 1000000))
  self.sim:spawn(function()
    local map, code, detail = neap.eventual_map("churn", { stack = "state", name = name,
      with = with(self.mode),
      on = { error = function(text) table.insert(self.problems, text) end } })
    if map then
      self.joins = self.joins + 1
    elseif self.maps[name] == "joins" and code ~= "closed" then
      table.insert(self.problems, ("%s: %s %s"):format(name, code, tostring(detail)))
    end
    self.maps[name] = map
    while map and self.maps[name] == map and map.channel:is_open() do
      while self.writes_paused do neap.sleep "1s" end
      local key = "k" .. rng:below(60)
      if rng:below(5) == 0 then
        map:remove(key)
      else
        map:put(key, name .. rng:below(1000000), { rsvp = rng:below(20) == 0 or nil })
      end
      neap.sleep(100 + rng:below(800) .. "ms")
    end
  end)
end

-- Picks a random member. If absent, it joins. Otherwise it leaves or crashes, provided that at
-- least two members remain.
function Churn:change_membership()
  local name = NAMES[self:between(1, #NAMES)]
  local map = self.maps[name]
  if not map then
    self:join(name)
  elseif map ~= "joins" and self:member_count() > 2 then
    self.maps[name] = nil
    if self:chance(50) then
      map:leave { wait = false }
    else
      self.sim:kill(name)
      self.kills = self.kills + 1
    end
  end
end

function Churn:member_count()
  local count = 0
  for _, name in ipairs(NAMES) do
    local map = self.maps[name]
    if map and map ~= "joins" then count = count + 1 end
  end
  return count
end

-- Pauses all writers, asserts that the replicas are equal and returns their contents.
function Churn:compare()
  self.writes_paused = true
  self.sim:run "20s"
  local first, first_name
  for _, name in ipairs(NAMES) do
    local map = self.maps[name]
    if map and map ~= "joins" then
      local text = contents(map)
      first, first_name = first or text, first_name or name
      assert(text == first, ("replicas differ at %d s: %s has\n%s\n%s has\n%s"):format(
        self.sim:now() / 1e9, first_name, first, name, text))
      self.compared = self.compared + 1
    end
  end
  self.writes_paused = false
  return first
end

local function run_scenario(seed, mode, minutes)
  local churn = setmetatable({ sim = neap.sim { seed = seed, latency = "1ms", loss = 0.02 },
    rng = random.new(seed), mode = mode, maps = {}, problems = {}, joins = 0, kills = 0,
    compared = 0 }, Churn)
  for index = 1, 3 do
    churn:join(NAMES[index])
    churn.sim:run "5s"
  end
  local deadline = churn.sim:now() + minutes * 60e9
  while churn.sim:now() < deadline do
    churn:change_membership()
    churn.sim:run(churn:between(5, 25) .. "s")
    if churn:chance(25) then churn:compare() end
  end
  return churn
end

describe("a replicated map under membership churn", function()
  it("has equal replicas after a few changes of membership", function()
    local churn = run_scenario(1, "applied", 2)
    churn.sim:run "1min"
    assert.is_true(#churn:compare() > 0)
    assert.same({}, churn.problems)
    assert.same({}, churn.sim:violations())
  end)

  for number, mode in ipairs { "applied", "barrier" } do
    it("has equal replicas throughout 30 minutes, mode " .. mode .. " #slow", function()
      local churn = run_scenario(number, mode, 30)
      churn.sim:run "1min"
      local last = churn:compare()
      assert.same({}, churn.problems)
      assert.same({}, churn.sim:violations())
      assert(#last > 100 and churn.joins > 20 and churn.kills > 5 and churn.compared > 60)
    end)
  end
end)
