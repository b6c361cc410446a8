-- Shows the progress of a series of runs on standard error, with an estimate of the time left.
--
-- A terminal gets a bar that is redrawn in place and erased at the end. Anything else, such as a CI
-- log, gets one line per quarter of the work.

local core = require "neap.core"
local input = require "neap.base.input"

local BAR_WIDTH = 24 -- The whole line then fits in 72 columns, so it rarely wraps.
local MAX_COLUMNS = 79 -- A line that wraps cannot be redrawn.
local PLAIN_LINES = 4

local function format_seconds(seconds)
  seconds = math.ceil(seconds)
  if seconds < 100 then return seconds .. " s" end
  return ("%d min %d s"):format(seconds / 60, seconds % 60)
end

local function standard_error()
  local is_terminal = core.is_tty(2) and input.variable "TERM" ~= "dumb"
  return { write_line = function(line) io.stderr:write(line, "\n") end,
    draw = is_terminal and function(line) io.stderr:write("\r\27[K", line) end }
end

--- Returns a function `show(done, total, left)`, to call before the first run and after each run.
--- `left` is optional: the seconds that are left, or a text that replaces the bar and the counts.
--- Call it without arguments if the series ends early.
---@param label string
---@param quiet_seconds? number time for which nothing is shown
---@param output? { write_line: fun(line: string), draw?: fun(line: string) } Replaces standard
---  error. A terminal has `draw`, which replaces the previous line.
---@return function show
return function(label, quiet_seconds, output)
  output = output or standard_error()
  local lines_shown = 0
  local start, start_cpu = os.time(), os.clock()
  return function(done, total, left)
    -- CPU time is precise, but too short on a busy machine. The wall clock has whole seconds.
    local elapsed = math.max(os.clock() - start_cpu, os.time() - start - 1)
    if elapsed < (quiet_seconds or 0) then return end
    if not done then return output.draw and output.draw "" end
    local text = ("%d/%d runs"):format(done, total)
    if type(left) == "string" then
      text = left
    elseif done == total then
      text = ("%s in %s"):format(text, format_seconds(elapsed))
    elseif done > 0 or left then
      text = ("%s, about %s left"):format(text,
        format_seconds(left or elapsed / done * (total - done)))
    end
    local function scaled(runs, parts) return math.floor(runs * parts / total) end
    if output.draw and type(left) == "string" then
      output.draw((label .. " " .. text):sub(1, MAX_COLUMNS))
    elseif output.draw then
      local filled = scaled(done, BAR_WIDTH)
      local bar = ("[%s%s] %s"):format(("#"):rep(filled), (" "):rep(BAR_WIDTH - filled), text)
      output.draw(done < total and label .. " " .. bar or "")
    elseif done == 0 and left or scaled(done, PLAIN_LINES) > lines_shown then
      lines_shown = scaled(done, PLAIN_LINES)
      output.write_line(label .. ": " .. text)
    end
  end
end
