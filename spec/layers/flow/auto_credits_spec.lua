-- Credits and send windows on paths that hold more than 4 MB.

local group = require "support.group"
local neap = require "neap"

local MB = 1e6

-- Returns a group in which ann floods bob over `path`. Setting g.delay (in ms) slows bob's
-- application down, g.is_stopped blocks it, and g.is_idle pauses the flood.
local function flood(path, to, with, stack)
  local g = group.new { stack = stack or "lan", names = { "ann", "bob" }, with = with,
    mtu = path.mtu or "1472B", latency = path.rtt_ms / 2 .. "ms",
    checking = path.checking or false }
  g.sim:set { from = "ann", to = "bob", capacity = path.rate / MB .. "MB", loss = path.loss,
    queue = path.rate * path.rtt_ms / 1000 .. "B" }
  g.sim:set { tcp_window = path.tcp_window }
  g.sent, g.processed = 0, 0
  g.ann:on("message", function() end)
  g.bob:on("message", function(msg)
    if msg.from ~= "ann" then return end
    while g.is_stopped do neap.sleep "10ms" end
    if g.delay then neap.sleep(g.delay .. "ms") end
    g.processed = g.processed + #msg.body
  end)
  local body = ("x"):rep(path.size or 100000)
  g.sim:spawn(function()
    while g.ann:send(body, { to = to }) do
      g.sent = g.sent + #body
      while g.is_idle do neap.sleep "100ms" end
    end
  end)
  return g
end

-- Runs the group, and returns the bytes per second that bob has processed meanwhile.
local function rate(g, seconds)
  local before = g.processed
  g:run(seconds .. "s")
  return (g.processed - before) / seconds
end

local function at_least(min, value) assert(value >= min, value .. " is below " .. min) end
local function at_most(max, value) assert(value <= max, value .. " is above " .. max) end

for layer, carrier in pairs { mfc = "nakack", ufc = "unicast" } do
  local to = layer == "ufc" and "bob" or nil
  local FAR = { rate = 30 * MB, rtt_ms = 400 }

  describe(layer .. " on a long, fast path #slow", function()
    local g
    after_each(function() g:close() end)

    for _, path in ipairs { FAR, { rate = 60 * MB, rtt_ms = 150, size = 5000 },
      { rate = 15 * MB, rtt_ms = 300, loss = 0.02, size = MB } } do
      it(("fills %d MB/s at %d ms by default #heavy"):format(path.rate / MB, path.rtt_ms),
        function()
        g = flood(path, to)
        g:run(30 * path.rtt_ms .. "ms")
        at_least(0.7 * path.rate, rate(g, 4))
      end)
    end

    for _, path in ipairs { { rate = 30 * MB, rtt_ms = 400, tcp_window = "32MB" },
      { rate = 40 * MB, rtt_ms = 150, tcp_window = "4MB", size = 5000 },
      { rate = 6 * MB, rtt_ms = 200, tcp_window = "4MB", send_queue = "256kB" } } do
      it(("fills %d MB/s at %d ms over TCP #heavy"):format(path.rate / MB, path.rtt_ms), function()
        g = flood(path, to, { tcp = { send_queue = path.send_queue } }, "tcp")
        g:run(50 * path.rtt_ms .. "ms")
        at_least(0.9 * path.rate, rate(g, 4))
        assert.equal(0, g.ann.tcp.send_dropped)
      end)
    end

    for _, case in ipairs { { "lan", rate = 20 * MB }, { "tcp", rate = 20 * MB },
      { "lan", rate = 40 * MB, loss = 0.01, mtu = "9000B" } } do
      it(("keeps over 16,384 small messages under way on %s, loss %g #heavy"):format(case[1],
        case.loss or 0), function()
        g = flood({ rate = case.rate, rtt_ms = 400, size = 100, loss = case.loss, mtu = case.mtu,
          tcp_window = "32MB" }, to, nil, case[1])
        if case.loss then g.bob[carrier].window_messages = 16384 end
        local fixed_limit = 16384 * 100 / 0.4 / (case.loss and 2.5 or 1)
        at_least(2 * fixed_limit, rate(g:run "7s", 3))
        assert.equal(0, g.bob[carrier].dropped_out_of_window)
      end)
    end

    for _, case in ipairs { { "lan", rate = 0.03 * MB }, { "tcp", rate = 0.03 * MB },
      { "vsync", rate = 20 * MB } } do
      it(("lets at most 16,384 messages wait on %s at %g MB/s"):format(case[1], case.rate / MB),
        function()
          g = flood({ rate = case.rate, rtt_ms = 400, size = 1 }, to, nil, case[1])
          for _ = 1, 20 do at_most(16384, g:run "400ms".sent - g.processed) end
        end)
    end

    for _, case in ipairs { { "lan", size = 5 * MB }, { "tcp", size = 5 * MB },
      { "tcp", size = 12 * MB } } do
      it(("does not pause between messages of %d MB on %s #heavy"):format(case.size / MB, case[1]),
        function()
          local path = { rate = 20 * MB, rtt_ms = 100, size = case.size, tcp_window = "4MB" }
          g = flood(path, to, nil, case[1])
          at_least((case[1] == "tcp" and 0.95 or 0.75) * path.rate, rate(g:run "3s", 6))
        end)
    end

    for _, case in ipairs { { rtt_ms = 400, is_stopped = true, max = 1 },
      { rtt_ms = 400, delay = 3000, max = 2 }, { rtt_ms = 2, delay = 500, max = 1 } } do
      it(("lets %d large messages wait for a slow application at %d ms"):format(case.max,
        case.rtt_ms), function()
        g = flood({ rate = 30 * MB, rtt_ms = case.rtt_ms, size = 8 * MB }, to)
        g.is_stopped, g.delay = case.is_stopped, case.delay
        for _ = 1, 40 do
          at_most(case.max * 8 * MB, g:run(case.rtt_ms + 100 .. "ms").sent - g.processed)
        end
      end)
    end

    it("does not grant credits twice if a request crosses their return", function()
      g = flood({ rate = 30 * MB, rtt_ms = 400, size = 8 * MB }, to,
        { [layer] = { max_credits = "4MB" } })
      for delay = 3800, 5000, 200 do -- A request is sent after 5 s.
        g.delay = delay
        for _ = 1, 30 do at_most(8 * MB, g:run "200ms".sent - g.processed) end
      end
    end)

    it("drops nothing if TCP's own window cannot fill the path #heavy", function()
      g = flood({ rate = 80 * MB, rtt_ms = 300, tcp_window = "1MB" }, to, nil, "tcp")
      at_least(5 * MB, rate(g:run "5s", 10))
      assert.equal(0, g.ann.tcp.send_dropped)
    end)

    it("drops nothing over TCP while one of two receivers is paused #heavy", function()
      g = flood({ rate = 20 * MB, rtt_ms = 200, tcp_window = "2MB" }, to,
        { [layer] = { max_credits = "32MB" } }, "tcp")
      g:join("cho", { stack = "tcp", with = { [layer] = { max_credits = "32MB" } },
        message = function() end }):run "6s".sim:pause "bob"
      g:run "4s".sim:resume "bob"
      at_least(10 * MB, rate(g:run "2s", 2))
      assert.same({ 0, 3 }, { g.ann.tcp.send_dropped, #g.ann:view().members })
    end)

    it("does not overdraw an explicit max_credits, also if it is set later", function()
      g = flood(FAR, to)
      g:run "10s"
      at_least(8 * MB, g.sent - g.processed)
      for _, name in ipairs(g.names) do g[name][layer].max_credits = "4MB" end
      g:run "3s"
      for _ = 1, 20 do at_most(4.1 * MB, g:run "100ms".sent - g.processed) end
    end)

    it("allows no overdraft to a slow application", function()
      g = flood(FAR, to)
      g.delay = 50
      for _ = 1, 100 do at_most(4.1 * MB, g:run "200ms".sent - g.processed) end
    end)

    it("allows no overdraft to a slow application that takes batches", function()
      g = flood(FAR, to)
      g.bob:on("message", nil)
      g.bob:on("batch", function(batch)
        neap.sleep(50 * #batch .. "ms")
        for _, msg in ipairs(batch) do g.processed = g.processed + #msg.body end
      end)
      for _ = 1, 100 do at_most(4.1 * MB, g:run "200ms".sent - g.processed) end
      at_least(30 * MB, g.processed)
    end)

    it("ends the overdraft when the application slows down", function()
      g = flood(FAR, to)
      g:run "10s".delay = 50
      at_least(1.9 * MB, rate(g, 60))
      at_most(4.2 * MB, g.sent - g.processed)
    end)

    it("regains its rate after the application has stopped #heavy", function()
      g = flood({ rate = FAR.rate, rtt_ms = FAR.rtt_ms, checking = true }, to)
      g:run "10s".is_stopped = true
      at_most(100 * MB, g:run "10s".sent - g.processed)
      g.is_stopped = false
      g:run "10s"
      at_least(0.7 * FAR.rate, rate(g, 4))
    end)

    it("ends the overdraft after a pause #heavy", function()
      g = flood(FAR, to)
      g:run "10s".is_idle = true
      g:run "20s".is_stopped = true
      g.is_idle = false
      -- The first burst, of one congestion window, precedes the check. The overdraft was 30 MB.
      at_most(24 * MB, g:run "10s".sent - g.processed)
    end)

    it("queues a whole overdraft for a stopped application, and admits other senders #heavy",
      function()
      g = flood({ rate = 80 * MB, rtt_ms = 400 }, to)
      g:join("cho", { message = function() end }):run "15s".is_stopped = true
      g:run "2s".is_idle = true
      at_least(40 * MB, g.sent - g.processed)
      assert(g:call(function() return g.cho:send("x", { to = "bob", rsvp = true }) end))
      g:kill "ann":run "20s".is_stopped = false
      assert.equal(g.sent, g:run "1s".processed)
    end)

    it("lets no stopped application hold up a flush", function()
      g = flood({ rate = 80 * MB, rtt_ms = 400 }, to, nil, "vsync")
      g:run "10s".is_stopped = true
      g:run "5s":join("cho", { stack = "vsync", message = function() end }):run "10s"
      assert.same({ "ann", "bob", "cho" }, g.ann:view().members)
    end)

    it("delivers more data behind a gap than the receive queue holds #heavy", function()
      local path = { rate = 25 * MB, rtt_ms = 600, loss = 0.001, size = MB }
      g = flood(path, to, { [layer] = { max_credits = "48MB" } })
      g:run "20s"
      at_least(0.6 * path.rate, rate(g, 6))
      assert.equal(0, g.bob[carrier].dropped_backpressure)
      assert.equal(0, g.bob[carrier].dropped_out_of_window)
    end)
  end)
end

describe("the receive queue #slow #heavy", function()
  for _, case in ipairs {
    { "four senders", rate = 15, { "ann" }, { "cho" }, { "dee" }, { "eve" } },
    { "a sender's multicasts and unicasts", rate = 100, { "ann" }, { "ann", is_multicast = true } },
  } do
    it("holds the overdrafts of " .. case[1] .. " #once", function()
      local g = group.new { stack = "lan", names = { "ann", "bob", "cho", "dee", "eve", "fay" },
        latency = "200ms", mtu = "9000B", checking = false, message = function() end }
      local sent, processed, body, is_stopped = 0, 0, ("x"):rep(100000), false
      g.bob:on("message", function(msg)
        while is_stopped and msg.from ~= "fay" do neap.sleep "10ms" end
        processed = processed + #msg.body
      end)
      for index = 2, #case do
        local name, to = case[index][1], not case[index].is_multicast and "bob" or nil
        g.sim:set { from = name, to = "bob", capacity = case.rate .. "MB", queue = "40MB" }
        g.sim:spawn(function()
          while g[name]:send(body, { to = to }) do sent = sent + #body end
        end)
      end
      g:run "8s"
      is_stopped = true
      g:run "4s"
      at_least(50 * MB, sent - processed)
      assert(g:call(function() return g.fay:send("", { to = "bob", rsvp = true }) end))
      assert.equal(0, g.bob.unicast.dropped_backpressure + g.bob.nakack.dropped_backpressure)
      g:close()
    end)
  end
end)

describe("mfc with automatic credits", function()
  it("allows no overdraft at a member that has just joined #slow", function()
    local g = flood { rate = 30 * MB, rtt_ms = 400 }
    g:run "10s".is_idle = true
    g:run "2s"
    at_least(8 * MB, g.ann.mfc:credits()[1].remaining)
    g:join("cho"):run_until(function() return #g.ann:view().members == 3 end)
    for _, credit in ipairs(g.ann.mfc:credits()) do at_most(4 * MB, credit.remaining or 0) end
    g:close()
  end)

  it("has more credits than min_credits by default", function()
    local g = group.new { names = { "ann", "bob" }, with = { mfc = { min_credits = "10MB" } } }
    at_least(19 * MB, g.ann.mfc:credits()[1].remaining)
    g:close()
  end)
end)
