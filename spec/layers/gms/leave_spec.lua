-- Graceful leaves, including concurrent leaves of the coordinator and its successors (JGRP-2293).

local group = require "support.group"

local EIGHT = { "ann", "bob", "cho", "dee", "eve", "fay", "gus", "hal" }

-- Makes `leavers` leave, all at once or `interval` apart. Asserts that the remaining members agree
-- on a view, that no leave timed out and that no member was excluded.
local function check_leave(options, leavers, interval)
  local g = group.empty { seed = options.seed, jitter = options.jitter }
  g:form(options.of or EIGHT)
  local is_leaver, remaining = {}, {}
  for _, name in ipairs(leavers) do
    g:leave(name)
    is_leaver[name] = true
    if interval then g:run(interval) end
  end
  for _, name in ipairs(options.of or EIGHT) do
    if not is_leaver[name] then remaining[#remaining + 1] = name end
  end
  g:wait(remaining, 3e9)
  g:run "1100ms"
  for _, name in ipairs(leavers) do
    assert.is_true(g.left[name] and g.left[name].ok, name .. " has not left")
    assert.is_true(g.left[name].time < 1e9, name .. " waited for leave_timeout")
    assert.is_false(g[name]:is_open())
  end
  for _, name in ipairs(remaining) do
    assert.equal(0, g:gms(name).exclusions, "a leaver was excluded as if it had crashed")
  end
  g:close()
end

describe("gms leave", function()
  it("removes an ordinary member #slow", function() check_leave({}, { "dee" }) end)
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
      local g = group.empty():form(all)
      for _, name in ipairs(all) do g:leave(name) end
      g:run "20ms"
      for _, name in ipairs(all) do
        assert.is_true(g.left[name] and g.left[name].time < 15e6, name .. " of " .. count)
      end
      g:close()
    end
  end)

  it("resends requests to the successor of a leaving coordinator", function()
    check_leave({}, { "eve", "fay", "ann", "gus", "hal" })
    check_leave({}, { "hal", "gus", "fay", "eve", "ann" })
  end)

  it("handles any subset of members leaving concurrently", function()
    group.each_seed(60, function(seed)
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
    local g = group.empty():form { "ann", "bob", "cho" }
    g.sim:pause "ann"
    g:leave("bob"):run "1100ms"
    assert.is_true(g.left.bob.ok)
    assert.is_near(1e9, g.left.bob.time, 1e6)
    g.sim:resume "ann"
    g:wait({ "ann", "cho" }, 1e9) -- bob's leave request was in ann's receive buffer.
    g:close()
  end)

  it("completes within leave_timeout when the successor has crashed undetected", function()
    local g = group.empty():form { "ann", "bob", "cho" }
    g:kill("bob"):leave("ann"):run "1100ms"
    assert.is_true(g.left.ann.ok)
    -- cho also received ann's leave request, but acts on it only after suspecting bob (4 to 5 s)
    -- and verifying the suspicion (1 to 2 s).
    assert.is_true(g:wait({ "cho" }, 8e9) > 2e9)
    assert.equal(1, g:gms("cho").exclusions)
    assert.equal(1, g:gms("cho").leaves)
    g:close()
  end)

  it("completes when the coordinator crashes before handling the request", function()
    local g = group.empty { with = { gms = { leave_timeout = "20s" } } }
    g:form { "ann", "bob", "cho" }
    g:leave "cho":kill "ann"
    g:wait({ "bob" }, 10e9)
    g:run "10ms"
    assert.is_true(g.left.cho.ok)
    assert.is_true(g.left.cho.time < 8e9)
    g:close()
  end)

  it("turns to the next successor at once although a view ack is still missing", function()
    local g = group.empty():form { "ann", "bob", "cho" }
    g.sim:drop { layer = "gms", type = "view_ack", from = "dee" }
    g:join("dee"):wait({ "ann", "bob", "cho", "dee" }, 1e9)
    g:kill("bob"):leave("ann"):run "600ms"
    for _, name in ipairs { "ann", "cho", "dee" } do g:gms(name):suspect "bob" end
    assert.is_true(g:wait({ "cho", "dee" }, 3e9) < 100e6)
    g:close()
  end)

  it("completes on the next view when the response is lost", function()
    local g = group.empty():form { "ann", "bob", "cho" }
    local rule = g.sim:drop { layer = "gms", type = "leave_rsp" }
    g:leave("bob"):run "500ms"
    assert.equal(1, g.sim:hits(rule))
    assert.is_true(g.left.bob.ok)
    assert.is_true(g.left.bob.time < 10e6)
    g:close()
  end)

  it("is confirmed by the successor when the response is lost and the coordinator dies", function()
    local g = group.empty { with = { gms = { leave_timeout = "30s" } } }
    g:form { "ann", "bob", "cho" }
    -- The coordinator removes cho, but cho receives no leave response, view or exclusion notice.
    g.sim:drop { layer = "gms", type = "excluded" }
    g.sim:drop { layer = "gms", type = "leave_rsp", times = 1 }
    g.sim:drop { layer = "gms", type = "view", to = "cho" }
    g:leave "cho":wait({ "ann", "bob" }, 1e9)
    g:kill "ann":run "20s"
    assert.is_true(g.left.cho and g.left.cho.time < 10e9)
    g:close()
  end)

  it("is forwarded to the coordinator when sent to the wrong member", function()
    local g = group.empty():form { "ann", "bob", "cho" }
    g:gms("cho"):suspect "ann" -- cho now regards bob as the acting coordinator.
    g:leave("cho"):run "20ms"
    assert.is_true(g.left.cho and g.left.cho.ok)
    g:agree { "ann", "bob" }
    assert.equal(1, g:gms("ann").leaves)
    g:close()
  end)

  it("waits for a join in progress when the coordinator leaves #slow", function()
    for step = 0, 60 do
      local g = group.empty():form { "ann", "bob", "cho" }
      -- Delay the view that admits dee on its way to bob. ann, the coordinator, must finish that
      -- view change before she leaves; otherwise her leave request would reach bob before the view.
      g.sim:delay { layer = "gms", type = "view", to = "bob", by = "20ms", times = 1 }
      g:join "dee":run(step .. "ms")
      local address, is_admitted = g.dee.address, g:gms("ann").joins == 3
      g:leave "ann"
      g:wait({ "bob", "cho", "dee" }, 3e9)
      assert.is_true(is_admitted or step < 10)
      if is_admitted then assert.equal(address, g.dee.address, ("after %d ms"):format(step)) end
      g:run "700ms"
      assert.is_true(g.left.ann.time < 700e6)
      g:close()
    end
  end)

  it("removes a member that closes its channel while joining #slow", function()
    -- Vary the time of the close around the JOIN_REQ (sent at 6 ms) and its response (at 8 ms).
    for after = 1, 19 do
      local g = group.empty():form { "ann", "bob" }
      g:join("cho"):run(after * 500 .. "us")
      g.cho:close()
      g:wait({ "ann", "bob" }, 10e9)
      g:close()
    end
  end)

  it("allows an immediate rejoin under the same name", function()
    local g = group.empty():form { "ann", "bob" }
    for round = 1, 10 do
      g:leave(round % 2 == 0 and "ann" or "bob"):run "5ms"
      g:join(round % 2 == 0 and "ann" or "bob")
      g:wait({ "ann", "bob" }, 1e9)
    end
    g:close()
  end)
end)

describe("members that leave together over TCP on a long path #slow", function()
  it("are not excluded as crashed while their requests pass from successor to successor", function()
    local names = {}
    for index = 1, 20 do names[index] = "m" .. index end
    group.each_seed(10, function(seed)
      local g = group.empty { seed = seed, stack = "tcp", latency = "300ms", checking = false,
        with = { tcpping = { initial_hosts = "m1" } } }:form { "m1" }
      for index = 2, #names do g:join(names[index]) end
      g:wait(names, 30e9)
      g:run("3s").sim:set { loss = 0.05, tcp_window = "1MB" }
      local members = g.m1:view().members
      for rank = 1, 16 do g:leave(members[rank]) end
      g:wait({ unpack(members, 17) }, 6e9)
    end)
  end)
end)
