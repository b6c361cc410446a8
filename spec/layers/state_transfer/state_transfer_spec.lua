-- state_transfer: the requester ends with the same state as the others, under traffic and faults.

local build = require "support.build"
local counters = require "support.counters"
local neap = require "neap"
local state_group = require "support.state_group"

local ALL = { "ann", "bob", "cho" }

-- A third member joins and fetches the state while two members are sending.
local function run_scenario(options)
  local c = counters.new(options)
  c:start_sender("ann", 20, "2ms")
  c:start_sender("bob", 20, "3ms")
  c.sim:run "20ms"
  c:join "cho"
  c.sim:run "1s"
  c:start_sender("ann", 60, "2ms")
  c:start_sender("bob", 60, "3ms")
  if options.chatty then c:start_sender("cho", 60, "2ms") end
  c.sim:run "50ms"
  local result = c:get("cho", { timeout = "30s" })
  c:quiesce "25s"
  return c, result
end

local function each_mode(f)
  for _, mode in ipairs { "applied", "barrier" } do f(mode) end
end

describe("state_transfer", function()
  each_mode(function(mode)
    it("gives a joiner the state and applies each multicast once, mode " .. mode .. " #slow",
      function()
      counters.each_seed(20, function(seed)
        local c, result = run_scenario { seed = seed, chatty = seed % 2 == 0,
          with = { state_transfer = { mode = mode } } }
        assert(result.ok, result.code)
        assert.equal("ann", result.from)
        c:check(ALL)
        assert.equal(0, c.replayed)
      end)
    end)

    it("rewinds a requester that is ahead of the provider, mode " .. mode .. " #slow", function()
      local refetched = 0
      counters.each_seed(20, function(seed)
        local c = counters.new { seed = seed, names = ALL, delivery_delay = { ann = "5ms" },
          faults = { loss = 0.05 }, with = { state_transfer = { mode = mode } } }
        for _, name in ipairs(ALL) do c:start_sender(name, 60, "3ms") end
        c.sim:run "100ms"
        local result = c:get("cho", { timeout = "30s" })
        c:quiesce()
        assert(result.ok, result.code)
        c:check(ALL)
        refetched = refetched + tonumber(c.members.cho.barrier.duplicates) +
          tonumber(c.members.cho.nakack.repaired)
      end)
      assert(refetched > 0)
    end)

    it("serves concurrent requests one at a time, mode " .. mode .. " #slow", function()
      counters.each_seed(20, function(seed)
        local c = counters.new { seed = seed, names = { "ann", "bob", "cho", "dee" },
          filler = 50000, write_delay = "5ms", with = { state_transfer = { mode = mode } } }
        c:start_sender("ann", 80, "3ms")
        c:start_sender("bob", 80, "3ms")
        c.sim:run "50ms"
        local first, second = c:get("cho", { timeout = "30s" }), c:get("dee", { timeout = "30s" })
        c.sim:run "10ms"
        assert.equal(1, tonumber(c.members.ann.state_transfer.queued))
        c:quiesce()
        assert(first.ok and second.ok)
        assert(first.at < second.at)
        c:check { "ann", "bob", "cho", "dee" }
      end)
    end)
  end)

  it("transfers the state with 10% packet loss, in ack and nak mode", function()
    counters.each_seed(20, function(seed)
      local c, result = run_scenario { seed = seed, chatty = true,
        faults = { loss = 0.1, jitter = "2ms" },
        with = { nakack = { retransmission = seed % 2 == 0 and "nak" or "ack" } } }
      assert(result.ok, result.code)
      c:check(ALL)
    end)
  end)

  it("uses the requester's mode, which can be changed at run time", function()
    local c = counters.new { names = ALL, with = { state_transfer = { mode = "applied" } } }
    c.members.cho.state_transfer.mode = "barrier"
    local result = c:get("cho", { timeout = "5s" })
    c.sim:run "1s"
    assert(result.ok)
    assert.equal(1, tonumber(c.members.ann.barrier.closes))
    assert.equal(1, tonumber(c.members.cho.barrier.closes))
    c.members.cho.state_transfer.mode = "applied"
    assert(c:get("cho", { timeout = "5s" }))
    c.sim:run "1s"
    assert.equal(1, tonumber(c.members.ann.barrier.closes))
  end)

  it("keeps the provider's barrier closed only for running callbacks, not the backlog", function()
    counters.each_seed(20, function(seed)
      local c = counters.new { seed = seed, names = ALL, delivery_delay = { ann = "40ms" },
        with = { state_transfer = { mode = "barrier", drain_timeout = "500ms" } } }
      c:start_sender("bob", 100, "1ms")
      c:start_sender("cho", 100, "1ms")
      c.sim:run "215ms"
      local backlog = tonumber(c.members.ann.check_state.unapplied)
      assert(backlog > 100, backlog)
      local result = c:get("cho", { from = "ann", timeout = "10s" })
      local closed, since = 0, nil
      for _ = 1, 200 do
        c.sim:run "2ms"
        since = c.members.ann.barrier.closed and (since or c.sim:now()) or nil
        if since then closed = math.max(closed, c.sim:now() - since) end
      end
      c:quiesce "10s"
      assert(result.ok, tostring(result.code) .. " " .. tostring(result.detail))
      assert(closed > 0 and closed < 50e6, ("closed for %d ms"):format(closed / 1e6))
      c:check(ALL)
    end)
  end)

  it("resumes delivery at a provider whose callbacks do not return in time", function()
    -- With the 3 s delay, the requester cancels while the provider's callbacks are still running.
    for _, delivery_delay in ipairs { "300ms", "3s" } do
      local c = counters.new { names = ALL, delivery_delay = { ann = delivery_delay }, with = {
        state_transfer = { mode = "barrier", drain_timeout = "1s" } } }
      c:start_sender("bob", 5, "1ms")
      c:start_sender("cho", 5, "1ms")
      c.sim:run "100ms"
      local timeout = delivery_delay == "3s" and "500ms" or "5s"
      local result = c:get("cho", { from = "ann", timeout = timeout })
      c.sim:run "2s"
      c:quiesce "1min"
      assert.equal(delivery_delay == "300ms", result.ok == true)
      assert.is_false(c.members.ann.barrier.closed)
      assert.equal(0, tonumber(c.members.ann.check_state.unapplied))
      c:check(ALL)
    end
  end)

  it("fetches from a named provider and returns its name", function()
    local c = counters.new { names = ALL }
    local result = c:get("cho", { from = "bob" })
    c.sim:run "1s"
    assert.equal("bob", result.from)
    local problem = c:get("cho", { from = "eve" })
    c.sim:run "1s"
    assert.equal("not a member", problem.code)
  end)

  it("succeeds immediately if the requester is alone or names itself", function()
    local c = counters.new { names = { "ann" } }
    local alone = c:get "ann"
    c.sim:run "10ms"
    local own = c:get("ann", { from = "ann" })
    c.sim:run "10ms"
    assert(alone.ok and own.ok)
    assert.is_nil(c.received.ann)
  end)

  it("transfers a large state within the window and reports progress #slow", function()
    local c = counters.new { names = ALL, filler = 3000000, write_delay = "1ms",
      with = { state_transfer = { window_bytes = "256kB" } } }
    local steps, max_in_flight, last = 0, 0, 0
    c.sim:spawn(function()
      assert(c.members.cho:get_state { progress = function(done, total)
        steps, last = steps + 1, done
        assert(total == 0 or done <= total)
      end })
      c.finished = true
    end)
    while not c.finished do
      c.sim:run "10ms"
      local in_flight = tonumber(c.members.ann.state_transfer.bytes_sent) - last
      max_in_flight = math.max(max_in_flight, in_flight)
    end
    assert(steps > 180 and last > 3000000)
    assert(max_in_flight <= 256000, ("%d bytes were in flight"):format(max_in_flight))
    assert.equal(1, c.received.cho)
  end)

  it("raises state_end only after the callbacks that preceded the transfer", function()
    local log = {}
    local observer = neap.layer "observer" { doc = "Records the end of a transfer.",
      event = function(_, event)
        if event.kind == "state_end" then table.insert(log, "state_end") end
      end }
    local g = state_group.new { names = { "ann", "bob" },
      stack = neap.stack(function(s)
        return s.extend("state", { s.before("state_transfer", observer {}) })
      end) }
    g.ann.state_transfer.window_bytes = "auto" -- The whole state arrives without an ack.
    g.bob:on("message", function()
      neap.sleep "1s"
      table.insert(log, "returned")
    end)
    g.ann:send "slow"
    local result = state_group.get(g:run "10ms", "bob")
    g:run "3s"
    assert.is_true(result.ok)
    assert.same({ "returned", "state_end" }, log)
    g:close()
  end)

  it("slows the provider down to the pace of the requester's application #slow", function()
    local c = counters.new { names = ALL, filler = 5000000 }
    local chunks = 0
    c.members.cho:on("state", { chunk = function()
      chunks = chunks + 1
      neap.sleep "20ms"
    end })
    local result = c:get("cho", { timeout = "1min" })
    c.sim:run "200ms"
    assert(tonumber(c.members.ann.state_transfer.bytes_sent) <= 1e6 + chunks * 16000)
    c.sim:run "10s"
    assert(result.ok)
    assert.equal(313, chunks)
  end)
end)

describe("buffering during a state transfer", function()
  it("blocks senders above max_buffered_bytes and loses no message #slow", function()
    counters.each_seed(6, function(seed)
      local c = counters.new { seed = seed, names = ALL, filler = 400000, write_delay = "100ms",
        with = { state_transfer = { max_buffered_bytes = "2kB" },
          nakack = { window_bytes = "10kB", retransmission = seed % 2 == 0 and "ack" or "nak" },
          stable = { interval = "200ms", max_bytes = "2kB" } } }
      local result = c:get("cho", { timeout = "1min" })
      c.sim:run "50ms"
      c:start_sender("bob", 3000, "0ms")
      c.sim:run "500ms"
      local buffered = c.members.cho.state_transfer.buffered_bytes.bytes
      assert(buffered > 2000ULL and buffered < 20000ULL, tostring(buffered))
      assert(c.sent.bob < 2500, "backpressure did not block bob")
      c:quiesce "3s"
      assert(result.ok)
      assert.equal(1, tonumber(c.members.cho.state_transfer.backpressure_events))
      assert.equal(3000, c.sent.bob)
      c:check(ALL)
    end)
  end)

  it("does not delay unicasts", function()
    local c = counters.new { names = ALL, filler = 500000, write_delay = "50ms" }
    local received
    c.members.cho:on("message", function(msg) received = msg.body end)
    c:get("cho", { timeout = "1min" })
    c.sim:run "100ms"
    c.members.bob:send "later"
    c.members.bob:send("now", { to = "cho" })
    c.sim:run "50ms"
    assert.equal("now", received)
    c.sim:run "10s"
    assert.equal("later", received)
  end)
end)

describe("state request", function()
  local function fetch(c, name, options, meanwhile)
    local result = c:get(name, options)
    c.sim:run "20ms"
    if meanwhile then meanwhile() end
    c:quiesce()
    return result
  end

  it("is refused, with a reason, by a member without a state_request handler", function()
    local c = counters.new { names = ALL }
    c.members.ann:on("state_request", nil)
    local result = fetch(c, "cho", { from = "ann" })
    assert.equal("refused", result.code)
    assert.matches("the provider %l+ has no state_request handler", result.detail)
  end)

  it("is refused if the handler raises, and the provider reports the error", function()
    local c = counters.new { names = ALL }
    local reported
    c.members.ann:on("error", function(text) reported = text end)
    c.members.ann:on("state_request", function() error "no state today" end)
    local result = fetch(c, "cho", { from = "ann" })
    assert.equal("refused", result.code)
    assert.matches("no state today", reported)
    c:check(ALL)
  end)

  it("is refused in barrier mode if the provider has no barrier layer", function()
    local path = build.write("no_barrier.lua",
      'return extend("spec/support/fixtures/checked_state.lua", '
      .. '{ "No barrier.", remove "barrier" })')
    local c = counters.new { names = ALL, stacks = { ann = path } }
    c.members.cho.state_transfer.mode = "barrier"
    c:start_sender("bob", 50, "2ms")
    local result = fetch(c, "cho", { from = "ann" })
    assert.equal("refused", result.code)
    assert.matches("provider's barrier layer is missing", result.detail)
    c:check(ALL)
  end)

  it("goes to the next member after a refusal, and fails if all refuse #slow", function()
    for _, mode in ipairs { "applied", "barrier" } do
      counters.each_seed(20, function(seed)
        local c = counters.new { seed = seed, names = { "ann", "bob", "cho", "dee" },
          with = { state_transfer = { mode = mode } } }
        for _, name in ipairs { "ann", "bob", "dee" } do c:start_sender(name, 40, "3ms") end
        c.members.ann:on("state_request", nil)
        c.members.bob:on("error", function() end)
        c.members.bob:on("state_request", function(out)
          out:write "first chunk"
          error "cannot read the second chunk"
        end)
        local result = fetch(c, "dee", { timeout = "10s" })
        assert(result.ok, result.code)
        assert.equal("cho", result.from)
        assert.equal(2, tonumber(c.members.dee.state_transfer.restarts))
        c.members.cho:on("state_request", nil)
        result = fetch(c, "dee", { timeout = "10s" })
        assert.equal("refused", result.code)
        assert.equal(6, tonumber(c.members.dee.state_transfer.requests_sent))
        c:check { "ann", "bob", "cho", "dee" }
      end)
    end
  end)

  it("goes to a third member if two members request the state from each other", function()
    counters.each_seed(20, function(seed)
      local c = counters.new { seed = seed, names = ALL, filler = 100000, write_delay = "5ms" }
      c:start_sender("cho", 40, "3ms")
      local first, second = c:get("ann", { timeout = "10s" }), c:get("bob", { timeout = "10s" })
      c:quiesce()
      assert(first.ok and second.ok, tostring(first.code or second.code))
      c:check(ALL)
      assert.equal("cho", first.from)
      assert.equal("cho", second.from)
    end)
  end)

  it("is refused by a member that is fetching the state itself", function()
    local c = counters.new { names = ALL, filler = 500000, write_delay = "20ms" }
    c:get("bob", { from = "ann", timeout = "10s" })
    c.sim:run "50ms"
    local result = fetch(c, "cho", { from = "bob" })
    assert.equal("refused", result.code)
    assert.matches("is fetching the state itself", result.detail)
  end)

  it("times out without affecting message delivery #slow", function()
    for _, mode in ipairs { "applied", "barrier" } do
      counters.each_seed(20, function(seed)
        local c = counters.new { seed = seed, names = ALL, filler = 500000, write_delay = "50ms",
          delivery_delay = { ann = "4ms" }, with = { state_transfer = { mode = mode } } }
        for _, name in ipairs(ALL) do c:start_sender(name, 40, "5ms") end
        c.sim:run "60ms"
        local result = c:get("cho", { timeout = "300ms" })
        c:quiesce()
        assert.equal("timeout", result.code)
        assert.is_nil(c.received.cho)
        c:check(ALL)
        assert.is_false(c.members.ann.state_transfer.providing)
        assert.is_false(c.members.cho.state_transfer.fetching)
        assert.equal(0, tonumber(c.members.ann.nakack.holds))
      end)
    end
  end)

  it("does not lose a partially reassembled message when it is aborted", function()
    counters.each_seed(10, function(seed)
      local c = counters.new { seed = seed, names = ALL, filler = 100000, write_delay = "50ms",
        with = { frag = { frag_size = "1KB" } }, faults = { loss = 0.1 } }
      c.sim:spawn(function()
        for _ = 1, 20 do
          c.members.bob:send(("x"):rep(40000))
          neap.sleep "3ms"
        end
      end)
      for _ = 1, 10 do
        c.sim:run "10ms"
        c:get("cho", { from = "ann", timeout = "9ms" })
      end
      c:quiesce()
      assert(c.aborts > 0)
      c:check(ALL)
    end)
  end)

  it("can be repeated after it timed out waiting for a callback", function()
    local c = counters.new { names = ALL, delivery_delay = { cho = "300ms" } }
    c.members.bob:send "x"
    c.sim:run "20ms"
    for _, mode in ipairs { "applied", "barrier" } do
      c.members.cho.state_transfer.mode = mode
      local result = c:get("cho", { timeout = "50ms" })
      c.sim:run "60ms"
      assert.equal("timeout", result.code)
    end
    c.sim:run "1s"
    local result = c:get("cho", { timeout = "1s" })
    c.sim:run "1s"
    assert(result.ok, result.code)
    c:check(ALL)
  end)

  it("times out instead of deadlocking if a callback waits for a buffered multicast", function()
    for _, mode in ipairs { "applied", "barrier" } do
      local c = counters.new { names = ALL, with = { state_transfer = { mode = mode } } }
      local arrived, done
      c.members.cho:on("message", function(msg)
        if msg.body == "I am here" then arrived = true end
        while msg.body == "wait" and not arrived do neap.sleep "10ms" end
        done = done or msg.body == "wait"
      end)
      c.members.ann:send("wait", { to = "cho" })
      c.sim:run "10ms"
      local result = c:get("cho", { from = "ann", timeout = "1s" })
      c.sim:run "100ms"
      c.members.bob:send "I am here"
      c.sim:run "500ms"
      assert(not result.code and not result.ok and not arrived)
      c.sim:run "1s"
      assert.equal("timeout", result.code)
      assert(done)
      assert.is_false(c.members.cho.barrier.closed)
      c.sim:settle()
    end
  end)

  it("is retried if the provider's hold expires", function()
    counters.each_seed(20, function(seed)
      local c = counters.new { seed = seed, names = ALL, delivery_delay = { ann = "3ms" },
        filler = 100000,
        with = { state_transfer = { hold_timeout = "200ms" }, fd_all = { timeout = "60s" } } }
      for _, name in ipairs(ALL) do c:start_sender(name, 60, "3ms") end
      c.sim:run "100ms"
      c.sim:cut { from = "bob", to = "cho" } -- cho cannot refetch bob's multicasts.
      local result = c:get("cho", { timeout = "1min" })
      c.sim:run "2s"
      c.sim:heal()
      c:quiesce()
      assert(result.ok, result.code)
      c:check(ALL)
    end)
  end)

  it("restarts if the provider crashes before the redelivery is complete", function()
    counters.each_seed(20, function(seed)
      local c = counters.new { seed = seed, names = ALL, delivery_delay = { ann = "4ms" },
        with = { nakack = { retransmission = "ack" },
          fd_all = { timeout = "600ms", interval = "100ms" },
          verify_suspect = { timeout = "200ms" } } }
      c:start_sender("bob", 150, "2ms")
      c.sim:run "100ms"
      -- cho cannot refetch bob's multicasts until after ann has crashed.
      local rule = c.sim:drop { from = "bob", to = "cho", layer = "nakack", type = "xmit_rsp" }
      local result = c:get("cho", { timeout = "1min" })
      c.sim:run "100ms"
      c.sim:kill("ann", { silent = true })
      c.sim:run "2s"
      c.sim:clear(rule)
      c:quiesce "10s"
      assert(result.ok, result.code)
      assert.equal("bob", result.from)
      c:check { "bob", "cho" }
    end)
  end)

  for _, mode in ipairs { "applied", "barrier" } do
    it("includes a departed sender's unprocessed multicasts, mode " .. mode .. " #slow", function()
      for delay = -700, 700, 100 do -- From the request to the departure, in ms.
        local c = counters.new { seed = delay + 1000, names = ALL, filler = 200000,
          delivery_delay = { ann = "20ms" }, with = { state_transfer = { mode = mode } } }
        c.sim:set { from = "ann", to = "cho", capacity = "100kB", queue = "16kB" }
        c:start_sender("bob", 200, "100us")
        c.sim:run "50ms"
        c.sim:spawn(function()
          neap.sleep(math.max(delay, 0) .. "ms")
          if delay % 200 == 0 then c.members.bob:leave() else c.sim:kill "bob" end
        end)
        c.sim:run(math.max(-delay, 0) .. "ms")
        local result = c:get("cho", { from = "ann" })
        c:quiesce "15s"
        assert(result.ok, result.code)
        assert.matches("^bob=200/", c:check { "ann", "cho" })
        c.sim:close()
      end
    end)

    it("includes them if the sender dies during a long callback, mode " .. mode .. " #slow",
      function()
      for delay = 0, 1000, 200 do -- From the request to the crash, in ms.
        local c = counters.new { seed = delay + 1, names = ALL, delivery_delay = { ann = "400ms" },
          with = { state_transfer = { mode = mode } } }
        c:start_sender("bob", 10, "100us")
        c.sim:run "50ms"
        local result = c:get("cho", { from = "ann" })
        c.sim:run(delay .. "ms")
        c.sim:kill "bob"
        c:quiesce "15s"
        assert(result.ok, result.code)
        assert.matches("^bob=10/", c:check { "ann", "cho" })
        c.sim:close()
      end
    end)

    it("includes them if it is queued behind that sender's request, mode " .. mode .. " #slow",
      function()
      counters.each_seed(4, function(seed)
        local c = counters.new { seed = seed, names = ALL, latency = "5ms", filler = 100000,
          write_delay = "100ms", delivery_delay = { ann = "20ms" },
          with = { state_transfer = { mode = mode } } }
        c:start_sender("bob", 200, "100us")
        c.sim:run "50ms"
        c:get("bob", { from = "ann" })
        c.sim:run "50ms"
        local result = c:get("cho", { from = "ann" })
        c.sim:run "50ms"
        c.sim:spawn(function() c.members.bob:leave() end)
        c:quiesce "15s"
        assert(result.ok, result.code)
        assert.matches("^bob=200/", c:check { "ann", "cho" })
        c.sim:close()
      end)
    end)
  end

  for _, stack in ipairs { "tcp", "state" } do
    it("gives a joiner the multicasts of a member that is leaving, on " .. stack .. " #slow",
      function()
        for delay = 0, 90, 10 do -- From the call of leave to the join, in ms.
          local c = counters.new { seed = delay + 1, stack = stack, latency = "10ms",
            faults = stack == "state" and { capacity = "5MB", queue = "64kB" } or nil }
          local result
          c.sim:spawn(function()
            for _ = 1, 100 do assert(c.members.bob:send(("x"):rep(20000))) end
            neap.spawn(function() c.members.bob:leave() end)
            neap.sleep(delay .. "ms")
            c:join("cho", { now = true }):on("view", function()
              result = result or c:get("cho", { from = "ann" })
            end)
          end)
          c:quiesce "15s"
          assert(result.ok, result.code)
          assert.matches("^bob=100/", c:check { "ann", "cho" })
          c.sim:close()
        end
      end)
  end

  it("is dropped when the requester leaves, whether active or queued", function()
    counters.each_seed(20, function(seed)
      local c = counters.new { seed = seed, names = { "ann", "bob", "cho", "dee" },
        filler = 500000, write_delay = "300ms",
        with = { state_transfer = { mode = seed % 2 == 0 and "applied" or "barrier" } } }
      c:start_sender("ann", 60, "20ms")
      c:get "bob"
      c:get "cho"
      local result = c:get("dee", { timeout = "1min" })
      c.sim:run "50ms"
      assert.equal(2, tonumber(c.members.ann.state_transfer.queued))
      c.members.cho:leave { wait = false }
      c.sim:run "1500ms"
      assert.equal(1, tonumber(c.members.ann.state_transfer.queued))
      c.members.bob:leave { wait = false }
      c:quiesce()
      assert(result.ok)
      c:check { "ann", "dee" }
      assert.equal(0, tonumber(c.members.ann.nakack.holds))
    end)
  end)

  it("completes after a paused provider resumes", function()
    local c = counters.new { names = ALL, filler = 500000, write_delay = "5ms" }
    c:start_sender("bob", 100, "3ms")
    local result = fetch(c, "cho", { timeout = "1min" }, function()
      c.sim:pause "ann"
      c.sim:run "3s"
      c.sim:resume "ann"
    end)
    assert(result.ok)
    c:check(ALL)
  end)

  it("is refused inside a message callback or without a state handler", function()
    local c = counters.new { names = ALL }
    local code, detail
    c.members.cho:on("message", function()
      local _
      _, code, detail = c.members.cho:get_state()
    end)
    c.members.ann:send "x"
    c.sim:run "100ms"
    assert.equal("refused", code)
    assert.matches("callback would wait for itself", detail)
    c.members.cho:on("state", nil)
    local result = fetch(c, "cho")
    assert.equal("refused", result.code)
    assert.matches("no state handler", result.detail)
  end)
end)
