-- Congestion control of nakack and unicast, on simulated links with an Ethernet MTU. The goodput
-- of steady senders is measured by long/sweep.

local group = require "support.group"
local neap = require "neap"
local seeds = require "support.seeds"
local why = require "neap.why"

local SLOW = { mbits = 10, rtt_ms = 10, queue = "32kB" }

local sim, members, received, rate

-- Forms a group in which all traffic from ann and bob shares the bottleneck `link`.
local function form(link, options)
  options = options or {}
  local names = options.names or { "ann", "bob", "cho" }
  sim = neap.sim { latency = link.rtt_ms / 2 .. "ms", mtu = "1472B", checking = link == SLOW,
    seed = options.seed }
  members, received, rate = {}, { ann = 0, bob = 0 }, link.mbits * 125000
  for index, name in ipairs(names) do
    members[name] = sim:join("g", { stack = options.stack or "lan", name = name,
      with = options.with, on = { message = function(msg)
        if name == "cho" then received[msg.from] = (received[msg.from] or 0) + #msg.body end
      end } })
    if index == 1 then sim:run "2s" end
  end
  sim:run "5s"
  assert.equal(#names, #members.cho:view().members)
  sim:set { capacity = rate .. "B", queue = link.queue, loss = link.loss }
  for _, to in ipairs(names) do
    sim:set { from = "ann", to = to, bottleneck = 1 }
    if members.bob then sim:set { from = "bob", to = to, bottleneck = 1 } end
  end
end

local function flood(name, to)
  local channel, body, options = members[name], ("x"):rep(1000), { to = to }
  sim:spawn(function() repeat until not channel:send(body, options) end)
end

-- Runs the simulation. Returns the shares of the capacity that cho received from ann and from bob.
local function goodput(seconds)
  local ann, bob = received.ann, received.bob
  sim:run(seconds * 1000 .. "ms")
  return (received.ann - ann) / seconds / rate, (received.bob - bob) / seconds / rate
end

local function at_least(min, value) assert(value >= min, value .. " is below " .. min) end
local function at_most(max, value) assert(value <= max, value .. " is above " .. max) end
local function bytes_sent() return members.ann.udp.bytes_sent / 1 end

local function collect_loss_warnings()
  local texts = {}
  members.ann:on("warning", function(warning)
    if warning.text:find "loss_tolerance" then table.insert(texts, warning.text) end
  end)
  return texts
end

for _, layer in ipairs { "nakack", "unicast" } do
  local to = layer == "unicast" and "cho" or nil

  describe(layer .. " congestion control", function()
    after_each(function() sim:close() end)

    it("notices that a queue overflows although the network duplicates packets #slow", function()
      form { mbits = 10, rtt_ms = 20, queue = "32kB" }
      sim:set { duplicate = 0.3 }
      flood("ann", to)
      sim:run "5s"
      local xmits, bytes = members.ann[layer].xmit_rsps_sent, received.ann
      sim:run "5s"
      at_most(0.2, (members.ann[layer].xmit_rsps_sent - xmits) * 1000 / (received.ann - bytes))
    end)

    it("keeps sending while the receiver fills a slow uplink #slow", function()
      form({ mbits = 10, rtt_ms = 30, queue = "128kB" }, { names = { "ann", "cho" } })
      sim:set { from = "cho", to = "ann", capacity = "125kB" }
      flood("ann", to)
      flood("cho", to and "ann")
      sim:run "5s"
      at_least(0.25, (goodput(20)))
      at_most(1.3 * received.ann, bytes_sent())
    end)

    for _, change in ipairs { "a pause of the sender", "a longer return route" } do
      it("recovers from " .. change .. " #slow", function()
        form({ mbits = 10, rtt_ms = 20, queue = "64kB" }, { names = { "ann", "cho" } })
        flood("ann", to)
        sim:run "4s"
        if change:find "pause" then
          sim:pause "ann"
          sim:run "2s"
          sim:resume "ann"
        else
          sim:set { from = "cho", to = "ann", latency = "110ms" }
          sim:run "60s"
        end
        local xmits = members.ann[layer].xmit_rsps_sent
        at_least(0.75, (goodput(5)))
        at_most(100, members.ann[layer].xmit_rsps_sent - xmits)
      end)
    end

    it("shares a link with a sender that starts later #slow", function()
      form { mbits = 10, rtt_ms = 50, queue = "64kB" }
      flood("ann", to)
      sim:run "1s"
      flood("bob", to)
      sim:run "5s"
      at_least(0.25, math.min(goodput(10)))
    end)

    it("fills a path that holds more than half of the credits #slow #heavy", function()
      form({ mbits = 220, rtt_ms = 100, queue = "2MB" },
        { with = { [to and "ufc" or "mfc"] = { max_credits = "4MB" } } })
      flood("ann", to)
      sim:run "2s"
      at_least(0.8, (goodput(1)))
    end)

    it("fills a path that holds more than the receiver's socket buffer #slow #heavy", function()
      form({ mbits = 50, rtt_ms = 100, queue = "1MB" },
        { with = { udp = { receive_buffer = "200kB" } } })
      flood("ann", to)
      sim:run "2s"
      at_least(0.8, (goodput(1)))
    end)

    it("causes no suspicion on a saturated link #slow", function()
      form({ mbits = 10, rtt_ms = 50, queue = "16kB" },
        { with = { fd_all = { interval = "200ms", timeout = "1s" } } })
      flood("ann", to)
      flood("bob", to)
      sim:run "5s"
      for _, channel in pairs(members) do assert.equal(0, channel.fd_all.suspected) end
    end)

    it("tolerates 3 % random loss, until its tolerance is set to 0 #slow", function()
      form { mbits = 20, rtt_ms = 20, queue = "4MB", loss = 0.03 }
      local warnings = collect_loss_warnings()
      flood("ann", to)
      sim:run "500ms"
      at_least(0.7, (goodput(2)))
      assert.same({}, warnings)
      members.ann[layer].loss_tolerance = 0
      sim:run "3s"
      at_most(0.3, (goodput(1)))
      assert.equal(1, #warnings)
    end)

    it("names the loss that limits it, and the setting that ends that #slow", function()
      form({ mbits = 10, rtt_ms = 10, queue = "64kB", loss = 0.25 }, { names = { "ann", "cho" } })
      local warnings = collect_loss_warnings()
      flood("ann", to)
      at_most(0.25, (goodput(10)))
      assert.equal(1, #warnings)
      local pattern = "([%d.]+)%% of the data to cho is lost.* raise " .. layer .. ".loss_tolerance"
      for _, text in ipairs { warnings[1], why(members.ann), why.blocked(members.ann) } do
        assert.near(25, tonumber(tostring(text):match(pattern)), 15)
      end
      members.ann[layer].loss_tolerance = 0.4
      sim:run "2s"
      at_least(0.4, (goodput(2)))
      assert.not_matches("loss_tolerance", tostring(why(members.ann)))
    end)

    it("does not report the loss of an earlier transfer #slow", function()
      form({ mbits = 10, rtt_ms = 10, queue = "4MB", loss = 0.25 }, { names = { "ann", "cho" } })
      local warnings = collect_loss_warnings()
      for _ = 1, 2 do
        assert(members.ann:send(("x"):rep(15e5), { to = to }))
        sim:run "2min"
        sim:set { loss = 0 }
        assert.equal(1, #warnings)
      end
    end)

    it("does not hold back light traffic at loss above its tolerance #slow", function()
      form({ mbits = 10, rtt_ms = 70, queue = "64kB", loss = 0.3 }, { names = { "ann", "cho" } })
      local delays = {}
      members.cho:on("message", function(msg)
        table.insert(delays, sim:now() - tonumber(msg.body))
      end)
      for _ = 1, 3000 do
        assert(members.ann:send(("%.0f"):format(sim:now()) .. (" "):rep(1000), { to = to }))
        sim:run "100ms"
      end
      table.sort(delays)
      at_most(700e6, delays[2970])
    end)

    for _, case in ipairs { { mbits = 10, cost = 1.5, goodput = 0.7 },
      { mbits = 0.1, cost = 5, goodput = 0.3 } } do
      it(("does not flood a policer of %g Mbit/s #slow"):format(case.mbits), function()
        form({ mbits = case.mbits, rtt_ms = 20 }, { names = { "ann", "cho" } })
        sim:set { policer = "32kB" }
        flood("ann", to)
        at_least(case.goodput, (goodput(30 / case.mbits)))
        at_most(case.cost * received.ann, bytes_sent())
      end)
    end

    it("gives no advice on loss that a visible queue explains #slow", function()
      form(SLOW, { with = { [layer] = { loss_tolerance = 0 } } })
      local warnings = collect_loss_warnings()
      flood("ann", to)
      at_least(0.8, (goodput(4)))
      assert.same({}, warnings)
    end)

    it("paces the fragments of one large message, until it is switched off #slow", function()
      -- A repair by multicast can duplicate one by unicast, which is not the subject here.
      form(SLOW,
        { with = { stable = { interval = "200ms" }, nakack = { use_mcast_xmit = false } } })
      assert(members.ann:send(("x"):rep(3e6), { to = to }))
      sim:run "1500ms"
      at_most(2.1e6, bytes_sent())
      at_most(200, members.cho[layer].xmit_reqs_sent)
      at_most(10, members.cho[layer].duplicates)
      members.ann[layer].congestion = "off"
      sim:run "1ms"
      at_least(3e6, bytes_sent())
      members.ann[layer].congestion = "auto"
      sim:run "3s"
      assert.equal(3e6, received.ann)
    end)

    it("sends little during an outage and recovers promptly #slow", function()
      form(SLOW)
      flood("ann", to)
      sim:run "1s"
      local before = bytes_sent()
      sim:set { loss = 1 }
      sim:run "5s"
      at_most(100000, bytes_sent() - before)
      sim:set { loss = 0 }
      sim:run "400ms"
      at_least(0.7, (goodput(0.5)))
    end)

    it("keeps its window when a receiver stalls #slow", function()
      form { mbits = 100, rtt_ms = 1, queue = "8MB" }
      flood("ann", to)
      sim:run "100ms"
      local window = members.ann[layer].congestion_window.bytes
      sim:pause "cho"
      sim:run "100ms"
      sim:resume "cho"
      sim:run "100ms"
      at_least(window, members.ann[layer].congestion_window.bytes)
    end)

    it("does not collapse when four senders share 256 kbit/s #slow", function()
      local names = { "ann", "bob", "dee", "eve", "cho" }
      form({ mbits = 0.256, rtt_ms = 50, queue = "16kB" }, { names = names })
      for i = 1, 4 do
        for _, name in ipairs(names) do sim:set { from = names[i], to = name, bottleneck = 1 } end
        flood(names[i], to)
      end
      sim:run "120s"
      for i = 1, 4 do
        at_least(0.07, received[names[i]] / 120 / rate)
        assert.equal(1472, members[names[i]].udp.effective_max_packet.bytes)
      end
    end)

    it("limits the delay in a deep queue #slow", function()
      form { mbits = 1, rtt_ms = 20, queue = "8MB" }
      flood("ann", to)
      at_least(0.9, (goodput(60)))
      at_most(1.2e9, members.ann[layer].rtt.ns)
    end)

    it("does not let a standing queue grow for ever #slow", function()
      form { mbits = 0.1, rtt_ms = 20, queue = "8MB" }
      flood("ann", to)
      flood("bob", to)
      sim:run "10min"
      at_most(3e9, members.ann[layer].rtt.ns)
    end)

    it("fills a route that becomes much longer without losing a packet #slow", function()
      form { mbits = 10, rtt_ms = 2, queue = "8MB" }
      for _ = 1, 200 do assert(members.ann:send(("x"):rep(100), { to = to })) end
      sim:run "1s"
      sim:set { latency = "300ms" }
      flood("ann", to)
      sim:run "30s"
      at_least(0.7, (goodput(10)))
    end)

    it("keeps up with a light stream after its route has become longer #slow", function()
      form { mbits = 10, rtt_ms = 20, queue = "750kB", loss = 0.01 }
      sim:spawn(function()
        while members.ann:send(("x"):rep(1000), { to = to }) do neap.sleep "20ms" end
      end)
      sim:run "10s"
      sim:set { latency = "300ms" }
      sim:run "40s"
      assert.near(50000, goodput(60) * rate, 2000)
    end)

    for _, case in ipairs { { 500, 1 }, { 1000, 10 } } do
      it(("keeps delivering when %d Mbit/s fall to %d #slow #heavy"):format(unpack(case)),
        function()
        form { mbits = case[1], rtt_ms = 100, queue = case[1] * 12500 .. "B" }
        flood("ann", to)
        sim:run "3s"
        sim:set { capacity = case[2] * 125000 .. "B", queue = "125kB" }
        for _ = 1, 3 do assert.is_true(goodput(10) > 0) end
      end)
    end

    for _, case in ipairs { { 10, 50, 0.05 }, { 20, 30, 0.05 }, { 10, 50, 0.2 } } do
      local before, after, loss = unpack(case)
      it(("fills a route that goes from %d to %d ms and loss %g #slow #heavy"):format(unpack(case)),
        function()
          -- The bound is for one receiver. The repairs for a second one would share the link.
          form({ mbits = 5, rtt_ms = before, queue = "64kB" }, { names = { "ann", "cho" } })
          if loss > 0.15 then members.ann[layer].loss_tolerance = 0.3 end
          flood("ann", to)
          sim:run "3s"
          sim:set { latency = after / 2 .. "ms", loss = loss }
          sim:run(loss > 0.15 and "25s" or "10s")
          at_least(0.6 * (1 - loss), (goodput(10)))
        end)
    end

    it("recovers from a pause of its receiver, whatever the state of its controller #slow #heavy",
      function()
        for ms = 10, 250, 40 do
          if ms > 10 then sim:close() end
          form { mbits = 10, rtt_ms = 10, queue = "32kB", loss = 0.15 }
          members.ann[layer].loss_tolerance = 0.3
          flood("ann", to)
          sim:run(ms .. "ms")
          sim:pause "cho"
          sim:run "4s"
          sim:resume "cho"
          sim:run "3s"
          at_least(0.3, (goodput(2)))
        end
      end)

    it("follows a tenfold drop in capacity #slow", function()
      form(SLOW)
      flood("ann", to)
      sim:run "1s"
      rate = rate / 10
      sim:set { capacity = rate .. "B" }
      local before = bytes_sent()
      at_least(0.8, (goodput(10)))
      at_most(1.3 * 10 * rate, bytes_sent() - before)
    end)

    it("lets a leaving member send its backlog, as long as it shrinks #slow", function()
      form(SLOW)
      assert(members.ann:send(("x"):rep(4e6), { to = to }))
      members.ann:leave { wait = false }
      sim:run "4s"
      assert.equal(4e6, received.ann)
      assert.is_false(members.ann:is_open())

      assert(members.bob:send(("x"):rep(4e6), { to = to }))
      sim:set { loss = 1 }
      members.bob:leave { wait = false }
      sim:run "30s"
      assert.is_false(members.bob:is_open())
      assert.is_nil((members.bob:leave()))
    end)

    it("lets `why` name a receiver that ignores probes #slow", function()
      form(SLOW)
      sim:drop { from = "cho", layer = layer, type = to and "report" or "ack" }
      assert(members.ann:send(("x"):rep(5e6), { to = to }))
      flood("ann", to)
      sim:run "5s"
      assert.matches("cho has not answered congestion probes", tostring(why.blocked(members.ann)))
    end)

    it("follows the slowest receiver, which `why` names #slow", function()
      form(SLOW)
      sim:set { from = "ann", to = "bob", bottleneck = 0, capacity = "100MB" }
      flood("ann", to)
      at_least(0.7, (goodput(1)))
      at_most(1.4 * received.ann, bytes_sent())
      at_least(10e6, members.ann[layer].rtt.ns)
      assert.matches(layer .. ": %d+ messages wait for the congestion window of %S+ to cho",
        tostring(why.blocked(members.ann)))
    end)
  end)
end

describe("congestion control", function()
  after_each(function() sim:close() end)

  it("does not hold a view back for a dead member that nobody suspects yet #slow", function()
    form(SLOW, { names = { "ann", "bob", "cho", "dee" } })
    flood "ann"
    sim:run "5s"
    sim:kill("bob", { silent = true })
    sim:spawn(function() members.dee:leave() end)
    assert(sim:run_until(function() return #members.ann:view().members == 3 end, "5s"))
    assert(sim:run_until(function() return #members.cho:view().members == 3 end, "1s"))
  end)

  it("keeps multicasting to the others while a dead member is not suspected yet #slow", function()
    form(SLOW)
    flood "ann"
    sim:run "5s"
    sim:kill("bob", { silent = true })
    at_least(0.3, (goodput(2))) -- The largest window, of 2 MB, is 0.8 of the capacity.
    assert.equal(3, #members.ann:view().members)
  end)

  it("does not flood a slow member whose reports are lost before its link has been full", function()
    form { mbits = 1000, rtt_ms = 0.2, queue = "1MB" }
    sim:set { from = "ann", to = "cho", bottleneck = 2, capacity = "125kB", latency = "100ms" }
    for _ = 1, 10 do assert(members.ann:send(("x"):rep(1000))) end
    sim:run "1s"
    sim:cut { from = "cho", to = "ann" }
    flood "ann"
    sim:run "2s"
    at_most(1e6, bytes_sent())
  end)

  it("sets no rate for a silent member if it is switched off", function()
    form({ mbits = 1000, rtt_ms = 100, queue = "8MB" },
      { with = { nakack = { congestion = "off" } } })
    local body = ("x"):rep(1e6)
    assert(members.ann:send(body))
    sim:run "1s"
    sim:kill("bob", { silent = true })
    assert(members.ann:send(body:sub(1, 6e5)))
    sim:run "2s"
    assert(members.ann:send(body))
    sim:run "300ms"
    assert.equal(2.6e6, received.ann)
  end)

  it("backs off from probing the whole group for a dead member", function()
    form({ mbits = 1000, rtt_ms = 1, queue = "1MB" }, { stack = "tcp",
      with = { tcpping = { initial_hosts = "ann" } } })
    sim:kill("bob", { silent = true })
    sim:spawn(function()
      while members.ann:send(("x"):rep(10000)) do neap.sleep "50ms" end
    end)
    sim:run "4s"
    local before = members.cho.nakack.acks_sent
    sim:run "2s"
    local reports = members.cho.nakack.acks_sent - before
    assert.equal(3, #members.ann:view().members)
    assert(reports <= 20, reports)
  end)

  it("repairs an overflow once for all the receivers behind the queue #slow", function()
    form({ mbits = 100, rtt_ms = 20, queue = "16kB" }, { names = { "ann", "bob", "cho", "dee" } })
    flood "ann"
    sim:run "2s"
    at_least(100, members.ann.nakack.xmit_rsps_sent)
    at_most(1.5 * received.ann, bytes_sent())
  end)

  for _, mode in ipairs { "nak", "ack" } do
    it("announces no unicasts between the packets of a slow link in " .. mode .. " mode #slow",
      function()
      form({ mbits = 1, rtt_ms = 100, queue = "32kB" },
        { with = { unicast = { retransmission = mode } } })
      flood("ann", "cho")
      sim:run "5s"
      local before = members.ann.unicast.announcements_sent
      at_least(0.8, (goodput(10)))
      at_most(10, members.ann.unicast.announcements_sent - before)
    end)
  end

  it("stops retransmitting occasional unicasts on a long path", function()
    form { mbits = 10, rtt_ms = 300, queue = "64kB" }
    local function retransmissions_after(count)
      for _ = 1, count do
        assert(members.bob:send("x", { to = "cho" }))
        sim:run "1s"
      end
      return members.bob.unicast.tail_xmits
    end
    assert.equal(retransmissions_after(3), retransmissions_after(10))
  end)

  it("stops retransmitting unicasts on a path that is longer than xmit_interval", function()
    form { mbits = 10, rtt_ms = 700, queue = "64kB" }
    local function retransmissions_after(count)
      for _ = 1, count do
        assert(members.bob:send("x", { to = "cho" }))
        sim:run "2s"
      end
      return members.bob.unicast.tail_xmits
    end
    assert.equal(retransmissions_after(3), retransmissions_after(10))
  end)

  it("completes a state transfer at 24 kbit/s #slow", function()
    local bytes = 0
    seeds.all(6, function(seed)
      if seed > 1 then sim:close() end
      form({ mbits = 0.024, rtt_ms = 2, queue = "8kB" }, { stack = "state", seed = seed })
      members.ann:on("state_request", function() return ("x"):rep(300000) end)
      members.cho:on("state", function() end)
      local result
      sim:spawn(function() result = { members.cho:get_state { from = "ann" } } end)
      assert(sim:run_until(function() return result end, "5min"))
      assert(result[1], result[3])
      bytes = bytes + bytes_sent()
    end)
    at_most(700000, bytes / 6)
  end)

  it("applies to a state transfer #slow", function()
    form(SLOW, { stack = "state" })
    members.ann:on("state_request", function(out) out:write(("x"):rep(2e6)) end)
    local ok, size
    members.cho:on("state", function(state) size = #state end)
    sim:spawn(function() ok = members.cho:get_state { from = "ann" } end)
    sim:run "2300ms"
    assert(ok)
    assert.equal(2e6, size)
    at_most(2.8e6, bytes_sent())
  end)

  it("shares a link between multicasts, unicasts and a state transfer #slow", function()
    form(SLOW, { stack = "state" })
    members.ann:on("state_request", function(out) out:write(("x"):rep(2e6)) end)
    members.cho:on("state", function() end)
    flood "ann"
    flood("bob", "cho")
    sim:run "5s"
    local ok
    sim:spawn(function() ok = members.cho:get_state { from = "ann" } end)
    at_least(0.2, (select(2, goodput(8)))) -- cho delivers no multicasts during the transfer.
    assert(ok)
    at_least(0.2, math.min(goodput(5)))
  end)

  it("needs less than one ack per multicast from 63 receivers together #slow #heavy", function()
    local names = { "ann", "bob", "cho" }
    for i = 4, 64 do names[i] = "m" .. i end
    form({ mbits = 100, rtt_ms = 1, queue = "512kB" }, { names = names })
    local acks = members.ann.nakack.acks_received
    flood "ann"
    at_least(0.7, (goodput(0.5)))
    at_most(received.ann / 1000, members.ann.nakack.acks_received - acks)
  end)

  it("lets no more multicasts wait on a slow link because the group is large #slow", function()
    local names, accepted = { "ann", "bob", "cho" }, 0
    for i = 4, 30 do names[i] = "m" .. i end
    form({ mbits = 1, rtt_ms = 4, queue = "16kB" }, { names = names })
    sim:spawn(function()
      while members.ann:send(("x"):rep(1000)) do accepted = accepted + 1000 end
    end)
    sim:run "30s" -- The first 2 MB are accepted at the rate of the link before the change.
    for _ = 1, 20 do
      sim:run "500ms"
      at_most(4 * rate, accepted - received.ann)
    end
  end)

  it("accepts bursts above the capacity from a sender that has once filled the link #slow",
    function()
    form { mbits = 40, rtt_ms = 50, queue = "64kB" }
    local body, options = ("x"):rep(1000), { block = false }
    for _ = 1, 200 do
      while members.ann:send(body, options) do end
      sim:run "10ms"
    end
    for _ = 1, 20 do
      sim:run "2s"
      for _ = 1, 60 do
        for _ = 1, 10 do assert(members.ann:send(body, options)) end
        sim:run "1ms"
      end
    end
  end)

  -- Forms a group of `count` members whose packets all cross one link, and returns their names.
  local function form_on_one_link(count, seed)
    local names = { "ann", "bob", "cho" }
    for i = 4, count do names[i] = "m" .. i end
    form({ mbits = 10, rtt_ms = 10, queue = "64kB" }, { names = names, seed = seed })
    sim:set { bottleneck = 1 }
    return names
  end

  local function total(counts)
    local sum = 0
    for _, count in pairs(counts) do sum = sum + count end
    return sum
  end

  it("does not drown the occasional multicasts of 48 members in acks #slow #heavy", function()
    for index, name in ipairs(form_on_one_link(48)) do
      sim:spawn(function()
        neap.sleep(4 * index .. "ms")
        for _ = 1, 25 do
          assert(members[name]:send(("x"):rep(1000)))
          neap.sleep "200ms"
        end
      end)
    end
    sim:run "5500ms"
    assert.equal(48 * 25 * 1000, total(received))
    sim:run "1min"
    local announcements = members.ann.nakack.announcements_sent
    sim:run "1min"
    assert.equal(announcements, members.ann.nakack.announcements_sent)
  end)

  it("keeps reports and path checks from displacing the data of 16 senders #slow #heavy", function()
    for _, name in ipairs(form_on_one_link(16)) do flood(name) end
    sim:run "15s"
    local bytes, checks = total(received), members.ann.udp.path_checks
    sim:run "15s"
    at_least(0.5, (total(received) - bytes) / 15 / rate)
    at_most(75, members.ann.udp.path_checks - checks)
  end)

  it("does not collapse when 24 senders all start behind a full queue #once #slow #heavy",
    function()
    local bytes = 0
    seeds.all(4, function(seed)
      if seed > 1 then sim:close() end
      for _, name in ipairs(form_on_one_link(24, seed)) do flood(name) end
      sim:run "5s"
      received = {}
      sim:run "10s"
      bytes = bytes + total(received)
    end)
    at_least(0.5, bytes / 4 / 10 / rate)
  end)

  -- NAKs and the queries of path checks, if repeated at a fixed rate, leave no room for data.
  for _, case in ipairs {
    { senders = 16, mbits = 1, rtt_ms = 20, queue = "32kB" },
    { senders = 10, mbits = 0.512, rtt_ms = 50, queue = "16kB" },
    { senders = 8, mbits = 0.128, rtt_ms = 100, queue = "8kB", to = "cho" },
  } do
    it(("recovers when %d senders overload a medium of %g Mbit/s #slow #heavy")
      :format(case.senders, case.mbits),
      function()
        local names = { "cho", "ann", "bob" }
        for i = 3, case.senders do names[i + 1] = "m" .. i end
        form(case, { names = names })
        sim:set { bottleneck = 1 }
        for i = 2, #names do flood(names[i], case.to) end
        sim:run "120s"
        at_least(0.25, total(received) / 120 / rate)
      end)
  end

  it("does not request the multicasts that wait at their senders during a merge #slow", function()
    local names = form_on_one_link(6)
    sim:partition(names, { "dee" })
    sim:join("g", { stack = "lan", name = "dee", on = { message = function() end } })
    sim:run "3s"
    sim:set { capacity = "125kB", queue = "1MB" }
    for _, name in ipairs(names) do flood(name) end
    sim:run "5s"
    sim:heal()
    assert(sim:run_until(function() return #members.cho:view().members == 7 end, "1min"))
    local requested = members.cho.nakack.xmit_seqnos_requested
    sim:run "50s" -- This includes stability rounds.
    at_most(2500, members.cho.nakack.xmit_seqnos_requested - requested)
  end)

  it("repairs promptly again once multicasts have stopped being late", function()
    form(SLOW)
    local rules = {}
    for index, kind in ipairs { "msg", "xmit_rsp" } do
      rules[index] = sim:delay { from = "ann", layer = "nakack", type = kind, by = "200ms" }
    end
    for _ = 1, 10 do
      assert(members.ann:send "x")
      sim:run "500ms"
    end
    for _, rule in ipairs(rules) do sim:clear(rule) end
    sim:run "2min"
    sim:drop { from = "ann", to = "cho", layer = "nakack", type = "msg", times = 1 }
    assert(members.ann:send "x")
    sim:run "50ms"
    assert.equal(11, received.ann)
  end)

  it("stops requesting multicasts that are only late", function()
    form(SLOW)
    sim:delay { from = "ann", layer = "nakack", type = "msg", by = "200ms" }
    sim:delay { from = "ann", layer = "nakack", type = "xmit_rsp", by = "200ms" }
    local function retransmissions_after(count)
      for _ = 1, count do
        assert(members.ann:send "x")
        sim:run "1s"
      end
      return members.ann.nakack.xmit_rsps_sent
    end
    local first = retransmissions_after(2)
    at_least(1, first)
    assert.equal(first, retransmissions_after(10))
  end)
end)

describe("a unicast that takes many timeouts to transmit", function()
  it("is retransmitted only once", function()
    local g = group.new { names = { "ann", "bob" } }
    g.sim:set { capacity = "100kB" }
    local before = g.ann.unicast.tail_xmits
    assert(g.ann:send(("x"):rep(30000), { to = "bob" }))
    g.sim:run "2s"
    assert.equal(1, #g.bodies.bob)
    at_most(1, g.ann.unicast.tail_xmits - before)
    g.sim:close()
  end)
end)

describe("congestion control with packets of 60 kB #slow #heavy", function()
  it("does not take the transmission time of one packet for a queue", function()
    local total, count = 0, 6
    for seed = 1, count do
      local arrived_at
      sim = neap.sim { seed = seed, capacity = "500kB", queue = "128kB", checking = false }
      local sender = sim:join("g", { stack = "lan", name = "ann" })
      sim:run "2s"
      for index = 1, 12 do
        sim:join("g", { stack = "lan", name = "m" .. index,
          on = { message = function() arrived_at = sim:now() end } })
      end
      sim:run "5s"
      local started_at = sim:now()
      sender:send(("x"):rep(4e6))
      sim:run "60s"
      total = total + 8e9 / (arrived_at - started_at)
      sim:close()
    end
    at_least(0.55, total / count)
  end)
end)
