-- A full inbox may drop a reliable message only if it will be retransmitted. A reassembled message
-- has no seqno of its own, so it used to be dropped as if it were unreliable, while its fragments
-- were acked. Found by swarm seeds 19 and 268.

local PRIVATE = require "neap.runtime.private"
local group = require "support.group"
local neap = require "neap"

describe("a full inbox", function()
  for _, case in ipairs { { "nakack" }, { "unicast", options = { to = "bob" } } } do
    local layer = case[1]

    it("does not request the whole backlog from " .. layer .. " each time it has space #slow",
      function()
      local received = 0
      local g = group.new { names = { "ann", "bob" }, message = function(_, name)
        if name ~= "bob" then return end
        received = received + 1
        neap.sleep "1ms"
      end }
      g.bob[PRIVATE].pointer.rx_limit = 20000
      for _ = 1, 2000 do g.ann:send(("x"):rep(300), case.options) end
      g.sim:run "5s"
      assert.equal(2000, received)
      assert.is_true(g.ann[layer].xmit_rsps_sent < 5 * 2000, g.ann[layer].xmit_rsps_sent)
    end)

    it("asks " .. layer .. " for fewer messages while it drops the repairs #slow", function()
      local received = 0
      local g = group.new { names = { "ann", "bob" }, message = function(_, name)
        if name ~= "bob" then return end
        received = received + 1
        neap.sleep "50ms"
      end }
      g.bob[PRIVATE].pointer.rx_limit = 2000
      for _ = 1, 100 do
        g.ann:send(("x"):rep(1000), case.options)
        g.sim:run "1ms"
      end
      g.sim:run "6s"
      assert.equal(100, received)
      assert.is_true(g.ann[layer].xmit_rsps_sent < 5 * 100, g.ann[layer].xmit_rsps_sent)
    end)

    it("does not repeat the NAKs of " .. layer .. " while it has no space", function()
      local g = group.new { names = { "ann", "bob" }, message = function(_, name)
        if name == "bob" then neap.sleep "10s" end
      end }
      g.bob[PRIVATE].pointer.rx_limit = 20000
      g.sim:drop { from = "ann", to = "bob", layer = layer, times = 300 }
      for _ = 1, 300 do g.ann:send(("x"):rep(300), case.options) end
      g.sim:run "2s"
      assert.is_true(g.bob[layer].dropped_backpressure > 0)
      local requests = g.bob[layer].xmit_reqs_sent
      g.sim:run "5s"
      assert.equal(requests, g.bob[layer].xmit_reqs_sent)
    end)
  end

  it("loses neither fragmented nor unfragmented messages", function()
    local asleep = true
    local received = {}
    local g = group.new { with = { frag = { frag_size = "1KB" } }, message = function(_, name, m)
      if name == "bob" then
        if asleep then neap.sleep "2s" end
        received[#received + 1] = m.body:match "^%d+"
      end
    end }
    g.bob[PRIVATE].pointer.rx_limit = 5000
    for n = 1, 40 do
      g.ann:send(n .. (" "):rep(n % 2 == 0 and 3000 or 300), n % 4 == 0 and { to = "bob" } or nil)
    end
    g.sim:run "1s"
    assert.equal(0, #received)
    asleep = false
    g.sim:run "20s"
    table.sort(received, function(a, b) return tonumber(a) < tonumber(b) end)
    assert.equal(40, #received)
    for n = 1, 40 do assert.equal(tostring(n), received[n]) end
  end)
end)
