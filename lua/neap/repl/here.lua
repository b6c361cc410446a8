-- here: neap.repl(), the prompt at any point of a script.
--
--     neap.repl()         the members of the world that runs; else of a sim among the caller's
--                         locals, which stands still meanwhile
--     neap.repl(sim)      of this one
--
-- The caller's locals can be read and written.  It goes on when the prompt ends.  In neap.run the
-- group goes on while one types: the coroutine that called waits, like any other.

local PRIVATE = require "neap.runtime.private"
local World = require "neap.runtime.world"
local core = require "neap.core"
local reader = require "neap.repl.reader"
local scope_of = require "neap.repl.scope"
local session = require "neap.repl.session"
local words = require "neap.repl.commands"

local function is_sim(value)
  return type(value) == "table" and debug.getmetatable(value) == require "neap.sim"
end

-- A simulation among the locals of the caller, by the order of their names.
local function sim_in(scope)
  local names = {}
  scope.learn(names)
  table.sort(names)
  for _, name in ipairs(names) do
    local _, value = scope.get(name)
    if is_sim(value) then return value end
  end
end

-- Reads while the world goes on: the coroutine that called sleeps until there is something.
local function read_in_run(self, world)
  local watch = core.line_watch(world.handle)
  local breaks = core.is_tty(0) and core.line_watch(world.handle, true)
  local function sleep_until(f)
    local waiter = world:waiter()
    world.poll_repl = function() if f() then waiter.wake() end end
    world:wait(waiter)
  end
  reader.read(self, function()
    if watch then sleep_until(core.line_input) end -- A file can always be read.
  end, function(finished)
    if watch then core.line_unwatch(watch) end -- Lines that wait would wake the world without end.
    sleep_until(finished)
    watch = watch and core.line_watch(world.handle)
  end)
  world.poll_repl = nil
  if watch then core.line_unwatch(watch) end
  if breaks then core.line_unwatch(breaks) end
end

return function(sim)
  local scope = scope_of(2)
  local world = World.current()
  if not is_sim(sim) then
    sim = world and world.sim or not world and sim_in(scope) or nil
  end
  world = sim and sim.world or world
  local self = session.new { world = world, sim = sim, scope = scope, print = reader.print,
    colour = reader.colour() }
  if sim then
    self.still = function() if World.current() ~= world then sim:run(0) end end
    self.join = function(name)
      local first = self.members[self.names()[1]]
      return sim:join(first.cluster, { stack = first[PRIVATE].description,
        name = name })
    end
  end
  words.add(self)
  if core.is_tty(0) then
    self.print(("%s; help() tells more, ^D goes on"):format(#self.names() > 0
      and table.concat(self.names(), " ") or "no members here"))
  end
  if world and not sim then
    read_in_run(self, world)
  else
    reader.read(self, function() end)
  end
end
