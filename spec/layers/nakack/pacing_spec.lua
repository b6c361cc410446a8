-- nakack's limit on the data that has been sent but not yet received by every member.

local group = require "support.group"
local nakack_group = require "support.nakack_group"
local neap = require "neap"
local random = require "support.random"

local new, nakack = nakack_group.new, nakack_group.layer
local assert_in_order, start_sender = nakack_group.assert_in_order, nakack_group.start_sender

describe("nakack pacing", function()
  for _, mode in ipairs { "nak", "ack" } do
    local function with()
      return { nakack = { retransmission = mode, max_in_flight_bytes = "20KB",
        window_bytes = "200KB" } }
    end

    it(("blocks the sender at max_in_flight_bytes, in %s mode #slow"):format(mode), function()
      local g = new { latency = "5ms", with = with() }
      start_sender(g, 300)
      g.sim:run "1us"
      assert(g.admitted >= 17 and g.admitted <= 20, g.admitted)
      g.sim:run "4ms" -- No ack can have arrived yet.
      assert(g.admitted <= 20, g.admitted)
      g:quiesce()
      for _, name in ipairs(g.names) do assert_in_order(g.bodies[name], 300) end
    end)

    it(("keeps sending while a receiver has a gap, in %s mode #slow"):format(mode), function()
      local g = new { with = with() }
      local lost = g.sim:drop {
        from = "ann", to = "cho", layer = "nakack", seqno = nakack(g, "ann").current_seqno + 5 }
      start_sender(g, 150)
      g.sim:run "400ms"
      assert(#g.bodies.cho < 5, #g.bodies.cho)
      assert.equal(150, g.admitted) -- About seven times max_in_flight_bytes.
      assert(nakack(g, "ann").retained_bytes.bytes > 140000)
      g.sim:clear(lost)
      g:quiesce()
      for _, name in ipairs(g.names) do assert_in_order(g.bodies[name], 150) end
      assert.equal(0, nakack(g, "ann").retained_bytes.bytes)
    end)

    it(("makes progress when acks and announcements are lost, in %s mode #slow"):format(mode),
      function()
      group.each_seed(20, function(seed)
        local g = new { seed = seed, loss = 0.2, with = with() }
        start_sender(g, 200)
        g.sim:run "20s"
        g:quiesce()
        for _, name in ipairs(g.names) do assert_in_order(g.bodies[name], 200) end
      end)
    end)
  end

  it("does not limit the repairs for a distant member to the window of a near one #slow", function()
    local g = group.new { mtu = "1472B", latency = "100us", checking = false }
    g.sim:set { from = "ann", to = "bob", latency = "150ms" }
    g.sim:set { from = "bob", to = "ann", latency = "150ms" }
    g.sim:spawn(function()
      while g.ann:send(("x"):rep(1200)) do neap.sleep "200us" end
    end)
    g:run("5s").sim:set { from = "ann", to = "bob", loss = 1 }
    g:run("200ms").sim:set { from = "ann", to = "bob", loss = 0 }
    g:run "350ms" -- The first NAK takes a round trip.
    assert(nakack(g, "ann").xmit_rsps_sent >= 900, nakack(g, "ann").xmit_rsps_sent)
    g:close()
  end)

  it("repeats no repair that waits in a TCP send queue #slow", function()
    local g = group.new { stack = "tcp", checking = false }
    for _, name in ipairs { "ann", "cho", "dan" } do
      g.sim:set { from = "bob", to = name, capacity = "125kB", tcp_window = "256kB" }
    end
    assert(g.bob:send(("x"):rep(2e6)))
    g:run("8s"):join("dan", { stack = "tcp" }):run "40s"
    assert.equal(1, #g.bodies.dan)
    assert(nakack(g, "dan").repaired > 10, nakack(g, "dan").repaired)
    assert.equal(0, nakack(g, "dan").duplicates)
    g:close()
  end)

  it("stops announcing once the last message has reached a receiver with a gap", function()
    local g = new { with = { nakack = { retransmission = "nak" } } }
    g.sim:drop { to = "cho", layer = "nakack", seqno = nakack(g, "ann").current_seqno + 1 }
    local before = nakack(g, "ann").announcements_sent
    start_sender(g, 2)
    g.sim:run "1s"
    local announcements = nakack(g, "ann").announcements_sent
    assert(announcements > before)
    g.sim:run "10s"
    assert.equal(0, #g.bodies.cho)
    assert.equal(announcements, nakack(g, "ann").announcements_sent)
  end)

  it("is capped by the window and applies a new max_in_flight_bytes immediately", function()
    local g = new { with = { nakack = { window_bytes = "1MB" } } }
    assert(nakack(g, "ann").in_flight_limit.bytes <= 1000000)
    nakack(g, "ann").max_in_flight_bytes = "30KB"
    assert.equal(30000, nakack(g, "ann").in_flight_limit.bytes)
  end)

  it("does not count messages sent before a member joined", function()
    local g = new { names = { "ann" }, with = { nakack = { max_in_flight_bytes = "20KB" } } }
    start_sender(g, 300)
    g.sim:run "1s"
    assert.equal(300, g.admitted)
    g:join "bob"
    g.sim:run "1s"
    start_sender(g, 300)
    g.sim:run "5s"
    assert.equal(300, g.admitted)
    g:quiesce()
  end)
end)

-- Regression tests: in each case the sender used to block until the next stability round.
describe("a paced nakack sender", function()
  local function assert_delivers(with, bodies)
    local g = new { names = { "ann", "bob" }, with = with }
    local sent = 0
    g.sim:spawn(function()
      for _, body in ipairs(bodies) do
        assert(g.ann:send(body))
        sent = sent + 1
      end
    end)
    g.sim:run "1s"
    assert.equal(#bodies, sent)
    assert.equal(#bodies, #g.bodies.bob)
  end

  local function repeated(body, count)
    local list = {}
    for i = 1, count do list[i] = body end
    return list
  end

  local LARGE_WINDOW = { nakack = { window_messages = 262144 }, stable = { interval = 0 } }

  it("does not block on a large message that follows small ones", function()
    local g = new { names = { "ann", "bob" } }
    for i = 1, 20 do assert(g.ann:send(tostring(i))) end
    g.sim:run "1ms"
    assert(g.ann:send(("x"):rep(60000), { block = false }))
    g.sim:run "1ms"
    assert(g.ann:send("y", { block = false }))
    g.sim:run "10ms"
    assert.equal("y", g.bodies.bob[22])
  end)

  -- A limit on unacked data that was computed for small messages must not block later large ones.
  it("does not stall on a random mix of message sizes", function()
    group.each_seed(100, function(seed)
      local rng = random.new(seed)
      local g = new { seed = seed, names = { "ann", "bob" }, with = {
        nakack = { retransmission = seed % 2 == 0 and "ack" or "nak", window_bytes = "200KB" },
        stable = { max_bytes = "50KB" } } }
      local sent = 0
      g.sim:spawn(function()
        for _ = 1, 300 do
          local kind = rng:below(10)
          local size = kind < 6 and rng:below(12) or kind < 8 and 1500
            or kind < 9 and rng:below(30000) or 100000 + rng:below(90000)
          assert(g.ann:send(("x"):rep(size)))
          sent = sent + 1
          if rng:below(4) == 0 then neap.sleep(rng:below(8) .. "ms") end
        end
      end)
      g.sim:run "15s"
      assert.equal(300, sent)
    end)
  end)

  it("solicits acks when its messages are empty or tiny #slow", function()
    assert_delivers(LARGE_WINDOW, repeated("", 20000))
    assert_delivers(LARGE_WINDOW, repeated("xx", 30000))
  end)

  it("makes progress with max_in_flight_bytes smaller than a header", function()
    for _, mode in ipairs { "nak", "ack" } do
      assert_delivers({ nakack = { max_in_flight_bytes = "1B", retransmission = mode } },
        { "", "x", ("x"):rep(5000) })
    end
  end)
end)
