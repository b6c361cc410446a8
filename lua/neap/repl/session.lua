-- A REPL session: compiles input, evaluates it and prints the results. The session does no I/O of
-- its own; reader.lua connects it to standard input, and server.lua to an attached client.
--
-- One complete input, which may span several lines, is called a chunk. session.run evaluates it:
--
--   1. expand_shorthand turns input such as `?nakack` or `quit` into Lua.
--   2. compile tries the text as an expression, and then as statements. If the text is incomplete,
--      session.run returns "more", and the caller tries again with the next line appended.
--   3. execute runs the chunk in a new coroutine. The chunk's global names, such as commands and
--      members, are resolved by the table that `environment` creates.
--   4. When the chunk ends, its coroutine calls `report`, which prints the results or the error.
--
-- A chunk may call functions that yield, such as neap.sleep. session.run then returns before step
-- 4, and the event loop resumes the chunk later. Meanwhile the REPL accepts further input, unless
-- its input is piped, or the chunk has asked to be in the foreground, as `watch` does.
--
-- A command never runs a real event loop. The simulator cannot be run from one of its own
-- coroutines, so commands that advance it call session.drive(f), which hands f to the code that
-- started the chunk:
--
--     chunk:      request = f; yield ..................... continue, or raise f's error
--     execute():                     call request; resume
--
-- Step 3 runs under the guard (csrc/bind/interrupt.c), a debug hook that aborts user code. At a
-- terminal, the guard reacts to Ctrl-C. An attached session runs inside an application, whose event
-- loop it must not block, so there the guard enforces a time limit instead. That aborts only
-- functions with the session's environment, and never those of the application.

local C = require "neap.base.cdef"
local attribute = require "neap.runtime.attribute"
local changes = require "neap.repl.changes"
local classes = require "neap.stack.classes"
local complete = require "neap.repl.complete"
local core = require "neap.core"
local errors = require "neap.base.errors"
local escape = require "neap.base.escape"
local introspect = require "neap.runtime.introspect"
local keys = require "neap.base.keys"
local layers = require "neap.repl.layers"
local members = require "neap.repl.members"
local quantity = require "neap.base.quantity"
local readonly = require "neap.repl.readonly"
local redact = require "neap.base.redact"
local sandbox = require "neap.repl.sandbox"
local scan = require "neap.stack.scan"
local show = require "neap.repl.show"
local suggest = require "neap.base.suggest"
local user_input = require "neap.base.input"

---@class (partial) ReplSession
---@field world World
---@field sim? neap.Sim|table
---@field env table the environment of chunks
---@field globals table REPL commands and the user's global variables
---@field builtins table the sandboxed standard library
---@field failed? boolean the last chunk raised an error or was interrupted
---@field input? string the text of the last chunk
---@field command_failure? table the last command of the running chunk that failed to make a change
---@field breakpoint_hit? table the breakpoint hit that stopped the simulation during this chunk
---@field last_chunk? thread the coroutine of the most recent chunk
---@field active_chunk? thread the same, but only while execute() can serve its calls of drive()
---@field foreground? thread the chunk for which the REPL waits instead of showing a prompt
---@field limit number seconds that user code may run without yielding, or 0 for no limit
---@field exiting? boolean quit() was called
---@field is_detached? boolean the client of an attached session has gone
---@field guard? function resumes the session's coroutines; see world.guards
---@field sequential? boolean the caller waits for each chunk to finish before running the next
---@field max_lines number lines that one input may print
---@field report_error function reports an error that no input has caught; never raises one
---@field redraw? function shows a text in place of the previous one, for `watch`; "" ends that
---@field width? function returns the width of the terminal, if there is one
---@field join? function set by the creator of a simulated session: adds a member, given its name
---@field run_due? function simulated sessions: runs the work that is due without advancing time
---@field on_interrupt? function cancels the task that the foreground chunk is waiting for
---@field advise? function returns advice for a faulty input, given its first word
---@field debugger? Debugger
---@field last_error? { text: string, frames: table[] } what locals() shows
---@field before_run? function called with the text of each chunk before it runs
---@field after_run? function called when a chunk has ended
local session = {}

local pcall = pcall -- Errors must be contained even if the application has replaced this global.

-- Forward declarations.
local guard_coroutine, guarded, limit_callback, drive, enter_foreground, report_error

-- Maximum number of lines printed for one REPL input. Further output is discarded, so that a
-- runaway loop cannot flood the terminal.
local LINES_MAX = 10000
local UNPRINTABLE = "(error object cannot be converted to a string)"

-- ---- Name lookup and construction ---------------------------------------------------------------

-- If an earlier REPL input declared `name` as a local, returns a hint that locals do not outlive
-- their input. Otherwise returns nil.
local function expired_local_hint(self, name)
  return self.locals and self.locals[name]
    and (" (locals last for one input only; write %s = ... without 'local')"):format(name)
end

-- Tests whether a word of the current input may be a secret, so that no error may quote it. That
-- takes a layer that declares one, and that is running or is named in the input.
local function may_hold_secret(self)
  for word in (self.input or ""):gmatch "[%a_][%w_]*" do
    local class = classes.find(word)
    if class and C.neap_class_has_secret(class.class) then return true end
  end
  for _, name in ipairs(self.order) do
    local member = self.members[name]
    for _, layer in ipairs(introspect.has_stack(member) and member.stack:layers() or {}) do
      if C.neap_class_has_secret(attribute.layer(member, layer).class) then return true end
    end
  end
  return false
end

-- Functions that exist only in stack files. Using one at the REPL gets an explanation.
local STACK_EDITS = keys.set { "extend", "before", "after", "insert", "remove", "replace",
  "encrypted", "over_tcp" }

-- Tests whether the input `text` assigns to the variable `name`. Such input may read the variable
-- while it is still undefined, as in `seen = seen or {}`, and that is not a mistake.
local function is_assigned(text, name)
  return text:gsub("%b{}", "{}"):find("%f[%w_.]" .. name .. "%s*=[^=]") ~= nil
end

-- Tests whether `text` uses `name` as it would use a layer: name.field, name:method or name { }.
local function is_indexed(text, name)
  if not keys.is_name(name) or is_assigned(text, name) then return false end
  return text:find("%f[%w_.]" .. name .. "%s*[.:{]") ~= nil
end

-- Tests whether `name` is a whole argument, table field or assigned value in the input `text`. If
-- `zed` is undefined, view(zed) would receive nil and silently show the default member. Arguments
-- of Lua's global functions do not count, because print(zed) or type(zed) make the nil visible.
local function is_passed(text, name)
  if not keys.is_name(name) or is_assigned(text, name) then return false end
  if (text .. ";"):find("[^=~<>]=%s*" .. name .. "%s*;") then return true end
  for callee, arguments in text:gmatch "([%w_]+)%s*(%b())" do
    if not rawget(_G, callee) and arguments:find("[(,]%s*" .. name .. "%s*[,)]") then
      return true
    end
  end
  for fields in text:gmatch "%b{}" do
    if fields:find("[{,=]%s*" .. name .. "%s*[,}]") then return true end
  end
  return false
end

-- A user may type `loss = 0.1` instead of `loss(0.1)`. That would overwrite the command and change
-- nothing else, so this function raises an error. A function or an object may replace a command.
-- Commands are callable tables whose metatable has their name as `help_topic`.
local function check_not_command(self, name, value)
  local meta = debug.getmetatable(self.globals[name])
  if not meta or rawget(meta, "help_topic") ~= name or not rawget(meta, "__call") then return end
  if type(value) == "function" or type(value) == "table" and getmetatable(value) then return end
  errors.raise("cannot assign to the command '%s'; call it, as in %s(...), or give the variable "
    .. "another name", name, name)
end

-- Returns the channel of the member `name`, or nil. The running chunk may have started or restarted
-- that member, so the member list is refreshed if the name is unknown or its channel is closed.
local function find_member(self, name)
  local member = self.members[name]
  -- A loop may read a global such as `math` very often, and a refresh each time would be slow.
  local is_library = rawget(_G, name) ~= nil
  if member and introspect.is_closed(member) or not (member or is_library) then self.names() end
  return self.members[name]
end

local function is_exposed(self, name)
  return keys.set(layers.exposed_names(self))[name] and not layers.find_owner(self, name)
end

-- An exposed value is read as a copy, so `stock.tea = 9` or `bob.stock.tea = 9` would do nothing.
-- Raises an error if the input has such an assignment that starts with the variable `key`.
local function check_not_copy(self, key)
  local code = (self.input or ""):gsub("([\"']).-%1", ""):gsub("%b[]", ".key")
  for first, second, rest in code:gmatch "([%w_]+)%.([%w_]+)([%w_.]*)%s*=[^=]" do
    local name = first == key and (rest ~= "" and self.is_member(key) and second or key)
    if name and is_exposed(self, name) then layers.assign_global(self, name) end -- It refuses.
  end
end

-- Creates the global environment for code typed in the REPL. A name is looked up among the locals
-- of neap.repl's caller, the session's globals, members, the sandbox, exposed values, _G and the
-- layers, in that order; after `use`, exposed values precede the locals. An undefined name raises
-- an error if it looks like a misspelling or is passed to a function, and is nil otherwise.
local function environment(self)
  local env, assigned = {}, {}
  self.globals, self.builtins = {}, sandbox(self)
  self.builtins._G = env
  return setmetatable(env, { __index = function(_, key)
    local found, value
    if self.scope then found, value = self.scope.get(key) end
    if found and not (self.used and is_exposed(self, key)) then return value end
    value = rawget(self.globals, key)
    if value == nil and rawget(self.builtins, key) == nil then check_not_copy(self, key) end
    if value == nil and find_member(self, key) then value = layers.member(self, key) end
    if value == nil then value = rawget(self.builtins, key) end
    if value == nil and is_exposed(self, key) then return layers.read_exposed(self, key) end
    if value == nil and not self.readonly then value = rawget(_G, key) end
    if value ~= nil then return value end
    if self.is_remote(key) then return layers.member(self, key) end
    if key == self.used then return self.member(key) end -- Raises that it has left.
    value = layers.of_group(self, key)
    if value then return value end
    if STACK_EDITS[key] then
      errors.raise("'%s' is not defined at the REPL; change layers with MEMBER.stack:insert, "
        .. ":remove or :replace, or edit a stack file and apply it", key)
    end
    local name, input = tostring(key), self.input or ""
    local pasted = user_input.explain_pasted(name)
    if pasted then errors.raise("%s", pasted) end
    local list_names = is_indexed(input, name) and complete.globals_and_layers or complete.globals
    local is_used = is_indexed(input, name) or is_passed(input, name)
    if is_used then members.check_has_joined(self, name) end
    local hint = suggest.typo(name, list_names(self))
    if hint ~= "" or not assigned[key] and is_passed(input, name) then
      local subject = may_hold_secret(self) and "a name" or "'" .. name .. "'"
      errors.raise("%s is not defined%s", subject, expired_local_hint(self, key)
        or hint ~= "" and hint or "; a string needs quotes, and status() lists the members")
    end
    return nil
  end, __newindex = function(_, key, value)
    assigned[key] = true
    if self.scope and self.scope.set(key, value) then return end
    check_not_command(self, key, value)
    local is_new = rawget(self.globals, key) == nil
    if is_new and layers.assign_global(self, key, value) then return end
    local hides_global = rawget(_G, key) ~= nil and rawget(self.builtins, key) == nil
    if is_new and hides_global and not (self.readonly or self.sim) then
      self.print(("%s is set only in this session; the program's is package.loaded._G.%s")
        :format(key, key))
    end
    rawset(self.globals, key, value)
  end, __metatable = "REPL environment", is_repl_environment = true })
end

local function identity(...) return ... end

--- Creates a session without commands; commands.register adds them.
---@param options table
---  `print`: receives one or more complete lines of output, without the final newline, and
---    whether they are the result of an input.
---  `world`, `sim`: the world whose channels are the members, and its simulation; both optional.
---  `limit`: seconds that user code may run without yielding; the default, 0, means no limit.
---  `readonly`: reject operations that modify members.
---  `scope`: variables to expose (see scope.lua).
---  `colour`: use ANSI colours.
---@return ReplSession
function session.new(options)
  local self = { world = options.world, sim = options.sim, limit = options.limit or 0,
    readonly = options.readonly, scope = options.scope, printed = 0, max_lines = LINES_MAX,
    paint = session.painter(options.colour) }
  members.attach(self)
  self.print = function(text, is_result)
    if self.printed < self.max_lines then
      self.printed = self.printed + select(2, text:gsub("\n", "")) + 1
      options.print(text, is_result)
    elseif self.printed < math.huge then
      self.printed, self.failed = math.huge, true
      options.print(("(output truncated after %d lines)"):format(self.max_lines))
    end
  end
  self.report_error = function(err)
    self.failed = true
    if not pcall(report_error, self, err) then pcall(options.print, errors.text(err)) end
  end
  -- Prints a message, view or warning that a member received, unless mute() is in effect.
  self.notify = function(text)
    if not self.muted then options.print(text) end
  end
  -- In a read-only session, user code gets proxies for channels, and commands unwrap them.
  self.wrap, self.unwrap = self.readonly and readonly.wrap or identity, layers.unwrap
  self.env = environment(self)
  if self.world and not self.sim then
    -- A callback that is typed here is later called by the application's event loop. errors.lua
    -- finds these two functions through the callback's environment, to send the callback's errors
    -- to this session and to apply its time limit.
    debug.getmetatable(self.env).report_repl_error = self.report_error
    debug.getmetatable(self.env).limit_callback = self.limit > 0
      and function(f) return limit_callback(self, f) end
  end
  self.drive = function(f) return drive(self, f) end
  self.enter_foreground = function() return enter_foreground(self) end
  self.guarded = function(f) return type(f) == "function" and guarded(self, f) or f end
  self.guard_coroutine = function(co)
    if self.limit > 0 and self.world then guard_coroutine(self, co) end
  end
  return self
end

-- ---- Compilation --------------------------------------------------------------------------------

-- Input such as `ann:send "x"; run "1s"` is two statements, and would print no result. Compiles
-- `text` with a `return` before its final expression. Returns nil if no expression follows a
-- semicolon.
local function compile_chain(text, env)
  for at in text:gmatch "();" do
    local head, tail = text:sub(1, at), text:sub(at + 1)
    -- The head does not compile if the semicolon is within a string or a block.
    if tail:find "%S" and load("return " .. tail) and load(head) then
      return load(head .. " return " .. tail, "=prompt", "t", env)
    end
  end
end

-- Compiles `text` as an expression or, failing that, as statements. Returns the function, or nil
-- and the syntax error, or nil and "more" if the input is incomplete.
local function compile(text, env)
  local chunk, expression_err = load("return " .. text .. "\n", "=prompt", "t", env)
  local err
  if not chunk then
    chunk, err = load(text, "=prompt", "t", env)
    chunk = compile_chain(text, env) or chunk
  end
  -- Input such as `1 +` is invalid as a statement, but the next line may complete the expression.
  if not chunk and expression_err:find "near '<eof>'$" then err = expression_err end
  if chunk and scan.has_surplus_value(text) then
    return nil, "prompt:1: the assignment has more values than targets; write a fraction with a "
      .. "point, as in 0.25, and a list in braces"
  elseif chunk then
    -- JIT-compiled code cannot be interrupted, so disable compilation for this chunk. Disabling it
    -- globally is not enough: the compiler may be enabled again when the chunk resumes after a
    -- yield.
    jit.off(chunk, true)
    return chunk
  end
  -- For Lua, `ann:view` and `nodes().` are incomplete. The user has more likely made a mistake than
  -- begun a longer input, so the error is shown instead of a prompt for the next line.
  local is_path = text:gsub("%b()", ""):find "^%s*[%w_.]+[.:][%w_]*%s*$"
  if is_path then return nil, (err:gsub("^prompt:2", "prompt:1")) end
  if err:find "near '<eof>'$" then return nil, "more" end
  return nil, err
end

-- ---- Results and errors -------------------------------------------------------------------------

local function pack(...) return { n = select("#", ...), ... } end

-- Records the locals that `text` declares, to explain why `y` is undefined after `local y = 6`.
local function record_locals(self, text)
  self.locals = self.locals or {}
  for names in text:gmatch "%f[%w_]local%s+([%a_][%w_%s,]*)" do
    names = names:gsub("^function%s", "")
    for name in names:gmatch "[%a_][%w_]*" do self.locals[name] = true end
  end
end

-- Returns the first word of `text` that is not the name of a member, such as "send" in
-- `ann send hello`. That word probably says what the user wants to do.
local function verb_of(self, text)
  for word in text:gmatch "[%w_]+" do
    if not self.is_member(word) then return word end
  end
  return ""
end

local function advice_for(self, word) return self.advise and "\n" .. self.advise(word) or "" end

-- Returns a hint, such as "did you mean ...", for a Lua error that says `name` is nil. A known
-- member, method or layer gets no suggestion, because the mistake is then not a misspelling.
local function hint_for(self, name)
  if expired_local_hint(self, name) then return expired_local_hint(self, name) end
  local known = complete.known(self)
  local hint = suggest.find(name, known) == name and "" or suggest.typo(name, known)
  return hint == "" and name == verb_of(self, self.input or "") and advice_for(self, name) or hint
end

-- Returns a hint for a path such as "bob.dedup.droped" whose value is nil. The other fields of the
-- same object are the best candidates.
local function field_hint(self, path)
  local object, name = path:match "^(.*%.)([%w_]+)$"
  local fields, completion = {}, complete.at(self, object) or { words = {} }
  for index, word in ipairs(completion.words) do
    fields[index] = word:sub(#object + 1)
  end
  if suggest.find(name, fields) then return suggest.nearest(name, fields) end
  return layers.of_group(self, name) and "" or hint_for(self, name)
end

-- Returns a hint for a line with a syntax error, which may be in the syntax of another tool.
local function syntax_hint(self, text, err)
  local amount = err:match "malformed number near '([%d.]+%a+)'$"
  local hint = amount and ("; write a time or size with quotes: %q"):format(amount) or ""
  local verb = verb_of(self, text)
  -- Input that starts with a keyword is meant as Lua. `break main.lua:10` is not, and gets a hint.
  local is_lua = verb:find "^%a" and not keys.is_name(verb) and verb ~= "break"
  if is_lua or text:find "\n" then return hint end
  return hint .. advice_for(self, verb)
end

-- Formats an error raised by the REPL input `text`. Omits the line number for one-line input.
local function format_error(self, text, err)
  err = tostring(err):gsub("^%?: ", "")
  if not text:find "\n" then err = err:gsub("^prompt:1: ", "") end
  local first_part, trace = err:match "^(.-)(\nstack traceback:\n.*)$"
  if trace and not trace:find "^\nstack traceback:\n\tprompt:" then return err end -- In a file.
  local name = (first_part or err):match "attempt to [%a ]+ '([%w_]+)' %(a nil value%)$"
  first_part = (first_part or err) .. (name and hint_for(self, name) or "")
  if first_part:find "table expected, got userdata" and self.groups()[2] then -- See groups.lua.
    first_part = first_part .. "; " .. members.describe_choice(self.groups())
  end
  if may_hold_secret(self) then first_part = redact.runtime_error(first_part) end
  return first_part .. (trace or "")
end

local function is_name(text) return text:match "^%s*[%a_][%w_]*%s*$" end

-- A chunk may name a simulated member that has not joined, perhaps by a misspelling. The simulator
-- then queues a warning in sim.awaited. Prints those warnings, unless the member has joined since,
-- or the warning is part of `shown`, the chunk's second result, which is printed anyway.
local function print_unknown_members(self, shown)
  while self.sim and self.sim.awaited[1] do
    local use = table.remove(self.sim.awaited, 1)
    local is_shown = type(shown) == "string" and shown:find(use.text, 1, true)
    if not is_shown and not self.sim.has_host[use.name] then self.print(use.text) end
  end
end

-- Prints the results or the error of one REPL input. `outcome` holds the results of xpcall.
-- Results and errors may contain text from another member, so control characters are escaped.
local function print_outcome(self, text, outcome)
  self.end_line()
  print_unknown_members(self, outcome[3])
  -- Report a breakpoint even if the chunk discarded the result of run() or step().
  if self.breakpoint_hit and not rawequal(outcome[2], self.breakpoint_hit) then
    self.print(tostring(self.breakpoint_hit))
  end
  self.breakpoint_hit = nil
  -- Likewise, report a failed command unless the chunk has returned that command's error code.
  local failure = self.command_failure
  self.command_failure = nil
  if failure and outcome[1] and not rawequal(outcome[3], failure.code) then
    self.print(self.paint("error", escape.lines(("%s failed: %s"):format(failure.command,
      tostring(failure.detail or failure.code)))))
  end
  if not outcome[1] and core.guard_interrupted() then
    return -- The guard has aborted the chunk, and report_stop will say so.
  elseif not outcome[1] then
    self.printed = 0 -- The error must be printed even if the output was truncated.
    local err = format_error(self, text, errors.caught(outcome[2]))
    self.print(self.paint("error", show.error(err)))
  elseif outcome.n == 2 and outcome[2] == nil and is_name(text) and not text:find "%f[%w]nil%f[%W]"
    then
    local name = text:match "[%w_]+"
    self.print(("nil: '%s' is not defined%s"):format(name, hint_for(self, name)))
  elseif outcome.n == 2 and outcome[2] == nil and text:match "^[%w_.]+%.[%w_]+$" then
    self.print("nil" .. field_hint(self, text))
  elseif type(outcome[2]) == "function" and self.is_member(text:match "^([%w_]+)%.[%w_.]+$") then
    self.print(("a method; call it as %s()"):format((text:gsub("%.([%w_]+)$", ":%1"))))
  elseif outcome.n > 1 then
    local values = { n = outcome.n - 1 }
    local is_call = load(text) ~= nil
      and (load("return " .. text) ~= nil or not text:find "%f[%w_]return%f[^%w_]")
    -- Drop trailing nils, so that a call returning `true, nil, nil` prints just "true".
    while is_call and values.n > 1 and outcome[values.n + 1] == nil do
      values.n = values.n - 1
    end
    for index = 1, values.n do values[index] = outcome[index + 1] end
    self.print(escape.lines(show.results(values, self.width and self.width())), true)
  end
end

-- Prints the results or the error of one REPL input and sets self.failed. An error raised by a
-- result's __tostring also counts as a failure, and so does the result `nil, code`.
local function report(self, text, outcome)
  local ok, err = errors.pcall(print_outcome, self, text, outcome)
  local returned_failure = outcome[2] == nil and type(outcome[3]) == "string"
  self.failed = self.failed or not (ok and outcome[1]) or returned_failure
  if ok or core.guard_interrupted() then return end -- report_stop reports Ctrl-C and timeouts.
  ok, err = pcall(format_error, self, text, err)
  self.print(self.paint("error", ok and show.error(err) or UNPRINTABLE))
end

-- Prints an error that did not end a chunk, such as that of a callback typed in this session.
function report_error(self, err)
  local text = show.error(format_error(self, "", errors.text(err)))
  -- A callback can outlive an attached session, whose output then goes nowhere.
  if self.is_detached then return self.world.logger:write("warning", "repl_error", text) end
  self.print(self.paint("error", text))
end

-- ---- Ctrl-C and the time limit -----------------------------------------------------------------

-- Calls f under the guard, with the session's time limit. Returns the results of core.guard_call.
-- Compiled code would skip the guard's debug hook. Ctrl-C may abort any code, so then it is
-- discarded and the compiler is off. A time limit aborts only input, which is never compiled.
local function call_guarded(self, f, ...)
  local was_compiling = self.limit == 0 and jit.status()
  if was_compiling then
    jit.flush()
    jit.off()
  end
  local result = pack(core.guard_call(self.world and self.world.handle, self.limit, f, ...))
  if was_compiling then jit.on() end
  return unpack(result, 1, result.n)
end

local STOPPED = {
  interrupted = "interrupted",
  memory = "aborted: not enough memory; one input may allocate 256 MB",
  timeout = "aborted: blocked the event loop for %s s; call neap.sleep in long-running code",
}

local function stopped_text(self, reason) return STOPPED[reason]:format(tostring(self.limit)) end

-- Reports that the guard has stopped the coroutine `co`. The guard aborts only user code. If Ctrl-C
-- arrives while a foreground command such as `watch` runs Neap's code, the command continues until
-- it yields. The event loop would resume it later, so it has to be abandoned here.
local function report_stop(self, co, reason)
  if reason == "interrupted" and self.foreground and co == self.foreground
    and coroutine.status(co) == "suspended" then
    return session.interrupt(self)
  end
  self.print(self.paint("error", stopped_text(self, reason)))
end

-- Returns the function that the world calls in place of coroutine.resume, to apply Ctrl-C and the
-- session's time limit. It reports errors to the session and always returns true, so that the
-- application does not take them for its own.
local function new_guard(self)
  local function resume_guarded(co, ...)
    if core.guard_active() then return coroutine.resume(co, ...) end -- The outer guard covers it.
    local _, stopped, ok, err = call_guarded(self, coroutine.resume, co, ...)
    if not stopped then return ok, err end
    report_stop(self, co, stopped)
    return true
  end
  return function(co, ...)
    local is_resumed, ok, err = pcall(resume_guarded, co, ...)
    if not is_resumed then
      self.report_error(ok)
      if co == self.last_chunk then self.last_chunk = nil end -- Nothing will resume it.
    elseif not ok then
      self.report_error(errors.traceback(err, co))
    end
    return true
  end
end

-- world.guards does not keep the guard alive, so `co` or its error handler must refer to `self`.
function guard_coroutine(self, co)
  self.guard = self.guard or new_guard(self)
  self.world.guards[co] = self.guard
end

-- Wraps a user callback, such as a trace filter, that can outlive the REPL input that defined it.
-- The wrapper enforces the session's time limit and raises an error if the callback yields.
function guarded(self, f)
  return function(...)
    local co = errors.new_coroutine(f)
    local result
    if self.limit > 0 and self.world and not core.guard_active() then
      result = pack(call_guarded(self, coroutine.resume, co, ...))
      if result[2] then error(stopped_text(self, result[2]), 0) end
      result = pack(unpack(result, 3, result.n))
    else
      result = pack(coroutine.resume(co, ...))
    end
    if not result[1] then error(errors.traceback(result[2], co), 0) end
    if coroutine.status(co) ~= "dead" then errors.raise("a filter or condition must not yield") end
    return unpack(result, 2, result.n)
  end
end

local DEADLINE_CHECK_INTERVAL = 10000 -- In Lua instructions. The value is a guess.

-- Installs a debug hook that aborts a handler unless its coroutine `co` yields within the time
-- limit. `co` is nil for a handler on the main thread. The hook raises its error only in functions
-- that were typed in this session, and never in those of the application.
local function set_deadline(self, co)
  if core.guard_active() then return end
  local deadline = self.world:now() + self.limit * 1e9
  local function hook()
    -- Once the handler has yielded, the hook is running in unrelated code, and removes itself.
    if co and coroutine.status(co) == "suspended" then return debug.sethook() end
    if self.world:now() < deadline then return end
    -- The handler may catch the error with pcall, so raise it again at every instruction.
    debug.sethook(hook, "", 1)
    if getfenv(2) == self.env then error(stopped_text(self, "timeout"), 0) end
  end
  debug.sethook(hook, "", DEADLINE_CHECK_INTERVAL)
end

-- Wraps a handler that was typed in this session, such as that of ann:on("message", f), so that the
-- time limit applies to it. The handler runs in a coroutine that also runs the application's code,
-- and may yield. The guard covers a whole resumption of a coroutine, so it would limit and abort
-- the application too. The wrapper uses set_deadline instead, at the call and at each resumption.
function limit_callback(self, f)
  local guards = self.world.guards
  local function resume_limited(co, ...)
    set_deadline(self, co)
    return coroutine.resume(co, ...)
  end
  local function call(...)
    local co = coroutine.running()
    if co then guards[co] = guards[co] or resume_limited end
    set_deadline(self, co)
    local result = pack(errors.pcall(f, ...))
    if not core.guard_active() then debug.sethook() end
    if guards[co] == resume_limited then guards[co] = nil end
    if not result[1] then error(result[2], 0) end
    return unpack(result, 2, result.n)
  end
  -- errors.report_to_repl finds the session through the environment of the handler. `call` needs
  -- the real globals, so a further function gets the session's environment.
  return setfenv(function(...) return call(...) end, self.env)
end

-- ---- Evaluation ---------------------------------------------------------------------------------

local function resume(self, co)
  if self.world then return self.world:resume(co) end
  coroutine.resume(co)
end

-- Calls f, which advances the simulation, and rethrows its error. The simulator cannot run inside
-- the coroutine of a REPL input, so that coroutine yields and execute() calls f on its behalf.
function drive(self, f)
  if not coroutine.running() or self.driving then
    f()
    return
  end
  if coroutine.running() ~= self.active_chunk then
    errors.raise "cannot advance time from a coroutine or callback; use neap.sleep to wait there"
  end
  self.request = function()
    self.driving = true
    local ok, err = pcall(f)
    self.driving = false
    if not ok then error(err, 0) end
  end
  coroutine.yield()
  local failure = self.request_error
  self.request_error = nil
  if failure then error(failure, 0) end
end

-- Makes the REPL wait for the running chunk instead of showing a prompt, until the chunk ends or
-- session.interrupt abandons it. Returns false if the REPL has already shown its next prompt, or if
-- the caller is another coroutine.
function enter_foreground(self)
  local co = coroutine.running()
  local is_awaited = co == self.active_chunk or co == self.last_chunk and session.is_awaited(self)
  if not is_awaited then return false end
  self.foreground = co
  if not self.sim then guard_coroutine(self, co) end
  return true
end

-- Runs a compiled REPL input in a coroutine, and calls any function that it passes to drive().
-- Returns true if the input finished, or false if it is suspended and will print its results later.
local function execute(self, text, chunk)
  local outcome, finished
  local co = coroutine.create(function()
    outcome = pack(xpcall(chunk, function(e) return errors.traceback(e, nil, self.debugger) end))
    report(self, text, outcome)
    finished = true
  end)
  if self.limit > 0 and self.world then guard_coroutine(self, co) end
  self.last_chunk, self.active_chunk = co, co
  changes.attach(self, co) -- Lets a change of settings in this chunk wait for its completion.
  resume(self, co)
  while not outcome and self.request do
    local request = self.request
    self.request = nil
    local ok, err = pcall(request)
    self.request_error = not ok and err or nil
    resume(self, co)
  end
  -- The loop above advanced the simulation whenever the REPL input called session.drive(). That
  -- loop has ended, so clear active_chunk to make later calls raise an error instead of hanging.
  self.active_chunk = nil
  if not outcome and self.run_due then self.run_due() end
  if outcome and self.after_run then self.after_run() end
  return finished or outcome ~= nil
end

-- Commands that also work without parentheses.
local BARE = { help = "help()", quit = "quit()", exit = "quit()" }

-- In help(bob.nakack.sent), Lua would pass the attribute's value, but the user is asking about the
-- attribute itself. Returns the argument of such input as a string. Returns nil for other input,
-- and for a path into one of the user's own tables, which have no metatable.
local function path_in_help(self, text)
  local path, first_part = text:match "^%s*help%s*%(%s*(([%w_]+)[.:][%w_.:]+)%s*%)%s*$"
  -- A name from JGroups, as in help(STABLE) or help(JGRP-1389).
  if not path then path, first_part = text:match "^%s*help%s*%(%s*((%u[%u%d_]+)[%w-]*)%s*%)%s*$" end
  local variable = path and self.globals[first_part]
  return (variable == nil or debug.getmetatable(variable)) and path or nil
end

-- Translates shorthands such as `?nakack` and `quit` to Lua.
local function expand_shorthand(self, text)
  local topic = text:match "^%s*%?%s*([%w_.:-]*)%s*$" or text:match "^%s*([%w_.:-]+)%?%s*$"
    or text:match "^%s*help +(%w[%w_.: -]-)%s*$" or path_in_help(self, text)
  if text == "--help" then topic = "" end -- As a Lua comment, it would print nothing.
  if topic then return topic == "" and "help()" or ("help %q"):format(topic) end
  return BARE[text:lower():match "^%s*(%a+)[%s;]*$"] or text
end

-- Cleans up after a REPL input, even an interrupted one. Restarts the garbage collector, and
-- discards any pending request to advance the simulation.
local function reset(self)
  collectgarbage "restart"
  self.request, self.request_error, self.driving = nil, nil, nil
end

-- When a chunk of a live session yields, the REPL says that it is waiting. Most chunks end within
-- a few round trips, so the REPL says it only after this delay, in nanoseconds.
local ANNOUNCE_DELAY = 500e6

local function announce_wait(self, chunk)
  self.world:wait(self.world:waiter(), ANNOUNCE_DELAY)
  if self.last_chunk ~= chunk or not session.is_suspended(self) then return end
  self.print "(waiting; the result will be printed when it is ready)"
end

local function run(self, bytes)
  local text, wrong_encoding = user_input.text(bytes) -- The input may be piped from a file.
  if not text then
    self.print(self.paint("error", wrong_encoding))
    self.failed = true
    return "done"
  end
  self.printed, self.foreground, self.on_interrupt, self.input = 0, nil, nil, text
  self.names()
  local chunk, err = compile(expand_shorthand(self, text), self.env)
  if not chunk then
    if err == "more" then return "more" end
    if may_hold_secret(self) then err = redact.syntax_error(err, text) end
    err = format_error(self, text, err) .. syntax_hint(self, text, err)
    self.print(self.paint("error", escape.lines(err)))
    self.failed = true
    return "done"
  end
  self.failed = false
  -- If an unhandled error stops the simulation during this chunk, the world sets stop_time.
  local debugger = self.debugger or {}
  debugger.stop_time = nil
  if self.before_run then self.before_run(text) end
  local ok, stopped, finished = call_guarded(self, execute, self, text, chunk)
  reset(self)
  record_locals(self, text)
  self.printed = 0 -- Reset the output limit, so that the final status is always printed.
  if stopped then
    self.failed = true
    report_stop(self, self.last_chunk, stopped)
  elseif not ok then
    self.failed = true
    self.print(self.paint("error", tostring(finished)))
  elseif not finished and self.sim then
    self.print "(waiting; advance time to continue, for example with run \"1s\")"
  elseif not finished and self.world and not session.is_awaited(self) then
    self.world:spawn(announce_wait, nil, self, self.last_chunk)
  end
  if debugger.stop_time then
    self.print(("stopped at %s; locals() shows the variables, and run continues")
      :format(quantity.time(debugger.stop_time)))
  end
  return "done"
end

--- Evaluates one input and prints its results or its error. Sets `self.failed`. Does not wait for
--- a chunk that yields, and never raises an error.
---@param self ReplSession
---@param text string
---@return "done"|"more" status "more" if the text is incomplete and was not run
function session.run(self, text)
  local ok, result = pcall(run, self, text)
  if ok then return result end
  pcall(reset, self)
  self.report_error("internal error in the REPL: " .. errors.text(result))
  return "done"
end

--- Tests whether the most recent REPL input has yielded and not yet finished.
---@param self ReplSession
---@return boolean
function session.is_suspended(self)
  return self.last_chunk ~= nil and coroutine.status(self.last_chunk) == "suspended"
end

--- Tests whether the REPL lets the most recent chunk finish before it reads more input. It does so
--- if the input is piped, or if the chunk is in the foreground.
---@param self ReplSession
---@return boolean
function session.is_awaited(self)
  return self.sequential or self.foreground ~= nil
end

--- Tests whether the next input has to wait for the most recent one.
---@param self ReplSession
---@return boolean
function session.is_busy(self) return session.is_awaited(self) and session.is_suspended(self) end

--- Abandons the chunk in the foreground, such as a `watch`, so that it is never resumed. Does
--- nothing if no chunk is in the foreground.
---@param self ReplSession
function session.interrupt(self)
  local co = self.foreground
  self.foreground = nil
  if not co or coroutine.status(co) == "dead" then return end
  self.world:abandon(co)
  if self.on_interrupt then self.on_interrupt() end
  self.last_chunk = nil
  if self.redraw then self.redraw "" end
  self.print(self.paint("error", STOPPED.interrupted))
end

-- ---- Colour -------------------------------------------------------------------------------------

local COLOURS = { error = "31", prompt = "1" } -- ANSI codes for red and bold.

--- Returns a function paint(kind, text) that colours text; `kind` is "error" or "prompt".
---@param enabled? boolean if not set, the function returns the text unchanged
---@return function paint
function session.painter(enabled)
  return function(kind, text)
    if not enabled then return text end
    return ("\27[%sm%s\27[0m"):format(COLOURS[kind], text)
  end
end

return session
