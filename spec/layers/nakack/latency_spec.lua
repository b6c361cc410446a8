-- nakack, gates: how fast it has to be, in virtual time.  A toggle under load, a lost last message,
-- silence when all is done, and few requests where many lost the same.

local gates = require "bench.latency"
local neap = require "neap"
local seeds = require "support.seeds"

local ONE_WAY = 1 -- ms

describe("a toggle under load", function()
  for _, first in ipairs { "nak", "ack" } do
    local other = first == "nak" and "ack" or "nak"
    it(("to %s stops nobody, where drain and switch stops all for a round trip and more"):format(
      other), function()
      seeds.each(20, function(seed)
        local pause = gates.toggle { seed = seed, first = first }
        assert(pause.live <= 3 * ONE_WAY, pause.live)
        assert(pause.drained >= 4 * ONE_WAY and pause.drained > 4 * pause.live, pause.drained)
      end)
    end)
  end
end)

describe("a lost last message", function()
  for _, mode in ipairs { "nak", "ack" } do
    it(("is late by announce_delay and a round trip, in %s mode"):format(mode), function()
      seeds.each(20, function(seed)
        local late = gates.last_lost { seed = seed, mode = mode }
        assert(late >= 5 + 2 * ONE_WAY and late <= 5 + 2 * ONE_WAY + 3 / 8, late)
      end)
    end)
  end
end)

describe("an idle group", function()
  for _, mode in ipairs { "nak", "ack" } do
    it(("sends heartbeats and votes only, in %s mode"):format(mode), function()
      local said = gates.idle { seed = 7, mode = mode }
      assert.equal(0, said.repairs)
      assert(said.packets > 0 and said.packets <= said.known, said.packets)
    end)
  end
end)

describe("a synchronous multicast", function()
  it("takes one round trip", function()
    seeds.each(20, function(seed) assert.equal(1, gates.synchronous { seed = seed }) end)
  end)
end)

describe("a table that is lost", function()
  for _, sync in ipairs { "timestamp", "handshake" } do
    it(("costs one request and one message sent again at most, by %s"):format(sync), function()
      seeds.each(20, function(seed)
        local lost = gates.table_lost { seed = seed, sync = sync }
        assert.equal(1, lost.asked)
        assert(lost.again <= 1 and lost.late <= 4.25 * ONE_WAY, lost.late)
      end)
    end)
  end
end)

describe("64 members that lost the same message", function()
  it("ask for it twice at most each time, near by and far away", function()
    local names, got = {}, 0
    local sim = neap.sim { seed = 3, latency = "1ms" }
    local channels = {}
    for i = 1, 64 do
      names[i] = ("m%02d"):format(i)
      channels[i] = sim:join("chat", { stack = "lan", name = names[i] })
      channels[i]:on("message", function() got = got + 1 end)
      if i == 1 then sim:run "2s" end
    end
    for _ = 1, 60 do
      sim:run "1s"
      if #channels[1]:view().members == 64 then break end
    end
    sim:run "5s"
    local function sum(counter)
      local all = 0
      for i = 1, 64 do all = all + channels[i].stack.nakack[counter] end
      return all
    end
    -- One way; once or, with its answer, twice.
    for round, trouble in ipairs { { "200us", 1 }, { "1ms", 1 }, { "5ms", 1 }, { "1ms", 2 } } do
      local latency, lost = unpack(trouble)
      sim:set { latency = latency }
      local requests, answers = sum "xmit_reqs_sent", sum "xmit_rsps_sent"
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
      assert.equal(6400 * round, got)
      requests, answers = sum "xmit_reqs_sent" - requests, sum "xmit_rsps_sent" - answers
      assert(requests <= 40 * lost, latency .. ": requests: " .. requests)
      assert(answers <= 40 * lost, latency .. ": answers: " .. answers)
    end
    assert.equal(#channels, #channels[1].stack.nakack:windows())
    local selected = channels[1].stack.nakack:windows "m64"
    assert.same({ 1, "m64", "number" }, { #selected, selected[1].member, type(selected[1].low) })
    sim:close()
  end)
end)
