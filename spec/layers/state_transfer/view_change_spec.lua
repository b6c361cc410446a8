-- The membership changes during a slow state transfer (JGRP-1742, JGRP-1751).
--
-- bob and cho multicast counter increments while dee fetches the state from ann. Meanwhile eve
-- joins and cho crashes. Views and stability rounds must not wait for the transfer, ann's barrier
-- may close only briefly, and every increment must count exactly once in the end.

local counters = require "support.counters"
local neap = require "neap"

local ALL = { "ann", "bob", "dee", "eve" }

-- Returns the group, the result of get_state, the view installation times in ms (keyed by member
-- and view id), the longest barrier closure in ms, and whether bob purged during the transfer.
local function run_scenario(seed, mode, write_delay)
  local c = counters.new { seed = seed, names = { "ann", "bob", "cho", "dee" }, filler = 200000,
    write_delay = write_delay,
    with = { state_transfer = { mode = mode, window_bytes = "10kB" },
      stable = { interval = "200ms" },
      nakack = { retransmission = seed % 4 < 2 and "nak" or "ack" },
      fd_all = { timeout = "600ms", interval = "100ms" }, verify_suspect = { timeout = "200ms" } } }
  c.sim:set { capacity = "100kB" }
  local closed, since, purged = 0, nil, nil
  c:start_sender("bob", 250, "10ms")
  c:start_sender("cho", 250, "10ms")
  c.sim:spawn(function() -- Measure the longest time for which ann's barrier stays closed.
    while c.busy > 0 do
      neap.sleep "5ms"
      local now = c.sim:now()
      since = c.members.ann.barrier.closed and (since or now) or nil
      if since then closed = math.max(closed, (now - since) / 1e6) end
    end
  end)
  c.sim:run "500ms"
  local result = c:get("dee", { from = "ann", timeout = "60s" })
  c.sim:run "200ms"
  local seen = {}
  for _, name in ipairs { "ann", "bob", "dee" } do
    c.members[name]:on("view", function(view) seen[name .. " " .. view.id] = c.sim:now() / 1e6 end)
  end
  local low = tonumber(c.members.bob.nakack.highest_purged)
  c:join "eve"
  c.sim:run "300ms"
  c.sim:kill("cho", { silent = true })
  while not result.at and c.sim:now() < 120e9 do
    c.sim:run "100ms"
    if c.members.dee.state_transfer.fetching then
      purged = tonumber(c.members.bob.nakack.highest_purged) > low or purged
    end
  end
  return c, result, seen, closed, purged
end

local function check(seed, mode, write_delay)
  local c, result, seen, closed, purged = run_scenario(seed, mode, write_delay)
  assert(result.ok, tostring(result.code) .. tostring(result.detail))
  local view = c.members.bob:view()
  assert.equal("ann bob dee eve", table.concat(view.members, " "))
  for _, name in ipairs { "ann", "dee" } do
    local lag = seen[name .. " " .. view.id] - seen["bob " .. view.id]
    assert(lag < 2000 and seen[name .. " " .. view.id] < result.at,
      ("%s installed view %s %d ms after bob"):format(name, view.id, lag))
  end
  assert(closed < 100, ("the barrier was closed for %d ms"):format(closed))
  assert(purged, "nothing became stable during the transfer")
  c:get("eve", { timeout = "30s" })
  c:quiesce "3s"
  -- Survivors may differ on cho's last messages, so ignore its counter.
  for _, state in pairs(c.states) do state.cho = nil end
  c:check(ALL)
  return c
end

describe("a state transfer during view changes", function()
  it("marks nothing as replayed if the state is read without yielding, mode applied", function()
    counters.each_seed(20, function(seed) assert.equal(0, check(seed, "applied").replayed) end)
  end)

  for _, mode in ipairs { "applied", "barrier" } do
    it("marks nothing as replayed if the provider yields, mode " .. mode .. " #slow",
      function()
        counters.each_seed(20, function(seed) assert(check(seed, mode, "20ms").replayed == 0) end)
      end)
  end
end)

-- With virtual synchrony, survivors agree on cho's messages too. In mode flush, the applications of
-- ann and dee get later views only after the transfer, so the time is taken at their flush layers.
local function check_synchronous(seed, stack, mode, write_delay)
  local c = counters.new { seed = seed, names = { "ann", "bob", "cho", "dee" }, filler = 200000,
    stack = ("spec/support/fixtures/checked_%s.lua"):format(stack), write_delay = write_delay,
    with = { state_transfer = { mode = mode, window_bytes = "10kB" },
      nakack = { retransmission = seed % 4 < 2 and "nak" or "ack" },
      fd_all = { timeout = "600ms", interval = "100ms" }, verify_suspect = { timeout = "200ms" } } }
  c.sim:set { capacity = "100kB" }
  c:start_sender("bob", 500, "5ms")
  c:start_sender("cho", 500, "5ms")
  c.sim:run "500ms"
  local result = c:get("dee", { from = "ann", timeout = "60s" })
  c.sim:run "200ms"
  c:join "eve"
  c.sim:run "300ms"
  c.sim:kill("cho", { silent = true })
  assert(c.sim:run_until(function()
    return table.concat(c.members.bob:view().members, " ") == "ann bob dee eve"
  end, "10s"))
  c.sim:run "500ms"
  for _, name in ipairs { "ann", "dee" } do
    assert.equal(c.members.bob:view().id, c.members[name].stack.flush:status().installed)
  end
  assert.is_nil(result.at, "the transfer ended before the view change")
  assert(c.sim:run_until(function() return result.at end, "60s") and result.ok, result.detail)
  c:get("eve", { timeout = "30s" })
  c:quiesce "10s"
  c:check(ALL)
  assert.equal(500, c.states.dee.bob.n)
  c.restarts = c.members.dee.state_transfer.restarts
  c.sim:close()
  return c
end

describe("a state transfer during view changes with virtual synchrony #slow", function()
  for _, stack in ipairs { "vsync", "total" } do
    it("is exact and never restarts in mode flush, on " .. stack, function()
      counters.each_seed(20, function(seed)
        local c = check_synchronous(seed, stack, "flush", seed % 3 > 0 and "20ms" or nil)
        assert.same({ 0, 0 }, { c.replayed, c.restarts })
      end)
    end)
  end

  it("marks nothing as replayed if the state is read without yielding, mode applied", function()
    counters.each_seed(20, function(seed)
      assert.equal(0, check_synchronous(seed, "vsync", "applied").replayed)
    end)
  end)

  for _, mode in ipairs { "applied", "barrier" } do
    it("restarts after the flush if the provider yields, mode " .. mode, function()
      counters.each_seed(20, function(seed)
        assert(check_synchronous(seed, "vsync", mode, "20ms").restarts > 0)
      end)
    end)
  end
end)
