-- neap.eventual_map across partitions and merges: replicas converge, at a cost that follows the
-- difference.

local PRIVATE = require "neap.runtime.private"
local neap = require "neap"
local random = require "support.random"
local seeds = require "support.seeds"

local NAMES = { "ann", "bob", "cho", "dee", "eve" }
local WITH = { fd_all = { timeout = "3s", interval = "500ms" }, merge = { max_backoff = "20s" } }

local Group = {}
Group.__index = Group

local function contents(map)
  local entries = {}
  for _, key in ipairs(assert(map:keys())) do entries[key] = map:get(key) end
  return entries
end

-- Starts a join. self.maps[name] is set if and when it succeeds.
function Group:join(name)
  self.joining[name] = true
  self.sim:spawn(function()
    local options = { stack = self.stack, name = name, with = WITH, on = {
      warning = function(warning)
        local text = warning.text
        self.warning = text:match "^map: .*" or text:match "^leave: the handover.*" or self.warning
      end,
      view = function() if self.on_view then self.on_view(name) end end,
    } }
    self.maps[name] = neap.eventual_map("prices", options)
    self.joining[name] = nil
  end)
end

function Group:kill(name)
  self.sim:kill(name)
  self.maps[name] = nil
end

-- Starts a leave, after which the member's map can no longer be read.
function Group:leave(name)
  local map = self.maps[name]
  self.maps[name] = nil
  self.sim:spawn(function() map:leave() end)
end

function Group:live()
  local list = {}
  for _, name in ipairs(NAMES) do list[#list + 1] = self.maps[name] end
  return list
end

function Group:split(...)
  self.sim:partition(...)
  self.sim:run "15s"
end

-- Heals the network, and runs until the moment at which all replicas have the same view.
function Group:merge()
  self.sim:heal()
  assert(self.sim:run_until(function()
    local live, id = self:live(), nil
    for _, map in ipairs(live) do
      local view = map.channel:view()
      if not view or #view.members ~= #live or view.id ~= (id or view.id) then return false end
      id = view.id
    end
    return not next(self.joining)
  end, "5min"), "the group has not merged")
end

function Group:expect(entries)
  self.sim:run "10s"
  for _, map in ipairs(self:live()) do assert.same(entries, contents(map), map.channel.name) end
end

-- Sets the keys "k1" to "k<count>", or removes them if `value` is nil.
function Group:fill(name, count, value)
  local map = self.maps[name]
  self.sim:spawn(function()
    for n = 1, count do assert(value and map:put("k" .. n, value) or map:remove("k" .. n)) end
  end)
  self.sim:run "3s"
end

-- Returns the bytes that ann, bob and cho send during `f` and the next two seconds.
function Group:cost(f)
  local function total()
    local bytes = 0
    for index = 1, 3 do bytes = bytes + self.maps[NAMES[index]].channel.udp.bytes_sent end
    return bytes
  end
  local before = total()
  f()
  self.sim:run "2s"
  return total() - before
end

local function new(seed, count, mtu, stack)
  local g = setmetatable({ sim = neap.sim { seed = seed, latency = "1ms", mtu = mtu }, maps = {},
    joining = {}, stack = stack or "state" }, Group)
  for index = 1, count do
    g:join(NAMES[index])
    g.sim:run "2s"
  end
  return g
end

describe("neap.eventual_map after a merge", function()
  it("has the later write to a key, however many writes the other side made #slow", function()
    local g = new(1, 2)
    g:split({ "ann" }, { "bob" })
    for _ = 1, 3 do g:fill("ann", 3, "early") end
    g.maps.bob:put("k1", "late")
    g.maps.bob:remove "k2"
    g.maps.bob:put("k3", "late")
    g.sim:run "1ms"
    g.maps.ann:put("k3", "latest")
    g:merge()
    g:expect { k1 = "late", k2 = "early", k3 = "latest" }
  end)

  it("has a write that has lost to one which a member removes without having seen both", function()
    local g = new(1, 3)
    g:split({ "ann" }, { "bob", "cho" })
    g:fill("ann", 1, "unseen")
    g:fill("bob", 1, "later")
    g.sim:heal()
    g:split({ "ann", "bob" }, { "cho" })
    g.sim:run "30s"
    g:fill("cho", 1, nil)
    assert.equal("later", g.maps.ann:get "k1")
    g:merge()
    g:expect { k1 = "unseen" }
  end)

  it("has the removals of a member that leaves at once", function()
    local g = new(1, 2)
    g:fill("ann", 300, "old")
    g:split({ "ann" }, { "bob" })
    g:fill("bob", 300, nil)
    g:merge()
    g:leave "bob"
    g:expect {}
  end)

  it("leaves without failure once it has repaired what a member had missed", function()
    local g, result = new(1, 2), nil
    g.sim:partition({ "ann" }, { "bob" })
    g:fill("ann", 3, "unconfirmed")
    g.sim:run "15s"
    g:merge()
    g.sim:spawn(function() result = { g.maps.ann:leave() } end)
    g.sim:run "10s"
    assert.same({ { true }, 3 }, { result, g.maps.bob:size() })
  end)

  it("leaves without failure after an exclusion, which its view has reported", function()
    local g, result = new(1, 2), nil
    g.sim:kill("bob", { silent = true })
    g:fill("ann", 3, "unconfirmed")
    g.sim:run "15s"
    g.sim:spawn(function() result = { g.maps.ann:leave() } end)
    g.sim:run "10s"
    assert.same({ true }, result)
  end)

  it("stays writable after an entry with the highest valid timestamp", function()
    local g = new(1, 2)
    local highest = 2 ^ 52 + math.floor(tonumber(g.sim:now()) / 1e3)
    g.maps.ann.channel:send(("put000000 %.0f forger 1 0 2 10\nk1s1:x000000"):format(highest))
    g.maps.ann.channel:send(("put000000 %.0f forger 1 0 2 10\nk2s1:x000000"):format(2 ^ 53 - 1))
    g:expect { k1 = "x" }
    g.maps.bob:put("k1", "new")
    g:expect { k1 = "new" }
  end)

  it("orders writes by the wall clock, unless the writer has seen the other write", function()
    local g = new(1, 2)
    local function put_with_skew(seconds, name, key)
      local wall_clock = require("neap.base.cdef").neap_real_wall_clock
      g.sim.world.wall_clock = function() return wall_clock() + seconds end
      g.maps[name]:put(key, name)
      g.sim:run "1s"
    end
    g:split({ "ann" }, { "bob" })
    put_with_skew(3600, "ann", "k1")
    put_with_skew(0, "bob", "k1")
    g:merge()
    g:expect { k1 = "ann" }
    put_with_skew(0, "bob", "k1")
    g:expect { k1 = "bob" }
  end)

  it("confines a clock that is far ahead to the keys written with it, and warns", function()
    local g, skew = new(1, 2), 86400
    g.sim.world.wall_clock = function() return tonumber(g.sim:now()) / 1e9 + skew end
    g.maps.ann:put("k1", "future")
    skew = 0
    g:expect { k1 = "future" }
    assert.matches('ann wrote "k1" with a timestamp 86400 s ahead', g.warning)
    g:split({ "ann" }, { "bob" })
    for _, value in ipairs { "first", "second" } do g.maps.bob:put("k1", value) end
    g.maps.bob:put("k2", "early")
    g.maps.ann:put("k3", "early")
    g.sim:run "1s"
    g.maps.ann:put("k2", "late")
    g.maps.bob:put("k3", "late")
    g:merge()
    g:expect { k1 = "second", k2 = "late", k3 = "late" }
  end)

  it("has the puts and removals of all sides #slow", function()
    local g = new(1, 5)
    g:fill("ann", 3, "old")
    g:split({ "ann", "bob" }, { "cho", "dee" }, { "eve" })
    g.maps.bob:remove "k1"
    g.maps.dee:put("k2", "new")
    g.maps.eve:remove "k3"
    g.maps.eve:put("k4", "new")
    g.sim:run "1s"
    g:merge()
    g:expect { k2 = "new", k4 = "new" }
    assert.is_nil(g.warning)
  end)

  for _, writer in ipairs { "bob", "dee" } do
    it("spreads the entries of " .. writer .. " if the oldest members have no map #slow", function()
      local g = new(1, 1)
      for _, name in ipairs { "one", "two" } do
        g.sim:join("prices", { stack = "state", name = name, with = WITH }):on("message", tostring)
        g.sim:run "1s"
      end
      for index = 2, 4 do
        g:join(NAMES[index])
        g.sim:run "1s"
      end
      g:kill "ann"
      g:split({ "one", "two", "bob", "cho" }, { "dee" })
      g:fill(writer, 1, "new")
      g.sim:heal()
      g.sim:run "12s"
      assert.same({ "one", "two", "bob", "cho", "dee" }, g.maps.dee.channel:view().members)
      g:expect { k1 = "new" }
    end)
  end

  it("lets a member leave without waiting for one that has no map", function()
    local g = new(1, 2)
    g.sim:join("prices", { stack = "state", name = "one", with = WITH }):on("message", tostring)
    g.sim:run "5s"
    g.sim:spawn(function() g.maps.ann:leave() end)
    g.sim:run "100ms"
    assert.same({ "bob", "one" }, g.maps.bob.channel:view().members)
    assert.is_nil(g.warning)
  end)

  it("lets a member leave soon after one without a map has joined", function()
    local g = new(1, 1)
    g.sim:join("prices", { stack = "state", name = "one", with = WITH }):on("message", tostring)
    g.sim:run "100ms"
    g.sim:spawn(function() g.maps.ann:leave() end)
    g.sim:run "3s"
    assert.is_false(g.maps.ann.channel:is_open())
  end)

  it("keeps the entries of a lone holder that meets newcomers and leaves at once #slow", function()
    seeds.each(10, function(seed)
      local g = new(seed, 1)
      g:fill("ann", 2000, "old")
      g.sim:pause "ann"
      g:join "bob"
      g:join "cho"
      g.sim:run "10s"
      assert.equal(0, g.maps.bob:size() + g.maps.cho:size())
      g.sim:resume "ann"
      g:merge()
      local final = contents(g.maps.ann)
      g:leave "ann"
      g:expect(final)
      assert.equal(2000, g.maps.cho:size())
      g.sim:close()
    end)
  end)

  it("converges if the coordinator crashes at any point of the exchange #slow", function()
    for ms = 0, 24, 3 do
      local g = new(ms + 1, 4)
      g:split({ "ann", "bob" }, { "cho", "dee" })
      g.maps.ann:put("tea", "3")
      g.maps.cho:put("rum", "9")
      g.sim:run "1s"
      g:merge()
      g.sim:run(ms .. "ms")
      g:kill(g.maps.ann.channel:view().coordinator)
      g:expect { tea = "3", rum = "9" }
      g.sim:close()
    end
  end)

  it("spreads an update from before the merge that is applied after the exchange", function()
    local g = new(1, 3)
    g:split({ "ann" }, { "bob", "cho" })
    g.maps.bob:watch(function(key) if key == "slow" then neap.sleep "1min" end end)
    g.maps.cho:put("slow", "1")
    g.maps.cho:put("late", "2")
    g.sim:run "1s"
    g:kill "cho"
    g:merge()
    g.sim:run "5s"
    assert.same({ slow = "1" }, contents(g.maps.ann))
    g.sim:run "1min"
    g:expect { slow = "1", late = "2" }
  end)

  it("has sent only what differs, as after a leave #slow", function()
    local g = new(1, 4)
    g:fill("dee", 20000, ("x"):rep(100))
    local leave = g:cost(function() g.maps.dee:leave { wait = false } end)
    g.maps.dee = nil
    g:split({ "ann", "bob" }, { "cho" })
    g:fill("cho", 2, "new")
    local merge = g:cost(function() g:merge() end)
    assert.equal("new", g.maps.bob:get "k2")
    assert(leave < 10000 and merge < 50000, ("%d and %d bytes"):format(leave, merge))
  end)

  it("stops reconciling although updates are always in flight #slow", function()
    local g = new(1, 3)
    g:split({ "ann", "bob" }, { "cho" })
    g:fill("cho", 50, "new")
    g:merge()
    g.sim:set { from = "cho", to = "bob", latency = "100ms" }
    g.sim:spawn(function()
      for n = 1, 1000 do
        g.maps.cho:put("count", tostring(n))
        neap.sleep "5ms"
      end
    end)
    g.sim:run "2s"
    local sent = g.maps.ann.channel.unicast.sent
    g.sim:run "2s"
    assert.equal(sent, g.maps.ann.channel.unicast.sent)
    assert.equal(51, g.maps.bob:size())
  end)

  it("keeps old removals if another view follows the merge at once #slow", function()
    local g = new(1, 3)
    g:fill("ann", 10, "old")
    g:split({ "ann", "bob" }, { "cho" })
    g:fill("ann", 1100, nil)
    g.sim:run "11min"
    g:merge()
    g:kill "bob"
    g:expect {}
  end)

  it("does not restore removed keys, however long the partition was #slow", function()
    local g = new(1, 4)
    g:fill("ann", 10, "old")
    g:split({ "ann", "bob", "dee" }, { "cho" })
    g:fill("ann", 1100, nil)
    g.sim:run "11min"
    g:kill "dee"
    g:join "eve" -- It learns of the removals only from the state.
    g.sim:run "10s"
    g:kill "ann"
    g:kill "bob"
    g:merge()
    g:expect {}
    assert.is_nil(g.warning)
  end)
end)

describe("neap.eventual_map after a merge over a slow link", function()
  local LARGE = ("x"):rep(1000000) -- Takes over 8 s to transmit.
  local g

  -- Merges ann, bob and cho after each of `writers` has put three large values.
  local function merge_large(writers)
    g = new(1, 3, "1472B")
    g:split({ "ann", "cho" }, { "bob" })
    for _, name in ipairs(writers) do
      g.sim:spawn(function()
        for n = 1, 3 do assert(g.maps[name]:put(name .. n, LARGE)) end
      end)
    end
    g.sim:run "10s"
    g.sim:set { capacity = "125kB", queue = "64kB" }
    g:merge()
  end

  local function leave(name, limit, expected)
    local result
    g.sim:spawn(function() result = { g.maps[name]:leave() } end)
    assert(g.sim:run_until(function() return result end, limit), "leave has not returned")
    assert.same(expected or { true }, result)
  end

  after_each(function() g.sim:close() end)

  for _, writers in ipairs { { "bob" }, { "ann", "bob" } } do
    local of_writers = " the values of " .. table.concat(writers, " and ")

    it("sends" .. of_writers .. " only once #slow", function()
      merge_large(writers)
      local udp = g.maps.bob.channel.udp
      local before = udp.bytes_sent
      g.sim:run "1min"
      assert.equal(3 * #writers, g.maps.ann:size())
      local ratio = (udp.bytes_sent - before) / (3 * #LARGE)
      assert(ratio < 1.3, ratio .. " bytes sent per byte")
    end)

    it("delays a leave during the exchange of" .. of_writers .. " #slow", function()
      merge_large(writers)
      leave("bob", "1min")
      assert.equal(3 * #writers, g.maps.ann:size())
      assert.is_nil(g.warning)
    end)
  end

  it("does not take a member for one without a map while a request is queued", function()
    g = new(1, 2, "1472B")
    g:split({ "ann" }, { "bob" })
    g:fill("bob", 1, "new")
    g.sim:set { capacity = "10kB", queue = "8kB" }
    -- This handler runs before the push starts, so the first request waits behind its message.
    g.on_view = function(name)
      if name == "bob" then g.maps.bob.channel:send(("x"):rep(50000), { to = "ann" }) end
    end
    g:merge()
    g.sim:run "2s"
    leave("bob", "1min")
    assert.equal("new", g.maps.ann:get "k1")
  end)

  it("repeats a request that a connection reset has lost #slow", function()
    merge_large { "bob" }
    g.sim:run "1s"
    g.maps.bob.channel.unicast:close "ann"
    g.sim:run "40s"
    assert.equal(3, g.maps.ann:size())
  end)

  it("repeats a request whose reply was lost, although other unicasts keep flowing #slow",
    function()
    merge_large { "bob" }
    local ann, bob = g.maps.ann.channel, g.maps.bob.channel
    g.sim:run "1s"
    local rule = g.sim:drop { from = "ann", to = "bob", layer = "unicast", type = "data" }
    assert(g.sim:run_until(function() return g.maps.ann:size() == 1 end, "20s"))
    g.sim:run "10ms"
    ann.unicast:close "bob"
    g.sim:clear(rule)
    for _ = 1, 900 do
      ann:send("x", { to = "bob" })
      bob:send("x", { to = "ann" })
      g.sim:run "100ms"
    end
    assert.equal(3, g.maps.ann:size())
  end)

  it("lets a member leave although its neighbor only sends unrelated unicasts #slow", function()
    merge_large { "bob" }
    local ann = g.maps.ann.channel
    g.sim:run "1s"
    ann[PRIVATE].reserved = nil
    ann:on("message", function() end)
    g.sim:spawn(function()
      while ann:send("x", { to = "bob" }) do neap.sleep "100ms" end
    end)
    leave("bob", "3min", { nil, "timeout", { missing = { "ann" },
      unfinished = "the handover to ann is incomplete" } })
    assert.matches("leave: the handover to ann is incomplete", g.warning)
  end)

  for _, case in ipairs { { after = "0ms", outage = "3s" }, { after = "1s", outage = "5s" } } do
    it("completes the handover of a leave across an outage after " .. case.after .. " #slow",
      function()
      merge_large { "bob" }
      for _, map in ipairs(g:live()) do map.channel.fd_all.timeout = "8s" end
      g.sim:spawn(function() g.maps.bob:leave() end)
      g.sim:run(case.after)
      local rule = g.sim:drop {}
      g.sim:run(case.outage)
      g.sim:clear(rule)
      g.sim:run "1min"
      assert.equal(3, g.maps.ann:size())
    end)
  end

  for _, delay in ipairs { "0ms", "1s" } do
    it("warns if a leave abandons a handover that stalled after " .. delay .. " #slow", function()
      merge_large { "bob" }
      g.sim:run(delay)
      g.sim:drop { from = "bob", to = "ann", layer = "unicast", type = "data" }
      g.sim:spawn(function() g.maps.bob:leave() end)
      g.sim:run "1min"
      assert.matches("leave: the handover to ann is incomplete", g.warning)
    end)
  end
end)

local function pick(rng, list) return list[rng:below(#list) + 1] end

-- Makes a random change to the network or the membership. Keeps at least two replicas.
local function disturb(g, rng)
  local live, name, choice = g:live(), pick(rng, NAMES), rng:below(10)
  if not g.maps[name] and not g.joining[name] then
    g:join(name)
  elseif choice < 3 then
    local sides = { {}, {}, {} }
    for _, member in ipairs(NAMES) do table.insert(pick(rng, sides), member) end
    g.sim:heal()
    g.sim:partition(unpack(sides))
  elseif choice < 5 then -- A one-way cut leads to overlapping views.
    local other = pick(rng, NAMES)
    if other ~= name then g.sim:cut { from = name, to = other } end
  elseif choice < 8 then -- Stop at the next view, so that the next fault can hit the exchange.
    local channel = pick(rng, live).channel
    local view = channel:view()
    g.sim:heal()
    g.sim:run_until(function() return channel:view() ~= view end, "20s")
    return g.sim:run(rng:below(15) .. "ms")
  elseif g.maps[name] and #live > 2 then
    g:kill(name)
  end
  g.sim:run(pick(rng, { "3ms", "1s", "5s", "10s" }))
end

describe("neap.eventual_map under random partitions, crashes and joins #slow", function()
  local function check(stack)
    seeds.each(10, function(seed)
      local g, rng = new(seed, 5, nil, stack), random.new(seed)
      -- Numbered keys are put only once, so their final state is known. seen[map][key] is the
      -- value, or false after a removal.
      local seen, removed = {}, {}
      g.sim:set { loss = 0.02, jitter = "1ms" }
      for step = 1, 40 do
        for index, map in ipairs(g:live()) do
          if not seen[map] then
            seen[map] = contents(map)
            map:watch(function(key, value)
              assert(key == "shared" or seen[map][key] ~= false, "a removed key has returned")
              assert(key == "shared" or value or removed[key], "a key was lost")
              seen[map][key] = value or false
            end)
          end
          local old = tostring(rng:below(5 * step))
          if map:get(old) then removed[old] = map:remove(old) or removed[old] end
          map:put(tostring(5 * step + index), "once")
          if rng:below(3) == 0 then map:remove "shared" else map:put("shared", step .. index) end
        end
        g.sim:run(rng:below(3) .. "ms")
        disturb(g, rng)
      end
      g.sim:set { loss = 0 }
      g:merge()
      g.sim:run "1min"
      local final = contents(g:live()[1])
      g:expect(final)
      for _, map in ipairs(g:live()) do
        for key, value in pairs(seen[map] or {}) do assert.equal(value or nil, final[key]) end
      end
      assert.is_nil(g.warning)
      g.sim:close()
    end)
  end

  for _, stack in ipairs { "state", "vsync", "total" } do
    it("ends with equal replicas that have every update that a survivor saw, on " .. stack,
      function() check(stack) end)
  end
end)

for _, stack in ipairs { "vsync", "total" } do
  describe("neap.eventual_map on the stack " .. stack, function()
    it("has the last update of a crashed writer everywhere, without an exchange", function()
      local g = new(1, 4, nil, stack)
      local received = 0
      g.maps.ann.channel[PRIVATE].reserved = nil
      g.maps.ann.channel:on("message", (function(on_message)
        return function(msg)
          if msg.to then received = received + 1 end
          on_message(msg)
        end
      end)(g.maps.ann.channel[PRIVATE].handlers.message))
      g.sim:cut { from = "dee", to = "bob" }
      g.maps.dee:put("tea", "3")
      g.sim:run "5ms"
      g:kill "dee"
      g:expect { tea = "3" }
      assert.equal(0, received)
    end)

    it("converges if the coordinator crashes at any point after a merge #slow", function()
      for ms = 0, 24, 3 do
        local g = new(ms + 1, 4, nil, stack)
        g:split({ "ann", "bob" }, { "cho", "dee" })
        g.maps.ann:put("tea", "3")
        g.maps.cho:put("rum", "9")
        g.sim:run "1s"
        g:merge()
        g.sim:run(ms .. "ms")
        g:kill(g.maps.ann.channel:view().coordinator)
        g:expect { tea = "3", rum = "9" }
        g.sim:close()
      end
    end)

    it("lets members join together under load, and a lone holder leave after a merge #slow",
      function()
      local g = new(1, 1, nil, stack)
      g.sim:spawn(function()
        for n = 1, 500 do
          assert(g.maps.ann:put("k" .. n, "old"))
          neap.sleep "1ms"
        end
      end)
      for index = 2, 5 do g:join(NAMES[index]) end
      g.sim:run "10s"
      assert.equal(5, #g:live())
      g:split({ "ann" }, { "bob", "cho", "dee", "eve" })
      g:fill("ann", 1000, "new")
      g:merge()
      local final = contents(g.maps.ann)
      g:leave "ann"
      g:expect(final)
      assert.equal(1000, g.maps.eve:size())
      assert.is_nil(g.warning)
    end)
  end)
end
