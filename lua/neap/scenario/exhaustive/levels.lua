-- Decides which bounds the exhaustive check tries next.
--
-- A *level* has a value for each bound of csrc/explore/search.h. Once its search has passed, each
-- bound that has kept it from a step is raised by one. A bound that has not is as good as infinite.
-- A level may start when all lower ones have passed. The smallest of those runs next, for a while,
-- so that a level that cannot finish does not hold up the others. Sizes are counted and not timed,
-- so the order is the same in every run.

local C = require "neap.base.cdef"
local keys = require "neap.base.keys"

---@class scenario.Level
---@field bounds integer[] by enum neap_bound plus 1
---@field size number about the number of its states so far
---@field covers? number[] once it has passed, the largest bounds for which that holds
---@field lower table<integer, scenario.Level> by bound, the level that it raises
---@field [string] any

---@class scenario.Levels
---@field open scenario.Level[] those that may run
---@field passed scenario.Level[]
---@field min integer[] the bounds of the first level
---@field max integer[]
---@field growth number[] by bound, the factor by which its latest rise has multiplied the size
---@field is_known table<string, true> by the bounds of each level so far
local Levels = {}
Levels.__index = Levels

local WIDTH = C.NEAP_BOUND_WIDTH + 1
-- A guess. Narrow levels find most violations, but only complete ones prove anything.
local NARROW_LEAD = 2

local function is_within(bounds, others)
  for index, bound in ipairs(bounds) do
    if bound > others[index] then return false end
  end
  return true
end

-- Most bugs need a little of everything, rather than much of one thing. Each rise of a level's
-- highest bound therefore makes it count as twice as large.
local function cost(self, level)
  local size = level.size
  for index, lower in keys.each(level.lower) do -- any order: a maximum
    size = math.max(size, lower.size * (self.growth[index] or 1))
  end
  return size * 2 ^ math.max(unpack(level.bounds)) * NARROW_LEAD ^ level.bounds[WIDTH]
end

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
  local key, lower = table.concat(bounds, " "), {}
  if self.is_known[key] or find_passed(self, bounds) then return end
  for index, bound in ipairs(bounds) do
    if bound > self.min[index] then
      lower[index] = find_passed(self, changed(bounds, index, -1))
      if not lower[index] then return end
    end
  end
  self.is_known[key] = true
  table.insert(self.open, { bounds = bounds, lower = lower, size = 0 })
end

--- Creates the levels between two sets of bounds.
---@param min integer[]
---@param max integer[]
---@return scenario.Levels
function Levels.new(min, max)
  local self = setmetatable({ min = min, max = max, open = {}, passed = {}, growth = {},
    is_known = {} }, Levels)
  try_open(self, min)
  return self
end

--- Returns the level that should run next, or nil if all have ended.
---@return scenario.Level?
function Levels:next()
  local best
  for _, level in ipairs(self.open) do
    if not level.has_overflowed and (not best or cost(self, level) < cost(self, best)) then
      best = level
    end
  end
  return best
end

--- Notes that a level has passed, and opens those that have waited for it.
---@param level scenario.Level
---@param is_cut ffi.cdata* by enum neap_bound, whether it has kept the search from a step
function Levels:pass(level, is_cut)
  level.covers = {}
  for index, bound in ipairs(level.bounds) do
    level.covers[index] = is_cut[index - 1] and bound or math.huge
    if level.lower[index] then self.growth[index] = level.size / level.lower[index].size end
  end
  for index, other in ipairs(self.open) do
    if other == level then table.insert(self.passed, table.remove(self.open, index)) end
  end
  for _, lower in ipairs(self.passed) do
    for index, bound in ipairs(lower.covers) do
      if bound < self.max[index] then try_open(self, changed(lower.bounds, index, 1)) end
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
