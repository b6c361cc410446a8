-- REPL commands that debug the user's Lua code: tasks and locals.
--
-- locals() shows the variables at the latest error. By the time that the user types it, the stack
-- has been unwound, and the message of a failed handler has been freed. errors.traceback therefore
-- calls save_error while the error is being raised, to copy the variables. A simulated session does
-- that for all errors. A live session does it only for errors of its own input, so that it does not
-- slow down the application.

local World = require "neap.runtime.world"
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
local scope = require "neap.repl.scope"
local serialize = require "neap.base.serialize"
local show = require "neap.repl.show"
local task = require "neap.repl.task"
local tasks = require "neap.debug.tasks"
local to_text = require "neap.base.to_text"

local code = { title = "Debug Lua code" }

code.usage = {
  { "tasks", "tasks(bob)", "list bob's coroutines, with what each waits for and where; tasks() "
    .. "lists those of this process or simulation; one that nothing can resume is listed only "
    .. "until it is collected" },
  { "locals", "locals()", "show the variables where the latest error occurred, or at neap.repl(); "
    .. "locals(2) shows those of the caller",
    example = "pcall(run_until, function() local price = 5; error(price) end); locals()" },
}

local MAX_VALUE_BYTES = 70 -- Of one variable in the listing.

-- ---- Copying variables --------------------------------------------------------------------------

-- Returns a form of `value` that stays valid after its handler has ended. A message becomes a table
-- of its fields, and a pointer becomes a placeholder.
local function detach(value)
  if type(value) ~= "cdata" then return value end
  if not ffi.istype(message.box, value) then
    local is_pointer = tostring(ffi.typeof(value)):find "[*&]" -- Such as msg.data.
    return is_pointer and "(a pointer)" or value
  end
  if value.m == nil then return to_text(value) end
  return { from = value.from, to = value.to, seqno = value.seqno, body = value.body,
    value = serialize.from_body(value.body, value.literal) }
end

-- Like detach, but also handles the two kinds of table whose contents Neap may free: a batch of
-- messages, and a layer's `self`. Other tables are not copied.
local function copy(value)
  if type(value) ~= "table" then return detach(value) end
  local is_batch = ffi.istype(message.box, rawget(value, 1))
  if not (is_batch or rawget(value, layer_api.INSTANCE)) then return value end
  local result = {}
  for key, field in keys.each(value) do result[key] = detach(field) end -- any order: copies
  result[layer_api.INSTANCE] = nil
  return result
end

-- Adds to each frame the `names` of its locals and upvalues, and their `values`.
local function copy_variables(thread, frames)
  for _, frame in ipairs(frames) do
    frame.values, frame.names = scope.read(thread, frame.level)
    for _, name in ipairs(frame.names) do frame.values[name] = copy(frame.values[name].value) end
  end
  return frames
end

local function save_error(session, text, thread, frames)
  local world = session.world
  if World.current() and World.current() ~= world then return end -- Another simulation's error.
  -- If several errors occur in one step of a simulation, the REPL prints the first, so keep its
  -- variables.
  if session.sim and (world.unhandled_count > 0 or world.layer_failures[1]) then return end
  copy_variables(thread, frames)
  -- An error with no frame but the prompt's, and no variables, is probably a typo. It must not
  -- replace the error that the user is examining.
  if not (errors.is_more_than_prompt(frames) or frames[1] and frames[1].names[1]) then return end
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
  local name, world = introspect.name_of(member or session.used), session.world
  if not world then errors.raise "tasks: this REPL has no event loop or simulation" end
  if name == nil or world.processes[name] then return tasks.list(world, name) end
  if not session.is_remote(name) then return tasks.list(world, session.member(name).name) end
  return task.run(session, "tasks", inspector.ask, session.member(), name, { "tasks" })
end

--- Defines the REPL commands tasks and locals, and makes a simulation stop at unhandled errors.
function code.register(session, define)
  define("tasks", function(member) return tasks.format(list_tasks(session, member)) end)
  define("locals", function(number) return locals(session, number) end)
  if session.readonly then return end
  local function on_error(...) save_error(session, ...) end
  session.debugger = { world = session.world, on_error = on_error }
  if session.sim then errors.debugger = session.debugger end
end

return code
