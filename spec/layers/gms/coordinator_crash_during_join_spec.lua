-- The coordinator crashes while it is processing a join (ISPN-4766, OpenMPF issue 721).
--
-- ann crashes at different stages of dee's join, so only some members know the new view, or none
-- does. In every case bob, cho and dee must agree on one view within 20 s and keep it.

local group = require "support.group"

local SURVIVORS = { "bob", "cho", "dee" }

-- Forms a group of three with ann as the coordinator.
local function new_group(seed, mode)
  local g = group.empty {
    seed = seed, latency = "1ms", jitter = "1ms",
    with = {
      gms = { join_timeout = "2s", max_join_attempts = 3 },
      nakack = { retransmission = mode },
    },
  }
  return g:form { "ann", "bob", "cho" }
end

-- Kills ann, removes the drop rules (ids 1 to group.rules) and checks that the others converge.
local function crash_and_recover(g)
  g:kill "ann"
  for rule = 1, g.rules or 0 do g.sim:clear(rule) end
  g:wait(SURVIVORS, 20e9)
  g:run("30s"):agree(SURVIVORS)
  g:close()
end

for _, mode in ipairs { "nak", "ack" } do
  describe("a join survives a coordinator crash, in " .. mode .. " mode,", function()
    it("when the join request has just arrived #slow", function()
      group.each_seed(20, function(seed)
        local g = new_group(seed, mode)
        g:join "dee"
        repeat g:run "100us" until g:gms("ann").join_requests > 0
        crash_and_recover(g)
      end)
    end)

    for _, receiver in ipairs { "bob", "cho" } do
      it("after the new view was sent to " .. receiver .. " only #slow", function()
        group.each_seed(20, function(seed)
          local g = new_group(seed, mode)
          g.sim:drop { layer = "gms", type = "view", to = receiver == "bob" and "cho" or "bob" }
          g.sim:drop { layer = "gms", type = "join_rsp" }
          g.rules = 2
          g:join "dee"
          repeat g:run "100us" until #g[receiver]:view().members == 4
          crash_and_recover(g)
        end)
      end)
    end

    it("when the join response has arrived but the view was lost", function()
      group.each_seed(20, function(seed)
        local g = new_group(seed, mode)
        g.sim:drop { layer = "gms", type = "view", from = "ann" }
        g.rules = 1
        g:join "dee"
        repeat g:run "100us" until g.dee:view()
        crash_and_recover(g)
      end)
    end)
  end)
end
