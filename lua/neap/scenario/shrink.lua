-- shrink: makes a case that fails as short as it gets, while it still fails in the same way.
--
--     steps     halves, quarters, ... single ones are left out (delta debugging), and pairs of few
--     members   with the steps that name them
--     net       settings of the network
--     times     nearer to each other and rounder
--     sizes     shorter bodies; a short one stays, for it tells which message this is
--
-- and all of it again until nothing helps, or until so many runs were made.

local keys = require "neap.base.keys"
local schedule = require "neap.sim.schedule"

local shrink = {}

local PAIRS = 16 -- steps at most, to try all pairs of them
local SHORT = 4  -- bytes

local function copy_of(t)
  local copy = {}
  for _, key in ipairs(keys.sorted(t)) do copy[key] = t[key] end
  return copy
end

local Shrinker = {}
Shrinker.__index = Shrinker

-- Is this changed case one that fails?  Then it is the case from now on.
function Shrinker:try(changes)
  if self.tries >= self.limit then return false end
  self.tries = self.tries + 1
  local case = copy_of(self.case)
  for _, key in ipairs(keys.sorted(changes)) do case[key] = changes[key] end
  if not self.fails(case) then return false end
  self.case, self.helped = case, true
  return true
end

-- ---- steps --------------------------------------------------------------------------------------

local function without(list, first, count)
  local rest = {}
  for index, entry in ipairs(list) do
    if index < first or index >= first + count then rest[#rest + 1] = entry end
  end
  return rest
end

-- Leaves out pieces, from half of it down to one.
local function steps(self)
  local size = math.ceil(#self.case.steps / 2)
  while size >= 1 do
    local at = 1
    while at <= #self.case.steps do
      if not self:try { steps = without(self.case.steps, at, size) } then at = at + size end
    end
    size = size > 1 and math.ceil(size / 2) or 0
  end
end

-- Two that only matter together: a pause and its end.
local function pairs_of_steps(self)
  local first = 1
  while first < #self.case.steps and #self.case.steps <= PAIRS do
    local second = first + 1
    while second <= #self.case.steps do
      local rest = without(without(self.case.steps, second, 1), first, 1)
      if not self:try { steps = rest } then second = second + 1 end
    end
    first = first + 1
  end
end

-- ---- members and network ------------------------------------------------------------------------

local function members(self)
  for index = #self.case.members, 1, -1 do
    local name, rest = self.case.members[index], {}
    for _, step in ipairs(self.case.steps) do
      if schedule.member(step) ~= name then rest[#rest + 1] = step end
    end
    if #self.case.members > 1 then
      self:try { members = without(self.case.members, index, 1), steps = rest }
    end
  end
end

local function network(self)
  for _, name in ipairs(keys.sorted(self.case.net)) do
    local net = copy_of(self.case.net)
    net[name] = nil
    self:try { net = net }
  end
end

-- ---- times and sizes ----------------------------------------------------------------------------

local ROUND = { 1e9, 100e6, 10e6, 1e6, 100e3 } -- ns

local function shifted(list, from, by)
  local new = {}
  for index, step in ipairs(list) do
    new[index] = step
    if index >= from then
      new[index] = copy_of(step)
      new[index].at = step.at - by
    end
  end
  return new
end

-- The gap before each step: none, else the roundest one that is not longer.
local function times(self)
  for index = 1, #self.case.steps do
    local list = self.case.steps
    local gap = list[index].at - (index > 1 and list[index - 1].at or 0)
    if gap > 0 and not self:try { steps = shifted(list, index, gap) } then
      for _, unit in ipairs(ROUND) do
        local round = math.floor(gap / unit) * unit
        if round == gap then break end
        if round > 0 and self:try { steps = shifted(list, index, gap - round) } then break end
      end
    end
  end
end

local function sizes(self)
  for index = 1, #self.case.steps do
    local step = self.case.steps[index]
    local body = step[1] == "send" and step[3]
    local wanted = type(body) == "string" and #body > SHORT
      and { body:sub(1, 1), body:sub(1, 8), body:sub(1, #body / 2) } or {}
    for _, shorter in ipairs(wanted) do
      local new = copy_of(self.case.steps)
      new[index] = copy_of(step)
      new[index][3] = shorter
      if #shorter < #body and self:try { steps = new } then break end
    end
  end
end

-- ---- all of it ----------------------------------------------------------------------------------

-- case: { steps, members, net, ... }; fails(case): does it still fail, in the same way?  At most
-- `limit` runs.  The shortest one, with how many `tries` it took and how long it was: `whole`.
function shrink.case(case, fails, limit)
  local self = setmetatable({ case = case, fails = fails, limit = limit, tries = 0 }, Shrinker)
  local whole = #case.steps
  repeat
    self.helped = false
    steps(self)
    pairs_of_steps(self)
    members(self)
    network(self)
    times(self)
    sizes(self)
  until not self.helped or self.tries >= limit
  local result = copy_of(self.case)
  result.tries, result.whole = self.tries, whole
  return result
end

return shrink
