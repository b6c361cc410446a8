-- reader: gives a session what is typed, from a terminal or from a pipe.
--
-- wait() returns when there is something to read; what the group does meanwhile is its business.
-- go_on(finished), where time passes by itself, lets the group go on until finished() is true.

local Editor = require "neap.repl.editor"
local complete = require "neap.repl.complete"
local core = require "neap.core"
local history = require "neap.repl.history"
local session = require "neap.repl.session"

local reader = {}

-- What others print while a line is edited goes above it: print and io.write of the whole process,
-- and errors that nobody handles; until the function that is returned is called.
function reader.above(self)
  local before_print, before_write = print, io.write
  local world = self.world
  if world and not world.is_sim then world.print_error = self.print end
  rawset(_G, "print", self.base.print)
  rawset(io, "write", self.write)
  return function()
    if world then world.print_error = nil end
    rawset(_G, "print", before_print)
    rawset(io, "write", before_write)
  end
end

local function terminal(self, wait)
  local editor = Editor.new {
    run = function(text) return session.run(self, text) end,
    complete = function(text)
      local ok, found = pcall(complete.at, self, text)
      return ok and found or nil
    end,
    is_over = function() return self.over end,
    history = history.open(),
    paint = self.paint,
  }
  while not editor.over do
    editor:start()
    wait()
    editor:take(core.line_bytes())
  end
  editor:stop()
  return 0
end

-- Lines, put together to chunks: no prompt, no echo; 1 if one of them failed.
local function piped(self, wait, go_on)
  self.patient = go_on ~= nil
  local text, bytes, failed = nil, "", 0
  local function finished() return not session.waits(self) end
  while not self.over do
    local line, rest = bytes:match "^([^\n]*)\n(.*)$"
    if line then
      bytes = rest
      text = text and text .. "\n" .. line or line
      if text:match "^%s*$" then
        text = nil
      elseif session.run(self, text) == "done" then
        text = nil
        if go_on and not finished() then go_on(finished) end
        if self.failed then failed = 1 end
      end
    else
      wait()
      local more = core.line_read(0)
      if not more and bytes == "" then break end
      bytes = bytes .. (more or "\n") -- The last line need not end.
    end
  end
  if text then
    self.print "the input ended in the middle of a chunk"
    failed = 1
  end
  return failed
end

-- Until its end; 1 if something in a pipe failed.
function reader.read(self, wait, go_on)
  local restore = reader.above(self)
  local read = core.is_tty(0) and terminal or piped
  local ok, result = xpcall(read, debug.traceback, self, wait, go_on)
  restore()
  core.line_end()
  if ok then return result end
  error(result, 0)
end

-- Are there colours?
function reader.colour()
  return core.is_tty(1) and (os.getenv "NO_COLOR" or "") == ""
    and os.getenv "TERM" ~= "dumb"
end

function reader.print(text) core.line_print_above(text .. "\n") end

return reader
