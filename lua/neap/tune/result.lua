-- The result of stack:tune: the figures of each row, the notes, and their text and files.

local Comparison = require "neap.debug.report.comparison"
local argument = require "neap.base.argument"
local escape = require "neap.base.escape"
local format = require "neap.base.format"
local keys = require "neap.base.keys"
local measures = require "neap.runtime.measures"
local to_text = require "neap.base.to_text"
local verdict = require "neap.tune.verdict"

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
---@field best? integer[] The number of the best row, followed by those that tie with it. If row 1
---  is among them, it comes first. nil if fewer than two rounds have measured the goal.
---@field resolution? number The difference in the goal that the trial would have found four times
---  in five: a fraction, or an amount in the goal's unit if a value was 0. It is infinite if the
---  trial is too small to find any.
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

-- The measures that the table and the page show beside the goal, unless they are always 0. The
-- rates are there to reveal that a row changes the load, so they are shown only then. Any other
-- measure is shown if the verdict names it.
local SHOWN = { "packets", "latency", "rsvp_latency", "call_latency", "failed_sends",
  "failed_calls", "retransmissions", "cpu", "sent", "calls" }
local WIDTH = 80

-- ---- Measures and notes -------------------------------------------------------------------------

-- Lists the measures that a run has, with the goal first.
---@param run TrialRun
---@return Measure[]
local function list_measures(run)
  local list, sums = { run.goal }, {}
  for index, round in ipairs(run.rounds) do sums[index] = measures.sum(round) end
  local totals = measures.sum(sums)
  for _, name in ipairs(keys.sorted(measures.LIVE)) do
    local measure = measures.LIVE[name]
    local is_unknown = name == "retained" or name == "latency" and not run.shares_clock
    if measure ~= run.goal and not is_unknown and measures.applies(measure, totals) then
      table.insert(list, measure)
    end
  end
  return list
end

-- Lists the columns of the table.
---@param run TrialRun
---@param list Measure[]
---@param analyses table<Measure, TrialAnalysis>
---@param is_named table<Measure, boolean>
---@return Measure[]
local function list_shown(run, list, analyses, is_named)
  local shown, is_listed = { analyses[run.goal] and run.goal }, { [run.goal.name] = true }
  local function add(measure)
    if not is_listed[measure.name] then table.insert(shown, measure) end
    is_listed[measure.name] = true
  end
  for _, name in ipairs(SHOWN) do
    local measure = measures.LIVE[name]
    for _, figure in ipairs(analyses[measure] and analyses[measure].figures or {}) do
      if figure.is_clear or figure.value > 0 and not measure.maximize then add(measure) end
    end
  end
  for _, measure in ipairs(list) do
    if is_named[measure] then add(measure) end
  end
  return shown
end

-- Says why rounds that count have not measured the goal.
---@param run TrialRun
---@param count integer their number
local function describe_missing_goal(run, count)
  local fewest = math.huge
  for _, round in ipairs(run.rounds) do
    for _, totals in ipairs(round) do fewest = math.min(fewest, totals.goal_count) end
  end
  local text = ("%s no %s for some row"):format(
    count == 1 and "1 round has" or count .. " rounds have", run.goal.label)
  if not run.goal.min_count then return text .. "." end
  return ("%s: that percentile needs %d waits in a slot, and one had only %d. Raise 'slot', or "
    .. "choose a lower percentile."):format(text, run.goal.min_count, fewest)
end

---@param run TrialRun
local function list_notes(run)
  local notes, missing = {}, 0
  for _, reason in ipairs(keys.sorted(run.skipped)) do
    local rounds = run.skipped[reason]
    table.insert(notes, ("%s %s left out: %s."):format(verdict.format_numbers("Round", rounds),
      rounds[2] and "are" or "is", reason))
  end
  for _, round in ipairs(run.rounds) do
    local is_measured = true
    for _, totals in ipairs(round) do
      is_measured = is_measured and measures.value(run.goal, totals) ~= nil
    end
    if not is_measured then missing = missing + 1 end
  end
  if missing > 0 then table.insert(notes, describe_missing_goal(run, missing)) end
  if run.unconfirmed[1] then
    table.insert(notes, ("No answer from %s at the end. A member restores its settings by itself "
      .. "within 10 s."):format(format.names(run.unconfirmed)))
  end
  if not run.shares_clock then
    table.insert(notes, "Delivery latency is left out: the members do not share a clock.")
  end
  if next(run.is_old) then table.insert(notes, measures.describe_old(keys.sorted(run.is_old))) end
  return notes
end

-- ---- Text ---------------------------------------------------------------------------------------

---@param figure neap.TrialFigure
---@param base number the value of row 1
---@param unit string
local function format_interval(figure, base, unit)
  if not figure.low then return "" end
  local is_useless = figure.high == math.huge or base > 0 and figure.high > 100 * base
  if is_useless and not figure.is_clear then return "?" end
  local text = base > 0 and ("%+.0f..%+.0f%%"):format(100 * (figure.low / base - 1),
    100 * (figure.high / base - 1)):gsub("[+-]0%f[%D]", "0")
    or measures.format(figure.low, unit) .. ".." .. measures.format(figure.high, unit)
  return figure.is_clear and text or text .. "?"
end

-- Returns a row's figure with its `text` and that of its `range`, for the table and the page.
---@param trial neap.Trial
---@param number integer
---@param measure Measure
---@return table
local function format_figure(trial, number, measure)
  local figure = keys.copy(trial.rows[number].figures[measure.name])
  figure.text = measures.format(figure.value, measure.unit)
  figure.range = format_interval(figure, trial.rows[1].figures[measure.name].value, measure.unit)
  return figure
end

-- Returns the headings of the axes, without the layers if that leaves them distinct.
---@param axes string[]
local function shorten(axes)
  local names = {}
  for index, axis in ipairs(axes) do names[index] = axis:match "[^.]*$" end
  return #keys.sorted(keys.set(names)) == #axes and names or axes
end

---@param run TrialRun
local function title_of(run) return "Trial of " .. table.concat(run.plan.names, ", ") end

---@param trial neap.Trial
---@param run TrialRun
---@param shown Measure[]
local function format_table(trial, run, shown)
  local lines = { { "row", unpack(shorten(run.plan.axes)) } }
  for number, row in ipairs(trial.rows) do
    local line = { number .. (row.is_weaker and "!" or "") }
    for _, axis in ipairs(run.plan.axes) do table.insert(line, to_text(row.settings[axis])) end
    lines[number + 1] = line
  end
  for _, measure in ipairs(shown) do
    local figures, width = {}, 0
    for number in ipairs(trial.rows) do
      figures[number] = format_figure(trial, number, measure)
      width = math.max(width, #figures[number].text)
    end
    table.insert(lines[1], measure.name)
    for number, figure in ipairs(figures) do
      local padding = (" "):rep(width - #figure.text)
      table.insert(lines[number + 1], padding .. figure.text .. " " .. figure.range)
    end
  end
  return format.columns(lines)
end

---@param trial neap.Trial
local function format_legend(trial)
  local legend = ("Row 1 is the present setting. Ranges are against it, from %s, and hold together "
    .. "with 95%% confidence; ? marks no clear difference")
    :format(format.count(trial.rounds, "round"))
  for _, row in ipairs(trial.rows) do
    if row.is_weaker then return legend .. ", ! a weaker promise." end
  end
  return legend .. "."
end

---@param trial neap.Trial
---@param run TrialRun
---@param shown Measure[]
local function format_trial(trial, run, shown)
  local parts = {}
  if shown[1] then
    parts = { format.wrap(title_of(run), WIDTH, "  "), format_table(trial, run, shown),
      format.wrap(format_legend(trial), WIDTH, "") }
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
  local measured = {}
  for _, measure in ipairs(list_measures(run)) do
    if measure == run.goal or measure.name ~= run.goal.name then table.insert(measured, measure) end
  end
  for index, measure in ipairs(measured) do
    list[index] = { name = measure.name, unit = measure.unit, doc = measure.doc,
      heading = is_shown[measure] and measure.name,
      topic = is_shown[measure] and (index == 1 and "Goal" or measure.topic or "Traffic") }
  end
  local is_best = keys.set(trial.best and #trial.best < #trial.rows and trial.best or {})
  for number, row in ipairs(trial.rows) do
    local cell = { settings = keys.copy(row.settings), runs = {}, figures = {},
      is_present = number == 1, is_best = is_best[number] ~= nil }
    cell.settings.row = number .. (row.is_weaker and " (weaker promise)" or "")
    for _, measure in ipairs(shown) do
      cell.figures[measure.name] = format_figure(trial, number, measure)
    end
    for index, round in ipairs(run.rounds) do
      local values = {}
      for _, measure in ipairs(measured) do
        values[measure.name] = measures.value(measure, round[number])
      end
      cell.runs[index] = { seed = round.number, values = values }
      numbers[index] = round.number
    end
    cells[number] = cell
  end
  local lines = {}
  for line in trial.verdict:gmatch "[^\n]+" do table.insert(lines, line) end
  return Comparison.new { title = title_of(run), axes = { "row", unpack(run.plan.axes) },
    seeds = numbers, measures = list, cells = cells,
    trial = { columns = keys.pluck(shown, "name"), legend = format_legend(trial),
      notes = trial.notes, verdict = lines } }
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
  local list, is_named = list_measures(run), {}
  local analyses = verdict.analyse(run, list)
  for number, row in ipairs(trial.rows) do
    row.figures = {}
    for index = #list, 1, -1 do -- The goal comes last, since it may hide a measure of that name.
      local analysis = analyses[list[index]]
      row.figures[list[index].name] = analysis and analysis.figures[number]
    end
  end
  if analyses[run.goal] then
    local decided = verdict.decide(run, list, analyses)
    trial.best, trial.resolution, is_named = decided.best, decided.resolution, decided.is_named
    trial.verdict = table.concat(decided.lines, "\n")
  end
  trial.notes = list_notes(run)
  local shown = list_shown(run, list, analyses, is_named)
  local methods = { keep = keep,
    csv = function() return to_comparison(trial, run, shown):csv() end,
    html = function() return to_comparison(trial, run, shown):html() end }
  setmetatable(trial, { __index = methods, run = run,
    __tostring = function() return format_trial(trial, run, shown) end })
  return trial
end

return Trial
