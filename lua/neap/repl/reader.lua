-- Feeds standard input to a REPL session: through the line editor if it is a terminal, and line by
-- line otherwise.

local C = require "neap.base.cdef"
local Editor = require "neap.repl.editor"
local complete = require "neap.repl.complete"
local core = require "neap.core"
local input = require "neap.base.input"
local input_history = require "neap.repl.input_history"
local pager = require "neap.repl.pager"
local secrets = require "neap.runtime.secrets"
local session = require "neap.repl.session"

local reader = {}

local unread = "" -- Piped input that no session has run yet. neap.repl can nest sessions.

-- Redirects print, io.write and the log of the whole process to the session, so that they
-- appear above the line being edited. Returns a function that undoes this.
local function redirect_output(self)
  local saved_print, saved_write = print, io.write
  local logger = self.world and self.world.logger
  local function print_record(line, record)
    -- A traceback is easier to read on several lines.
    local has_traceback = record.level == "error" and record.text:find "\n"
    self.print(has_traceback and ("%s: %s"):format(record.member or "neap", record.text) or line)
  end
  if logger then logger:redirect(print_record) end
  rawset(_G, "print", self.builtins.print)
  rawset(io, "write", self.write)
  return function()
    if logger then logger:redirect(nil) end
    rawset(_G, "print", saved_print)
    rawset(io, "write", saved_write)
  end
end

local function terminal(self, wait, run_until)
  local function finished()
    if C.neap_bind_line_interrupted(0) then session.interrupt(self) end
    return not session.is_busy(self)
  end
  local function run_for_a_moment()
    local is_due = false
    self.world:spawn(function()
      self.world:wait(self.world:waiter(), pager.POLL_MS * 1e6)
      is_due = true
    end)
    run_until(function()
      C.neap_bind_line_interrupted(0) -- Ctrl-C is meant for the pager.
      return is_due
    end)
  end
  local editor = Editor.new {
    run = function(text)
      if reader.can_redraw() then pager.expect() end
      local status = session.run(self, text)
      if run_until and session.is_busy(self) then run_until(finished) end
      pager.show(run_until and run_for_a_moment)
      return status == "done" and secrets.may_assign(text) and "secret" or status
    end,
    complete = function(text)
      local ok, found = pcall(complete.at, self, text)
      return ok and found or nil
    end,
    should_exit = function() return self.exiting end,
    member = self.prompt_name,
    history = input_history.open(),
    paint = self.paint,
  }
  while not editor.exiting do
    editor:start()
    wait()
    editor:feed(core.line_bytes())
  end
  editor:stop()
  return 0
end

-- Runs REPL input from a pipe or file, without prompt or echo. Returns the exit status: 1 if any
-- input failed, otherwise 0.
local function piped(self, wait, run_until)
  self.sequential = run_until ~= nil
  local text, failed = nil, 0
  local function finished() return not session.is_suspended(self) end
  while not self.exiting do
    local line, rest = unread:match "^([^\n]*)\n(.*)$"
    if line then
      unread = rest
      text = text and text .. "\n" .. line or line
      if text:match "^%s*$" then
        text = nil
      elseif session.run(self, text) == "done" then
        text = nil
        if run_until and not finished() then run_until(finished) end
        if self.failed then failed = 1 end
      end
    else
      wait()
      local more = core.line_read(0)
      if not more and unread == "" then break end
      unread = unread .. (more or "\n") -- The last line may lack a newline.
    end
  end
  if text then
    self.print "unexpected end of input: the last statement is incomplete"
    failed = 1
  end
  return failed
end

--- Reads and evaluates standard input until end of file or quit().
---@param self ReplSession
---@param wait function called before each read; a live session runs its event loop here until
---  input is available
---@param run_until? function runs the event loop until the given predicate is true. If provided,
---  each piped chunk finishes before the next one starts.
---@return integer status 1 if any piped input failed, otherwise 0
function reader.read(self, wait, run_until)
  if self.before_reading then self:before_reading() end
  local restore = redirect_output(self)
  self.redraw = reader.can_redraw() and C.neap_bind_line_frame or nil
  self.width = reader.can_redraw() and C.neap_bind_line_width or nil
  local read = core.is_tty(0) and terminal or piped
  local ok, result = xpcall(read, debug.traceback, self, wait, run_until)
  restore()
  C.neap_bind_line_end()
  if ok then return result end
  error(result, 0)
end

local function has_input() return (C.neap_bind_line_input()) end

--- Like reader.read, but keeps the session's real event loop running while it waits for input.
---@param self ReplSession
---@param run_until function lets the event loop run until the given predicate is true
---@param poll? function called before each read if the input is a regular file, which cannot be
---  watched because it is always readable
---@return integer status
function reader.read_live(self, run_until, poll)
  local handle = self.world.handle
  local watch = core.line_watch(handle)
  local interrupts = core.is_tty(0) and core.line_watch(handle, true)
  local ok, result = pcall(reader.read, self, function()
    if watch then run_until(has_input) elseif poll then poll() end
  end, function(finished)
    -- Stop polling standard input while a REPL command is blocked. Otherwise unread input would
    -- wake the event loop continuously.
    if watch then C.neap_bind_line_unwatch(watch) end
    run_until(finished)
    watch = watch and core.line_watch(handle)
  end)
  if watch then C.neap_bind_line_unwatch(watch) end
  if interrupts then C.neap_bind_line_unwatch(interrupts) end
  if not ok then error(result, 0) end
  return result
end

--- Tests whether standard output is a terminal that can move its cursor.
---@return boolean
function reader.can_redraw() return core.is_tty(1) and input.variable "TERM" ~= "dumb" end

--- Tests whether standard output is a colour terminal and NO_COLOR is unset or blank.
---@return boolean
function reader.colour()
  return reader.can_redraw() and not input.variable "NO_COLOR"
end

--- Prints text and a newline above the line being edited.
---@param text string
---@param is_result? boolean it may go to the pager
function reader.print(text, is_result) pager.write(text .. "\n", is_result) end

return reader
