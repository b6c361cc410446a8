-- Runs the first swarm seeds without IP multicast and with encryption. `make long WHAT=swarm
-- STACKS=tcp` and `make long WHAT=swarm STACKS=secure` run more.

local seeds = require "support.seeds"
local swarm = require "long.swarm.swarm"
local transports = require "long.swarm.transports"

for _, stacks in ipairs { "tcp", "secure" } do
  describe("the swarm on " .. stacks, function()
    it("upholds all guarantees #slow", function()
      seeds.each(20, function(seed)
        local failure, plan = swarm.try(seed, false, transports[stacks .. "_plan"])
        assert(not failure,
          ("%s\n%s\nreproduce with: make long WHAT=swarm SEEDS=%d STACKS=%s")
          :format(swarm.describe(plan), tostring(failure), seed, stacks))
      end)
    end)
  end)
end

-- Runs a seed that has a particular course of events only with the basic workload.
local function try_pinned(seed, planner)
  local plan = planner(seed)
  plan.has.operations, plan.has.unreliable = false, false
  return (swarm.try(seed, false, function() return plan end))
end

it("check_rsvp accepts a multicast that was stored behind a gap before its view #once", function()
  assert.is_nil(try_pinned(6401511, transports.tcp_plan))
end)
