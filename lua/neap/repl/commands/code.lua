-- REPL commands that debug the user's Lua code: tasks and locals.
--
-- The frames of an error are gone by the time that the REPL prints it, and a handler's message has
-- been freed. errors.traceback therefore lets the session copy the variables first. A live session
-- does so only for its own input, so that a service's errors cost nothing more.

local argument = require "neap.base.argument"
local errors = require "neap.base.errors"
local ffi = require "ffi"
local format = require "neap.base.format"
local inspector = require "neap.debug.remote"
local introspect = require "neap.runtime.introspect"
local keys = require "neap.base.keys"
local layer_api = require "neap.layer.instance"
local message = require "neap.runtime.message"
local readonly = require "neap.repl.readonly"
local show = require "neap.repl.show"
local task = require "neap.repl.task"
local tasks = require "neap.debug.tasks"

local code = { title = "Debug Lua code" }

code.usage = {
  { "tasks", "tasks(bob)", "list bob's coroutines, with what each waits for and where; tasks() "
    .. "lists those of this process or simulation" },
  { "locals", "locals()", "show the variables where the latest error occurred, or at neap.repl(); "
    .. "locals(2) shows those of the caller",
    example = "pcall(run_until, function() local price = 5; error(price) end); locals()" },
}

-- A handler may fail for every message, so the copies must be cheap. Beyond these limits, which are
-- guesses, a table is kept as it is and shows later changes.
local MAX_COPIED_VALUES, MAX_COPIED_DEPTH = 10000, 8
local MAX_VALUE_BYTES = 70 -- Of one variable in the listing.

-- ---- Copying variables --------------------------------------------------------------------------

local copy

local function copy_table(copier, original, depth)
  local meta = debug.getmetatable(original)
  local is_object = meta and rawget(meta, "__tostring") -- For example a channel or a timer.
  if is_object or depth > MAX_COPIED_DEPTH then return original end
  local result = {}
  copier.copies[original] = result
  for key, value in keys.each(original) do -- any order: each entry is copied
    copier.values_left = copier.values_left - 1
    if copier.values_left < 0 then
      copier.copies[original] = original
      return original
    end
    if key ~= layer_api.INSTANCE then result[key] = copy(copier, value, depth + 1) end
  end
  return result
end

function copy(copier, value, depth)
  if type(value) == "table" then return copier.copies[value] or copy_table(copier, value, depth) end
  if type(value) ~= "cdata" then return value end
  if not ffi.istype(message.box, value) then
    local is_pointer = tostring(ffi.typeof(value)):find "[*&]" -- Such as msg.data.
    return is_pointer and "(a pointer)" or value
  end
  if value.m == nil then return tostring(value) end
  return { from = value.from, to = value.to, seqno = value.seqno, body = value.body }
end

-- Adds to each frame the `names` of its locals and upvalues, and copies of their `values`.
local function copy_variables(thread, frames)
  local copier = { copies = {}, values_left = MAX_COPIED_VALUES }
  for _, frame in ipairs(frames) do
    local names, values, is_listed = {}, {}, {}
    local function add_all(get)
      for index = 1, math.huge do
        local name, value = get(index)
        if not name then return end
        if keys.is_name(name) then -- The compiler's own have names such as "(for index)".
          if not is_listed[name] then table.insert(names, name) end
          is_listed[name], values[name] = true, value
        end
      end
    end
    local function get_local(index) return debug.getlocal(thread, frame.level, index) end
    add_all(get_local)
    add_all(function(index) return debug.getupvalue(frame.func, index) end)
    add_all(get_local) -- A local hides an upvalue of the same name.
    for _, name in ipairs(names) do values[name] = copy(copier, values[name], 1) end
    frame.names, frame.values = names, values
  end
  return frames
end

local function save_error(session, text, thread, frames)
  local world = session.world
  -- If several errors occur in one step of a simulation, the REPL prints the first.
  if session.sim and (world.unhandled_count > 0 or world.layer_failures[1]) then return end
  copy_variables(thread, frames)
  -- A typo at the prompt must not replace the error that the user is examining.
  if not (errors.has_calls(frames) or frames[1] and frames[1].names[1]) then return end
  session.last_error = { text = text:match "[^\n]*", frames = frames }
end

-- ---- Commands -----------------------------------------------------------------------------------

-- Returns the frames of the latest error, followed by those of the caller of neap.repl.
local function list_frames(session)
  local frames = keys.copy(session.last_error and session.last_error.frames or {})
  local thread = session.scope and session.scope.thread
  for _, frame in ipairs(thread and copy_variables(thread, errors.frames(thread)) or {}) do
    table.insert(frames, frame)
  end
  return frames
end

local function locals(session, number)
  if session.readonly then readonly.refuse "locals()" end -- A variable may hold a secret.
  local frames = list_frames(session)
  if not frames[1] then
    errors.raise("locals: there is no frame to show; one exists after an error in a simulation or "
      .. "at the prompt, and at neap.repl()")
  end
  number = argument.integer("locals", "the frame", number or 1, 1, #frames + 1)
  local frame = frames[number]
  local lines = { ("frame %d of %d: %s"):format(number, #frames, tasks.format_frames { frame }) }
  if session.last_error and session.last_error.frames[number] then
    table.insert(lines, 1, "error: " .. session.last_error.text)
  end
  for _, name in ipairs(frame.names) do
    local value = format.printable(show.line(frame.values[name]), MAX_VALUE_BYTES)
    table.insert(lines, ("  %s = %s"):format(name, value))
  end
  local text = table.concat(lines, "\n")
  return setmetatable(keys.copy(frame.values), { __tostring = function() return text end })
end

local function list_tasks(session, member)
  local name, world = introspect.name_of(member), session.world
  if not world then errors.raise "tasks: this REPL has no event loop or simulation" end
  if name == nil or world.processes[name] then return tasks.list(world, name) end
  local is_remote = session.is_member(name) and not session.members[name]
  if not is_remote then return tasks.list(world, session.member(name).name) end
  return task.run(session, "tasks", inspector.ask, session.member(), name, { "tasks" })
end

--- Defines the REPL commands tasks and locals, and makes a simulation stop at unhandled errors.
function code.register(session, define)
  define("tasks", function(member) return tasks.format(list_tasks(session, member)) end)
  define("locals", function(number) return locals(session, number) end)
  if session.readonly then return end
  function session.debugger(text, thread, frames) save_error(session, text, thread, frames) end
  if not session.sim then return end
  errors.debugger, session.world.stops_at_error = session.debugger, true
end

return code
