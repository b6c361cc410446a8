-- Explains a failed run: merges its faults and steps with the changes of the members' states into
-- one timeline, for the text of the failure and for its report (report/failure.js).

local causes = require "neap.scenario.causes"
local checkers = require "neap.stack.checkers"
local format = require "neap.base.format"
local keys = require "neap.base.keys"
local schedule = require "neap.sim.schedule"
local is_equal = require("neap.debug.linearizability.values").is_equal
local verdict = require "neap.debug.linearizability.verdict"

local explain = {}

local MAX_ROWS = 600
-- While a timeline has more than SHORT_ROWS rows, the field with the most values at one member is
-- left out, if it has more than BUSY_VALUES. This removes deadlines and the like, which change with
-- every packet. A gauge or table is more likely to matter, and may have five times as many.
local SHORT_ROWS, BUSY_VALUES, IMPORTANT_WEIGHT = 20, 12, 1 / 5
local RARE_VALUES = 4 -- A counter with more values counts routine work, and is always left out.
local MERGE_WINDOW = 5e6 -- Nanoseconds: a few times the default latency.
local MAX_OPERATIONS = 60 -- Operations around a violation of linearizability, in the report.
local LINE_WIDTH, ROW_BYTES = 100, 400 -- A row of the timeline takes about five lines at most.
local TEXT_ROWS, LAST_ROWS = 40, 5 -- The rows in the text, and those that it has in any case.

-- ---- The timeline -------------------------------------------------------------------------------

-- Returns the requests that the workload has made after the schedule, as a set of the keys
-- "TIME MEMBER TEXT" of their marks.
local function final_requests(run)
  local set = {}
  for _, step in ipairs(run.steps) do
    if step.is_final then
      set[("%d %s send %q"):format(run.start + step.at, step[2], step[3])] = true
    end
  end
  return set
end

-- Returns rows { time, kind, member, text } up to time `at`. A row of the kind "state" is from
-- States:rows; the others are the collector's marks.
local function build_rows(run, at, is_omitted)
  local rows, marks, next_mark = {}, run.sim.world.collector.marks, 1
  local has_views = checkers.provides(run.spec.stack, "view")
  local state_rows, has_row = run.states:rows(1, is_omitted), {}
  local is_final = final_requests(run)
  for _, row in ipairs(state_rows) do
    if row.cause then has_row[("%d %s %s"):format(row.time, row.member, row.cause)] = row end
  end
  local function add_marks(last)
    for index = next_mark, last do
      local mark = keys.copy(marks[index])
      local is_setup = mark.time <= (run.start or 0) and (mark.kind == "view" or mark.kind == "set")
        or mark.kind == "view" and not has_views
      -- If a layer's row says that it is asked to send, that row stands for the step.
      local twin = has_row[("%d %s is asked to %s: "):format(mark.time, mark.member, mark.text)]
      if is_final[("%d %s %s"):format(mark.time, mark.member, mark.text)] then
        mark.rank = causes.FINAL
      end
      if twin and twin.rank ~= causes.DECISIVE then twin.rank = mark.rank or causes.DECISIVE end
      if mark.time <= at and not is_setup and not twin then rows[#rows + 1] = mark end
    end
    next_mark = math.max(next_mark, last + 1)
  end
  for _, row in ipairs(state_rows) do
    add_marks(row.marks_before)
    if row.time <= at then rows[#rows + 1] = row end
  end
  add_marks(#marks)
  return rows
end

-- Inserts a row after all those up to the time `last`.
local function insert_row(rows, row, last)
  local position = #rows + 1
  while position > 1 and rows[position - 1].time > last do position = position - 1 end
  table.insert(rows, position, row)
end

-- Inserts the operations that cannot be ordered, at their invocations and results.
local function add_operations(rows, run, failure)
  for _, item in ipairs(failure.verdict and failure.verdict.operations or {}) do
    for index, time in ipairs { item.invoked, item.completed } do
      if time <= failure.at then
        insert_row(rows, { time = time, kind = "step",
          member = run.channels[item.client] and item.client,
          text = item.client .. (index == 1 and " starts " .. item.call or " ends " .. item.text) },
          time + index - 2)
      end
    end
  end
  return rows
end

-- Gives each row a list `members`, and merges neighbours that say the same about different members.
local function merge_rows(rows)
  local merged = {}
  for _, row in ipairs(rows) do
    local last = merged[#merged]
    if last and row.member and last.member and last.kind == row.kind and last.text == row.text
      and row.time - last.time <= MERGE_WINDOW and not keys.set(last.members)[row.member] then
      table.insert(last.members, row.member)
      table.sort(last.members)
      last.last_change = row.last_change
    else
      last = keys.copy(row)
      last.members, merged[#merged + 1] = { row.member }, last
      last.times = {} -- By member, so that the diagram shows no change before its cause.
    end
    if row.member then last.times[row.member] = row.time end
  end
  return merged
end

-- Folds the retries of a stalled run, which would displace the events that caused the stall. A
-- retry is a member's change, or a final request of the workload, that differs only in numbers from
-- one since the last other event.
local function fold_retries(rows)
  local folded, firsts = {}, {}
  for _, row in ipairs(rows) do
    local may_repeat = row.kind == "state" or row.rank == causes.FINAL
    local shape = may_repeat and row.member .. " " .. row.text:gsub("%d+", "0")
    local first = firsts[shape]
    if first then
      first.count = first.count + 1
      first.row.text = ("%s  (and %d like it)"):format(first.text, first.count)
    else
      folded[#folded + 1] = row
      if shape then firsts[shape] = { row = row, text = row.text, count = 0 } else firsts = {} end
    end
  end
  return folded
end

-- Returns the last rows, the number of earlier ones and the labels of the omitted fields.
local function timeline(run, failure)
  local at = failure.at
  local is_omitted, omitted, busiest, values = {}, {}, {}, {}
  for _, change in ipairs(run.states.changes) do
    local field, seen = change.field, values[change.series] or { count = 0, texts = {} }
    if change.time <= at and not seen.texts[change.text] then
      local is_important = field.kind == "gauge" or type(change.series.value) == "table"
      seen.texts[change.text], values[change.series] = true, seen
      seen.count = seen.count + (is_important and IMPORTANT_WEIGHT or 1)
      busiest[field] = math.max(busiest[field] or 0, seen.count)
    end
  end
  for _, field in ipairs(run.states.fields) do
    is_omitted[field] = field.kind == "counter" and not field.is_chosen
      and (busiest[field] or 0) > RARE_VALUES
  end
  while true do
    local rows = add_operations(build_rows(run, at, is_omitted), run, failure)
    rows = merge_rows(failure.is_liveness and #rows > SHORT_ROWS and fold_retries(rows) or rows)
    local worst, max = nil, BUSY_VALUES
    for _, field in ipairs(run.states.fields) do
      if not is_omitted[field] and not field.is_chosen and (busiest[field] or 0) > max then
        worst, max = field, busiest[field]
      end
    end
    if #rows <= SHORT_ROWS or not worst then
      for _, loss in ipairs(run.states.losses) do
        if loss.time <= at then insert_row(rows, loss, loss.time) end
      end
      local earlier = math.max(0, #rows - MAX_ROWS)
      return { unpack(rows, earlier + 1) }, earlier, omitted
    end
    is_omitted[worst], omitted[#omitted + 1] = true, worst.label
  end
end

-- ---- Text ---------------------------------------------------------------------------------------

local function ms(time) return ("%10.1f"):format(time / 1e6) end

-- Returns the set of the rows for the text: the last ones, then the latest of each rank.
local function choose_rows(rows)
  local is_chosen, count = {}, 0
  for rank = causes.DECISIVE, causes.FINAL do
    for index = #rows, 1, -1 do
      local row = rows[index]
      local row_rank = index <= #rows - LAST_ROWS and row.rank or causes.DECISIVE
      if row_rank == rank and count < TEXT_ROWS then is_chosen[row], count = true, count + 1 end
    end
  end
  return is_chosen
end

local function timeline_text(rows, earlier, failure)
  local is_chosen, cells = choose_rows(rows), {}
  for _, row in ipairs(rows) do
    local prefix = row.kind == "state" and "" or row.kind == "step" and "* "
      or ("* %s%s"):format(row.kind, row.text ~= "" and " " or "")
    local text = is_chosen[row] and format.printable(prefix .. row.text, ROW_BYTES)
    if text then table.insert(cells, { ms(row.time), format.names(row.members), text }) end
  end
  local more = earlier + #rows - #cells
  table.insert(cells, { ms(failure.at), "", "* " .. format.printable(failure.summary, ROW_BYTES) })
  local text = format.columns(cells, LINE_WIDTH)
  if more == 0 then return text end
  return ("%s\n  (%d more rows; see the report, or select fields with 'watch')"):format(text, more)
end

local function states_text(run, at)
  local texts, rows = {}, {}
  for _, change in ipairs(run.states.changes) do
    if change.time <= at then texts[change.member .. " " .. change.field.id] = change.text end
  end
  for _, name in ipairs(run.names) do
    local parts = {}
    for _, field in ipairs(run.states.fields) do
      local text = texts[name .. " " .. field.id]
      parts[#parts + 1] = text and text ~= "nil" and field.label .. "=" .. text or nil
    end
    if parts[1] then
      if run.sim:now() == at and not run.channels[name]:is_open() then
        table.insert(parts, 1, "(stopped)")
      end
      table.insert(rows, { name, table.concat(parts, "  ") })
    end
  end
  return rows[1] and format.columns(rows, LINE_WIDTH)
end

-- Lists the entries of the option `watch` that never had a value, such as misspelled ones.
local function unknown_text(run)
  local found, unknown = {}, {}
  for _, change in ipairs(run.states.changes) do
    found[change.field.id], found[change.field.layer or ""] = true, true
  end
  for _, name in ipairs(run.spec.watch or {}) do
    if not found[name] then table.insert(unknown, name) end
  end
  return unknown[1] and "watch: no member has a value for " .. table.concat(unknown, ", ")
end

-- ---- Report -------------------------------------------------------------------------------------

-- Returns the operations that cannot be ordered, and the latest others on the same key.
local function operations_data(run, result)
  local list, is_listed, others = {}, {}, {}
  for index, item in ipairs(result.operations) do
    list[index], is_listed[item.index] = item, true
  end
  for _, operation in ipairs(run.history.operations) do
    if is_equal(operation.key, result.key) and not is_listed[operation.invoke_order]
      and operation.invoked >= list[1].invoked and operation.invoked <= result.at then
      others[#others + 1] = operation
    end
  end
  for index = math.max(1, #others - MAX_OPERATIONS + 1), #others do
    list[#list + 1] = verdict.describe(others[index])
  end
  return list
end

local function report_data(run, failure)
  local rows, earlier, omitted = timeline(run, failure)
  local fields, changes, numbers = {}, {}, {}
  for index, field in ipairs(run.states.fields) do
    fields[index] = { name = field.label, doc = field.doc, is_counter = field.kind == "counter" }
    numbers[field] = index - 1
  end
  for index, change in ipairs(run.states.changes) do
    local number = change.time <= failure.at and numbers[change.field] -- A delivery has none.
    if number then
      changes[#changes + 1] = { change.time, change.member, number, change.text, index }
    end
  end
  local result = failure.verdict
  return { summary = explain.headline(failure), at = failure.at, detail = explain.detail(failure),
    is_liveness = failure.is_liveness,
    rows = rows, earlier = earlier, omitted = omitted, fields = fields, changes = changes,
    operations = result and result.operations and operations_data(run, result) }
end

--- Returns the summary of a failure, with the reason if a checker has given one.
---@param failure table
---@return string
function explain.headline(failure)
  if failure.kind ~= "checker" then return failure.summary end
  return "checker violation: " .. failure.detail:gsub(", at [%d.]+ s$", "")
end

--- Formats the steps of a run as Lua source. A step's time counts from the start of the schedule,
--- so a comment gives its time in the timeline, which counts from the start of the simulation.
---@param run table
---@return string|nil text nil if there are no steps
function explain.schedule(run)
  local lines, width = {}, 0
  for index, step in ipairs(run.case.steps) do
    lines[index] = "  " .. schedule.line(step)
    if #lines[index] < LINE_WIDTH - 20 then width = math.max(width, #lines[index]) end
  end
  for index, step in ipairs(run.start and run.case.steps or {}) do
    lines[index] = ("%s%s -- timeline: %.1f"):format(lines[index], (" "):rep(width - #lines[index]),
      (run.start + step.at) / 1e6)
  end
  return lines[1] and table.concat(lines, "\n")
end

--- Returns what a failure says beyond its headline, or nil.
---@param failure table
---@return string|nil
function explain.detail(failure)
  if failure.kind == "checker" then return nil end
  if failure.values or not failure.detail then return failure.values end
  local detail = failure.detail
  if detail:match "^[^\n]*" == failure.subject then return detail:match "\n(.*)" end
  return detail
end

--- Explains the failure of a run, and adds the explanation to the run's report.
---@param run table from runner.run_case with the option `report`; its simulation must be open
---@param failure table
---@param stall? string the answer of neap.why
---@param source string the case as Lua source
---@return table story the text `timeline`, and possibly `omitted`, `states` and `unknown` (entries
---  of `watch`)
function explain.run(run, failure, stall, source)
  run.states:prepare_rows()
  local data = report_data(run, failure)
  run.sim.world.collector.failure, data.stall, data.source = data, stall, source
  return { timeline = timeline_text(data.rows, data.earlier, failure),
    omitted = data.omitted[1] and ("  left out, because they change too often: %s (see 'watch')")
      :format(table.concat(data.omitted, ", ")),
    states = states_text(run, failure.at), unknown = unknown_text(run) }
end

return explain
