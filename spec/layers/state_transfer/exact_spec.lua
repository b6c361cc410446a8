-- A transferred state is exact, whatever the provider's handlers do, and calls wait for it.

local PRIVATE = require "neap.runtime.private"
local group = require "support.group"
local neap = require "neap"

local STACKS = { "state", "tcp #slow", "vsync", "total #slow", "jgroups_udp_new #slow" }

-- Returns a group in which each multicast, and each call of "add", increments g.totals[name] twice.
-- Between the two, the handler runs g.work(name, body).
local function new(stack, with)
  local g = group.new { stack = type(stack) == "string" and stack:match "^%S+" or stack,
    with = with }
  g.totals, g.work = {}, function() end
  for _, name in ipairs(g.names) do
    local function add(body)
      g.totals[name] = g.totals[name] + 1
      g.work(name, body)
      g.totals[name] = g.totals[name] + 1
    end
    g.totals[name] = 0
    g[name]:on("message", function(msg)
      assert(not msg.replayed)
      if not msg.to then add(msg.body) end
    end)
    g[name]:serve("add", add)
    g[name]:serve("total", function() return g.totals[name] end)
    g[name]:on("state_request", function() return tostring(g.totals[name]) end)
    g[name]:on("state", function(text) g.totals[name] = tonumber(text) end)
  end
  return g
end

local function start(g, f)
  local result = {}
  g.sim:spawn(function()
    result.value, result.code, result.detail, result.results = f()
    result.is_done = true
  end)
  return result
end

local function fetch(g, timeout)
  return start(g, function() return g.cho:get_state { from = "ann", timeout = timeout } end)
end

local function expect_totals(g, count)
  assert.same({ ann = 2 * count, bob = 2 * count, cho = 2 * count }, g.totals)
  assert.equal(0, g.ann.nakack.holds)
  g:close()
end

local function read_slowly(g, time)
  g.ann:on("state_request", function()
    neap.sleep(time)
    return tostring(g.totals.ann)
  end)
end

for _, stack in ipairs(STACKS) do
  describe("a transferred state, on " .. stack, function()
    it("is exact under constant load if all handlers yield #slow", group.seeds(function()
      local g, count = new(stack), 0
      function g.work(name) neap.sleep(name == "ann" and "300ms" or "20ms") end
      read_slowly(g, "400ms")
      g.sim:set { loss = 0.05 }
      local result = {}
      for _, name in ipairs { "ann", "bob" } do
        g.sim:spawn(function()
          while not result.is_done do
            count = count + 2
            assert(g[name]:send("x", { oob = stack == "state" and count % 3 == 0 }))
            neap.spawn(function() g[name]:call(nil, "add", "x", { timeout = 0 }) end)
            neap.sleep "170ms"
          end
        end)
      end
      result = fetch(g:run "1s")
      g:run "40s" -- ann is overloaded, and must first catch up with cho.
      assert(result.value, result.detail)
      expect_totals(g:run "2min", count)
    end))

    it("is only delayed by a slow state_request, up to drain_timeout #slow", function()
      local g = new(stack)
      read_slowly(g, "170s")
      local result = fetch(g)
      g:run "171s"
      assert(result.value, result.detail)
      read_slowly(g, "190s")
      result = fetch(g)
      g:run "195s"
      assert.equal('the "state_request" handler at ann has not finished', result.detail)
      expect_totals(g, 0)
    end)

    for _, kind in ipairs { "message handler", "service" } do
      local function send(g)
        if kind == "service" then return g.bob:call(nil, "add", "slow", { timeout = 0 }) end
        return g.bob:send "slow"
      end

      it("is only delayed by a slow " .. kind .. " #slow", function()
        local g = new(stack)
        function g.work(name) if name == "ann" then neap.sleep "2min" end end
        start(g, function() return send(g) end)
        local result = fetch(g:run "100ms")
        g:run "119s"
        assert.is_nil(result.is_done)
        g:run "2s"
        assert(result.value, result.detail)
        expect_totals(g, 1)
      end)

      it("fails and names a " .. kind .. " that calls the requester #slow", function()
        local g, call = new(stack), {}
        function g.work(name)
          if name ~= "ann" then return end
          neap.sleep "200ms"
          call = { g.ann:call("cho", "total", nil, { timeout = "1h" }) }
        end
        start(g, function() return send(g) end)
        local result = fetch(g:run "100ms")
        g:run "4s"
        assert.matches(kind == "service" and "service 'add'" or '"message" handler', result.detail)
        assert.matches("at ann waits for cho", result.detail)
        assert.same({ "refused", "not run" }, { call[2], call[4].status })
        expect_totals(g, 1)
      end)
    end

    it("precedes the calls that arrive during the transfer, except inspections", function()
      local g = new(stack)
      g.totals.ann, g.totals.bob = 100, 100
      read_slowly(g, "1s")
      fetch(g)
      local total = start(g, function() return g.bob:call("cho", "total") end)
      if g.cho.flush then g:run "50ms" end -- A multicast before the flush precedes the state.
      local all = start(g, function() return g.bob:call(nil, "add") end)
      g:run "100ms"
      local look = start(g, function() return g.bob:call("cho", "neap.look", "name") end)
      g:run "500ms"
      assert.same({ true, 0 }, { look.value ~= nil, g.totals.cho })
      g:run "1s"
      assert(total.value >= 100 and all.is_done)
      expect_totals(g, 51)
    end)

    it("gives no result to those calls if the transfer fails, but loses no update #slow", function()
      for _, timeout in ipairs { "500ms", 0 } do
        local g = new(stack)
        g.ann:on("error", function() end)
        g.ann:on("state_request", function() return nil, "no state", neap.sleep "1s" end)
        local result = fetch(g, timeout)
        local one = start(g, function() return g.bob:call("cho", "add") end)
        local early = start(g, function() return g.bob:call(nil, "add") end)
        local late = start(g:run "200ms", function() return g.bob:call(nil, "add") end)
        g:run "2s"
        assert.same({ true, "not run" }, { result.value == nil, one.results.status })
        for _, call in ipairs { early, late } do
          local code = call == early and g.cho.flush and "skipped" or "reset"
          assert.same({ code, "unknown" }, { call.results.cho.code, call.results.cho.status })
        end
        expect_totals(g, 2)
      end
    end)
  end)
end

describe("a provider that waits for its handlers", function()
  it("keeps delivering the multicasts of other senders, and acks them", function()
    local g = new("state", { nakack = { window_messages = 64, retransmission = "ack" } })
    function g.work(name, body) if name == "ann" and body == "slow" then neap.sleep "20s" end end
    g.bob:send "slow"
    local result = fetch(g:run "100ms")
    start(g, function() for _ = 1, 500 do g.cho:send "x" end end)
    g:run "15s"
    assert.equal(1001, g.totals.ann)
    g:run "6s"
    assert(result.value, result.detail)
    expect_totals(g, 501)
  end)

  it("lets them make synchronous multicasts", group.seeds(function()
    local g, count = new "state", 0
    function g.work(name, body)
      if name ~= "ann" or body ~= "relay" then return end
      neap.sleep "30ms"
      count = count + 1
      neap.assert(g.ann:send("x", { rsvp = true, timeout = "1s" }))
    end
    for _, name in ipairs { "bob", "cho" } do
      for _ = 1, 50 do g[name]:send "relay" end
      g:run "10ms"
    end
    local result = fetch(g)
    g:run "3s" -- ann takes 1.6 s for the relays that cho has handled.
    assert(result.value, result.detail)
    g:run "5s"
    expect_totals(g, 100 + count)
  end))

  it("lets them wait for a later multicast", function()
    local g, has_arrived = new "state", false
    function g.work(name, body)
      has_arrived = has_arrived or name == "ann" and body == "later"
      while name == "ann" and not has_arrived do neap.sleep "10ms" end
    end
    g.bob:send "first"
    local result = fetch(g:run "100ms")
    g:run "100ms".cho:send "later"
    g:run "1s"
    assert(result.value, result.detail)
    expect_totals(g, 2)
  end)

  it("first fills the gap below an OOB multicast", function()
    local g = new "state"
    local loss = g.sim:drop { from = "bob", to = "ann", layer = "nakack", body = "lost" }
    g.bob:send "lost"
    g.bob:send("ahead", { oob = true })
    local result = fetch(g:run "100ms")
    g:run "100ms".bob:send("further ahead", { oob = true })
    g:run "1s".sim:clear(loss)
    g:run "3s"
    assert(result.value, result.detail)
    expect_totals(g, 3)
  end)

  it("blames them, and not silence, in mode barrier", function()
    local g = new("state", { state_transfer = { mode = "barrier" } })
    function g.work(name) if name == "ann" then neap.sleep "2min" end end
    g.bob:send "slow"
    local result = fetch(g:run "100ms")
    g:run "121s"
    assert.equal("the state provider's callbacks did not return in time", result.detail)
    expect_totals(g, 1)
  end)

  it("gives up after drain_timeout, and names the handler #slow", function()
    local g = new "state"
    function g.work(name) if name == "ann" then neap.sleep "10min" end end
    g.bob:send "stuck"
    local result = fetch(g:run "100ms")
    g:run "4min"
    assert.equal("the message handler at ann has not finished with the multicasts of bob",
      result.detail)
    expect_totals(g:run "7min", 1)
  end)
end)

describe("a provider that reads its state", function()
  it("serves a call that is queued behind a multicast", function()
    local g = new "state"
    function g.work(name) if name == "ann" then neap.sleep "100ms" end end
    read_slowly(g, "3s")
    g.bob:send "x"
    fetch(g:run "10ms")
    for _ = 1, 2 do g.bob:send "x" end
    local total = start(g:run "500ms", function() return g.bob:call("ann", "total") end)
    g:run "100ms"
    assert.equal(2, total.value)
    expect_totals(g:run "5s", 3)
  end)

  it("streams it although its receive queue is full #slow", function()
    local g, count = new "state", 0
    function g.work(name) if name == "ann" and not g.is_reading then neap.sleep "3s" end end
    g.ann:on("state_request", function(out)
      g.is_reading = true
      out:write(tostring(g.totals.ann))
      for _ = 1, 100 do assert(out:write((" "):rep(50000))) end
    end)
    for _, name in ipairs(g.names) do
      start(g, function()
        for _ = 1, 300 do count = g[name]:send(("x"):rep(50000)) and count + 1 end
      end)
    end
    local result = fetch(g:run "2s")
    g:run "10s"
    assert(result.value, result.detail)
    expect_totals(g:run "10s", 900)
  end)

  it("does not report a state_request that raises because its member is leaving", function()
    local g, failure = new "state", nil
    g.ann:on("state_request", function(out)
      repeat
        neap.sleep "100us"
        failure = select(2, out:write "")
      until failure
      error(failure)
    end)
    local result = fetch(g)
    g:run "100ms"
    local left = start(g, function() return g.ann:leave { timeout = "10ms" } end)
    g:run "5s"
    assert.same({ "closed", "timeout", true }, { failure, left.code, result.is_done })
    assert.is_nil(result.value)
    g:close()
  end)

  it("fails the transfer if state_request waits for a multicast of its own", function()
    local g = new "state"
    g.ann:on("state_request", function() g.ann:send("x", { rsvp = true, timeout = 0 }) end)
    local result = fetch(g)
    g:run "4s"
    assert.matches('the "state_request" handler at ann waits for cho', result.detail)
    expect_totals(g, 1)
  end)
end)

describe("a requester", function()
  it("answers from the old state only the calls of its own running services", function()
    local g, log = new "state", {}
    g.totals.ann = 40
    g.cho:serve("slow", function()
      neap.sleep "1s"
      table.insert(log, (g.cho:call("cho", "total")))
      neap.sleep "1s"
    end)
    start(g, function() return g.bob:call("cho", "slow") end)
    local result = fetch(g:run "100ms")
    start(g:run "1s", function() table.insert(log, (g.cho:call("cho", "total"))) end)
    g:run "5s"
    assert(result.value, result.detail)
    assert.same({ 0, 40 }, log)
    g:close()
  end)

  it("refuses a handler's waiting call to itself when the transfer restarts", function()
    local g, code = new "state", nil
    g.ann:on("error", function() end)
    g.ann:on("state_request", function(out)
      out:write "1"
      neap.sleep "1s"
      return nil, "broken"
    end)
    g.cho:on("message", function()
      code = select(2, g.cho:call("cho", "total", nil, { timeout = 0 }))
    end)
    local result = start(g, function() return g.cho:get_state() end)
    assert(g:run "200ms".bob:send("x", { to = "cho" }))
    g:run "2s"
    assert.same({ true, "refused" }, { result.value, code })
    g:close()
  end)

  it("serves calls again after a failed fetch whose caller was abandoned", function()
    local g, caller = new "state", nil
    read_slowly(g, "1s")
    g.cho:on("error", function() end)
    g.cho:on("state", function() return nil, "broken" end)
    start(g, function()
      caller = coroutine.running()
      return g.cho:get_state()
    end)
    g:run "100ms".cho[PRIVATE].world:abandon(caller)
    assert.equal(0, g:run "2s":call(function() return g.bob:call("cho", "total") end))
    g:close()
  end)

  it("runs a waiting call to all before the state of a provider that never had it", function()
    local g, log = new "state", {}
    function g.work(name) if name == "cho" then table.insert(log, "call") end end
    g.cho:on("state", function(text) table.insert(log, text) end)
    g.sim:set { from = "bob", to = "cho", latency = "2s" }
    local call = start(g, function() return g.bob:call(nil, "add", "x", { timeout = 0 }) end)
    g:run "100ms".sim:join("chat", { stack = "state", name = "dan",
      on = { state_request = function() return "dan's state" end } })
    local result = start(g:run "1s", function() return g.cho:get_state { from = "dan" } end)
    g:run "5s"
    assert(result.value, result.detail)
    assert.same({ "call", "dan's state" }, log)
    assert.equal("reset", call.results.cho.code)
    g:close()
  end)

  it("lets its state handler call the other members", function()
    local g, results = new "state", nil
    g.cho:on("state", function() results = g.cho:call(nil, "total", nil, { loopback = false }) end)
    local result = fetch(g)
    g:run "1s"
    assert.same({ true, 2 }, { result.value, #results })
    g:close()
  end)

  for _, to in ipairs { "cho", false } do
    it(("gives a call to %s no result before get_state has returned its failure"):format(
      to or "all"), function()
      local g = new "state"
      g.cho:on("state", { abort = function() neap.sleep "3s" end }) -- It delays the failure.
      g.ann:on("state_request", function(out)
        out:write "1"
        neap.sleep "100ms"
        return nil, "broken"
      end)
      g.ann:on("error", function() end)
      assert(g.ann:send "x")
      local result = fetch(g:run "100ms")
      local call = start(g:run "1s", function() return g.bob:call(to or nil, "total") end)
      g:run "1s"
      assert.same({}, { result.is_done, call.is_done })
      g:run "2s"
      assert.equal("refused", result.code)
      assert.equal(2, g:call(function() return g.bob:call("cho", "total") end))
      g:close()
    end)
  end

  for _, stack in ipairs { "vsync", "total" } do
    for _, outcome in ipairs { "succeeds", "fails" } do
      it(("keeps a call to all in order on %s if its fetch %s"):format(stack, outcome), function()
        local g, logs = new(stack), { bob = {}, cho = {} }
        function g.work(name, body) table.insert(logs[name] or {}, body) end
        for name, log in pairs(logs) do
          g[name]:on("view", function() table.insert(log, "view") end)
        end
        if outcome == "fails" then g.ann:on("state_request", nil) end
        local call = start(g, function() return g.bob:call(nil, "add", "call") end)
        start(g, function() return g.bob:send "message" end)
        local result = fetch(g)
        g:run "3s"
        assert.equal(outcome == "succeeds", result.value == true)
        assert.same({ "call", "message", "view" }, logs.bob)
        assert.same(logs.bob, logs.cho)
        assert.same({ "skipped", "unknown" }, { call.results.cho.code, call.results.cho.status })
        expect_totals(g, 2)
      end)
    end
  end

  it("does not answer its own call from the old state while a call to all is running", function()
    local g, nested = new "total", nil
    function g.work(name)
      neap.sleep "1s"
      if name == "cho" then nested = select(2, g.cho:call("cho", "total")) end
    end
    start(g, function() return g.bob:call(nil, "add") end)
    fetch(g)
    local own = start(g:run "100ms", function() return g.cho:call("cho", "total") end)
    g:run "3s"
    assert.same({ 2, "refused" }, { own.value, nested })
    expect_totals(g, 1)
  end)

  it("runs its own calls in order, although a handler starts between them", function()
    local g, order = new "state", {}
    g.cho:serve("log", function(text) table.insert(order, text) end)
    g.cho:on("message", function() neap.sleep "200ms" end)
    read_slowly(g, "1s")
    g.sim:set { from = "cho", to = "ann", latency = "300ms" }
    fetch(g)
    start(g, function() return g.cho:call("cho", "log", "first") end)
    g:run "10ms".bob:send("slow", { to = "cho" })
    start(g:run "10ms", function() return g.cho:call("cho", "log", "second") end)
    g:run "4s"
    assert.same({ "first", "second" }, order)
    g:close()
  end)

  it("refuses a call to itself from its state handler at once", function()
    local g, own, other = new "state", nil, nil
    g.cho:on("state", function()
      own, other = { g.cho:call("cho", "total") }, g.cho:call("bob", "total")
    end)
    local result = fetch(g)
    g:run "100ms"
    assert.same({ true, "refused", 0 }, { result.value, own[2], other })
    assert.matches('a call to itself in the "state" handler would wait', own[3])
    g:close()
  end)

  it("serves calls after a fetch from a layer that knows nothing of them", function()
    local empty = neap.layer "empty_state" { doc = "Fails every fetch.", provides = "state",
      event = function(self, event)
        if event.kind ~= "get_state" then return end
        self:event_up("state_failed", { request_id = event.request_id, reason = "no state",
          code = require("neap.base.cdef").NEAP_REFUSED })
        return "stop"
      end }
    local g = new "lan"
    for _, name in ipairs(g.names) do assert(g[name].stack:insert(empty {}, { above = "rsvp" })) end
    local result = fetch(g)
    local total = start(g:run "100ms", function() return g.bob:call("cho", "total") end)
    g:run "100ms"
    assert.same({ "no state", 0 }, { result.detail, total.value })
    g:close()
  end)

  it("limits the calls that wait for its state #slow", function()
    local g, refused = new "state", 0
    read_slowly(g, "1s")
    fetch(g)
    for index = 1, 1100 do
      start(g, function()
        local _, code = g[index % 2 == 0 and "ann" or "bob"]:call("cho", "total")
        if code then refused = refused + 1 end
        assert(not code or code == "would block")
      end)
    end
    g:run "3s"
    assert.equal(76, refused)
    g:close()
  end)

  it("is not given a state whose end digest is above its start digest", function()
    -- ann's first DIGEST replaces the next one, so that END lists a later multicast.
    local first, is_start = nil, false
    local outdater = neap.layer "outdater" { doc = "Repeats an old start digest.",
      headers = { { "changed" } },
      each_down = function(self, m)
        if m.from == "ann" and m.to == "cho" and (m.body or ""):find "^%z\3" then
          first, is_start = first or m.body, not is_start
          if is_start then self:set_body(m, first) end
        end
        self:pass_down(m)
      end }
    local g = new(group.stack_with(outdater {}, "gms", "state"),
      { nakack = { retransmission = "nak" }, stable = { interval = "1h" } })
    fetch(g)
    g:run "100ms".sim:drop { from = "ann", to = "bob" } -- bob must not purge "x".
    g.sim:set { from = "bob", to = "cho", latency = "200ms" }
    g.bob:send "x"
    g:run "100ms"
    local result = fetch(g)
    g:run "300ms"
    assert.same({ "refused", "the state provider sent an inexact state" },
      { result.code, result.detail })
    assert.equal(2, g.totals.cho) -- "x" has been applied once.
    g:close()
  end)
end)

describe("a state callback that returns nil, reason", function()
  local function fail() return nil, "system", "disk full" end

  for name, handlers in pairs { state_request = { state_request = fail }, state = { state = fail },
    begin = { state = { begin = fail } }, chunk = { state = { chunk = fail } },
    commit = { state = { commit = fail } } } do
    it("fails the transfer, and is reported: " .. name, function()
      local g, reported = new "state", nil
      local channel = handlers.state and g.cho or g.ann
      channel:on(next(handlers))
      channel:on("error", function(text) reported = text end)
      local result = fetch(g)
      g:run "1s"
      local text = ('the "%s" handler has failed: system: disk full'):format(name)
      assert.same({ "refused", text }, { result.code, result.detail })
      assert.matches(text, reported)
      g:close()
    end)
  end
end)
