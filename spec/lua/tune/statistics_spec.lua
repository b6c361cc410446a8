-- The intervals of stack:tune, on synthetic measurements.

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

local function analyse(rows, risk, step)
  local slots = {}
  for index, row in ipairs(rows) do
    slots[index] = {}
    for round, value in ipairs(row) do slots[index][round] = { value = value, step = step or 0 } end
  end
  return statistics.analyse(slots, risk or 0.05)
end

local function sign(analysis) return (analysis.compare(2, 1)) end

describe("the statistics of a trial", function()
  it("have the tabulated quantiles of Student's t", function()
    for _, case in ipairs { { 0.95, 1, 12.706 }, { 0.95, 2, 4.303 }, { 0.95, 11, 2.201 },
      { 0.99, 10, 3.169 }, { 0.999, 60, 3.460 }, { 0.95, 1000, 1.962 } } do
      assert.near(case[3], statistics.t_quantile(case[1], case[2]), 0.001)
    end
  end)

  it("give the paired interval of the ratio to row 1", function()
    -- The ratios are 2, 4 and 8: their geometric mean is 4, and their deviation a factor of 2.
    local first, second = unpack(analyse { { 1, 10, 100 }, { 2, 40, 800 } }.figures)
    assert.near(10, first.value, 1e-9)
    assert.is_nil(first.low)
    assert.near(40, second.value, 1e-9)
    assert.near(4.303 / math.sqrt(3), math.log(second.high / 40) / math.log(2), 0.001)
    assert.near(4.303 / math.sqrt(3), math.log(40 / second.low) / math.log(2), 0.001)
    assert.is_false(second.is_clear)
  end)

  it("compare differences if a value is 0", function()
    local analysis = analyse { { 0, 0, 0 }, { 9, 10, 11 } }
    assert.near(10 - 4.303 / math.sqrt(3), analysis.figures[2].low, 0.001)
    assert.same({ 1, -1, false }, { sign(analysis), analysis.compare(1, 2), analysis.is_relative })
  end)

  it("let rows tie that are equal but for rounding", function()
    local sum = 0.1 + 0.2
    assert.equal(0, sign(analyse { { 0.3, 0.3, 0.3 }, { sum, sum, sum } }))
    assert.equal(0, sign(analyse { { 0, 0, 0 }, { 0, 0, 0 } }))
  end)

  it("do not take counts that differ by one in each round for free of noise", function()
    assert.equal(0, sign(analyse({ { 0, 1, 0 }, { 1, 2, 1 } }, 0.05, 1)))
    assert.equal(1, sign(analyse({ { 0, 1, 0 }, { 5, 6, 5 } }, 0.05, 1)))
  end)

  it("need eight rows to tell anything from two rounds", function()
    local rows = { { 1, 1 }, { 9, 9 } }
    assert.same({ 0, math.huge }, { analyse(rows).compare(2, 1) })
    for index = 3, 8 do rows[index] = { 1, 1 } end
    assert.equal(1, sign(analyse(rows)))
  end)

  it("cover the true ratio 95 times in 100", function()
    assert.near(0.95, share(1000, function(random)
      local figures = analyse(draw(random, { 1, 1.5 }, { 0.1, 0.3 }, 6)).figures
      return figures[2].low <= 1.5 * figures[1].value and 1.5 * figures[1].value <= figures[2].high
    end), 0.02)
  end)

  it("keep the risk if some rows are much noisier #slow", function()
    local rate = share(400, function(random)
      local deviations = { 0.3, 0.3, 0.3, 0.01, 0.01, 0.01, 0.01, 0.01 }
      return sign(analyse(draw(random, all(1), deviations, 12))) ~= 0
    end)
    assert(rate <= 0.07, rate)
  end)

  it("tell two quiet rows apart beside a very noisy one", function()
    assert.equal(1, sign(analyse(draw(Random.new(3), { 1, 1.1, 20 }, { 0.01, 0.01, 1 }, 12))))
  end)

  it("do not prefer a row whose rare bursts make it worse in total", function()
    local steady, bursty = {}, {}
    for round = 1, 30 do steady[round], bursty[round] = 10, round == 7 and 500 or 2 end
    local figure = analyse { steady, bursty }.figures[2]
    assert(not figure.is_clear and figure.high >= 10)
  end)
end)
