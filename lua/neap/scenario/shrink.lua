-- Minimizes a failing scenario case by delta debugging (Zeller and Hildebrandt, "Simplifying and
-- Isolating Failure-Inducing Input", 2002).
--
-- Each round tries to remove steps, pairs of steps, members and network settings, then to shorten
-- the gaps between steps and the message bodies. Rounds repeat until one makes no progress or the
-- budget of runs is spent.
--
-- Invariant: a change is accepted only if the case still fails in the same way (same_failure.lua).

local keys = require "neap.base.keys"
local schedule = require "neap.sim.schedule"

local shrink = {}

-- Pairs of steps are only removed from schedules up to this length, because trying every pair takes
-- a quadratic number of simulations.
local MAX_STEPS_FOR_PAIRS = 16
-- Message bodies up to this size are not shortened, so that messages can still be told apart.
local SHORT_BODY_BYTES = 4

local Shrinker = {}
Shrinker.__index = Shrinker

-- Runs the test case with the fields in `changes` replaced. If it still fails, keeps the changes
-- and returns true.
function Shrinker:try(changes)
  if self.tries >= self.limit then return false end
  self.tries = self.tries + 1
  local case = keys.copy(self.case)
  for _, key in ipairs(keys.sorted(changes)) do case[key] = changes[key] end
  local has_failed, is_last = self.fails(case, self.tries)
  if is_last then self.limit = self.tries end
  if not has_failed then return false end
  self.case, self.progressed = case, true
  return true
end

-- ---- Steps --------------------------------------------------------------------------------------

local function without(list, first, count)
  local rest = {}
  for index, entry in ipairs(list) do
    if index < first or index >= first + count then rest[#rest + 1] = entry end
  end
  return rest
end

--- Tries to remove blocks of consecutive entries from a list, halving the block size down to one.
---@param get_list fun(): any[] returns the shortest list so far
---@param try fun(list: any[]): boolean returns true if it keeps the list
---@param small integer blocks up to this size are tried in every size and at every position
function shrink.list(get_list, try, small)
  local size = math.ceil(#get_list() / 2)
  while size >= 1 do
    local first = 1
    while first <= #get_list() do
      local is_kept = try(without(get_list(), first, size))
      if not is_kept then first = first + (size > small and size or 1) end
    end
    size = size > small and math.max(small, math.ceil(size / 2)) or size - 1
  end
end

local function remove_steps(self)
  local function get_steps() return self.tries < self.limit and self.case.steps or {} end
  shrink.list(get_steps, function(steps) return self:try { steps = steps } end, 1)
end

-- Tries removing two schedule steps at a time, and keeps each removal if the scenario still fails.
-- Some steps can only be removed together, such as a pause and the matching resume.
local function remove_step_pairs(self)
  local first = 1
  while first < #self.case.steps and #self.case.steps <= MAX_STEPS_FOR_PAIRS do
    local second = first + 1
    while second <= #self.case.steps do
      local rest = without(without(self.case.steps, second, 1), first, 1)
      if not self:try { steps = rest } then second = second + 1 end
    end
    first = first + 1
  end
end

-- ---- Members and network ------------------------------------------------------------------------

-- Returns a step as it is in a group without this member, or nil if it has no meaning there.
local function without_member(step, name)
  local link = type(step[2]) == "table" and step[2] or {}
  if schedule.member(step) == name or link.from == name or link.to == name then return nil end
  if step[1] ~= "partition" and step[1] ~= "repartition" then return step end
  local copy = keys.copy(step)
  for index = #step, 2, -1 do
    for position, other in ipairs(type(step[index]) == "table" and step[index] or {}) do
      if other == name then copy[index] = without(step[index], position, 1) end
    end
    if #copy[index] == 0 then table.remove(copy, index) end
  end
  if #copy > 2 then return copy end
  return step[1] == "repartition" and { "heal", at = step.at, index = step.index } or nil
end

local function remove_members(self)
  for index = #self.case.members, 1, -1 do
    local name, rest = self.case.members[index], {}
    for _, step in ipairs(self.case.steps) do rest[#rest + 1] = without_member(step, name) end
    if #self.case.members > 1 then
      self:try { members = without(self.case.members, index, 1), steps = rest }
    end
  end
end

local function remove_settings(self)
  for _, name in ipairs(keys.sorted(self.case.net)) do
    local net = keys.copy(self.case.net)
    net[name] = nil
    if not net.capacity then net.policer = nil end -- sim:set would refuse it.
    self:try { net = net }
  end
end

-- ---- Times and sizes ----------------------------------------------------------------------------

local ROUNDING_UNITS_NS = { 1e9, 100e6, 10e6, 1e6, 100e3 }

-- Returns a copy of the list in which the steps from index `from` on are `by` nanoseconds earlier.
local function shifted(list, from, by)
  local new = {}
  for index, step in ipairs(list) do
    new[index] = step
    if index >= from then
      new[index] = keys.copy(step)
      new[index].at = step.at - by
    end
  end
  return new
end

-- Tries to remove the delay before each schedule step. If the failure needs the delay, tries to
-- round it down to whole seconds, then to successively finer units.
local function shorten_gaps(self)
  for index = 1, #self.case.steps do
    if self.tries >= self.limit then return end
    local list = self.case.steps
    local gap = list[index].at - math.max(0, index > 1 and list[index - 1].at or 0)
    if gap > 0 and not self:try { steps = shifted(list, index, gap) } then
      for _, unit in ipairs(ROUNDING_UNITS_NS) do
        local round = math.floor(gap / unit) * unit
        if round == gap then break end
        if round > 0 and self:try { steps = shifted(list, index, gap - round) } then break end
      end
    end
  end
end

local function shorten_bodies(self)
  for index = 1, #self.case.steps do
    if self.tries >= self.limit then return end
    local step = self.case.steps[index]
    local body = step[1] == "send" and step[3]
    local candidates = type(body) == "string" and #body > SHORT_BODY_BYTES
      and { body:sub(1, 1), body:sub(1, 8), body:sub(1, #body / 2) } or {}
    for _, shorter in ipairs(candidates) do
      local new = keys.copy(self.case.steps)
      new[index] = keys.copy(step)
      new[index][3] = shorter
      if #shorter < #body and self:try { steps = new } then break end
    end
  end
end

--- Minimizes a failing case.
---@param case table `steps`, `members` and `net`; other fields are copied. It is not modified.
---@param fails function Gets a candidate case and its number. Returns true if it fails in the same
---  way, and a second true value to end the shrinking.
---@param limit integer maximum number of calls of `fails`
---@param rewrites? table[] changes to try first, until one is accepted (see packet_steps.lua)
---@return table case the smallest case found, with `tries` and `original_steps`
function shrink.case(case, fails, limit, rewrites)
  local self = setmetatable({ case = case, fails = fails, limit = limit, tries = 0 }, Shrinker)
  local original_steps = #case.steps
  for _, changes in ipairs(rewrites or {}) do
    if self:try(changes) then break end
  end
  repeat
    self.progressed = false
    remove_steps(self)
    remove_step_pairs(self)
    -- For the others, a listed member that never joins has crashed.
    if not case.has_listed_members then remove_members(self) end
    remove_settings(self)
    shorten_gaps(self)
    if not case.has_fixed_bodies then shorten_bodies(self) end
  until not self.progressed or self.tries >= self.limit
  local result = keys.copy(self.case)
  result.tries, result.original_steps = self.tries, math.max(original_steps, #result.steps)
  return result
end

return shrink
