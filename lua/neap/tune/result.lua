-- The result of stack:tune: the figures of each row, the verdict, and their text.

local Comparison = require "neap.debug.report.comparison"
local argument = require "neap.base.argument"
local escape = require "neap.base.escape"
local format = require "neap.base.format"
local keys = require "neap.base.keys"
local measures = require "neap.runtime.measures"
local statistics = require "neap.tune.statistics"
local to_text = require "neap.base.to_text"

--- A combination of settings in a neap.Trial.
---@class neap.TrialRow
---@field settings table<string, any> Its value on each axis, by the axis's name.
---@field values table<string, string> The parameters that it sets. Row 1 sets none.
---@field is_weaker boolean It promises less than the present `ack_on` or `wait_for`.
---@field figures table<string, neap.TrialFigure> By the name of the measure, if it has values.

--- The result of stack:tune. `tostring` formats it as a table with the verdict.
---@class neap.Trial
---@field rows neap.TrialRow[] Row 1 is the setting that the group had, and has again.
---@field goal string
---@field best? integer[] The number of the best row, followed by those that tie with it. nil if
---  fewer than two rounds have measured the goal.
---@field resolution? number The smallest difference in the goal that the trial could have seen: a
---  fraction, or an amount in the goal's unit if a value was 0.
---@field verdict string The same in words.
---@field rounds integer The number of rounds that count.
---@field notes string[] Which rounds and measures are left out, and why.
---@field keep fun(self: neap.Trial, n: integer): ... Gives all members the settings of row `n` for
---  good. It yields, and has the results of stack:set.
---@field csv fun(self: neap.Trial): string Returns CSV with a line for each row and round.
---@field html fun(self: neap.Trial): string Returns a self-contained page with plots.

local Trial = {}

--- The reason for leaving out a round in which no member sent or received a message.
Trial.NO_TRAFFIC = "there was no traffic"

-- The measures that the table and the page show beside the goal, unless they are always 0. The rate
-- of sends is there to reveal that a row changes the load, so it is shown only then.
local SHOWN = { "packets", "latency", "rsvp_latency", "failed_sends", "retransmissions", "cpu",
  "sent" }
local WIDTH = 80

--- Formats a list such as "row 2" or "rows 1, 2 and 4".
---@param noun string
---@param numbers integer[]
---@return string
function Trial.format_numbers(noun, numbers)
  if not numbers[2] then return noun .. " " .. numbers[1] end
  return ("%ss %s and %d"):format(noun, table.concat(numbers, ", ", 1, #numbers - 1),
    numbers[#numbers])
end

-- ---- Figures and the verdict --------------------------------------------------------------------

-- Lists the measures that a run has, with the goal first.
---@param run TrialRun
---@return Measure[]
local function list_measures(run)
  local list = { run.goal }
  for _, name in ipairs(keys.sorted(measures.LIVE)) do
    local is_unknown = name == "retained" or name == "latency" and not run.shares_clock
    if name ~= run.goal.name and not is_unknown then table.insert(list, measures.LIVE[name]) end
  end
  return list
end

-- Returns a measure's values by row and round, from the rounds in which every row has one. Returns
-- nil if there are fewer than two such rounds.
---@param run TrialRun
---@param measure Measure
---@return number[][]|nil
local function collect(run, measure)
  local rows = {}
  for number in ipairs(run.rows) do rows[number] = {} end
  for _, round in ipairs(run.rounds) do
    local values = {}
    for _, totals in ipairs(round) do values[#values + 1] = measures.value(measure, totals) end
    for number, value in ipairs(#values == #rows and values or {}) do
      table.insert(rows[number], value)
    end
  end
  return rows[1][2] and rows or nil
end

-- A large increase in percent would seem to exceed every decrease.
---@param fraction number
local function format_resolution(fraction)
  if fraction >= 0.5 then return "a factor of " .. measures.format(1 + fraction, "") end
  return (fraction < 0.1 and "%.1f%%" or "%.0f%%"):format(math.max(100 * fraction, 0.1))
end

---@param trial neap.Trial
---@param run TrialRun
---@param values number[][]
local function add_verdict(trial, run, values)
  local maximize = run.plan.options.maximize
  if maximize == nil then maximize = run.goal.maximize == true end
  -- A send that fails early seems fast and cheap.
  local failing, base = {}, trial.rows[1].figures.failed_sends.value
  for number, row in ipairs(trial.rows) do
    if (row.figures.failed_sends.low or 0) > base then table.insert(failing, number) end
  end
  local best, resolution, is_relative = statistics.best_rows(values, maximize, keys.set(failing))
  trial.best, trial.resolution = best, resolution
  local sorted, weaker = keys.sorted(keys.set(best)), {}
  for _, number in ipairs(sorted) do
    if trial.rows[number].is_weaker then table.insert(weaker, number) end
  end
  local subject = Trial.format_numbers("Row", sorted)
  local goal = (maximize and "highest " or "lowest ") .. run.goal.label
  local sentences = { #best == #trial.rows
    and ("No clear difference in %s: all rows tie."):format(run.goal.label)
    or (best[2] and "%s tie for the %s." or "%s is best, with the %s."):format(subject, goal) }
  if failing[1] then
    table.insert(sentences, ("%s cannot be best: more sends failed than under row 1."):format(
      Trial.format_numbers("Row", failing)))
  end
  if weaker[1] and #best < #trial.rows then
    table.insert(sentences, ("%s promise%s less than row 1."):format(
      Trial.format_numbers("Row", weaker), weaker[2] and "" or "s"))
  end
  if #failing < #trial.rows - 1 and resolution > 0 then
    table.insert(sentences, ("The trial could not have seen a difference below %s%s."):format(
      is_relative and format_resolution(resolution) or measures.format(resolution, run.goal.unit),
      best[2] and "; for a smaller one, run a new trial with more rounds" or ""))
  end
  trial.verdict = table.concat(sentences, "\n")
end

---@param run TrialRun
---@param goal_values number[][]|nil
local function list_notes(run, goal_values)
  local notes, measured = {}, goal_values and #goal_values[1] or 0
  for _, reason in ipairs(keys.sorted(run.skipped)) do
    local rounds = run.skipped[reason]
    table.insert(notes, ("%s %s left out: %s."):format(Trial.format_numbers("Round", rounds),
      rounds[2] and "are" or "is", reason))
  end
  if run.rounds[2] and measured < #run.rounds then
    table.insert(notes, ("%s rounds have no %s for some row."):format(
      goal_values and #run.rounds - measured or "Most", run.goal.label))
  end
  if run.unconfirmed[1] then
    table.insert(notes, ("No answer from %s at the end. A member restores its settings by itself "
      .. "within 10 s."):format(format.names(run.unconfirmed)))
  end
  if not run.shares_clock then
    table.insert(notes, "Delivery latency is left out: the members do not share a clock.")
  end
  return notes
end

-- ---- Text ---------------------------------------------------------------------------------------

---@param figure neap.TrialFigure
---@param base number the value of row 1
local function differs(figure, base)
  return figure.low and (base < figure.low or base > figure.high)
end

---@param figure neap.TrialFigure
---@param base number
---@param unit string
local function format_interval(figure, base, unit)
  if not figure.low then return "" end
  local text = base > 0 and ("%+.0f..%+.0f%%"):format(100 * (figure.low / base - 1),
    100 * (figure.high / base - 1)):gsub("[+-]0%f[%D]", "0")
    or measures.format(figure.low, unit) .. ".." .. measures.format(figure.high, unit)
  return differs(figure, base) and text or text .. "?"
end

-- Returns the column of a measure as a list of texts, with the heading first.
---@param trial neap.Trial
---@param measure Measure
local function format_column(trial, measure)
  local values, width, name = {}, 0, measure.name
  for number, row in ipairs(trial.rows) do
    values[number] = measures.format(row.figures[name].value, measure.unit)
    width = math.max(width, #values[number])
  end
  local column, base = { name }, trial.rows[1].figures[name].value
  for number, row in ipairs(trial.rows) do
    column[number + 1] = (" "):rep(width - #values[number]) .. values[number] .. " "
      .. format_interval(row.figures[name], base, measure.unit)
  end
  return column
end

---@param lines string[][]
local function format_table(lines) return (format.columns(lines):gsub(" +%f[\n%z]", "")) end

-- Returns the headings of the axes, without the layers if that leaves them distinct.
---@param axes string[]
local function shorten(axes)
  local names = {}
  for index, axis in ipairs(axes) do names[index] = axis:match "[^.]*$" end
  return #keys.sorted(keys.set(names)) == #axes and names or axes
end

---@param run TrialRun
local function title_of(run) return "Trial of " .. table.concat(run.plan.names, ", ") end

-- Returns the table. Measures that exceed WIDTH continue in a further table below.
---@param trial neap.Trial
---@param run TrialRun
---@param shown Measure[]
local function format_tables(trial, run, shown)
  local lines, tables = { { "row", unpack(shorten(run.plan.axes)) } }, {}
  for number, row in ipairs(trial.rows) do
    local line = { number .. (row.is_weaker and "!" or "") }
    for _, axis in ipairs(run.plan.axes) do table.insert(line, to_text(row.settings[axis])) end
    lines[number + 1] = line
  end
  for index, measure in ipairs(shown) do
    local column, wider = format_column(trial, measure), keys.deep_copy(lines)
    for number, line in ipairs(wider) do table.insert(line, column[number]) end
    if index > 1 and format_table(wider):find(("[^\n]"):rep(WIDTH + 1)) then
      table.insert(tables, format_table(lines))
      for number, line in ipairs(lines) do wider[number] = { line[1], column[number] } end
    end
    lines = wider
  end
  table.insert(tables, format_table(lines))
  return table.concat(tables, "\n\n")
end

---@param trial neap.Trial
---@param run TrialRun
---@param shown Measure[]
local function format_trial(trial, run, shown)
  local parts = {}
  if shown[1] then
    local legend = ("Row 1 is the present setting. Ranges are 95%% intervals against it, from %s; "
      .. "? marks no clear difference"):format(format.count(trial.rounds, "round"))
    for _, row in ipairs(trial.rows) do
      if row.is_weaker and not legend:find "!" then legend = legend .. ", ! a weaker promise" end
    end
    parts = { format.wrap(title_of(run), WIDTH, "  "), format_tables(trial, run, shown),
      format.wrap(legend .. ".", WIDTH, "") }
  end
  for _, text in ipairs(trial.notes) do table.insert(parts, format.wrap(text, WIDTH, "")) end
  table.insert(parts, format.wrap(trial.verdict, WIDTH, ""))
  return escape.lines(table.concat(parts, "\n"))
end

-- ---- The object ---------------------------------------------------------------------------------

-- Returns the same measurements as a neap.Comparison, which has the formats for files.
---@param trial neap.Trial
---@param run TrialRun
---@param shown Measure[]
local function to_comparison(trial, run, shown)
  local list, is_shown, cells, numbers = {}, keys.set(shown), {}, {}
  for index, measure in ipairs(list_measures(run)) do
    list[index] = { name = measure.name, unit = measure.unit, doc = measure.doc,
      heading = is_shown[measure] and measure.name,
      topic = is_shown[measure] and (index == 1 and "Goal" or measure.topic or "Traffic") }
  end
  for number, row in ipairs(trial.rows) do
    cells[number] = { settings = keys.copy(row.settings), runs = {} }
    cells[number].settings.row = number .. (row.is_weaker and " (weaker promise)" or "")
    for index, round in ipairs(run.rounds) do
      local values = {}
      for _, measure in ipairs(list_measures(run)) do
        values[measure.name] = measures.value(measure, round[number])
      end
      cells[number].runs[index] = { seed = round.number, values = values }
      numbers[index] = round.number
    end
  end
  return Comparison.new { title = title_of(run), axes = { "row", unpack(run.plan.axes) },
    seeds = numbers, measures = list, cells = cells,
    verdict = trial.verdict .. " " .. table.concat(trial.notes, " ") }
end

--- Returns the argument of stack:set that keeps a row.
---@param trial neap.Trial
---@param n any
---@return table values
---@return neap.Channel channel the member that has requested the trial
function Trial.values_of(trial, n)
  local run, values = getmetatable(trial).run, {}
  argument.integer("keep", "the number of the row", n, 1, #trial.rows + 1)
  for _, name in ipairs(run.plan.names) do
    local layer, parameter = name:match "^(.-)%.(.*)$"
    values[layer] = values[layer] or {}
    values[layer][parameter] = trial.rows[n].values[name] or run.shared[name]
  end
  return values, run.channel
end

local function keep(trial, n)
  if not (getmetatable(trial) or {}).run then argument.reject_self "trial:keep" end
  local values, channel = Trial.values_of(trial, n)
  return channel.stack:set(values, { all = true })
end

--- Evaluates a run that has ended.
---@param run TrialRun
---@return neap.Trial
function Trial.new(run)
  local trial = { rows = run.rows, goal = run.goal.name, rounds = #run.rounds,
    verdict = "No verdict: fewer than two rounds have measured the goal." }
  local shown, goal_values, is_of_interest = {}, collect(run, run.goal), {}
  for _, row in ipairs(trial.rows) do row.figures = {} end
  for _, measure in ipairs(list_measures(run)) do
    local values = collect(run, measure)
    for number, figure in ipairs(values and statistics.figures(values) or {}) do
      local name = measure.name
      trial.rows[number].figures[name] = figure
      is_of_interest[name] = is_of_interest[name] or name ~= "sent" and figure.value > 0
        or differs(figure, trial.rows[1].figures[name].value)
    end
  end
  if goal_values then
    add_verdict(trial, run, goal_values)
    shown[1] = run.goal
  end
  for _, name in ipairs(SHOWN) do
    if is_of_interest[name] and name ~= trial.goal then table.insert(shown, measures.LIVE[name]) end
  end
  trial.notes = list_notes(run, goal_values)
  local methods = { keep = keep,
    csv = function() return to_comparison(trial, run, shown):csv() end,
    html = function() return to_comparison(trial, run, shown):html() end }
  setmetatable(trial, { __index = methods, run = run,
    __tostring = function() return format_trial(trial, run, shown) end })
  return trial
end

return Trial
