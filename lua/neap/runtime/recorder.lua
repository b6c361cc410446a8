-- record: a run in the simulator as what came to it from outside, an entry each, in order.
--
-- C is given the same calls in the same order when a run is played again (replay.lua), so what
-- counts is where between C's answers a call was made.  Outside of a drive time stands still, and
-- the order says it all.  Inside, an entry has its place:
--
--     after = 12             when so many rows were taken (views, messages: see channel.h)
--     after = 12, at = 3e6   and nothing was left to do until that time
--     by = "ann", call = 3   inside the third taking of messages by ann's callbacks, late: after it
--
--     { "send", "ann", body = "x" }                  a line of the file, and a table in memory
--     { "run", to = 5000000 }
--     { "send", "bob", body = "y", after = 12, by = "bob", call = 3 }
--
-- Callbacks themselves are not kept: a taking ends at once unless an entry says that it waits.
-- A file is written as the run goes, so that a run that ends in an assertion has all of it.

local core = require "neap.core"
local fs = require "neap.base.fs"
local keys = require "neap.base.keys"
local errors = require "neap.base.errors"
local quantity = require "neap.base.quantity"

local Record = {}
Record.__index = Record

Record.VERSION = 1

local recorders = setmetatable({}, { __mode = "k" }) -- all there are

-- ---- text ---------------------------------------------------------------------------------------

local function quoted(text)
  return '"' .. text:gsub('[%c"\\\127-\255]', function(byte)
    return byte:find '["\\]' and "\\" .. byte or ("\\%03d"):format(byte:byte())
  end) .. '"'
end

-- As short as it can be read back.
local function number_text(number)
  if number ~= number then return "0/0" end
  if math.abs(number) == math.huge then return number > 0 and "1/0" or "-1/0" end
  local whole = number == math.floor(number) and math.abs(number) < 2 ^ 53
  local text = (whole and "%d" or "%.15g"):format(number)
  return tonumber(text) == number and text or ("%.17g"):format(number)
end

-- A value that stands in an entry, as Lua reads it.
local function literal(value)
  local kind = type(value)
  if kind == "string" then return quoted(value) end
  if kind == "number" then return number_text(value) end
  if kind == "boolean" or kind == "nil" then return tostring(value) end
  -- What is no data was refused by whoever got it, as a table will be.
  if kind ~= "table" then return tostring(value):match "^%-?%d+U?LL$" or "{}" end
  local parts, count = {}, #value
  for index = 1, count do parts[index] = literal(value[index]) end
  for _, key in ipairs(keys.sorted(value)) do
    if keys.is_name(key) then
      parts[#parts + 1] = key .. " = " .. literal(value[key])
    elseif type(key) ~= "number" or key < 1 or key > count then
      parts[#parts + 1] = "[" .. literal(key) .. "] = " .. literal(value[key])
    end
  end
  return #parts > 0 and "{ " .. table.concat(parts, ", ") .. " }" or "{}"
end
Record.text = literal

-- What was given to a call, as it stands in an entry: channels by name, quantities as text.
local function plain(value)
  if quantity.is(value) then return tostring(value) end
  if type(value) ~= "table" then return value end
  if value.name and value.stack then return value.name end
  local copy = {}
  for _, key in ipairs(keys.sorted(value)) do copy[key] = plain(value[key]) end
  return copy
end
Record.plain = plain

-- ---- stacks -------------------------------------------------------------------------------------

-- The file returns a layer and does so at its end.  A script that makes one among other things is
-- not to be run for its sake.
local function is_layer_file(text)
  local rest = ("\n" .. text):match "\nreturn [^\n]-layer%s*[\"'%(%[](.*)$"
  return rest and not rest:find "\n[%a_]"
end

-- Path and text of the file that makes a layer in Lua; no text where that is no file of its own.
local function source_of(class)
  local path = class.source and class.source:match "^@(.*)$"
  local file = path and io.open(path, "rb")
  local text = file and file:read "*a"
  if file then file:close() end
  return path, text and is_layer_file(text) and text or nil
end
Record.source_of = source_of

-- Layers in Lua come along as text, for who has not got them.
local function add_layers(self, description)
  for _, layer in ipairs(description.layers) do
    local class = layer.class
    if (class.maker or class.file) and not self.layers[class.name] then
      self.layers[class.name] = true
      local path, text = class.file, nil
      if class.maker then path, text = source_of(class) end
      self:add { "layer", class.name, file = path, text = text }
    end
  end
end

-- A layer in Lua has new code in all worlds (reload.lua).
function Record.reloaded(class)
  local _, text = source_of(class)
  for recorder in pairs(recorders) do -- any order: each for itself
    if recorder.layers[class.name] then
      recorder:add { "reload", class.name, file = class.source, text = text }
    end
  end
end

-- The number of a stack as it is in effect.
local function stack_number(self, description)
  add_layers(self, description)
  local layers = {}
  for index, layer in ipairs(description.layers) do
    local given = { as = layer.as }
    for _, setting in ipairs(layer.settings) do given[setting.name] = plain(setting.value) end
    layers[index] = { layer.class.name, given }
  end
  local entry = { "stack", 0, description.name, description.sentence, layers }
  local text = literal(entry)
  if not self.stacks[text] then
    self.stack_count = self.stack_count + 1
    self.stacks[text], entry[2] = self.stack_count, self.stack_count
    self:add(entry)
  end
  return self.stacks[text]
end

-- ---- entries ------------------------------------------------------------------------------------

-- Begins the record of a world in which nothing has happened yet.
function Record.new(world)
  local self = setmetatable({ world = world, entries = {}, written = 0, layers = {}, stacks = {},
    stack_count = 0, names = {}, taking = nil }, Record)
  self.entries[1] = { "neap run", Record.VERSION, seed = world.seed,
    checking = world.pointer.checking, direct = world.pointer.direct or nil }
  world.recorder, world.watched = self, true
  recorders[self] = true
  return self
end

-- A channel is called by its name in the record, or "bob#2" when it is the second one.
local function join_entry(self, name, cluster, description)
  local number = stack_number(self, description)
  self.names[name] = (self.names[name] or 0) + 1
  local label = self.names[name] == 1 and name or ("%s#%d"):format(name, self.names[name])
  return { "join", label, name = name, cluster = cluster, stack = number }
end

-- Between two things of a drive, where run_until asks: as if it had halted there, and gone on.
local function add_between(self, entry)
  local steps, items = core.place(self.world.handle)
  table.insert(self.entries, { "halt", steps = steps, items = items })
  table.insert(self.entries, entry)
  table.insert(self.entries, self.driven)
  return entry
end

-- Adds an entry with its place, and returns it.
function Record:add(entry)
  local world, taking = self.world, self.taking
  if entry[1] == "join" and not entry.name then entry = join_entry(self, unpack(entry, 2)) end
  if world.between then return add_between(self, entry) end
  if world.driving then
    entry.after = world.rows
    if world.quiet then entry.at = world:now() end
    if taking then
      entry.by, entry.call, entry.late = taking.by, taking.call, taking.late
      entry.at = nil
    end
  end
  self.entries[#self.entries + 1] = entry
  return entry
end

-- Adds an entry of a kept run that is played again, with the place that it has now.
function Record:again(entry)
  local copy = {}
  for _, key in ipairs(keys.sorted(entry)) do copy[key] = entry[key] end
  copy.after, copy.at, copy.by, copy.call, copy.late = nil, nil, nil, nil, nil
  if copy.name then self.names[copy.name] = (self.names[copy.name] or 0) + 1 end
  self:add(copy)
end

-- An entry for a call of the sim; what it is given is copied, for the caller may change it.
function Record.call(name, ...)
  local entry = { name }
  for index = 1, select("#", ...) do entry[index + 1] = plain((select(index, ...))) end
  return entry
end

function Record:drive(goal, settle)
  self.taking = nil
  if not self.world.is_sim then return end
  self.driven = self:add { settle and "settle" or "run", to = goal < math.huge and goal or nil }
end

-- It halted at this place (stopping.lua).
function Record:halt(steps, items) self:add { "halt", steps = steps, items = items } end

-- Only background work is left, and a coroutine wakes at this time.
function Record:idle(limit) self:add { "idle", to = limit } end

-- The error that driving ended with; nothing behind it may be there to write it down.
function Record:failed(text, time)
  if self.entries[#self.entries][1] == "raised" then return end
  self:add { "raised", text, time = time or self.world:now() }
  self:flush()
end

-- The program ends in an error, and with it all runs that are kept.
function Record.ended_by(text)
  for recorder in pairs(recorders) do recorder:failed(text) end -- any order: each for itself
end

-- ---- takings ------------------------------------------------------------------------------------

function Record:take(label, call)
  self.taking = { by = label, call = call }
  return self.taking
end

-- The coroutine that was resumed is back: if that was inside a taking, it waits there.
function Record:came_back(taking)
  if self.taking == taking then return end
  self:add { "waits" }
  self.taking = taking
end

-- Its callback returned.  From here on what happens is `late`: the messages are gone.
function Record:taken(taking)
  if self.taking ~= taking then self:add { "returns", taking.by, taking.call } end
  taking.late = true
  self.taking = taking
end

-- All of it is over.
function Record:gone(taking)
  if self.taking ~= taking then self:add { "returns", taking.by, taking.call } end
  self.taking = nil
end

-- ---- the file -----------------------------------------------------------------------------------

local HEAD = "-- A run of Neap, kept: neap replay FILE plays it again.  A table a line.\n"

-- Writes what is new.
function Record:flush()
  if not self.file or #self.entries == self.written then return end
  local problem
  for index = self.written + 1, #self.entries do
    problem = problem or select(2, self.file:write(literal(self.entries[index]), "\n"))
  end
  self.written = #self.entries
  problem = problem or select(2, self.file:flush())
  if not problem then return end
  io.stderr:write(("neap: the run is kept no further: %s: %s\n"):format(self.path, problem))
  self.file:close()
  self.file = nil
end

local function finish_text(self)
  return { "end", hash = core.sim_hash(self.world.handle),
    time = self.world:now() }
end

-- All entries so far, and how it stands now, as text.
function Record:all()
  local lines = { HEAD }
  for index, entry in ipairs(self.entries) do lines[index + 1] = literal(entry) .. "\n" end
  lines[#lines + 1] = literal(finish_text(self)) .. "\n"
  return table.concat(lines)
end

-- Into a file, as it is now.
function Record:save(path)
  local ok, problem = fs.write_file(path, self:all())
  if not ok then errors.raise("the run cannot be kept: %s", problem) end
end

-- Into a file from now on, to the end of the run.
function Record:follow(path)
  local file, problem = io.open(path, "wb")
  if not file then errors.raise("the run cannot be kept: %s", problem) end
  file:write(HEAD)
  self.file, self.written, self.path = file, 0, path
  self:flush()
end

-- The run is over.
function Record:finish()
  recorders[self] = nil
  self:add(finish_text(self))
  self:flush()
  if not self.file then return end
  self.file:close()
  self.file = nil
end

return Record
