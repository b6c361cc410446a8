-- Repair by parity, for receivers that lose different multicasts.

local group = require "support.group"
local neap = require "neap"
local why = require "neap.why"

-- Forms a group of `count` members, each behind a lossy link of 10 Mbit/s.
local function form(count, options)
  local settings = { names = {}, mtu = "1472B", latency = "5ms", capacity = "1250kB",
    queue = "32kB", loss = 0.2, checking = count <= 6 }
  for index = 1, count do settings.names[index] = "m" .. index end
  for key, value in pairs(options) do settings[key] = value end
  return group.new(settings)
end

-- Multicasts `count` different bodies from m1, with the `sizes` in turn, and returns them.
local function flood(g, count, sizes)
  local bodies = {}
  for index = 1, count do
    local size = sizes and sizes[index % #sizes + 1] or 1200
    bodies[index] = ("%d,"):format(index):rep(size):sub(1, size)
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

describe("repair by parity", function()
  for _, case in ipairs {
    { members = 8, loss = 0.25, bottleneck = 0 },
    { members = 12, loss = 0.1, bottleneck = 1 }, -- The sender's uplink is the bottleneck.
    { members = 34, loss = 0.1, bottleneck = 0 }, -- NAKs are multicast.
  } do
    it(("keeps 70 %% of the usable capacity for %d members #once"):format(case.members), function()
      group.each_seed(1, function(seed)
        local g = form(case.members, { seed = seed, loss = case.loss })
        for _, to in ipairs(g.names) do
          g.sim:set { from = "m1", to = to, bottleneck = case.bottleneck }
        end
        flood(g, 12000)
        g.sim:run "3s"
        local before = #g.bodies.m2
        g.sim:run "8s"
        local share = (#g.bodies.m2 - before) * 1200 / 8 / 1250e3 / (1 - case.loss)
        assert(share >= 0.7, share)
      end)
    end)
  end

  for _, stack in ipairs { "lan", "total" } do
    it("recovers messages of any size intact and in order on " .. stack, function()
      group.each_seed(3, function(seed)
        local g = form(6, { seed = seed, stack = stack, reorder = 0.05, duplicate = 0.02 })
        expect_delivery(g, flood(g, 600, { 1, 300, 700, 1310, 1311, 20000 }))
        assert.is_true(g.m1.nakack.parity_sent > 50)
        assert.equal(0, g:total("nakack", "parity_failures") + g:total("nakack", "malformed"))
      end)
    end)
  end

  it("retransmits to a member that gets no parity", function()
    group.each_seed(2, function(seed)
      local g = form(5, { seed = seed })
      local bodies = flood(g, 2000)
      assert(g.sim:run_until(function() return g.m1.nakack.parity_sent > 0 end, "10s"))
      g.sim:drop { to = "m3", layer = "nakack", type = "parity" }
      expect_delivery(g, bodies)
    end)
  end)

  it("recovers no wrong message at a member whose lower layer changes bodies", function()
    local layer = neap.layer "parity_spec_marker" {
      doc = "Replaces the first comma of incoming bodies.",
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

  it("does not wait for the end of a block that takes ten seconds", function()
    group.each_seed(2, function(seed)
      local g = form(8, { seed = seed, capacity = "40kB", queue = "8kB", loss = 0.1 })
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

  it("is shown by follow and why", function()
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

  for _, case in ipairs {
    { "one receiver", members = 2 },
    { "small messages", sizes = { 100 }, count = 10000 },
    { "a few large messages among small ones", sizes = { 350, 350, 350, 350, 350, 350, 1300 },
      members = 4, count = 6000 },
    { "a small send window", with = { nakack = { window_messages = 128 } } },
    { "overflows alone", loss = 0, queue = "6kB" },
    { "a fast network", capacity = "125MB", latency = "100us", queue = "1MB", count = 20000 },
    { "use_mcast_xmit = false", with = { nakack = { use_mcast_xmit = false } } },
  } do
    it("is not used with " .. case[1] .. " #once", function()
      group.each_seed(1, function()
        local g = form(case.members or 6, case)
        expect_delivery(g, flood(g, case.count or 2000, case.sizes))
        assert.equal(0, g.m1.nakack.parity_sent)
      end)
    end)
  end
end)
