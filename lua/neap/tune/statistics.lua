-- The statistics of a trial, which is a randomized complete block design: each round measures every
-- row once, in a random order (Montgomery, Design and Analysis of Experiments, chapter 4).
--
-- Rows are compared within rounds, so a drift that is slower than a round cancels out. A faster one
-- only adds noise, because the order is random. Drift and noise grow with a value, so logarithms
-- are compared, unless a value is 0.
--
-- The method is Bonferroni's simultaneous t intervals (Dunn, Multiple Comparisons Among Means,
-- 1961): the caller divides one risk of an error among all pairs of rows that it compares, in all
-- measures. Student's t assumes continuous values. Counts, and waits that are either short or long,
-- can instead differ equally in each of a few rounds by chance, which looks like no noise at all.
-- Three rules allow for that: see `step`, MIN_PAIRED_ROUNDS and MIN_ROWS.

local statistics = {}

-- If each value is one of two, at random, two rows differ alike in all of n rounds with a chance of
-- 2 / 4^n. From this number on, that is below the risk of one pair among 16 rows. With fewer
-- rounds, the noise is estimated from all rows.
local MIN_PAIRED_ROUNDS = 8
-- That chance is still 12 % in two rounds and 3 % in three, for each measure. Among 8 rows, all
-- differ alike in two rounds with a chance of 0.4 %. With fewer rows, no difference is clear below
-- the caller's minimum of rounds.
local MIN_ROWS = 8
local POWER_QUANTILE = 0.8416 -- A normal value is below this four times in five.
local ROUNDING = 1e-9 -- A smaller relative difference is an artefact of floating point.

-- Returns the probability that |t| is below sqrt(df) * tan(angle), for Student's t with `df`
-- degrees of freedom (Abramowitz and Stegun, 26.7.3 and 26.7.4).
---@param angle number
---@param df integer
local function t_probability(angle, df)
  local cosine, is_odd = math.cos(angle), df % 2 == 1
  local sum, term = 0, is_odd and cosine or 1
  for power = df % 2, df - 2, 2 do
    sum, term = sum + term, term * cosine ^ 2 * (power + 1) / (power + 2)
  end
  sum = sum * math.sin(angle)
  return is_odd and 2 / math.pi * (angle + sum) or sum
end

--- Returns the value below which |t| stays with the given probability.
---@param probability number
---@param df integer degrees of freedom, at least 1
---@return number
function statistics.t_quantile(probability, df)
  local low, high = 0, math.pi / 2
  for _ = 1, 50 do
    local middle = (low + high) / 2
    if t_probability(middle, df) < probability then low = middle else high = middle end
  end
  return math.sqrt(df) * math.tan(low)
end

---@param values number[]
local function mean(values)
  local sum = 0
  for _, value in ipairs(values) do sum = sum + value end
  return sum / #values
end

-- Returns the variance of the mean of the differences between two rows.
---@param a number[]
---@param b number[]
local function paired_variance(a, b)
  local difference, squares = mean(a) - mean(b), 0
  for round = 1, #a do squares = squares + (a[round] - b[round] - difference) ^ 2 end
  return squares / (#a - 1) / #a
end

-- Returns the mean of that variance over all pairs, by the analysis of variance.
---@param rows number[][]
local function pooled_variance(rows)
  local round_means, sum = {}, 0
  for round = 1, #rows[1] do
    round_means[round] = 0
    for _, row in ipairs(rows) do round_means[round] = round_means[round] + row[round] / #rows end
  end
  for _, row in ipairs(rows) do sum = sum + paired_variance(row, round_means) end
  return 2 * sum / (#rows - 1)
end

--- What a slot has measured.
---@class TrialValue
---@field value number
---@field step number The distance to the next possible value, as of a count; 0 if continuous.

---@class ScaledRow
---@field [integer] number the values on the scale on which rows are compared
---@field mean number theirs
---@field plain_mean number that of the values as measured
---@field rounding number the variance that the steps add to `mean`

---@param rows TrialValue[][]
---@return ScaledRow[] scaled
---@return boolean is_logarithmic
local function to_scale(rows)
  local is_logarithmic, scaled = true, {}
  for _, row in ipairs(rows) do
    for _, slot in ipairs(row) do is_logarithmic = is_logarithmic and slot.value > 0 end
  end
  for index, row in ipairs(rows) do
    local values = { plain_mean = 0, rounding = 0 }
    for round, slot in ipairs(row) do
      values[round] = is_logarithmic and math.log(slot.value) or slot.value
      values.plain_mean = values.plain_mean + slot.value / #row
      -- Rounding to a step adds the variance of a uniform distribution over that step.
      local step = is_logarithmic and slot.step / slot.value or slot.step
      values.rounding = values.rounding + (step / #row) ^ 2 / 12
    end
    values.mean = mean(values)
    scaled[index] = values
  end
  return scaled, is_logarithmic
end

-- Returns two multiples of a standard error with `df` degrees of freedom: the margin of an
-- interval, and the true difference that a new trial finds four times in five. The second allows
-- for the uncertainty of the standard errors of both trials, in a normal approximation.
---@param risk number
---@param df integer
local function find_factors(risk, df)
  local margin = statistics.t_quantile(1 - risk, df)
  local resolution = margin
  for _ = 1, 20 do -- The fixed point is then within 0.01 %.
    resolution = margin + POWER_QUANTILE * math.sqrt(1 + (resolution ^ 2 + margin ^ 2) / (2 * df))
  end
  return margin, resolution
end

--- A row's figure for one measure, in nanoseconds, bytes or the measure's other unit.
---@class neap.TrialFigure
---@field value number The mean over the rounds; the geometric one unless a value is 0.
---@field low? number The interval of `value`, if that of row 1 is taken as exact. All intervals of
---  a trial hold together in 95 % of the trials. nil for row 1 itself.
---@field high? number Infinite if the trial is too small to have an interval.
---@field is_clear boolean The row differs clearly from row 1: the interval excludes its value.

--- The comparisons of a trial's rows in one measure.
---@class TrialAnalysis
---@field figures neap.TrialFigure[] by row
---@field is_relative boolean resolutions are fractions, and not in the measure's unit
---@field compare fun(a: integer, b: integer): integer, number For two rows, returns 1 if the first
---  is clearly higher, -1 if it is clearly lower, or 0. The second result is the resolution: the
---  true difference between them that would be clear four times in five.

--- Analyses one measure.
---@param rows TrialValue[][] by row and round, with at least two of each
---@param risk number the chance that one pair of equal rows is said to differ
---@param min_rounds? integer see MIN_ROWS; the default, 3, suits only few measures of a trial
---@return TrialAnalysis
function statistics.analyse(rows, risk, min_rounds)
  local scaled, is_logarithmic = to_scale(rows)
  local unscale = is_logarithmic and math.exp or function(value) return value end
  local rounds, pooled = #rows[1], pooled_variance(scaled)
  -- The pooled variance has more degrees of freedom, and that of the pair is not inflated by a
  -- noisy third row. If both are used, they share the risk.
  local has_paired = rounds >= MIN_PAIRED_ROUNDS and #rows > 2
  if has_paired then risk = risk / 2 end
  local pooled_margin, pooled_resolution = find_factors(risk, (#rows - 1) * (rounds - 1))
  local paired_margin, paired_resolution = find_factors(risk, rounds - 1)

  ---@param a ScaledRow
  ---@param b ScaledRow
  local function find_margin(a, b)
    if rounds < (min_rounds or 3) and #rows < MIN_ROWS then return math.huge, math.huge end
    local variance, rounding = paired_variance(a, b), a.rounding + b.rounding
    local paired_error = math.sqrt(variance + rounding)
    -- Two noisy rows must not seem to differ only because the others are quiet.
    local pooled_error = math.sqrt(math.max(pooled, variance) + rounding)
    local margin, resolution = pooled_margin * pooled_error, pooled_resolution * pooled_error
    if has_paired and paired_margin * paired_error < margin then
      margin, resolution = paired_margin * paired_error, paired_resolution * paired_error
    end
    -- Logarithms discount rare bursts, so the plain means must agree.
    local difference = a.mean - b.mean
    if difference * (a.plain_mean - b.plain_mean) <= 0 then
      margin = math.max(margin, math.abs(difference))
    end
    return margin + ROUNDING * (is_logarithmic and 1 or math.max(a.mean, b.mean)), resolution
  end

  local function compare(a, b)
    local margin, resolution = find_margin(scaled[a], scaled[b])
    local difference = scaled[a].mean - scaled[b].mean
    local sign = difference > margin and 1 or difference < -margin and -1 or 0
    return sign, is_logarithmic and math.exp(resolution) - 1 or resolution
  end

  local figures = { { value = unscale(scaled[1].mean), is_clear = false } }
  for index = 2, #rows do
    local centre, margin = scaled[index].mean, find_margin(scaled[index], scaled[1])
    figures[index] = { value = unscale(centre), low = math.max(0, unscale(centre - margin)),
      high = unscale(centre + margin), is_clear = compare(index, 1) ~= 0 }
  end
  return { figures = figures, is_relative = is_logarithmic, compare = compare }
end

return statistics
