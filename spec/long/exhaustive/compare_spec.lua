-- A sample of `make long WHAT=exhaustive`, and the cases in which that test must fail.

local compare = require "long.exhaustive.compare"
local expect = require "support.expect"
local mutants = require "long.exhaustive.mutants"
local protocols = require "long.exhaustive.protocols"
local scenario = require "neap.scenario"

describe("the comparison of the exhaustive check with random searches #slow #once", function()
  local commit = { name = "commit", source = protocols[3].source,
    bounds = { { requests = 1, timeouts = 2, restarts = 1 } } }
  local try = scenario.try
  after_each(function() scenario.try = try end)

  local function compare_mutant()
    for _, mutant in ipairs(mutants.generate(commit.source, commit.name)) do
      if mutant.text == "if first.outcome == outcome then" then
        return compare.run(commit, mutant, { 1, 2, 3, 4 })
      end
    end
  end

  it("has at least 30 mutants of each protocol", function()
    for _, protocol in ipairs(protocols) do
      assert.is_true(#mutants.generate(protocol.source, protocol.name) >= 30)
    end
  end)

  it("accepts a violation that all three find", function()
    assert.same({ verdicts = { "violation" }, walk = true, timed = true, has_failed = true,
      problems = {} }, compare_mutant())
  end)

  it("reports a false pass", function()
    function scenario.try(spec) return nil, { bounds = { spec.exhaustive } } end
    local text = table.concat(compare_mutant().problems, "\n")
    expect.has(text, "restarts 1, but walk seed")
    expect.has(text, "restarts 1, but timed seed")
  end)

  it("reports a violation that the engine does not confirm", function()
    function scenario.try() return { kind = "incomplete", subject = "unconfirmed", detail = "" } end
    expect.has(compare_mutant().problems[1], "unconfirmed with")
  end)
end)
