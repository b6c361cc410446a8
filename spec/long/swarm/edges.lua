-- Swarm runs that compare each success of the API with what has arrived:
-- make long WHAT=swarm STACKS=edges.
--
-- A seed selects a workload of edges/, a shipped stack and a network. The stacks keep their default
-- settings, and the oracles see only what an application sees.

local Rng = require "long.swarm.rng"
local Run = require "long.swarm.edges.run"
local bit = require "bit"
local keys = require "neap.base.keys"

local edges = {}

---@class swarm.EdgesWorkload
---@field name string
---@field stacks string[] The stacks on which it runs.
---@field plan fun(plan: table, rng: table) Adds the workload's choices to `plan.choices`.
---@field run fun(run: swarm.EdgesRun)

---@type swarm.EdgesWorkload[]
local WORKLOADS = {
  (require "long.swarm.edges.leaves"),
  (require "long.swarm.edges.bulk"),
  (require "long.swarm.edges.states"),
  (require "long.swarm.edges.joiners"),
}

-- Each draw of Rng is linear in its seed, so consecutive seeds would repeat few combinations of
-- choices.
local function scramble(seed)
  for _ = 1, 3 do seed = bit.bxor(seed, bit.rshift(seed, 13)) * 1000003 % 2 ^ 31 end
  return seed
end

--- Returns the plan for a seed. Consecutive seeds take turns at the workloads.
---@param seed integer
---@return table plan
function edges.plan(seed)
  local rng, workload = Rng.new(scramble(seed)), WORKLOADS[(seed - 1) % #WORKLOADS + 1]
  local plan = { seed = seed, rng = rng, workload = workload, stack = rng:pick(workload.stacks),
    count = rng:between(2, 5), has = {}, with = {}, choices = {} }
  plan.net = { latency = rng:pick { "50us", "1ms", "1ms", "20ms" },
    jitter = rng:pick { "0ms", "2ms" }, loss = rng:pick { 0, 0, 0, 0.01, 0.05 } }
  workload.plan(plan, rng)
  return plan
end

--- Returns a plan as one line.
---@param plan table
---@return string
function edges.describe(plan)
  local words = {}
  for _, name in ipairs(keys.sorted(plan.choices)) do
    table.insert(words, ("%s=%s"):format(name, plan.choices[name]))
  end
  return ("%s on %s, %d members, loss %s: %s"):format(plan.workload.name, plan.stack, plan.count,
    plan.net.loss, table.concat(words, " "))
end

--- Plans and runs one seed, then closes the simulation.
---@param seed integer
---@param verbose? boolean print the faults, views, warnings and results
---@return string|nil failure the violations, one per line; nil if the run passed
---@return table plan
---@return swarm.EdgesRun run with `coverage` and `hash`
function edges.try(seed, verbose)
  local plan = edges.plan(seed)
  plan.verbose = verbose
  local run = Run.new(plan)
  local ok, text = xpcall(plan.workload.run, debug.traceback, run)
  if not ok then run:fail("error", "%s", text) end
  run:count("stack " .. plan.stack)
  run.hash = run.sim:hash()
  local failure = run.violations[1] and table.concat(run.violations, "\n")
  run.sim:close()
  return failure, plan, run
end

return edges
