-- Describes the failure of a scenario. Runs its case once more, to write a recording, a report
-- and a text. The rows that the text's timeline leaves out are in the report.

local Recorder = require "neap.runtime.recorder"
local attribute = require "neap.runtime.attribute"
local core = require "neap.core"
local errors = require "neap.base.errors"
local explain = require "neap.scenario.explain"
local format = require "neap.base.format"
local fs = require "neap.base.fs"
local introspect = require "neap.runtime.introspect"
local keys = require "neap.base.keys"
local quantity = require "neap.base.quantity"
local runner = require "neap.scenario.runner"
local saved_case = require "neap.scenario.saved_case"
local stacks = require "neap.stack"
local watchdog = require "neap.scenario.watchdog"

local diagnosis = {}

diagnosis.NONDETERMINISM_HINT = "does the scenario keep state between runs, or use the real clock?"

local LOG_PACKETS = 20000
local RENDER_SECONDS = 120 -- Of CPU time. A guess, far above that for LOG_PACKETS.
local MAX_LINES, MAX_LINE_BYTES = 100, 390 -- For huge values, tracebacks and groups.

local function rerun_command(variable, value)
  -- Suggest `neap run` if it started this script, because plain busted might not find Neap.
  local launcher = arg and arg.launcher or package.loaded.busted and "busted" or "neap run"
  local words = { variable .. "=" .. format.shell_word(value), launcher }
  if launcher ~= "busted" and arg and arg[0] then
    for index = 0, #arg do table.insert(words, format.shell_word(tostring(arg[index]))) end
  else
    local _, file = errors.where()
    table.insert(words, format.shell_word(tostring(file)))
  end
  return table.concat(words, " ")
end

local function reproduce_line(seed)
  return "\nto reproduce: " .. rerun_command("NEAP_SEED", ("%d"):format(seed))
end

-- Returns the diagnosis from neap.why if the group is stuck at the end of the simulation, or nil.
local function explain_stall(run)
  for _, name in ipairs(run.names) do
    local member = run.channels[name]
    if not introspect.is_closed(member) then
      local ok, answer = pcall(require "neap.debug.why", nil, member)
      return ok and answer.stuck and "why: " .. tostring(answer) or nil
    end
  end
end

-- Joins sections { heading, body }, of which both are optional. A body has at most MAX_LINES lines,
-- unless its section has `is_whole`.
local function join(sections)
  local lines = {}
  for _, section in ipairs(sections) do
    local count, max = 0, section.is_whole and math.huge or MAX_LINES
    if section[1] then table.insert(lines, format.printable(section[1], MAX_LINE_BYTES)) end
    for line in (section[2] or ""):gsub("\t", "  "):gmatch "[^\n]+" do
      count = count + 1
      if count <= max then table.insert(lines, format.printable(line, MAX_LINE_BYTES)) end
    end
    if count > max then table.insert(lines, ("  (%d more lines)"):format(count - max)) end
  end
  return table.concat(lines, "\n")
end

-- Returns a copy of the parameter overrides of a case, in which secrets are masked.
local function shown_overrides(spec, case)
  local with = Recorder.plain(runner.overrides(spec, case.members, case.varied))
  for _, layer in ipairs(stacks.describe(spec.stack).layers) do
    for _, name in ipairs(keys.sorted(with[layer.name] or {})) do
      if attribute.find(layer.class, name).secret then with[layer.name][name] = attribute.MASK end
    end
  end
  return with
end

-- Returns the options of a scenario that runs only this case, as Lua source. The steps count as
-- generated, because some may be refused, especially once the fault has been fixed.
local function case_source(spec, case, steps)
  local with = next(case.varied or {}) and shown_overrides(spec, case)
  return ("seeds = { %d }, members = %s, net = %s, within = %q,\n"
    .. "%sschedule = function() return {\n%s\n} end,"):format(
    case.seed, Recorder.text(case.members), Recorder.text(Recorder.plain(case.net)),
    tostring(quantity.time(case.within)),
    (with and ("with = %s,\n"):format(Recorder.text(with)) or "")
    .. (case.manual and ("manual = %q,\n"):format(case.manual) or ""), steps or "")
end

--- Returns one line with the title of the scenario, the seed if there is one, and the cause.
function diagnosis.headline(spec, failure)
  local seed = failure.seed and (" seed %d:"):format(failure.seed) or ""
  return ("%s:%s %s"):format(spec[1], seed, explain.headline(failure))
end

--- Sets `diagnosis` and `text` of a failure that has no run to repeat, and returns the failure.
function diagnosis.add_brief(spec, failure)
  failure.diagnosis = join { { diagnosis.headline(spec, failure), failure.detail },
    { failure.note } }
  failure.text = failure.diagnosis
    .. (failure.seed and reproduce_line(failure.seed) or "")
  return failure
end

--- Sets the fields `recording`, `report`, `diagnosis` and `text` of a failure.
---@param spec table result of runner.prepare
---@param failure table with the result of shrink.case as `case`
---@param reason? string why the case was not shrunk
function diagnosis.add(spec, failure, reason)
  local case, base = failure.case, fs.temp_file()
  failure.recording = base .. ".run"
  local repeated, run = runner.run_case(spec, case, { record = failure.recording, report = true,
    log = LOG_PACKETS, is_stepwise = true })
  os.remove(base)
  if core.guard_interrupted() then return run.sim:close() end
  watchdog.watch(run.sim, RENDER_SECONDS)
  local shown, recorder = repeated or failure, run.sim.world.recorder
  local stall, steps = shown.is_liveness and explain_stall(run), explain.schedule(run)
  local story = explain.run(run, shown, stall, case_source(spec, case, steps))
  local cause = { ("%s: seed %d, at %s: %s"):format(spec[1], case.seed,
    quantity.short(quantity.time(shown.at)), explain.headline(shown)), explain.detail(shown) }
  if repeated then recorder.failure, recorder.failed_at = join { cause }, shown.at end
  local path = type(spec.report) == "string" and spec.report or base .. ".html"
  failure.report = spec.report ~= false and run.sim:report(path, { title = spec[1] }) and path
    or nil
  run.sim:close()
  local warning = not (repeated and repeated.signature == failure.signature)
    and "warning: the failure did not repeat, so what follows shows another run; "
    .. diagnosis.NONDETERMINISM_HINT
  local shrinking = reason and "not shrunk, because " .. reason
    or ("shrunk to %d of %d steps, in %d runs"):format(#case.steps, case.original_steps, case.tries)
  if case.origin then shrinking = "manual steps, " .. case.origin end
  local text = join {
    cause, { failure.note }, { run.note }, { warning, stall },
    { ("members %s; %s:"):format(format.names(case.members), shrinking), steps,
      is_whole = true },
    { next(case.net) and "  net = " .. Recorder.text(Recorder.plain(case.net)) },
    { next(case.varied or {}) and "  parameters: " .. Recorder.text(case.varied) },
    { "timeline in ms (* is a fault or other event):", story.timeline, is_whole = true },
    { story.omitted },
    { story.states and "last state of each member:", story.states }, { story.unknown },
  }
  failure.diagnosis = ("%s%s\nto replay: %s --repl"):format(text,
    failure.report and "\nreport: " .. path or "",
    recorder:replay_command(failure.recording))
  if saved_case.save(spec, case, base .. ".case") then
    failure.diagnosis = ("%s\nafter an edit: %s"):format(failure.diagnosis,
      rerun_command("NEAP_CASE", base .. ".case"))
  end
  failure.text = failure.diagnosis .. reproduce_line(case.seed)
end

return diagnosis
