-- Simulated processes: the ownership of coroutines, restarts, stores and clocks.

local group = require "support.group"
local neap = require "neap"
local replay = require "neap.sim.replay"
local scenario = require "neap.scenario"

local function new_sim(options)
  local sim = neap.sim(options)
  finally(function() sim:close() end)
  return sim
end

-- Returns a function that counts in `counts[name]` once per second, for ever.
local function ticker(counts, name)
  counts[name] = 0
  return function()
    while true do
      neap.sleep "1s"
      counts[name] = counts[name] + 1
    end
  end
end

describe("a simulated process #once", function()
  local STARTERS = {
    ["its program"] = function(sim, f) sim:start("ann", f) end,
    ["a grandchild of its program"] = function(sim, f)
      sim:start("ann", neap.spawn, neap.spawn, f)
    end,
    ["a view handler"] = function(sim, f)
      sim:join("g", { stack = group.MINIMAL, name = "ann", on = { view = f } })
    end,
    ["a child of a message handler"] = function(sim, f)
      local on = { message = function() neap.spawn(f) end }
      sim:join("g", { stack = "bare", name = "ann", on = on })
      local bob = sim:join("g", { stack = "bare", name = "bob" })
      sim:run "1ms"
      bob:send "start"
    end,
    ["a coroutine that has joined"] = function(sim, f)
      sim:spawn(function()
        neap.join("g", { stack = group.MINIMAL, name = "ann" })
        f()
      end)
    end,
  }
  for _, what in ipairs(require("neap.base.keys").sorted(STARTERS)) do
    it("stops " .. what .. " during a pause and after a kill", function()
      local sim, counts = new_sim(), {}
      STARTERS[what](sim, ticker(counts, "ann"))
      sim:spawn(ticker(counts, "test"))
      local function ticks()
        counts.ann, counts.test = 0, 0
        sim:run "5s"
        assert.equal(5, counts.test)
        return counts.ann
      end
      assert.is_true(ticks() > 0)
      assert(sim:pause "ann")
      assert.equal(0, ticks())
      assert(sim:resume "ann")
      assert.equal(6, ticks())
      assert(sim:kill "ann")
      assert.equal(0, ticks())
    end)
  end

  it("does not own a coroutine that joins as two members or injects faults", function()
    local sim, counts = new_sim(), {}
    sim:spawn(function()
      for _, name in ipairs { "ann", "bob" } do
        neap.join("g", { stack = group.MINIMAL, name = name })
      end
      ticker(counts, "both")()
    end)
    sim:spawn(function()
      sim:kill(neap.join("h", { stack = group.MINIMAL, name = "cho" }))
      ticker(counts, "killer")()
    end)
    sim:run "3s"
    sim:kill "ann"
    sim:kill "bob"
    counts.both, counts.killer = 0, 0
    sim:run "2s"
    assert.same({ both = 2, killer = 2 }, counts)
  end)

  it("runs its program again after a restart, and replays without it", function()
    local sim, starts, addresses = new_sim { record = true }, {}, {}
    sim:start("ann", function(word)
      local store = assert(neap.open_store "app")
      store:put("starts", (store:get "starts" or "") .. word)
      assert(store:sync())
      local channel = neap.join("g", { stack = group.MINIMAL })
      starts[#starts + 1], addresses[channel.address] = channel.name .. store:get "starts", true
      channel:send "hello"
    end, "+")
    sim:join("g", { stack = group.MINIMAL, name = "bob" })
    sim:drift("bob", 1.1)
    for _, fault in ipairs { "resume", "kill", "wipe" } do
      sim:run "15s"
      assert(sim[fault](sim, "ann"))
      assert(sim:restart "ann")
    end
    sim:run "15s"
    assert.same({ "ann+", "ann++", "ann+++", "ann+" }, starts)
    assert.equal(4, #require("neap.base.keys").sorted(addresses))
    local player = replay.play(sim.world.recorder:contents())
    player.sim:close()
    assert.is_true(player.same)
  end)

  it("replays a pause and a crash in the middle of a message handler #slow", function()
    local sim, replies = new_sim { record = true }, 0
    local ann = sim:join("g", { stack = "lan", name = "ann", on = { message = function(msg)
      if msg.body == "reply" then replies = replies + 1 end
    end } })
    sim:start("bob", function()
      local bob = neap.join("g", { stack = "lan" })
      bob:on("message", function(msg)
        if msg.body == "reply" then return end
        neap.sleep "1s"
        bob:send "reply"
      end)
    end)
    local pairs_of_faults = { { "pause", "resume" }, { "kill", "restart" }, { "pause", "restart" } }
    for _, faults in ipairs(pairs_of_faults) do
      sim:run "5s"
      ann:send "request"
      sim:run "500ms"
      sim[faults[1]](sim, "bob")
      sim:run "1s"
      sim[faults[2]](sim, "bob")
    end
    sim:run "5s"
    assert.equal(1, replies)
    local player = replay.play(sim.world.recorder:contents())
    player.sim:close()
    assert.is_true(player.same)
  end)

  it("restarts in a scenario, whose failure shrinks to the wipe", function()
    local at, lost = scenario.at, nil
    local failure = scenario.try {
      "a member remembers that it has run", stack = "bare", members = { "ann" }, seeds = 1,
      report = false,
      program = function(channel)
        local store = neap.open_store "app"
        rawset(channel, "forgot", neap.now() > 1e9 and not store:get "ran")
        store:put("ran", "")
        store:sync()
      end,
      schedule = {
        at "1s" { "restart", "ann", { silent = true } }, at "2s" { "drift", "ann", 2 },
        at "3s" { "fail_disk", "ann" }, at "4s" { "wipe", "ann" }, at "5s" { "restart", "ann" },
      },
      never = function(members) return members.ann and rawget(members.ann, "forgot") end,
    }
    os.remove(failure.recording)
    for _, step in ipairs(failure.case.steps) do lost = (lost or "") .. step[1] .. " " end
    assert.equal("wipe restart ", lost)
  end)

  it("has a clock that can drift, for its layers and its coroutines", function()
    local sim, counts, fired = new_sim(), {}, nil
    neap.layer "drifting" {
      doc = "Notes when its timer fires.",
      open = function(self)
        self:after("10s", function() fired = { self:now(), sim:now() } end)
      end,
    }
    local stack = neap.stack(function(s) return s.stack "d" { "D.", s.drifting {}, s.udp {} } end)
    sim:join("g", { stack = stack, name = "ann" })
    sim:start("ann", ticker(counts, "ann"))
    sim:run "1500ms"
    sim:drift("ann", 2)
    sim:run "4750ms"
    assert.same({ 10e9, 5.75e9 }, fired)
    assert.equal(11, counts.ann)
  end)

  for _, rate in ipairs { 0.9, 1.1 } do
    it(("admits a member and detects its crash with a clock rate of %s"):format(rate), function()
      local sim = new_sim()
      sim:drift("ann", rate)
      local ann = sim:join("g", { stack = "secure", name = "ann" })
      sim:run "1000s"
      local bob = sim:join("g", { stack = "secure", name = "bob" })
      sim:run "10s"
      assert.equal(2, #ann:view().members)
      sim:kill(bob, { silent = true })
      sim:run "20s"
      assert.same({ 1, 0 }, { #ann:view().members, ann.fd_all.local_pauses })
    end)
  end
end)

describe("a simulated store #once", function()
  -- Moves one key in each of four batches, of which the first is synced before the others.
  local reported, found, failed
  local function move(self, n)
    self.store:remove_range()
    self.store:put("k" .. n, "")
    self.store:sync(function() reported = n end)
  end
  neap.layer "storing" {
    doc = "Writes batches.",
    open = function(self)
      self.store = self:open_store("log", { failed = function(_, text) failed = text end })
      found = ""
      for key in self.store:each() do found = found .. key end
      self:after("1s", function() move(self, 1) end)
      self:after("2s", function()
        for n = 2, 4 do move(self, n) end
        self.store:put("never", "synced")
      end)
    end,
  }
  local stack = neap.stack(function(s) return s.stack "s" { "S.", s.storing {}, s.udp {} } end)

  it("keeps the durable batches and a prefix of the others in a crash", function()
    local outcomes = {}
    for seed = 1, 30 do
      local sim = neap.sim { seed = seed, sync_time = "100ms" }
      sim:join("g", { stack = stack, name = "ann" })
      sim:run "2040ms"
      assert.equal(1, reported)
      sim:restart("ann", { silent = true })
      outcomes[found] = true
      sim:close()
    end
    assert.same({ k1 = true, k2 = true, k3 = true, k4 = true }, outcomes)
  end)

  for _, operation in ipairs { "write", "sync" } do
    it("reports no batch after a failed " .. operation, function()
      local sim = new_sim()
      sim:join("g", { stack = stack, name = "ann" })
      sim:run "1500ms"
      sim:fail_disk("ann", operation)
      sim:run "1s"
      assert.equal(1, reported)
      assert.matches("the store 'log' has failed: " .. operation, failed)
      sim:restart "ann"
      sim:run "3s"
      assert.equal(4, reported)
    end)
  end
end)
