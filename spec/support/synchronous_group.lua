-- A simulated group on the vsync or total stack, whose members log what they deliver.
--
--     local g = synchronous_group.form({ "ann", "bob" }, { seed = 7, stack = "total" })
--     g.ann:send "a1"
--     g:run "1s"
--     print(g:log "bob")   --> a1 {ann bob} ...

local neap = require "neap"

local synchronous_group = {}

local Group = {}
Group.__index = Group

--- Opens a channel. Its log has the body of each message and "{members}" for each view.
function Group:join(name)
  local log, views, warnings = {}, {}, {}
  self.logs[name], self.views[name], self.warnings[name] = log, views, warnings
  self[name] = assert(self.sim:join("spec", {
    stack = self.stack, name = name, with = self.with,
    on = {
      message = function(msg) log[#log + 1] = msg.body or "null" end,
      view = function(view)
        log[#log + 1] = "{" .. table.concat(view.members, " ") .. "}"
        views[#views + 1] = view
      end,
      warning = function(warning) warnings[#warnings + 1] = tostring(warning.text or warning) end,
    },
  }))
  return self[name]
end

--- Advances virtual time.
function Group:run(time) self.sim:run(time) end

--- Runs in steps of `step` (default 10 ms) until `condition` returns true, for up to 10,000 steps.
function Group:run_until(condition, step)
  for _ = 1, 10000 do
    if condition() then return end
    self.sim:run(step or "10ms")
  end
  error("the condition did not become true", 2)
end

--- Returns the last view that a member has delivered, or nil.
function Group:view(name) return self.views[name][#self.views[name]] end

--- Runs until the named members have delivered a common view with no others and are not flushing.
function Group:agree(names)
  self:run_until(function()
    for _, name in ipairs(names) do
      local view, first = self:view(name), self:view(names[1])
      if not view or #view.members ~= #names or view.id ~= first.id then return false end
      if self:phase(name) ~= "idle" then return false end
    end
    return true
  end)
end

--- Returns the phase of a member's flush.
function Group:phase(name) return self[name].stack.flush:status().phase end

--- Returns what a member has delivered since the group was formed, separated by spaces.
function Group:log(name) return table.concat(self.logs[name], " ") end

--- Drops the flush messages of one type from one member to another. Returns the id of the rule.
function Group:drop(type, from, to)
  return self.sim:drop { layer = "flush", type = type, from = from, to = to }
end

--- Asserts that no checker has reported a violation, and closes the simulation.
function Group:close()
  local violations = self.sim:violations()
  self.sim:close()
  assert(#violations == 0, table.concat(violations, "\n"))
end

--- Joins the members in the given order and clears their logs.
---@param options? table `stack` (default "vsync"), `with`, and settings for neap.sim
function synchronous_group.form(names, options)
  options = options or {}
  local seed = options.seed or 1
  local g = setmetatable({
    -- With even seeds, messages skip the layers that ignore them, as they do outside the simulator.
    sim = neap.sim { seed = seed, direct = seed % 2 == 0, latency = options.latency or "1ms",
      jitter = options.jitter },
    stack = options.stack or "vsync", with = options.with, logs = {}, views = {}, warnings = {},
  }, Group)
  for i, name in ipairs(names) do
    g:join(name)
    g:agree { unpack(names, 1, i) }
  end
  g:run "1s"
  for _, name in ipairs(names) do
    for i = #g.logs[name], 1, -1 do g.logs[name][i] = nil end
  end
  return g
end

return synchronous_group
