-- Total order with agreed delivery.

local form = require("support.group").synchronous
local neap = require "neap"
local seeds = require "support.seeds"

local THREE, FOUR = { "ann", "bob", "cho" }, { "ann", "bob", "cho", "dan" }

describe("sequencer", function()
  local g
  after_each(function() g:close() end)

  it("delivers in the order in which multicasts reach the sequencer #slow", function()
    g = form(THREE, { stack = "total" })
    g.sim:delay { from = "bob", to = "ann", body = "b1", by = "500us" }
    g.bob:send "b1"
    g.cho:send "c1"
    g:run "1s"
    for _, name in ipairs(THREE) do assert.equal("c1 b1", g:log(name)) end
  end)

  it("waits for an ordered multicast that has not arrived", function()
    g = form(THREE, { stack = "total" })
    local loss = g.sim:drop { from = "bob", to = "cho", body = "b1" }
    g.bob:send "b1"
    g:run "10ms"
    g.ann:send "a1"
    g:run "100ms"
    assert.equal("", g:log "cho")
    assert.same({ sequencer = "ann", blocked = false, waiting = 1, waiting_for = "bob" },
      g.cho.stack.sequencer:status())
    g.sim:clear(loss)
    g:run "2s"
    assert.equal("b1 a1", g:log "cho")
  end)

  it("delivers the sequencer's backlog while it crosses a slow link", function()
    g = form(THREE, { stack = "total", mtu = "1472B" })
    g.sim:set { capacity = "125kB" }
    for _ = 1, 1000 do assert(g.ann:send(("x"):rep(1000))) end
    assert.is_true(#g:run("2s").bodies.bob > 150)
  end)

  it("follows the orders that any survivor has when the sequencer crashes", function()
    g = form(THREE, { stack = "total" })
    g.sim:drop { layer = "sequencer", type = "order", to = "bob" }
    g.cho:send "c1"
    g:run "10ms"
    g.bob:send "b1"
    g:run "10ms"
    assert.same({ "", "c1 b1" }, { g:log "bob", g:log "cho" })
    g.sim:kill "ann"
    g:wait_idle { "bob", "cho" }
    assert.equal("c1 b1 {bob cho}", g:log "bob")
  end)

  it("sorts the unordered multicasts by sender, whenever they arrived", function()
    g = form(THREE, { stack = "total" })
    g.sim:pause "ann"
    g.cho:send "c1"
    g.bob:send "b1"
    g:run "10ms"
    g.cho:send "c2"
    g.bob:send "b2"
    g:run "10ms"
    g.sim:kill "ann"
    g:wait_idle { "bob", "cho" }
    assert.equal("b1 b2 c1 c2 {bob cho}", g:log "bob")
    assert.equal("b1 b2 c1 c2 {bob cho}", g:log "cho")
    assert.equal(4, g.cho.stack.sequencer.unordered_at_view_end)
  end)

  it("skips an ordered multicast that no survivor has", function()
    g = form(FOUR, { stack = "total" })
    g.sim:drop { from = "dan", to = "bob", body = "d1" }
    g.sim:drop { from = "dan", to = "cho", body = "d1" }
    for _, send in ipairs { { "dan", "d1" }, { "cho", "c1" }, { "bob", "b1" } } do
      g[send[1]]:send(send[2])
      g:run "10ms"
    end
    assert.same({ "d1 c1 b1", "" }, { g:log "ann", g:log "bob" })
    g.sim:kill "ann"
    g.sim:kill "dan"
    g:wait_idle { "bob", "cho" }
    assert.equal("c1 b1 {bob cho}", g:log "bob")
    assert.equal("c1 b1 {bob cho}", g:log "cho")
    assert.equal(1, g.bob.stack.sequencer.skipped)
  end)

  it("completes synchronous sends while senders switch between acks and NAKs", function()
    seeds.each(3, function(seed)
      g = form(THREE, { stack = "total", seed = seed, jitter = "1ms" })
      g.sim:set { loss = 0.1 }
      local finished = 0
      for _, name in ipairs(THREE) do
        g.sim:spawn(function()
          for i, ack_on in ipairs { "reception", "completion", "delivery", "delivery" } do
            assert(g[name]:send(name .. i, { rsvp = ack_on }))
            for _, other in ipairs(ack_on == "delivery" and THREE or {}) do
              assert.matches(name .. i, g:log(other))
            end
            local mode = i % 2 == 1 and "ack" or "nak"
            assert(g[name].stack:set { nakack = { retransmission = mode } })
          end
          finished = finished + 1
        end)
      end
      g:run_until(function() return finished == 3 end)
      assert.equal(12, #g.logs.ann)
      assert.same(g.logs.ann, g.logs.bob)
      assert.same(g.logs.ann, g.logs.cho)
    end)
  end)

  it("counts the multicasts of upper layers that their sender does not deliver", function()
    g = form(THREE, { stack = "total",
      with = { rsvp = { resend = "payload", resend_interval = "20ms" } } })
    local loss = g.sim:drop { from = "cho", to = "bob", layer = "rsvp" }
    local send = g.bob:send("b1", { rsvp = true, wait = false })
    g:run "100ms"
    g.sim:clear(loss)
    g.bob:send "b2"
    g:run "2s"
    g.cho:send "c1"
    g:run "1s"
    assert.is_true(g.bob.stack.rsvp.payloads_sent > 0)
    assert.same({}, send.missing)
    for _, name in ipairs(THREE) do assert.equal("b1 b2 c1", g:log(name)) end
  end)

  it("loses and repeats nothing when the sequencer crashes at any point (JGRP-1449) #slow",
    function()
      seeds.all(20, function(seed)
        if g and seed > 1 then g:close() end
        g = form(THREE, { stack = "total", seed = seed, jitter = "500us" })
        g.sim:set { loss = 0.02 }
        local sources = { ann = "ann", bob = "bob", c1 = "cho", c2 = "cho", c3 = "cho", c4 = "cho",
          c5 = "cho" }
        for _, source in ipairs { "ann", "bob", "c1", "c2", "c3", "c4", "c5" } do
          g.sim:spawn(function()
            for i = 1, 40 do
              if not g[sources[source]]:send(source .. ":" .. i) then return end
              neap.sleep "1ms"
            end
          end)
        end
        g:run(("%dus"):format(seed * 1931))
        g.sim:kill "ann"
        g:wait_idle { "bob", "cho" }
        g:run "10s"

        assert.same(g.logs.bob, g.logs.cho)
        local last = {}
        for source, number in g:log("bob"):gmatch "(%w+):(%d+)" do
          assert.equal((last[source] or 0) + 1, tonumber(number))
          last[source] = tonumber(number)
        end
        last.ann = nil
        assert.same({ bob = 40, c1 = 40, c2 = 40, c3 = 40, c4 = 40, c5 = 40 }, last)
      end)
    end)
end)
