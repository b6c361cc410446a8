-- bob misses dee's multicasts, fetches a state that includes them, and then provides that state to
-- cho. bob used to send a digest that omitted those multicasts, so cho treated them as new and
-- applied them a second time. Found by make long WHAT=swarm, seed 1090.

local counters = require "support.counters"

describe("a state from a provider whose windows lag behind it", function()
  for _, mode in ipairs { "applied", "barrier" } do
    for _, delay in ipairs { false, "20ms" } do
      local speed = delay and "slowly" or "without yielding"
      it(("counts each message once, mode %s, read %s"):format(mode, speed),
        function()
          counters.each_seed(20, function(seed)
            local names = { "ann", "bob", "cho", "dee" }
            local c = counters.new { seed = seed, names = names, write_delay = delay,
              with = { state_transfer = { mode = mode } } }
            local lag = c.sim:drop { from = "dee", to = "bob", layer = "nakack" }
            -- cho would otherwise wait until bob has the multicasts that it has itself.
            local requester_lag = c.sim:drop { from = "dee", to = "cho", layer = "nakack" }
            c:start_sender("dee", 50, "2ms")
            c.sim:run(seed * 3 .. "ms")
            for _, transfer in ipairs { { "bob", "ann" }, { "cho", "bob" } } do
              local result = c:get(transfer[1], { from = transfer[2] })
              c.sim:run "500ms"
              assert(result.ok, result.code)
            end
            c.sim:clear(lag)
            c.sim:clear(requester_lag)
            c:quiesce()
            assert.matches("^dee=50/", c:check(names))
            assert(delay or c.replayed == 0)
            c.sim:close()
          end)
        end)
    end
  end
end)
