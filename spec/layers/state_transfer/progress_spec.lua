-- The timeouts of a state transfer limit the time without progress, not its duration.

local counters = require "support.counters"
local group = require "support.group"
local neap = require "neap"
local state_group = require "support.state_group"

-- Makes a member write its state in 40 chunks, and sleep for `pause` after each.
local function serve_slowly(channel, pause)
  channel:on("state_request", function(out)
    for at = 1, #state_group.STATE, 1000 do
      if not out:write(state_group.STATE:sub(at, at + 999)) then return end
      neap.sleep(pause)
    end
  end)
end

for _, mode in ipairs { "applied", "barrier" } do
  describe("a state transfer in mode " .. mode, function()
    local function new()
      return state_group.new { with = {
        state_transfer = { mode = mode, max_buffered_bytes = "1kB" } } }
    end

    it("outlasts all timeouts while it makes progress or waits for its turn #slow", function()
      local g = new()
      serve_slowly(g.ann, "10s")
      local first, second = state_group.get(g, "bob"), state_group.get(g, "cho")
      g.sim:run "1s"
      g.ann:send(("x"):rep(5000))
      g.sim:run "390s"
      assert.is_true(g.ann.nakack.retained > 0) -- The backpressure has not expired.
      g.sim:run "410s"
      state_group.assert_transferred(g, first)
      state_group.assert_transferred(g, second)
      assert.equal(0, g.bob.state_transfer.restarts + g.cho.state_transfer.restarts)
    end)

    it("outlasts hold_timeout while multicasts are being refetched #slow", function()
      local c = counters.new { names = { "ann", "bob", "cho" }, delivery_delay = { ann = "10ms" },
        with = { state_transfer = { mode = mode, hold_timeout = "1s" },
          udp = { max_packet = "1400B" } } }
      c.sim:set { from = "ann", to = "cho", latency = "200ms" } -- The multicasts overtake DIGEST.
      local result = c:get("cho", { from = "ann" })
      c:start_sender("bob", 1500, "100us")
      c.sim:run "180ms"
      c.sim:set { from = "bob", to = "cho", capacity = "30KB", queue = "10KB" }
      c.sim:run "1500ms"
      assert.is_nil(result.at)
      c:quiesce "30s"
      assert(result.ok, result.code)
      assert.equal(0, c.members.ann.state_transfer.hold_timeouts)
      c:check { "ann", "bob", "cho" }
    end)

    it("restarts if the requester has purged own multicasts that the state lacks #slow", function()
      local c = counters.new { names = { "ann", "bob" }, with = {
        state_transfer = { mode = mode, hold_timeout = "200ms" },
        nakack = { retransmission = "ack" } } }
      local rule = c.sim:drop { from = "ann", to = "bob", layer = "state_transfer" }
      local result = c:get("bob", { from = "ann" })
      c.sim:run "50ms"
      c:start_sender("bob", 5, "200ms")
      c.sim:run "1500ms"
      c.sim:clear(rule)
      c.sim:drop { from = "ann", to = "bob", layer = "state_transfer", type = "refuse", times = 3 }
      c:quiesce "30s"
      assert(result.ok, result.code)
      c:check { "ann", "bob" }
    end)

    it("turns to the next provider if the first is alive but stuck #slow", function()
      local g = new()
      serve_slowly(g.ann, "1h")
      local result = state_group.get(g, "cho")
      g.sim:run "175s"
      assert.is_nil(result.ok)
      state_group.assert_transferred(g, result)
      assert.equal("bob", result.code.from)
    end)

    it("fails and names the chosen provider if that is stuck #slow", function()
      local g = new()
      serve_slowly(g.ann, "1h")
      local result = state_group.get(g, "cho", { from = "ann" })
      g.sim:run "182s"
      assert.same({ code = "timeout",
        detail = 'the "state_request" handler at ann has not finished' }, result)
      assert.is_false(g.cho.state_transfer.fetching or g.cho.barrier.closed)
    end)

    it("adopts no missed_seqno from a malformed digest", function()
      local g = new()
      g.sim:drop { layer = "nakack", to = "cho" }
      g.ann:send "only in the state"
      g.sim:run "10ms"
      g.sim:stop_when { member = "cho", layer = "state_transfer", direction = "up",
        header = "state_transfer", type = "digest", times = 1 }
      local result = state_group.get(g, "cho")
      g.sim:run "1s"
      local trailer = 3 * 13
      local body = g.sim:held()[1].body:sub(1, -trailer - 1) .. ("\1"):rep(trailer + 1)
      g.sim:held_edit(1, { body = body })
      g.sim:run "1s"
      assert.equal("bob", result.code.from)
    end)

    for _, kind in ipairs { "digest", "end" } do
      it(("turns to the next provider after a malformed %s message #slow"):format(kind), function()
        local g = new()
        g.sim:stop_when { member = "cho", layer = "state_transfer", direction = "up",
          header = "state_transfer", type = kind, times = 1 }
        local result = state_group.get(g, "cho")
        g.sim:run "1s"
        g.sim:held_edit(kind == "end" and #g.sim:held() or 1, { body = "?" })
        state_group.assert_transferred(g, result)
        assert.equal("bob", result.code.from)
        assert.equal(1, g.cho.state_transfer.malformed)
      end)
    end
  end)
end

describe("a state transfer whose link to the provider fails", function()
  -- With the default timeout, the failed link leads to an exclusion first.
  local WITH = { fd_all = { timeout = "40s" } }

  local function interrupt(cut, options)
    local g = state_group.new { with = WITH }
    serve_slowly(g.ann, "1s")
    local result = state_group.get(g, "cho", options)
    g.sim:run "5s"
    g.sim:cut(cut)
    return g, result
  end

  for _, cut in ipairs { { from = "ann", to = "cho" }, { from = "cho", to = "ann" } } do
    it("turns to the next provider before an exclusion: cut from " .. cut.from, function()
      local g, result = interrupt(cut)
      g.sim:run "48s"
      assert(result.ok, result.code)
      assert.equal("bob", result.code.from)
      assert.is_true(g.received_state == state_group.STATE)
    end)
  end

  it("skips other members whose links have failed too", function()
    local g = state_group.new { names = { "ann", "bob", "cho", "dee" }, with = WITH }
    serve_slowly(g.ann, "1s")
    local result = state_group.get(g, "dee")
    g.sim:run "5s"
    g:send("ann", 1, 1):send("bob", 1, 1):run "5ms" -- Their links fall silent at the same time.
    for _, name in ipairs { "ann", "bob" } do g.sim:cut { from = name, to = "dee" } end
    g.sim:run "48s"
    assert.equal("cho", result.code.from)
    assert.equal(2, g.dee.state_transfer.requests_sent)
  end)

  it("names the link as the cause if the requester is excluded first", function()
    local g, result = interrupt { from = "ann", to = "cho" }
    serve_slowly(g.bob, "10s")
    g.sim:run "2min"
    assert.same({ "cho" }, g.cho:view().members)
    assert.equal("a failed link or a crash separated this member from the state provider, "
      .. "and no other member is in the view", result.detail)
  end)

  it("keeps a provider that the application chose", function()
    local g, result = interrupt({ from = "ann", to = "cho" }, { from = "ann" })
    g.sim:run "48s"
    g.sim:heal()
    g.sim:run "1min"
    state_group.assert_transferred(g, result)
    assert.equal(0, g.cho.state_transfer.restarts)
  end)
end)

describe("a state transfer with the default failure timeout", function()
  local FAULTS = {
    ["outages from the provider"] = function(sim) sim:cut { from = "ann", to = "cho" } end,
    ["outages to the provider"] = function(sim) sim:cut { from = "cho", to = "ann" } end,
    ["pauses of the provider"] = function(sim) sim:pause "ann" return "ann" end,
    ["pauses of the requester"] = function(sim) sim:pause "cho" return "cho" end,
  }
  for _, stack in ipairs { "state", "tcp" } do
    for _, name in ipairs { "outages from the provider", "outages to the provider" } do
      it(("turns to the next provider in lasting %s (%s) #slow"):format(name, stack), function()
        local g = state_group.new { stack = stack }
        serve_slowly(g.ann, "1s")
        local result = state_group.get(g, "cho")
        FAULTS[name](g:run("5s").sim)
        g.sim:run "12s"
        assert(result.ok, result.code)
        assert.equal("bob", result.code.from)
      end)
    end
  end

  for _, stack in ipairs { "state", "tcp", "vsync" } do
    for name, start in pairs(FAULTS) do
      it(("is not restarted by %s of 5 s (%s) #slow"):format(name, stack), function()
        for _, chunk_interval in ipairs { "1s", "10s" } do
          local g = state_group.new { stack = stack, latency = "20ms" }
          serve_slowly(g.ann, chunk_interval)
          local result = state_group.get(g, "cho")
          for _ = 1, 4 do
            g.sim:run "3300ms"
            local paused = start(g.sim)
            g.sim:run "5s"
            if paused then g.sim:resume(paused) else g.sim:heal() end
          end
          g.sim:run_until(function() return result.ok end, "10min")
          state_group.assert_transferred(g, result)
          assert.equal(1, g.cho.state_transfer.requests_sent)
        end
      end)
    end
  end
end)

describe("a state transfer over a slow link", function()
  it("does not count as stalled with the largest chunk_size", function()
    local g = state_group.new { names = { "ann", "bob" }, mtu = "1472B" }
    local state = ("s"):rep(1200000)
    g.ann.state_transfer.chunk_size = "1MB"
    g.ann:on("state_request", function() return state end)
    g.sim:set { capacity = "16kB", queue = "16kB" }
    local result = state_group.get(g, "bob")
    g.sim:run "3min"
    assert(result.ok, result.detail)
    assert.is_true(g.received_state == state)
  end)
end)

describe("a failed state transfer", function()
  it("ends get_state when the member is killed before its handlers have learned of it", function()
    local g = state_group.new {}
    g.cho:on("state", { chunk = function() neap.sleep "1h" end })
    local result = state_group.get(g, "cho", { from = "ann" })
    g:run "100ms":kill "ann":wait({ "bob", "cho" }, 20e9)
    assert.equal("get_state has not returned", result.code)
    g:kill "cho":run "1ms"
    assert.equal("left", result.code)
  end)
end)

describe("a state transfer behind other data", function()
  local function new(stack, mode)
    local g = state_group.new { stack = stack, mtu = "1472B", with = {
      barrier = { max_close_time = "3s" }, nakack = { hold_timeout = "4s" },
      gms = { hold_timeout = "4s" },
      state_transfer = { mode = mode, stall_timeout = "3s", hold_timeout = "3s" } } }
    g.sim:set { capacity = "125kB", queue = "16kB" }
    return g
  end

  local function expect_one_request(g, result)
    g:run_until(function() return result.code ~= "get_state has not returned" end, "1s", 200)
    state_group.assert_transferred(g, result)
    assert.same({ 1, 0 }, { g.cho.state_transfer.requests_sent, g.ann.nakack.hold_timeouts })
  end

  for _, case in ipairs { { "state", "applied" }, { "state", "barrier" }, { "total", "flush" } } do
    local stack, mode = unpack(case)
    for _, link in ipairs { { "ann", "cho" }, { "cho", "ann" } } do
      for _, is_midway in ipairs { false, true } do
        it(("waits for the unicasts of %s %s, in mode %s #slow"):format(link[1],
          is_midway and "midway" or "at the start", mode), function()
          local g = new(stack, mode)
          serve_slowly(g.ann, "10ms")
          local result = is_midway and state_group.get(g, "cho")
          g:run "200ms"
          g[link[1]]:send(("x"):rep(1500000), { to = link[2] })
          expect_one_request(g, result or state_group.get(g, "cho"))
        end)
      end
    end

    it("does not take unicasts for the progress of a stuck provider, in mode " .. mode .. " #slow",
      function()
      local g = new(stack, mode)
      g.ann.state_transfer.drain_timeout = "3s"
      serve_slowly(g.ann, "1h")
      g.sim:spawn(function()
        while g.ann:send("chat", { to = "cho" }) do neap.sleep "100ms" end
      end)
      local result = state_group.get(g, "cho")
      state_group.assert_transferred(g, result)
      assert.equal("bob", result.code.from)
    end)

    it("does not take unicasts for the progress of a stuck requester, in mode " .. mode .. " #slow",
      function()
      local g = new(stack, mode)
      g.cho.barrier.max_close_time = 0
      g.cho:on("state", { chunk = function() neap.sleep "1h" end })
      g.sim:spawn(function()
        while g.cho:send("chat", { to = "ann" }) do neap.sleep "100ms" end
      end)
      state_group.get(g, "cho")
      g:run "1s"
      state_group.assert_transferred(g, state_group.get(g, "bob", { from = "ann" }))
    end)
  end

  for _, mode in ipairs { "applied", "barrier" } do
    -- Makes the state of ann include a multicast that takes 12 s to reach the others.
    local function fetch_ahead_of_network()
      local g = new("vsync", mode)
      g.ann:send(("x"):rep(1500000))
      return g, state_group.get(g, "cho")
    end

    it("waits for the multicasts in a virtually synchronous state, in mode " .. mode .. " #slow",
      function()
      local g, result = fetch_ahead_of_network()
      g:run "8s"
      assert.is_nil(g.received_state)
      expect_one_request(g, result)
    end)

    it("installs no state with a multicast that a crash has lost, in mode " .. mode .. " #slow",
      function()
      local g, result = fetch_ahead_of_network()
      g:run "5s":kill "ann"
      g:wait_idle { "bob", "cho" }
      state_group.assert_transferred(g, result)
      assert.same({ "bob", {} }, { result.code.from, g.bodies.bob })
    end)

    it("does the same if that multicast's callback is still running, in mode " .. mode .. " #slow",
      function()
      local g, result = fetch_ahead_of_network()
      g.ann:on("message", function()
        neap.sleep "1s"
      end)
      g:run "5s":kill "ann"
      g:wait_idle { "bob", "cho" }
      g:run "10s"
      assert.same({ "bob", {} }, { result.code.from, g.bodies.bob })
    end)

    it("does not blame the provider for another member's multicast, in mode " .. mode, function()
      local g = state_group.new { stack = "vsync",
        with = { state_transfer = { mode = mode, stall_timeout = "3s" } } }
      g.sim:drop { layer = "nakack", from = "bob", to = "cho", body = "lost" }
      g.bob:send "lost"
      local result = state_group.get(g:run "10ms", "cho", { from = "ann" })
      g:run "6s"
      assert.matches("multicasts that the state of ann includes have not arrived", result.detail)
    end)
  end

  for _, name in ipairs { "ann", "cho" } do
    it("waits for a flush that holds back the unicasts to " .. name, function()
      local g = new("vsync", "flush")
      serve_slowly(g.ann, "50ms")
      local result = state_group.get(g, "cho")
      g:run "500ms"
      local rule = g:drop_flush("ready", "bob", name)
      g.sim:spawn(function() g.bob:flush_group() end)
      g:run "8s"
      g.sim:clear(rule)
      expect_one_request(g, result)
    end)
  end

  it("waits for a provider whose application is catching up", function()
    local g = new("total", "flush")
    g.ann:on("message", function() neap.sleep "100ms" end)
    g:send("bob", 1, 100):run "200ms"
    expect_one_request(g, state_group.get(g, "cho"))
  end)
end)

describe("the barrier of a state transfer", function()
  it("cannot be opened by the application", function()
    local g = state_group.new { with = { state_transfer = { mode = "barrier" } } }
    serve_slowly(g.ann, "100ms")
    local result = state_group.get(g, "bob")
    g.sim:run "1s"
    assert.equal("refused", (select(2, g.bob.barrier:open())))
    assert.is_true(g.bob.barrier.closed)
    state_group.assert_transferred(g, result)
  end)
end)

describe("a state transfer that stalls for longer than nakack.hold_timeout", function()
  for _, mode in ipairs { "ack", "nak" } do
    it("keeps the senders from purging what it has buffered, in " .. mode .. " mode #slow",
      function()
      local g = state_group.new { with = { nakack = { retransmission = mode },
        unicast = { conn_expiry_timeout = "1h" },
        state_transfer = { drain_timeout = "1h", max_buffered_bytes = "1kB" } } }
      g.ann:on("state_request", function(out)
        neap.sleep "10min"
        out:write(state_group.STATE)
      end)
      local result = state_group.get(g, "bob")
      g.sim:run "1s"
      g.ann:send(("x"):rep(5000))
      g.sim:run "1s"
      g.ann:send "after the limit"
      g.sim:run "9min"
      assert.is_true(g.ann.nakack.retained > 0)
      g.sim:run "3min"
      state_group.assert_transferred(g, result)
      assert.same({ 0, 0 }, { g.bob.nakack.holds, g.ann.nakack.retained })
    end)
  end
end)

describe("the window of a state transfer", function()
  local STATE = ("s"):rep(8e6)

  -- Starts a transfer from ann to bob. Returns the group, and a function that tests for its end.
  local function start(link)
    local g = group.empty { stack = "state", latency = link.latency, mtu = "1472B",
      checking = false }:form { "ann", "bob" }
    local is_done = false
    g.ann:on("state_request", function() return STATE end)
    g.bob:on("state", function(state) is_done = state == STATE end)
    g.sim:set(link)
    g.sim:spawn(function() g.bob:get_state() end)
    return g, function() return is_done end
  end

  -- With 256 kB per round trip, these take 3.5, 9 and 60 s.
  for _, case in ipairs { { latency = "50ms", loss = 0, limit = "2s" },
    { latency = "50ms", loss = 0.05, limit = "4s" },
    { latency = "300ms", loss = 0.1, limit = "30s" } } do
    it(("fills a long path: %s, loss %g #slow"):format(case.latency, case.loss), function()
      local g, is_done = start { latency = case.latency, loss = case.loss }
      if case.loss > 0.08 then g.ann.unicast.loss_tolerance = 0.2 end
      assert(g.sim:run_until(is_done, case.limit))
      g:close()
    end)
  end

  it("keeps its size for the running transfer if it is set below that of a chunk #slow", function()
    local g, is_done = start { latency = "10ms" }
    g:run("50ms").ann.state_transfer.window_bytes = "1kB"
    assert(g.sim:run_until(is_done, "5s"))
    g:close()
  end)

  it("takes a small state in one write, without a yield", function()
    local g, yielded = group.empty { stack = "state" }:form { "ann", "bob" }, nil
    g.ann:on("state_request", function(out)
      local is_writing = true
      neap.spawn(function() neap.sleep "1ns"; yielded = is_writing end)
      out:write(STATE:sub(1, 200000))
      is_writing = false
    end)
    g.bob:on("state", function() end)
    g.sim:spawn(function() g.bob:get_state() end)
    g:run("1s"):close()
    assert.is_false(yielded)
  end)

  it("does not grow on a slow link, where other unicasts would wait behind it", function()
    local g = start { latency = "50ms", capacity = "125kB", queue = "64kB" }
    assert.is_true(g:run("20s").ann.state_transfer.bytes_sent < 20 * 125000 + 256000)
    g:close()
  end)
end)
