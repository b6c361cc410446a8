-- Reads lines from standard input without blocking the event loop.

local C = require "neap.base.cdef"
local core = require "neap.core"

local stdin = {}

local function start(world)
  -- Pipes and terminals are polled. A regular file is always readable and gets no watch.
  world.stdin = { bytes = "", watch = core.line_watch(world.handle) }
  return world.stdin
end

local function pop_line(state)
  local line, rest = state.bytes:match "^([^\n]*)\n(.*)$"
  if line then
    state.bytes = rest
    return line
  end
  if state.ended and state.bytes ~= "" then
    line, state.bytes = state.bytes, ""
    return line
  end
end

local function fill_buffer(state)
  local bytes = core.line_read(0)
  if bytes then state.bytes = state.bytes .. bytes else state.ended = true end
  if state.ended and state.watch then
    C.neap_bind_line_unwatch(state.watch)
    state.watch = nil
  end
end

--- Yields until a complete line is available.
---@param world table
---@return string|nil line without the newline; nil at the end of the input
function stdin.read_line(world)
  world:check_can_wait "read_line"
  local state = world.stdin or start(world)
  while true do
    local line = pop_line(state)
    if line then return line end
    if state.ended then return nil end
    if state.watch then
      state.waiter = world:waiter()
      world:wait(state.waiter)
    else
      fill_buffer(state)
    end
  end
end

--- Dispatches pending input to attached REPLs, and to neap.repl or read_line.
--- On a real network, the event loop calls this before every iteration.
---@param world table
function stdin.poll(world)
  if world.repl_server then world.repl_server:serve() end
  if world.poll_repl then return world.poll_repl() end
  local state = world.stdin
  if not state or not state.watch or not C.neap_bind_line_input() then return end
  fill_buffer(state)
  if state.waiter then state.waiter.wake() end
end

return stdin
