-- Repair by parity, for receivers that lose different multicasts.

local dissect = require "neap.wire.dissect"
local foreign = require "support.fixtures.jgroups_member"
local group = require "support.group"
local neap = require "neap"
local sim_inject = require "neap.debug.inject"
local why = require "neap.why"

-- Forms a group of `count` members, each behind a lossy link of 10 Mbit/s.
local function form(count, options)
  local settings = { names = {}, mtu = "1472B", latency = "5ms", capacity = "1250kB",
    queue = "32kB", loss = 0.2, checking = count <= 6 }
  for index = 1, count do settings.names[index] = "m" .. index end
  for key, value in pairs(options) do settings[key] = value end
  local g = group.new(settings)
  if settings.loss > 0.08 then g.m1.nakack.loss_tolerance = 0.6 end
  return g
end

-- Multicasts `count` different bodies from m1, with the `sizes` in turn, and returns them.
local function flood(g, count, sizes)
  local bodies = {}
  for index = 1, count do
    local size = sizes and sizes[index % #sizes + 1] or 1200
    local unit = ("%d,"):format(index)
    bodies[index] = unit:rep(math.ceil(size / #unit)):sub(1, size)
  end
  g.sim:spawn(function()
    for _, body in ipairs(bodies) do g.m1:send(body) end
  end)
  return bodies
end

local function expect_delivery(g, bodies)
  for _, name in ipairs(g.names) do
    assert(g.sim:run_until(function() return #g.bodies[name] >= #bodies end, "60s"), name)
    assert(table.concat(g.bodies[name], "|") == table.concat(bodies, "|"), name)
  end
end

-- Returns the bitmap of a parity message that includes the given offsets in its block.
local function bitmap(...)
  local bytes = { ("\0"):rep(32):byte(1, -1) }
  for _, offset in ipairs { ... } do
    local at = bit.bxor(math.floor(offset / 8), 7) + 1 -- The words are big-endian.
    bytes[at] = bytes[at] + 2 ^ (offset % 8)
  end
  return string.char(unpack(bytes))
end

local function parity_packet(g, block, body)
  return sim_inject.packet(g.sim.world, "m1", "m2",
    { body = body, nakack = { type = "parity", first = 256 * block, last = 256 * block + 255 } })
end

local function forge_parity(g, block, sources, size)
  g.sim:inject { from = "m1", to = "m2",
    bytes = parity_packet(g, block, sources .. ("\1"):rep(size)) }
end

-- Returns the fields of the logged headers of one type.
local function sent_headers(g, type_name)
  local found = {}
  for _, packet in ipairs(g.sim:log()) do
    for _, message in ipairs(dissect.packet(packet.bytes).messages) do
      for _, header in ipairs(message.headers) do
        if header.type_name == type_name then table.insert(found, header.fields) end
      end
    end
  end
  return found
end

describe("repair by parity", function()
  for _, case in ipairs {
    { members = 8, loss = 0.25, share = 0.5, bottleneck = 0 },
    { members = 12, loss = 0.1, share = 0.7, bottleneck = 1 }, -- All share the sender's uplink.
    { members = 34, loss = 0.1, share = 0.6, bottleneck = 0 }, -- NAKs are multicast.
  } do
    it(("keeps most of the usable capacity for %d members #once #slow #heavy"):format(case.members),
      function()
        group.each_seed(1, function(seed)
          local g = form(case.members, { seed = seed, loss = case.loss })
          for _, to in ipairs(g.names) do
            g.sim:set { from = "m1", to = to, bottleneck = case.bottleneck }
          end
          flood(g, 12000)
          g.sim:run "3s"
          local before = #g.bodies.m2
          local layer = g.m1.nakack
          local sent, repairs = layer.sent, layer.xmit_rsps_sent
          g.sim:run "8s"
          local cost = 1 + (layer.xmit_rsps_sent - repairs) / (layer.sent - sent)
          assert(cost < 1.15 / (1 - case.loss), ("%g packets per message"):format(cost))
          local share = (#g.bodies.m2 - before) * 1200 / 8 / 1250e3 / (1 - case.loss)
          assert(share >= case.share, tostring(share))
        end)
      end)
  end

  it("keeps the unluckiest of 34 members close to the sender #once #slow #heavy", function()
    local lag, samples = 0, 0
    for seed = 1, 3 do
      local g = form(34, { seed = seed, loss = 0.05, capacity = "5MB", queue = "150kB",
        latency = "15ms" })
      flood(g, 16000)
      g.sim:run "2s"
      for _ = 1, 20 do
        g.sim:run "100ms"
        local fewest = math.huge
        for _, name in ipairs(g.names) do fewest = math.min(fewest, #g.bodies[name]) end
        lag, samples = lag + g.m1.nakack.sent - fewest, samples + 1
      end
      g:close()
    end
    assert(lag / samples < 2300, ("%d messages behind"):format(lag / samples))
  end)

  for _, stack in ipairs { "lan", "total" } do
    it("recovers messages of any size intact and in order on " .. stack .. " #slow", function()
      group.each_seed(3, function(seed)
        local g = form(6, { seed = seed, stack = stack, reorder = 0.05, duplicate = 0.02 })
        expect_delivery(g, flood(g, 600, { 1, 300, 700, 1310, 1311, 20000 }))
        assert.is_true(g.m1.nakack.parity_sent > 50)
        assert.equal(0, g:total("nakack", "parity_failures") + g:total("nakack", "malformed"))
      end)
    end)
  end

  it("is used on a fast link only if it is `on` #once #slow", function()
    local g = form(6, { capacity = "60MB", queue = "400kB", latency = "1ms", checking = false })
    expect_delivery(g, flood(g, 20000))
    assert.equal(0, g.m1.nakack.parity_sent)
    local repairs = g.m1.nakack.xmit_rsps_sent
    g.m1.nakack.parity = "on"
    flood(g, 20000)
    g:run_until(function() return #g.bodies.m2 == 40000 end)
    assert.is_true(g.m1.nakack.parity_sent > 0.8 * (g.m1.nakack.xmit_rsps_sent - repairs))
    g:close()
  end)

  it("ends at the sender and the receivers when it is turned off #slow", function()
    group.each_seed(2, function(seed)
      local g = form(5, { seed = seed })
      local bodies = flood(g, 3000)
      assert(g.sim:run_until(function() return g.m1.nakack.parity_sent > 0 end, "10s"))
      g.m1.nakack.parity = "off"
      local sent = g.m1.nakack.parity_sent
      local rule = g:run("500ms").sim:drop { layer = "nakack", type = "parity_echo" }
      expect_delivery(g, bodies)
      assert.same({ sent, 0 }, { g.m1.nakack.parity_sent, g.sim:hits(rule) })
    end)
  end)

  describe("that is `on`", function()
    local function expect_warning(g, reason)
      assert.equal(1, #g:run("1s").warnings)
      assert.matches('parity = "on" has no effect: .*' .. reason, g.warnings[1])
      g:close()
    end

    it("does not stall a send window that is smaller than a block #slow", function()
      local g = form(3, { with = { nakack = { parity = "on", window_messages = 16 } } })
      expect_delivery(g, flood(g, 600))
      assert.is_true(g.m1.nakack.parity_sent > 0)
      g:close()
    end)

    it("is refused as a change over TCP", function()
      local g = form(1, { stack = "tcp" })
      assert.error_matches(function() g.m1.nakack.parity = "on" end, "needs the udp transport")
      assert.equal("auto", g.m1.nakack.parity)
      g:close()
    end)

    it("warns about TCP", function()
      expect_warning(form(1, { stack = "tcp", with = { nakack = { parity = "on" } } }), "udp")
    end)

    it("warns without use_mcast_xmit", function()
      local g = form(1, { with = { nakack = { use_mcast_xmit = false } } })
      g.m1.nakack.parity = "on"
      expect_warning(g, "use_mcast_xmit")
    end)

    it("warns when the packets become too large", function()
      local g = form(1, { with = { nakack = { parity = true }, udp = { max_packet = "9000B" } } })
      assert.same({}, g.warnings)
      g.m1.udp.max_packet = "20kB"
      expect_warning(g, "udp.max_packet")
    end)

    it("warns when a JGroups member joins", function()
      local g = form(1, { loss = 0, with = { nakack = { parity = "on" } } })
      foreign.new(g.sim, "fay", "chat"):join(g.m1.address)
      expect_warning(g, "JGroups member")
    end)
  end)

  it("retransmits to a member that gets no parity #slow", function()
    group.each_seed(2, function(seed)
      local g = form(5, { seed = seed })
      local bodies = flood(g, 2000)
      assert(g.sim:run_until(function() return g.m1.nakack.parity_sent > 0 end, "10s"))
      g.sim:drop { to = "m3", layer = "nakack", type = "parity" }
      expect_delivery(g, bodies)
    end)
  end)

  it("recovers no wrong message at a member whose lower layer changes bodies #slow", function()
    local layer = neap.layer "parity_spec_marker" {
      doc = "Replaces the first comma of incoming bodies.",
      headers = { { "changed" } },
      each_up = function(self, m)
        if m.len == 1200 then self:set_body(m, (m.body:gsub(",", ";", 1))) end
        self:pass_up(m)
      end,
    }
    group.each_seed(2, function(seed)
      local g = form(5, { seed = seed, checking = false,
        stack = group.stack_with(layer {}, "nakack", "lan") })
      local marked = {}
      for index, body in ipairs(flood(g, 2000)) do marked[index] = body:gsub(",", ";", 1) end
      table.remove(g.names, 1)
      expect_delivery(g, marked)
      assert.is_true(g:total("nakack", "parity_failures") > 0)
    end)
  end)

  it("does not wait for the end of a block that takes ten seconds #slow", function()
    group.each_seed(2, function(seed)
      local g = form(12, { seed = seed, capacity = "40kB", queue = "8kB", loss = 0.1 })
      flood(g, 3000)
      g.sim:run "20s"
      for _ = 1, 12 do
        local before = #g.bodies.m2
        g.sim:run "5s"
        assert.is_true(#g.bodies.m2 > before)
      end
      assert.is_true(g.m1.nakack.parity_sent > 0)
    end)
  end)

  it("is shown by follow and why #slow", function()
    group.each_seed(1, function()
      local g = form(6, { log = 10000 })
      local bodies = flood(g, 1300)
      g.sim:drop { from = "m1", to = "m3", layer = "nakack", type = "msg", seqno = 1200 }
      expect_delivery(g, bodies)
      assert.matches("first parity for #1024..#1279 to m3",
        tostring(g.sim:follow { from = "m1", seqno = 1200 }))
      local answers = {}
      for seqno = 1201, 1205 do table.insert(answers, tostring(why.message(g.m1, seqno))) end
      assert.matches("first parity for its block from m1", table.concat(answers))
    end)
  end)

  it("delivers nothing from malformed or forged parity", function()
    group.each_seed(1, function()
      local g = form(2, { loss = 0 })
      local function inject(first, body)
        g.sim:inject { from = "m1", to = "m2", body = body,
          nakack = { type = "parity", first = first, last = first + 255 } }
      end
      local only_first = ("\0"):rep(7) .. "\1" .. ("\0"):rep(24)
      g.sim:inject { from = "m1", to = "m2", body = "", nakack = { type = "highest", seqno = 300 } }
      g.sim:run "10ms"
      inject(256, "short")
      inject(257, only_first)
      inject(256, only_first .. ("\1"):rep(400))
      expect_delivery(g, flood(g, 600))
      assert.equal(2, g.m2.nakack.malformed)
      assert.equal(1, g.m2.nakack.parity_failures)
    end)
  end)

  it("ignores a block that is half the seqno space behind", function()
    group.each_seed(1, function()
      local with = { nakack = { first_seqno = "9223372036854775808" } }
      local g = group.new { names = { "m0", "m1" }, with = with }
      -- The joiner's window for m1 starts just above 2^63, and has no ring yet.
      g:send("m1", 1, 3):run("1s"):join("m2", { with = with }):run "2s"
      forge_parity(g, 0, bitmap(0), 400)
      assert.equal("4", g:run("1s"):send("m1", 4, 4):run("1s"):received "m2")
    end)
  end)

  it("keeps at most 64 MB of a sender's parity #once #slow", function()
    group.each_seed(1, function()
      local g = group.new { names = { "m1", "m2" }, checking = false }
      -- Stores 2.3 MB per block, which is one symbol too few to decode anything. For speed, the
      -- symbols are empty until the last one enlarges them all.
      local function fill(from, to)
        for block = from, to do
          local headers = parity_packet(g, block, bitmap()):sub(1, -33)
          for offset = 0, 253 do
            g.sim:inject { from = "m1", to = "m2", bytes = headers .. bitmap(offset, 254) }
          end
          forge_parity(g, block, bitmap(254, 255), 9000)
          g:run "10ms"
        end
      end
      local function is_decoded(block)
        local before = g.m2.nakack.parity_failures
        forge_parity(g, block, bitmap(0), 400)
        return g:run("10ms").m2.nakack.parity_failures > before
      end
      g.sim:inject { from = "m1", to = "m2", body = "",
        nakack = { type = "highest", seqno = 8000 } }
      fill(1, 27)
      assert.is_true(is_decoded(29))
      fill(28, 28)
      assert.is_false(is_decoded(30))
    end)
  end)

  it("drops the waiting parity when a JGroups member joins #slow", function()
    group.each_seed(2, function(seed)
      local g = form(5, { seed = seed })
      flood(g, 2000)
      -- One NAK queues a burst of parity, of which the pacer sends about one message per ms.
      g:run_until(function()
        local before = g.m1.nakack.parity_sent
        return g:run("1ms").m1.nakack.parity_sent > before + 30
      end, 0)
      local fay = foreign.new(g.sim, "fay", "chat")
      g.sim:set { from = "fay", to = "m1", loss = 0, latency = "100us" }
      fay:join(g.m1.address)
      fay:stop()
      local rule = g.sim:drop { to = "m2", layer = "nakack", type = "parity" }
      g:run_until(function() return g.m1.gms.members == 6 end, "10us")
      local hits = g:run("100ms").sim:hits(rule)
      assert(hits <= 2, tostring(hits)) -- The pacer may release some just before the view.
    end)
  end)

  it("is declined for a block with a message that the receiver cannot encode", function()
    group.each_seed(1, function()
      local g = form(2, { loss = 0, log = 100 })
      local function held_after_parity(...)
        forge_parity(g, 1, bitmap(...), 400)
        local naks = sent_headers(g:run "2s", "parity_echo")
        return naks[#naks].held:byte(-1)
      end
      g.sim:inject { from = "m1", to = "m2", body = "too short",
        nakack = { type = "msg", seqno = 256 + 9 } }
      assert.equal(1, held_after_parity(0, 1))
      assert.equal(255, held_after_parity(2, 9))
    end)
  end)

  -- At so short a queue, some overflows are taken for random loss.
  it("is seldom used with overflows alone #once #slow #heavy", function()
    local parity, repairs = 0, 0
    group.each_seed(8, function(seed)
      local g = form(6, { loss = 0, queue = "6kB", seed = seed })
      expect_delivery(g, flood(g, 2000))
      parity, repairs = parity + g.m1.nakack.parity_sent, repairs + g.m1.nakack.xmit_rsps_sent
    end)
    assert(parity < 0.1 * repairs, ("%d of %d repairs"):format(parity, repairs))
  end)

  for _, case in ipairs {
    { "one receiver", members = 2 },
    { "small messages", sizes = { 100 }, count = 10000 },
    { "a few large messages among small ones", sizes = { 350, 350, 350, 350, 350, 350, 1300 },
      members = 4, count = 6000 },
    { "a small send window", with = { nakack = { window_messages = 128 } } },
    { "parity = off", with = { nakack = { parity = "off" } } },
    { "use_mcast_xmit = false", with = { nakack = { use_mcast_xmit = false } } },
  } do
    it("is not used with " .. case[1] .. " #once #slow #heavy", function()
      group.each_seed(1, function()
        local g = form(case.members or 6, { with = case.with })
        expect_delivery(g, flood(g, case.count or 2000, case.sizes))
        assert.equal(0, g.m1.nakack.parity_sent)
      end)
    end)
  end
end)
