-- What a newcomer and its coordinator tell each other of the group's settings was said once.  Lost
-- with a connection, the newcomer went without them, and the group could set nothing until the next
-- view: "its stack has no layer settings".  (make sim, seed 2758.)

local settings_group = require "support.settings_group"
local seeds = require "support.seeds"

local function set_interval(g, interval)
  return g:call(function()
    return g.bob.stack:set({ stable = { interval = interval } }, { all = true })
  end)
end

describe("a connection that is reset while a member joins", function()
  for _, way in ipairs { { "dee", "ann" }, { "ann", "dee" } } do
    local from, to = unpack(way)
    it(("takes none of the group's settings along, from %s to %s"):format(from, to), function()
      seeds.each(20, function(seed)
        local g = settings_group.group { seed = seed, jitter = "500us", stack = "lan" } -- No check_fifo.
        assert(set_interval(g, "5s"))
        local rule = g.sim:drop { from = from, to = to, layer = "settings" }
        g:join("dee", { stack = "lan" })
        table.insert(g.names, "dee")
        settings_group.await_view(g)
        assert.equal(0, g.dee.settings.epoch)

        g[from].unicast:drop_sender(to)
        g.sim:clear(rule)
        g.sim:run "100ms"
        assert.equal("stable.interval=5s\n", settings_group.assert_consistent(g))
        assert(set_interval(g, "7s"))
        g.sim:close()
      end)
    end)
  end
end)
