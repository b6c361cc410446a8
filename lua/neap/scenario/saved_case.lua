-- Saves the shrunk case (see runner.lua) of a failed scenario to a file. If the environment
-- variable NEAP_CASE names such a file, the scenario runs that case instead of its seeds.
--
-- The file is one line in the syntax of a recording (runtime/recorder.lua), so it cannot hold
-- functions. A step that contains one is saved as its index in the scenario's schedule, and is
-- taken from there again when the case runs.

local Coverage = require "neap.scenario.coverage"
local Recorder = require "neap.runtime.recorder"
local core = require "neap.core"
local errors = require "neap.base.errors"
local fs = require "neap.base.fs"
local input = require "neap.base.input"
local keys = require "neap.base.keys"
local quantity = require "neap.base.quantity"
local recording = require "neap.sim.recording"
local runner = require "neap.scenario.runner"
local schedule = require "neap.sim.schedule"

local saved_case = {}

local PATH = input.variable "NEAP_CASE"
--- True while NEAP_CASE is set but no scenario has had the title that the file names. If it is
--- still true when the program ends, `neap run` fails.
saved_case.is_unused = PATH ~= nil

local function is_data(value)
  if type(value) ~= "table" then return type(value) ~= "function" end
  if getmetatable(value) then return quantity.is(value) end
  for _, item in keys.each(value) do -- any order: all must be data
    if not is_data(item) then return false end
  end
  return true
end

--- Writes a case to a file.
---@return boolean? is_saved not true if the write fails, or if a step contains a function and does
---  not come from the scenario's schedule
function saved_case.save(spec, case, path)
  local saved, given = { steps = {} }, runner.new_case(spec, case.seed).steps
  for _, name in ipairs(keys.sorted(case)) do
    if name ~= "steps" and is_data(case[name]) then saved[name] = case[name] end
  end
  -- `faults` lists what the search injected before shrinking, and would distort the summary.
  saved.faults = nil
  for index, step in ipairs(case.steps) do
    saved.steps[index] = is_data(step) and step or { at = step.at, index = step.index }
    if not is_data(step) and is_data(given[step.index]) then return false end
  end
  return fs.write_private_file(path, Recorder.text { spec[1], Recorder.plain(saved) } .. "\n")
end

--- Returns the case that NEAP_CASE selects: nil without one, and false if it belongs to another
--- scenario. Raises an error if the file is unreadable or malformed.
function saved_case.read(title)
  if not PATH then return nil end
  local text, problem = fs.read_text(PATH)
  if not text then errors.raise("NEAP_CASE: %s", problem) end
  local ok, entry = pcall(recording.parse_entry, text, PATH)
  local case = ok and type(entry[2]) == "table" and entry[2] or {}
  if not (tonumber(case.seed) and case.steps and case.members and case.net) then
    errors.raise("NEAP_CASE: %s is not the saved case of a scenario", PATH)
  end
  if entry[1] == title then saved_case.is_unused = false end
  return entry[1] == title and case
end

--- Runs the result of saved_case.read with the scenario's present code.
---@return table|nil failure
---@return table? summary if it passes
function saved_case.run(spec, case)
  local given = runner.new_case(spec, case.seed).steps
  for index, step in ipairs(case.steps) do
    if not step[1] then
      if is_data(given[step.index]) then
        errors.raise("NEAP_CASE: step %s of the schedule has changed", tostring(step.index))
      end
      case.steps[index] = keys.copy(given[step.index])
      case.steps[index].at = step.at
    end
    -- After a change to the code, a step may be refused. The summary names each such step only if
    -- it is not marked as generated. In a shrunk case, a refusal does not fail the run
    -- (activity.lua).
    if case.is_reduction then case.steps[index].is_generated = false end
  end
  schedule.read(case.steps)
  local start = core.monotonic_clock()
  spec.coverage = Coverage.new(spec)
  local failure = runner.try_case(spec, case)
  if failure then return failure end
  spec.coverage:add(spec.coverage:tally())
  return nil, spec.coverage:summary((core.monotonic_clock() - start) / 1e9, "NEAP_CASE")
end

return saved_case
