-- Runs the first seeds that compare the results of the API with what has arrived. `make long
-- WHAT=swarm STACKS=edges` runs more.

local edges = require "long.swarm.edges"
local keys = require "neap.base.keys"

local SEEDS = 240 -- Of all workloads together.

-- The outcomes that a sample must reach, without which its checks would prove little.
local OUTCOMES = {
  leaves = { "leave succeeded", "leave succeeded after over 2.5 s", "leave failed",
    "a live member lacks messages", "called after an exclusion", "called in a handler",
    "several at once", "close named members", "close without loss", "multicasts from a coroutine",
    "multicasts from a handler", "unicasts from a coroutine", "unicasts from a handler",
    "sends of a batch", "sends of a table" },
  bulk = { "bursts of a message handler", "bursts of a view handler", "bursts of a service handler",
    "bursts to all", "bursts to peer", "bursts to self", "bursts to third", "mutual bursts",
    "echoes", "sends that waited", "slow receivers", "stalling receivers" },
  states = { "get_state succeeded", "get_state failed", "get_state while a handler was suspended",
    "updates during a get_state", "multicasts", "calls to all", "handlers that took 12 s or more",
    "handlers that waited for the requester", "failures of state_request" },
  joiners = { "calls to one during a get_state", "calls to list during a get_state",
    "calls to all during a get_state", "status 'ran' during a get_state",
    "status 'not run' during a get_state", "get_state failed", "crashes of the provider" },
}

local function run(seed)
  local failure, plan, result = edges.try(seed)
  assert(not failure, ("%s\n%s\nreproduce with: make long WHAT=swarm SEEDS=%d STACKS=edges")
    :format(edges.describe(plan), tostring(failure), seed))
  return result.coverage
end

describe("the swarm that checks the results of the API", function()
  it("passes a seed of each workload", function()
    for _, seed in ipairs { 57, 10, 11, 4 } do run(seed) end
  end)

  for _, workload in ipairs(keys.sorted(OUTCOMES)) do
    it(("passes %s, and reaches its outcomes #slow #heavy #once"):format(workload), function()
      local missing = {}
      for _, outcome in ipairs(OUTCOMES[workload]) do
        missing[workload .. ": " .. outcome] = true
      end
      for seed = 1, SEEDS do
        if edges.plan(seed).workload.name == workload then
          for outcome in pairs(run(seed)) do missing[outcome] = nil end
        end
      end
      assert.same({}, missing)
    end)
  end
end)
