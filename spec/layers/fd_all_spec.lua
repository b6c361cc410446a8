-- Heartbeat failure detection: crashed members are suspected in time, and live members are not.

local membership = require "support.membership"
local neap = require "neap"

local function fd(group, name) return group.channels[name].stack.fd_all end

-- Returns the number of timer ticks so far. Each tick either sends or suppresses a heartbeat.
local function ticks(group, name)
  return fd(group, name).heartbeats_sent + fd(group, name).heartbeats_suppressed
end

describe("fd_all", function()
  it("suspects a member between timeout and timeout + interval after its last message", function()
    membership.each_seed(20, function(seed)
      local group = membership.group { seed = seed, latency = "1ms" }
      group:form { "ann", "bob" }:run(seed * 97 .. "ms")
      group:kill "bob"
      local since = group.sim:now()
      repeat group:run "1ms" until fd(group, "ann").suspected == 1
      local time = group.sim:now() - since
      -- The last heartbeat was sent up to one interval before the crash.
      assert.is_true(time >= 3e9 and time <= 5e9, ("%d ms"):format(time / 1e6))
      group:close()
    end)
  end)

  it("sends one heartbeat per interval, except when multicasting or alone", function()
    local group = membership.group { latency = "1ms" }
    group:form { "ann" }:run "10s"
    assert.equal(0, fd(group, "ann").heartbeats_sent)
    group:join("bob"):run "10s"
    assert.is_near(9, ticks(group, "ann"), 1)
    group:run "10s"
    assert.is_true(fd(group, "ann").heartbeats_received >= 10)
    assert.is_near(19, ticks(group, "ann"), 1)
    local before = fd(group, "ann").heartbeats_sent
    group.sim:spawn(function()
      for _ = 1, 50 do
        group.channels.ann:send "hello"
        require("neap").sleep "200ms"
      end
    end)
    group:run "10s"
    assert.is_true(fd(group, "ann").heartbeats_sent <= before + 1)
    assert.equal(0, fd(group, "bob").suspected)
    group:leave("bob"):run "1s"
    before = fd(group, "ann").heartbeats_sent
    group:run "10s"
    assert.equal(before, fd(group, "ann").heartbeats_sent)
    group:close()
  end)

  it("counts any message as a heartbeat", function()
    local group = membership.group { latency = "1ms" }
    group:form { "ann", "bob" }
    group.sim:drop { layer = "fd_all" }
    group.sim:spawn(function()
      for _ = 1, 20 do
        group.channels.bob:send("to you", { to = "ann" })
        require("neap").sleep "1s"
      end
    end)
    group:run "20s"
    assert.equal(0, fd(group, "ann").suspected)
    group:close()
  end)

  it("withdraws a suspicion when the suspect sends again (JGRP-1922)", function()
    local group = membership.group {
      latency = "1ms", with = { verify_suspect = { timeout = "5s" } },
    }
    group:form { "ann", "bob", "cho" }
    group.sim:pause "bob"
    repeat group:run "10ms" until fd(group, "ann").suspected == 1
    group.sim:resume "bob"
    group:run "10s"
    assert.equal(1, fd(group, "ann").unsuspected)
    assert.equal(0, fd(group, "ann").suspects)
    assert.equal("ann|2 {ann bob cho}", group:view "ann")
    group:close()
  end)

  it("restarts all timeouts after the local process was paused", function()
    membership.each_seed(10, function(seed)
      local group = membership.group { seed = seed, latency = "1ms" }
      group:form { "ann", "bob", "cho" }
      for _, name in ipairs { "ann", "bob", "cho" } do group.sim:pause(name) end
      group:run(seed * 1700 .. "ms")
      for _, name in ipairs { "cho", "ann", "bob" } do
        group.sim:resume(name)
        group:run "900ms"
      end
      group:run "10s":agree { "ann", "bob", "cho" }
      for _, name in ipairs { "ann", "bob", "cho" } do
        assert.equal(0, fd(group, name).suspected)
      end
      group:close()
    end)
  end)

  it("does not suspect non-members", function()
    local group = membership.group { latency = "1ms" }
    group:join("ann", { message = function() neap.sleep "1h" end }):run "3s"
    group:join("bob"):wait({ "ann", "bob" }, 1e9)
    -- ann's callback blocks on this message. The message references its sender, so ann's peer
    -- object for bob, with its fd_all state, survives his exclusion.
    group.channels.bob:send "x"
    group:run("10ms").sim:pause "bob"
    group:wait({ "ann" }, 10e9)
    group.sim:resume "bob"
    repeat group:run "1ms" until fd(group, "ann").non_members_seen > 0
    group:run "10s"
    assert.equal(0, fd(group, "ann").suspects)
    group:close()
  end)

  it("applies a new interval immediately and caps it at a quarter of the timeout", function()
    local group = membership.group { latency = "1ms" }
    group:form { "ann", "bob" }
    local before = ticks(group, "ann")
    fd(group, "ann").interval = "100ms"
    group:run "1050ms"
    assert.equal(before + 10, ticks(group, "ann"))
    fd(group, "ann").interval = "4s"
    fd(group, "ann").timeout = "8s"
    before = ticks(group:run "100ms", "ann") -- The tick that was already due is not postponed.
    group:run "8s"
    assert.equal(before + 4, ticks(group, "ann"))
    group:close()
  end)

  it("uses a background timer, so an idle simulation settles", function()
    local group = membership.group { latency = "1ms" }
    group:form { "ann", "bob", "cho" }
    group.sim:settle()
    local now = group.sim:now()
    group.sim:settle()
    assert.equal(now, group.sim:now())
    group:close()
  end)

  it("reports the age of each member's last message and the suspicion history", function()
    local group = membership.group { latency = "1ms" }
    group:form { "ann", "bob" }
    local bob = fd(group, "ann"):last_heard()[1]
    assert.same({ "bob", false, "number" }, { bob.member, bob.suspected, type(bob.age.ns) })
    group:kill("bob"):run "5s"
    assert.is_true(fd(group, "ann"):last_heard()[1].suspected)
    assert.equal("suspected", fd(group, "ann"):history():get("bob").action)
    group:close()
  end)

  it("suspects a silent majority together, one timeout later if a member is reachable", function()
    for dead, limit in pairs { [3] = 8e9, [4] = 4e9 } do
      membership.each_seed(20, function(seed)
        local names = { "ann", "bob", "cho", "dee", "eve" }
        local group = membership.group { seed = seed, latency = "1ms" }
        group:form(names):run(seed * 97 .. "ms")
        for n = 1, dead do
          assert(group.channels[names[n]]:send "last")
          group:run("2ms"):kill(names[n]):run "300ms"
        end
        -- The time at which the final message of the last killed member arrived.
        local since = group.sim:now() - 301e6
        repeat group:run "50ms" until fd(group, "eve").suspected > 0
        local time = group.sim:now() - since
        assert.equal(dead, fd(group, "eve").suspected)
        assert(time >= limit and time <= limit + 1.05e9, time)
        group:close()
      end)
    end
  end)
end)
