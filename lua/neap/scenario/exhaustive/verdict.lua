-- Describes the result of an exhaustive check that has found no violation.

local C = require "neap.base.cdef"
local Moves = require "neap.scenario.exhaustive.moves"
local capture = require "neap.scenario.exhaustive.capture"
local format = require "neap.base.format"
local keys = require "neap.base.keys"

--- Bounds that an exhaustive check has finished. A bound is `math.huge` if raising it adds no
--- state, and nil if the scenario does not allow that kind of step.
---@class neap.ExhaustiveBounds
---@field requests? number
---@field timeouts number
---@field restarts? number
---@field duplicates? number only if links keep the order; otherwise their number has no bound
---@field states integer
---@field bytes number the memory of the search, without the members' Lua states

--- The result of an exhaustive check that has passed. `tostring` gives the printed form.
---@class neap.ExhaustiveSummary
---@field title string
---@field seconds number real time
---@field ended_by "bounds"|"time"|"memory"|"messages" why no larger bounds were finished
---@field members string[]
---@field faults string[] those of "loss", "duplicate", "reorder" and "restart" that were tried
---@field bounds neap.ExhaustiveBounds[] the largest that were finished; none includes another
---@field assumptions string[]
---@field unchecked string[] the parts of the scenario that are left to timed runs
---@field unsent string[] message kinds that no step has sent
local Summary = {}

local verdict = {}

--- The names of the bounds that are counts, by enum neap_bound plus 1.
verdict.BOUNDS = { "requests", "timeouts", "restarts", "duplicates" }

local ENDINGS = { bounds = "the given bounds are finished", time = "search.time is used up",
  memory = "the memory limit of %s is reached",
  messages = ("%d messages wait at one member"):format(C.NEAP_SEARCH_MESSAGES_MAX) }
local MAX_SAMPLES = 2000 -- Of the latest states or messages, to find what grows.

--- The memory at which a check stops.
verdict.max_bytes = 2e9

--- Formats a count with commas.
---@param count number
---@return string
function verdict.number(count)
  return (("%d"):format(count):reverse():gsub("%d%d%d", "%0,"):reverse():gsub("^,", ""))
end

--- Formats bounds, as in "2 requests, 1 timeout".
---@param bounds table by name
---@return string
function verdict.bounds_text(bounds)
  local parts = {}
  for _, name in ipairs(verdict.BOUNDS) do
    local bound = bounds[name]
    parts[#parts + 1] = bound == math.huge and "any number of " .. name
      or bound and format.count(bound, name:sub(1, -2))
  end
  return table.concat(parts, ", ")
end

local function ending_text(ended_by)
  return ENDINGS[ended_by]:format(("%g MB"):format(verdict.max_bytes / 1e6))
end

--- Returns the indented lines that say what a check has covered.
---@param self neap.ExhaustiveSummary
---@return string
function verdict.details(self)
  local lines = {}
  for _, bounds in ipairs(self.bounds) do
    table.insert(lines, ("%s: %s states"):format(verdict.bounds_text(bounds),
      verdict.number(bounds.states)))
  end
  table.insert(lines, ("members: %s; faults: %s"):format(table.concat(self.members, " "),
    self.faults[1] and table.concat(self.faults, " ") or "none"))
  for _, text in ipairs(self.assumptions) do table.insert(lines, "assumes: " .. text) end
  if self.unsent[1] then table.insert(lines, "never sent: " .. table.concat(self.unsent, ", ")) end
  if self.unchecked[1] then
    table.insert(lines, "left to timed runs: " .. table.concat(self.unchecked, ", "))
  end
  return "  " .. table.concat(lines, "\n  ")
end

function Summary:__tostring()
  return ("%s: no violation in any state within these bounds, in %.1f s; %s\n%s")
    :format(self.title, self.seconds, ending_text(self.ended_by), verdict.details(self))
end

--- Turns a table with the fields of a summary into one.
---@param fields table
---@return neap.ExhaustiveSummary
function verdict.summary(fields) return setmetatable(fields, Summary) end

-- Returns the part of the state that has had the most distinct values lately, and their number.
local function find_growth(moves, monitors)
  local values, counts, numbers = {}, {}, moves.confinement.numbers
  local function add(part, value)
    local key = part .. capture.take(value, numbers)
    if not values[key] then values[key], counts[part] = true, (counts[part] or 0) + 1 end
  end
  for id = math.max(1, #moves.states - MAX_SAMPLES), #moves.states do
    local state = moves.states[id]
    Moves.load(state)
    numbers[state.member.object] = 0
    for name, value in keys.each(state.member.object) do -- any order: only counts
      local is_state = type(name) == "string" and name ~= "name"
      if is_state then add(("the field '%s'"):format(name), value) end
    end
    add("the set of running timers", state.timers)
    add("the list 'received'", state.received)
    numbers[state.member.object] = nil
  end
  local ids = keys.sorted(moves.inputs)
  for index = math.max(1, #ids - MAX_SAMPLES), #ids do
    local sent = moves.inputs[ids[index]]
    local fields = sent.kind and moves.group:fields_of(sent) or {}
    for name, value in keys.each(fields) do -- any order: only counts
      add(("the field '%s' of the message '%s'"):format(name, sent.kind), value)
    end
  end
  for id = math.max(1, #monitors.list - MAX_SAMPLES), #monitors.list do
    add("self:shared", monitors.list[id].shared)
  end
  local worst
  for _, part in ipairs(keys.sorted(counts)) do
    if not worst or counts[part] > counts[worst] then worst = part end
  end
  return worst, counts[worst]
end

--- Returns the failure of a check that has not finished even its smallest bounds.
---@param moves scenario.Moves
---@param monitors scenario.Monitors
---@param bounds table by name, with the `states` so far
---@param ended_by string
---@return table failure
function verdict.incomplete(moves, monitors, bounds, ended_by)
  local part, count = find_growth(moves, monitors)
  return { kind = "incomplete", subject = part,
    summary = ("the check is incomplete, so this is no pass: %s after %s states with %s"):format(
      ending_text(ended_by), verdict.number(bounds.states), verdict.bounds_text(bounds)),
    detail = ("%s grows the most, with at least %d values; bound it with exhaustive = { limit = "
      .. "function(self) return ... end }, restrict the requests with search.workload, or allow "
      .. "fewer faults or more time")
      :format(part, count) }
end

return verdict
