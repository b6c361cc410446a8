-- The REPL's terminal input: splits bytes into keys and assembles lines into chunks.
--
-- libedit (csrc/bind/editline.c) edits the current line. This module adds:
--
--     Tab      completes the word, or lists the candidates above the line
--     Ctrl-R   searches the input history incrementally; Ctrl-G cancels the search
--     Ctrl-C   discards the current input
--     Ctrl-D   exits, if the line is empty
--     paste    a bracketed paste is a single input, which runs when Enter is pressed
--
-- The continuation prompt is blank, so that multi-line input can be copied from the screen.

local C = require "neap.base.cdef"
local core = require "neap.core"
local format = require "neap.base.format"

local Editor = {}
Editor.__index = Editor

local PROMPT, CONTINUATION = "neap", "      "
local MAX_PROMPT_BYTES = 40
local PASTE, PASTE_END = "\27[200~", "\27[201~"
local CTRL_D, CTRL_G, CTRL_R = "\4", "\7", "\18"
local BACKSPACE, DELETE = "\8", "\127"
local LIST_MAX = 60 -- Maximum number of completion candidates to list.

--- Creates an editor. Call start() and feed() in a loop until its field `exiting` is true.
---@param options table
---  `run(text)`: evaluates input; returns "done", "more" if it is incomplete, or "secret" if it
---  must not be saved.
---  `complete(text)`: returns ReplCandidates or nil.
---  `should_exit()`: checked after each key.
---  `member()`: returns the name that the prompt is to show, if any; optional.
---  `history`, `paint`: results of input_history.open and session.painter.
---@return table editor
function Editor.new(options)
  local self = setmetatable({ buffer = "", pending = nil, exiting = false }, Editor)
  self.run, self.complete, self.should_exit = options.run, options.complete, options.should_exit
  self.history, self.paint, self.member = options.history, options.paint, options.member
  for _, entry in ipairs(self.history.entries) do C.neap_bind_line_history(entry) end
  return self
end

-- Returns the prompt. libedit needs escape sequences enclosed in \1 to compute its width.
local function prompt_of(self)
  if self.pending then return CONTINUATION end
  local name = format.printable(self.member and self.member() or PROMPT, MAX_PROMPT_BYTES)
  return (self.paint("prompt", name .. ">"):gsub("\27%[[%d;]*m", "\1%0\1")) .. " "
end

--- Shows the prompt and starts editing a line, unless one is already being edited.
function Editor:start()
  core.line_start(self.searching and ("(find '%s') "):format(self.searching.text)
    or prompt_of(self))
end

-- Redraws the prompt and replaces the contents of the line with `text`.
local function restart(self, text)
  C.neap_bind_line_clear()
  self:start()
  if text ~= "" then C.neap_bind_line_insert(text) end
end

--- Stops editing and restores the terminal mode.
function Editor:stop() C.neap_bind_line_stop() end

-- ---- Multi-line input ---------------------------------------------------------------------------

local function submit(self, line)
  C.neap_bind_line_stop()
  local text = self.pending and self.pending .. "\n" .. line or line
  self.pending = nil
  if text:match "^%s*$" then return end
  local status = self.run(text)
  if status == "more" then
    self.pending = text
  else
    if status ~= "secret" then self.history:add(text) end
    C.neap_bind_line_history(text)
  end
end

local function discard_input(self)
  C.neap_bind_line_stop()
  self.pending, self.searching, self.in_paste, self.buffer = nil, nil, nil, ""
  core.line_print_above "\n"
end

-- Inserts pasted text. Complete lines are added to the multi-line input that awaits evaluation; the
-- last line remains editable.
local function paste(self, text)
  text = text:gsub("\r\n?", "\n")
  local lines, last = text:match "^(.*)\n([^\n]*)$"
  if not lines then return C.neap_bind_line_insert(text) end
  local line, point = core.line_text()
  lines = line:sub(1, point) .. lines
  C.neap_bind_line_clear()
  local prompt = prompt_of(self):gsub("\1", "")
  core.line_print_above(prompt .. lines:gsub("\n", "\n" .. CONTINUATION) .. "\n")
  self.pending = self.pending and self.pending .. "\n" .. lines or lines
  self:start()
  C.neap_bind_line_insert(last .. line:sub(point + 1))
end

-- ---- Completion ---------------------------------------------------------------------------------

local function common_prefix(words)
  local prefix = words[1]
  for _, word in ipairs(words) do
    while word:sub(1, #prefix) ~= prefix do prefix = prefix:sub(1, -2) end
  end
  return prefix
end

-- Formats Tab completions: in a grid, or one per line if any has extra text such as a unit.
local function format_candidates(found)
  local rows, has_details, width = {}, false, 0
  for index, word in ipairs(found.labels) do
    if index > LIST_MAX then break end
    rows[index] = { word, found.details[index] or "" }
    has_details = has_details or found.details[index] ~= nil
    width = math.max(width, format.width(word) + 2)
  end
  local omitted = #found.labels - LIST_MAX
  local more = omitted > 0 and ("\n  ... and %d more"):format(omitted) or ""
  if has_details then return format.columns(rows, C.neap_bind_line_width()) .. more end
  local per_line = math.max(1, math.floor((C.neap_bind_line_width() - 2) / width))
  local lines, line = {}, "  "
  for index, row in ipairs(rows) do
    line = line .. row[1] .. (" "):rep(width - format.width(row[1]))
    if index % per_line == 0 or index == #rows then
      lines[#lines + 1] = line:gsub("%s+$", "")
      line = "  "
    end
  end
  return table.concat(lines, "\n") .. more
end

local function complete(self)
  local line, point = core.line_text()
  local before = line:sub(1, point)
  local whole = self.pending and self.pending .. "\n" .. before or before
  local found = self.complete(whole)
  if not found or #found.words == 0 then return end
  local more = common_prefix(found.words):sub(#found.word + 1)
  if more ~= "" then
    C.neap_bind_line_insert(more)
  elseif #found.words > 1 then
    core.line_print_above(format_candidates(found) .. "\n")
  end
end

-- ---- History search -----------------------------------------------------------------------------

local function search_again(self, before)
  local search = self.searching
  local index, entry = self.history:find(search.text, before)
  if index then search.index, search.entry = index, entry end
  restart(self, search.text ~= "" and search.entry or "")
end

local function end_search(self, text)
  self.searching = nil
  restart(self, text)
end

-- Applies a key to the Ctrl-R history search: edits the search text, finds an older match or ends
-- the search. Returns false if the caller must also process the key as ordinary input.
local function search_key(self, key)
  local search = self.searching
  if key == CTRL_R then
    search_again(self, search.index)
  elseif key == DELETE or key == BACKSPACE then
    search.text, search.index = search.text:gsub("[\128-\191]*.$", "", 1), nil
    search_again(self)
  elseif key == CTRL_G then
    end_search(self, search.line)
  elseif key:byte() >= 32 and key:byte() ~= 127 then
    search.text = search.text .. key
    search_again(self)
  else
    end_search(self, search.entry)
    return key == "\27"
  end
  return true
end

-- ---- Key decoding -------------------------------------------------------------------------------

-- Number of UTF-8 continuation bytes, by the high four bits of the lead byte.
local CONTINUATION_BYTES = { [0xC0] = 1, [0xD0] = 1, [0xE0] = 2, [0xF0] = 3 }

-- Returns the first UTF-8 character or escape sequence in `bytes`, or nil if it is incomplete.
local function first_key(bytes)
  local byte = bytes:byte()
  if byte == 27 then
    if #bytes == 1 then return nil end
    local sequence = bytes:match "^\27%[[%d;?]*[@-~]" or bytes:match "^\27O."
    if sequence then return sequence end
    if bytes:match "^\27%[[%d;?]*$" or bytes == "\27O" then return nil end
    return bytes:sub(1, 2)
  end
  local tail = byte >= 0xC0 and CONTINUATION_BYTES[byte - byte % 16] or 0
  return #bytes > tail and bytes:sub(1, 1 + tail) or nil
end

local function handle_key(self, key)
  if self.searching and search_key(self, key) then return end
  if key == "\t" then
    complete(self)
  elseif key == CTRL_R then
    self.searching = { text = "", line = (core.line_text()), entry = "" }
    restart(self, "")
  elseif key == CTRL_D and core.line_text() == "" then
    C.neap_bind_line_stop()
    core.line_print_above "\n" -- Start the shell's prompt on a new line.
    self.exiting = true
  else
    local line = core.line_key(key == "\r" and "\n" or key)
    if line then submit(self, line) end
  end
end

--- Processes bytes from the terminal, and evaluates the input whenever it is complete.
---@param bytes string|boolean the input; true for Ctrl-C, false for end of file
function Editor:feed(bytes)
  if bytes == true then
    discard_input(self)
    return
  end
  if bytes == false then
    C.neap_bind_line_stop()
    core.line_print_above "\n"
    self.exiting = true
    return
  end
  self.buffer = self.buffer .. bytes
  while self.buffer ~= "" and not self.exiting do
    local at = self.in_paste and self.buffer:find(PASTE_END, 1, true)
    if at then
      local text = self.buffer:sub(1, at - 1)
      self.buffer, self.in_paste = self.buffer:sub(at + #PASTE_END), false
      paste(self, text)
    elseif self.in_paste then
      return -- Wait for the end of the paste.
    else
      local key = first_key(self.buffer)
      if not key then return end
      self.buffer = self.buffer:sub(#key + 1)
      if key == PASTE then self.in_paste = true else handle_key(self, key) end
      if self.should_exit() then self.exiting = true end
      if not self.exiting then self:start() end
    end
  end
end

return Editor
