-- Creates the default session of `neap repl`: a simulated group whose members have already joined.
--
-- The run and the user's input are recorded from the start, for the command `record`.
-- The stacks get the checkers of their guarantees, which the REPL does not list as layers.

local application = require "neap.repl.application"
local changes = require "neap.repl.changes"
local checkers = require "neap.stack.checkers"
local commands = require "neap.repl.commands"
local input = require "neap.base.input"
local manual = require "neap.sim.manual"
local neap = require "neap.api"
local session = require "neap.repl.session"
local stacks = require "neap.stack"

-- Number of 100 ms periods to wait until every view contains all members.
local MAX_JOIN_STEPS = 300

-- Advances the simulation outside the commands that report breakpoints, and prints a violation.
local function run_and_check(self, duration)
  local seen = #self.sim:violations()
  self.sim:run(duration)
  local violation = self.sim:violations()[seen + 1]
  if violation then self.notify("guarantee violated: " .. violation) end
end

local function form_group(self, nodes)
  for _ = 1, MAX_JOIN_STEPS do
    if changes.has_formed(self, nodes) then break end
    run_and_check(self, "100ms")
  end
  run_and_check(self, 0)
end

--- Creates a simulation and its session, and runs until all members have joined.
---@param options table `nodes` (such as "ann,bob") and optionally `stack`, `group`, `seed`, `loss`,
---  `program`, `manual`, `no_checkers`, `print` and `colour`. Without `print`, output is
---  discarded.
---@return ReplSession|nil session the caller must close `session.sim`
---@return string? error
return function(options)
  local sim = neap.sim { seed = tonumber(options.seed or 1), latency = "1ms", report = true,
    record = true }
  if options.manual then sim:manual(manual.find_layer(options.stack or "lan", true)) end
  local self = session.new { world = sim.world, sim = sim, colour = options.colour,
    print = options.print or function() end }
  self.run_due = function() run_and_check(self, 0) end
  local nodes = input.list(options.nodes or "")
  local function adapt_stack(stack)
    if not options.no_checkers then stack = checkers.add_hidden(stack) end
    return stack, stacks.with_members(stack, nil, nodes)
  end
  sim.world.adapt_stack, sim.world.on_output = adapt_stack, self.notify
  self.join = function(name)
    if options.program then
      sim:start(name, options.program)
      return true
    end
    local stack, with = adapt_stack(options.stack or "lan")
    return application.join(self, name, function(on)
      return sim:join(options.group or "chat", { stack = stack, name = name, with = with, on = on })
    end)
  end
  self.env.sim = sim
  self.is_forming = true -- Views are not printed meanwhile.
  commands.register(self)
  for _, name in ipairs(nodes) do
    local channel, code, detail = self.join(name)
    if not channel then
      local ok, traceback = pcall(sim.world.raise_errors, sim.world) -- Of a layer's `open`.
      sim:close()
      if not ok then return nil, traceback end
      return nil, ("member '%s' cannot join: %s: %s"):format(name, code, tostring(detail))
    end
  end
  local ok, problem = pcall(form_group, self, nodes)
  if not ok then self.report_error(problem) end
  self.is_forming = false
  if self.after_run then self.after_run() end
  if options.loss then sim:set { loss = tonumber(options.loss) } end
  self.before_run = function(text) sim.world.recorder:add { "typed", text } end
  return self
end
