-- A member whose state was ahead of what had reached it gave that state on with the digest of its
-- own streams: the next taker applied the difference twice, and unmarked.  (make sim, seed 1090.)

local counters = require "support.counters"

describe("a state that is passed on by one who lags behind it", function()
  for _, mode in ipairs { "applied", "barrier" } do
    for _, waits in ipairs { false, "20ms" } do
      it(("has each message once, mode %s, read %s"):format(mode, waits and "slowly" or "at once"),
        function()
          counters.each_seed(20, function(seed)
            local names = { "ann", "bob", "cho", "dee" }
            local c = counters.new { seed = seed, names = names, write_delay = waits,
              with = { state_transfer = { mode = mode } } }
            local lag = c.sim:drop { from = "dee", to = "bob", layer = "nakack" }
            c:start_sender("dee", 50, "2ms")
            c.sim:run(seed * 3 .. "ms")
            for _, way in ipairs { { "bob", "ann" }, { "cho", "bob" } } do
              local result = c:get(way[1], { from = way[2] })
              c.sim:run "500ms"
              assert(result.ok, result.code)
            end
            c.sim:clear(lag)
            c:quiesce()
            assert.matches("^dee=50/", c:check(names))
            assert(waits or c.replayed == 0)
            c.sim:close()
          end)
        end)
    end
  end
end)
