-- Sending: multicast, unicast, backpressure, RSVP, flush_sent, and flushing before leave.

local PRIVATE = require "neap.runtime.private"
local fails = require("support.expect").fails
local group = require "support.group"
local neap = require "neap"

-- Runs f in a coroutine, advances virtual time by 30 seconds, and returns f's results.
local function in_sim(sim, f)
  local result
  sim:spawn(function() result = { f() } end)
  sim:run "30s"
  assert(result, "the coroutine did not finish within 30s")
  return unpack(result)
end

describe("send", function()
  local sim, m
  before_each(function() m, sim = group.together { names = { "ann", "bob", "cho" } } end)

  it("multicasts by default, and unicasts to a name or an address", function()
    assert.is_true(m.ann:send "all")
    assert.is_true(m.ann:send("name", { to = "bob" }))
    assert.is_true(m.ann:send("address", { to = m.bob.address }))
    sim:settle()
    assert.equal(3, #m.bodies.bob)
    assert.same({ "all" }, m.bodies.cho)
    assert.same({ "all" }, m.bodies.ann)
  end)

  it("bypasses ordering with oob, and retransmission with reliable = false", function()
    sim:drop { from = "ann", to = "bob", body = "lost", times = 1 }
    m.ann:send "lost"
    m.ann:send("first", { oob = true })
    sim:drop { from = "ann", to = "bob", body = "gone", times = 1 }
    m.ann:send("gone", { reliable = false })
    m.ann:send("here", { reliable = false })
    sim:run "5s"
    local received = table.concat(m.bodies.bob, " ")
    assert.equal("first here lost", received)
    assert.is_true(#m.bodies.cho == 4)
  end)

  it("skips the sender with loopback = false", function()
    m.ann:send("x", { loopback = false })
    sim:settle()
    assert.same({}, m.bodies.ann)
    assert.same({ "x" }, m.bodies.bob)
  end)

  it("fails if the destination is not a member", function()
    local ok, code, detail = m.ann:send("x", { to = "zoe" })
    assert.is_nil(ok)
    assert.equal("not a member", code)
    assert.truthy(detail:find("'zoe' is not in view", 1, true))
  end)

  it("raises at the caller's line for invalid arguments", function()
    fails("send: unknown option 'tu' (did you mean 'to'?)", m.ann.send, m.ann, "x", { tu = "bob" })
    fails("send: body must be a string, a table, a string.buffer, a pointer or nil, got boolean",
      m.ann.send, m.ann, true)
    fails("option 'loopback' must be a boolean, got string",
      m.ann.send, m.ann, "x", { loopback = "no" })
    fails("'timeout' requires option 'rsvp'", m.ann.send, m.ann, "x", { timeout = "1s" })
    fails("'rsvp' must be true", m.ann.send, m.ann, "x", { rsvp = "deliver" })
    local ok, problem = pcall(function() m.ann:send("x", { tu = 1 }) end)
    assert.is_false(ok)
    assert.truthy(problem:match "send_spec.lua:%d+: send: unknown option")
  end)

  it("rejects an oversized body and reports the limit", function()
    local m2 = group.together { with = { frag = { max_message = "100KB" } }, stack = "lan" }
    local ok, code, detail = m2.ann:send(("x"):rep(100001))
    assert.is_nil(ok)
    assert.equal("too big", code)
    assert.equal("100001 bytes; this stack carries at most 100000", detail)
  end)

  it("returns 'would block' under backpressure outside a coroutine", function()
    local code
    for _ = 1, 1000 do
      local ok
      ok, code = m.ann:send(("x"):rep(60000))
      if not ok then break end
    end
    assert.equal("would block", code)
  end)

  it("yields under backpressure in a coroutine, unless block = false", function()
    local sent, refused = 0, nil
    sim:spawn(function()
      for _ = 1, 300 do
        assert(m.ann:send(("x"):rep(60000)))
        sent = sent + 1
      end
    end)
    sim:spawn(function()
      neap.sleep "1us"
      refused = { m.ann:send("y", { block = false }) }
    end)
    sim:run "60s"
    assert.equal(300, sent)
    assert.same({ nil, "would block" }, { unpack(refused, 1, 2) })
    assert.equal(300, #m.bodies.bob)
  end)

  it("forgets blocked sends and flushes that have timed out", function()
    m, sim = group.together { stack = "lan" }
    sim:pause "bob"
    sim:spawn(function() while true do m.ann:send(("x"):rep(60000)) end end)
    sim:run "1s"
    sim:spawn(function()
      for _ = 1, 20 do
        assert.equal("timeout", select(2, m.ann:send("x", { rsvp = true, timeout = "1ms" })))
        assert.equal("timeout", select(2, m.ann:flush_sent { timeout = "1ms" }))
      end
    end)
    sim:run "1s"
    local queue = m.ann[PRIVATE].sender.queues.all
    assert.equal(queue.first, queue.last)
  end)

  it("emits 'writable' when backpressure ends", function()
    local writable = 0
    m.ann:on("writable", function() writable = writable + 1 end)
    repeat
      local ok = m.ann:send(("x"):rep(60000))
    until not ok
    sim:run "5s"
    assert.is_true(writable > 0)
    assert.is_true(m.ann:send "x")
  end)

  -- Sends until two consecutive sends are rejected. Returns the number of accepted messages.
  local function fill(to)
    local sent = 0
    while m.ann:send(("x"):rep(60000), { to = to, block = false }) do sent = sent + 1 end
    local _, code = m.ann:send(("x"):rep(60000), { to = to, block = false })
    assert.equal("would block", code)
    return sent
  end

  it("emits 'writable' once per destination that had a rejected send", function()
    local events = {}
    m.ann:on("writable", function(to)
      events[#events + 1] = to or "all"
      assert.is_true(m.ann:send("retry", { to = to, block = false }))
    end)
    fill()
    fill "bob"
    sim:run "20s"
    table.sort(events)
    assert.same({ "all", "bob" }, events)
    for _ = 1, 10 do m.ann:send("x", { block = false }) end
    sim:run "20s"
    assert.equal(2, #events) -- No send was rejected, so there is no new "writable" event.
    fill "bob"
    sim:run "20s"
    assert.equal("bob", events[3])
  end)

  it("emits 'writable' only for rejected sends, after suspended senders finish #slow", function()
    local events = 0
    m.ann:on("writable", function()
      events = events + 1
      assert.is_true(m.ann:send("behind them", { block = false }))
    end)
    sim:spawn(function()
      for _ = 1, 300 do assert(m.ann:send(("x"):rep(60000))) end
    end)
    sim:run "60s"
    assert.equal(0, events)
    fill()
    for n = 1, 50 do
      sim:spawn(function() assert(m.ann:send(("%02d"):format(n) .. ("x"):rep(60000))) end)
    end
    sim:run "60s"
    assert.equal(1, events)
    assert.equal("behind them", m.bodies.bob[#m.bodies.bob])
    assert.equal("50", m.bodies.bob[#m.bodies.bob - 1]:sub(1, 2))
  end)

  it("explains 'not a member' while the view without the destination is still queued", function()
    local bob, sent = m.bob.address, nil
    for _, channel in ipairs { m.ann, m.cho } do -- Either may be the coordinator.
      channel:on("decision", function(decision) -- This event precedes the view.
        if decision.text:find "^removed" then sent = { channel:send("x", { to = bob }) } end
      end)
    end
    m.bob:leave { wait = false }
    sim:run "5s"
    assert.same({ nil, "not a member", "'bob' has left the view" }, sent)
  end)

  it("emits 'writable' when a blocked destination crashes, then fails to send", function()
    local events = {}
    m.ann:on("writable", function(to) events[#events + 1] = to end)
    fill "bob"
    sim:kill("bob", { silent = true })
    sim:run "60s"
    assert.same({ "bob" }, events)
    assert.same({ nil, "not a member" }, { (m.ann:send("x", { to = "bob" })),
      (select(2, m.ann:send("x", { to = "bob" }))) })
  end)
end)

describe("a synchronous send", function()
  local sim, m
  before_each(function()
    m, sim = group.together { names = { "ann", "bob", "cho" }, stack = "lan" }
  end)

  it("returns when all members have acked", function()
    local ok, result = in_sim(sim, function() return m.ann:send("now", { rsvp = true }) end)
    assert.is_true(ok)
    assert.same({ acked = { "ann", "bob", "cho" }, left = {} }, result)
    assert.same({ "now" }, m.bodies.bob)
  end)

  it("waits for the receiver's callback only with rsvp = 'delivery'", function()
    m.bob:on("message", function() neap.sleep "1s" end)
    local elapsed = {}
    for _, ack_on in ipairs { "reception", "completion", "delivery" } do
      in_sim(sim, function()
        local before = neap.now()
        assert(m.ann:send("now", { rsvp = ack_on, timeout = "5s" }))
        elapsed[ack_on] = neap.now() - before
      end)
    end
    assert.is_true(elapsed.reception < 100e6)
    assert.is_true(elapsed.completion < 100e6)
    assert.is_true(elapsed.delivery >= 1e9)
  end)

  it("lists the members that have not acked on timeout", function()
    sim:pause "cho"
    local ok, code, detail = in_sim(sim, function()
      return m.ann:send("now", { rsvp = true, timeout = "2s" })
    end)
    assert.is_nil(ok)
    assert.equal("timeout", code)
    assert.same({ "cho" }, detail.missing)
  end)

  it("returns a handle with wait = false", function()
    local handle = m.ann:send("commit", { rsvp = "delivery", wait = false })
    local missing = { unpack(handle.missing) }
    table.sort(missing)
    assert.same({ "ann", "bob", "cho" }, missing)
    local ok = in_sim(sim, function() return handle:wait "2s" end)
    assert.is_true(ok)
    assert.same({}, handle.missing)
    assert.is_true(handle.acked.bob > 0 and handle.acked.bob < "1s")
  end)

  it("lists the missing members when handle:wait times out", function()
    sim:pause "cho"
    local handle = m.ann:send("commit", { rsvp = true, wait = false })
    local ok, code, detail = in_sim(sim, function() return handle:wait "1s" end)
    assert.is_nil(ok)
    assert.equal("timeout", code)
    assert.same({ "cho" }, detail.missing)
  end)

  it("raises if it would wait outside a coroutine", function()
    fails("must be called inside sim:spawn", m.ann.send, m.ann, "x", { rsvp = true })
    local handle = m.ann:send("x", { rsvp = true, wait = false })
    fails("must be called inside sim:spawn", handle.wait, handle)
  end)

  it("is refused in a message callback if it could deadlock", function()
    local result, untimed
    m.ann:on("message", function(msg)
      if msg.body ~= "first" then return end
      result = { m.ann:send("second", { rsvp = "delivery" }) }
      untimed = { m.ann:send("third", { rsvp = "delivery", timeout = 0, to = "bob" }) }
    end)
    m.ann:send "first"
    sim:run "1s"
    assert.same({ nil, "refused",
      "the message callback would wait for itself; use neap.spawn or wait = false" }, result)
    assert.equal("refused", untimed[2])
  end)

  it("refuses reliable = false", function()
    local ok, code = in_sim(sim, function()
      return m.ann:send("x", { rsvp = true, reliable = false })
    end)
    assert.is_nil(ok)
    assert.equal("refused", code)
  end)

  it("is refused by a stack without rsvp", function()
    local m2, sim2 = group.together()
    local ok, code, detail = in_sim(sim2, function() return m2.ann:send("x", { rsvp = true }) end)
    assert.is_nil(ok)
    assert.equal("refused", code)
    assert.truthy(detail:find("no layer that provides rsvp", 1, true))
  end)

  it("fails with 'closed' if the channel closes while it waits", function()
    sim:pause "cho"
    local result
    sim:spawn(function() result = { m.ann:send("x", { rsvp = true }) } end)
    sim:run "1s"
    m.ann:close()
    sim:run "1ms"
    assert.equal("closed", result[2])
  end)

  it("fails with 'closed' on a closed channel", function()
    assert(in_sim(sim, function() return m.ann:send("x", { rsvp = true }) end))
    m.ann:close()
    for _, options in ipairs { { rsvp = true }, { rsvp = "delivery", wait = false },
      { rsvp = true, timeout = "1s" }, { rsvp = true, to = "bob" }, { to = "bob" } } do
      assert.equal("closed", in_sim(sim, function() return select(2, m.ann:send("x", options)) end))
    end
    assert.equal("closed", in_sim(sim, function() return select(2, m.ann:flush_sent()) end))
  end)
end)

describe("flush_sent", function()
  local sim, m
  before_each(function()
    m, sim = group.together { names = { "ann", "bob", "cho" }, stack = "lan" }
  end)

  it("waits until all members have the earlier messages, and adds no delivery", function()
    sim:set { latency = "50ms" }
    local elapsed, received
    sim:spawn(function()
      for i = 1, 20 do m.ann:send(i) end
      local before = neap.now()
      assert(m.ann:flush_sent())
      elapsed, received = neap.now() - before, #m.bodies.bob
    end)
    sim:run "10s"
    assert.is_true(elapsed >= 100e6)
    assert.equal(20, received)
    assert.equal(20, #m.bodies.cho)
  end)

  it("waits for a single member with `to`", function()
    sim:pause "cho"
    local to_bob, to_all, missing
    sim:spawn(function()
      m.ann:send "x"
      m.ann:send("y", { to = "bob" })
      to_bob = m.ann:flush_sent { to = "bob", timeout = "1s" }
      local ok, code, detail = m.ann:flush_sent { timeout = "1s" }
      to_all, missing = ok or code, detail.missing
    end)
    sim:run "10s"
    assert.is_true(to_bob)
    assert.equal("timeout", to_all)
    assert.same({ "cho" }, missing)
  end)

  it("covers unicasts while another flush is in progress, and until one succeeds", function()
    sim:drop { from = "ann", to = "cho", body = "lost" }
    m.ann:send("lost", { to = "cho" })
    local missing = {}
    local function flush()
      table.insert(missing, select(3, m.ann:flush_sent { timeout = "1s" }).missing)
    end
    sim:spawn(function() flush() flush() end)
    sim:spawn(flush)
    sim:run "3s"
    assert.same({ { "cho" }, { "cho" }, { "cho" } }, missing)
  end)

  it("asks only destinations with unconfirmed unicasts, within rsvp.max_pending", function()
    m.ann.rsvp.max_pending = 1
    for _, name in ipairs { "bob", "cho" } do m.ann:send("x", { to = name }) end
    for _, expected in ipairs { 3, 1 } do
      local before = m.ann.rsvp.requests
      assert.is_true(in_sim(sim, function() return (m.ann:flush_sent()) end))
      assert.equal(expected, m.ann.rsvp.requests - before)
    end
  end)

  it("reports a destination that leaves while rsvp.max_pending delays its request", function()
    m.ann.rsvp.max_pending = 1
    m.ann:send("x", { to = "cho" })
    sim:kill("cho", { silent = true })
    local result
    sim:spawn(function() result = { m.ann:flush_sent { timeout = 0 } } end)
    sim:run "60s"
    assert.same({ nil, "left", { left = { "cho" }, missing = {} } }, result)
  end)

  it("requires a coroutine and valid options", function()
    fails("flush_sent may yield", m.ann.flush_sent, m.ann)
    fails("flush_sent: options must be a table", m.ann.flush_sent, m.ann, "bob")
    fails("flush_sent: options must be a table", m.ann.flush_sent, m.ann, false)
    local ok, problem = in_sim(sim, function()
      return pcall(m.ann.flush_sent, m.ann, { too = 1 })
    end)
    assert.is_false(ok)
    assert.truthy(problem:find("flush_sent: unknown option 'too' (did you mean 'to'?)", 1, true))
  end)
end)

describe("leave", function()
  it("first sends the unicasts that callbacks have queued because of flow control", function()
    local with = { unicast = { window_messages = 8 } }
    local m, sim = group.together { with = with, stack = "lan" }
    sim:set { loss = 0.1 }
    m.bob:on("message", function()
      for i = 1, 50 do assert(m.bob:send(i, { to = "ann" })) end
      m.bob:leave { wait = false }
    end)
    m.ann:send("go", { to = "bob" })
    sim:run "20s"
    assert.is_false(m.bob:is_open())
    assert.equal(50, #m.bodies.ann)
  end)

  it("flushes sent messages first, despite packet loss", function()
    local m, sim = group.together { names = { "ann", "bob", "cho" }, stack = "lan" }
    sim:set { loss = 0.3 }
    local left
    sim:spawn(function()
      for i = 1, 50 do m.bob:send(i) end
      m.bob:leave()
      left = neap.now()
    end)
    sim:run "20s"
    assert.is_true(left ~= nil)
    for _, name in ipairs { "ann", "cho" } do
      assert.equal(50, #m.bodies[name], name)
    end
  end)
end)
