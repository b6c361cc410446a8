-- Incident files: what a member knows at an exclusion, a merge or the failure of a layer.
--
-- A file is one JSON object with `format` (FORMAT), `group`, `member`, `cause`, `why` (a text),
-- `samples` (see debug/samples.lua), and the fields of a page of transfer.lua: `records`,
-- `incomplete` and `now`. `epoch` is the time of day, in seconds, at which the member's clock
-- was 0. Files are data, and are checked like the replies of another member.
--
-- An error or a log record of the user's code can quote a message or a secret, so a file has only
-- the layer and the place of such a record, and a number that is the same for equal texts.

local C = require "neap.base.cdef"
local core = require "neap.core"
local errors = require "neap.base.errors"
local format = require "neap.base.format"
local fs = require "neap.base.fs"
local input = require "neap.base.input"
local introspect = require "neap.runtime.introspect"
local json = require "neap.base.json"
local keys = require "neap.base.keys"
local ring = require "neap.channel.ring"
local samples = require "neap.debug.samples"
local shape = require "neap.base.shape"
local transfer = require "neap.debug.timeline.transfer"
local why = require "neap.debug.why" -- Loading it at an incident would hold up the event loop.

local incident = {}

local FORMAT = "neap incident 1"
local MAX_NAME_BYTES = 180 -- Of the group and the member in a file name, which may have 255.
local MAX_FILE_BYTES = 2 ^ 21 -- More than a full timeline takes if every byte needs an escape.
local MAX_EPOCH = 2 ^ 34 -- In seconds; keeps the times of a damaged file printable.
local MAX_WHY_BYTES = 16 * 1024
local MIN_INTERVAL = 5e9 -- In ns. A peer can cause incidents, so later ones share a file.
local CAUSES = { excluded = "exclusion", rejoin = "exclusion", merge = "merge",
  layer_failed = "failure", layers_refused = "failure", raft_stopped = "failure" }
-- The events whose text the user's code writes, with what a file says instead.
local USERS_TEXTS = { handler_error = "an error ", layer_failed = "an error ", layer = "a record ",
  state_aborted = "the transfer was aborted ", state_failed = "the transfer has failed " }
local SWITCHES = { ["0"] = false, ["false"] = false, off = false, no = false,
  ["1"] = true, ["true"] = true, on = true, yes = true }
local OMITTED = "(its text is only in the log)"

-- ---- Writing ------------------------------------------------------------------------------------

-- Returns the record without the text that comes from the user's code. A hash would let a short
-- secret be guessed, so its topic becomes the number of the first such record, from `numbers`.
local function redact(record, numbers)
  local copy = keys.copy(record)
  copy.text = USERS_TEXTS[record.event] and USERS_TEXTS[record.event] .. OMITTED
    or record.text:gsub(" has failed: .*", " has failed " .. OMITTED) -- A snapshot's handler.
  if copy.text ~= record.text then
    local topic = record.topic or record.text
    numbers[topic] = numbers[topic] or record.number
    copy.topic = tostring(numbers[topic])
  end
  return copy
end

local function encode(channel, cause)
  local world, answer = introspect.world(channel), tostring(why(channel))
  local records, incomplete = ring.read(channel)
  local numbers = {}
  for index, record in ipairs(records) do
    records[index] = redact(record, numbers)
    local start = record.kind == "error" and USERS_TEXTS[record.event] -- why() quotes the line.
      and record.text:sub(1, 64):match "^[ -~]*"
    if start and answer:find(start, 1, true) then
      answer = answer:gsub(": " .. start:gsub("%p", "%%%0") .. "[^\n]*", ": " .. OMITTED)
    end
  end
  return json.encode({ format = FORMAT, group = channel.group, member = channel.name, cause = cause,
    now = world:now(), epoch = world.wall_clock() - world:now() / 1e9, records = records,
    incomplete = incomplete, why = answer:sub(1, MAX_WHY_BYTES),
    samples = samples.answer(channel) }, 13)
end

-- The contents are encoded at once, because the process may be about to exit. Their size is
-- bounded, so that is short. The disk is left to another thread, which logs the result.
local function write_file(directory, channel, cause)
  local world = introspect.world(channel)
  local contents, now = encode(channel, cause), world.wall_clock()
  local owner = ("%s-%s"):format(channel.group, channel.name):gsub("[^%w_.-]", "_")
  local name = ("%s.%06dZ-%s-%s.incident"):format(os.date("!%Y%m%dT%H%M%S", math.floor(now)),
    now % 1 * 1e6, owner:sub(-MAX_NAME_BYTES), cause)
  C.neap_real_save_incident(world:c(), channel.name, channel.group, directory, name, contents,
    #contents)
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
  local ok, problem = pcall(write_file, self.directory, channel, cause)
  if ok then return end
  world.logger:write("error", "incident", "cannot write an incident file: " .. tostring(problem),
    channel)
end

function Writer:on_open(channel) self.states[channel] = { seen = 0, next_at = 0 } end

-- Notes the cause of an incident among the records that have been added since the last call.
function Writer:examine(channel)
  local state = self.states[channel]
  for _, record in ipairs(state and ring.read(channel, { after = state.seen }) or {}) do
    local cause = CAUSES[record.event == "departure" and record.action or record.event]
    if cause == "failure" or not state.cause then state.cause = cause end
    state.seen = record.number
  end
end

function Writer:on_view(channel)
  local state, world = self.states[channel], introspect.world(channel)
  local is_due = state.cause ~= nil
  self:examine(channel)
  if is_due or not state.cause then return end
  if world:now() >= state.next_at then return self:write(channel) end
  world:start_timer(state.next_at - world:now(), function()
    self:write(channel)
    return 0
  end)
end

function Writer:on_layer_failure(channel)
  self:examine(channel)
  self:write(channel)
end

function Writer:on_close(channel)
  self:on_layer_failure(channel) -- raft and flush close the channel if they fail.
  self.states[channel] = nil
end

--- Returns an observer that writes incident files. Raises an error if it could not write them.
---@param directory string the value of NEAP_INCIDENTS; it is created if necessary
---@return IncidentWriter|nil observer nil for a value such as "0"
function incident.new_observer(directory)
  if SWITCHES[directory:lower()] == false then return nil end
  if SWITCHES[directory:lower()] or directory:find "^[~$]" then
    errors.raise("NEAP_INCIDENTS must be a directory such as /var/log/neap, got '%s'%s",
      format.printable(directory), directory:find "^[~$]" and ", which no shell has expanded" or "")
  end
  directory = fs.absolute(directory)
  local probe = ("%s/.probe-%d"):format(directory, core.pid())
  local ok, problem = fs.create_private_file(probe)
  os.remove(probe)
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
  if bytes == "" then error("it is empty", 0) end
  local data, problem = input.text(bytes)
  if data then data, problem = json.decode(data) end
  if type(data) ~= "table" then error(problem or "expected a JSON object", 0) end
  if data.format ~= FORMAT then error(("its format is not '%s'"):format(FORMAT), 0) end
  local head = shape.record { member = shape.text, group = shape.text, cause = shape.text,
    why = shape.text, epoch = shape.number } (data, "file")
  local result = { name = head.member, group = head.group, cause = head.cause, records = {},
    offset = math.min(head.epoch, MAX_EPOCH) * 1e9, why = data.why:sub(1, MAX_WHY_BYTES),
    samples = data.samples }
  result.now = transfer.read_page(result, data).now
  return result
end

--- Tests whether a file is meant to be an incident file, by its name or else by its first field.
---@param path string
---@return boolean
function incident.is_file(path)
  if path:find "%.incident$" then return true end
  local file = fs.type(path) == "file" and io.open(path, "rb") -- Reading a pipe would block.
  if not file then return false end
  local start = file:read(64) or ""
  file:close()
  return start:find '^[%s\128-\255]*{%s*"cause"' ~= nil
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
  problem = format.printable(tostring(result), 200)
  return nil, ("%s is not a valid incident file: %s"):format(path, problem)
end

return incident
