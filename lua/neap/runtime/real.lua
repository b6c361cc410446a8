-- Creates the event loop ("world") that uses real sockets and timers, through libuv, instead of the
-- simulator. Each neap.run, and each REPL on the real network, has one.

local C = require "neap.base.cdef"
local World = require "neap.runtime.world"
local core = require "neap.core"
local escape = require "neap.base.escape"
local input = require "neap.base.input"

local real = {}

--- Returns an observer for each new world, or nil. A module of a higher level replaces it.
---@type fun(): Observer?
function real.new_observer() end

--- Creates an event loop with real sockets and timers. The caller releases it with World:finish.
---@return table world
function real.new()
  World.check_not_in_stack_file()
  local observer = real.new_observer()
  local handle, env = core.real()
  local world = World.new(handle, env)
  function world:default_name() return core.generate_name(self.handle) end
  world.wall_clock = C.neap_real_wall_clock -- For captures and map versions; never for layers.
  if observer then world:add_observer(observer) end
  return world
end

--- Tests whether NEAP_REPL asks for a REPL server. Raises an error unless it is 0, 1 or empty.
---@return boolean
function real.is_repl_requested()
  local value = input.variable "NEAP_REPL" or ""
  if not value:find "^[01]?$" then
    error(escape.format("NEAP_REPL must be 0 or 1, got '%s'", value), 0)
  end
  return value == "1"
end

return real
