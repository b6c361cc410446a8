-- Decides which bounds the exhaustive check tries next.
--
-- A *level* has a value for each bound of csrc/explore/search.h. Once its search has passed, each
-- bound that has kept it from a step is raised by one. A bound that has not is as good as infinite.
-- A level may start when all lower ones have passed. Of those, the cheapest runs next, so that a
-- level that cannot finish does not keep the others from it. Costs are counts of work and not
-- times, so the order is the same in every run.

local C = require "neap.base.cdef"
local keys = require "neap.base.keys"

---@class scenario.Level
---@field bounds integer[] by enum neap_bound plus 1
---@field estimate number of its work
---@field work number so far
---@field covers? number[] once it has passed, the largest bounds for which that holds
---@field search? ffi.cdata* struct neap_search, while it runs
---@field [string] any

---@class scenario.Levels
---@field open scenario.Level[] those that may run
---@field passed scenario.Level[]
---@field first integer[] the bounds of the first level
---@field is_fixed boolean[] by bound
---@field is_known table<string, true> by the bounds of each level so far
local Levels = {}
Levels.__index = Levels

local WIDTH = C.NEAP_BOUND_WIDTH + 1
-- The least factors by which raising a bound is expected to multiply the work. They are typical for
-- the example protocols, and only affect the order of the levels.
local GROWTH, WIDTH_GROWTH = 4, 30

local function is_within(bounds, others)
  for index, bound in ipairs(bounds) do
    if bound > others[index] then return false end
  end
  return true
end

local function cost(level) return math.max(level.estimate, level.work) end

local function find_passed(self, bounds)
  for _, level in ipairs(self.passed) do
    if is_within(bounds, level.covers) then return level end
  end
end

local function changed(bounds, index, step)
  local copy = keys.copy(bounds)
  copy[index] = copy[index] + step
  return copy
end

-- Opens a level, unless it is known or has to wait for a lower one.
local function try_open(self, bounds)
  local key, estimate = table.concat(bounds, " "), 1
  if self.is_known[key] or find_passed(self, bounds) then return end
  for index, bound in ipairs(bounds) do
    if bound > self.first[index] then
      local lower = find_passed(self, changed(bounds, index, -1))
      if not lower then return end
      estimate = math.max(estimate, cost(lower) * (index == WIDTH and WIDTH_GROWTH or GROWTH))
    end
  end
  self.is_known[key] = true
  table.insert(self.open, { bounds = bounds, estimate = estimate, work = 0 })
end

--- Creates the levels, starting with these bounds.
---@param first integer[]
---@param is_fixed boolean[] by bound
---@return scenario.Levels
function Levels.new(first, is_fixed)
  local self = setmetatable({ first = first, is_fixed = is_fixed, open = {}, passed = {},
    is_known = {} }, Levels)
  try_open(self, first)
  return self
end

--- Returns the level that should run next, or nil if all have ended.
---@return scenario.Level?
function Levels:next()
  local cheapest
  for _, level in ipairs(self.open) do
    if not level.has_overflowed and (not cheapest or cost(level) < cost(cheapest)) then
      cheapest = level
    end
  end
  return cheapest
end

--- Notes that a level has passed, and opens those that have waited for it.
---@param level scenario.Level
---@param is_cut boolean[] by bound, whether it has kept the search from a step
function Levels:pass(level, is_cut)
  level.covers = {}
  for index, bound in ipairs(level.bounds) do
    level.covers[index] = is_cut[index] and bound or math.huge
  end
  for index, other in ipairs(self.open) do
    if other == level then table.insert(self.passed, table.remove(self.open, index)) end
  end
  for _, lower in ipairs(self.passed) do
    for index, bound in ipairs(lower.covers) do
      if bound < C.NEAP_BOUND_MAX and not self.is_fixed[index] then
        try_open(self, changed(lower.bounds, index, 1))
      end
    end
  end
end

--- Lists the complete levels that have passed, other than those that another one includes.
---@return scenario.Level[]
function Levels:largest()
  local list = {}
  for position, level in ipairs(self.passed) do
    local is_largest = level.covers[WIDTH] > 0
    for other_position, other in ipairs(self.passed) do
      local is_better = other_position < position or not is_within(other.covers, level.covers)
      if is_better and is_within(level.covers, other.covers) then is_largest = false end
    end
    if is_largest then table.insert(list, level) end
  end
  return list
end

return Levels
