-- When nakack sends NAKs, how it retries them, and how the sender responds.

local group = require "support.group"
local nakack_group = require "support.nakack_group"

local new, nakack = nakack_group.new, nakack_group.layer

local MS = 1e6

-- Drops one of ann's messages once for every receiver.
local function lose_everywhere(g, body)
  for _, name in ipairs(g.names) do
    if name ~= "ann" then g.sim:drop { from = "ann", to = name, body = body, times = 1 } end
  end
end

-- Returns the increase of a member's counter while f runs.
local function increase(g, name, counter, f)
  local before = nakack(g, name)[counter]
  f()
  return nakack(g, name)[counter] - before
end

describe("nakack gap repair", function()
  it("sends one NAK after gap_delay plus jitter", function()
    local g = new()
    local arrived
    g.cho:on("message", function(m)
      table.insert(g.bodies.cho, m.body)
      if m.body == "3" then arrived = g.sim:now() end
    end)
    g.sim:drop { from = "ann", to = "cho", layer = "nakack", body = "3", times = 1 }
    local sent = g.sim:now()
    g:send("ann", 1, 6)
    g.sim:settle()
    -- 1 ms each for the data, gap_delay, the NAK and the retransmission; up to 3/8 ms of jitter.
    local elapsed = (arrived - sent) / MS
    assert(elapsed >= 4 and elapsed <= 4.4, elapsed)
    assert.equal(group.sequence(6), table.concat(g.bodies.cho, " "))
    assert.equal(1, nakack(g, "cho").xmit_reqs_sent)
    assert.equal(1, nakack(g, "cho").repaired)
    assert.equal(1, nakack(g, "ann").xmit_rsps_sent)
    assert.equal(0, nakack(g, "bob").duplicates)
  end)

  it("sends no NAK for a message that is reordered by less than gap_delay", function()
    local g = new()
    g.sim:delay { from = "ann", to = "bob", body = "2", by = "900us", times = 1 }
    g:send("ann", 1, 5)
    g.sim:settle()
    assert.equal(group.sequence(5), g:received "bob")
    assert.equal(0, nakack(g, "bob").xmit_reqs_sent)
  end)

  it("retries a NAK with backoff up to xmit_interval", function()
    local g = new { log = 1 }
    g.sim:drop { from = "ann", to = "bob", layer = "nakack", body = "2" }
    g:send("ann", 1, 3)
    local times, requested = {}, 0
    for _ = 1, 6000 do
      g.sim:run "1ms"
      if nakack(g, "bob").xmit_reqs_sent > requested then
        requested = nakack(g, "bob").xmit_reqs_sent
        times[#times + 1] = g.sim:now() / MS
      end
    end
    local intervals = {}
    for k = 2, #times do intervals[#intervals + 1] = times[k] - times[k - 1] end
    assert(#intervals >= 50 and #intervals <= 70 and intervals[1] >= 4, #intervals)
    for k = 2, #intervals do -- An eighth of the time so far, give or take the jitter.
      local expected = math.min((times[k] - times[1]) / 8, 500)
      assert(math.abs(intervals[k] - expected) <= 2.5, table.concat(intervals, " "))
    end
    assert.equal(500, intervals[#intervals])
    assert.equal("1", g:received "bob")
  end)

  it("in tick mode requests only gaps that existed at the previous tick (JGRP-1539)", function()
    local g = new { names = { "ann", "bob" }, with = { nakack = {
      gap_delay = "tick", xmit_interval = "60s", announce_delay = "60s",
    } } }
    local first = nakack(g, "ann").current_seqno
    local function drop(list)
      for _, i in ipairs(list) do
        g.sim:drop { from = "ann", to = "bob", body = tostring(i), times = 1 }
      end
    end
    local function delay(list)
      for _, i in ipairs(list) do
        g.sim:delay { from = "ann", to = "bob", body = tostring(i), times = 1, by = "100ms" }
      end
    end
    local function tick()
      return increase(g, "bob", "xmit_seqnos_requested", function()
        nakack(g, "bob"):trigger_xmit()
        g.sim:run "5ms"
      end)
    end
    drop { 5, 10, 11, 12, 20, 21, 22, 25, 30 }
    delay { 7, 9, 13, 18 }
    local xmits = g.sim:drop { from = "ann", to = "bob", layer = "nakack", type = "xmit_rsp" }
    g:send("ann", 1, 19)
    g.sim:run "5ms"
    -- Seqnos 5, 7, 9-13 and 18 are missing, but a seqno is requested only if it was already missing
    -- at the previous tick of the retransmission timer.
    assert.equal(0, tick())
    g.sim:run "100ms"
    g:send("ann", 20, 31)
    g.sim:run "5ms"
    assert.equal(4, tick()) -- bob requests seqnos 5 and 10-12.
    assert.equal(9, tick()) -- bob requests seqnos 5, 10-12, 20-22, 25 and 30.
    assert.equal("1 2 3 4", g:received "bob")
    g.sim:clear(xmits)
    for i = 20, 30 do
      g.sim:drop {
        from = "ann", to = "bob", layer = "nakack", type = "xmit_rsp", seqno = first + i,
      }
    end
    assert.equal(9, tick())
    assert.equal(5, tick()) -- Only 20-22, 25 and 30 are still missing.
    for id = 1, 60 do g.sim:clear(id) end
    assert.equal(5, tick())
    assert.equal(0, tick())
    assert.equal(group.sequence(31), g:received "bob")
  end)

  it("splits a large request into several NAKs (JGRP-1868)", function()
    for _, mode in ipairs { "nak", "ack" } do
      local g = new { with = { nakack = { retransmission = mode, max_xmit_req_size = 64 } } }
      local lost = g.sim:drop { from = "ann", to = "bob", probability = 0.5, layer = "nakack" }
      g:send("ann", 1, 800)
      g.sim:run "1ms"
      g.sim:clear(lost)
      g:send("ann", 801, 801)
      g.sim:settle()
      assert.equal(group.sequence(801), g:received "bob")
      local requested = nakack(g, "bob").xmit_seqnos_requested
      assert(requested > 300 and requested < 600, requested)
      local requests = nakack(g, "bob").xmit_reqs_sent
      assert(requests >= 12 and requests <= 16, requests)
      g.sim:close()
    end
  end)

  it("retransmits by multicast from the third requester on, if use_mcast_xmit is set", function()
    for _, multicast in ipairs { true, false } do
      local g = new {
        names = { "ann", "bob", "cho", "dee", "eve" },
        with = { nakack = { use_mcast_xmit = multicast } },
      }
      lose_everywhere(g, "2")
      g:send("ann", 1, 3)
      g.sim:settle()
      for _, name in ipairs(g.names) do assert.equal("1 2 3", g:received(name)) end
      assert.equal(multicast and 1 or 0, nakack(g, "ann").xmit_rsps_multicast)
      assert.equal(multicast and 3 or 4, nakack(g, "ann").xmit_rsps_sent)
    end
  end)

  it("suppresses a NAK that another member has already multicast", function()
    local g = new {
      names = { "ann", "bob", "cho", "dee", "eve" }, latency = "50us",
      with = { nakack = { use_mcast_xmit_req = true, gap_delay = "4ms" } },
    }
    lose_everywhere(g, "2")
    g:send("ann", 1, 3)
    g.sim:settle()
    local requests = 0
    for _, name in ipairs(g.names) do
      assert.equal("1 2 3", g:received(name))
      requests = requests + nakack(g, name).xmit_reqs_sent
    end
    assert(requests >= 1 and requests <= 3, requests)
  end)

  it("sends a NAK from every member once multicast NAKs are switched off", function()
    local g = new {
      names = { "ann", "bob", "cho", "dee", "eve" }, latency = "50us",
      with = { nakack = { use_mcast_xmit_req = true, use_mcast_xmit = false, gap_delay = "4ms" } },
    }
    for _, name in ipairs(g.names) do nakack(g, name).use_mcast_xmit_req = "off" end
    lose_everywhere(g, "2")
    g:send("ann", 1, 3)
    g.sim:settle()
    for _, name in ipairs { "bob", "cho", "dee", "eve" } do
      assert.equal("1 2 3", g:received(name))
      assert.equal(1, nakack(g, name).xmit_reqs_sent)
    end
  end)

  for _, members in ipairs { 8, 40 } do
    it(("does not delay the multicast NAKs of the only lossy member of %d #slow"):format(members),
      function()
        local names = { "ann", "bob" }
        for i = 3, members do names[i] = "m" .. i end
        local g = new { names = names, latency = "5ms",
          with = { nakack = { use_mcast_xmit_req = true } } }
        local function requests()
          local count = 0
          for _, name in ipairs(names) do count = count + nakack(g, name).xmit_reqs_sent end
          return count
        end
        -- Drops a message for one receiver, or for all. Returns whether bob has it within four
        -- round trips.
        local function lose(number, to)
          g.sim:drop { from = "ann", to = to, layer = "nakack", type = "msg",
            times = to and 1 or members - 1 }
          g:send("ann", number, number)
          g.sim:run "40ms"
          local is_repaired = g:received("bob"):match "%d*$" == tostring(number)
          g.sim:run "1s"
          return is_repaired
        end
        lose(1) -- All of them measure the RTT.
        for number = 2, 5 do lose(number, "bob") end
        for number = 6, 14 do assert(lose(number, "bob"), number) end

        assert(lose(15)) -- bob now speaks for all.

        -- Each member in turn gains the lead, and must lose it to the next.
        local number = 16
        for _, name in ipairs { unpack(names, 2) } do
          for _ = 1, 4 do
            lose(number, name)
            number = number + 1
          end
        end
        local before = requests()
        for i = 0, 9 do lose(number + i) end
        assert(requests() - before < 30, requests() - before)
      end)
  end

  it("does not multicast the NAKs of all members that have lost different messages #slow",
    function()
    local names = { "ann" }
    for i = 2, 32 do names[i] = "m" .. i end
    local g = new { names = names }
    local senders = { "ann", "m2", "m3", "m4", "m5", "m6" }
    local before = g:total("nakack", "xmit_rsps_multicast")
    for i = 7, #names do -- Each loses messages of its own, and all lose the last but one.
      for _, body in ipairs { tostring(i), "39" } do
        g.sim:drop { to = names[i], layer = "nakack", body = body, times = #senders }
      end
    end
    for _, from in ipairs(senders) do g:send(from, 1, 40) end
    g.sim:run "1s"
    local by_multicast = g:total("nakack", "xmit_rsps_multicast") - before
    assert(by_multicast <= 80, by_multicast) -- Each multicast NAK is answered by multicast.
    for _, name in ipairs(names) do assert.equal(40 * #senders, #g.bodies[name]) end
  end)

  it("still suppresses NAKs of several packets if all have lost the same messages #slow", function()
    local names = { "ann" }
    for i = 2, 32 do names[i] = "m" .. i end
    local g = new { names = names, with = { nakack = { max_xmit_req_size = 64 } } }
    local senders = { "ann", "m2", "m3", "m4" }
    for i = 5, #names do
      for _, body in ipairs { "2", "80" } do
        g.sim:drop { to = names[i], layer = "nakack", body = body, times = 3 * #senders }
      end
    end
    for _, from in ipairs(senders) do g:send(from, 1, 90) end
    g.sim:run "2s"
    local naks = g:total("nakack", "xmit_reqs_sent")
    assert(naks <= 130, naks) -- Without suppression, there are over 200.
    for _, name in ipairs(names) do assert.equal(90 * #senders, #g.bodies[name]) end
  end)

  it("sends a delayed multicast NAK although new gaps keep appearing", function()
    local g = new { latency = "40ms", with = { nakack = { use_mcast_xmit_req = true } } }
    g.sim:drop { from = "ann", to = "bob", layer = "nakack", type = "msg", times = 1 }
    g:send("ann", 1, 2) -- This repair measures the RTT, on which the delay depends.
    g.sim:settle()
    g.sim:drop { from = "ann", to = "bob", layer = "nakack", type = "msg", probability = 0.5 }
    local repaired = increase(g, "bob", "repaired", function()
      for i = 3, 800 do
        g:send("ann", i, i)
        g.sim:run "1ms"
      end
    end)
    assert.is_true(repaired > 0)
  end)

  it("delays NAKs further after spurious retransmissions", function()
    local g = new()
    g.sim:delay { from = "ann", to = "bob", layer = "nakack", type = "msg", probability = 0.2,
      by = "6ms" }
    local function count_spurious(first, last)
      return increase(g, "bob", "spurious_xmits", function()
        for i = first, last do
          g:send("ann", i, i)
          g.sim:run "1ms"
        end
      end)
    end
    local early = count_spurious(1, 100)
    count_spurious(101, 200)
    assert(early >= 1 and early <= 3, early)
    assert.equal(0, count_spurious(201, 300))
    g.sim:settle()
    assert.equal(group.sequence(300), g:received "bob")
    assert.equal(0, nakack(g, "cho").spurious_xmits)
  end)

  it("does not request in-flight messages that a stability round reveals", function()
    local g = new { with = { stable = { max_bytes = "2KB" } } }
    g.sim:set { from = "ann", to = "cho", latency = "300ms" }
    for i = 1, 200 do
      g.ann:send(("%d %s"):format(i, ("x"):rep(100)))
      g.sim:run "2ms"
    end
    g:quiesce()
    assert.equal(200, #g.bodies.cho)
    assert(g.cho.stack.stable.stability_received + g.ann.stack.stable.rounds > 2)
    assert.equal(0, nakack(g, "cho").xmit_reqs_sent)
  end)

  it("in tick mode keeps requesting although no retransmission arrives", function()
    local g = new { names = { "ann", "bob" }, with = { nakack = {
      gap_delay = "tick", xmit_interval = "20ms",
    } } }
    local lost = g.sim:drop { from = "ann", to = "bob", layer = "nakack", type = "msg" }
    local xmits = g.sim:drop { from = "ann", to = "bob", layer = "nakack", type = "xmit_rsp" }
    g:send("ann", 1, 200)
    g.sim:run "1s"
    g.sim:clear(lost)
    assert(nakack(g, "bob").xmit_seqnos_requested > 4000)
    g.sim:clear(xmits)
    g.sim:run "100ms"
    assert.equal(group.sequence(200), g:received "bob")
  end)

  it("requests fewer messages when a slow link drops the retransmissions", function()
    for _, mode in ipairs { "nak", "ack" } do
      local g = new { names = { "ann", "bob" }, with = {
        nakack = { retransmission = mode, congestion = "off" } } }
      g.sim:set { capacity = "1MB" } -- The link drops most of a burst.
      for i = 1, 150 do assert(g.ann:send(i .. ("x"):rep(10000))) end
      g.sim:run "100ms"
      local missing = 150 - #g.bodies.bob
      assert(missing > 100, missing)
      g.sim:run "30s"
      assert.equal(150, #g.bodies.bob)
      local xmits = nakack(g, "ann").xmit_rsps_sent
      -- Without that limit, there are about 25 retransmissions per missing message.
      assert(xmits < 8 * missing, xmits)
      g.sim:close()
    end
  end)

  it("sends NAKs immediately on trigger_xmit", function()
    local g = new { with = { nakack = {
      gap_delay = "10s", announce_delay = "10s", xmit_interval = "20s",
    } } }
    g.sim:drop { from = "ann", to = "bob", body = "2", times = 1 }
    g:send("ann", 1, 3)
    g.sim:run "100ms"
    assert.equal("1", g:received "bob")
    nakack(g, "bob"):trigger_xmit()
    g.sim:run "3ms"
    assert.equal("1 2 3", g:received "bob")
  end)
end)
