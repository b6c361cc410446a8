-- The loss recovery that nakack and unicast share (csrc/reliable/repair.h), and quiet nak mode.

local PRIVATE = require "neap.runtime.private"
local dissect = require "neap.wire.dissect"
local group = require "support.group"
local neap = require "neap"

local MS = 1e6

-- For each layer: the options with which ann sends to bob, and the header types that carry data.
local LAYERS = {
  { name = "nakack", data = { "msg", "xmit_rsp" } },
  { name = "unicast", data = { "data" }, options = { to = "bob" } },
}

for _, layer in ipairs(LAYERS) do
  local function counter(g, name, attribute) return g[name].stack[layer.name][attribute] end

  -- Returns an idle group, in which ann has sent bob one message that is not recorded.
  local function new(mode, options)
    options = options or {}
    options.names = options.names or { "ann", "bob" }
    options.with = { [layer.name] = { retransmission = mode }, fd_all = { timeout = "1000s" } }
    local g = group.new(options)
    assert(g.ann:send("first", layer.options))
    g:run "3s"
    assert.equal("first", table.remove(g.bodies.bob))
    return g
  end

  -- Starts to send the numbers from 1 to `count`, `interval` apart.
  local function stream(g, count, interval)
    g.sim:spawn(function()
      for i = 1, count do
        assert(g.ann:send(tostring(i), layer.options))
        neap.sleep(interval)
      end
    end)
  end

  -- Returns the milliseconds until bob has `count` messages.
  local function await(g, count)
    local since = g.sim:now()
    assert(g.sim:run_until(function() return #g.bodies.bob >= count end, "1min"), #g.bodies.bob)
    return (g.sim:now() - since) / MS
  end

  -- Returns the increase of a member's counter while f runs.
  local function increase(g, name, attribute, f)
    local before = counter(g, name, attribute)
    f()
    return counter(g, name, attribute) - before
  end

  -- Sends `body` and drops its first `times` copies to bob.
  local function send_and_lose(g, body, times)
    g.sim:drop { from = "ann", to = "bob", layer = layer.name, body = body, times = times }
    assert(g.ann:send(body, layer.options))
  end

  local function delay_data(g, by)
    local rules = {}
    for i, type in ipairs(layer.data) do
      rules[i] = g.sim:delay { from = "ann", to = "bob", layer = layer.name, type = type, by = by }
    end
    return rules
  end

  for _, mode in ipairs { "nak", "ack" } do
    describe(("%s in %s mode"):format(layer.name, mode), function()
      it("delivers a backlog within 20 round trips after repeated outages #slow", function()
        for _, case in ipairs { { 60, "700ms", "4s" }, { 250, "1500ms", "5s" } } do
          local one_way, first, second = unpack(case)
          local g = new(mode)
          g.sim:set { latency = one_way .. "ms" }
          stream(g, 2000, "2ms")
          g:run "1s"
          for _, outage in ipairs { first, second } do
            g:run(1.5 * one_way .. "ms") -- The second outage begins before the first repairs leave.
            g.sim:cut { from = "ann", to = "bob" }
            g:run(outage)
            g.sim:heal()
          end
          local elapsed = await(g, 2000)
          assert(elapsed <= 40 * one_way + 500, ("%d ms at %d ms"):format(elapsed, one_way))
          assert.equal(group.sequence(2000), g:received "bob")
          g:close()
        end
      end)

      it("repairs a lost last message in three one-way trips after 5 ms #slow", function()
        for _, one_way in ipairs { 10, 50, 300 } do
          local g = new(mode)
          g.sim:set { latency = one_way .. "ms" }
          stream(g, 10, "2s")
          g:run "20s"
          send_and_lose(g, "last", 1)
          local elapsed = await(g, 11)
          assert(elapsed < 3 * one_way + 6, ("%d ms at %d ms"):format(elapsed, one_way))
          g:close()
        end
      end)

      it("learns to wait for data that control packets overtake #slow", function()
        for _, case in ipairs { { "15ms", "1ms" }, { "90ms", "400us" }, { "300ms", "20ms" } } do
          local lateness, interval = unpack(case)
          local g = new(mode)
          delay_data(g, lateness)
          local function burst()
            stream(g, 50, interval)
            g:run "2500ms"
          end
          burst()
          local xmits = increase(g, "ann", "xmit_rsps_sent", function() burst(); burst() end)
          assert(xmits <= 10, ("%d retransmissions at %s"):format(xmits, lateness))
          assert.same({ 0, 200 }, { increase(g, "ann", "xmit_rsps_sent", burst), #g.bodies.bob })
          g:close()
        end
      end)

      it("waits less for late data again once messages are really lost #slow", function()
        local g = new(mode)
        local rules = delay_data(g, "100ms")
        g:send("ann", 1, 1, layer.options):run "1s"
        for _, rule in ipairs(rules) do g.sim:clear(rule) end
        local delays = {}
        for i = 1, 25 do
          send_and_lose(g, "lost " .. i, 1)
          assert(g.ann:send("next", layer.options))
          delays[i] = await(g, 1 + 2 * i)
        end
        assert(delays[1] > 80 and delays[25] < 5, table.concat(delays, " "))
        g:close()
      end)

      it("waits for reordered data only before the first repair of a message #slow", function()
        local g = new(mode, { latency = "50ms", mtu = "1472B" })
        g.sim:set { from = "ann", to = "bob", reorder = 0.1 }
        stream(g, 3000, "1ms")
        await(g, 3000)
        g.sim:set { from = "ann", to = "bob", reorder = 0 }
        local function time_to_repair(losses)
          send_and_lose(g, "lost " .. losses, losses)
          assert(g.ann:send("next", layer.options))
          return await(g, #g.bodies.bob + 2)
        end
        local once, four_times = time_to_repair(1), time_to_repair(4)
        assert(once > 240, once) -- The reordering window is about one round trip.
        assert(four_times - once < 3 * 200, four_times - once)
        g:close()
      end)

      it("repairs as fast as before after isolated late packets #slow", function()
        local g = new(mode)
        g:send("ann", 1, 200, layer.options):run "1s"
        for round = 2, 4 do
          local rules = delay_data(g, "300ms")
          g:send("ann", 1, 3, layer.options):run "1ms"
          for _, rule in ipairs(rules) do g.sim:clear(rule) end
          g:send("ann", 4, 199, layer.options):run "1s"
          send_and_lose(g, "lost " .. round, 1)
          local elapsed = await(g, 200 * round)
          assert(elapsed < 30, elapsed)
        end
        g:close()
      end)

      it("keeps up with a member that loses half of its packets #slow", function()
        for _, latency in ipairs { "200us", "5ms" } do
          local g = new(mode, { names = { "ann", "bob", "cho" }, latency = latency })
          g.sim:set { from = "ann", to = "bob", loss = 0.5 }
          g.sim:set { from = "bob", to = "ann", loss = 0.5 }
          local padding, sent = ("x"):rep(700), 0
          local xmits = increase(g, "ann", "xmit_rsps_sent", function()
            g.sim:spawn(function()
              while sent < 1500 and g.ann:send(padding, layer.options) do
                sent = sent + 1
                neap.sleep "4ms"
              end
            end)
            local elapsed = await(g, 1500)
            assert(elapsed < 7000, ("%d ms at %s"):format(elapsed, latency))
          end)
          assert(xmits < 1.2 * 1500, xmits) -- On average, each message needs one repair.
          g:close()
        end
      end)

      it("repeats a lost repair once, however often the NAK arrives #slow", function()
        for _, latency in ipairs { "100us", "3ms", "150ms" } do
          for lost_repairs = 0, 2 do
            local g = new(mode)
            g.sim:set { latency = latency }
            for _, by in ipairs { "10us", latency } do
              g.sim:duplicate { from = "bob", layer = layer.name, type = "xmit_req", by = by }
            end
            local naks = counter(g, "ann", "xmit_reqs_received")
            local xmits = increase(g, "ann", "xmit_rsps_sent", function()
              send_and_lose(g, "lost", 1 + lost_repairs)
              g:run "10s"
            end)
            assert.same({ latency, 1 + lost_repairs, "lost" }, { latency, xmits, g:received "bob" })
            assert(counter(g, "ann", "xmit_reqs_received") - naks >= 2 * xmits)
            g:close()
          end
        end
      end)

      it("sends copies of a repair that has been lost several times #slow", function()
        for _, one_way in ipairs { 20, 150 } do
          local g = new(mode)
          g.sim:set { latency = one_way .. "ms" }
          for _ = 1, 60 do assert(g.ann:send(("x"):rep(1000), layer.options)) end
          g:run "20s" -- The window has grown, so that NAKs may be frequent.
          local xmits = increase(g, "ann", "xmit_rsps_sent", function()
            send_and_lose(g, "lost", 13)
            local round_trips = await(g, 61) / (2 * one_way)
            assert(round_trips < 14, round_trips)
            g:run "10s"
          end)
          assert(xmits <= 13 + 3, xmits)
          g:close()
        end
      end)

      it("repairs losses after forged echoes, checkpoints and announcements #slow", function()
        local HUGE = { 0, 2ULL ^ 40, 2ULL ^ 63 - 1, 2ULL ^ 63, 0ULL - 1 }
        local FIELDS = { { "xmit_req", "time" }, { "xmit_req", "repairs" },
          { "checkpoint", "time" }, { "checkpoint", "repairs" },
          { "highest", layer.options and "high" or "seqno" } }
        for _, forged in ipairs(FIELDS) do
          local type, field = unpack(forged)
          local g = new(mode, { log = 200 })
          g.sim:run "1min" -- A time of 0 now means a very long round trip.
          local held = g.sim:drop { layer = layer.name, type = "checkpoint" }
          send_and_lose(g, "a", 1)
          await(g, 1)
          g.sim:run "1ms"
          g.sim:clear(held)
          local original
          for _, entry in ipairs(g.sim:log()) do
            if entry.text:find(layer.name .. " " .. type) then original = entry end
          end
          for i, value in ipairs(HUGE) do
            local packet, changed = dissect.packet(original.bytes), 0
            for _, header in ipairs(packet.messages[1].headers) do
              if header.fields[field] then header.fields[field], changed = value, changed + 1 end
            end
            assert(changed > 0)
            g.sim:inject { from = "eve", to = type == "xmit_req" and "ann" or "bob",
              bytes = (dissect.encode(packet)) }
            -- The second gap appears while the first is being repaired.
            send_and_lose(g, "b" .. i, 1)
            assert(g.ann:send("c", layer.options))
            g:run "2500us"
            send_and_lose(g, "d" .. i, 2)
            assert(g.ann:send("e", layer.options))
            local elapsed = await(g, 1 + 4 * i)
            assert(elapsed < 1600, ("%s %s = %s: %d ms"):format(type, field, value, elapsed))
          end
          g.sim:close()
        end
      end)
    end)
  end

  describe(layer.name .. " in nak mode", function()
    it("causes at most one packet per 20 messages, and one confirmation afterwards #slow",
      function()
      for _, latency in ipairs { "200us", "40ms" } do
        for _, rate in ipairs { 5, 50, 200, 1000 } do
          local g = new("nak", { names = { "ann", "bob", "cho" }, latency = latency })
          local count = math.max(rate, 100)
          -- A rule without an effect counts all that bob's layer sends, also on others' behalf.
          local packets = g.sim:delay { from = "bob", to = "ann", layer = layer.name, by = "1ns" }
          g.ann.stable.interval, g.bob.stable.interval, g.cho.stable.interval = "1h", "1h", "1h"
          stream(g, count, 1000 / rate .. "ms")
          await(g, count)
          local case = ("%d per second at %s"):format(rate, latency)
          assert(g.sim:hits(packets) <= count / 20, case .. ": " .. g.sim:hits(packets))
          local acks = increase(g, "bob", "acks_sent", function() g:run "30s" end)
          local retained = counter(g, "ann", layer.options and "unacked" or "retained")
          assert.same({ case, 1, 0 }, { case, acks, retained })
          g:close()
        end
      end
    end)

    it("lets flush_sent see the progress of a slow application", function()
      local g = new "nak"
      g.bob:on("message", function() neap.sleep "100ms" end)
      g.ann.rsvp.resend_interval = "50ms" -- The beacons keep ann from becoming idle.
      g.bob[PRIVATE].pointer.rx_limit = 2000 -- The beacon waits behind messages that bob drops.
      g:send("ann", 1, 1, layer.options):run "1s"
      for _ = 1, 30 do assert(g.ann:send(("x"):rep(600), layer.options)) end
      local elapsed, ok = g:timed(function()
        g.ann.rsvp.timeout = "1s"
        return g.ann:flush_sent { to = layer.options and "bob" }
      end)
      assert(ok and elapsed > 2000 and elapsed < 5000, elapsed)
      g:close()
    end)
  end)
end

describe("a joiner", function()
  it("does not take multicasts from before its join for late data", function()
    local g = group.new { names = { "ann", "bob" } }
    local rule = g.sim:delay { from = "ann", layer = "nakack", type = "msg", by = "300us" }
    g.sim:spawn(function()
      for i = 1, 300 do
        assert(g.ann:send(tostring(i)))
        neap.sleep "100us"
      end
    end)
    g:join("cho"):run "1s"
    assert(g.cho.stack.nakack.duplicates > 1)
    g.sim:clear(rule)
    g.sim:drop { from = "ann", to = "cho", layer = "nakack", body = "lost", times = 1 }
    assert(g.ann:send "lost")
    g:run "10ms"
    assert.equal("lost", g.bodies.cho[#g.bodies.cho])
    g:close()
  end)
end)

describe("NAKs that bring no repair", function()
  it("back off also if each one follows a repair for another member #slow", function()
    local names = {}
    for i = 1, 10 do names[i] = "m" .. i end
    local g = group.new { names = names }
    for _, type in ipairs(LAYERS[1].data) do
      g.sim:drop { from = "m1", layer = "nakack", type = type }
    end
    g:send("m1", 1, 2):run "4s"
    local repairs = g.m1.nakack.xmit_rsps_sent
    assert(repairs > 20 and repairs < 350, repairs)
    g.sim:close()
  end)
end)
