-- Runs a scenario for every cell of a grid and every seed, and summarizes the measurements.
--
-- base/grid.lua produces the cells, meter.lua measures one run, and report/comparison.lua formats
-- the result. Everything is validated before the first run. Only a few numbers of each run remain.

--- The definition of a comparison. Its first element is a title, which is required. It also takes
--- the options of neap.ScenarioOptions, except for `shrink`, `report`, `check_delivery`, `search`
--- and `watch`.
---
--- An axis of the grid is a name and a list of values, as in `{ "net.loss", { 0, 0.1 } }`. The name
--- is a setting: "LAYER.PARAMETER", "net.SETTING", "workload.OPTION", "stack" or "members". An axis
--- may have any name if each value is a label with settings: `{ "reliable", stack = "lan" }`.
---@class neap.CompareOptions
---@field grid { [1]: string, [2]: any[] }[] the axes; every combination of their values is a cell,
---  up to 1000
---@field workload? neap.Workload messages to send; required unless there is a `schedule`
---@field schedule? neap.Step[]|(fun(random: neap.Random, settings: table<string, any>):
---  neap.Step[]) As for a scenario. A function also receives the cell's settings, by axis name.
---@field members? integer|string[] a number n stands for the names m1 to mn
---@field seeds? integer|integer[] number of seeds, or a list of them, for every cell (default 5)
---@field drain? neap.DurationLike How long to wait for missing deliveries after the schedule,
---  before the network heals (default "10s"). The wait also covers the schedule's synchronous sends
---  and the replies of message handlers. Only what was sent during the schedule can count as
---  undelivered. What a program sends later counts only as traffic.
---@field checkers? boolean as for a scenario, but off by default, because some checkers add headers
---@field measures? table<string, string|(fun(members: neap.Members, sim: neap.Sim): any)> Your own
---  measures, by name. Each is a counter such as "nakack.acks_sent", which is summed over the
---  members and the measured period, or a function that is called at the end of that period and
---  returns a number, duration, size or nil.
---@field csv? string path of a CSV file to write
---@field html? string path of an HTML page to write
---@field progress? boolean|fun(done: integer, total: integer) False hides the progress bar on
---  standard error. A function replaces it, and is called before the first run and after each run.

--- The result of scenario.compare: plain data, with three methods that format it.
--- Times are in nanoseconds and sizes in bytes.
---@class neap.Comparison
---@field title string
---@field axes string[] the names of the axes
---@field seeds integer[]
---@field measures { name: string, unit?: string, doc: string }[] The built-in ones are
---  latency_p50, latency_p90, latency_p99, latency_max, packets, bytes, retransmissions, control,
---  overhead, retained_peak, retained_mean, sent, delivered, undelivered, failed_sends, duration,
---  and the means latency, rsvp_latency (the wait of a synchronous send) and repair_time.
---@field cells neap.ComparisonCell[] with the last axis varying fastest
---@field text fun(self: neap.Comparison, measures?: string[]): string Returns a table of medians,
---  as `tostring` does. A list such as `{ "latency_max" }` selects the measures and adds their
---  range over the seeds.
---@field csv fun(self: neap.Comparison): string returns CSV with one row per run
---@field html fun(self: neap.Comparison): string returns a self-contained page with plots

--- The results for one combination of settings. `median`, `min` and `max` cover the runs that did
--- not fail, and lack a measure for which no such run has a value.
---@class neap.ComparisonCell
---@field settings table<string, any> the cell's value on each axis, by axis name
---@field label string the settings as text
---@field runs { seed: integer, values: table<string, number>, failure?: string }[] For each seed,
---  the values by measure name, and a description if the run failed.
---@field median table<string, number> by measure name
---@field min table<string, number>
---@field max table<string, number>
---@field failed integer number of runs that failed
---@field undelivered integer deliveries that were missing, in all runs together
---@field failed_sends integer sends that returned an error, in all runs together

local Comparison = require "neap.debug.report.comparison"
local Meter = require "neap.scenario.meter"
local Options = require "neap.base.options"
local Random = require "neap.sim.random"
local Sim = require "neap.sim"
local argument = require "neap.base.argument"
local errors = require "neap.base.errors"
local grid = require "neap.base.grid"
local keys = require "neap.base.keys"
local measure_list = require "neap.runtime.measures"
local new_progress = require "neap.runtime.progress"
local quantity = require "neap.base.quantity"
local reference = require "neap.stack.reference"
local runner = require "neap.scenario.runner"
local schedule = require "neap.sim.schedule"
local stacks = require "neap.stack"
local suggest = require "neap.base.suggest"
local traffic = require "neap.scenario.traffic"
local watchdog = require "neap.scenario.watchdog"

local OWN_OPTIONS = { grid = "table", workload = "table", drain = "any", measures = "table",
  csv = "string", html = "string", progress = "boolean|function" }
local DEFAULT_SEEDS, DEFAULT_DRAIN, MAX_SEEDS = 5, "10s", 10000
local MAX_MEMBERS = 1000
local GRID = { name = "compare", max_cells = 1000,
  hint = [[expected "LAYER.PARAMETER", "net.SETTING", "workload.OPTION", "stack" or "members"]] }

-- ---- Validation ---------------------------------------------------------------------------------

local function check_options(options)
  if type(options) ~= "table" or type(options[1]) ~= "string" then
    errors.raise("compare: expected a table that starts with a title string")
  end
  local schema = keys.copy(runner.OPTIONS)
  for name, types in keys.each(OWN_OPTIONS) do schema[name] = types end -- any order
  schema.members = "number|list"
  schema.with = "table"
  for _, name in ipairs { "shrink", "report", "check_delivery", "search", "watch", "model" } do
    schema[name] = nil
  end
  Options.check("compare", options, schema)
  for _, name in ipairs { "drain", "within", "holds_for" } do
    local _, problem = quantity.read(options[name] or 0, "ns")
    if problem then errors.raise("compare: option '%s': %s", name, problem) end
  end
  Comparison.check_paths("compare", options)
end

local function read_seeds(given)
  if type(given) == "table" then argument.list("compare", "option 'seeds'", given) end
  local count = type(given) == "table" and #given or given or DEFAULT_SEEDS
  if type(count) ~= "number" or not argument.is_integer(count, 1, MAX_SEEDS + 1) then
    errors.raise("compare: option 'seeds' must be a count or list of 1 to %d seeds, got %s",
      MAX_SEEDS, count)
  end
  local seeds, seen = keys.copy(runner.seeds_of(given or count)), {}
  for _, seed in ipairs(seeds) do
    if type(seed) ~= "number" or not argument.is_integer(seed, 0, math.huge) or seen[seed] then
      errors.raise("compare: seeds must be distinct non-negative integers, got %s", seed)
    end
    seen[seed] = true
  end
  return seeds
end

-- Only a simulation can validate network settings.
local function check_net(net)
  local sim = Sim.new {}
  local ok, problem = pcall(sim.set, sim, net)
  sim:close()
  if not ok then error(problem, 0) end
end

-- Returns the validated steps of the option `schedule` for one cell and seed.
local function read_schedule(given, random, cell, seed)
  local loop = type(given) == "function"
    and watchdog.run(seed, function() given = given(random, cell.settings) end)
  if loop then errors.raise("schedule: seed %d: %s", seed, loop.summary) end
  return schedule.read(given or {})
end

local function with_field(t, key, value)
  local copy = keys.copy(t or {})
  copy[key] = value
  return copy
end

-- Returns a copy of the options with a cell's changes applied, and with `members` as a list.
local function apply_changes(options, changes)
  local copy = keys.copy(options)
  for _, setting in ipairs(keys.sorted(changes)) do
    local value, prefix, name = changes[setting], setting:match "^(.*)%.(.*)$"
    if not prefix then
      copy[setting] = value
    elseif prefix == "net" or prefix == "workload" then
      copy[prefix] = with_field(copy[prefix], name, value)
    else
      copy.with = with_field(copy.with, prefix, with_field((copy.with or {})[prefix], name, value))
    end
  end
  if copy.members ~= nil and type(copy.members) ~= "table" then
    local count = copy.members
    if not argument.is_integer(count, 1, MAX_MEMBERS + 1) then
      errors.raise("members must be an integer from 1 to %d, got %s", MAX_MEMBERS, count)
    end
    copy.members = {}
    for index = 1, tonumber(count) do copy.members[index] = "m" .. index end
  end
  return copy
end

-- Returns the definition of the scenario for one cell. Raises an error if it is invalid.
local function cell_spec(options, cell, seed)
  local spec = apply_changes(options, cell.changes)
  local given, load = spec.schedule, spec.workload
  if not given and not load then errors.raise "expected a 'workload' or a 'schedule'" end
  for name in keys.each(OWN_OPTIONS) do spec[name] = nil end -- any order
  spec.checkers, spec.members = spec.checkers or false, spec.members or runner.DEFAULT_MEMBERS
  spec = runner.prepare(spec)
  local add_workload = load and traffic.read(load, spec.members)
  function spec.schedule(random)
    local steps = read_schedule(given, random, cell, spec.seed)
    for _, step in ipairs(steps) do step.is_generated = type(given) == "function" end
    if add_workload then add_workload(steps) end
    return steps
  end
  read_schedule(given, Random.new(seed), cell, seed) -- Report an invalid step before any run.
  check_net(spec.net or {})
  return spec
end

local function cell_specs(options, cells, seed)
  local specs = {}
  for index, cell in ipairs(cells) do
    local ok, spec = pcall(cell_spec, options, cell, seed)
    if not ok then
      -- errors.raise adds the caller's position, which the inner error may already have.
      local problem, where = errors.text(spec), errors.where() .. ": "
      if problem:sub(1, #where) == where then problem = problem:sub(#where + 1) end
      errors.raise("compare: for %s: %s", cell.label, problem)
    end
    specs[index] = spec
  end
  return specs
end

-- Returns the declaration of the counter "layer.attribute". At least one cell must have it.
local function find_counter(name, path, specs)
  local known, is_gauge = {}, {}
  for _, spec in ipairs(specs) do
    local descriptions = { spec.stack }
    for _, member in ipairs(keys.sorted(spec.stacks)) do
      table.insert(descriptions, spec.stacks[member])
    end
    for _, description in ipairs(descriptions) do
      for _, layer in ipairs(stacks.describe(description).layers) do
        for _, attr in ipairs(reference.attributes(layer.class.class)) do
          if attr.kind == "counter" then known[layer.name .. "." .. attr.name] = attr end
          if attr.kind == "gauge" then is_gauge[layer.name .. "." .. attr.name] = true end
        end
      end
    end
    if known[path] then return known[path] end
  end
  if is_gauge[path] then
    errors.raise("compare: measure '%s': '%s' is a gauge, not a counter; read it in a function, "
      .. "such as function(members) return members.ann.%s end", name, path, path)
  end
  errors.raise("compare: measure '%s': no stack has the counter '%s'%s", name, path,
    suggest.nearest(path, keys.sorted(known)))
end

-- Returns the descriptions of the built-in measures, followed by those of the user's. An axis or
-- one of those replaces a built-in measure of its name, unless the summary of a cell needs that.
local function list_measures(given, axes, specs)
  local measures, taken = {}, keys.set { "seed", "failure", unpack(axes) }
  local function add(measure)
    if taken[measure.name] then
      errors.raise("compare: the name '%s' is already used by an axis or measure", measure.name)
    end
    taken[measure.name] = true
    table.insert(measures, measure)
  end
  for _, measure in ipairs(measure_list.of_runs()) do
    local is_needed = measure.name == "undelivered" or measure.name == "failed_sends"
    if is_needed or not (given[measure.name] or taken[measure.name]) then add(measure) end
  end
  for _, name in ipairs(keys.sorted(given)) do
    local source = given[name]
    if type(name) ~= "string" or type(source) ~= "string" and type(source) ~= "function" then
      errors.raise("compare: option 'measures' must map names to functions or counters, got "
        .. "[%s] = %s", tostring(name), type(source))
    end
    local attr = type(source) == "string" and find_counter(name, source, specs) or {}
    add { name = name, heading = name, topic = "Custom", doc = attr.doc or "",
      unit = (attr.unit == "ns" or attr.unit == "bytes") and attr.unit or "" }
  end
  return measures
end

-- ---- Running ------------------------------------------------------------------------------------

-- Calls the user's function for a measure. Returns a number or nil, and the unit if known.
local function evaluate(measure, f, members, sim)
  local value = f(members, sim)
  if quantity.is(value) then return tonumber(value.number), quantity.unit(value) end
  if value ~= nil and (type(value) ~= "number" or value ~= value) then
    errors.raise("measure '%s' must return a number, duration, size or nil, got %s", measure.name,
      tostring(value))
  end
  return value
end

-- Runs one cell with one seed. Returns { seed, values, failure }.
local function measure_run(spec, seed, measures, sources, drain)
  local counters, values = {}, {}
  for _, measure in ipairs(measures) do
    local source = sources[measure.name]
    if type(source) == "string" then table.insert(counters, source) end
  end
  local meter = Meter.new(counters)
  -- The schedule is the measured period. Its faults continue while the last messages are delivered.
  local function run_schedule(run, goal)
    meter:start_period(run.sim, goal)
    local failure = runner.advance(run, goal)
      or runner.advance(run, goal + drain, function() return meter:is_drained() end)
      or meter:is_sending() and runner.advance(run, run.sim:now())
    if failure then return failure end
    meter:end_period()
    for _, measure in ipairs(measures) do
      if type(sources[measure.name]) == "function" then
        local value, unit = evaluate(measure, sources[measure.name], run.channels, run.sim)
        values[measure.name], measure.unit = value, unit or measure.unit
      end
    end
  end
  spec.seed = seed
  local case = runner.new_case(spec, seed)
  local failure = watchdog.run(seed, function()
    return runner.try_case(spec, case, { observer = meter, run_schedule = run_schedule })
  end)
  local totals = meter.start and meter:all_totals()
  for _, measure in ipairs(totals and measures or {}) do
    local source = sources[measure.name]
    if type(source) ~= "function" then
      values[measure.name] = source and totals[source] or measure_list.value(measure, totals) or nil
    end
  end
  return { seed = seed, values = values, failure = failure and failure.summary }
end

--- Implements scenario.compare, which documents the options and results.
return function(options)
  check_options(options)
  local seeds = read_seeds(options.seeds)
  local drain = quantity.ns(options.drain or DEFAULT_DRAIN)
  local cells, axes = grid.cells(GRID, options.grid)
  local specs, sources = cell_specs(options, cells, seeds[1]), options.measures or {}
  local measures = list_measures(sources, axes, specs)
  local progress = type(options.progress) == "function" and options.progress
    or options.progress ~= false and new_progress "compare" or function() end

  local total = #seeds * #cells
  for _, cell in ipairs(cells) do cell.runs, cell.changes = {}, nil end
  progress(0, total)
  -- Cells differ in cost and seeds do not, so this order gives the best estimate of the time left.
  for round, seed in ipairs(seeds) do
    for index, cell in ipairs(cells) do
      cell.runs[round] = measure_run(specs[index], seed, measures, sources, drain)
      progress((round - 1) * #cells + index, total)
    end
  end

  local result = Comparison.new { title = options[1], axes = axes, seeds = seeds,
    measures = measures, cells = cells }
  local problem = Comparison.write_files("compare", result, options)
  if problem then return result, problem end
  return result
end
