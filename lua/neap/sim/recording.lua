-- entries: the file of a kept run (record.lua), read and looked at before it is played.
--
-- A line is a table of plain data; nothing of it is called.  Whatever is wrong with an entry is
-- told at its line, also when that comes out only where it is played.

local Record = require "neap.runtime.recorder"
local errors = require "neap.base.errors"

local entries = {}

local places = setmetatable({}, { __mode = "k" }) -- "file:line" of entries that were read

-- A table as it is written here: outside of strings there is nothing that could be code.
local function is_plain(line)
  local rest = line:gsub("\\.", ""):gsub('"[^"]*"', "0")
  return rest:match "^{.*}%s*$" and not rest:find "[()'\"]" and not rest:find "%[[%[=]"
    and not rest:find("--", 1, true)
end

-- Where an entry is to be done, and until when, are numbers.
local function problem_of(entry)
  for _, name in ipairs { "after", "at", "call", "to", "time", "steps", "items" } do
    local value, is_number = entry[name], type(entry[name]) == "number"
    if value ~= nil and not (name == "to" and type(value) == "string") and
      not (is_number and value >= 0 and value < 2 ^ 62) then
      return ("%s is %s, not a number from 0 on"):format(name, Record.text(value))
    end
  end
  if entry.after == nil and (entry.at or entry.call) then return "it has no place: after" end
  if entry.call and type(entry.by) ~= "string" then return "it does not say by whom" end
  local is_drive = entry[1] == "run" or entry[1] == "settle" or entry[1] == "idle"
  if is_drive and type(entry.to) == "string" or entry[1] == "idle" and not entry.to then
    return "to is a time"
  end
  if entry[1] == "join" and type(entry.name) ~= "string" then return "it says no name" end
end

-- An entry from a line: plain data, nothing of it is called.
local function entry_of(line, where)
  local chunk = is_plain(line) and loadstring("return " .. line, "=" .. where)
  local ok, entry = pcall(chunk and setfenv(chunk, {}) or error)
  if not ok or type(entry) ~= "table" or type(entry[1]) ~= "string" then
    errors.raise("%s is no entry of a kept run", where)
  end
  local problem = problem_of(entry)
  if problem then error(("%s: %s"):format(where, problem), 0) end
  places[entry] = where
  return entry
end

-- The entries of a text; `path`: where it is from.  A last line that a crash has cut is left out;
-- `cut` is its place.
function entries.parse(text, path)
  local list, number = {}, 0
  path = path or "the kept run"
  for line, ending in text:gmatch "([^\n]*)(\n?)" do
    number = number + 1
    if ending == "" and line:find "^{" and not loadstring("return " .. line) then
      list.cut = ("%s:%d"):format(path, number)
    elseif line ~= "" and not line:match "^%-%-" then
      list[#list + 1] = entry_of(line, ("%s:%d"):format(path, number))
    end
  end
  local head = list[1]
  if not head or head[1] ~= "neap run" then errors.raise("%s is no kept run of Neap", path) end
  if head[2] ~= Record.VERSION then
    errors.raise("%s is a kept run of version %s; this is %d", path, tostring(head[2]),
      Record.VERSION)
  end
  return list
end

-- The entries of a file.
function entries.read(path)
  local file, problem = io.open(path, "rb")
  if not file then errors.raise("no kept run: %s", problem) end
  local text
  text, problem = file:read "*a"
  file:close()
  if not text then errors.raise("no kept run: %s: %s", path, problem) end -- a folder
  return entries.parse(text, path)
end

-- One line about an entry, for a person.
function entries.shown(entry)
  local text = Record.text(entry)
  return #text <= 120 and text or text:sub(1, 117) .. "..."
end

-- What somebody did wrong when the file was written, or edited: told at its line.
function entries.told(entry, problem)
  local where = places[entry]
  if not where then error(problem, 0) end
  local text = tostring(problem)
  local path = where:match "^(.*:)%d+$"
  if text:sub(1, #path) == path then error(text, 0) end
  text = text:gsub("^[^\n]-%.lua:%d+: ", ""):gsub("^%?: ", "")
  if text:find "^attempt to" or text:find "^bad argument" or text:find "^cannot convert" then
    text = ("nobody has kept an entry like this (%s)"):format(text)
  end
  error(("%s: %s\n  %s"):format(where, text, entries.shown(entry)), 0)
end

-- "file:line: " of an entry that was read.
function entries.at(entry)
  local where = entry and places[entry]
  return where and where .. ": " or ""
end

return entries
