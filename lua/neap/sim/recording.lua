-- Parses and validates recordings. runtime/recorder.lua writes them and describes the format.
--
-- Each line is a Lua table constructor, which is loaded only if it cannot call a function. The
-- location of each entry is retained, so that errors during a replay can name its file and line.

local Recorder = require "neap.runtime.recorder"
local argument = require "neap.base.argument"
local core = require "neap.core"
local errors = require "neap.base.errors"
local fs = require "neap.base.fs"
local input = require "neap.base.input"

local recording = {}

local MAX_NUMBER = 2 ^ 62 -- Times and counts must convert safely to 64-bit integers.
local MAX_ENTRY_SHOWN = 120

-- Maps each parsed entry of a recording to the "file:line" that it came from.
local locations = setmetatable({}, { __mode = "k" })

-- Tests that a line is a table constructor without parentheses outside strings, so that loading it
-- cannot call a function. Comments, single quotes and long brackets are rejected too, because they
-- could hide a parenthesis from this test.
local function is_plain(line)
  local rest = line:gsub("\\.", ""):gsub('"[^"]*"', "0")
  return rest:match "^{.*}%s*$" and not rest:find "[()'\"]" and not rest:find "%[[%[=]"
    and not rest:find("--", 1, true)
end

-- Checks the fields of a recording entry that say when it is to be replayed. Returns an error
-- message, or nil if they are valid.
local function validate(entry)
  for _, name in ipairs { "after", "at", "call", "to", "time", "steps", "items", "failed_at" } do
    local value, is_number = entry[name], type(entry[name]) == "number"
    if value ~= nil and not (name == "to" and type(value) == "string") and
      not (is_number and value >= 0 and value < MAX_NUMBER) then
      return ("field '%s' must be a non-negative number, got %s"):format(name, Recorder.text(value))
    end
  end
  if entry.after == nil and (entry.at or entry.call) then
    return "an entry with 'at' or 'call' needs the field 'after'"
  end
  if entry.call and type(entry.by) ~= "string" then
    return "an entry with 'call' needs a channel label in the field 'by'"
  end
  local is_drive = entry[1] == "run" or entry[1] == "settle" or entry[1] == "idle"
  if is_drive and type(entry.to) == "string" or entry[1] == "idle" and not entry.to then
    return "field 'to' must be a time in nanoseconds"
  end
  if entry[1] == "join" and type(entry.name) ~= "string" then
    return "a join entry needs a string in the field 'name'"
  end
end

--- Tests whether a value has the form of a recording entry.
---@param entry any
---@return boolean
function recording.is_entry(entry)
  return type(entry) == "table" and type(entry[1]) == "string" and not validate(entry)
end

local function parse_entry(line, location)
  local chunk = is_plain(line) and loadstring("return " .. line, "=" .. location)
  local ok, entry = pcall(chunk and setfenv(chunk, {}) or error)
  if not ok or type(entry) ~= "table" or type(entry[1]) ~= "string" then
    errors.raise("%s is not a valid recording entry", location)
  end
  local problem = validate(entry)
  if problem then error(("%s: %s"):format(location, problem), 0) end
  locations[entry] = location
  return entry
end
recording.parse_entry = parse_entry

--- One line of a recording. Its other fields depend on its kind, and are private.
---@class neap.RecordingEntry
---@field [1] string its kind

--- Raises an error unless `header` is the first entry of a recording of this release.
---@param header neap.RecordingEntry
---@param name string of the recording, for the message
function recording.check_header(header, name)
  if header[1] ~= "neap run" then errors.raise("%s is not a Neap recording", name) end
  if header[2] == core.version then return end
  local release = type(header[2]) == "string" and header[2]:match "^%d+%.%d+%.%d+$"
  -- Recordings name their release since 0.5.
  errors.raise("%s is from Neap %.20s, but this is Neap %s; replay it with the release that wrote "
    .. "it, or record the run again", name, release or "0.4 or older", core.version)
end

--- Parses a recording. Raises an error if it is malformed or from another release.
--- A last line that was truncated by a crash is ignored.
---@api replay.parse
---@param text string
---@param path? string file name for error messages
---@return neap.RecordingEntry[] entries for replay.open
function recording.parse(text, path)
  local entries, number = {}, 0
  argument.typed("replay.parse", "the recording", text, "string")
  path = argument.typed("replay.parse", "the path", path or "(recording)", "string")
  for line, ending in (input.text(text) or text):gmatch "([^\n]*)(\n?)" do
    number = number + 1
    if ending == "" and line:find "^{" and not loadstring("return " .. line) then
      entries.truncated_at = ("%s:%d"):format(path, number)
    elseif line ~= "" and not line:match "^%-%-" then
      entries[#entries + 1] = parse_entry(line, ("%s:%d"):format(path, number))
      -- At once, because the entries of another release may not be valid in this one.
      if #entries == 1 then recording.check_header(entries[1], path) end
    end
  end
  if not entries[1] then errors.raise("%s is not a Neap recording", path) end
  return entries
end

--- Reads and parses a recording. Raises an error if the file is unreadable, malformed or from
--- another release.
---@api replay.read
---@param path string
---@return neap.RecordingEntry[] entries for replay.open
function recording.read(path)
  local text, problem = fs.read_text(argument.typed("replay.read", "the path", path, "string"))
  if not text then errors.raise("cannot read the recording: %s", problem) end
  return recording.parse(text, path)
end

--- Formats a recording entry on one line for an error message, abbreviating it if it is long.
---@param entry table
---@return string text
function recording.format_entry(entry)
  local text = Recorder.text(entry)
  return #text <= MAX_ENTRY_SHOWN and text or text:sub(1, MAX_ENTRY_SHOWN - #"...") .. "..."
end

--- Raises an error caused by a recording entry, prefixed with the entry's file and line, or else
--- with the caller's.
---@param entry table
---@param problem any the original error
function recording.raise_at(entry, problem)
  local location = locations[entry] or errors.where()
  local text = tostring(problem)
  local path = location:match "^(.*:)%d+$" or location
  if text:sub(1, #path) == path then error(text, 0) end
  text = text:gsub("^[^\n]-%.lua:%d+: ", ""):gsub("^%?: ", "")
  -- Entries are not fully validated, so a field of the wrong type surfaces as a Lua run-time error.
  if text:find "^attempt to" or text:find "^bad argument" or text:find "^cannot convert" then
    text = ("malformed recording entry (%s)"):format(text)
  end
  error(("%s: %s\n  %s"):format(location, text, recording.format_entry(entry)), 0)
end

--- Returns the file and line of a recording entry, as a prefix for an error message.
---@param entry? table
---@return string prefix "file:line: ", or "" if the entry did not come from a file
function recording.location(entry)
  local location = entry and locations[entry]
  return location and location .. ": " or ""
end

return recording
