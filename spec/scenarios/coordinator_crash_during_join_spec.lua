-- The coordinator crashes while it is processing a join (ISPN-4766, OpenMPF issue 721).
--
-- ann crashes at different stages of dee's join, so only some members know the new view, or none
-- does. In every case bob, cho and dee must agree on one view within 20 s and keep it.

local membership = require "support.membership"

local SURVIVORS = { "bob", "cho", "dee" }

-- Forms a group of three with ann as the coordinator.
local function new_group(seed, mode)
  local group = membership.group {
    seed = seed, latency = "1ms", jitter = "1ms",
    with = {
      gms = { join_timeout = "2s", max_join_attempts = 3 },
      nakack = { retransmission = mode },
    },
  }
  return group:form { "ann", "bob", "cho" }
end

-- Kills ann, removes the drop rules (ids 1 to group.rules) and checks that the others converge.
local function crash_and_recover(group)
  group:kill "ann"
  for rule = 1, group.rules or 0 do group.sim:clear(rule) end
  group:wait(SURVIVORS, 20e9)
  group:run("30s"):agree(SURVIVORS)
  group:close()
end

for _, mode in ipairs { "nak", "ack" } do
  describe("a join survives a coordinator crash, in " .. mode .. " mode,", function()
    it("when the join request has just arrived", function()
      membership.each_seed(20, function(seed)
        local group = new_group(seed, mode)
        group:join "dee"
        repeat group:run "100us" until group:gms("ann").join_requests > 0
        crash_and_recover(group)
      end)
    end)

    for _, receiver in ipairs { "bob", "cho" } do
      it("after the new view was sent to " .. receiver .. " only", function()
        membership.each_seed(20, function(seed)
          local group = new_group(seed, mode)
          group.sim:drop { layer = "gms", type = "view", to = receiver == "bob" and "cho" or "bob" }
          group.sim:drop { layer = "gms", type = "join_rsp" }
          group.rules = 2
          group:join "dee"
          repeat group:run "100us" until #group.channels[receiver]:view().members == 4
          crash_and_recover(group)
        end)
      end)
    end

    it("when the join response has arrived but the view was lost", function()
      membership.each_seed(20, function(seed)
        local group = new_group(seed, mode)
        group.sim:drop { layer = "gms", type = "view", from = "ann" }
        group.rules = 1
        group:join "dee"
        repeat group:run "100us" until group.channels.dee:view()
        crash_and_recover(group)
      end)
    end)
  end)
end
