-- The Lua simulation API. Network tests use the bare stack, so that no layer repairs the faults.

local fails = require("support.expect").fails
local group = require "support.group"
local neap = require "neap"

local function lossy_run(seed)
  local m, sim = group.together { names = { "ann", "bob", "cho" }, seed = seed, loss = 0.1,
    jitter = "3ms" }
  sim:spawn(function()
    for i = 1, 50 do
      m.ann:send(i)
      neap.sleep "2ms"
    end
  end)
  sim:run "5s"
  return sim:hash(), table.concat(m.bodies.bob, " ")
end

describe("a simulation", function()
  it("leaves math.random to a program that loads Neap as a library", function()
    math.randomseed(99)
    local expected = math.random()
    math.randomseed(99)
    neap.sim {}:close()
    assert.equal(expected, math.random())
  end)

  it("has a ladder lane for a member that neap.join creates", function()
    local sim = neap.sim { log = 100 }
    sim:spawn(function() neap.join("g", { stack = "lan", name = "ann" }) end)
    sim:run "3s"
    assert.matches("^ +ms  ann\n", sim:ladder())
  end)

  it("gives the same run for the same seed and a different run for another seed", function()
    local hash, received = lossy_run(7)
    local hash_again, received_again = lossy_run(7)
    assert.equal(hash, hash_again)
    assert.equal(received, received_again)
    assert.truthy(hash:match "^%x+$")
    assert.is_true(lossy_run(8) ~= hash)
  end)

  it("advances virtual time by the given duration", function()
    local sim = neap.sim { seed = 1 }
    assert.equal(0, sim:now())
    sim:run "2s"
    assert.equal(2e9, sim:now())
    fails("duration 2 needs a unit", sim.run, sim, 2)
  end)

  it("settles when only background work is left", function()
    local m, sim = group.together()
    m.ann:send "x"
    local before = sim:now()
    assert.is_true(sim:settle())
    assert.same({ "x" }, m.bodies.bob)
    assert.is_true(sim:now() - before < 60e9)
  end)

  it("settles only when sleeping coroutines have woken", function()
    local sim = neap.sim { seed = 1 }
    local woke
    sim:spawn(function()
      neap.sleep "10min"
      woke = neap.now()
    end)
    sim:settle()
    assert.equal(600e9, woke)
  end)

  it("raises an error if it does not settle within a virtual hour", function()
    local sim = neap.sim { seed = 3 }
    sim:spawn(function()
      while true do neap.sleep "1min" end
    end)
    fails("not settled after a virtual hour (seed 3)", sim.settle, sim)
    assert.equal(3600e9, sim:now())
  end)

  it("propagates a coroutine's error with its traceback", function()
    local sim = neap.sim { seed = 1 }
    local function deep() error "deep down" end
    sim:spawn(function()
      neap.sleep "1ms"
      deep()
    end)
    local ok, problem = pcall(sim.run, sim, "1s")
    assert.is_false(ok)
    assert.truthy(problem:find("deep down", 1, true))
    assert.truthy(problem:find("in function 'deep'", 1, true), problem)
  end)

  it("wakes sleeping coroutines in order of their deadlines", function()
    local sim = neap.sim { seed = 1 }
    local log = {}
    local function sleeper(name, time)
      sim:spawn(function()
        neap.sleep(time)
        log[#log + 1] = name
      end)
    end
    sleeper("c", "3ms")
    sleeper("a", "1ms")
    sleeper("b1", "2ms")
    sleeper("b2", "2ms")
    sim:run "3ms"
    assert.equal("a b1 b2 c", table.concat(log, " "))
  end)

  it("provides neap.now, neap.spawn and neap.stop to its coroutines", function()
    local sim = neap.sim { seed = 1 }
    local at = {}
    sim:spawn(function()
      neap.sleep "5ms"
      at[1] = neap.now()
      neap.spawn(function() at[2] = neap.now() end)
      neap.sleep "5ms"
      neap.stop()
    end)
    sim:run "1s"
    assert.same({ 5e6, 5e6 }, at)
    assert.equal(10e6, sim:now())
    sim:run "1ms"
    assert.equal(11e6, sim:now())
  end)

  it("cannot be run from one of its own coroutines", function()
    local sim = neap.sim { seed = 1 }
    sim:spawn(function() sim:run "1s" end)
    fails("run: cannot be called from a coroutine or callback of the same", sim.run, sim, "1s")
  end)

  it("can be run from a coroutine of another simulation", function()
    local outer, inner = neap.sim { seed = 1 }, neap.sim { seed = 2 }
    local now
    outer:spawn(function()
      inner:spawn(function() neap.sleep "1s" end)
      inner:run "2s"
      now = neap.now()
    end)
    outer:run "1ms"
    assert.equal(0, now)
    assert.equal(2e9, inner:now())
  end)

  it("rejects invalid options and settings", function()
    fails("sim: unknown setting 'lost' (did you mean 'loss'?)", neap.sim, { lost = 1 })
    fails("loss", neap.sim, { loss = 2 })
    fails("capacity is in bytes per second", neap.sim, { capacity = "2Mb" })
    fails("option 'seed' must be a non-negative integer", neap.sim, { seed = "x" })
    for _, log in ipairs { -1, 1.5, 1e300, 0 / 0, "10", true } do
      fails("option 'log' must be an integer from 0 to", neap.sim, { log = log })
    end
    local sim = neap.sim { seed = 1 }
    fails("latency", sim.set, sim, { latency = 5 })
    fails("'from' and 'to' must be given together", sim.set, sim, { from = "ann", loss = 1 })
  end)

  it("prints its seed and time", function()
    local sim = neap.sim { seed = 9 }
    sim:run "2s"
    assert.equal("sim seed 9 at 2s", tostring(sim))
  end)
end)

describe("the simulated network", function()
  local sim, m
  before_each(function() m, sim = group.bare { names = { "ann", "bob", "cho" } } end)

  local function send(body)
    m.ann:send(body)
    sim:settle()
  end

  it("applies loss to one link or to all links", function()
    sim:run "1ms"
    sim:set { from = "ann", to = "bob", loss = 1 }
    send "x"
    assert.same({}, m.bodies.bob)
    assert.same({ "x" }, m.bodies.cho)
    sim:set { loss = 1 }
    send "y"
    assert.same({ "x" }, m.bodies.cho)
  end)

  it("delays packets by the latency", function()
    sim:run "1ms"
    sim:set { latency = "50ms" }
    local at
    m.bob:on("message", function() at = neap.now() end)
    send "x"
    assert.equal(51e6, at)
  end)

  it("does not mistake an invalid rule id for the one that it would be truncated to", function()
    local id = sim:drop({ from = "ann" })
    for _, other in ipairs { id + 0.5, id + 2 ^ 32, id - 2 ^ 32, 0 / 0, math.huge } do
      assert.is_false(sim:clear(other))
      fails("hits: unknown rule id", sim.hits, sim, other)
    end
    assert.is_true(sim:clear(id))
  end)

  it("drops messages that match a rule, up to `times`, and counts the hits", function()
    sim:run "1ms"
    local id = sim:drop { from = "ann", to = "bob", body = "x", times = 1 }
    send "x"
    send "x"
    send "y"
    assert.same({ "x", "y" }, m.bodies.bob)
    assert.same({ "x", "x", "y" }, m.bodies.cho)
    assert.equal(1, sim:hits(id))
    local all = sim:drop { from = "ann" }
    send "z"
    assert.equal(2, #m.bodies.bob)
    assert.is_true(sim:clear(all))
    assert.is_false(sim:clear(all))
    assert.is_true(sim:hits(all) > 0)
    send "z"
    assert.equal(3, #m.bodies.bob)
    fails("hits: unknown rule id 99", sim.hits, sim, 99)
    fails("hits: expected a rule id from drop, delay or duplicate", sim.hits, sim, "x")
    fails("clear: expected a rule id from drop, delay or duplicate", sim.clear, sim)
  end)

  it("delays and duplicates messages that match a rule", function()
    sim:run "1ms"
    sim:delay { to = "bob", by = "1s", times = 1 }
    sim:duplicate { to = "cho", times = 1 }
    m.ann:send "x"
    sim:run "500ms"
    assert.same({}, m.bodies.bob)
    assert.same({ "x", "x" }, m.bodies.cho)
    sim:run "1s"
    assert.same({ "x" }, m.bodies.bob)
  end)

  it("matches rules against header fields", function()
    local g, grouped = group.together { names = { "ann", "bob", "cho" } }
    local id = grouped:drop {
      from = "ann", to = "bob", layer = "nakack", type = "msg", body = "x", times = 1,
    }
    g.ann:send "x"
    grouped:run "5s"
    assert.equal(1, grouped:hits(id))
    assert.same({ "x" }, g.bodies.bob)
  end)

  it("rejects an invalid rule", function()
    fails("drop", sim.drop, sim, { frm = "ann" })
    fails("drop: options must be a table, got 'ann'", sim.drop, sim, "ann")
  end)

  it("warns when a rule, cut or partition names an unknown member", function()
    local function warning(ok, text)
      assert.is_truthy(ok)
      return text
    end
    assert.is_nil(warning(sim:drop { from = "ann", to = "bob", times = 1 }))
    local text = warning(sim:drop { from = "anne", times = 1 })
    assert.equal(
      "member 'anne' has not joined yet (did you mean 'ann'?); this applies once it joins", text)
    assert.matches("'zoe' has not joined", warning(sim:set { from = "ann", to = "zoe", loss = 1 }))
    assert.matches("'zoe' has not joined yet; this", warning(sim:delay { to = "zoe", by = "1ms" }))
    assert.matches("'zoe' has not joined yet", warning(sim:cut { from = "ann", to = "zoe" }))
    assert.is_nil(warning(sim:cut { from = m.ann, to = "bob" }))
    local both = warning(sim:partition({ "ann", "bop" }, { "bob", "chox" }))
    assert.matches("'bop' has not joined yet %(did you mean 'bob'%?%).*\nmember 'chox'", both)
    assert.is_nil(warning(sim:partition({ "ann" }, { "bob" })))
    sim:heal()
  end)

  it("can be partitioned, healed and cut", function()
    sim:run "1ms"
    sim:partition({ "ann" }, { "bob", "cho" })
    send "x"
    assert.same({}, m.bodies.bob)
    sim:heal()
    send "y"
    assert.same({ "y" }, m.bodies.bob)
    sim:cut { from = "ann", to = "bob" }
    send "z"
    assert.same({ "y" }, m.bodies.bob)
    assert.same({ "y", "z" }, m.bodies.cho)
    fails("cut: options 'from' and 'to' are required", sim.cut, sim, { from = "ann" })
  end)

  it("counts sent, arrived and lost packets", function()
    sim:run "1ms"
    send "x"
    local counts = sim:counts()
    assert.is_true(counts.sent > 0 and counts.arrived > 0)
    assert.equal("table", type(counts.lost))
  end)

  it("logs packets if `log` is set", function()
    local d, logged = group.bare { log = 100 }
    logged:run "1ms"
    d.ann:send "hello"
    logged:settle()
    local packets = logged:log()
    assert.is_true(#packets > 0)
    assert.equal("ann", packets[1].from)
    assert.is_true(#packets[1].bytes > 0)
  end)
end)

describe("simulated members", function()
  it("are paused, resumed and killed by name", function()
    local m, sim = group.together { names = { "ann", "bob", "cho" } }
    assert.is_true(sim:pause "bob")
    m.ann:send "x"
    sim:run "1s"
    assert.same({}, m.bodies.bob)
    assert.is_true(sim:resume "bob")
    sim:run "1s"
    assert.same({ "x" }, m.bodies.bob)
    assert.is_true(sim:kill "bob")
    assert.is_false(m.bob:is_open())
    sim:run "40s"
    assert.equal(2, #m.ann:view().members)
    fails("pause: unknown member 'zoe'", sim.pause, sim, "zoe")
  end)

  it("install an injected view", function()
    local m, sim = group.together { names = { "ann", "bob", "cho" } }
    assert.is_true(sim:inject_view("bob", { "bob" }))
    sim:run "1ms"
    assert.same({ "bob" }, m.bob:view().members)
    fails("inject_view: the members must be a list, got nil", sim.inject_view, sim, "bob")
  end)

  it("are closed with the simulation", function()
    local m, sim = group.together()
    sim:close()
    sim:close()
    assert.is_false(m.ann:is_open())
    assert.same({ nil, "closed", "the channel is closed" }, { m.ann:send "x" })
    assert.is_true(m.ann:close())
    fails("ann is closed", function() return m.ann.nakack.buffered end)
    assert.same({}, m.ann.stack:layers())
    assert.equal("number", type(sim:now()))
    fails("the world is closed", sim.run, sim, "1s")
    fails("cannot use a simulation or event loop after it is closed", sim.hash, sim)
  end)

  it("cannot close the simulation from a callback #slow", function()
    local m, sim = group.together()
    local problem
    m.bob:on("message", function() problem = select(2, pcall(sim.close, sim)) end)
    m.ann:send "x"
    sim:run "1s"
    assert.truthy(problem:find("the world is still running", 1, true))
    assert.is_true(m.bob:is_open())
  end)
end)

describe("sim:inject_view", function()
  it("uses the whole member list or fails #once", function()
    local sim, names = neap.sim {}, { "ann" }
    local ann = sim:join("group", { stack = "lan", name = "ann" })
    sim:run "5s"
    for index = 2, 120 do
      names[index] = "m" .. index
      sim:join("other", { stack = "bare", name = names[index] })
    end
    assert.matches("too many members", (select(3, sim:inject_view("ann", names))))
    fails("must be a string", sim.inject_view, sim, "ann", { "ann", {} })
    assert.is_true(sim:inject_view("ann", { unpack(names, 1, 40) }))
    sim:run "3s"
    assert.equal(40, #ann:view().members)
    sim:close()
  end)
end)
