-- Tests flow control between members with different values of max_credits.

local group = require "support.group"

describe("a sender with a lower max_credits than its receivers", function()
  for _, layer in ipairs { "mfc", "ufc" } do
    it("stalls for max_block_time only once: " .. layer .. " #slow", group.seeds(function()
      local g = group.new {}
      g.ann[layer].max_credits = "10kB"
      g.sim:spawn(function()
        for _ = 1, 100 do g.ann:send(("x"):rep(1000), { to = layer == "ufc" and "bob" or nil }) end
      end)
      g.sim:run "6s"
      assert.equal(100, #g.bodies.bob)
    end))

    it("stops getting small replenishments after raising max_credits: " .. layer, function()
      local g = group.new {}
      local function replenishes_with(credits)
        local before, to = g.bob[layer].credit_responses_sent, layer == "ufc" and "bob" or nil
        g.ann[layer].max_credits = credits
        for _ = 1, 10 do g:call(function() g.ann:send(("x"):rep(500), { to = to }) end) end
        return g.bob[layer].credit_responses_sent - before
      end
      assert.is_true(replenishes_with "1kB" > 0)
      assert.equal(0, replenishes_with "4MB")
    end)
  end
end)
