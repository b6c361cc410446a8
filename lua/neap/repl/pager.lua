-- Shows the result of an input in $PAGER if it is longer than the terminal.
--
-- Only a result that the REPL is waiting for is paged, so the pager never takes the keyboard from
-- a line that is being edited. From that result until the pager has ended, other output is held
-- back. The state is global, because a process has one terminal.

local C = require "neap.base.cdef"
local core = require "neap.core"
local format = require "neap.base.format"
local input = require "neap.base.input"

local pager = {}

pager.POLL_MS = 50 -- Time between checks for the end of the pager.
local MAX_HELD_BYTES = 32e6 -- As much as the process queues for an attached client.
local DEFAULT = "command -v less >/dev/null && less -FX"
-- The trap lets the shell outlive a Ctrl-C that is meant for the pager.
local PREFIX = "trap : INT; export LESSCHARSET=${LESSCHARSET:-utf-8}; "

local is_expecting = false
---@type { result: string, bytes: integer, omitted: integer, [integer]: string }|nil
local held

---@param text string
local function is_long(text)
  local rows, width = 0, C.neap_bind_line_width()
  for line in text:gmatch "([^\n]*)\n" do
    rows = rows + math.max(1, math.ceil(format.width(line) / width))
  end
  return rows >= C.neap_bind_line_height()
end

--- Says that an input is about to run at a terminal. pager.show must follow.
function pager.expect() is_expecting = true end

--- Prints text above the line being edited, or holds it back for pager.show.
---@param text string
---@param is_result? boolean
---@return boolean ok false if standard output has failed
function pager.write(text, is_result)
  is_result = is_result and is_expecting
  if not held and is_result and is_long(text) then
    held = { result = "", bytes = 0, omitted = 0 }
  end
  if not held then return core.line_print_above(text) end
  if is_result then
    held.result = held.result .. text
  elseif held.bytes < MAX_HELD_BYTES then
    held[#held + 1], held.bytes = text, held.bytes + #text
  else
    held.omitted = held.omitted + select(2, text:gsub("\n", ""))
  end
  return true
end

---@param text string
---@param pause fun()
---@return boolean is_shown
local function run(text, pause)
  local command = PREFIX .. (input.variable "PAGER" or DEFAULT)
  local status = C.neap_bind_pager_start(command, text, #text) and -1 or 0
  while status < 0 do
    pause()
    status = C.neap_bind_pager_poll()
  end
  return status > 0
end

local function sleep() C.neap_bind_line_interrupted(pager.POLL_MS) end

--- Runs the pager if a result is held back, and then prints the other output. Prints the result
--- too if the pager has failed or read nothing.
---@param pause? fun() passes pager.POLL_MS, for example in the event loop; by default it sleeps
function pager.show(pause)
  is_expecting = false
  if not held then return end
  local output = held
  local ok, is_shown = pcall(run, output.result, pause or sleep)
  held = nil
  core.line_print_above((is_shown == true and "" or output.result) .. table.concat(output))
  if output.omitted > 0 then
    core.line_print_above(("(%s omitted while the pager was open)\n")
      :format(format.count(output.omitted, "more line")))
  end
  if not ok then error(is_shown, 0) end
end

return pager
