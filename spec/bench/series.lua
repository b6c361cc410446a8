-- The results of a case, one per round. A `field` is a name, or a function of a result.

local Series = {}
Series.__index = Series

function Series.new(results) return setmetatable(results or {}, Series) end

--- Returns the values of a field in ascending order. Raises the error of a failed run.
function Series:sorted(field)
  if self.problem then error(self.problem, 0) end
  local values = {}
  for _, result in ipairs(self) do
    table.insert(values, type(field) == "function" and field(result) or result[field])
  end
  if #values == 0 then error("no run measured " .. tostring(field), 0) end
  table.sort(values)
  return values
end

function Series:min(field) return self:sorted(field)[1] end
function Series:max(field) return table.remove(self:sorted(field)) end

function Series:median(field)
  local values = self:sorted(field)
  return (values[math.ceil(#values / 2)] + values[math.floor(#values / 2) + 1]) / 2
end

--- Returns a series whose field `ratio` is this series' field over that of `base` in each round.
function Series:over(base, field)
  local ratios = Series.new { problem = self.problem or base.problem }
  for round = 1, math.min(#self, #base) do
    ratios[round] = { ratio = self[round][field] / base[round][field] }
  end
  return ratios
end

--- Returns the highest `rate` of each round, with the `index` of its series in `list`.
function Series.fastest(list)
  local best = Series.new()
  for index, series in ipairs(list) do
    best.problem = best.problem or series.problem
    for round, result in ipairs(series) do
      if not best[round] or result.rate > best[round].rate then
        best[round] = { rate = result.rate, index = index }
      end
    end
  end
  return best
end

return Series
