-- Implements neap.repl(), which opens a REPL in the middle of a script.
--
-- The session uses the simulation passed as the argument. Without one it uses the running event
-- loop, or else a simulation found among the caller's variables. The user can read and assign the
-- caller's locals.
-- Inside neap.run, only the calling coroutine is suspended and the group keeps running.

local World = require "neap.runtime.world"
local core = require "neap.core"
local errors = require "neap.base.errors"
local introspect = require "neap.runtime.introspect"
local reader = require "neap.repl.reader"
local new_scope = require("neap.repl.scope").new
local session = require "neap.repl.session"
local commands = require "neap.repl.commands"

local function is_sim(value)
  return type(value) == "table" and debug.getmetatable(value) == require "neap.sim"
end

-- Searches the variables of neap.repl's caller in alphabetical order. Returns the first simulation
-- found, or nil.
local function find_sim(scope)
  local names = {}
  scope.append_names(names)
  table.sort(names)
  for _, name in ipairs(names) do
    local _, value = scope.get(name)
    if is_sim(value) then return value end
  end
end

-- Runs the REPL without blocking the event loop: the calling coroutine yields until input arrives.
local function read_live(self, world)
  world:check_can_wait "repl"
  local ok, problem = pcall(reader.read_live, self, function(is_done)
    local waiter = world:waiter()
    world.poll_repl = function() if is_done() then waiter.wake() end end
    world:wait(waiter)
  end)
  if not ok then self.report_error(problem) end
  world.poll_repl = nil
end

--- Runs a REPL until the user quits. neap.repl must tail-call this function, so that the script is
--- one level up the call stack.
---@param sim? neap.Sim
return function(sim)
  local scope = new_scope(2)
  local world = World.current()
  if not is_sim(sim) then
    sim = world and world.sim or not world and find_sim(scope) or nil
  end
  world = sim and sim.world or world
  local self = session.new { world = world, sim = sim, scope = scope, print = reader.print,
    colour = reader.colour() }
  if sim then
    self.run_due = function() if World.current() ~= world then sim:run(0) end end
    self.join = function(name)
      local first = self.members[self.names()[1]]
      return sim:join(first.group, { stack = introspect.description(first),
        name = name })
    end
  end
  local outer_debugger = errors.debugger
  commands.register(self)
  if core.is_tty(0) then
    local names = #self.names() > 0 and table.concat(self.names(), " ") or "none"
    self.print(("Members: %s. Type help() for help, or Ctrl-D to continue."):format(names))
  end
  if world and not sim then
    read_live(self, world)
  else
    reader.read(self, function() end)
  end
  if sim then errors.debugger = outer_debugger end
end
