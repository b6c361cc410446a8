-- Graceful leaves, including concurrent leaves of the coordinator and its successors (JGRP-2293).

local membership = require "support.membership"

local EIGHT = { "ann", "bob", "cho", "dee", "eve", "fay", "gus", "hal" }

-- Makes `leavers` leave, all at once or `interval` apart. Asserts that the remaining members agree
-- on a view, that no leave timed out and that no member was excluded.
local function check_leave(options, leavers, interval)
  local group = membership.group { latency = "1ms", seed = options.seed, jitter = options.jitter }
  group:form(options.of or EIGHT)
  local is_leaver, remaining = {}, {}
  for _, name in ipairs(leavers) do
    group:leave(name)
    is_leaver[name] = true
    if interval then group:run(interval) end
  end
  for _, name in ipairs(options.of or EIGHT) do
    if not is_leaver[name] then remaining[#remaining + 1] = name end
  end
  group:wait(remaining, 3e9)
  group:run "1100ms"
  for _, name in ipairs(leavers) do
    assert.is_true(group.left[name] and group.left[name].ok, name .. " has not left")
    assert.is_true(group.left[name].time < 1e9, name .. " waited for leave_timeout")
    assert.is_false(group.channels[name]:is_open())
  end
  for _, name in ipairs(remaining) do
    assert.equal(0, group:gms(name).exclusions, "a leaver was excluded as if it had crashed")
  end
  group:close()
end

describe("gms leave", function()
  it("removes an ordinary member", function() check_leave({}, { "dee" }) end)
  it("removes the coordinator", function() check_leave({}, { "ann" }) end)
  it("works for the only member", function() check_leave({ of = { "ann" } }, { "ann" }) end)

  it("handles successive coordinators leaving in turn", function()
    check_leave({}, { "ann", "bob", "cho", "dee" }, "20ms")
    check_leave({}, { "ann", "bob", "cho", "dee" }, "1ms")
  end)

  it("handles successors that leave just before the coordinator", function()
    check_leave({}, { "bob", "ann" })
    check_leave({}, { "bob", "cho", "dee", "eve", "fay", "gus", "hal", "ann" })
  end)

  it("handles successors that leave just after the coordinator", function()
    check_leave({}, { "ann", "bob" })
    check_leave({ of = { "ann", "bob" } }, { "ann", "bob" })
    check_leave({}, { "ann", "bob", "cho", "dee", "eve", "fay", "gus", "hal" })
  end)

  it("completes promptly when all members leave at once", function()
    for _, count in ipairs { 2, 3, 5, 8 } do
      local all = { unpack(EIGHT, 1, count) }
      local group = membership.group { latency = "1ms" }
      group:form(all)
      for _, name in ipairs(all) do group:leave(name) end
      group:run "20ms"
      for _, name in ipairs(all) do
        assert.is_true(group.left[name] and group.left[name].time < 15e6, name .. " of " .. count)
      end
      group:close()
    end
  end)

  it("resends requests to the successor of a leaving coordinator", function()
    check_leave({}, { "eve", "fay", "ann", "gus", "hal" })
    check_leave({}, { "hal", "gus", "fay", "eve", "ann" })
  end)

  it("handles any subset of members leaving concurrently", function()
    membership.each_seed(60, function(seed)
      local leavers, mask = {}, seed * 37 % 255 + 1
      for i, name in ipairs(EIGHT) do
        if bit.band(mask, bit.lshift(1, i - 1)) ~= 0 then
          local at = seed % 2 == 0 and 1 or #leavers + 1
          table.insert(leavers, at, name)
        end
      end
      check_leave({ seed = seed, jitter = "3ms" }, leavers, seed % 3 == 0 and "1ms" or nil)
    end)
  end)

  it("completes after leave_timeout when the coordinator does not respond", function()
    local group = membership.group { latency = "1ms" }
    group:form { "ann", "bob", "cho" }
    group.sim:pause "ann"
    group:leave("bob"):run "1100ms"
    assert.is_true(group.left.bob.ok)
    assert.is_near(1e9, group.left.bob.time, 1e6)
    group.sim:resume "ann"
    group:wait({ "ann", "cho" }, 1e9) -- bob's leave request was in ann's receive buffer.
    group:close()
  end)

  it("completes within leave_timeout when the successor has crashed undetected", function()
    local group = membership.group { latency = "1ms" }
    group:form { "ann", "bob", "cho" }
    group:kill("bob"):leave("ann"):run "1100ms"
    assert.is_true(group.left.ann.ok)
    -- cho also received ann's leave request, but acts on it only after suspecting bob (4 to 5 s)
    -- and verifying the suspicion (1 to 2 s).
    assert.is_true(group:wait({ "cho" }, 8e9) > 2e9)
    assert.equal(1, group:gms("cho").exclusions)
    assert.equal(1, group:gms("cho").leaves)
    group:close()
  end)

  it("completes when the coordinator crashes before handling the request", function()
    local group = membership.group { latency = "1ms", with = { gms = { leave_timeout = "20s" } } }
    group:form { "ann", "bob", "cho" }
    group:leave "cho":kill "ann"
    group:wait({ "bob" }, 10e9)
    group:run "10ms"
    assert.is_true(group.left.cho.ok)
    assert.is_true(group.left.cho.time < 8e9)
    group:close()
  end)

  it("completes on the next view when the response is lost", function()
    local group = membership.group { latency = "1ms" }
    group:form { "ann", "bob", "cho" }
    local rule = group.sim:drop { layer = "gms", type = "leave_rsp" }
    group:leave("bob"):run "500ms"
    assert.equal(1, group.sim:hits(rule))
    assert.is_true(group.left.bob.ok)
    assert.is_true(group.left.bob.time < 10e6)
    group:close()
  end)

  it("is confirmed by the successor when the response is lost and the coordinator dies", function()
    local group = membership.group { latency = "1ms", with = { gms = { leave_timeout = "30s" } } }
    group:form { "ann", "bob", "cho" }
    -- The coordinator removes cho, but cho receives no leave response, view or exclusion notice.
    group.sim:drop { layer = "gms", type = "excluded" }
    group.sim:drop { layer = "gms", type = "leave_rsp", times = 1 }
    group.sim:drop { layer = "gms", type = "view", to = "cho" }
    group:leave "cho":wait({ "ann", "bob" }, 1e9)
    group:kill "ann":run "20s"
    assert.is_true(group.left.cho and group.left.cho.time < 10e9)
    group:close()
  end)

  it("is forwarded to the coordinator when sent to the wrong member", function()
    local group = membership.group { latency = "1ms" }
    group:form { "ann", "bob", "cho" }
    group:gms("cho"):suspect "ann" -- cho now regards bob as the acting coordinator.
    group:leave("cho"):run "20ms"
    assert.is_true(group.left.cho and group.left.cho.ok)
    group:agree { "ann", "bob" }
    assert.equal(1, group:gms("ann").leaves)
    group:close()
  end)

  it("waits for a join in progress when the coordinator leaves", function()
    for step = 0, 60 do
      local group = membership.group { latency = "1ms" }
      group:form { "ann", "bob", "cho" }
      -- Delay the view that admits dee on its way to bob. ann, the coordinator, must finish that
      -- view change before she leaves; otherwise her leave request would reach bob before the view.
      group.sim:delay { layer = "gms", type = "view", to = "bob", by = "20ms", times = 1 }
      group:join "dee":run(step .. "ms")
      local address = group.channels.dee.address
      group:leave "ann"
      group:wait({ "bob", "cho", "dee" }, 3e9)
      assert.equal(address, group.channels.dee.address, ("leave after %d ms"):format(step))
      group:run "700ms"
      assert.is_true(group.left.ann.time < 700e6)
      group:close()
    end
  end)

  it("removes a member that closes its channel while joining", function()
    -- Vary the time of the close around the JOIN_REQ (sent at 6 ms) and its response (at 8 ms).
    for after = 1, 19 do
      local group = membership.group { latency = "1ms" }
      group:form { "ann", "bob" }
      group:join("cho"):run(after * 500 .. "us")
      group.channels.cho:close()
      group:wait({ "ann", "bob" }, 10e9)
      group:close()
    end
  end)

  it("allows an immediate rejoin under the same name", function()
    local group = membership.group { latency = "1ms" }
    group:form { "ann", "bob" }
    for round = 1, 10 do
      group:leave(round % 2 == 0 and "ann" or "bob"):run "5ms"
      group:join(round % 2 == 0 and "ann" or "bob")
      group:wait({ "ann", "bob" }, 1e9)
    end
    group:close()
  end)
end)
