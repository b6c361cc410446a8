-- The statistics of a trial, which is a randomized complete block design: each round measures every
-- row once, in a random order (Montgomery, Design and Analysis of Experiments, chapter 4).
--
-- Rows are compared within rounds, so a drift that is slower than a round cancels out. A faster one
-- only adds noise, because the order is random. Drift and noise grow with a value, so logarithms
-- are compared, unless a value is 0.

local statistics = {}

local CONFIDENCE = 0.95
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

-- Returns the mean of the differences between two rows, and the variance of that mean.
---@param a number[]
---@param b number[]
local function compare_pair(a, b)
  local difference, squares = mean(a) - mean(b), 0
  for round = 1, #a do squares = squares + (a[round] - b[round] - difference) ^ 2 end
  return difference, squares / (#a - 1) / #a
end

-- Returns the rows on the scale on which they are compared, and whether that is logarithmic.
---@param rows number[][]
---@return number[][] scaled
---@return boolean is_logarithmic
local function to_scale(rows)
  local logarithms = {}
  for index, row in ipairs(rows) do
    logarithms[index] = {}
    for round, value in ipairs(row) do
      if value <= 0 then return rows, false end
      logarithms[index][round] = math.log(value)
    end
  end
  return logarithms, true
end

--- A row's figure for one measure, in nanoseconds, bytes or the measure's other unit.
---@class neap.TrialFigure
---@field value number The mean over the rounds; the geometric one unless a value is 0.
---@field low? number The 95 % interval of `value`, if that of row 1 is taken as exact. The row
---  differs clearly from row 1 if the interval excludes that row's value. nil for row 1 itself.
---@field high? number

--- Returns the figure of each row, with the interval of a paired t-test against the first.
---@param rows number[][] the values by row and round, with at least two rounds
---@return neap.TrialFigure[]
function statistics.figures(rows)
  local scaled, is_logarithmic = to_scale(rows)
  local unscale = is_logarithmic and math.exp or function(value) return value end
  local t, figures = statistics.t_quantile(CONFIDENCE, #rows[1] - 1), {}
  for index, row in ipairs(scaled) do
    local centre, _, variance = mean(row), compare_pair(row, scaled[1])
    local margin = t * math.sqrt(variance) + ROUNDING * (is_logarithmic and 1 or centre)
    figures[index] = { value = unscale(centre),
      low = index > 1 and math.max(0, unscale(centre - margin)) or nil,
      high = index > 1 and unscale(centre + margin) or nil }
  end
  return figures
end

-- Returns a function that gives the least clear difference for a pair of rows, from the variance of
-- that difference. Two tests share the risk of an error. The pooled one has more degrees of
-- freedom, and the paired one is not blinded by a noisy third row.
---@param rows number[][]
---@return fun(variance: number): number
local function new_margin(rows)
  local pair_count, pooled, df = #rows * (#rows - 1) / 2, 0, #rows[1] - 1
  for index, row in ipairs(rows) do
    -- The mean over all pairs equals the estimate of the analysis of variance.
    for other = 1, index - 1 do
      pooled = pooled + select(2, compare_pair(row, rows[other])) / pair_count
    end
  end
  local level = 1 - (1 - CONFIDENCE) / (pair_count > 1 and 2 * pair_count or 1)
  local paired_t, pooled_t = statistics.t_quantile(level, df),
    statistics.t_quantile(level, (#rows - 1) * df)
  return function(variance)
    -- Two noisy rows must not seem to differ only because the others are quiet.
    return math.min(paired_t * variance ^ 0.5, pooled_t * math.max(pooled, variance) ^ 0.5)
  end
end

--- Finds the best row, and those that are not clearly worse. If all rows are equal, all are
--- returned in at least 95 % of the trials, by Bonferroni's correction for the number of pairs.
---@param rows number[][] as for statistics.figures, with at least two rows
---@param maximize boolean
---@param excluded? table<integer, any> rows that cannot be among the best; never all of them
---@return integer[] best the numbers of those rows, best first
---@return number resolution the least difference from the best row that would have been clear for
---  each row that ties, or else for the second best
---@return boolean is_relative `resolution` is a fraction, and not in the unit of the values
function statistics.best_rows(rows, maximize, excluded)
  local scaled, is_logarithmic = to_scale(rows)
  local order, scores, sign = {}, {}, maximize and -1 or 1
  for index, row in ipairs(scaled) do
    scores[index] = sign * mean(row)
    if not (excluded and excluded[index]) then table.insert(order, index) end
  end
  table.sort(order, function(a, b)
    return scores[a] < scores[b] or scores[a] == scores[b] and a < b
  end)
  local first, margin_for, resolution = order[1], new_margin(scaled), 0
  local rounding, best = ROUNDING * (is_logarithmic and 1 or math.abs(scores[first])), {}
  for _, index in ipairs(order) do
    local difference, variance = compare_pair(scaled[index], scaled[first])
    local margin = margin_for(variance)
    -- Logarithms discount rare bursts, so the plain means must agree.
    local is_tied = math.abs(difference) <= margin + rounding
      or sign * mean(rows[index]) <= sign * mean(rows[first])
    if is_tied then table.insert(best, index) end
    if is_tied or index == order[2] then resolution = math.max(resolution, margin) end
  end
  return best, is_logarithmic and math.exp(resolution) - 1 or resolution, is_logarithmic
end

return statistics
