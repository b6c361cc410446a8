-- neap.eventual_map against a model that never forgets, under partitions, crashes and restarts.
--
-- The model keeps every write, and the set of those that a later put or removal had seen. The value
-- of a key is the latest of its other writes. Members that meet unite both sets.

local neap = require "neap"
local random = require "support.random"
local seeds = require "support.seeds"

local NAMES = { "ann", "bob", "cho", "dee" }
local STACKS = { "state", "vsync", "total" }
-- Long intervals keep a simulated day cheap.
local WITH = { fd_all = { timeout = "5min", interval = "1min" }, stable = { interval = "5min" },
  merge = { min_interval = "2min", max_interval = "3min", max_backoff = "3min" } }

-- ---- The model ----------------------------------------------------------------------------------

-- A model maps each key to a table that tells for each write whether it is live. Models share these
-- tables, and never change them.
local function unite_writes(a, b)
  if not a or a == b then return b end
  local union = {}
  for _, writes in ipairs { a, b } do
    for write, is_live in pairs(writes) do union[write] = is_live and union[write] ~= false end
  end
  return union
end

local function unite(models)
  local union = {}
  for _, model in ipairs(models) do
    for key, writes in pairs(model) do union[key] = unite_writes(union[key], writes) end
  end
  return union
end

-- `write` is a number that grows with time, and is also the value. It is nil for a removal.
local function update(model, key, write)
  local writes = {}
  for seen in pairs(model[key] or {}) do writes[seen] = false end
  if write then writes[write] = true end
  model[key] = writes
end

-- Returns the values by key, and the number of live writes.
local function evaluate(model)
  local values, count = {}, 0
  for key, writes in pairs(model) do
    for write, is_live in pairs(writes) do
      if is_live then values[key], count = math.max(values[key] or 0, write), count + 1 end
    end
  end
  return values, count
end

-- ---- The group ----------------------------------------------------------------------------------

local Run = {}
Run.__index = Run

local function store_of(map)
  for _, field in pairs(map) do
    if rawget(field, "store") then return field.store end
  end
end

function Run:call(f)
  local is_done = false
  self.sim:spawn(function()
    f()
    is_done = true
  end)
  assert(self.sim:run_until(function() return is_done end, "30min"), "a call has not returned")
end

function Run:start(name)
  self:call(function()
    local map = neap.assert(neap.eventual_map("map", { stack = self.stack, name = name, with = WITH,
      on = { warning = function() end } }))
    map:watch(function(key, value)
      if key == "constant" and not value then self.has_flickered = true end
    end)
    self.maps[name], self.models[name], self.runs = map, {}, self.runs + 1
  end)
end

-- Waits until each side has a view of its own, and compares all members with the model.
function Run:settle()
  for _, side in ipairs(self.sides) do
    local function is_settled()
      for _, name in ipairs(side) do
        local view = self.maps[name].channel:view()
        if #view.members ~= #side or view.id ~= self.maps[side[1]].channel:view().id then
          return false
        end
      end
      return true
    end
    for _ = 1, 3600 do
      if is_settled() then break end
      self.sim:run "1s"
    end
    assert(is_settled(), "a side has no common view")
  end
  self.sim:run "1min"
  for _, side in ipairs(self.sides) do
    local models = {}
    for index, name in ipairs(side) do models[index] = self.models[name] end
    local model = unite(models)
    local expected = evaluate(model)
    for _, name in ipairs(side) do
      local map, found = self.maps[name], {}
      for _, key in ipairs(map:keys()) do found[key] = map:get(key) end
      found.constant = nil
      assert.same(expected, found, name)
      self.models[name] = model
    end
  end
end

function Run:write(name, key, is_removal)
  self.clock = self.clock + 1
  local map = self.maps[name]
  neap.assert(is_removal and map:remove(key) or map:put(key, self.clock))
  update(self.models[name], key, not is_removal and self.clock or nil)
end

-- Lets all members write at once, so that none has seen the writes of another.
function Run:write_concurrently()
  local r = self.random
  for _, name in ipairs(NAMES) do self.models[name] = unite { self.models[name] } end
  self:call(function()
    for _, name in ipairs(NAMES) do
      for _ = 1, r:below(4) do self:write(name, "k" .. r:below(8), r:below(3) == 0) end
      neap.sleep "50us" -- Less than the latency, but it orders the timestamps.
    end
  end)
end

function Run:churn(count)
  local name = NAMES[1 + self.random:below(#NAMES)]
  self:call(function()
    for _ = 1, count do
      local key = "session " .. self.clock
      self:write(name, key)
      self:write(name, key, true)
    end
  end)
end

-- Splits or merges the group. Meanwhile, a member keeps replacing a key that is never removed.
function Run:repartition(side_count)
  local sides = {}
  for _, name in ipairs(NAMES) do
    local index = math.min(1 + self.random:below(side_count), #sides + 1)
    sides[index] = sides[index] or {}
    table.insert(sides[index], name)
  end
  self.sides = sides
  self.sim:heal()
  if sides[2] then self.sim:partition(unpack(sides)) end
  local map = self.maps[NAMES[1 + self.random:below(#NAMES)]]
  map.channel:on("view", function()
    neap.spawn(function()
      for n = 1, 40 do
        map:put("constant", n)
        neap.sleep "500us"
      end
    end)
  end)
  self:settle()
  map.channel:on("view", nil)
end

function Run:restart()
  local name = NAMES[1 + self.random:below(#NAMES)]
  if self.random:below(2) == 0 then
    self.sim:kill(name)
  else
    self:call(function() neap.assert(self.maps[name]:leave()) end)
  end
  self.sim:run "10min"
  self:start(name)
end

-- Checks that the members keep the live writes, one range of dots for each run, and nothing else.
function Run:check_memory()
  local values, count = evaluate(self.models.ann)
  local key_count = 0
  for _ in pairs(values) do key_count = key_count + 1 end
  for _, name in ipairs(NAMES) do
    local map, store, siblings = self.maps[name], store_of(self.maps[name]), 0
    for key in pairs(values) do
      for _ in store:each_sibling(key) do siblings = siblings + 1 end
    end
    local size = key_count + (map:get "constant" and 1 or 0)
    assert.same({ count, size, size, size },
      { siblings, map:size(), (store.entries:size()), (store.leaves:size()) })
    assert.is_true(store.seen:size() <= self.runs)
    assert.is_nil(next(store.tombstones) or next(store.pending))
  end
end

local function check(seed, rounds, removals, absence)
  local r = random.new(seed)
  local run = setmetatable({ sim = neap.sim { seed = seed, latency = "1ms", checking = false },
    random = r, stack = STACKS[1 + seed % #STACKS], maps = {}, models = {}, sides = { NAMES },
    clock = 0, runs = 0 }, Run)
  for _, name in ipairs(NAMES) do run:start(name) end
  run.sim:set { loss = r:below(3) / 100, jitter = "1ms" }
  local longest = rounds - r:below(2) -- The model is slower once it has the removals.
  for round = 1, rounds do
    run:repartition(2 + r:below(2))
    for _ = 1, 3 do
      run:write_concurrently()
      run:settle()
    end
    if round == longest then
      run:churn(removals)
      run.sim:run(absence)
    end
    if r:below(3) == 0 then run:restart() end
    run:settle()
  end
  run:repartition(1)
  run:check_memory()
  assert.is_nil(run.has_flickered)
  run.sim:close()
end

describe("neap.eventual_map equals a model that never forgets", function()
  it("across a few partitions", function() check(1, 2, 20, "1min") end)

  it("across many partitions #slow", function()
    seeds.each(30, function(seed) check(seed, 8, 1500, "20min") end)
  end)

  it("across a partition of a day, with 10,000 removals #slow #heavy", function()
    seeds.each(3, function(seed) check(seed, 8, 10000, "24h") end)
  end)
end)
