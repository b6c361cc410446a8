-- The persistent input history of the REPL, with one file per working directory:
--
--     $XDG_STATE_HOME/neap/history/%home%joe%project
--
-- Each line holds one chunk, with newlines and backslashes escaped. Entries are appended one at a
-- time, so they survive a crash and concurrent REPLs can share the file. Input that starts with
-- whitespace is not saved, which lets the user keep any line out. I/O errors are ignored.

local fs = require "neap.base.fs"
local input = require "neap.base.input"

local input_history = {}

local MAX_ENTRIES = 1000 -- Entries to load. The file is trimmed above twice this number.

local InputHistory = {}
InputHistory.__index = InputHistory

local function escape(text) return (text:gsub("\\", "\\\\"):gsub("\n", "\\n")) end

local function unescape(line)
  return (line:gsub("\\(.)", function(c) return c == "n" and "\n" or c end))
end

-- Returns the history file for a working directory, or nil if the location cannot be determined.
local function path_of(directory)
  local home, state = input.variable "HOME", input.variable "XDG_STATE_HOME"
  state = state or home and home .. "/.local/state"
  if not state or not directory or directory == "" then return nil end
  return state .. "/neap/history/" .. directory:gsub("/", "%%")
end

local function read(path)
  local entries = {}
  for line in (fs.read_text(path) or ""):gmatch "[^\n]+" do
    entries[#entries + 1] = unescape(line)
  end
  return entries
end

local function write(path, entries, mode)
  local file = io.open(path, mode)
  if not file then return end
  for _, entry in ipairs(entries) do file:write(escape(entry), "\n") end
  file:close()
end

-- Returns the last MAX_ENTRIES entries.
local function newest(entries)
  return { unpack(entries, math.max(1, #entries - MAX_ENTRIES + 1)) }
end

--- Loads the input history of a working directory.
---@param directory? string default: $PWD
---@return table history its field `entries` lists the inputs, oldest first
function input_history.open(directory)
  local path = path_of(directory or input.variable "PWD")
  local all = path and read(path) or {}
  local self = setmetatable({ path = path, entries = newest(all),
    file_exists = #all > 0 }, InputHistory)
  if #all > 2 * MAX_ENTRIES then write(path, self.entries, "w") end
  return self
end

--- Adds an input to the history, unless it starts with whitespace or repeats the previous one.
---@param text string
function InputHistory:add(text)
  if text:find "^%s" or text == self.entries[#self.entries] then return end
  table.insert(self.entries, text)
  if not self.path then return end
  if not self.file_exists then -- Make the new file readable by its owner only.
    fs.create_private_file(self.path)
    self.file_exists = true
  end
  write(self.path, { text }, "a")
end

--- Finds the newest history entry that contains `text`.
---@param text string
---@param before? integer search only the entries below this index
---@return integer|nil index
---@return string|nil entry
function InputHistory:find(text, before)
  for index = (before or #self.entries + 1) - 1, 1, -1 do
    if self.entries[index]:find(text, 1, true) then return index, self.entries[index] end
  end
end

return input_history
