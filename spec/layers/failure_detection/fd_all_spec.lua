-- Heartbeat failure detection: crashed members are suspected in time, and live members are not.

local group = require "support.group"
local neap = require "neap"

local function fd(g, name) return g[name].stack.fd_all end

-- Returns the number of timer ticks so far. Each tick either sends or suppresses a heartbeat.
local function ticks(g, name)
  return fd(g, name).heartbeats_sent + fd(g, name).heartbeats_suppressed
end

describe("fd_all", function()
  it("suspects a member between timeout and timeout + interval after its last message #slow",
    function()
    group.each_seed(20, function(seed)
      local g = group.empty { seed = seed }
      g:form { "ann", "bob" }:run(seed * 97 .. "ms")
      g:kill "bob"
      local since = g.sim:now()
      repeat g:run "1ms" until fd(g, "ann").suspected == 1
      local time = g.sim:now() - since
      -- The last heartbeat was sent up to one interval before the crash.
      assert.is_true(time >= 3e9 and time <= 5e9, ("%d ms"):format(time / 1e6))
    end)
  end)

  it("sends one heartbeat per interval, except when multicasting or alone", function()
    local g = group.empty()
    g:form { "ann" }:run "10s"
    assert.equal(0, fd(g, "ann").heartbeats_sent)
    g:join("bob"):run "10s"
    assert.is_near(9, ticks(g, "ann"), 1)
    g:run "10s"
    assert.is_true(fd(g, "ann").heartbeats_received >= 10)
    assert.is_near(19, ticks(g, "ann"), 1)
    local before = fd(g, "ann").heartbeats_sent
    g.sim:spawn(function()
      for _ = 1, 50 do
        g.ann:send "hello"
        require("neap").sleep "200ms"
      end
    end)
    g:run "10s"
    assert.is_true(fd(g, "ann").heartbeats_sent <= before + 1)
    assert.equal(0, fd(g, "bob").suspected)
    g:leave("bob"):run "1s"
    before = fd(g, "ann").heartbeats_sent
    g:run "10s"
    assert.equal(before, fd(g, "ann").heartbeats_sent)
    g:close()
  end)

  it("counts any message as a heartbeat", function()
    local g = group.empty():form { "ann", "bob" }
    g.sim:drop { layer = "fd_all" }
    g.sim:spawn(function()
      for _ = 1, 20 do
        g.bob:send("to you", { to = "ann" })
        g.bob:send "to all"
        g.ann:send "to all"
        require("neap").sleep "1s"
      end
    end)
    g:run "20s"
    assert.equal(0, fd(g, "ann").suspected)
    g:agree({ "ann", "bob" }):close()
  end)

  it("withdraws a suspicion when the suspect sends again (JGRP-1922)", function()
    local g = group.empty {
      latency = "1ms", with = { verify_suspect = { timeout = "5s" } },
    }
    g:form { "ann", "bob", "cho" }
    g.sim:pause "bob"
    repeat g:run "10ms" until fd(g, "ann").suspected == 1
    g.sim:resume "bob"
    g:run "10s"
    assert.equal(1, fd(g, "ann").unsuspected)
    assert.equal(0, fd(g, "ann").suspects)
    assert.equal("ann|2 {ann bob cho}", g:view "ann")
    g:close()
  end)

  it("delays a suspicion by little more than a pause of the local process", function()
    for _, seconds in ipairs { 2.5, 5, 12 } do
      local g = group.empty { with = { fd_all = { timeout = "8s" } } }:form { "ann", "bob" }
      local since = g:kill("bob").sim:now()
      g:run("6s").sim:pause "ann"
      g:run(seconds .. "s").sim:resume "ann"
      repeat g:run "10ms" until fd(g, "ann").suspected == 1
      local unpaused = (g.sim:now() - since) / 1e9 - seconds
      assert(unpaused >= 7 and unpaused <= 10, unpaused)
      g:close()
    end
  end)

  it("suspects no member for the time in which the local process was paused", function()
    group.each_seed(10, function(seed)
      local g = group.empty { seed = seed }:form { "ann", "bob", "cho" }
      for _, name in ipairs { "ann", "bob", "cho" } do g.sim:pause(name) end
      g:run(seed * 1700 .. "ms")
      for _, name in ipairs { "cho", "ann", "bob" } do
        g.sim:resume(name)
        g:run "900ms"
      end
      g:run "10s":agree { "ann", "bob", "cho" }
      for _, name in ipairs { "ann", "bob", "cho" } do
        assert.equal(0, fd(g, name).suspected)
      end
    end)
  end)

  it("does not suspect non-members", function()
    local g = group.empty()
    g:join("ann", { message = function() neap.sleep "1h" end }):run "3s"
    g:join("bob"):wait({ "ann", "bob" }, 1e9)
    -- ann's callback blocks on this message. The message references its sender, so ann's peer
    -- object for bob, with its fd_all state, survives his exclusion.
    g.bob:send "x"
    g:run("10ms").sim:pause "bob"
    g:wait({ "ann" }, 10e9)
    g.sim:resume "bob"
    repeat g:run "1ms" until fd(g, "ann").non_members_seen > 0
    g:run "10s"
    assert.equal(0, fd(g, "ann").suspects)
    g:close()
  end)

  it("applies a new interval immediately and caps it at a quarter of the timeout", function()
    local g = group.empty():form { "ann", "bob" }
    local before = ticks(g, "ann")
    fd(g, "ann").interval = "100ms"
    g:run "1050ms"
    assert.equal(before + 10, ticks(g, "ann"))
    fd(g, "ann").interval = "4s"
    fd(g, "ann").timeout = "8s"
    before = ticks(g:run "100ms", "ann") -- The tick that was already due is not postponed.
    g:run "8s"
    assert.equal(before + 4, ticks(g, "ann"))
    g:close()
  end)

  it("uses a background timer, so an idle simulation settles", function()
    local g = group.empty():form { "ann", "bob", "cho" }
    g.sim:settle()
    local now = g.sim:now()
    g.sim:settle()
    assert.equal(now, g.sim:now())
    g:close()
  end)

  it("reports the age of each member's last message and the suspicion history", function()
    local g = group.empty():form { "ann", "bob" }
    local bob = fd(g, "ann"):last_heard()[1]
    assert.same({ "bob", false, "number" }, { bob.member, bob.suspected, type(bob.age.ns) })
    g:kill("bob"):run "5s"
    assert.is_true(fd(g, "ann"):last_heard()[1].suspected)
    assert.equal("suspected", fd(g, "ann"):history():get("bob").action)
    g:close()
  end)

  it("suspects a silent majority together, later if a reachable member disagrees", function()
    for _, case in ipairs { { 3, 8e9, unconfirmed = true }, { 3, 4e9 }, { 4, 4e9 } } do
      local dead, limit = unpack(case)
      group.each_seed(20, function(seed)
        local names = { "ann", "bob", "cho", "dee", "eve" }
        local g = group.empty { seed = seed }
        g:form(names):run(seed * 97 .. "ms")
        if case.unconfirmed then g.sim:drop { layer = "fd_all", type = "report" } end
        for n = 1, dead do
          assert(g[names[n]]:send "last")
          g:run("2ms"):kill(names[n]):run "300ms"
        end
        -- The time at which the final message of the last killed member arrived.
        local since = g.sim:now() - 301e6
        repeat g:run "50ms" until fd(g, "eve").suspected > 0
        local time = g.sim:now() - since
        assert.equal(dead, fd(g, "eve").suspected)
        assert(time >= limit and time <= limit + 1.05e9, time)
      end)
    end
  end)
end)
