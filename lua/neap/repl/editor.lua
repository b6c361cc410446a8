-- editor: what is typed at a terminal, taken apart into keys and put together to chunks.
--
-- libedit (csrc/bind/editline.c) edits the line; here is what it does not know:
--
--     Tab     what a word may become, above the line when there are several
--     ^R      looks back for what was typed: each letter narrows it, ^R goes further back
--     paste   text between the terminal's marks is one entry, whatever lines it has; it runs when
--             Enter is pressed, once
--     ^C, ^D  gives up what was begun; ends the prompt on an empty line
--
-- Lines of a chunk that is not finished have a blank mark, so what is copied from the screen can be
-- typed again.

local core = require "neap.core"
local format = require "neap.base.format"

local Editor = {}
Editor.__index = Editor

local PROMPT, MORE = "neap>", "      "
local PASTE, PASTE_END = "\27[200~", "\27[201~"
local LIST_MAX = 60 -- candidates that are shown

-- options: run(text) -> "done" or "more"; complete(text) -> what complete.lua finds; is_over();
-- history; paint.
function Editor.new(options)
  local self = setmetatable({ rest = "", pending = nil, over = false }, Editor)
  self.run, self.complete, self.is_over = options.run, options.complete, options.is_over
  self.history, self.paint = options.history, options.paint
  for _, entry in ipairs(self.history.entries) do core.line_history(entry) end
  return self
end

-- Escapes that take no room stand between \1.
local function prompt_of(self)
  if self.pending then return MORE end
  return (self.paint("prompt", PROMPT):gsub("\27%[[%d;]*m", "\1%0\1")) .. " "
end

function Editor:start()
  core.line_start(self.searching and ("(find '%s') "):format(self.searching.text)
    or prompt_of(self))
end

-- The same line with other text.
local function restart(self, text)
  core.line_clear()
  self:start()
  if text ~= "" then core.line_insert(text) end
end

function Editor:stop() core.line_stop() end

-- ---- chunks -------------------------------------------------------------------------------------

local function submit(self, line)
  core.line_stop()
  local text = self.pending and self.pending .. "\n" .. line or line
  self.pending = nil
  if text:match "^%s*$" then return end
  if self.run(text) == "more" then
    self.pending = text
  else
    self.history:add(text)
    core.line_history(text)
  end
end

local function give_up(self)
  core.line_stop()
  self.pending, self.searching, self.pasted, self.rest = nil, nil, nil, ""
  core.line_print_above "\n"
end

-- Whole lines of a paste are part of the chunk; the last one goes on to be edited.
local function paste(self, text)
  text = text:gsub("\r\n?", "\n")
  local lines, last = text:match "^(.*)\n([^\n]*)$"
  if not lines then return core.line_insert(text) end
  local line, point = core.line_text()
  lines = line:sub(1, point) .. lines
  core.line_clear()
  core.line_print_above(prompt_of(self):gsub("\1", "") .. lines:gsub("\n", "\n" .. MORE) .. "\n")
  self.pending = self.pending and self.pending .. "\n" .. lines or lines
  self:start()
  core.line_insert(last .. line:sub(point + 1))
end

-- ---- completion ---------------------------------------------------------------------------------

local function common(words)
  local prefix = words[1]
  for _, word in ipairs(words) do
    while word:sub(1, #prefix) ~= prefix do prefix = prefix:sub(1, -2) end
  end
  return prefix
end

-- Words with a note each on a line of its own; bare ones side by side.
local function listed(found)
  local rows, noted, wide = {}, false, 0
  for index, word in ipairs(found.shown) do
    if index > LIST_MAX then break end
    rows[index] = { word, found.notes[index] or "" }
    noted = noted or found.notes[index] ~= nil
    wide = math.max(wide, #word + 2)
  end
  local more = #found.shown > LIST_MAX and ("\n  ... and %d more"):format(#found.shown - LIST_MAX)
    or ""
  if noted then return format.columns(rows, core.line_width()) .. more end
  local each, lines, line = math.max(1, math.floor((core.line_width() - 2) / wide)), {}, "  "
  for index, row in ipairs(rows) do
    line = line .. row[1] .. (" "):rep(wide - #row[1])
    if index % each == 0 or index == #rows then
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
  local more = common(found.words):sub(#found.word + 1)
  if more ~= "" then
    core.line_insert(more)
  elseif #found.words > 1 then
    core.line_print_above(listed(found) .. "\n")
  end
end

-- ---- looking back -------------------------------------------------------------------------------

local function search_again(self, before)
  local search = self.searching
  local place, entry = self.history:find(search.text, before)
  if place then search.place, search.entry = place, entry end
  restart(self, search.text ~= "" and search.entry or "")
end

local function search_ends(self, text)
  self.searching = nil
  restart(self, text)
end

-- True if the key was for the search.
local function search_key(self, key)
  local search = self.searching
  if key == "\18" then
    search_again(self, search.place)
  elseif key == "\127" or key == "\8" then
    search.text, search.place = search.text:gsub("[\128-\191]*.$", "", 1), nil
    search_again(self)
  elseif key == "\7" then
    search_ends(self, search.line)
  elseif key:byte() >= 32 and key:byte() ~= 127 then
    search.text = search.text .. key
    search_again(self)
  else
    search_ends(self, search.entry)
    return key == "\27"
  end
  return true
end

-- ---- keys ---------------------------------------------------------------------------------------

local TAILS = { [0xC0] = 1, [0xD0] = 1, [0xE0] = 2, [0xF0] = 3 }

-- The first key of these bytes; nil while it is not whole.
local function first_key(bytes)
  local byte = bytes:byte()
  if byte == 27 then
    if #bytes == 1 then return nil end
    local sequence = bytes:match "^\27%[[%d;?]*[@-~]" or bytes:match "^\27O."
    if sequence then return sequence end
    if bytes:match "^\27%[[%d;?]*$" or bytes == "\27O" then return nil end
    return bytes:sub(1, 2)
  end
  local tail = byte >= 0xC0 and TAILS[byte - byte % 16] or 0
  return #bytes > tail and bytes:sub(1, 1 + tail) or nil
end

local function key(self, typed)
  if self.searching and search_key(self, typed) then return end
  if typed == "\9" then
    complete(self)
  elseif typed == "\18" then
    self.searching = { text = "", line = (core.line_text()), entry = "" }
    restart(self, "")
  elseif typed == "\4" and core.line_text() == "" then
    core.line_stop()
    core.line_print_above "\n" -- The shell's prompt begins a line of its own.
    self.over = true
  else
    local line = core.line_key(typed == "\r" and "\n" or typed)
    if line then submit(self, line) end
  end
end

-- What was typed: bytes; false at its end; true for ^C.
function Editor:take(bytes)
  if bytes == true then
    give_up(self)
    return
  end
  if bytes == false then
    core.line_stop()
    core.line_print_above "\n"
    self.over = true
    return
  end
  self.rest = self.rest .. bytes
  while self.rest ~= "" and not self.over do
    local at = self.pasted and self.rest:find(PASTE_END, 1, true)
    if at then
      local text = self.rest:sub(1, at - 1)
      self.rest, self.pasted = self.rest:sub(at + #PASTE_END), false
      paste(self, text)
    elseif self.pasted then
      return -- The rest of it is still to come.
    else
      local typed = first_key(self.rest)
      if not typed then return end
      self.rest = self.rest:sub(#typed + 1)
      if typed == PASTE then self.pasted = true else key(self, typed) end
      if self.is_over() then self.over = true end
      if not self.over then self:start() end
    end
  end
end

return Editor
