-- One simulated group of the `edges` swarm, with its violations and counts. Times are in seconds.

local neap = require "neap"

---@class swarm.EdgesRun
---@field sim neap.Sim
---@field plan table
---@field choices table The workload's part of the plan.
---@field rng table
---@field names string[]
---@field channels table<string, neap.Channel> Set when the member has joined.
---@field is_raft boolean
---@field is_ordered boolean Messages and views share one queue.
---@field tasks integer The coroutines of Run:spawn that have not returned.
---@field violations string[]
---@field violated table<string, boolean> The rules that `violations` has a line for.
---@field coverage table<string, integer>
---@field hash? string
local Run = {}
Run.__index = Run

local NAMES = { "ann", "bob", "cho", "dan", "eve" }
local ORDERED_STACKS = { vsync = true, total = true, raft = true }
local MAX_WAIT = 900 -- Longer than all the delays of a workload together.

--- Creates the simulation for a plan, without members.
---@param plan table
---@return swarm.EdgesRun
function Run.new(plan)
  return setmetatable({
    sim = neap.sim { seed = plan.seed, latency = plan.net.latency, direct = plan.rng:chance(0.5) },
    plan = plan, choices = plan.choices, rng = plan.rng, names = { unpack(NAMES, 1, plan.count) },
    is_raft = plan.stack == "raft", is_ordered = ORDERED_STACKS[plan.stack] or false,
    channels = {}, tasks = 0, violations = {}, violated = {}, coverage = {},
  }, Run)
end

--- Returns the virtual time.
---@return number
function Run:now() return self.sim:now() / 1e9 end

--- Suspends the calling coroutine. Does not yield if `seconds` is 0.
---@param seconds number
function Run.sleep(seconds)
  if seconds > 0 then neap.sleep(neap.duration(seconds, "s")) end
end

--- Prints a line in a verbose run.
---@param format string
function Run:log(format, ...)
  if self.plan.verbose then print(("%10.4f  %s"):format(self:now(), format:format(...))) end
end

--- Counts an outcome of the workload.
---@param event string
---@param amount? integer default 1
function Run:count(event, amount)
  event = event:match "^stack " and event or self.plan.workload.name .. ": " .. event
  self.coverage[event] = (self.coverage[event] or 0) + (amount or 1)
end

--- Records a violation, unless the same rule has been violated before.
---@param rule string
---@param format string
function Run:fail(rule, format, ...)
  if self.violated[rule] then return end
  self.violated[rule] = true
  local text = ("%s on %s: %s: %s"):format(self.plan.workload.name, self.plan.stack, rule,
    format:format(...))
  self:log("VIOLATION %s", text)
  table.insert(self.violations, text)
end

--- Calls `f` in a coroutine after a delay. Run:finish waits for it.
---@param delay number
---@param f function
function Run:spawn(delay, f)
  self.tasks = self.tasks + 1
  self.sim:spawn(function()
    Run.sleep(delay)
    f()
    self.tasks = self.tasks - 1
  end)
end

--- Runs until `condition` holds, or records a violation.
---@param what string
---@param condition fun(): any
---@return boolean holds
function Run:await(what, condition)
  local deadline = self:now() + MAX_WAIT
  while not condition() do
    if self:now() > deadline then
      self:fail("stuck", "waited %d s for %s", MAX_WAIT, what)
      return false
    end
    self.sim:run "250ms"
  end
  return true
end

--- Waits for the coroutines of Run:spawn.
---@param what string what they do
---@return boolean have_returned
function Run:finish(what)
  return self:await(what, function() return self.tasks == 0 end)
end

--- Joins the group, and yields until that is done. The calling coroutine then belongs to the
--- member. An error in a handler is a violation.
---@param name string
---@param on neap.Handlers
---@return neap.Channel
function Run:join(name, on)
  local on_view = on.view
  function on.view(view)
    self:log("%s has the view %s", name, table.concat(view.members, " "))
    if on_view then on_view(view) end
  end
  function on.warning(warning) self:log("%s warns: %s", name, warning.text) end
  on.error = on.error or function(text) self:fail("handler raised", "at %s: %s", name, text) end
  local with = self.is_raft and { raft = { voters = table.concat(self.names, ",") } } or nil
  self.channels[name] = neap.assert(neap.join("edges",
    { stack = self.plan.stack, name = name, on = on, with = with }))
  return self.channels[name]
end

--- Forms a group of the first members, and then gives the network its loss and jitter.
---@param count integer
---@param join fun(name: string, index: integer) calls Run:join
function Run:form(count, join)
  for index = 1, count do
    self:spawn(0, function() join(self.names[index], index) end)
    if not self.is_raft then self:finish "a join" end
  end
  self:finish "the joins"
  self.sim:run "3s"
  self.sim:set(self.plan.net)
end

--- Returns the names of all members but one.
---@param name string
---@return string[]
function Run:others(name)
  local others = {}
  for _, other in ipairs(self.names) do
    if other ~= name then table.insert(others, other) end
  end
  return others
end

return Run
