-- Exercises the Lua layer API with a Lua port of `stable`. Runs the C layer's specs against the
-- port, with fewer seeds, and tests groups that mix both implementations.

local seeds = require "support.seeds"
local twins = require "support.twin"
local voting = require "support.voting"

require "fixtures.stable_lua"

local twin = twins.of("stable", 'interval = "20s", max_bytes = "2MB"')

twin:specs(getfenv(1), { "stable/stable_spec", "stable/held_back_by_spec", "stable/holds_spec" })

describe("the C and Lua implementations of stable #once", function()
  for _, mode in ipairs { "nak", "ack" } do
    it("purge all messages in a mixed group, in mode " .. mode, function()
      seeds.each(4, function(seed)
        local g = twin:mixed(seed % 2 + 1, { seed = seed, latency = "1ms",
          with = { nakack = { retransmission = mode },
            stable = { interval = "100ms", max_bytes = "10KB" } } })
        g.sim:set { loss = 0.1, jitter = "2ms" }
        for i = 1, 60 do
          g[g.names[i % 4 + 1]]:send(tostring(i) .. ("x"):rep(500))
          g.sim:run "10ms"
        end
        g.sim:set { loss = 0 }
        g.sim:run "10s"
        for _, name in ipairs(g.names) do
          assert.equal(60, #g.bodies[name])
          assert(g[name].stable.stability_received + g[name].stable.rounds > 5)
        end
        assert.is_true(voting.all_purged(g))
        -- The coordinator leaves, and a member with the other implementation takes over.
        local gone = g.ann:view().coordinator
        g:call(function() g[gone]:leave() end)
        for index, name in ipairs(g.names) do
          if name == gone then table.remove(g.names, index) end
        end
        for i = 1, 9 do g[g.names[i % 3 + 1]]:send(tostring(i)) end
        g.sim:run "5s"
        assert.is_true(voting.all_purged(g))
        g.sim:close()
      end)
    end)
  end

  it("send identical messages", function()
    local one, other = twin:wire({ with = voting.quiet() }, function(g)
      for i = 1, 5 do g.ann:send(tostring(i)) end
      g.sim:run "100ms"
      voting.other(g).stable:gossip_now()
      voting.coordinator(g).stable:gossip_now()
      g.sim:run "200ms"
    end)
    assert(#one >= 8, #one)
    assert.same(one, other)
  end)
end)
