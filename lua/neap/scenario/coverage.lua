-- Collects what the runs of a scenario have exercised, and decides whether that tested anything.
--
-- Each run yields a "tally" of counts, which a worker sends to its parent. Message kinds and states
-- are found by cover points (csrc/debug/coverage.h). A process drops a point after its first hit.

--- What the runs of a passing scenario have exercised. `tostring` gives the printed form.
---@class neap.ScenarioSummary
---@field title string
---@field runs integer
---@field seconds number real time
---@field ended_by "seeds"|"time"|"NEAP_SEED"|"NEAP_CASE"
---@field faults table<string,integer> by the names of `search.faults`; a network setting such as
---  "loss" counts once per run
---@field operations integer accepted sends
---@field deliveries integer
---@field invocations integer calls of scenario.invoke
---@field refused table<string,integer> steps, by reasons such as "send: closed"
---@field sometimes table<string,integer> by condition, the runs that reached it
---@field unsent string[] message kinds of the layers under test that no run has sent
---@field unreached string[] choices of their gauges that no run has reached
---@field walk? neap.WalkSummary if the scenario declares a `model`
---@field could_walk? boolean it declares none, but its stack and options allow walks

--- What the untimed walks of a search have done.
---@class neap.WalkSummary
---@field walks integer
---@field steps integer
---@field unconfirmed integer failures of the model that the engine has not repeated
---@field first_unconfirmed? string the model's description of the first of them
---@field declined? string why the walks have ended early

local C = require "neap.base.cdef"
local checkers = require "neap.stack.checkers"
local errors = require "neap.base.errors"
local ffi = require "ffi"
local guarantees = require "neap.runtime.guarantees"
local input = require "neap.base.input"
local keys = require "neap.base.keys"
local manual = require "neap.sim.manual"
local reference = require "neap.stack.reference"
local schedule = require "neap.sim.schedule"
local stacks = require "neap.stack"

local Coverage = {}
Coverage.__index = Coverage

local IS_MANUAL = keys.set(manual.STEPS)
local MAX_LISTED = 12
local point_array = ffi.typeof "struct neap_cover_point[?]"
-- The faults that the search composes from those that a user can name.
local PARTS = { outlive = { "pause", "restart" }, hold = { "delay" }, heal = {}, none = {} }

local function add(total, tally)
  for key, value in keys.each(tally) do -- any order: only sums
    total[key] = type(value) == "table" and add(total[key] or {}, value)
      or (total[key] or 0) + value
  end
  return total
end

-- ---- Cover points -------------------------------------------------------------------------------

local function add_header_points(points, layer, header)
  local function add_point(kind, value)
    table.insert(points, { list = "unsent", class = layer.class.class, header = header,
      value = value, name = layer.name .. (kind ~= nil and " " .. ffi.string(kind) or "") })
  end
  local entry = C.neap_header_types(header)
  if entry.name == nil then add_point(header.label, -1) end
  while entry.name ~= nil do
    add_point(entry.name, entry.value)
    entry = entry + 1
  end
end

local function add_layer_points(points, layer)
  local class = layer.class.class
  -- A transport writes its header into the packet, where no point sees it.
  local header = not guarantees.of(layer.class, "provides").unicast and class.headers or nil
  while header ~= nil and header.name ~= nil do
    add_header_points(points, layer, header)
    header = header + 1
  end
  for _, attr in ipairs(reference.attributes(class)) do
    for index, choice in ipairs(attr.kind == "gauge" and attr.values or {}) do
      local gauge = C.neap_attr_find(class, attr.name)
      table.insert(points, { list = "unreached", class = class, gauge = gauge,
        value = gauge.type == C.NEAP_BOOL and (choice == "on" and 1 or 0) or index - 1,
        name = ("%s.%s=%s"):format(layer.name, attr.name, choice) })
    end
  end
end

-- Adds a point for the top layer of a stack, and notes whether the user has put a check into it.
local function read_stack(self, stack)
  local by_name, top = {}, nil
  for _, checker in ipairs(checkers.all()) do by_name[checker.name] = checker end
  for _, layer in ipairs(stacks.describe(stack).layers) do
    local checker, definition = by_name[layer.class.name], layer.class.definition
    if checker then
      self.has_check = self.has_check or checker.is_custom
    elseif definition then
      self.has_check = self.has_check or definition.check or layer.class.ops.check_complete
    end
    top = top or not checker and layer
  end
  if guarantees.of(top.class, "provides").discovery then return end
  table.insert(self.points, { name = "top layer hears", class = top.class.class })
end

--- Starts to collect.
---@param spec table result of runner.prepare
---@param layers? table[] in a search, the layers under test
---@return table coverage
function Coverage.new(spec, layers)
  local self = setmetatable({ spec = spec, points = {}, is_hit = {}, total = {} }, Coverage)
  if not layers then return self end
  self.points[1] = { name = "the application hears" }
  read_stack(self, spec.stack)
  for _, name in ipairs(keys.sorted(spec.stacks)) do read_stack(self, spec.stacks[name]) end
  for _, layer in ipairs(layers) do add_layer_points(self.points, layer) end
  return self
end

--- Observes a run that is about to start.
function Coverage:attach(run)
  local world, points = run.sim.world, {}
  for _, point in ipairs(self.points) do
    if not self.is_hit[point.name] then table.insert(points, point) end
  end
  self.run, self.attached = run, points
  world.cover_points = point_array(#points) -- C borrows it.
  for index, point in ipairs(points) do world.cover_points[index - 1] = point end
  world.pointer.cover_points = world.cover_points
  world.pointer.cover_point_count = #points
end

--- Returns the tally of the latest run, whose simulation has been closed.
function Coverage:tally()
  local run = self.run
  local tally = { runs = 1, faults = {}, hits = {}, sometimes = {},
    invocations = #run.history.operations, with_results = run.history:has_results() and 1 or 0,
    with_peers = run.names[2] and 1 or 0, with_shared = next(run.sim.world.shared) and 1 or 0 }
  for index, point in ipairs(self.attached) do
    if run.sim.world.cover_points[index - 1].is_hit then
      tally.hits[point.name], self.is_hit[point.name] = 1, true
    end
  end
  for _, kind in ipairs(run.case.faults or {}) do
    for _, part in ipairs(PARTS[kind] or { kind }) do add(tally.faults, { [part] = 1 }) end
  end
  for _, step in ipairs(run.steps) do
    local is_counted = step.is_generated and self.spec.search
    local is_fault = schedule.is_fault(step) and not IS_MANUAL[step[1]]
    if is_fault and not is_counted then add(tally.faults, { [step[1]] = 1 }) end
  end
  for _, name in ipairs { "loss", "duplicate", "reorder", "jitter" } do
    if tostring(run.case.net[name]):find "[1-9]" then tally.faults[name] = 1 end
  end
  for _, condition in ipairs(run.sometimes) do
    tally.sometimes[condition.name] = condition.is_reached and 1 or 0
  end
  return add(tally, run.counts)
end

--- Adds the tally of a run, which may come from another process.
function Coverage:add(tally) add(self.total, tally) end

-- ---- Results ------------------------------------------------------------------------------------

local function counts_text(counts)
  local parts = {}
  for index, name in ipairs(keys.sorted(counts)) do
    parts[index] = ("%s (%d)"):format(name, counts[name])
  end
  return parts[1] and table.concat(parts, ", ")
end

local function list_text(list)
  local rest = #list > MAX_LISTED and (" and %d more"):format(#list - MAX_LISTED) or ""
  return list[1] and table.concat(list, ", ", 1, math.min(#list, MAX_LISTED)) .. rest
end

-- Returns the numbers of refused steps by "STEP: CODE".
local function count_refusals(total)
  local counts = {}
  for _, label in ipairs(keys.sorted(total.refused)) do
    for _, code in ipairs(keys.sorted(total.refused[label])) do
      counts[label .. ": " .. code] = total.refused[label][code]
    end
  end
  return counts
end

-- Returns why the runs have not tested what they should, and details.
local function find_untested(self)
  local spec, total = self.spec, self.total
  -- The label of a generated step is its action. That of a hand-written one is its text.
  for _, label in ipairs(keys.sorted(total.refused)) do
    if not total.performed[label] and not schedule.is_fault { label:match "%S+" } then
      return "a step never had its effect: " .. label, counts_text(total.refused[label])
    end
  end
  for _, label in ipairs(keys.sorted(total.rule_hits)) do
    if total.rule_hits[label] == 0 then
      return "a fault rule never matched a message: " .. label, "correct its fields or its time"
    end
  end
  local absent = type(spec.program) == "table" and keys.unknown(spec.program, total.joined)
  if absent then return ("'%s' has a program, but never joined"):format(absent) end
  local stuck = keys.unknown(total.stuck_programs, total.live_programs)
  if stuck then
    return ("the program at %s never returned"):format(stuck), ("it waits at %s; let it return, or "
      .. "raise 'within'"):format(counts_text(total.stuck_programs[stuck]))
  end
  if not spec.search or total.hits["the application hears"] then return nil end
  local is_alone = total.with_peers == 0 or spec.expect_isolated
  if not total.hits["top layer hears"] and not is_alone then
    return "no top layer received another member's message",
      "check the workload and what each layer passes on, or set expect_isolated = true"
  end
  local workload = spec.search.workload
  local is_default = workload == true or workload == nil and not spec.program
  -- Layers use self:shared to compare the members with each other.
  local has_check = self.has_check or total.with_shared > 0 or total.invocations > 0
    or spec.always or spec.never or spec.eventually or spec.sometimes or spec.workload
  if is_default and not has_check and not (is_alone and total.deliveries > 0) then
    return "no message was delivered from another member, and nothing else is checked",
      "pass messages up, or add a condition, a history or a checker"
  end
end

--- Judges runs that have all passed. Raises an error if their histories had no results to check.
---@return table|nil failure of the kind "sometimes" or "untested"
function Coverage:check()
  local spec, total = self.spec, self.total
  if total.with_results == 0 and (total.invocations > 0 or spec.history) then
    errors.raise("%s: nothing was checked, because no run has called %s", spec[1],
      total.invocations > 0 and "operation:ok" or "scenario.invoke")
  end
  if input.variable "NEAP_SEED" then return nil end
  local reason, remedy = find_untested(self)
  if reason then
    return { kind = "untested", subject = reason, detail = remedy,
      summary = ("nothing was tested in %d runs: %s"):format(total.runs, reason) }
  end
  for _, name in ipairs(keys.sorted(total.sometimes)) do
    if total.sometimes[name] == 0 then
      return { kind = "sometimes", subject = name,
        summary = ("'sometimes' condition was never true in %d runs: %s"):format(total.runs, name) }
    end
  end
end

local Summary = {}
local ENDINGS = { seeds = "all seeds have run", time = "search.time is used up",
  NEAP_CASE = "the saved steps now pass; run without NEAP_CASE for the full test",
  NEAP_SEED = "with NEAP_SEED, 'sometimes' and the coverage are not checked" }

local function walk_text(walk)
  if walk.declined then return "declined, because " .. walk.declined end
  local text = ("%d walks, %d steps"):format(walk.walks, walk.steps)
  if walk.unconfirmed == 0 then return text end
  return ("%s; %d failures that the engine did not confirm, such as: %s")
    :format(text, walk.unconfirmed, walk.first_unconfirmed)
end

function Summary:__tostring()
  local lines = { ("%s: %d run%s passed in %.1f s; %s"):format(self.title, self.runs,
    self.runs == 1 and "" or "s", self.seconds, ENDINGS[self.ended_by]) }
  local function add_line(label, text) lines[#lines + 1] = text and label .. ": " .. text end
  add_line("faults", counts_text(self.faults) or "none")
  add_line("work", ("%d operations, %d deliveries"):format(self.operations, self.deliveries)
    .. (self.invocations > 0 and (", %d operations in histories"):format(self.invocations) or ""))
  add_line("walk", self.walk and walk_text(self.walk))
  add_line("hint", self.could_walk
    and 'if safety does not depend on timing, model = "asynchronous" searches deeper' or nil)
  add_line("refused steps", counts_text(self.refused))
  add_line("sometimes", counts_text(self.sometimes))
  add_line("never sent", list_text(self.unsent))
  add_line("never reached", list_text(self.unreached))
  return table.concat(lines, "\n  ")
end

--- Summarizes the runs.
---@param seconds number
---@param ended_by string
---@return neap.ScenarioSummary
function Coverage:summary(seconds, ended_by)
  local total = self.total
  local summary = { title = self.spec[1], seconds = seconds, ended_by = ended_by, runs = total.runs,
    faults = total.faults, operations = total.operations, deliveries = total.deliveries,
    invocations = total.invocations, refused = count_refusals(total), sometimes = total.sometimes,
    unsent = {}, unreached = {} }
  local is_done = keys.copy(total.hits)
  for _, point in ipairs(self.points) do
    if point.list and not is_done[point.name] then table.insert(summary[point.list], point.name) end
    is_done[point.name] = true -- The forms of a header have the same names.
  end
  return setmetatable(summary, Summary)
end

return Coverage
