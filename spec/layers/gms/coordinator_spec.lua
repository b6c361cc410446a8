-- View changes at the coordinator: view acks, retaining messages for joiners, and crashes.

local group = require "support.group"
local neap = require "neap"

local function start_traffic(g, names, until_ns)
  for _, name in ipairs(names) do
    local channel = g[name]
    g.sim:spawn(function()
      local n = 0
      while g.sim:now() < until_ns and channel:is_open() do
        n = n + 1
        channel:send(("%s %d"):format(name, n))
        neap.sleep "4ms"
      end
    end)
  end
end

-- Returns a message handler that asserts that each sender's messages arrive in order, without gaps.
local function contiguous(received)
  return { message = function(_, _, msg)
    local name, n = msg.body:match "(%a+) (%d+)"
    n = tonumber(n)
    assert(not received[name] or received[name] + 1 == n,
      ("gap from %s: received %d after %s"):format(name, n, tostring(received[name])))
    received[name] = n
  end }
end

describe("gms view acks", function()
  it("release the hold once all members have acked", function()
    local g = group.empty():form { "ann", "bob" }
    local rule = g.sim:drop { layer = "gms", type = "view_ack", from = "bob" }
    g:join "cho":wait({ "ann", "bob", "cho" }, 1e9)
    g:run "1s"
    assert.equal(1, g:gms("ann").holds)
    g.sim:clear(rule)
    g:run "3s"
    assert.equal(0, g:gms("ann").holds)
    g:close()
  end)

  it("delay the next view change by at most view_ack_collection_timeout", function()
    local g = group.empty():form { "ann", "bob" }
    g.sim:drop { layer = "gms", type = "view_ack", from = "bob" }
    g:join "cho":wait({ "ann", "bob", "cho" }, 1e9)
    g:join "dee"
    local time = g:wait({ "ann", "bob", "cho", "dee" }, 3e9)
    assert.is_true(time > 1.8e9 and time < 2.2e9, ("%d ms"):format(time / 1e6))
    assert.equal(1, g:gms("ann").acks_missing)
    g:close()
  end)

  it("are not expected from crashed members", function()
    local g = group.empty():form { "ann", "bob", "cho", "dee" }
    g:kill "bob":kill "cho"
    g:wait({ "ann", "dee" }, 8e9)
    assert.equal(0, g:gms("ann").acks_missing)
    assert.equal(5, g:gms("ann").views) -- One view removed both crashed members.
    g:close()
  end)

  it("are not expected from a member that is suspected during the view change", function()
    local g = group.empty {
      latency = "1ms", with = { gms = { view_ack_collection_timeout = "60s" } },
    }
    g:form { "ann", "bob", "cho" }
    g:kill("bob"):join "dee" -- The view that admits dee waits for bob's ack.
    g:wait({ "ann", "cho", "dee" }, 8e9)
    g:close()
  end)

  it("cause the view to be resent to a member whose ack is missing", function()
    local g = group.empty {
      latency = "1ms", with = { nakack = { resend_last_seqno_max_times = 1 } },
    }
    g:form { "ann", "bob", "cho" }
    g.sim:drop { to = "bob", layer = "gms", type = "view", times = 1 }
    g.sim:drop { to = "bob", layer = "nakack", type = "highest" }
    g:join "dee":wait({ "ann", "bob", "cho", "dee" }, 3e9)
    g:close()
  end)
end)

describe("gms hold on a join digest", function()
  it("expires after hold_timeout, which excludes the joiner until it merges", function()
    local g = group.empty {
      latency = "1ms", with = { gms = { hold_timeout = "3s" }, fd_all = { timeout = "1s" } },
    }
    g:form { "ann", "bob" }
    local rule = g.sim:drop { layer = "gms", type = "view_ack", from = "bob" }
    g:join "cho":wait({ "ann", "bob", "cho" }, 1e9)
    local address = g.cho.address
    g:run "2800ms"
    assert.equal(0, g:gms("ann").hold_timeouts)
    g:run "300ms"
    assert.equal(1, g:gms("ann").hold_timeouts)
    g.sim:clear(rule)
    g:wait({ "ann", "bob", "cho" }, 5e9)
    assert.equal(address, g.cho.address)
    assert.same({ "cho" }, g.ann:view().reunited)
    g:close()
  end)

  it("retains every message above the digest for the joiner #slow", function()
    group.each_seed(6, function(seed)
      local loss = seed % 3 * 0.05
      local g = group.empty {
        seed = seed, latency = "1ms", jitter = "2ms", loss = loss,
        with = {
          -- Run frequent stability rounds, so that messages are purged as early as possible.
          stable = { interval = "100ms" },
          nakack = { retransmission = seed % 2 == 0 and "ack" or "nak" },
        },
      }
      g:form { "ann", "bob" }
      start_traffic(g, { "ann", "bob" }, g.sim:now() + 4e9)
      local received = {}
      for _, name in ipairs { "cho", "dee", "eve", "fay" } do
        received[name] = {}
        g:join(name, contiguous(received[name])):run(seed * 7 .. "ms")
      end
      g:run "4s"
      g.sim:set { loss = 0 }
      g:run "2s":wait({ "ann", "bob", "cho", "dee", "eve", "fay" }, 10e9)
      for _, name in ipairs { "cho", "dee", "eve", "fay" } do
        assert(received[name].ann and received[name].bob, name .. " missed a sender")
        assert.equal(received.cho.ann, received[name].ann)
      end
      assert.equal(0, #g.warnings)
    end)
  end)
end)

-- Runs `start_change` repeatedly, killing the coordinator 0, 250, 500, ... microseconds later.
-- The survivors must agree on a view each time.
local function crash_at_each_step(start_change, survivors, steps)
  for step = 0, steps do
    local g = group.empty():form { "ann", "bob", "cho" }
    start_change(g)
    g:run(("%dus"):format(step * 250))
    g:kill "ann"
    local ok, problem = pcall(g.wait, g, survivors, 20e9)
    if not ok then error(("crash after %.2f ms: %s"):format(step / 4, problem), 0) end
    g:close()
  end
end

describe("gms recovers from a coordinator crash", function()
  it("at any step of a join #slow", function()
    crash_at_each_step(function(g) g:join "dee" end, { "bob", "cho", "dee" }, 120)
  end)

  it("at any step of two joins and a leave #slow", function()
    crash_at_each_step(function(g) g:join "dee":join "eve":leave "bob" end,
      { "cho", "dee", "eve" }, 120)
  end)

  it("at any step of a leave #slow", function()
    crash_at_each_step(function(g) g:leave "bob" end, { "cho" }, 30)
  end)

  it("at any step of its own leave #slow", function()
    crash_at_each_step(function(g) g:leave "ann" end, { "bob", "cho" }, 7)
  end)

  it("at any step of an exclusion #slow", function()
    crash_at_each_step(function(g) g:gms("ann"):suspect "bob" end, { "bob", "cho" }, 30)
  end)
end)
