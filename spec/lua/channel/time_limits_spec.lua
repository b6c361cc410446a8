-- A `timeout` is a deadline from the call, 0 means no limit, and every failure explains itself.

local group = require "support.group"
local neap = require "neap"
local quantity = require "neap.base.quantity"
local remote = require "neap.debug.remote"
local replicas = require "support.replicas"

local BLOCK = ("x"):rep(50000)
local CHANGE = { stable = { interval = "7s" } }
local SLOW_LINK = { capacity = "125kB" } -- 1 Mbit/s

local function nothing() end

local function assert_failure(ok, code, detail)
  assert.is_nil(ok)
  assert.matches("^[^%s:]+ %S", "" .. detail)
  assert.error_matches(function() neap.assert(ok, code, detail) end, code .. ": " .. detail,
    1, true)
end

local function wait(handle, ...)
  if handle then return handle:wait() end
  return nil, ...
end

local function all(timeout) return { all = true, timeout = timeout } end

-- Each is called with a neap.EventualMap and a time limit.
local GROUP_CALLS = {
  multicast = function(m, t) return m.channel:send("", { rsvp = true, timeout = t }) end,
  unicast = function(m, t) return m.channel:send("", { to = "cho", rsvp = true, timeout = t }) end,
  handle = function(m, t)
    return wait(m:remove("k", { rsvp = true, wait = false, timeout = t }))
  end,
  put = function(m, t) return m:put("k", "v", { rsvp = "reception", timeout = t }) end,
  set = function(m, t) return m.channel.stack:set(CHANGE, all(t)) end,
  switch = function(m, t)
    return m.channel.stack:set({ nakack = { retransmission = "ack" } }, all(t))
  end,
  wait = function(m, t)
    return m.channel.stack:set(CHANGE, { all = true, wait = false, timeout = 0 }):wait(t)
  end,
  apply = function(m, t) return m.channel.stack:apply("vsync", all(t)) end,
  diff = function(m, t) return m.channel.stack:diff("vsync", all(t)) end,
  insert = function(m, t)
    return m.channel.stack:insert("drop", { above = "udp", all = true, timeout = t })
  end,
}

-- Each is called with a neap.Replica and a time limit.
local RAFT_CALLS = {
  submit = function(r, t) return r:submit(1, { timeout = t }) end,
  read = function(r, t) return r:read(os.time, { timeout = t }) end,
  barrier = function(r, t) return r.channel:read_barrier { timeout = t } end,
  put = function(r, t) return r:linearizable_map "m":put("k", 1, { timeout = t }) end,
  cas = function(r, t) return r:linearizable_map "m":cas("new", nil, 1, { timeout = t }) end,
  keys = function(r, t) return r:linearizable_map "m":keys { timeout = t } end,
  acquire = function(r, t) return r:lock "l":acquire { timeout = t } end,
}

local function new_maps()
  local g = group.empty {}
  for _, name in ipairs { "ann", "bob", "cho" } do
    g[name] = g:call(function()
      return neap.assert(neap.eventual_map("g", { stack = "vsync", name = name,
        on = { warning = nothing },
        with = { fd_all = { timeout = "5min" }, flush = { timeout = "5min" } } }))
    end)
  end
  return g
end

local function queue_8mb(g, map)
  g.sim:set(SLOW_LINK)
  for _ = 1, 160 do g.sim:spawn(function() map:put("big", BLOCK) end) end
end

local OBSTACLES = {
  ["behind 8 MB at 1 Mbit/s #slow"] = queue_8mb,
  ["with a paused member"] = function(g) g.sim:pause "cho" end,
  ["with a full send gate #slow"] = function(g, map)
    g.sim:pause "cho"
    repeat until not map:put("big", BLOCK, { block = false })
    repeat until not map.channel:send(BLOCK, { to = "cho", block = false })
  end,
  ["during a flush #slow"] = function(g, map)
    g.sim:pause "cho"
    g.sim:spawn(function() map.channel:flush_group() end)
  end,
}

-- Starts all calls together. Returns a table that gets the results of each when it returns.
local function start(g, calls, subject, timeout)
  local results = {}
  for _, name in ipairs(require("neap.base.keys").sorted(calls)) do
    g.sim:spawn(function() results[name] = { calls[name](subject, timeout) } end)
  end
  return results
end

local function check_deadlines(g, calls, subject)
  g.sim:run "100ms"
  local results, failures = start(g, calls, subject, "1s"), 0
  g.sim:run "899ms"
  for name, result in pairs(results) do assert(result[2] ~= "timeout", name .. " gave up early") end
  g.sim:run "102ms"
  for name in pairs(calls) do
    if not assert(results[name], name .. " has missed its deadline")[1] then
      assert_failure(unpack(results[name], 1, 3))
      failures = failures + 1
    end
  end
  assert.is_true(failures >= 4)
  g.sim:close()
end

local function check_unlimited(g, calls, subject, zero, paused)
  for _, name in ipairs(paused) do g.sim:pause(name) end
  local results = start(g, calls, subject, zero)
  g.sim:run "20s"
  assert.same({}, results)
  for _, name in ipairs(paused) do g.sim:resume(name) end
  g.sim:run "20s"
  for name in pairs(calls) do -- The view that `insert` installs may interrupt other changes.
    assert(results[name][1] or results[name][2] == "reset", name)
  end
  g.sim:close()
end

describe("a timeout is a deadline", function()
  for _, name in ipairs { "ann", "bob" } do
    for title, obstruct in pairs(OBSTACLES) do
      it(("at %s %s #slow"):format(name, title), function()
        local g = new_maps()
        obstruct(g, g[name])
        check_deadlines(g, GROUP_CALLS, g[name])
      end)
    end

    it(("at the replica %s behind 8 MB at 1 Mbit/s #slow"):format(name), function()
      local g = replicas.new {}
      queue_8mb(g, g[name]:linearizable_map "m")
      check_deadlines(g, RAFT_CALLS, g[name])
    end)

    it(("at the replica %s without a majority #slow"):format(name), function()
      local g = replicas.new {}
      replicas.isolate(g, name)
      check_deadlines(g, RAFT_CALLS, g[name])
    end)
  end

  it("for all phases of a change together #slow", function()
    for _, call in ipairs { "set", "switch", "apply", "insert" } do
      for _, latency in ipairs { "200ms", "400ms" } do
        local g = new_maps()
        assert(g.cho.channel.stack:set(CHANGE))
        g.sim:set { latency = latency }
        assert(g:timed(function() return GROUP_CALLS[call](g.ann, "1s") end) <= 1000, call)
        g.sim:close()
      end
    end
  end)

  it("for a change whose coordinator is silent, which leaves the outcome unknown", function()
    local g = new_maps()
    g.sim:pause "ann"
    local detail = { missing = { "ann" }, committed = false, unknown = true }
    assert.same({ 1000, nil, "timeout", detail },
      { g:timed(function() return GROUP_CALLS.set(g.bob, "1s") end) })
    g.sim:close()
  end)
end)

describe("a time limit", function()
  it("of 0 is no limit for a group #slow", function()
    local g = new_maps()
    check_unlimited(g, GROUP_CALLS, g.bob, "0s", { "cho" })
  end)

  it("of 0 is no limit for a replica #slow", function()
    local g = replicas.new {}
    check_unlimited(g, RAFT_CALLS, g.bob, 0, { "ann", "cho" })
  end)

  it("of 0 is no limit for run_until, a trace and inspection", function()
    local g = group.new {}
    local trace, goal = g.sim:trace { time = 0, print = nothing }, g.sim:now() + 11e9
    assert(g.sim:run_until(function() return g.sim:now() > goal end, 0))
    assert.is_falsy(trace.ended)
    assert(g:call(function() return remote.member(g.ann, "bob", { timeout = 0 }).nakack.sent end))
    g:close()
  end)

  it("of 0 is no limit for the shutdown #real", function()
    neap.run(function() neap.on_shutdown(function() neap.sleep "5ms" end) end,
      { shutdown_timeout = 0 })
  end)

  it("never rounds to no limit", function()
    for _, tiny in ipairs { "0.1ns", neap.duration(1e-9), quantity.time_left(5, 5) } do
      assert.equal(1, quantity.limit(tiny))
    end
  end)

  it("raises an error if it is invalid or in the wrong place", function()
    for calls, g in pairs { [GROUP_CALLS] = new_maps(), [RAFT_CALLS] = replicas.new {} } do
      g:call(function()
        for name, call in pairs(calls) do
          for _, bad in ipairs { -1, "-1s", 0 / 0, { timeout = "1s" } } do
            assert(not pcall(call, g.ann, bad), name)
          end
        end
        assert.error_matches(function() g.ann.channel:read_barrier "1s" end, "must be a table")
        assert.error_matches(function() g.ann.channel:send("", { timeout = "1s" }) end, "rsvp")
        assert.error_matches(function() neap.join("g", { timeout = "1s" }) end, "unknown option")
      end)
      g.sim:close()
    end
  end)
end)

it("a call that a closing channel ends fails with a detail", function()
  for calls, g in pairs { [GROUP_CALLS] = new_maps(), [RAFT_CALLS] = replicas.new {} } do
    g.sim:partition({ "ann" }, { "bob", "cho" })
    local results = start(g, calls, g.ann)
    g.sim:run "10ms"
    g.ann.channel:close()
    g.sim:run "10ms"
    for name in pairs(calls) do assert_failure(unpack(results[name], 1, 3)) end
    g.sim:close()
  end
end)
