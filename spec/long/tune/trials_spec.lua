-- A sample of `make long WHAT=tune`.

local seeds = require "support.seeds"
local trials = require "long.tune.trials"

describe("a trial", function()
  it("under a drifting load finds the row that is 30 % faster #slow #once", function()
    local trial, planted = trials.drifting(1, 1 / 1.3)
    assert.same({ planted }, trial.best)
  end)

  it("under a drifting load finds no difference between equal rows #slow #once", function()
    assert.equal(8, #trials.drifting(1, 1).best)
  end)

  it("finds a p99 of calls that is 30 % higher #slow #heavy #once", function()
    local options = { rows = 2, rounds = 12, goal = "call.post.p99", calls = 1000, factor = 1.3 }
    assert.same({ 1 }, trials.calling(1, options).best)
  end)

  for _, stack in ipairs { "lan", "total" } do
    it("whose requester fails leaves the original settings on " .. stack .. " #slow", function()
      seeds.each(10, function(seed) trials.interrupted(seed, stack) end)
    end)
  end
end)
