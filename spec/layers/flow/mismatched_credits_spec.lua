-- flow: members whose `max_credits` differ, as after a set at one of them.

local group = require "support.group"

describe("a sender with fewer credits than its receivers think", function()
  for _, layer in ipairs { "mfc", "ufc" } do
    it("waits for max_block_time once, not each time: " .. layer, group.seeds(function()
      local g = group.new {}
      g.ann[layer].max_credits = "10kB"
      g.sim:spawn(function()
        for _ = 1, 100 do g.ann:send(("x"):rep(1000), { to = layer == "ufc" and "bob" or nil }) end
      end)
      g.sim:run "6s"
      assert.equal(100, #g.bodies.bob)
    end))

    it("is not given them in crumbs once it has more again: " .. layer, function()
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
