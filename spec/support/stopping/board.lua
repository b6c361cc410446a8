-- Lines of text through which the members of a test coordinate and report, outside their group.
-- Separate processes append them to one file.

local neap = require "neap"

local PATIENCE = 40e9 -- In ns; longer than a leave that stalls.

local Board = {}
Board.__index = Board

---@param path? string of the file; nil in a simulation
function Board.new(path)
  return setmetatable({ lines = {}, positions = {}, file = path and assert(io.open(path, "a+")),
    offset = 0 }, Board)
end

local function add(self, line)
  table.insert(self.lines, line)
  self.positions[line] = self.positions[line] or #self.lines
end

--- Adds a line.
function Board:post(line)
  if not self.file then return add(self, line) end
  self.file:write(line .. "\n")
  self.file:flush()
end

--- Returns the position of a line, or nil if it has not been posted.
function Board:has(line)
  if self.file then
    self.file:seek("set", self.offset)
    for new in self.file:read("*a"):gmatch "([^\n]*)\n" do
      self.offset = self.offset + #new + 1
      add(self, new)
    end
  end
  return self.positions[line]
end

--- Lists what follows `word` in the lines that start with it.
function Board:list(word)
  self:has(word)
  local list = {}
  for _, line in ipairs(self.lines) do list[#list + 1] = line:match("^" .. word .. " (.*)") end
  return list
end

--- Yields until a line has been posted or, if given, until `condition` holds.
function Board:await(line, condition)
  local began = neap.now()
  while not (condition or self.has)(self, line) do
    local waited = neap.now() - began
    if waited > PATIENCE then error("timed out waiting for: " .. line, 2) end
    neap.sleep(waited < 1e8 and "2ms" or "20ms")
  end
end

return Board
