-- Runs a function once for each way in which its choices can turn out.
--
-- A choice is a random number, or the order of a table's keys. A *script* lists the result of each
-- choice of a run, counted from 0, and those that it lacks are 0.

local Group = require "neap.scenario.group"
local keys = require "neap.base.keys"

---@class scenario.Choices
---@field script integer[]
---@field bounds integer[] the number of possible results of each choice so far
---@field is_order table<integer, true> by position in `bounds`
---@field values (integer|any[])[] the results so far, for the step "choose" of manual mode
---@field orders table<string, any[]> by its keys, the order of a table in this run
---@field is_abandoned boolean the run has made too many choices, and does not count
---@field assumptions table<string, true>
local Choices = {}
Choices.__index = Choices

-- A choice with more results than MAX_TRIED is sampled. If the samples differ in their effect, all
-- results are tried after all, unless there are more than MAX_RUNS.
local MAX_TRIED, MAX_RUNS = 24, 5040
local MAX_CHOICES = 32 -- In one run. A loop may draw until it likes the result.
local MAX_PERMUTED = 18 -- The factorial of more keys is not exact.
local ASSUMPTIONS = {
  pairs = "pairs visits a list in order, and equal keys alike within one step",
  independence = "an order of pairs that has no effect alone has none together with other choices",
  width = ("a choice among over %d values has no effect if 4 of them have none"):format(MAX_TRIED),
  length = ("no step makes over %d random choices"):format(MAX_CHOICES),
}

--- Creates the choices for any number of calls of Choices:explore.
---@param assumptions table<string, true> gets those that the results depend on
---@return scenario.Choices
function Choices.new(assumptions)
  return setmetatable({ assumptions = assumptions }, Choices):follow {}
end

--- Begins a run with a script.
---@param script integer[]
---@return scenario.Choices self
function Choices:follow(script)
  self.script, self.is_abandoned = script, false
  if self.bounds and not self.bounds[1] then return self end
  self.bounds, self.is_order, self.values, self.orders = {}, {}, {}, {}
  return self
end

--- Makes a choice that manual mode expresses in another way.
---@param bound integer
---@return integer result from 0 to `bound` - 1
function Choices:pick(bound)
  local position = #self.bounds + 1
  if position > MAX_CHOICES then
    self.is_abandoned = true
    error("too many choices", 0)
  end
  self.bounds[position] = bound
  return self.script[position] or 0
end

--- Chooses a random number.
---@param bound integer
---@return integer result from 0 to `bound` - 1
function Choices:draw(bound)
  local result = self:pick(bound)
  table.insert(self.values, result)
  return result
end

--- Chooses the order of a list of keys, which is the same for the rest of the run.
---@param list any[] sorted
function Choices:permute(list)
  local texts, is_sequence = {}, true
  for index, key in ipairs(list) do
    texts[index], is_sequence = type(key) .. tostring(key), is_sequence and key == index
  end
  self.assumptions[ASSUMPTIONS.pairs] = true
  if is_sequence then return end
  local id = table.concat(texts, "\0")
  if not self.orders[id] then
    local rest, order, count = keys.copy(list), {}, 1
    for factor = 2, math.min(#list, MAX_PERMUTED) do count = count * factor end
    local number = self:pick(count)
    for left = #list, 1, -1 do
      table.insert(order, table.remove(rest, number % left + 1))
      number = math.floor(number / left)
    end
    self.orders[id], self.is_order[#self.bounds] = order, true
    table.insert(self.values, order)
  end
  table.move(self.orders[id], 1, #list, 1, list)
end

local function try_script(self, job, script)
  job.runs = job.runs + 1
  if job.runs > MAX_RUNS then
    Group.decline(("a step with over %d combinations of random choices and orders of pairs")
      :format(MAX_RUNS))
  end
  local effect = job.run(self:follow(script))
  if self.is_abandoned then
    self.assumptions[ASSUMPTIONS.length] = true
  elseif not job.scripts[effect] then
    job.scripts[effect] = script
    table.insert(job.effects, effect)
  end
  return effect
end

local function extend(script, position, result)
  local longer = {}
  for index = 1, position - 1 do longer[index] = script[index] or 0 end
  longer[position] = result
  return longer
end

-- Tests whether a choice alone can change the effect of a script. It only samples a wide one.
local function matters(self, job, script, position, bound, effect)
  local samples = bound > MAX_TRIED and { 1, math.floor(bound / 2), bound - 1 }
  for index = 1, samples and #samples or bound - 1 do
    local longer = extend(script, position, samples and samples[index] or index)
    if try_script(self, job, longer) ~= effect then return true end
  end
  self.assumptions[samples and ASSUMPTIONS.width or ASSUMPTIONS.independence] = true
  return false
end

-- Runs the scripts that begin with `script`. Most loops over a table do the same in every order, so
-- an order is combined with later choices only if it matters by itself.
local function explore(self, job, script)
  local effect = try_script(self, job, script)
  local bounds, is_order = self.bounds, self.is_order
  for position = #bounds, #script + 1, -1 do
    local bound = bounds[position]
    local is_costly = bound > MAX_TRIED or is_order[position] and position < #bounds
    if not is_costly or matters(self, job, script, position, bound, effect) then
      for result = 1, bound - 1 do explore(self, job, extend(script, position, result)) end
    end
  end
end

--- Calls `run` for each script. Declines the scenario if there are too many.
---@param run fun(): any makes the choices, and returns a value that stands for its effect
---@return any[] effects the distinct ones
---@return table<any, integer[]> scripts by effect, the first that has it
function Choices:explore(run)
  local job = { run = run, runs = 0, effects = {}, scripts = {} }
  explore(self, job, {})
  if not job.effects[1] then
    Group.decline(("a step with over %d random choices"):format(MAX_CHOICES))
  end
  return job.effects, job.scripts
end

return Choices
