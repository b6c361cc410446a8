-- Incident files: what a member knows at an exclusion, a merge or the failure of a layer.
--
-- A file is one JSON object with `format` (FORMAT), `group`, `member`, `cause`, `why` (a text),
-- `samples` (see debug/samples.lua), and the fields of a page of transfer.lua: `records`,
-- `incomplete` and `now`. `epoch` is the time of day, in seconds, at which the member's clock
-- was 0. Files are data, and are checked like the replies of another member.
--
-- An error or a log record of the user's code can quote a message or a secret, so a file has only
-- the place in the source that such a text begins with.

local classes = require "neap.stack.classes"
local errors = require "neap.base.errors"
local format = require "neap.base.format"
local fs = require "neap.base.fs"
local input = require "neap.base.input"
local introspect = require "neap.runtime.introspect"
local json = require "neap.base.json"
local require_lazily = require "neap.base.lazy"
local ring = require "neap.channel.ring"

---@module "neap.debug.samples"
local samples = require_lazily "neap.debug.samples"
---@module "neap.debug.timeline.transfer"
local transfer = require_lazily "neap.debug.timeline.transfer"

local incident = {}

local FORMAT = "neap incident 1"
local FILE_PATTERN = "^%d+T%d+%.%d+Z%-.*%.incident$"
local MAX_FILES = 100 -- In the directory, which the members of a host may share.
local MAX_FILE_BYTES = 2 ^ 21 -- More than a full timeline takes if every byte needs an escape.
local MAX_WHY_BYTES = 16 * 1024
local MIN_INTERVAL = 5e9 -- In ns. A peer can cause incidents, so later ones share a file.
local OMITTED = "(the rest is only in the log)"

-- ---- Writing ------------------------------------------------------------------------------------

local function is_users_layer(channel, name)
  local layer = introspect.layer(channel, name)
  local class = layer and classes.of_layer(layer) or classes.find(name)
  return class ~= nil and not classes.is_built_in(class.name)
end

-- Returns the part of a record's text that Neap has written, if the rest comes from the user.
local function own_part(channel, record)
  local is_error = record.event == "handler_error" or record.event == "layer_failed"
  if is_error then return record.text:match "^[^\"']-%.lua:%d+: " or "" end
  local layer = record.event == "warning" and record.text:match "^([%w_]+): "
  if layer and is_users_layer(channel, layer) then return layer .. ": " end
  local is_change = record.kind == "setting" and record.scope
  return record.layer and not is_change and is_users_layer(channel, record.layer) and "" or nil
end

local function encode(channel, cause)
  local world = introspect.world(channel)
  local why = tostring(require "neap.debug.why"(channel))
  local records, incomplete = ring.read(channel)
  for index, record in ipairs(records) do
    local text = own_part(channel, record)
    if text then
      records[index] = { number = record.number, time = record.time, kind = record.kind,
        event = record.kind == "error" and record.event or "omitted", layer = record.layer,
        text = text .. OMITTED }
      -- why() quotes errors, up to the end of a line.
      local quoted = record.text:match "^[ -~]*":sub(1, 64):gsub("%p", "%%%0")
      if record.kind == "error" then
        why = why:gsub(": " .. quoted .. "[^\n]*", function() return ": " .. text .. OMITTED end)
      end
    end
  end
  return json.encode({ format = FORMAT, group = channel.group, member = channel.name, cause = cause,
    now = world:now(), epoch = world.wall_clock() - world:now() / 1e9, records = records,
    incomplete = incomplete, why = why:sub(1, MAX_WHY_BYTES), samples = samples.answer(channel) },
    13)
end

local function remove_old_files(directory)
  local names = {}
  for _, name in ipairs(fs.list(directory)) do names[#names + 1] = name:match(FILE_PATTERN) end
  for index = 1, #names - MAX_FILES + 1 do os.remove(directory .. "/" .. names[index]) end
end

local function write_file(directory, channel, cause)
  local now = introspect.world(channel).wall_clock()
  local name = ("%s-%s"):format(channel.group, channel.name):gsub("[^%w_.-]", "_")
  local path = ("%s/%s.%06dZ-%s-%s.incident"):format(directory,
    os.date("!%Y%m%dT%H%M%S", math.floor(now)), now % 1 * 1e6, name, cause)
  local contents = encode(channel, cause)
  remove_old_files(directory)
  local ok, problem = fs.create_private_file(path)
  if ok then ok, problem = fs.write_file(path, contents) end
  if ok then return path end
  os.remove(path)
  error(problem, 0)
end

--- Writes the incident files of a world's channels.
---@class IncidentWriter: Observer
---@field directory string
---@field states table<neap.Channel, { seen: integer, next_at: number, cause: string? }> `seen` is
---  the number of the last record that was examined, and `cause` that of a file that is due
local Writer = {}
Writer.__index = Writer

function Writer:write(channel)
  local state, world = self.states[channel], introspect.world(channel)
  local cause = state and state.cause
  if not cause then return end
  state.cause, state.next_at = nil, world:now() + MIN_INTERVAL
  local ok, result = pcall(write_file, self.directory, channel, cause)
  world.logger:write(ok and "info" or "error", "incident",
    (ok and "wrote %s" or "cannot write an incident file: %s"):format(tostring(result)), channel)
end

function Writer:on_open(channel) self.states[channel] = { seen = 0, next_at = 0 } end

function Writer:on_view(channel)
  local state, world = self.states[channel], introspect.world(channel)
  local is_due = state.cause ~= nil
  for _, record in ipairs((ring.read(channel, { after = state.seen }))) do
    local is_exclusion = record.event == "rejoin"
      or record.event == "departure" and record.action == "excluded"
    state.cause = state.cause or is_exclusion and "exclusion" or record.event == "merge" and "merge"
      or nil
    state.seen = record.number
  end
  if is_due or not state.cause then return end
  if world:now() >= state.next_at then return self:write(channel) end
  world:start_timer(state.next_at - world:now(), function()
    self:write(channel)
    return 0
  end)
end

function Writer:on_layer_failure(channel)
  if self.states[channel] then self.states[channel].cause = "failure" end
  self:write(channel)
end

function Writer:on_close(channel)
  self:write(channel)
  self.states[channel] = nil
end

--- Returns an observer that writes incident files. Raises an error if it could not write them.
---@param directory string created if necessary
---@return IncidentWriter observer
function incident.new_observer(directory)
  directory = fs.absolute(directory)
  local ok, problem = fs.create_private_file(directory .. "/.probe")
  os.remove(directory .. "/.probe")
  if not ok then errors.raise("NEAP_INCIDENTS: cannot write to the directory: %s", problem) end
  return setmetatable({ directory = directory, states = {} }, Writer)
end

-- ---- Reading ------------------------------------------------------------------------------------

--- The contents of an incident file. `offset` leads to the time of day at that member's host.
---@class Incident: TimelineSource
---@field group string
---@field cause string
---@field why string
---@field now number when it was written, by the clock of its records
---@field samples any not checked

local function decode(bytes)
  if #bytes > MAX_FILE_BYTES then error("it is larger than 2 MiB", 0) end
  local data, problem = input.text(bytes)
  if data then data, problem = json.decode(data) end
  if type(data) ~= "table" then error(problem or "expected a JSON object", 0) end
  if data.format ~= FORMAT then error(("its format is not '%s'"):format(FORMAT), 0) end
  if not (type(data.epoch) == "number" and math.abs(data.epoch) < 2 ^ 34) then
    error("it has no time", 0)
  end
  local result = { offset = data.epoch * 1e9, now = data.now, samples = data.samples, records = {} }
  for _, name in ipairs { "member", "group", "cause", "why" } do
    if type(data[name]) ~= "string" then error(("it has no '%s'"):format(name), 0) end
  end
  result.name, result.group = format.printable(data.member, 200), format.printable(data.group, 200)
  result.cause, result.why = format.printable(data.cause, 200), data.why:sub(1, MAX_WHY_BYTES)
  transfer.read_page(result, data)
  return result
end

--- Reads an incident file.
---@param path string
---@return Incident|nil incident
---@return string? problem
function incident.read(path)
  local file, problem = io.open(path, "rb")
  if not file then return nil, problem end
  local bytes = file:read(MAX_FILE_BYTES + 1)
  file:close()
  local ok, result = pcall(decode, bytes or "")
  if ok then return result end
  return nil, ("%s is not a valid incident file: %s"):format(path, format.printable(result, 200))
end

return incident
