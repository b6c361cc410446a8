-- history: what was typed, kept in a file for each project, which is the folder that the prompt was
-- started in.
--
--     $XDG_STATE_HOME/neap/history/%home%joe%project     one entry a line, ends within it as \n
--
-- An entry is a whole chunk, of as many lines as it has.  It is appended as soon as it is run, so a
-- prompt that is killed has it, and two at once do not lose each other's.  What begins with a space
-- is not kept: for secrets.

local fs = require "neap.base.fs"

local history = {}

local KEPT = 1000 -- entries that are read; twice as many make the file be written anew

local History = {}
History.__index = History

local function escaped(text) return (text:gsub("\\", "\\\\"):gsub("\n", "\\n")) end

local function plain(line)
  return (line:gsub("\\(.)", function(c) return c == "n" and "\n" or c end))
end

-- The file for this folder; nil where there is no place for one.
local function path_of(folder)
  local home, state = os.getenv "HOME", os.getenv "XDG_STATE_HOME"
  if not state or state == "" then state = home and home .. "/.local/state" end
  if not state or not folder or folder == "" then return nil end
  local room = state .. "/neap/history"
  return room .. "/" .. folder:gsub("/", "%%")
end

local function read(path)
  local file, entries = io.open(path), {}
  for line in file and file:lines() or function() end do entries[#entries + 1] = plain(line) end
  if file then file:close() end
  return entries
end

local function write(path, entries, mode)
  local file = io.open(path, mode)
  if not file then return end
  for _, entry in ipairs(entries) do file:write(escaped(entry), "\n") end
  file:close()
end

-- The last so many.
local function newest(entries)
  local list = {}
  for index = math.max(1, #entries - KEPT + 1), #entries do list[#list + 1] = entries[index] end
  return list
end

-- The history of a folder, that of the process if none is given.
function history.open(folder)
  local path = path_of(folder or os.getenv "PWD")
  local all = path and read(path) or {}
  local self = setmetatable({ path = path, entries = newest(all),
    there = #all > 0 }, History)
  if #all > 2 * KEPT then write(path, self.entries, "w") end
  return self
end

function History:add(text)
  if text:find "^%s" or text == self.entries[#self.entries] then return end
  table.insert(self.entries, text)
  if not self.path then return end
  if not self.there then -- The first one: for nobody else's eyes.
    fs.create_private_file(self.path)
    self.there = true
  end
  write(self.path, { text }, "a")
end

-- The newest entry with this text in it, among those before `before`; its place and itself.
function History:find(text, before)
  for index = (before or #self.entries + 1) - 1, 1, -1 do
    if self.entries[index]:find(text, 1, true) then return index, self.entries[index] end
  end
end

return history
