-- The intervals and verdicts of stack:tune, on synthetic measurements.

local Random = require "neap.sim.random"
local statistics = require "neap.tune.statistics"

-- Returns rows with log-normal noise of the given deviations, under a drift that triples all.
local function draw(random, means, deviations, rounds)
  local function uniform() return (random:below(1e6) + 0.5) / 1e6 end
  local rows = {}
  for row, mean in ipairs(means) do
    rows[row] = {}
    for round = 1, rounds do
      local normal = math.sqrt(-2 * math.log(uniform())) * math.cos(2 * math.pi * uniform())
      rows[row][round] = mean * 3 ^ (round / rounds) * math.exp(deviations[row] * normal)
    end
  end
  return rows
end

local function share(count, test)
  local random, sum = Random.new(1), 0
  for _ = 1, count do sum = sum + (test(random) and 1 or 0) end
  return sum / count
end

local function all(value) return { value, value, value, value, value, value, value, value } end

describe("the statistics of a trial", function()
  it("have the tabulated quantiles of Student's t", function()
    for _, case in ipairs { { 0.95, 1, 12.706 }, { 0.95, 2, 4.303 }, { 0.95, 11, 2.201 },
      { 0.99, 10, 3.169 }, { 0.999, 60, 3.460 }, { 0.95, 1000, 1.962 } } do
      assert.near(case[3], statistics.t_quantile(case[1], case[2]), 0.001)
    end
  end)

  it("give the paired interval of the ratio to row 1", function()
    -- The ratios are 2 and 8: their geometric mean is 4, with a standard error of a factor of 2.
    local first, second = unpack(statistics.figures { { 1, 100 }, { 2, 800 } })
    assert.near(10, first.value, 1e-9)
    assert.is_nil(first.low)
    assert.near(40, second.value, 1e-9)
    assert.near(12.706, math.log(second.high / 40) / math.log(2), 0.001)
    assert.near(12.706, math.log(40 / second.low) / math.log(2), 0.001)
  end)

  it("compare differences if a value is 0", function()
    local rows = { { 0, 0, 0 }, { 9, 10, 11 } }
    assert.near(10 - 4.303 / math.sqrt(3), statistics.figures(rows)[2].low, 0.001)
    local best, resolution, is_relative = statistics.best_rows(rows, false)
    assert.same({ { 1 }, false }, { best, is_relative })
    assert.near(4.303 / math.sqrt(3), resolution, 0.001)
    assert.same({ 2 }, (statistics.best_rows(rows, true)))
  end)

  it("let rows tie that are equal but for rounding", function()
    assert.equal(2, #statistics.best_rows({ { 0.3, 0.3 }, { 0.1 + 0.2, 0.1 + 0.2 } }, false))
    assert.equal(2, #statistics.best_rows({ { 0, 0 }, { 0, 0 } }, false))
  end)

  it("cover the true ratio 95 times in 100", function()
    assert.near(0.95, share(1000, function(random)
      local figures = statistics.figures(draw(random, { 1, 1.5 }, { 0.1, 0.3 }, 6))
      return figures[2].low <= 1.5 * figures[1].value and 1.5 * figures[1].value <= figures[2].high
    end), 0.02)
  end)

  it("allow for the number of rows, also if some are much noisier #slow", function()
    for _, deviations in ipairs { all(0.1), { 0.3, 0.3, 0.3, 0.01, 0.01, 0.01, 0.01, 0.01 } } do
      local rate = share(400, function(random)
        return #statistics.best_rows(draw(random, all(1), deviations, 12), false) < 8
      end)
      assert(rate <= 0.08, rate)
    end
  end)

  it("tell two quiet rows apart beside a very noisy one", function()
    local rows = draw(Random.new(3), { 1, 1.1, 20 }, { 0.01, 0.01, 1 }, 12)
    assert.same({ 1 }, (statistics.best_rows(rows, false)))
  end)

  it("do not prefer a row whose rare bursts make it worse in total", function()
    local steady, bursty = {}, {}
    for round = 1, 30 do steady[round], bursty[round] = 10, round == 7 and 500 or 2 end
    assert.same({ 2, 1 }, (statistics.best_rows({ steady, bursty }, false)))
  end)

  it("find a difference of twice their resolution", function()
    local random, means = Random.new(2), all(1)
    local _, resolution = statistics.best_rows(draw(random, means, all(0.1), 12), false)
    assert.near(0.18, resolution, 0.04)
    means[5] = 1 / (1 + resolution) ^ 2
    assert.same({ 5 }, (statistics.best_rows(draw(random, means, all(0.1), 12), false)))
  end)
end)
