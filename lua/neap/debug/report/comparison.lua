-- Formats the result of scenario.compare as a text table, as CSV and as an HTML page.
--
-- This module is the metatable of a neap.Comparison, which scenario/compare.lua describes. A trial
-- of stack:tune uses the same files. Its rounds take the place of seeds, and it brings its own
-- `trial` and `figures` (tune/result.lua).

local assets = require "neap.debug.report.assets"
local errors = require "neap.base.errors"
local escape = require "neap.base.escape"
local fs = require "neap.base.fs"
local keys = require "neap.base.keys"
local format_value = require("neap.runtime.measures").format
local suggest = require "neap.base.suggest"
local to_text = require "neap.base.to_text"

local Comparison = {}
Comparison.__index = Comparison

local MAX_LISTED_FAILURES = 10 -- In the text; the CSV and the page have all of them.
local LEGEND = "\np50, p99: latency; xmits, control: messages; peak, mean: retained memory"

local function summarize(cell, measures)
  cell.failed, cell.undelivered, cell.failed_sends = 0, 0, 0
  for _, run in ipairs(cell.runs) do
    cell.failed = cell.failed + (run.failure and 1 or 0)
    cell.undelivered = cell.undelivered + (run.values.undelivered or 0)
    cell.failed_sends = cell.failed_sends + (run.values.failed_sends or 0)
  end
  cell.median, cell.min, cell.max = {}, {}, {}
  for _, measure in ipairs(measures) do
    local name, list = measure.name, {}
    for _, run in ipairs(cell.runs) do
      if not run.failure then list[#list + 1] = run.values[name] end
    end
    table.sort(list)
    cell.min[name], cell.max[name] = list[1], list[#list]
    cell.median[name] = list[1]
      and (list[math.ceil(#list / 2)] + list[math.floor(#list / 2) + 1]) / 2
  end
end

--- Turns measurements into a neap.Comparison, by adding the statistics of each cell's `runs`.
---@param result table `title`, `axes`, `seeds`, `measures` and `cells`
---@return neap.Comparison result
function Comparison.new(result)
  for _, cell in ipairs(result.cells) do summarize(cell, result.measures) end
  for _, measure in ipairs(result.measures) do
    local is_shown = not measure.is_optional
    for _, cell in ipairs(result.cells) do is_shown = is_shown or cell.median[measure.name] end
    if not is_shown then measure.heading, measure.topic = nil, nil end
  end
  return setmetatable(result, Comparison)
end

-- Returns what went wrong in a cell, or "" if nothing did.
local function problems_of(cell)
  local list = {}
  if cell.failed > 0 then list[1] = ("%d of %d runs failed"):format(cell.failed, #cell.runs) end
  if cell.undelivered > 0 then table.insert(list, ("%d undelivered"):format(cell.undelivered)) end
  if cell.failed_sends > 0 then
    table.insert(list, ("%d sends failed"):format(cell.failed_sends))
  end
  return table.concat(list, ", ")
end

local function labels_of(result, cell)
  local labels = {}
  for index, axis in ipairs(result.axes) do labels[index] = to_text(cell.settings[axis]) end
  return labels
end

-- ---- Text ---------------------------------------------------------------------------------------

local function select_measures(result, names)
  local by_name, list = {}, {}
  for _, measure in ipairs(result.measures) do
    by_name[measure.name] = measure
    if not names and measure.heading then table.insert(list, measure) end
  end
  if names ~= nil and type(names) ~= "table" then
    errors.raise("text: expected a list of measure names, got %s", type(names))
  end
  for index, name in ipairs(names or {}) do
    list[index] = by_name[name] or errors.raise("text: unknown measure '%s'%s", tostring(name),
      suggest.choices(name, keys.sorted(by_name)))
  end
  return list
end

local function width_of(text) return #text:gsub("[\128-\191]", "") end

-- Aligns rows in columns. The columns from `first` to `last` are aligned to the right.
local function align(rows, first, last)
  local widths, lines = {}, {}
  for _, row in ipairs(rows) do
    for c, text in ipairs(row) do widths[c] = math.max(widths[c] or 0, width_of(text)) end
  end
  for index, row in ipairs(rows) do
    local cells = {}
    for c, text in ipairs(row) do
      local padding = (" "):rep(widths[c] - width_of(text))
      cells[c] = c >= first and c <= last and padding .. text or text .. padding
    end
    lines[index] = table.concat(cells, "  "):gsub(" +$", "")
  end
  return table.concat(lines, "\n")
end

local function failure_lines(result)
  local lines, count = {}, 0
  for _, cell in ipairs(result.cells) do
    for _, run in ipairs(cell.runs) do
      count = count + (run.failure and 1 or 0)
      if run.failure and count <= MAX_LISTED_FAILURES then
        lines[count] = ("\nfailed: %s, seed %d: %s"):format(cell.label, run.seed, run.failure)
      end
    end
  end
  return table.concat(lines) .. (count > #lines and ("\nand %d more"):format(count - #lines) or "")
end

-- Returns the texts of a cell's median and of its range, which is "" if all runs agree.
local function format_median(cell, measure)
  local function text(statistic) return format_value(statistic[measure.name], measure.unit) end
  local min, max = text(cell.min), text(cell.max)
  return text(cell.median), min ~= max and ("%s..%s"):format(min, max) or ""
end

--- Formats a table with one row per cell, followed by the failed runs.
---@param names? string[] the measures to show, each with its range over the seeds
---@return string
function Comparison:text(names)
  local measures, headings = select_measures(self, names), keys.copy(self.axes)
  local rows = { headings }
  for _, measure in ipairs(measures) do
    table.insert(headings, names and measure.name or measure.heading)
  end
  for _, cell in ipairs(self.cells) do
    local row = labels_of(self, cell)
    for _, measure in ipairs(measures) do
      local text, range = format_median(cell, measure)
      table.insert(row, names and range ~= "" and ("%s (%s)"):format(text, range) or text)
    end
    table.insert(row, problems_of(cell))
    table.insert(rows, row)
  end
  local legend = LEGEND .. (keys.set(headings).wait and "; wait: synchronous sends" or "")
  return ("%s (median of %d seed%s)\n%s%s%s"):format(self.title, #self.seeds,
    self.seeds[2] and "s" or "", align(rows, #self.axes + 1, #headings), names and "" or legend,
    failure_lines(self))
end

function Comparison:__tostring() return self:text() end

-- ---- CSV ----------------------------------------------------------------------------------------

-- A spreadsheet evaluates a cell that begins with = + - or @, even in quotes or after spaces, so
-- such text gets an apostrophe before it. Some split cells at semicolons, so those need quotes too.
local function csv_cell(text)
  if text:find "^%-%d[%d.e+-]*$" and tonumber(text) then return text end
  text = escape.line(text)
  if text:find "^ *[=+@-]" then text = "'" .. text end
  return text:find '[,;"]' and '"' .. text:gsub('"', '""') .. '"' or text
end

local function csv_line(fields)
  for index, text in ipairs(fields) do fields[index] = csv_cell(text) end
  return table.concat(fields, ",") .. "\n"
end

--- Formats one row per run, quoted as in RFC 4180. Times are in nanoseconds and sizes in bytes. An
--- infinite value is "inf", and a missing one is empty. Control characters are escaped, and text
--- that a spreadsheet would take for a formula begins with an apostrophe.
---@return string
function Comparison:csv()
  local headings = keys.copy(self.axes)
  table.insert(headings, self.trial and "round" or "seed")
  for _, measure in ipairs(self.measures) do table.insert(headings, measure.name) end
  table.insert(headings, "failure")
  local lines = { csv_line(headings) }
  for _, cell in ipairs(self.cells) do
    for _, run in ipairs(cell.runs) do
      local row = labels_of(self, cell)
      table.insert(row, ("%d"):format(run.seed))
      for _, measure in ipairs(self.measures) do
        table.insert(row, to_text(run.values[measure.name] or ""))
      end
      table.insert(row, run.failure or "")
      table.insert(lines, csv_line(row))
    end
  end
  return table.concat(lines)
end

-- ---- HTML ---------------------------------------------------------------------------------------

-- JSON has no infinity, so it is written as a string that JavaScript's Number() accepts.
local function encode_values(values)
  local encoded = {}
  for name, value in keys.each(values) do -- any order
    encoded[name] = value == math.huge and "Infinity" or value
  end
  return encoded
end

-- Returns a cell's figure with the words of the terminal: `text` and `range`. A trial's figure also
-- has `value`, `low`, `high` and `is_clear`.
local function describe_figure(cell, measure)
  if cell.figures then return encode_values(cell.figures[measure.name] or {}) end
  local text, range = format_median(cell, measure)
  return { text = text, range = range }
end

--- Renders a self-contained page with the table and a plot of each measure.
---@return string html
function Comparison:html()
  local cells = {}
  for index, cell in ipairs(self.cells) do
    local runs = {}
    for i, run in ipairs(cell.runs) do
      runs[i] = { seed = run.seed, failure = run.failure, values = encode_values(run.values) }
    end
    cells[index] = { labels = labels_of(self, cell), problems = problems_of(cell), runs = runs,
      median = encode_values(cell.median), figures = {}, is_best = cell.is_best,
      is_present = cell.is_present }
    for _, measure in ipairs(self.measures) do
      cells[index].figures[measure.name] = describe_figure(cell, measure)
    end
  end
  return assets.page("comparison.html", { "format.js", "scale.js", "comparison.js" }, self.title,
    { title = self.title, axes = self.axes, seeds = self.seeds, measures = self.measures,
      cells = cells, trial = self.trial })
end

-- ---- Files --------------------------------------------------------------------------------------

local FORMATS = { "csv", "html" }

--- Raises a usage error unless the options `csv` and `html` name files that can be created.
---@param operation string
---@param options table
function Comparison.check_paths(operation, options)
  for _, name in ipairs(FORMATS) do
    local path = options[name]
    local directory = path and (path:match "^(.*/)" or ".")
    if path and (not path:find "^%Z+$" or fs.type(path) == "directory"
      or fs.type(directory) ~= "directory") then
      errors.raise("%s: option '%s' must name a file in an existing directory, got '%s'", operation,
        name, path)
    end
  end
  if options.csv and options.csv == options.html then
    errors.raise("%s: the options 'csv' and 'html' name the same file", operation)
  end
end

--- Writes those files, and reports a failure on standard error.
---@param operation string
---@param result neap.Comparison|neap.Trial
---@param options table
---@param write? fun(path: string, contents: string) default: fs.write_file
---@return string|nil problem
function Comparison.write_files(operation, result, options, write)
  local problem
  for _, name in ipairs(FORMATS) do
    if options[name] then
      local _, failure = (write or fs.write_file)(options[name], result[name](result))
      problem = failure or problem
    end
  end
  if problem then io.stderr:write(operation, ": cannot write ", problem, "\n") end
  return problem
end

return Comparison
