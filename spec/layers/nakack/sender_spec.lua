-- nakack's send window: when it blocks the sender and when it is purged.

local group = require "support.group"
local nakack_group = require "support.nakack_group"
local neap = require "neap"

local new, nakack = nakack_group.new, nakack_group.layer
local assert_in_order, start_sender = nakack_group.assert_in_order, nakack_group.start_sender

describe("the nakack send window", function()
  for _, mode in ipairs { "nak", "ack" } do
    it(("blocks the sender at window_bytes until it is purged, in %s mode #slow"):format(mode),
      function()
      group.each_seed(20, function(seed)
        local g = new { seed = seed, loss = seed % 3 * 0.05, with = {
          nakack = { retransmission = mode, window_bytes = "10KB" },
        } }
        start_sender(g, 300, 500)
        g.sim:run "1us"
        assert(g.admitted >= 18 and g.admitted <= 21, g.admitted)
        g.sim:run "10s"
        g:quiesce()
        assert.equal(300, g.admitted)
        for _, name in ipairs(g.names) do assert_in_order(g.bodies[name], 300) end
      end)
    end)

    it(("blocks the sender at window_messages, in %s mode"):format(mode), function()
      local g = new { with = { nakack = { retransmission = mode, window_messages = 8 } } }
      start_sender(g, 100, 0)
      g.sim:run "1us"
      assert(g.admitted <= 9, g.admitted)
      g.sim:settle()
      assert_in_order(g.bodies.cho, 100)
    end)

    it(("reopens after two members crash in turn while it is full, in %s mode"):format(mode),
      function() -- JGRP-2875: a full window must not block the view that removes a member.
        group.each_seed(20, function(seed)
          local g = new { names = { "ann", "bob", "cho", "dee" }, seed = seed, with = {
            nakack = { retransmission = mode, window_bytes = "10KB" }, fd_all = { timeout = "3s" },
          } }
          g.sim:kill("cho", { silent = true })
          start_sender(g, 100, 500)
          g.sim:run(("%dms"):format(seed * 80))
          g.sim:kill("dee", { silent = true })
          g.sim:run "1s"
          assert(g.admitted < 30, g.admitted)
          g.sim:run "30s"
          assert.equal(100, g.admitted)
          assert_in_order(g.bodies.bob, 100)
          assert.equal(2, #g.bob:view().members)
        end)
      end)

    it(("reopens when a crashed member is excluded, in %s mode"):format(mode), function()
      local g = new { with = {
        nakack = { retransmission = mode, window_bytes = "10KB" }, fd_all = { timeout = "3s" },
      } }
      g.sim:kill("cho", { silent = true })
      start_sender(g, 100, 500)
      g.sim:run "1s"
      assert(g.admitted < 30, g.admitted)
      g.sim:run "20s"
      assert.equal(100, g.admitted)
      assert_in_order(g.bodies.bob, 100)
    end)
  end

  it("retains a message until the slowest callback has returned", function()
    local slow = true
    local g = new {
      with = { nakack = { retransmission = "ack" } },
      message = function(g, name, msg)
        while slow and name == "bob" do neap.sleep "50ms" end
        table.insert(g.bodies[name], msg.body)
      end,
    }
    for i = 1, 10 do g.ann:send(tostring(i)) end
    g.sim:run "2s"
    assert.equal(10, nakack(g, "ann").retained)
    slow = false
    g.sim:settle()
    assert.equal(0, nakack(g, "ann").retained)
    assert.equal(group.sequence(10), g:received "bob")
  end)

  it("requests a stability round when it fills up in nak mode", function()
    local g = new { with = {
      nakack = { window_bytes = "20KB" }, stable = { interval = "1h", max_bytes = "1GB" },
    } }
    start_sender(g, 200, 500)
    g.sim:settle()
    assert.equal(200, g.admitted)
    assert(nakack(g, "ann").stability_requests > 0)
    assert(nakack(g, "ann").retained_bytes.bytes <= 20000)
  end)

  it("ignores an ack from a non-member (JGRP-2904)", function()
    local g = new { with = { nakack = { retransmission = "ack", window_messages = 32 } } }
    g.sim:delay { from = "cho", to = "ann", layer = "nakack", type = "ack", by = "300ms" }
    g.ann:send "1"
    g.sim:run "20ms"
    g.sim:inject_view("ann", { "ann", "bob" })
    g.sim:run "500ms"
    assert(nakack(g, "ann").acks_non_member >= 1)
    start_sender(g, 100, 10)
    g.sim:settle()
    assert.equal(100, g.admitted)
    assert.equal(0, nakack(g, "ann").retained)
  end)

  it("can be resized while the sender is blocked", function()
    local g = new { with = { nakack = { retransmission = "ack", window_bytes = "5KB" } } }
    g.sim:pause "bob"
    start_sender(g, 40, 1000)
    g.sim:run "10ms"
    assert(g.admitted < 8, g.admitted)
    nakack(g, "ann").window_bytes = "30KB"
    g.sim:run "10ms"
    assert(g.admitted >= 25 and g.admitted < 35, g.admitted)
    nakack(g, "ann").window_bytes = "5KB"
    g.sim:resume "bob"
    g.sim:settle()
    assert_in_order(g.bodies.bob, 40)
  end)
end)
