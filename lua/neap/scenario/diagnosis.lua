-- Describes the failure of a scenario. Runs its case once more, to write a recording, a report
-- and a text that fits a screen, apart from its steps. Whatever it leaves out is in the report.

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
local ROWS, COLUMNS = 35, 100 -- A screen of 40 rows also has the paths and commands.
local MAX_LINE_BYTES = 390

local function shell_word(text)
  if text:find "^[%w_./:=,+@%%-]+$" then return text end
  return "'" .. text:gsub("'", [['\'']]) .. "'"
end

local function rerun_command(variable, value)
  -- Suggest `neap run` if it started this script, because plain busted might not find Neap.
  local launcher = arg and arg.launcher or package.loaded.busted and "busted" or "neap run"
  local words = { variable .. "=" .. shell_word(value), launcher }
  if launcher ~= "busted" and arg and arg[0] then
    for index = 0, #arg do table.insert(words, shell_word(tostring(arg[index]))) end
  else
    local _, file = errors.where()
    table.insert(words, shell_word(tostring(file)))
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
      local ok, answer = pcall(require "neap.why", nil, member)
      return ok and answer.stuck and "why: " .. tostring(answer) or nil
    end
  end
end

-- Joins sections { heading, body } into at most ROWS rows, counting lines that the terminal wraps.
-- The sections take turns to add `weight` (default 1) entries { text, position }: those of their
-- list `entries`, or else the lines of their bodies. A section with `is_whole` is not limited.
local function fit(sections, has_report)
  local free, output = ROWS, {}
  local function height(text)
    local rows = 0
    for line in text:gmatch "[^\n]+" do rows = rows + math.ceil(#line / COLUMNS) end
    return rows
  end
  for _, section in ipairs(sections) do
    section.rest, section.shown = section.entries or {}, {}
    for line in (section[2] or ""):gsub("\t", "  "):gmatch "[^\n]+" do
      local text = format.printable(line, MAX_LINE_BYTES):sub(1, 4 * COLUMNS)
      local position = #section.rest + 1
      section.rest[position] = { text = text, position = position }
    end
    if section.is_whole then section.rest, section.shown = {}, section.rest end
    section.heading = section[1] and format.printable(section[1], MAX_LINE_BYTES) or nil
    free = free - height(section.heading or "") - math.min(1, #section.rest) -- for "(3 more)"
  end
  local function take(section)
    local cost = section.rest[1] and height(section.rest[1].text) - (#section.rest == 1 and 1 or 0)
    if not cost or cost > free then return end
    free = free - cost
    table.insert(section.shown, table.remove(section.rest, 1))
  end
  for _ = 1, ROWS do
    for _, section in ipairs(sections) do
      for _ = 1, section.weight or 1 do take(section) end
    end
  end
  for _, section in ipairs(sections) do
    output[#output + 1] = section.heading
    table.sort(section.shown, function(a, b) return a.position < b.position end)
    for _, entry in ipairs(section.shown) do table.insert(output, entry.text) end
    local more = #section.rest + (section.earlier or 0)
    if more > 0 then
      table.insert(output, ("  (%d more%s)"):format(more, has_report and " in the report" or ""))
    end
  end
  return table.concat(output, "\n")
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
  failure.diagnosis = fit { { diagnosis.headline(spec, failure), failure.detail },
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
  if repeated then recorder.failure, recorder.failed_at = fit { cause }, shown.at end
  local path = type(spec.report) == "string" and spec.report or base .. ".html"
  failure.report = spec.report ~= false and run.sim:report(path, { title = spec[1] }) and path
    or nil
  run.sim:close()
  local warning = not (repeated and repeated.signature == failure.signature)
    and "warning: the failure did not repeat, so what follows shows another run; "
    .. diagnosis.NONDETERMINISM_HINT
  local shrinking = reason and "not shrunk, because " .. reason
    or ("shrunk to %d of %d steps, in %d runs"):format(#case.steps, case.original_steps, case.tries)
  if case.ends_after_steps then shrinking = "manual steps, found in the asynchronous model" end
  local text = fit({
    cause, { failure.note }, { run.note }, { warning, stall },
    { ("members %s; %s:"):format(format.names(case.members), shrinking), steps,
      is_whole = true },
    { next(case.net) and "  net = " .. Recorder.text(Recorder.plain(case.net)) },
    { next(case.varied or {}) and "  parameters: " .. Recorder.text(case.varied) },
    { "timeline in ms (* is a fault or other event):", entries = story.timeline,
      earlier = story.earlier, weight = 5 }, { story.omitted },
    { story.states and "last state of each member:", story.states }, { story.unknown },
  }, failure.report)
  failure.diagnosis = ("%s%s\nto replay: %s --repl"):format(text,
    failure.report and "\nreport: " .. path or "",
    recorder:replay_command(shell_word(failure.recording)))
  if saved_case.save(spec, case, base .. ".case") then
    failure.diagnosis = ("%s\nafter an edit: %s"):format(failure.diagnosis,
      rerun_command("NEAP_CASE", base .. ".case"))
  end
  failure.text = failure.diagnosis .. reproduce_line(case.seed)
end

return diagnosis
