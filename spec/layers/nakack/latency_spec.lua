-- Upper bounds on the latency and message overhead of reliable delivery, measured in virtual time.

local measure = require "bench.latency"
local neap = require "neap"
local seeds = require "support.seeds"

local ONE_WAY = 1 -- Network latency in milliseconds.

describe("a mode change under load", function()
  for _, first in ipairs { "nak", "ack" } do
    local other = first == "nak" and "ack" or "nak"
    it(("to %s pauses delivery far less than draining before the switch #slow"):format(
      other), function()
      seeds.each(20, function(seed)
        local pause = measure.mode_switch { seed = seed, first = first }
        assert(pause.live <= 3 * ONE_WAY, pause.live)
        assert(pause.drained >= 4 * ONE_WAY and pause.drained > 4 * pause.live, pause.drained)
      end)
    end)
  end
end)

describe("a lost last message", function()
  for _, mode in ipairs { "nak", "ack" } do
    it(("is delayed by announce_delay plus one round trip, in %s mode"):format(mode), function()
      seeds.each(20, function(seed)
        local delay_ms = measure.last_lost { seed = seed, mode = mode }
        assert(delay_ms >= 5 + 2 * ONE_WAY and delay_ms <= 5 + 2 * ONE_WAY + 3 / 8, delay_ms)
      end)
    end)
  end
end)

describe("an idle group", function()
  for _, mode in ipairs { "nak", "ack" } do
    it(("sends only periodic messages, in %s mode #slow"):format(mode), function()
      local traffic = measure.idle { seed = 7, mode = mode }
      assert.equal(0, traffic.repairs)
      assert(traffic.pings <= 6 * 150, traffic.pings) -- One per direction and half timeout.
      assert(traffic.packets > 0 and traffic.packets <= traffic.periodic, traffic.packets)
    end)
  end
end)

describe("a synchronous multicast", function()
  it("takes one round trip", function()
    seeds.each(20, function(seed) assert.equal(1, measure.synchronous { seed = seed }) end)
  end)
end)

describe("a lost unicast connection table", function()
  for _, sync in ipairs { "timestamp", "handshake" } do
    it(("costs one request and at most one retransmission, with %s sync"):format(sync), function()
      seeds.each(20, function(seed)
        local lost = measure.connection_lost { seed = seed, sync = sync }
        assert.equal(1, lost.requests)
        assert(lost.retransmissions <= 1 and lost.delay_ms <= 4.25 * ONE_WAY, lost.delay_ms)
      end)
    end)
  end
end)

describe("64 members that lost the same message #slow", function()
  it("send at most two NAKs per loss on average, at several latencies", function()
    local names, delivered = {}, 0
    local sim = neap.sim { seed = 3, latency = "1ms" }
    local channels = {}
    for i = 1, 64 do
      names[i] = ("m%02d"):format(i)
      channels[i] = sim:join("chat", { stack = "lan", name = names[i] })
      channels[i]:on("message", function() delivered = delivered + 1 end)
      if i == 1 then sim:run "2s" end
    end
    for _ = 1, 60 do
      sim:run "1s"
      if #channels[1]:view().members == 64 then break end
    end
    sim:run "5s"
    local function sum(counter)
      local total = 0
      for i = 1, 64 do total = total + channels[i].stack.nakack[counter] end
      return total
    end
    -- Each case is { one-way latency, times that the message is dropped }. With 2, the first
    -- retransmission is lost too.
    for round, case in ipairs { { "200us", 1 }, { "1ms", 1 }, { "5ms", 1 }, { "1ms", 2 } } do
      local latency, lost = unpack(case)
      sim:set { latency = latency }
      local requests, xmits = sum "xmit_reqs_sent", sum "xmit_rsps_sent"
      for i = 1, 100 do
        local body = round .. " " .. i
        if i % 5 == 3 then
          sim:drop { from = names[1], layer = "nakack", type = "msg", body = body,
            times = 63 * lost }
        end
        channels[1]:send(body)
        sim:run "4ms"
      end
      sim:run "2s"
      assert.equal(6400 * round, delivered)
      requests, xmits = sum "xmit_reqs_sent" - requests, sum "xmit_rsps_sent" - xmits
      assert(requests <= 40 * lost, latency .. ": requests: " .. requests)
      assert(xmits <= 40 * lost, latency .. ": retransmissions: " .. xmits)
    end
    assert.equal(#channels, #channels[1].stack.nakack:windows())
    local selected = channels[1].stack.nakack:windows "m64"
    assert.same({ 1, "m64", "number" }, { #selected, selected[1].member, type(selected[1].low) })
    sim:close()
  end)
end)
