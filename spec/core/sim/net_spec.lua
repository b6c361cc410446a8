-- The simulated network: latency, random faults, bandwidth limits and partitions.

local neap = require "neap"

local MS = 1e6

-- Joins the named members with the "bare" stack and records each delivery with its time.
local function new_group(options, ...)
  local sim = neap.sim(options)
  local received, chans = {}, {}
  for _, name in ipairs { ... } do
    received[name] = {}
    chans[name] = sim:join("wire", { stack = "bare", name = name, on = {
      message = function(m)
        table.insert(received[name], { at = sim:now(), body = m.body, from = m.from_address })
      end,
    } })
  end
  sim:run "1ms"
  return sim, chans, received
end

local function send(sim, channel, ...)
  for _, body in ipairs { ... } do
    sim:spawn(function() assert(channel:send(body)) end)
  end
end

local function bodies(list)
  local texts = {}
  for index, entry in ipairs(list) do texts[index] = entry.body end
  return table.concat(texts, " ")
end

describe("the simulated network", function()
  it("delays a packet by exactly the configured latency", function()
    local sim, chans, received = new_group({ seed = 1, latency = "5ms" }, "ann", "bob", "cho")
    local sent = sim:now()
    send(sim, chans.ann, "hello")
    sim:run "20ms"
    assert.equal("hello", bodies(received.bob))
    assert.equal(sent + 5 * MS, received.bob[1].at)
    assert.equal(sent + 5 * MS, received.cho[1].at)
    assert.equal(chans.ann.address, received.bob[1].from)
  end)

  it("applies latency changes to all links or to a single link", function()
    local sim, chans, received = new_group({ seed = 1 }, "ann", "bob", "cho")
    sim:set { latency = "2ms" }
    sim:set { from = "ann", to = "cho", latency = "30ms" }
    local sent = sim:now()
    send(sim, chans.ann, "one")
    sim:run "50ms"
    assert.equal(2 * MS, received.bob[1].at - sent)
    assert.equal(30 * MS, received.cho[1].at - sent)
    sim:set { latency = "7ms" } -- The link from ann to cho keeps its override.
    sent = sim:now()
    send(sim, chans.ann, "two")
    sim:run "50ms"
    assert.equal(7 * MS, received.bob[2].at - sent)
    assert.equal(30 * MS, received.cho[2].at - sent)
  end)

  it("keeps each link FIFO despite jitter", function()
    local sim, chans, received =
      new_group({ seed = 3, latency = "1ms", jitter = "20ms" }, "ann", "bob")
    local sent, late = {}, 0
    for n = 1, 200 do
      sent[n] = sim:now()
      send(sim, chans.ann, tostring(n))
      sim:run "1ms"
    end
    sim:run "50ms"
    assert.equal(200, #received.bob)
    for n, entry in ipairs(received.bob) do
      assert.equal(tostring(n), entry.body)
      local delay = entry.at - sent[n]
      assert(delay >= MS and delay <= 21 * MS, delay)
      if delay > 2 * MS then late = late + 1 end
    end
    assert(late > 100)
  end)

  it("reorders packets at the configured rate", function()
    local sim, chans, received = new_group({ seed = 3, reorder = 0.2 }, "ann", "bob")
    for n = 1, 500 do
      send(sim, chans.ann, ("%03d"):format(n))
      sim:run "200us"
    end
    sim:run "50ms"
    assert.equal(500, #received.bob)
    local overtaken = 0
    for n = 2, 500 do
      if received.bob[n].body < received.bob[n - 1].body then overtaken = overtaken + 1 end
    end
    assert(overtaken > 40 and overtaken < 110, overtaken)
    assert(sim:counts().reordered > 60)
  end)

  it("drops and duplicates at the configured rates, independently per link #slow", function()
    local sim, chans, received =
      new_group({ seed = 9, loss = 0.1, duplicate = 0.05 }, "ann", "bob", "cho")
    for n = 1, 4000 do
      send(sim, chans.ann, ("%04d"):format(n))
      sim:run "1ms"
    end
    sim:run "50ms"
    local differ = false
    for _, name in ipairs { "bob", "cho" } do
      local seen, duplicates = {}, 0
      for _, entry in ipairs(received[name]) do
        if seen[entry.body] then duplicates = duplicates + 1 end
        seen[entry.body] = true
      end
      local lost = 0
      for n = 1, 4000 do
        if not seen[("%04d"):format(n)] then lost = lost + 1 end
      end
      -- Allow 4 standard deviations: 4 * sqrt(4000 * 0.1 * 0.9) = 76 losses, 4 * 13 duplicates.
      assert(lost > 324 and lost < 476, lost)
      assert(duplicates > 128 and duplicates < 232, duplicates)
    end
    for n = 1, #received.bob do
      differ = differ or received.bob[n].body ~= (received.cho[n] or {}).body
    end
    assert(differ)
    assert.equal(4000, #received.ann) -- Loopback delivery is lossless.
  end)

  it("lets a copy arrive late only with reordering", function()
    local function arrivals(reorder)
      local sim, chans, received =
        new_group({ seed = 1, duplicate = 1, reorder = reorder }, "ann", "bob")
      for n = 1, 9 do
        send(sim, chans.ann, tostring(n))
        sim:run "200us"
      end
      sim:run "50ms"
      return bodies(received.bob)
    end
    assert.equal("1 1 2 2 3 3 4 4 5 5 6 6 7 7 8 8 9 9", arrivals(0))
    assert.not_equal("", (arrivals(0.5):gsub("(%d) %1 ?", "")))
  end)

  it("drops every packet at loss 1 and none at loss 0", function()
    local sim, chans, received = new_group({ seed = 1, loss = 1 }, "ann", "bob")
    send(sim, chans.ann, "lost")
    sim:run "10ms"
    sim:set { loss = 0 }
    send(sim, chans.ann, "found")
    sim:run "10ms"
    assert.equal("found", bodies(received.bob))
    assert.equal(1, sim:counts().lost["random loss"])
  end)

  it("limits bandwidth and drops packets that overflow the link queue", function()
    local sim, chans, received =
      new_group({ seed = 1, capacity = "1MB", queue = "60KB" }, "ann", "bob")
    local sent = sim:now()
    send(sim, chans.ann, ("x"):rep(50000))
    sim:run "200ms"
    local elapsed = (received.bob[1].at - sent) / MS -- Expect 1 ms of latency plus 1 ms per kB.
    assert(elapsed > 51 and elapsed < 51.5, elapsed)
    for _ = 1, 5 do send(sim, chans.ann, ("x"):rep(25000)) end
    sim:run "1s"
    assert.equal(3, #received.bob) -- The first message, and the two that fit in the queue.
    assert(sim:counts().lost["link queue full"] > 0)
  end)

  it("shares a bottleneck between senders, and charges a multicast once", function()
    local function arrivals(bottleneck)
      local sim, chans, received =
        new_group({ capacity = "1MB", bottleneck = bottleneck }, "ann", "bob", "cho")
      local sent = sim:now()
      send(sim, chans.ann, ("a"):rep(10000))
      send(sim, chans.bob, ("b"):rep(10000))
      sim:run "1s"
      local times = {}
      for n, entry in ipairs(received.cho) do times[n] = math.floor((entry.at - sent) / MS) end
      return times
    end
    assert.same({ 11, 11 }, arrivals(0))
    assert.same({ 11, 21 }, arrivals(1))
  end)

  it("drops a multicast for all receivers behind a full bottleneck, and only for them", function()
    local sim, chans, received =
      new_group({ capacity = "1MB", queue = "15kB", bottleneck = 1 }, "ann", "bob", "cho", "dee")
    sim:set { from = "bob", to = "dee", bottleneck = 2 }
    send(sim, chans.ann, ("a"):rep(10000))
    send(sim, chans.bob, ("b"):rep(10000))
    sim:run "1s"
    assert.same({ 1, 1, 2 }, { #received.ann, #received.cho, #received.dee })
    assert.equal(2, sim:counts().lost["link queue full"])
  end)

  it("passes a policer's burst without delay, and then only its rate", function()
    local sim, chans, received = new_group({ capacity = "1MB", policer = "105kB" }, "ann", "bob")
    for _ = 1, 2 do -- The bucket refills, but not beyond its size.
      local start, before = sim:now(), #received.bob
      for _ = 1, 100 do
        send(sim, chans.ann, ("x"):rep(10000))
        sim:run "1ms"
      end
      sim:run "1s"
      assert.equal(start + 10 * MS, received.bob[before + 10].at)
      assert.equal(10 + 10, #received.bob - before)
    end
    assert.equal(160, sim:counts().lost["dropped by a policer"])
  end)

  it("shares the policer of a bottleneck, and charges a multicast once", function()
    local sim, chans, received =
      new_group({ capacity = "1MB", policer = "15kB", bottleneck = 1 }, "ann", "bob", "cho")
    send(sim, chans.ann, ("a"):rep(10000))
    send(sim, chans.bob, ("b"):rep(10000))
    sim:run "1s"
    assert.same({ 1, 2, 1 }, { #received.ann, #received.bob, #received.cho })
  end)

  it("refuses a queue together with a policer, and changes nothing", function()
    local sim = new_group({ policer = "0B", queue = "1MB" }, "ann")
    local settings = { capacity = "1MB", policer = "64kB", queue = "1MB" }
    assert.error_matches(function() sim:set(settings) end, "queue = 1MB has no effect")
    assert.error_matches(function() sim:set { policer = "64kB" } end, "also set the rate")
  end)

  it("refuses a policer on links without a capacity", function()
    local sim = new_group({ policer = 0 }, "ann", "bob")
    sim:set { from = "ann", to = "bob", capacity = "1MB" }
    sim:set { from = "ann", to = "bob", policer = "64kB" }
    for _, settings in ipairs { {}, { from = "bob", to = "ann" } } do
      settings.policer = "64kB"
      assert.error_matches(function() sim:set(settings) end, "64kB is only the burst.*capacity")
    end
  end)

  it("applies loss to each IP fragment of a packet that exceeds the link's MTU", function()
    local sim, chans, received = new_group({ loss = 0.1 }, "ann", "bob", "cho")
    sim:set { from = "ann", to = "cho", mtu = "1000B" }
    for _ = 1, 1000 do
      send(sim, chans.ann, ("x"):rep(9500))
      sim:run "2ms"
    end
    -- Ten fragments all arrive with probability 0.9^10 = 0.349. Allow 4 standard deviations.
    assert.near(900, #received.bob, 38)
    assert.near(349, #received.cho, 60)
    assert.equal(1000, sim:counts().fragmented)
  end)

  it("spends bandwidth on the fragments of a packet that overflows the queue", function()
    local sim, chans, received = new_group({ capacity = "1MB", queue = "10kB" }, "ann", "bob")
    sim:set { from = "ann", to = "bob", mtu = "1000B" }
    local sent = sim:now()
    send(sim, chans.ann, ("x"):rep(20000))
    sim:run "2ms"
    send(sim, chans.ann, "small")
    sim:run "1s"
    assert.equal("small", bodies(received.bob))
    assert.near(11, (received.bob[1].at - sent) / MS, 0.5)
  end)

  it("drops large packets in a black hole, unless they are fragmented to fit", function()
    local sim, chans, received = new_group({ black_hole = "1000B" }, "ann", "bob", "cho")
    sim:set { from = "ann", to = "cho", mtu = "1000B" }
    for _, body in ipairs { ("x"):rep(2000), "small" } do
      send(sim, chans.ann, body)
      sim:run "10ms"
    end
    assert.equal("small", bodies(received.bob))
    assert.equal(2, #received.cho)
    assert.equal(1, sim:counts().lost["too large for the path"])
  end)

  it("blocks traffic between partitions until healed", function()
    local sim, chans, received = new_group({ seed = 1 }, "ann", "bob", "cho", "dee")
    sim:partition({ "ann" }, { "bob", "cho" })
    send(sim, chans.ann, "a1")
    send(sim, chans.bob, "b1")
    send(sim, chans.dee, "d1") -- dee is in neither partition, so it stays connected to both.
    sim:run "10ms"
    assert.equal("a1 d1", bodies(received.ann))
    assert.equal("b1 d1", bodies(received.bob))
    assert.equal("b1 d1", bodies(received.cho))
    assert.equal("d1 a1 b1", bodies(received.dee))
    sim:heal()
    send(sim, chans.ann, "a2")
    sim:run "10ms"
    assert.equal("b1 d1 a2", bodies(received.bob))
    assert.equal(3, sim:counts().lost["link cut"]) -- ann to bob, ann to cho, bob to ann.
  end)

  it("cuts a link in one direction only", function()
    local sim, chans, received = new_group({ seed = 1 }, "ann", "bob")
    sim:cut { from = "ann", to = "bob" }
    send(sim, chans.ann, "a1")
    send(sim, chans.bob, "b1")
    sim:run "10ms"
    assert.equal("b1", bodies(received.bob))
    assert.equal("a1 b1", bodies(received.ann))
  end)

  it("delivers packets that were in flight when the link was cut", function()
    local sim, chans, received = new_group({ seed = 1, latency = "10ms" }, "ann", "bob")
    send(sim, chans.ann, "a1")
    sim:run "1ms"
    sim:cut { from = "ann", to = "bob" }
    sim:run "20ms"
    assert.equal("a1", bodies(received.bob))
  end)

  it("injects raw packets from a host that has no stack", function()
    local sim, chans, received = new_group({ seed = 1, log = 100 }, "ann", "bob")
    local captured = {}
    local function try_inject(options) return pcall(sim.inject, sim, options) end
    send(sim, chans.ann, "a1")
    sim:run "10ms"
    for _, entry in ipairs(sim:log()) do
      if entry.from == "ann" and entry.to == "bob" then captured[#captured + 1] = entry.bytes end
    end
    local source = sim:inject { from = "fay", to = "bob", bytes = captured[1] }
    assert.equal("10.0.0.3:1", source)
    sim:inject { from = "fay", bytes = "no packet" }
    sim:run "10ms"
    assert.equal("a1 a1", bodies(received.bob)) -- The second is the injected copy of ann's packet.
    assert.equal("a1", bodies(received.ann))
    assert.is_false((try_inject { to = "bob" }))
    assert.is_false((try_inject { from = "fay", bytes = ("x"):rep(70000) }))
  end)

  it("refuses to bind a port that is in use on the same host", function()
    local sim = neap.sim { seed = 1 }
    local with = { udp = { bind_port = 7800, port_range = 0 } }
    assert(sim:join("wire", { stack = "bare", name = "ann", with = with }))
    -- Each member name is a separate host.
    assert(sim:join("wire", { stack = "bare", name = "bob", with = with }))
    local channel, code, detail = sim:join("wire", { stack = "bare", name = "ann", with = with })
    assert.is_nil(channel)
    assert.equal("system", code)
    assert(detail:find("udp: cannot open: bind 10.0.0.1:7800: address in use", 1, true), detail)
  end)

  it("explains why a setting is invalid", function()
    local function error_of(settings)
      local ok, text = pcall(function() neap.sim { seed = 1 }:set(settings) end)
      assert.is_false(ok)
      return text
    end
    assert.matches("loss: 1.5 is outside 0 .. 1", error_of { loss = 1.5 }, 1, true)
    assert.matches("did you mean 'latency'", error_of { latencie = "1ms" }, 1, true)
    assert.matches("latency", error_of { latency = 5 }, 1, true) -- Durations need a unit.
    assert.matches("must be given together", error_of { from = "ann", loss = 1 }, 1, true)
  end)
end)

describe("loss in bursts", function()
  -- Returns the share of 20,000 packets that is lost, and the mean length of a burst.
  local function measure(loss_burst, pause)
    local sim, chans, received = new_group({ loss = 0.2, loss_burst = loss_burst }, "ann", "bob")
    sim:spawn(function()
      for n = 1, 20000 do
        assert(chans.ann:send(tostring(n)))
        neap.sleep(pause)
      end
    end)
    sim:settle()
    local bursts, previous = 0, 0
    for _, entry in ipairs(received.bob) do
      if tonumber(entry.body) > previous + 1 then bursts = bursts + 1 end
      previous = tonumber(entry.body)
    end
    return 1 - #received.bob / 20000, (20000 - #received.bob) / bursts
  end

  it("has the configured mean length, and keeps the share of lost packets #slow", function()
    local share, length = measure(8, "1ms")
    assert.near(0.2, share, 0.04)
    assert.near(8, length, 1.4)
  end)

  it("ends when the link is idle #slow", function()
    local share, length = measure(8, "100ms")
    assert.near(0.2, share, 0.02)
    assert.near(1 / 0.8, length, 0.05)
  end)
end)

describe("a TCP connection with a window", function()
  local BODY, COUNT = ("x"):rep(10000), 200

  -- Returns the seconds until cho has 2 MB from each sender. `during` is called after 100 ms.
  local function transfer(settings, senders, during)
    local sim, chans, left = neap.sim {}, {}, COUNT * #senders
    for _, name in ipairs { "ann", "bob", "cho" } do
      chans[name] = sim:join("wire", { stack = "tcp", name = name,
        with = { unicast = { congestion = "off" } },
        on = { message = function(m) left = left - (m.body == BODY and 1 or 0) end } })
      sim:run "3s"
    end
    sim:set(settings)
    local start = sim:now()
    for _, name in ipairs(senders) do
      sim:spawn(function()
        for _ = 1, COUNT do assert(chans[name]:send(BODY, { to = "cho" })) end
      end)
    end
    sim:run "100ms"
    if during then during(sim) end
    assert(sim:run_until(function() return left == 0 end, "1min"))
    local seconds = (sim:now() - start) / 1e9
    sim:close()
    return seconds
  end

  it("carries one window per latency, instead of 64 KiB #slow", function()
    assert.near(0.55, transfer({ latency = "50ms", tcp_window = "200kB" }, { "ann" }), 0.1)
    assert(transfer({ latency = "50ms" }, { "ann" }) > 1.5)
  end)

  it("shares a bottleneck with other connections #slow", function()
    local path = { latency = "10ms", capacity = "2MB", bottleneck = 1, tcp_window = "100kB" }
    assert.near(1, transfer(path, { "ann" }), 0.1)
    assert.near(2, transfer(path, { "ann", "bob" }), 0.2)
  end)

  it("keeps to the rate of a policer after its burst", function()
    local path = { capacity = "1MB", policer = "1MB", tcp_window = "100kB" }
    assert.near(1, transfer(path, { "ann" }), 0.1)
  end)

  it("spends capacity on a random loss, but no timeout #slow", function()
    local path = { capacity = "2MB", tcp_window = "100kB", mtu = "1472B", loss = 0.2 }
    assert.near(1 / 0.8, transfer(path, { "ann" }), 0.1)
  end)

  it("keeps sending while a loss is repaired", function()
    local path = { latency = "20ms", capacity = "1MB", tcp_window = "40kB", mtu = "1472B",
      loss = 0.1 }
    assert.near(2 / 0.9, transfer(path, { "ann" }), 0.3)
  end)

  it("continues after a short outage, when its timeout expires", function()
    local seconds = transfer({ capacity = "2MB", tcp_window = "100kB" }, { "ann" }, function(sim)
      sim:cut { from = "ann", to = "cho" }
      sim:run "300ms"
      sim:heal()
    end)
    assert(seconds > 1 + 0.2 + 0.4 and seconds < 2, seconds)
  end)
end)
