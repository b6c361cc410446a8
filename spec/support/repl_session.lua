-- A REPL session with simulated members that captures its output instead of using a terminal.
--
--     local t = repl_session.new { "ann", "bob" }
--     local output = t:eval "status()"

local errors = require "neap.base.errors"
local neap = require "neap"
local session = require "neap.repl.session"
local commands = require "neap.repl.commands"

-- The callback that collects output must never be interrupted. The REPL interrupts only code from
-- outside Neap's source directory, so load the callback under a file name inside that directory.
local collector = load("local t = ... return function(text) table.insert(t.out, text) end",
  errors.source_prefix .. "typed")

local ReplSession = {}
ReplSession.__index = ReplSession

--- Creates the members and the session.
---@param names? string[] default: ann, bob, cho
---@param options? table `stack`, `seed`, `log` (packet log size) and the session's read-only flag
function ReplSession.new(names, options)
  options = options or {}
  local sim = neap.sim { latency = "1ms", seed = options.seed or 1, log = options.log or 100,
    record = true }
  local self = setmetatable({ sim = sim, out = {}, members = {} }, ReplSession)
  for _, name in ipairs(names or { "ann", "bob", "cho" }) do
    self.members[name] = assert(sim:join("chat", { stack = options.stack or "lan", name = name }))
  end
  sim:run "3s"
  self.session = session.new { world = sim.world, sim = sim, readonly = options.readonly,
    print = collector(self) }
  self.session.run_due = function() sim:run(0) end
  self.session.join = function(name) return sim:join("chat", { stack = "lan", name = name }) end
  self.session.env.sim = sim
  commands.register(self.session)
  return self
end

--- Evaluates one line of input.
---@return string output
---@return string state "done", or "more" if the input is incomplete
function ReplSession:eval(text)
  self.out = {}
  local state = session.run(self.session, text)
  return table.concat(self.out, "\n"), state
end

--- Returns the session's failure flag, which is set when an input raises or returns an error.
function ReplSession:failed() return self.session.failed end

--- Closes the simulation.
function ReplSession:close() self.sim:close() end

return ReplSession
