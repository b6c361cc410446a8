-- Runs the first seeds in which coordinators crash during joins. `make long WHAT=swarm
-- STACKS=joins` runs more.

local joins = require "long.swarm.joins"
local swarm = require "long.swarm.swarm"

local function run(first, last)
  for seed = first, last do
    local failure, plan = swarm.try(seed, false, joins.plan)
    assert(not failure, ("%s\n%s\nreproduce with: make long WHAT=swarm SEEDS=%d STACKS=joins")
      :format(swarm.describe(plan), tostring(failure), seed))
  end
end

describe("the swarm with crashes during joins", function()
  it("upholds all guarantees", function() run(1, 2) end)
  it("upholds all guarantees on each stack #slow #once", function() run(3, 45) end)
end)
