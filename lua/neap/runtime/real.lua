-- The real world: libuv sockets and timers. Each neap.run or live REPL creates one.

local World = require "neap.runtime.world"
local core = require "neap.core"

local real = {}

--- Creates a real world. The caller releases it with World:finish.
---@return table world
function real.new()
  local handle, env = core.real()
  local world = World.new(handle, env)
  function world:default_name()
    self.names = (self.names or 0) + 1
    return ("%s-%d-%d"):format(core.host(), core.pid(), self.names)
  end
  world.calendar = os.time -- Only for capture timestamps; protocols never see wall-clock time.
  return world
end

return real
