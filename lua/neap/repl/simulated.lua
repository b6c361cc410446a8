-- Creates the default session of `neap repl`: a simulated group whose members have already joined.
--
-- The run and the user's input are recorded from the start, for the command `record`.
-- The stacks get the checkers of their guarantees, which the REPL does not list as layers.

local application = require "neap.repl.application"
local checkers = require "neap.stack.checkers"
local commands = require "neap.repl.commands"
local introspect = require "neap.runtime.introspect"
local neap = require "neap.api"
local session = require "neap.repl.session"
local stacks = require "neap.stack"

local PACKET_LOG_SIZE = 4000 -- Number of recent packets available to ladder().
-- Number of 100 ms periods to wait until every view contains all members.
local MAX_JOIN_STEPS = 300

-- Without membership, there is nothing to wait for, and the user sees the protocol from its start.
local function all_joined(self)
  for _, name in ipairs(self.order) do
    local view = self.members[name]:view()
    local is_complete = view and #view.members == #self.order
    if not is_complete and introspect.has_membership(self.members[name]) then return false end
  end
  return true
end

-- Advances the simulation outside the commands that report breakpoints, and prints a violation.
local function run_and_check(self, duration)
  local seen = #self.sim:violations()
  self.sim:run(duration)
  local violation = self.sim:violations()[seen + 1]
  if violation then self.notify("guarantee violated: " .. violation) end
end

local function form_group(self)
  for _ = 1, MAX_JOIN_STEPS do
    if all_joined(self) then break end
    run_and_check(self, "100ms")
  end
  run_and_check(self, 0)
  self.is_forming = false
end

--- Creates a simulation and its session, and runs until all members have joined.
---@param options table `nodes` (such as "ann,bob") and optionally `stack`, `group`, `seed`, `loss`,
---  `no_checkers`, `print` and `colour`. Without `print`, output is discarded.
---@return ReplSession|nil session the caller must close `session.sim`
---@return string? error
return function(options)
  local sim = neap.sim { seed = tonumber(options.seed or 1), latency = "1ms", log = PACKET_LOG_SIZE,
    report = true, record = true }
  local self = session.new { world = sim.world, sim = sim, colour = options.colour,
    print = options.print or function() end }
  self.run_due = function() run_and_check(self, 0) end
  local nodes = {}
  for name in (options.nodes or ""):gmatch "[^,%s]+" do table.insert(nodes, name) end
  self.join = function(name)
    local stack = options.stack or "lan"
    if not options.no_checkers then stack = checkers.add_hidden(stack) end
    return application.join(self, name, function(on)
      return sim:join(options.group or "chat", { stack = stack, name = name,
        with = stacks.with_members(stack, nil, nodes), on = on })
    end)
  end
  self.env.sim = sim
  self.is_forming = true -- Views are not printed meanwhile.
  commands.register(self)
  for _, name in ipairs(nodes) do
    local channel, code, detail = self.join(name)
    if not channel then
      sim:close()
      return nil, ("member '%s' cannot join: %s: %s"):format(name, code, tostring(detail))
    end
  end
  self.names() -- Updates self.members and self.order.
  form_group(self)
  if options.loss then sim:set { loss = tonumber(options.loss) } end
  self.before_run = function(text) sim.world.recorder:add { "typed", text } end
  return self
end
