-- The simulator's virtual clock, sim:settle and the run hash.

local neap = require "neap"

local function pair(options)
  local sim = neap.sim(options)
  local ann = sim:join("wire", { stack = "spec/support/fixtures/basic.lua", name = "ann" })
  local bob = sim:join("wire", { stack = "spec/support/fixtures/basic.lua", name = "bob" })
  sim:run "3s"
  return sim, ann, bob
end

describe("virtual time", function()
  it("advances by exactly the requested duration", function()
    local sim = neap.sim { seed = 1 }
    assert.equal(0, sim:now())
    sim:run "90s"
    assert.equal(90e9, sim:now())
    sim:run "1ns"
    assert.equal(90e9 + 1, sim:now())
  end)

  it("wakes a sleeping coroutine at the exact time", function()
    local sim = neap.sim { seed = 1 }
    local woke
    sim:spawn(function()
      neap.sleep "1500us"
      woke = neap.now()
    end)
    sim:run "1s"
    assert.equal(1500000, woke)
  end)
end)

describe("sim:settle", function()
  it("returns when only background traffic such as heartbeats remains", function()
    local sim, ann, bob = pair { seed = 2, loss = 0.2 }
    local received = 0
    bob:on("message", function() received = received + 1 end)
    sim:spawn(function()
      for n = 1, 50 do ann:send(tostring(n)) end
    end)
    local start = sim:now()
    sim:settle()
    assert.equal(50, received)
    assert(sim:now() - start < 60e9)
    local heartbeats = bob.fd_all.heartbeats_received
    sim:run "10s"
    assert(bob.fd_all.heartbeats_received > heartbeats)
  end)

  it("waits for packets in flight", function()
    local sim = neap.sim { seed = 2, latency = "500ms" }
    local received
    local ann = sim:join("wire", { stack = "bare", name = "ann" })
    sim:join("wire", { stack = "bare", name = "bob", on = {
      message = function(m) received = m.body end,
    } })
    sim:run "1ms"
    ann:send "on its way"
    sim:settle()
    assert.equal("on its way", received)
  end)

  it("waits for sleeping coroutines #slow", function()
    local sim = pair { seed = 2 }
    local woke = false
    sim:spawn(function()
      neap.sleep "20min"
      woke = true
    end)
    sim:settle()
    assert.is_true(woke)
  end)

  it("ignores the pending work of a paused member", function()
    local sim, ann = pair { seed = 2 }
    sim:spawn(function() ann:send "unheard" end)
    sim:run "1us"
    sim:pause "ann"
    sim:settle()
    assert(sim:now() < 10e9)
  end)

  it("names the responsible layer when it times out #slow", function()
    local sim = pair { seed = 2 }
    sim:spawn(function()
      while true do neap.sleep "1s" end
    end)
    local stuck = neap.layer "stuck" {
      doc = "Restarts a foreground timer forever.",
      open = function(self)
        local function restart(layer) layer:after("100ms", restart) end
        self:after("100ms", restart)
      end,
    }
    assert(stuck)
    sim:join("wire", { stack = "spec/support/fixtures/stuck.lua", name = "eve" })
    local ok, text = pcall(sim.settle, sim)
    assert.is_false(ok)
    assert.matches("not settled after a virtual hour (seed 2)", text, 1, true)
    assert.matches("eve: a timer of stuck is due in", text, 1, true)
  end)
end)

describe("the run hash", function()
  local function run(luajit, seed)
    local pipe =
      assert(io.popen(luajit .. " spec/support/fixtures/print_hash.lua " .. seed .. " 2>&1"))
    local text = pipe:read "*a"
    pipe:close()
    assert.matches("^%x%x%x%x%x%x%x%x%x%x%x%x%x%x%x%x\n$", text)
    return text
  end

  it("is the same across processes with the JIT on, off and eager #slow", function()
    for seed = 1, 3 do
      local hash = run("luajit", seed)
      assert.equal(hash, run("luajit -joff", seed))
      assert.equal(hash, run("luajit -Ohotloop=2", seed))
    end
  end)

  it("differs between seeds #slow", function()
    assert.are_not.equal(run("luajit", 1), run("luajit", 2))
  end)

  it("is the same whether packets are logged or not (JGRP-2619) #slow", function()
    for seed = 1, 20 do
      local function hash(log)
        local sim = pair { seed = seed, loss = 0.1, log = log }
        sim:run "1s"
        return sim:hash()
      end
      assert.equal(hash(nil), hash(1000))
    end
  end)

  it("is the same whether or not batches bypass inactive layers #slow", function()
    for seed = 1, 20 do
      local function outcome(direct, jitter)
        local sim = pair { seed = seed, loss = 0.1, jitter = jitter, direct = direct, log = 1000 }
        local packets = {}
        sim:run "1s"
        for i, packet in ipairs(sim:log()) do packets[i] = packet.sent .. packet.bytes end
        return sim:hash(), packets
      end
      assert.equal((outcome(nil, "10us")), (outcome(true, "10us")))
      -- Without jitter, a timer can fire just as a packet arrives. Layers may then start their
      -- timers in another order, which changes the hash but no packet.
      assert.same(select(2, outcome(nil)), (select(2, outcome(true))))
    end
  end)

  it("changes with every kind of injected fault", function()
    local function hash(fault)
      local sim = pair { seed = 3 }
      if fault then fault(sim) end
      sim:run "1s"
      return sim:hash()
    end
    local baseline = hash(nil)
    assert.equal(baseline, hash(nil))
    for _, fault in ipairs {
      function(sim) sim:set { latency = "2ms" } end,
      function(sim) sim:partition({ "ann" }, { "bob" }) end,
      function(sim) sim:cut { from = "ann", to = "bob" } end,
      function(sim) sim:pause "bob" end,
      function(sim) sim:kill "bob" end,
      function(sim) sim:drop { to = "bob" } end,
      function(sim) sim:inject_view("bob", { "bob" }) end,
    } do
      assert.are_not.equal(baseline, hash(fault))
    end
  end)
end)
