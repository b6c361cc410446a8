-- What channel:leave does if the receivers do not confirm the earlier messages in time.

local PRIVATE = require "neap.runtime.private"
local group = require "support.group"
local neap = require "neap"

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
    sim:run "30s"
    return result
  end

  it("reports the members that have not confirmed", function()
    sim:pause "cho"
    sim:pause "dee"
    assert.same({ true, { missing = { "cho", "dee" } } }, send_and_leave(1))
    assert.same({ "leave: sent messages may be lost; not confirmed by cho, dee" }, warnings)
  end)

  it("gives up later on a member that is alive but takes nothing", function()
    m.cho[PRIVATE].pointer.rx_limit = 20000
    m.cho:on("message", function() neap.sleep "1h" end)
    m:send("bob", 1, 500):leave "bob":run "30s"
    assert.same({ missing = { "cho" } }, m.left.bob.code)
    assert.near(11e9, m.left.bob.time, 0.5e9)
  end)

  it("gives up on a silent member after gms.leave_timeout", function()
    sim:pause "cho"
    m:run "10ms":send("bob", 1, 1):leave "bob":run "30s"
    assert.near(1e9, m.left.bob.time, 0.1e9)
  end)

  it("reports the sends of a callback that flow control never let through", function()
    m.cho:on("message", nil)
    m.bob:on("message", function(msg)
      for _ = 1, msg.to and 60 or 0 do assert(m.bob:send(("x"):rep(200000), { to = "cho" })) end
    end)
    m.ann:send("go", { to = "bob" })
    sim:run "1s"
    local unsent = send_and_leave(0)[2].unsent
    assert.equal(("leave: %d queued messages were not sent"):format(unsent), warnings[#warnings])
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
    g:send("bob", 1, 1):leave "bob":run "3s"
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
