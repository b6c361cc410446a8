-- A connection reset discards the group settings messages between a joiner and the coordinator.
-- They used to be sent only once, so the joiner ran without the settings, and group-wide changes
-- were refused until the next view. Found by make long WHAT=swarm, seed 2758.

local settings_group = require "support.settings_group"
local seeds = require "support.seeds"

local function set_interval(g, interval)
  return g:call(function()
    return g.bob.stack:set({ stable = { interval = interval } }, { all = true })
  end)
end

describe("a connection that is reset while a member joins", function()
  for _, direction in ipairs { { "dee", "ann" }, { "ann", "dee" } } do
    local from, to = unpack(direction)
    it(("does not lose the group settings, from %s to %s"):format(from, to), function()
      seeds.each(20, function(seed)
        -- Use a stack without check_fifo, which would report the messages lost in the reset.
        local g = settings_group.group { seed = seed, jitter = "500us", stack = "lan" }
        assert(set_interval(g, "5s"))
        local rule = g.sim:drop { from = from, to = to, layer = "settings" }
        g:join("dee", { stack = "lan" })
        table.insert(g.names, "dee")
        g:run_until(function() return #g.ann:view().members == 4 end)
        g.sim:run "1100ms"
        assert.equal(0, g.dee.settings.epoch)

        g[from].unicast:drop_sender(to)
        g.sim:clear(rule)
        g.sim:run "100ms"
        assert.equal("5s", tostring(g.dee.stable.interval))
        settings_group.await_view(g)
        assert.equal("stable.interval=5s\n", settings_group.assert_consistent(g))
        assert(set_interval(g, "7s"))
        g.sim:close()
      end)
    end)
  end
end)
