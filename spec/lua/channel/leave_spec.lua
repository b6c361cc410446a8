-- How channel:leave and channel:close treat messages that their receivers have not confirmed.

local PRIVATE = require "neap.runtime.private"
local group = require "support.group"
local neap = require "neap"
local raft = require "support.raft"

describe("channel:leave", function()
  local sim, m, warnings
  before_each(function()
    m, sim = group.together { names = { "ann", "bob", "cho", "dee" }, stack = "lan" }
    warnings = {}
    m.bob:on("warning", function(warning)
      if warning.text:find "^leave" then warnings[#warnings + 1] = warning.text end
    end)
  end)
  after_each(function() sim:close() end)

  local function send_and_leave(count, options)
    local result
    sim:spawn(function()
      for _ = 1, count do assert(m.bob:send("x", options)) end
      result = { m.bob:leave() }
    end)
    sim:run "1min"
    return result
  end

  it("fails, and names the members that are excluded without confirming", function()
    sim:pause "cho"
    sim:pause "dee"
    local result = send_and_leave(1)
    local text = "sent messages may be lost; not confirmed by cho, dee"
    assert.same({ nil, "no answer", { missing = { "cho", "dee" } } }, result)
    assert.same({ text, { "leave: " .. text } }, { tostring(result[3]), warnings })
    assert.same(result, { m.bob:leave() })
  end)

  it("gives up on a member that is alive but takes nothing", function()
    m.cho[PRIVATE].pointer.rx_limit = 20000
    m.cho:on("message", function() neap.sleep "1h" end)
    m:send("bob", 1, 500):leave "bob":run "30s"
    assert.same({ "timeout", { missing = { "cho" } } }, { m.left.bob.code, m.left.bob.detail })
    assert.near(25e9, m.left.bob.time, 0.5e9)
  end)

  it("gives up at its timeout", function()
    sim:pause "cho"
    m:send("bob", 1, 1)
    local ms, _, code, detail = m:timed(function() return m.bob:leave { timeout = "3s" } end)
    assert.same({ "timeout", { "cho" } }, { code, detail.missing })
    assert.near(3000, ms, 100)
  end)

  it("returns at its timeout if an earlier leave is still waiting", function()
    sim:pause "cho"
    m:send("bob", 1, 1):leave "bob":run "1ms"
    local ms, _, code = m:timed(function() return m.bob:leave { timeout = "2s" } end)
    assert.same({ 2000, "timeout" }, { ms, code })
  end)

  it("succeeds if it learns only after the view that a member had asked to leave", function()
    sim:partition({ "bob" }, { "ann", "cho", "dee" })
    m:send("bob", 1, 1):leave "cho":run "3s"
    sim:heal()
    m:run "40s":leave "bob":run "5s"
    assert.same({ true, true }, { m.left.cho.ok, m.left.bob.ok })
  end)

  it("waits only gms.leave_timeout for a silent member that lacks nothing", function()
    m:send("bob", 1, 1):run "1s"
    sim:pause "cho"
    m:leave "bob":run "30s"
    assert.is_true(m.left.bob.ok)
    assert.near(1e9, m.left.bob.time, 0.1e9)
  end)

  it("reports the sends of a callback that flow control never let through", function()
    m.cho:on("message", nil)
    m.bob:on("message", function(msg)
      for _ = 1, msg.to and 60 or 0 do assert(m.bob:send(("x"):rep(200000), { to = "cho" })) end
    end)
    m.ann:send("go", { to = "bob" })
    sim:run "3s"
    local _, code, detail = unpack(send_and_leave(0), 1, 3)
    assert.same({ "closed", { "cho" } }, { code, detail.missing })
    assert.equal(("leave: %d queued messages were not sent"):format(detail.unsent), warnings[1])
  end)

  it("reports nothing if all have confirmed", function()
    assert.same({ true }, send_and_leave(1))
    assert.same({}, warnings)
  end)

  for _, to in ipairs { false, "cho" } do
    it(("waits while a slow receiver takes its %s"):format(to and "unicasts" or "multicasts"),
      function()
        local count = 0
        m.cho[PRIVATE].pointer.rx_limit = 20000
        m.cho:on("message", function()
          neap.sleep "10ms"
          count = count + 1
        end)
        assert.same({ true }, send_and_leave(500, { to = to or nil }))
        assert.equal(500, count)
      end)
  end
end)

for _, stack in ipairs { "lan", "tcp", "total", "jgroups_udp" } do
  describe("channel:leave on " .. stack .. (stack == "lan" and "" or " #slow"), function()
    local g
    before_each(function()
      g = group.new { stack = stack, with = { fd_all = { timeout = "8s" } } }
    end)
    after_each(function() g:close() end)

    local function isolate_cho() g.sim:partition({ "ann", "bob" }, { "cho" }) end

    for _, to in ipairs { false, "cho" } do
      local kind = to and "unicasts" or "multicasts"
      local function send() for n = 1, 3 do assert(g.bob:send(n, { to = to or nil })) end end

      it("outlasts an outage for " .. kind, function()
        isolate_cho()
        send()
        g:leave "bob":run "6s".sim:heal()
        g:run "20s"
        assert.same({ true, "1 2 3" }, { g.left.bob.ok, g:received "cho" })
      end)

      it("succeeds after an earlier exclusion with unconfirmed " .. kind, function()
        isolate_cho()
        send()
        g:run "1min":leave "bob":run "5s"
        assert.is_true(g.left.bob.ok)
      end)

      it("fails after an exclusion during the leave with unconfirmed " .. kind, function()
        isolate_cho()
        send()
        g:run "3s":leave "bob":run "1min"
        assert.same({ "no answer", { "cho" } }, { g.left.bob.code, g.left.bob.detail.missing })
      end)

      it("succeeds if a member has crashed after confirming " .. kind, function()
        send()
        g:run "1s":kill "cho":run "1min":leave "bob":run "5s"
        assert.is_true(g.left.bob.ok)
      end)

      it("succeeds if a member leaves without confirming " .. kind, function()
        g.sim:cut { from = "bob", to = "cho" }
        g.sim:cut { from = "cho", to = "bob" } -- Only the coordinator can tell bob why.
        send()
        g:leave "bob":leave "cho":run "20s"
        assert.is_true(g.left.bob.ok)
      end)
    end

    it("does not report a call to a member that has crashed", function()
      g:kill "cho"
      local options = { timeout = "1s" }
      assert.is_nil((g:call(function() return g.bob:call("cho", "any", nil, options) end)))
      g:run "1min":leave "bob":run "5s"
      assert.is_true(g.left.bob.ok)
    end)
  end)
end

describe("an exclusion with unconfirmed messages", function()
  it("is reported once by flush_sent, and not by a later leave", function()
    local g = group.new { stack = "lan" }
    g:kill "cho":send("bob", 1, 1):run "1min"
    assert.same({ "cho" }, select(2, g:call(function() return g.bob:flush_sent() end)).left)
    assert.same({}, select(2, g:call(function() return g.bob:flush_sent() end)).left)
    assert.is_true(g:leave "bob":run "5s".left.bob.ok)
  end)

  it("is reported once if it also drops the sends that a callback has queued", function()
    local g = group.new { stack = "lan" }
    g.bob:on("message", function()
      for _ = 1, 30 do assert(g.bob:send(("x"):rep(200000), { to = "cho" })) end
    end)
    g:kill "cho".ann:send("go", { to = "bob" })
    g:run "1min"
    assert.same({ "cho" }, select(2, g:call(function() return g.bob:flush_sent() end)).left)
    assert.is_true(g:leave "bob":run "5s".left.bob.ok)
  end)

  for _, to in ipairs { "cho", false } do
    it(("is reported if a handler sends to %s during its flush #slow"):format(to or "all"),
      function()
      local g = group.new { stack = "vsync" }
      g.bob:on("message", function()
        g:kill "cho"
        repeat neap.sleep "1ms" until g.bob.flush:status().waiting_for[1]
        assert(g.bob:send("x", { to = to or nil }))
        g.bob:on("message", function() end)
      end)
      g.sim:set { from = "ann", to = "bob", latency = "100ms" }
      g.ann:send("go", { to = "bob" })
      g:run "20s"
      assert.same({ "cho" }, select(2, g:call(function() return g.bob:flush_sent() end)).left)
    end)
  end

  it("fails no leave after a merge has brought the member back", function()
    local g = group.new { stack = "lan" }
    g.sim:partition({ "ann", "bob" }, { "cho" })
    g:send("bob", 1, 1):run "30s".sim:heal()
    g:run "1min":leave "bob":run "5s"
    assert.same({ "", true }, { g:received "cho", g.left.bob.ok })
  end)
end)

describe("members that all leave with full windows, and take no messages, #slow", function()
  it("confirm them to each other", function()
    local names = {}
    for index = 1, 12 do names[index] = "m" .. index end
    local g = group.new { names = names, stack = "lan", checking = false }
    for _, name in ipairs(names) do g[name]:on("message", nil) end
    for _ = 1, 100 do
      for _, name in ipairs(names) do repeat until not g[name]:send(("x"):rep(10000)) end
      g:run "5ms"
    end
    for _, name in ipairs(names) do g:leave(name) end
    g:run "5s"
    for _, name in ipairs(names) do assert.is_true(g.left[name].ok) end
  end)
end)

describe("channel:leave with a user's reliable layer and no rsvp", function()
  local function new_group()
    local acked = dofile "examples/layers/acked/acked.lua"
    return group.new { stack = neap.stack(function(s)
      return s.stack "acked" { "Test.", s.gms {}, s.stable {}, acked {}, s.nakack {},
        s.verify_suspect {}, s.fd_all {}, s.ping {}, s.udp {} }
    end) }
  end

  it("waits while that layer holds a copy of a message", function()
    local g = new_group()
    g.sim:partition({ "ann", "bob" }, { "cho" })
    assert(g.bob:send("x", { to = "cho" }))
    g:leave "bob":run "4s".sim:heal()
    assert.same({ true, "x" }, { g:run "5s".left.bob.ok, g:received "cho" })
  end)

  for _, case in ipairs { { delay = "1s" }, { delay = "0s", code = "no answer" } } do
    it("judges an exclusion by those copies: " .. case.delay, function()
      local g = new_group()
      assert(g.bob:send("x", { to = "cho" }))
      if not case.code then g:run(case.delay) end
      g:kill "cho":leave "bob":run "1min"
      assert.equal(case.code, g.left.bob.code)
    end)
  end
end)

describe("channel:leave on raft", function()
  -- Returns the results of bob's leave, and the entries that ann has applied.
  local function leave_in_outage(length)
    local c, result = raft.new {}, nil
    c:write("ann", "x=0")
    c.sim:partition({ "ann", "cho" }, { "bob" })
    c.sim:spawn(function()
      assert(c.bob:send "x=1")
      result = { c.bob:leave() }
    end)
    c.sim:run(length)
    c.sim:heal()
    c.sim:run "30s"
    return result, c.states.ann.values
  end

  it("waits until the entries are committed", function()
    assert.same({ { true }, { x = "1" } }, { leave_in_outage "15s" })
  end)

  it("fails without a majority", function()
    local result, values = leave_in_outage "1min"
    assert.same({ "timeout", { x = "0" } }, { result[2], values })
    assert.equal("sent messages may be lost; not confirmed by a majority", tostring(result[3]))
  end)
end)

describe("channel:close", function()
  for _, case in ipairs { { "lan", 2000 }, { "total", 2000 }, { "tcp", 300 } } do
    it("transmits what it has accepted on " .. case[1], function()
      local g, count = group.new { stack = case[1], mtu = "1472B" }, case[2]
      for _ = 1, count do assert(g.bob:send(("x"):rep(100))) end
      assert.same({ true, { missing = { "ann", "cho" } } }, { g.bob:close() })
      g:run "1min"
      assert.same({ count, count }, { #g.bodies.ann, #g.bodies.cho })
    end)
  end

  it("transmits on a stack without views, where nothing is confirmed", function()
    local sim, bodies = neap.sim {}, {}
    local on = { message = function(msg) table.insert(bodies, msg.body) end }
    sim:join("g", { stack = "bare", name = "ann", on = on })
    local bob = sim:join("g", { stack = "bare", name = "bob" })
    assert(bob:send "x")
    assert.same({ true }, { bob:close() })
    sim:run "1s"
    assert.same({ "x" }, bodies)
  end)

  it("transmits unicasts that wait for the congestion window", function()
    local g = group.new { stack = "lan", mtu = "1472B", latency = "50ms" }
    local accepted = 0
    while g.bob:send(("x"):rep(1000), { to = "cho" }) do accepted = accepted + 1 end
    g:run "1ms"
    assert.same({ true, { missing = { "cho" } } }, { g.bob:close() })
    assert.equal(accepted, #g:run "1min".bodies.cho)
  end)

  it("reports nothing once all have confirmed", function()
    local g = group.new { stack = "lan" }
    assert.same({ true }, { g:send("bob", 1, 3):run "1s".bob:close() })
  end)
end)

describe("channel:leave, right after sending,", function()
  for _, path in ipairs { { "300ms", 0 }, { "150ms", 0.05 }, { "50ms", 0.2 } } do
    for _, to in ipairs { false, "bob" } do
      it(("waits for the last flight of a %s at %s and a loss of %g #slow"):format(
        to and "unicast" or "multicast", unpack(path)), function()
        group.each_seed(4, function(seed)
          local g = group.new { seed = seed, stack = "lan", names = { "ann", "bob" }, mtu = "1472B",
            capacity = "1.25MB", queue = "64kB", loss = path[2] }
          local result
          g.sim:set { latency = path[1] }
          g.sim:spawn(function()
            assert(g.ann:send(("x"):rep(2e6), { to = to or nil }))
            result = { g.ann:leave() }
          end)
          g:run_until(function() return result end, "1s", 120)
          assert.same({ { true }, 1 }, { result, #g.bodies.bob })
        end)
      end)
    end
  end

  it("waits for the data in TCP's buffers on a long path", function()
    local g = group.new { stack = "tcp", mtu = "1472B", capacity = "125kB", queue = "125kB" }
    g.sim:set { latency = "300ms" }
    g:run "1min"
    for _ = 1, 300 do assert(g.bob:send(("x"):rep(1000))) end
    g:leave "bob":run "30s"
    assert.same({ true, nil, 300 }, { g.left.bob.ok, g.left.bob.code, #g.bodies.cho })
    g:close()
  end)

  it("waits for a member that is heard through a loss of 0.5", function()
    group.each_seed(20, function(seed)
      local g = group.new { seed = seed, loss = 0.5 }
      g.sim:set { latency = "100ms" }
      g:send("bob", 1, 1):leave "bob":run "30s"
      assert.same({ true, nil, "1", "1" },
        { g.left.bob.ok, g.left.bob.code, g:received "ann", g:received "cho" })
    end)
  end)

  for _, stack in ipairs { "lan", "vsync" } do
    it("serves the other members if a host has just died, on " .. stack, function()
      group.each_seed(4, function(seed)
        local g = group.new { seed = seed, stack = stack, mtu = "1472B", capacity = "12.5MB" }
        g:run(seed * 170 .. "ms").sim:kill("cho", { silent = true })
        g.sim:spawn(function()
          for _ = 1, 300 do assert(g.ann:send(("x"):rep(1000))) end
          g.ann:leave()
        end)
        assert.equal(300, #g:run("30s").bodies.bob)
      end)
    end)
  end
end)

describe("channel:leave while members join", function()
  it("serves a joiner that the leaver does not know yet", function()
    local g = group.new {}
    g.sim:delay { from = "ann", to = "bob", layer = "gms", type = "view", by = "300ms" }
    g:join "dee":run_until(function() return g.dee:view() end, "1ms")
    local rule = g.sim:drop { from = "bob", to = "dee" }
    g:send("bob", 1, 3):leave "bob":run "400ms"
    g.sim:clear(rule)
    g:run "10s"
    assert.same({ "1 2 3", "1 2 3" }, { g:received "cho", g:received "dee" })
    assert.same({ true }, { g.left.bob.ok, g.left.bob.code })
    g:close()
  end)

  it("counts the ack of a coordinator whose view never arrives", function()
    local g = group.new { names = { "ann", "bob" } }
    g.sim:drop { from = "ann", to = "bob", layer = "gms" }
    g:join "cho":run_until(function() return g.cho:view() end, "1ms")
    g:send("bob", 1, 1):leave "bob":run "30s"
    assert.same({ true }, { g.left.bob.ok, g.left.bob.code })
    g:close()
  end)

  for _, has_dead_receiver in ipairs { false, true } do
    it("waits a second round trip, but no third" .. (has_dead_receiver and ", after a crash" or "")
      .. " #slow", function()
        local g = group.new { names = { "ann", "bob", "cho", "dee" }, checking = false }
        g.sim:set { from = "cho", to = "bob", latency = "600ms" }
        g.bob:send "x"
        g.bob:send("y", { to = "dee" })
        g:run "2s"
        if has_dead_receiver then g.sim:kill "dee" end
        g:leave "bob"
        for index = 1, 10 do g:run "300ms":join("joiner" .. index) end
        assert.near(1.3e9, g.left.bob.time, 0.2e9)
      end)
  end
end)

describe("channel:leave on a slow, lossy link that others fill #slow", function()
  for _, case in ipairs { { loss = 0.1 }, { loss = 0.3 }, { loss = 0.1, to = "bob" } } do
    it(("waits for all %s at a loss of %g"):format(case.to and "unicasts" or "multicasts",
      case.loss), function()
      group.each_seed(4, function(seed)
        local g = group.new { seed = seed, stack = "lan", names = { "ann", "bob", "cho", "dee" },
          mtu = "1472B", checking = false, message = function() end }
        g.sim:set { capacity = "125kB", queue = "125kB", loss = case.loss, bottleneck = 1 }
        local received, result = 0, nil
        g.bob:on("message", function(msg) received = received + (msg.from == "ann" and 1 or 0) end)
        for _, name in ipairs(g.names) do
          g.sim:spawn(function()
            for _ = 1, 1900 do assert(g[name]:send(("x"):rep(1000), { to = case.to })) end
          end)
        end
        g:run "3s".sim:spawn(function() result = { g.ann:leave() } end)
        g:run_until(function() return result end, "1s", 400)
        assert.equal(1900, received)
        g:close()
      end)
    end)
  end
end)

describe("channel:flush_sent with a timeout far below the round trip #slow", function()
  it("does not flood the members with requests for acks", function()
    local g = group.new { stack = "lan", latency = "50ms", mtu = "1472B", checking = false }
    g.ann:send(("x"):rep(300000))
    g:run "250ms":kill "cho"
    local before, code = g.ann.nakack.announcements_sent, nil
    g.ann.rsvp.timeout = "20us"
    g.sim:spawn(function() code = select(2, g.ann:flush_sent()) end)
    g:run "3s"
    assert.equal("timeout", code)
    assert(g.ann.nakack.announcements_sent - before < 200, g.ann.nakack.announcements_sent - before)
    g:close()
  end)
end)
