-- `why` judges a wait by its progress, not by its length.

local neap = require "neap"
local why = require "neap.why"

local BODY = ("x"):rep(1e6) -- Takes 8 s.

local OPERATIONS = {
  { "a synchronous multicast", { "lan", "tcp", "total" },
    function(m) return m.ann:send(BODY, { rsvp = true, timeout = "90s" }) end },
  { "a synchronous unicast", { "lan", "tcp" },
    function(m) return m.ann:send(BODY, { to = "bob", rsvp = true, timeout = "90s" }) end },
  { "a state transfer", { "state", "tcp", "vsync" },
    function(m) return m.bob:get_state { from = "ann" } end },
  { "a flush", { "vsync", "total" },
    function(m) return m.ann:send(BODY) and m.cho:flush_group() end },
}

-- Starts the operation on links of 1 Mbit/s. `run.result` is set when it has ended.
local function start(operation, stack, latency)
  local sim, members = neap.sim { seed = 1, mtu = "1472B", latency = latency }, {}
  for _, name in ipairs { "ann", "bob", "cho" } do
    members[name] = sim:join("chat", { stack = stack, name = name, on = { message = function() end,
      state = function() end, state_request = function() return BODY end } })
    sim:run "8s"
  end
  sim:set { capacity = "125kB" }
  local run = { sim = sim, members = members }
  sim:spawn(function() run.result = { operation(members) } end)
  return run
end

describe("why, on a slow link,", function()
  for _, entry in ipairs(OPERATIONS) do
    for _, stack in ipairs(entry[2]) do
      it(("does not call %s on %s stuck while it moves"):format(entry[1], stack), function()
        for _, latency in ipairs { "1ms", "50ms" } do
          local run, samples = start(entry[3], stack, latency), 0
          run.sim:run "500ms"
          while not run.result do
            local answer = why(nil, run.members.ann)
            assert(not answer.stuck and answer.in_flight, tostring(answer))
            samples = samples + 1
            assert(samples < 60, "the operation does not end")
            run.sim:run "500ms"
          end
          assert(run.result[1] and samples >= 10)
          run.sim:close()
        end
      end)

      it(("calls %s on %s stuck once it stops"):format(entry[1], stack), function()
        local run = start(entry[3], stack, "1ms")
        run.sim:run "1s"
        run.sim:set { black_hole = "100B" } -- A fault that `why` does not see by itself.
        run.sim:run "6s"
        local query = ({ ["a state transfer"] = why.no_state, ["a flush"] = why.flush })[entry[1]]
        local answer = query and query(run.members.bob) or why(run.members.ann)
        assert(answer.stuck, tostring(answer))
        run.sim:close()
      end)
    end
  end
end)
