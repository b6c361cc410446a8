-- The verdict of stack:tune, on given and on random measurements.

local expect = require "support.expect"
local measures = require "neap.runtime.measures"
local synthetic = require "long.tune.synthetic"

local TRIALS, MS = 200, 1e6

-- Evaluates 12 rounds for the goal `packets`. Each row has the totals that differ from the usual.
local function evaluate(...)
  local rounds = {}
  for number = 1, 12 do
    rounds[number] = { number = number }
    for row, changes in ipairs { ... } do
      local totals = measures.increase({}, { time = 1e9, member_time = 1e9, sent = 1000,
        received = 1000, messages = 2000, packets = 4000, calls = 100, call_time = 100 * MS })
      for name, value in pairs(changes) do
        totals[name] = type(value) == "table" and value[(number - 1) % #value + 1] or value
      end
      rounds[number][row] = totals
    end
  end
  return synthetic.evaluate(rounds, measures.LIVE.packets)
end

describe("the verdict of a trial", function()
  for name, case in pairs {
    sent = { 900, "fewer messages were sent" },
    received = { 900, "fewer messages were received" },
    calls = { 90, "fewer calls were made" },
    failed_sends = { 5, "more sends failed" },
    failed_calls = { 5, "more calls failed" },
  } do
    it("excludes a row that is worse in " .. name .. ", and shows that column", function()
      local trial = evaluate({}, { packets = 2000, [name] = case[1] }, { packets = 3000 })
      assert.same({ 3 }, trial.best)
      expect.has(trial.verdict, "Row 2 cannot be best: " .. case[2] .. " than under row 1.")
      assert.matches("\n  row [^\n]* " .. name .. "%f[%s]", tostring(trial))
    end)
  end

  it("names each clear cost of the winner, and no gain", function()
    local trial = evaluate({ retransmissions = 50 },
      { packets = 2000, call_time = 300 * MS, blocked_time = 200 * MS })
    assert.same({ 2 }, trial.best)
    expect.has(trial.verdict,
      "Row 2 has a cost: it raises time blocked from 0% to 20%, call latency from 1ms to 3ms.")
    assert.not_matches("retransmissions", trial.verdict)
    assert.matches("\n  row [^\n]* blocked", tostring(trial))
  end)

  it("does not exclude a faster row in which the same share of the calls fails", function()
    assert.same({ 2 }, evaluate({ failed_calls = 20 },
      { packets = 2000, calls = 150, failed_calls = 30 }).best)
  end)

  it("puts row 1 first if it ties", function()
    local trial = evaluate({}, { packets = 8000 }, { packets = { 3000, 4900 } })
    assert.same({ 1, 3 }, trial.best)
    assert(trial.rows[3].figures.packets.value < trial.rows[1].figures.packets.value)
  end)

  it("does not let a row tie that is clearly worse than row 1, though not than the leader",
    function()
    assert.same({ 1, 3 }, evaluate({}, { packets = 4400 }, { packets = { 2000, 7000 } }).best)
  end)

  it("agrees with the marks of the table #slow", function()
    local clear = 0
    for seed = 1, TRIALS do
      local options = { rows = 4, rounds = 4, load = "skewed", factor = 0.5 + seed / TRIALS }
      local trial = synthetic.evaluate(synthetic.draw(seed, options), synthetic.GOALS.mean)
      local is_best, base = {}, trial.rows[1].figures.call_latency.value
      for _, number in ipairs(trial.best) do is_best[number] = true end
      for number = 2, 4 do
        local figure = trial.rows[number].figures.call_latency
        assert.equal(figure.is_clear, figure.low > base or figure.high < base)
        assert(not (figure.is_clear and is_best[1] and is_best[number]), tostring(trial))
        assert(not (figure.low > base and is_best[number]), tostring(trial))
        clear = clear + (figure.is_clear and 1 or 0)
      end
    end
    assert(clear > 10, clear)
  end)

  for _, load in ipairs { "skewed", "sparse", "two_valued" } do
    for _, rows in ipairs { 2, 16 } do
      local tags = (rows == 2 or load == "two_valued") and "#slow" or "#slow #heavy"
      it(("rarely finds any difference among %d equal rows of a %s load #once %s")
        :format(rows, load, tags), function()
        for _, rounds in ipairs { 2, 3, 4, 12 } do
          local found = { counted = 0, mean = 0, percentile = 0 }
          for seed = 1, TRIALS do
            local slots = synthetic.draw(seed, { rows = rows, rounds = rounds, load = load })
            for kind, count in pairs(found) do
              local trial = synthetic.evaluate(slots, synthetic.GOALS[kind])
              found[kind] = count + (synthetic.has_difference(trial) and 1 or 0)
            end
          end
          for kind, count in pairs(found) do
            assert(count <= 0.08 * TRIALS, ("%s, %d rounds: %d"):format(kind, rounds, count))
          end
        end
      end)
    end
  end

  -- Returns the share of the trials in which row 1 alone is best.
  local function power(options, goal, factor_of)
    local found = 0
    for seed = 1, TRIALS do
      options.factor = nil
      options.factor = factor_of(seed)
      local best = synthetic.evaluate(synthetic.draw(seed, options), goal).best
      found = found + (best[1] == 1 and not best[2] and 1 or 0)
    end
    return found / TRIALS
  end

  it("finds 30 % in the p99 of 1,000 calls per slot #slow #once", function()
    local options = { rows = 2, rounds = 12, load = "skewed", calls = 1000 }
    assert(power(options, synthetic.GOALS.percentile, function() return 1.3 end) >= 0.8)
  end)

  it("states a difference that a new trial finds four times in five #slow #once", function()
    for _, rounds in ipairs { 4, 12 } do
      local options, goal = { rows = 2, rounds = rounds, load = "skewed" }, synthetic.GOALS.mean
      assert.near(0.8, power(options, goal, function(seed)
        return 1 + synthetic.evaluate(synthetic.draw(TRIALS + seed, options), goal).resolution
      end), 0.07)
    end
  end)
end)
