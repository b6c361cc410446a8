-- The application sends faster than the link can carry (JGroups PR 876, ZeroMQ issue 4153).
--
-- No message may vanish silently. A reliable send is either accepted and delivered, or rejected
-- with "would block". An unreliable message may be dropped, but the drop must be counted.

local group = require "support.group"
local neap = require "neap"

describe("an overloaded link", function()
  for _, mode in ipairs { "ack", "nak" } do
    it("delivers every accepted unicast, in " .. mode .. " mode #slow", function()
      group.each_seed(20, function(seed)
        local g = group.new { names = { "ann", "bob" }, seed = seed, capacity = "1MB",
          with = { unicast = { retransmission = mode, window_bytes = "200KB" } } }
        local accepted, rejected = {}, 0
        local body = ("x"):rep(10000)
        g.sim:spawn(function()
          for i = 1, 120 do -- Blocking sends.
            assert(g.ann:send("w" .. i .. body, { to = "bob" }))
            accepted[#accepted + 1] = "w" .. i
            if i % 7 == 0 then neap.sleep "1ms" end
          end
        end)
        g.sim:spawn(function()
          for i = 1, 400 do -- Non-blocking sends.
            local ok, code = g.ann:send("n" .. i .. body, { to = "bob", block = false })
            if ok then accepted[#accepted + 1] = "n" .. i else rejected = rejected + 1 end
            assert(ok or code == "would block", code)
            neap.sleep "2ms"
          end
        end)
        g.sim:run "10s"
        g.sim:settle()
        local received = {}
        for i, each in ipairs(g.bodies.bob) do received[i] = each:match "^%a%d+" end
        assert.same(accepted, received)
        assert(rejected > 0 and #accepted > 120, rejected)
        assert.equal(0, g.ann.stack.unicast.unacked)
      end)
    end)
  end

  for _, mode in ipairs { "ack", "nak" } do
    it("delivers every accepted multicast, in " .. mode .. " mode #slow", function()
      group.each_seed(20, function(seed)
        local g = group.new { seed = seed, capacity = "1MB", with = {
          nakack = { retransmission = mode, window_bytes = "200KB" } } }
        local accepted, rejected, writable = {}, 0, 0
        local body = ("x"):rep(10000)
        g.ann:on("writable", function(to)
          assert.is_nil(to)
          writable = writable + 1
        end)
        g.sim:spawn(function()
          for i = 1, 60 do -- Blocking sends.
            assert(g.ann:send("w" .. i .. body))
            accepted[#accepted + 1] = "w" .. i
            if i % 7 == 0 then neap.sleep "1ms" end
          end
        end)
        g.sim:spawn(function()
          for i = 1, 200 do -- Non-blocking sends.
            local ok, code = g.ann:send("n" .. i .. body, { block = false })
            if ok then accepted[#accepted + 1] = "n" .. i else rejected = rejected + 1 end
            assert(ok or code == "would block", code)
            neap.sleep "2ms"
          end
        end)
        g.sim:run "10s"
        g.sim:settle()
        for _, name in ipairs { "bob", "cho" } do
          local received = {}
          for i, each in ipairs(g.bodies[name]) do received[i] = each:match "^%a%d+" end
          assert.same(accepted, received)
        end
        assert(rejected > 0 and #accepted > 60, rejected)
        assert(writable > 0 and writable <= rejected, writable)
      end)
    end)
  end

  it("counts every unreliable message that it drops", group.modes(function()
    local g = group.new { names = { "ann", "bob" } }
    local before = g.sim:counts().lost["link queue full"]
    g.sim:set { capacity = "1MB" }
    local sent = 0
    for _ = 1, 500 do
      local options = { to = "bob", reliable = false, block = false }
      if g.ann:send(("x"):rep(10000), options) then sent = sent + 1 end
      g.sim:run "1ms"
    end
    g.sim:settle()
    assert(#g.bodies.bob < sent)
    local lost = g.sim:counts().lost["link queue full"] - before
    assert.equal(sent - #g.bodies.bob, lost)
  end))
end)
