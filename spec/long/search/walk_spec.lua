-- The untimed walk of a scenario that declares a model.

local Random = require "neap.sim.random"
local Walk = require "neap.scenario.walk"
local keys = require "neap.base.keys"
local layer_state = require "neap.layer.state"
local runner = require "neap.scenario.runner"
local search = require "neap.scenario.search"
local subjects = require "long.search.subjects"

local function new_walk(definition)
  definition.search = definition.search or {}
  local spec = runner.prepare(definition)
  return Walk.new(spec, search.plan(spec))
end

-- Returns what must be the same in the model and on the engine.
local function plain(value)
  if type(value) ~= "table" then return type(value) == "cdata" and tostring(value) or value end
  local copy = {}
  for key, item in pairs(value) do copy[key] = plain(item) end
  return copy
end

-- Repeats a passing walk on the engine, and compares the members after its last step.
local function assert_agreement(walk, seed)
  local model = walk:run(seed, Random.new(seed))
  assert.is_nil(model.failure)
  local case, layer, expected, actual = walk:case_of(model, seed), model.setup.layer, {}, {}
  local _, run = runner.run_case(walk.spec, case, { run_schedule = function(run, goal)
    assert.is_nil(runner.advance(run, goal + require("neap.sim.manual").STEP_NS))
    for _, name in ipairs(case.members) do
      local instance = run.sim.world.manual.members[name].instance
      expected[name] = { received = model.channels[name].received }
      actual[name] = { received = run.channels[name].received }
      for _, field in ipairs(keys.sorted(instance.object)) do
        local is_attribute = model.setup.attributes[field] ~= nil
        if is_attribute or type(field) == "string" and layer_state.is_data(instance, field) then
          expected[name][field] = plain(model.channels[name][layer][field])
          actual[name][field] = plain(instance.object[field])
        end
      end
    end
    return runner.new_failure("step", "the final phase is not needed")
  end })
  run.sim:close()
  assert.same({}, run.counts.refused, "seed " .. seed)
  assert.same(expected, actual, "seed " .. seed)
  assert.equal(#case.members, #keys.sorted(actual))
  return run.counts.performed.restart or 0
end

describe("the model of the walk #once", function()
  for _, name in ipairs { "paxos", "raft", "reconfig", "commit" } do
    it(("agrees with the engine on %s #slow"):format(name), function()
      local walk, restarts = new_walk(subjects[name].scenario "none"), 0
      for seed = 1, tonumber(os.getenv "N") do
        local ok, n = pcall(assert_agreement, walk, seed)
        if not ok then print(tostring(n.message or n):sub(1, 200)) else restarts = restarts + n end
      end
      assert.is_true(restarts > 10)
    end)
  end
end)
