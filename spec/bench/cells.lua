-- Formats series (see series.lua) as cells of the tables in README.md.

local cells = {}

function cells.number(value)
  return (value < 10 and "%.2f" or value < 100 and "%.1f" or "%.0f"):format(value)
end

--- Returns "median (lowest–highest)" of a field, multiplied by `scale`.
function cells.spread(series, field, scale)
  return ("%s (%s–%s)"):format(cells.number(series:median(field) * scale),
    cells.number(series:min(field) * scale), cells.number(series:max(field) * scale))
end

--- The same for the ratio of a field to that of `base` in the same round.
function cells.ratio(series, base, field)
  return cells.spread(series:over(base, field), "ratio", 1)
end

return cells
