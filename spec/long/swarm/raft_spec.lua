-- Runs the first swarm seeds on the raft stack. `make long WHAT=swarm STACKS=raft` runs more.

local keys = require "neap.base.keys"
local seeds = require "support.seeds"
local swarm = require "long.swarm.raft"

local function run(seed)
  local failure, plan, result = swarm.try(seed)
  assert(not failure, ("%s\n%s\nreproduce with: make long WHAT=swarm SEEDS=%d STACKS=raft"):format(
    swarm.describe(plan), tostring(failure), seed))
  return result.coverage
end

describe("the swarm on raft", function()
  it("upholds the guarantees that check_raft and the clients verify #slow", function()
    seeds.each(20, run)
  end)

  local function reaches(events, is_suitable)
    return function()
      local missing = keys.set(events)
      for seed = 1, 100 do
        for event in pairs(is_suitable(swarm.plan(seed)) and run(seed) or {}) do
          missing[event] = nil
        end
        if not next(missing) then break end
      end
      assert.same({}, missing)
    end
  end

  it("slows all disks down #slow #once",
    reaches({ "slow_disks", "write on slow disks" }, function(plan) return plan.slow_sync end))

  it("meets other clusters #slow #once",
    reaches({ "refused a stray", "met a second cluster" },
      function(plan) return plan.neighbour end))

  it("restores every shape of state #slow #once", reaches({ "restored shared table",
    "restored cycle", "restored deep nesting", "restored mixed keys", "restored hole",
    "restored negative zero", "restored NaN", "restored 64-bit integer", "restored binary string",
  }, function(plan) return plan.shapes and plan.with.snapshot_bytes ~= "16MB" end))

  it("has a learner with an outdated list of voters find the leader #once", function()
    run(6400754)
  end)
end)
