-- Usage errors, error codes and tracebacks.
--
-- An invalid argument is often detected several calls deep inside Neap. This module walks up the
-- call stack and reports it at the application's line instead. Layers written in Lua count as
-- application code, including those shipped in neap/layer/builtin/.

local C = require "neap.base.cdef"
local core = require "neap.core"
local coroutine = require "neap.base.coroutine"
local escape = require "neap.base.escape"
local ffi = require "ffi"
local keys = require "neap.base.keys"
local to_text = require "neap.base.to_text"

-- Reporting an error must work even if the application reuses the names of these globals.
local debug, getfenv, pcall, rawget, select, type = debug, getfenv, pcall, rawget, select, type
local error, ipairs, math, table, unpack, xpcall = error, ipairs, math, table, unpack, xpcall

local errors = {}

--- The common prefix of the chunk names of Neap's modules, including the leading "@".
errors.source_prefix = debug.getinfo(1, "S").source:match "^(.*/)base/errors%.lua$" or "@./"

--- The last error that was caught in a coroutine and raised again outside it, which loses the
--- traceback. `neap run` prints the traceback saved here.
---@type { value: any, traceback: string }?
errors.rethrown = nil

local PREFIX, LAYERS_PREFIX = errors.source_prefix, errors.source_prefix .. "layer/builtin/"
local STACKS_PREFIX = PREFIX .. "stacks/" -- Where `make install` puts the shipped stack files.
local MAX_FRAMES = 60 -- Limit on the call stack walk; deeper than any call chain inside Neap.

-- For neap_bind_is_user_code in csrc/bind/interrupt.c.
debug.getregistry()["neap.source_prefix"] = PREFIX
debug.getregistry()["neap.layers_prefix"] = LAYERS_PREFIX

--- Tests whether a chunk name belongs to Neap rather than to the application.
---@param source string
---@return boolean
function errors.is_internal(source)
  return source:sub(1, #PREFIX) == PREFIX and source:sub(1, #LAYERS_PREFIX) ~= LAYERS_PREFIX
    and source:sub(1, #STACKS_PREFIX) ~= STACKS_PREFIX
end

--- Finds the innermost Lua call frame that belongs to the application rather than to Neap.
---@param boundary? function stop and return nil on reaching a frame of this function
---@return string? location "file:line", or "?" if all frames are internal
---@return string? file
---@return integer? line
function errors.where(boundary)
  for level = 2, MAX_FRAMES do
    local frame = debug.getinfo(level, "Slf")
    if not frame then break end
    if boundary and frame.func == boundary then return nil end
    if not errors.is_internal(frame.source) and frame.currentline > 0 then
      return ("%s:%d"):format(frame.short_src, frame.currentline), frame.short_src,
        frame.currentline
    end
  end
  return "?", "?", 0
end

--- Returns "file:line" where a function of the application is defined, or nil for any other value.
---@param f any
---@return string? location
function errors.definition(f)
  local info = type(f) == "function" and debug.getinfo(f, "S")
  if not info or info.what == "C" or errors.is_internal(info.source) then return nil end
  return ("%s:%d"):format(info.short_src, math.max(info.linedefined, 1))
end

local location_override -- While errors.at() runs: the "file:line" that usage errors report.

--- Raises a usage error, prefixed with the application's file and line.
---@param format string as for escape.format, but "%s" keeps all digits of a number
---@param ... any
function errors.raise(format, ...)
  local values, count = { ... }, select("#", ...)
  for index = 1, count do
    if type(values[index]) == "number" then values[index] = to_text(values[index]) end
  end
  local location = location_override or errors.where()
  error(escape.format("%s: " .. format, location, unpack(values, 1, count)), 0)
end

--- Raises the result of a failed test, to which `neap run` adds no traceback.
---@param text string
function errors.raise_verdict(text)
  errors.rethrown = { value = text, traceback = text }
  error(text, 0)
end

debug.getregistry()["neap.raise"] = errors.raise -- For neap_bind_raise in csrc/bind/bind.c.

--- Calls f(...) and reports its usage errors at `location`. This is needed when the application's
--- frame is no longer on the call stack, for example after a tail call. f must not yield.
---@param location string "file:line"
---@param f function
---@return any result the first result of f
function errors.at(location, f, ...)
  local previous = location_override
  location_override = location
  local ok, result = pcall(f, ...)
  location_override = previous
  if not ok then error(result, 0) end
  return result
end

--- Why a call has failed: the `code` in its results `nil, code, detail`.
--- A service, an `apply` function or an operation of a Lua layer may return codes of its own.
---@alias neap.ErrorCode
---| "address" # A network address is in use, or does not belong to this host.
---| "closed" # The channel, replica or store is closed, or an error has stopped it.
---| "config" # A layer has rejected a parameter, or the argument of an operation.
---| "error" # A service or a message handler has raised an error, or the message was discarded.
---| "invalid" # A file or a reply cannot be read or is malformed.
---| "left" # The other member has left the view during the operation.
---| "memory" # There is not enough memory.
---| "mismatch" # linearizable_map:cas has found another value, and has changed nothing.
---| "no answer" # The mode of a call did not wait for this member, or it never confirmed a message.
---| "not a member" # The other member is not in the view, or is not running in the simulation.
---| "not joined" # This member has no view, because it is joining or rejoining.
---| "not linearizable" # history:check has found operations that cannot be ordered.
---| "over quota" # The write would exceed the quota of the maps, and has changed nothing.
---| "refused" # The operation is not possible with this stack, in this state or in this callback.
---| "reset" # A rejoin, a view change or a lost connection has interrupted the operation.
---| "skipped" # The member gives no result, because the request precedes a state that it fetches.
---| "split" # The other member is in another partition, or has returned from one.
---| "stopped" # The simulation has reached a breakpoint.
---| "system" # The operating system has reported an error, for example of a file or a socket.
---| "timeout" # The time limit has passed. What was already sent may still take effect.
---| "too big" # The data exceeds a size limit.
---| "too few" # Fewer members can acknowledge a multicast than `wait_for` requires.
---| "undecided" # history:check has run out of time or memory, or a torn record leaves a doubt.
---| "unknown" # A write to a replica may have taken effect, or may still do so.
---| "would block" # There is no capacity for the operation now; try again later.

--- Returns the name under which the Lua API reports an error code from C, such as "timeout".
---@param code integer negative
---@return string
function errors.code_name(code) return ffi.string(C.neap_code_text(code)) end

ffi.cdef 'const char *neap_errors_strerror(int number) asm("strerror");'

--- Describes an errno value.
function errors.strerror(number) return ffi.string(ffi.C.neap_errors_strerror(number)) end

local DEFAULT_DETAILS = {
  closed = "the channel is closed",
  ["not joined"] = "this member has no view; wait until it has joined",
  ["would block"] = "too many messages or requests are pending; try again later",
}

--- Returns `nil, code, detail`, with a general detail if `detail` is nil or empty.
---@param code neap.ErrorCode|integer a name, or a negative code from C
function errors.failure(code, detail)
  if type(code) ~= "string" then code = errors.code_name(code) end
  if detail and detail ~= "" then return nil, code, detail end
  return nil, code, DEFAULT_DETAILS[code] or "the stack has given no further reason"
end

--- The `__concat` of a table that has a `__tostring`.
function errors.concat(a, b) return to_text(a) .. to_text(b) end

--- Returns the table `fields` as the detail of a failure, which prints and concatenates as `text`.
---@param text? string by default, it names the members in `fields.missing`
function errors.detail(fields, text)
  text = text or "no confirmation from "
    .. (fields.missing[1] and table.concat(fields.missing, ", ") or "the group")
  return setmetatable(fields, { __tostring = function() return text end, __concat = errors.concat })
end

local MAX_TABLE_BYTES, MAX_TABLE_DEPTH = 500, 2 -- Of the text for a table's contents.

-- The text has no addresses, because it may be sent in a simulation.
local function contents(value, depth)
  local kind, meta = type(value), debug.getmetatable(value)
  if kind == "function" or kind == "thread" or kind == "userdata" then return kind end
  if kind ~= "table" or meta and rawget(meta, "__tostring") then return to_text(value) end
  if depth > MAX_TABLE_DEPTH then return "{...}" end
  local fields = {}
  for key, field in keys.each(value) do -- any order: sorted below
    fields[#fields + 1] = contents(key, depth + 1) .. " = " .. contents(field, depth + 1)
  end
  if not fields[1] then return "{}" end
  table.sort(fields)
  local text = table.concat(fields, ", ")
  return "{ " .. (#text > MAX_TABLE_BYTES and text:sub(1, MAX_TABLE_BYTES) .. "..." or text) .. " }"
end

--- Like `tostring`, but shows the contents of a table that has no `__tostring`. A faulty
--- `__tostring` can make it neither raise an error nor return another type.
---@return string
function errors.describe(value)
  local ok, text = pcall(contents, value, 1)
  return ok and text or "(error value cannot be converted to a string)"
end

--- Converts any error value to a string.
---@param value any for a table with a string field `message`, that field is used
---@return string
function errors.text(value)
  local text = type(value) == "table" and rawget(value, "message") or value
  return type(text) == "string" and text or errors.describe(value)
end

--- Returns the first line of an error without its position, which may be at another member.
---@param err any
---@return string
function errors.first_line(err)
  return (errors.text(err):gsub("^[?: ]+", ""):gsub("^[^\n:]*:%d+: [?: ]*", ""):match "^[^\n]*")
end

-- A deeper call stack is taken for a runaway recursion, of which only the innermost frames are
-- listed. Reaching a level takes time in proportion to its depth.
local MAX_LEVELS, RUNAWAY_FRAMES = 1000, 20

--- A traceback ends at this function; the frames outside it only started the event loop.
---@type function?
errors.event_loop = nil

--- Lists the application's frames in a thread, innermost first. Each is a result of debug.getinfo
--- with its `level`, its `place` as "file:line", and the name of the function that it is `calling`.
--- Its `name` is nil if Neap has called it, because that would be the name of Neap's variable.
---@param thread thread not the running one
---@return table[] frames with the field `is_cut` after a runaway recursion
function errors.frames(thread)
  local frames, callee = {}, {}
  for level = 0, MAX_LEVELS do
    local frame = debug.getinfo(thread, level, "Slnf")
    if not frame or frame.func == errors.event_loop then return frames end
    if frame.currentline > 0 and not errors.is_internal(frame.source) then
      frame.level, frame.calling = level, callee.name
      frame.place = ("%s:%d"):format(frame.short_src, frame.currentline)
      frames[#frames + 1] = frame
    else
      callee.name = nil
    end
    callee = frame
  end
  return { is_cut = true, unpack(frames, 1, RUNAWAY_FRAMES) }
end

--- Returns "file:line" of the application's innermost frame in a suspended coroutine, or nil.
---@param co thread
---@return string?
function errors.suspended_at(co)
  local frame = errors.frames(co)[1]
  return frame and frame.place
end

--- Tests whether frames say more than that an input of the REPL was running.
---@param frames table[] from errors.frames
---@return boolean
function errors.is_more_than_prompt(frames)
  for _, frame in ipairs(frames) do
    if frame.what ~= "main" or not frame.source:find "^=" then return true end
  end
  return false
end

local function format_frames(frames)
  local lines = { "\nstack traceback:" }
  for index, frame in ipairs(frames) do
    local name = frame.what == "main" and "main chunk"
      or frame.name and ("function '%s'"):format(frame.name)
      or ("function <%s:%d>"):format(frame.short_src, frame.linedefined)
    lines[index + 1] = ("%s: in %s"):format(frame.place, name)
  end
  if frames.is_cut then table.insert(lines, "...") end
  return table.concat(lines, "\n\t")
end

--- The means by which a REPL session shows the variables of an error.
---@class Debugger
---@field on_error fun(text: string, thread: thread, frames: table[]) runs while the frames exist
---@field world? World
---@field stop_time? number when an error has stopped the simulation during the current input

--- Set while a REPL debugs a simulation, which then stops at an unhandled error.
---@type Debugger?
errors.debugger = nil

-- After a stack overflow, the message handler has only a few slots. add_frames therefore runs in
-- another coroutine. That is created in advance, because an allocation may run finalizers. If one
-- of them overflows the stack again, LuaJIT aborts it and returns an arbitrary slot as the error.
local spare_coroutine

local function add_frames(text, thread, debugger)
  spare_coroutine = coroutine.create(add_frames)
  local frames = errors.frames(thread)
  if debugger then pcall(debugger.on_error, text, thread, frames) end
  if errors.is_more_than_prompt(frames) then return text .. format_frames(frames) end
  local is_bug_in_neap = text:find "^%S*neap/[%w_/]+%.lua:%d+: "
  return is_bug_in_neap and debug.traceback(thread, text) or text
end

spare_coroutine = coroutine.create(add_frames)

local tracebacks = setmetatable({}, { __mode = "k" }) -- By coroutine of errors.new_coroutine.

--- Returns errors.text(value) followed by the application's frames, if there are any. An error that
--- was caught and raised again keeps its first traceback. This is a message handler for xpcall.
---@param value any
---@param thread? thread a coroutine that the error has ended (default: the running one)
---@param debugger? Debugger replaces errors.debugger
---@return string
function errors.traceback(value, thread, debugger)
  if tracebacks[thread] then return tracebacks[thread] end
  local text = errors.text(value)
  if text:find("\nstack traceback:\n", 1, true) then return text end
  local ok, result = coroutine.resume(spare_coroutine, text, thread or core.current_thread(),
    debugger or errors.debugger)
  if ok then return result end
  spare_coroutine = coroutine.create(add_frames) -- Ctrl-C may have ended it before it did that.
  return text
end

local function save_traceback(value)
  tracebacks[coroutine.running()] = errors.traceback(value)
  return value
end

local function results_or_raise(ok, ...)
  if not ok then error(errors.caught((...)), 0) end
  return ...
end

--- Like coroutine.create, for a coroutine whose error will be passed to errors.traceback. That must
--- run while the error is raised, because LuaJIT forgets the line and the variables of the
--- innermost frame of a dead coroutine.
---@param f function
---@return thread co
function errors.new_coroutine(f)
  return coroutine.create(function(...) return results_or_raise(xpcall(f, save_traceback, ...)) end)
end

debug.getregistry()["neap.traceback"] = errors.traceback -- For csrc/bind/watchdog.c.

--- Puts the name of the member whose code has raised an error before its text.
---@param member? { name: string }
---@param text string
---@return string
function errors.prefix_member(member, text)
  return member and member.name .. ": " .. text or text
end

--- Corrects the error that xpcall has returned with errors.traceback as its handler. When compiled
--- code overflows the stack, some versions of LuaJIT leave no room to run the handler, and report
--- that instead of the overflow. The handler cannot fail in any other way.
---@param text string
---@return string
function errors.caught(text)
  return text == "error in error handling" and "stack overflow" or text
end

local function repl_hook(callback, name)
  local meta = type(callback) == "function" and debug.getmetatable(getfenv(callback))
  return meta and rawget(meta, name)
end

--- Adds the time limit of the REPL session in which a callback was typed, if any.
---@param callback any
---@return any callback
function errors.with_repl_limit(callback)
  local limit = repl_hook(callback, "limit_callback")
  return limit and limit(callback) or callback
end

--- Passes the error of a callback to the REPL session in which the callback was typed, if any. Such
--- an error is not a failure of the application.
---@param callback? function|false
---@param text string
---@return boolean is_reported
function errors.report_to_repl(callback, text)
  local report = repl_hook(callback, "report_repl_error")
  if not report then return false end
  report(text)
  return true
end

local function call_results(ok, ...)
  if ok then return true, ... end
  return false, errors.caught((...))
end

--- Like pcall, but the error is always a string, with a traceback if there was room to make one.
---@param f function
---@param ... any
---@return boolean ok
---@return any ... the results of `f`, or the error
function errors.pcall(f, ...) return call_results(xpcall(f, errors.traceback, ...)) end

return errors
